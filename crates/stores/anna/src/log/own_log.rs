//! The log that this process writes. If other nodes have retired it, the process continues in a new incarnation.
//!
//! Readers stop following a retired log (`log/retire.rs`). So whoever relies on a write to the log takes the log once, writes, and
//! then checks that this log is not retired. A write that precedes this check is seen by everyone who finds the log retired.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::AnnaStore;
use crate::garbage::tombstones::TombstoneList;
use crate::log::retire::{self, Stage};
use crate::log::{FlushPoint, Log};
use crate::names::LogName;
use crate::objects::read_max;
use crate::outcomes::catalog::Catalog;
use aft_core::Commit;
use aft_storage::StorageError;
use aft_wire::LogState;

/// The log and the tombstones of one incarnation.
#[derive(Clone)]
pub(crate) struct Incarnation {
    pub(crate) log: Arc<Log>,
    pub(crate) tombstones: Arc<TombstoneList>,
}

impl Incarnation {
    pub(crate) fn new(name: LogName, bucket_entries: usize, catalog: Arc<Catalog>) -> Self {
        Self {
            tombstones: Arc::new(TombstoneList::new(name.clone())),
            log: Arc::new(Log::new(name, bucket_entries, catalog)),
        }
    }

    /// Lets the next buckets use names again.
    pub(crate) fn reuse_names(&self) {
        self.log.chain.reuse_names();
        self.tombstones.chain.reuse_names();
    }
}

/// The incarnation in which this process writes now.
pub(crate) struct OwnLog {
    current: Mutex<Incarnation>,
    /// Number of logs that this process has left. Locked while it registers the next one.
    left: tokio::sync::Mutex<u64>,
}

impl OwnLog {
    pub(crate) fn new(first: Incarnation) -> Self {
        Self { current: Mutex::new(first), left: tokio::sync::Mutex::default() }
    }
}

impl AnnaStore {
    pub(crate) fn incarnation(&self) -> Incarnation {
        self.own_log.current.lock().clone()
    }

    /// The log that takes new entries. After a wait, this may be another one.
    pub(crate) fn log(&self) -> Arc<Log> {
        self.own_log.current.lock().log.clone()
    }

    /// The list that takes new tombstones. After a wait, this may be another one.
    pub(crate) fn tombstones(&self) -> Arc<TombstoneList> {
        self.own_log.current.lock().tombstones.clone()
    }

    /// Enters a decided commit into a log that all readers follow, and returns that log.
    pub(crate) async fn enter_decided(&self, commit: &Commit) -> Result<Arc<Log>, StorageError> {
        loop {
            let log = self.log();
            let flush_point = log.append(commit, LogState::Committed);
            if self.flush_for_readers(&log, flush_point).await? {
                return Ok(log);
            }
        }
    }

    /// Stores an entry. Returns whether readers will find it; if not, the caller must enter it into the next log.
    pub(crate) async fn flush_for_readers(
        &self,
        log: &Log,
        flush_point: FlushPoint,
    ) -> Result<bool, StorageError> {
        self.flush_log(log, flush_point).await?;
        Ok(!self.leave_if_retired(log).await?)
    }

    /// Returns whether a log of this process is retired. The process has then begun another one.
    pub(crate) async fn leave_if_retired(&self, log: &Log) -> Result<bool, StorageError> {
        if retire::stage(&*self.kv, &log.name).await? == Stage::InUse {
            return Ok(false);
        }
        Box::pin(self.leave(log)).await?;
        Ok(true)
    }

    /// Notices a retirement while no commit does.
    pub(crate) async fn watch_for_retirement(&self) -> Result<(), StorageError> {
        let log = self.log();
        // Only a retirement moves the start beyond the last bucket. That shows it even if Anna has lost the seal.
        if read_max(&*self.kv, &log.name.first()).await? > log.current() {
            retire::advance(&*self.kv, &log.name, Stage::Retired).await?;
        }
        self.leave_if_retired(&log).await.map(drop)
    }

    /// Continues in a new incarnation. The sweeps treat the retired log like that of any sidecar that is gone.
    async fn leave(&self, retired: &Log) -> Result<(), StorageError> {
        let mut left = self.own_log.left.lock().await;
        if self.log().name != retired.name {
            return Ok(());
        }
        let name = self.name.continued(*left + 1);
        let catalog = self.proposer.catalog.clone();
        let next = Incarnation::new(name, self.options.bucket_entries, catalog);
        // No entry may be written before each search finds the log.
        self.prepare_registration(&next).await?;
        self.announce(&next.log).await?;
        *left += 1;
        next.reuse_names();
        *self.own_log.current.lock() = next;
        tracing::warn!(
            event = "log.begun_again",
            "other sidecars have retired the commit log {} because this sidecar did not renew its lease; it continues in a new \
             log, and no commit is lost",
            retired.name
        );
        Ok(())
    }
}
