//! The embedded store on a simulated disk. The disk loses its power, fails to sync, is slow, and fills up.
//!
//! The store's own code is the real one. It runs above `aft_store_embedded::machine`. Below are:
//!
//! - `drive`: a [`Disk`](crate::disk::Disk) with faults. The process can end at every change.
//! - `engine`, `journal`, `data_file`: a small engine in the place of fjall, with the same journal.
//! - `workers`: runs the store's reads and writes on the virtual clock.
//!
//! Tests of `tests/stores/embedded` run fjall itself on a disk that loses its power.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use aft_core::{Commit, Outcome, TransactionId};
use aft_storage::{StorageError, Usage};
use aft_store_embedded::inspect::Inspection;
use aft_store_embedded::machine::{Files, Machine, Space, Tables};
use aft_store_embedded::{EmbeddedOptions, EmbeddedStore, OpenError};
use bytes::Bytes;
use parking_lot::Mutex;
use uuid::Uuid;

use self::drive::Drive;
use self::engine::SimTables;
use self::workers::SimWorkers;
use super::{Incarnation, Live, News, Opening, SimulatedStore};
use crate::Options;

mod data_file;
mod drive;
mod engine;
mod journal;
mod workers;

/// The machine of the run's only node.
#[derive(Clone)]
pub(super) struct Embedded {
    drive: Drive,
    /// The tables that were opened last.
    tables: Arc<Mutex<Option<SimTables>>>,
    whole_bytes_max: usize,
}

impl Embedded {
    pub(super) fn new(options: &Options, seed: u64) -> Self {
        let drive = Drive::new(seed, options.flaw);
        // Without faults, the files of an empty store can always be created.
        let created = SimTables::create(&drive);
        assert!(created.is_ok(), "{created:?}");
        let machine = SimMachine { drive: drive.clone(), tables: Arc::default() };
        let created = EmbeddedStore::create_on(&machine);
        assert!(created.is_ok(), "{created:?}");
        drive.begin_faults(options.fair);
        Self { drive, tables: machine.tables, whole_bytes_max: super::whole_bytes_max(seed) }
    }

    fn look<T>(&self, look: impl FnOnce(Inspection) -> T) -> Option<T> {
        let tables = self.tables.lock().clone()?;
        Some(look(Inspection::of(Box::new(tables))))
    }
}

impl SimulatedStore for Embedded {
    fn name(&self) -> &'static str {
        "embedded"
    }

    fn open(&self, Incarnation { name, runtime, .. }: Incarnation) -> Opening {
        let (drive, tables) = (self.drive.clone(), self.tables.clone());
        let options = EmbeddedOptions { disk_reserve_bytes: 0, ..EmbeddedOptions::default() };
        let whole_bytes_max = self.whole_bytes_max;
        Box::pin(async move {
            runtime.sleep(drive.latency()).await;
            drive.start(&name);
            let workers = Arc::new(SimWorkers::new(runtime.clone(), drive.clone()));
            let machine = Arc::new(SimMachine { drive, tables });
            let opened = EmbeddedStore::open_on(machine, runtime, workers, &options);
            let opened = opened.inspect(|store| store.omit_write_sets_above(whole_bytes_max));
            opened.map(|store| Arc::new(store) as _).map_err(|error| match error {
                OpenError::Io { .. } => StorageError::Unconfirmed(error.to_string()),
                error => StorageError::Damaged(error.to_string()),
            })
        })
    }

    fn outcome(&self, id: &TransactionId) -> Option<Outcome> {
        self.look(|stored| stored.outcome(id)).flatten()
    }

    fn values(&self, commit: &Commit) -> Vec<Option<Bytes>> {
        self.look(|stored| stored.values(commit)).unwrap_or_default()
    }

    fn is_shared(&self) -> bool {
        false
    }

    fn is_full(&self) -> bool {
        self.drive.is_full()
    }

    fn end_faults(&self) {
        self.drive.end_faults();
    }

    fn take_news(&self) -> News {
        self.drive.take_news()
    }

    /// The last log entry stays until there is another one, even if its commit is garbage.
    fn is_clean(&self, usage: &Usage, live: &Live) -> bool {
        let last = usage.log_entries.saturating_sub(live.commits as u64);
        let (log_entries, remains) = (usage.log_entries - last, usage.remains + last);
        last <= 1 && live.is_all(&Usage { log_entries, remains, ..*usage })
    }
}

#[derive(Debug)]
struct SimMachine {
    drive: Drive,
    tables: Arc<Mutex<Option<SimTables>>>,
}

impl Machine for SimMachine {
    fn store_id(&self) -> Uuid {
        Uuid::from_u128(1)
    }

    fn root(&self) -> &Path {
        Path::new("")
    }

    fn held_root(&self) -> PathBuf {
        PathBuf::new()
    }

    fn space(&self) -> Option<Space> {
        Some(self.drive.space())
    }

    fn files(&self) -> &dyn Files {
        &self.drive
    }

    fn open_tables(&self) -> Result<Box<dyn Tables>, OpenError> {
        let tables = SimTables::open(&self.drive)?;
        *self.tables.lock() = Some(tables.clone());
        Ok(Box::new(tables))
    }
}

#[cfg(test)]
mod tests {
    use aft_storage::runtime::TokioRuntime;
    use fastrand::Rng;

    use super::*;

    #[tokio::test]
    async fn the_names_that_a_start_has_seen_survive_a_power_failure() {
        let Embedded { drive, tables, .. } = Embedded::new(&Options::default(), 0);
        drive.end_faults();
        let name = "db/keyspaces/of-a-killed-process";
        drive.change(|disk| disk.create(name)).expect("the disk works");
        let runtime = Arc::new(TokioRuntime);
        let workers = Arc::new(SimWorkers::new(runtime.clone(), drive.clone()));
        let machine = Arc::new(SimMachine { drive: drive.clone(), tables });
        let options = EmbeddedOptions::default();
        let _store =
            EmbeddedStore::open_on(machine, runtime, workers, &options).expect("the store opens");
        for seed in 0..20 {
            let left = drive.look(|disk| Ok(disk.after_power_failure(&mut Rng::with_seed(seed))));
            assert!(left.expect("the disk works").find(name).is_some(), "seed {seed}");
        }
    }
}
