//! Stores the changes of the catalog, one at a time: a fresh read, then the release, and last its entry.
//!
//! In this order, each entry has a whole release, and a change that fails before its entry has had no effect.

use std::collections::VecDeque;
use std::time::Duration;

use aft_api::v1::{Failure, Merge, TransactResponse, step};
use aft_calls::CloudburstError;
use aft_core::abbreviated;
use bytes::Bytes;

use crate::catalog::{CATALOG_KEY, Entry};
use crate::directory::Parked;
use crate::errands::{Errand, Purpose, change};
use crate::release::{Release, key_of};
use crate::scheduler::{Reply, RequestId, Scheduler, Timer};

/// Other schedulers read the catalog twice in this time.
const PEERS_FOLLOW_WITHIN: Duration = Duration::from_secs(2);

type Refusal = (CloudburstError, String);

pub(crate) enum Edit {
    Deploy(Release),
    Register(Release),
    /// Removes the DAG with this name.
    Delete(String),
}

pub(crate) struct Change {
    pub(crate) request: RequestId,
    pub(crate) edit: Edit,
    /// The release, if it has to be written.
    pub(crate) encoded: Option<Bytes>,
}

/// The first one is in progress.
#[derive(Default)]
pub(crate) struct Changes(VecDeque<Change>);

impl Changes {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().filter_map(|change| change.encoded.as_ref()).map(Bytes::len).sum()
    }
}

impl Scheduler {
    pub(crate) fn queue_change(&mut self, change: Change) {
        self.changes.0.push_back(change);
        if self.changes.len() == 1 {
            self.park(Parked::Change);
        }
    }

    /// Continues the first change after a read of the catalog, which may have failed.
    pub(crate) fn decide_change(&mut self, failure: Option<&str>) {
        let Some(first) = self.changes.0.front() else { return };
        let decided = match failure {
            Some(why) => Err((CloudburstError::NoResources, why.to_owned())),
            None => self.entry_for(&first.edit),
        };
        match (decided, first.encoded.clone()) {
            (Ok(entry), Some(encoded)) => {
                let written = vec![change(key_of(&entry.release), encoded, None)];
                self.submit_with_deadline(Errand::put(
                    written,
                    Purpose::StoreRelease(Box::new(entry)),
                ));
            }
            (Ok(entry), None) => self.add_entry(entry),
            (Err(refusal), _) => self.end_change(Err(refusal)),
        }
    }

    fn entry_for(&self, edit: &Edit) -> Result<Entry, Refusal> {
        let catalog = &self.directory.catalog;
        let entry = Entry {
            sequence: catalog.last_sequence().saturating_add(1),
            at_ms: self.unix_ms(self.now),
            ..Entry::default()
        };
        let of = |release: &Release| Entry {
            application: release.application.clone(),
            release: release.id.clone(),
            dags: release.dag_names(),
            ..entry.clone()
        };
        match edit {
            Edit::Deploy(release) => self.versioned(of(release)),
            Edit::Register(release) => {
                self.check_registration(&release.application)?;
                Ok(Entry { is_registered: true, ..of(release) })
            }
            Edit::Delete(name) if catalog.entry_of(name).is_none() => Err(unknown_dag(name)),
            Edit::Delete(name) => Ok(Entry { dags: vec![name.clone()], ..entry }),
        }
    }

    fn versioned(&self, entry: Entry) -> Result<Entry, Refusal> {
        let catalog = &self.directory.catalog;
        // It is written again, because the store may have lost what this scheduler remembers.
        if let Some(current) = catalog.whole(&entry.release, &entry.dags) {
            return Ok(Entry::clone(current));
        }
        let checked = catalog.check_claim(&entry.application, &entry.dags);
        checked.map_err(|why| (CloudburstError::Execution, why))?;
        Ok(Entry { version: catalog.version_for(&entry.application, &entry.release), ..entry })
    }

    fn check_registration(&self, name: &str) -> Result<(), Refusal> {
        let catalog = &self.directory.catalog;
        let exists = |why: &str| {
            Err((
                CloudburstError::DagAlreadyExists,
                format!("the DAG {:?} {why}", abbreviated(name)),
            ))
        };
        match catalog.entry_of(name) {
            Some(entry) if !entry.is_registered => {
                exists("is deployed, so register_dag is refused; use deploy, or first delete_dag")
            }
            // Cloudburst forgets its DAGs at a restart, so programs register theirs again then, perhaps with new code.
            Some(entry) if Some(entry.sequence) <= self.directory.first_sequence => Ok(()),
            Some(_) => exists("is registered already; delete it first"),
            None => {
                let checked = catalog.check_room(&[name.to_owned()]);
                checked.map_err(|why| (CloudburstError::NoResources, why))
            }
        }
    }

    pub(crate) fn end_release_write(
        &mut self,
        entry: Entry,
        written: Result<TransactResponse, Failure>,
    ) {
        match written {
            Ok(_) => self.add_entry(entry),
            Err(failure) => {
                let why = format!("the store has not taken the code: {}", failure.detail);
                self.end_change(Err((CloudburstError::NoResources, why)));
            }
        }
    }

    fn add_entry(&mut self, entry: Entry) {
        let members = vec![entry.encode()];
        let merge = Merge { key: CATALOG_KEY.to_owned(), members, ..Merge::default() };
        let purpose = Purpose::AddEntry(Box::new(entry));
        self.submit_with_deadline(Errand::step(step::Step::Merge(merge), purpose));
    }

    pub(crate) fn end_entry_write(
        &mut self,
        entry: &Entry,
        written: Result<TransactResponse, Failure>,
    ) {
        if let Err(Failure { detail, .. }) = written {
            let why =
                format!("the store says: {detail}; the change may have been stored, so repeat it");
            return self.end_change(Err((CloudburstError::NoResources, why)));
        }
        if self.directory.add([entry.encode()]) {
            tracing::info!(
                event = "scheduler.dags_changed",
                dags = ?entry.dags,
                version = entry.version,
                is_removal = entry.release.is_empty(),
                "DAGs have been deployed, registered or deleted"
            );
        }
        self.end_change(Ok(entry.version));
    }

    fn end_change(&mut self, outcome: Result<u32, Refusal>) {
        let Some(Change { request, edit, .. }) = self.changes.0.pop_front() else { return };
        match (edit, outcome) {
            (Edit::Deploy(_), Ok(version)) => {
                self.reply_for_all(request, Reply::Deployed(Ok(version)))
            }
            (Edit::Deploy(_), Err((_, why))) => self.fail_deployment(request, why),
            // Another scheduler reads the catalog before it refuses a DAG that it does not know.
            (Edit::Register(_), Ok(_)) => self.acknowledge(request, String::new()),
            (Edit::Delete(_), Ok(_)) => self.reply_for_all(request, Reply::success(String::new())),
            (_, Err((error, why))) => self.refuse(request, error, why),
        }
        if self.changes.len() > 0 {
            self.park(Parked::Change);
        }
    }

    /// Replies once the other schedulers have had the time to read the change.
    fn reply_for_all(&mut self, request: RequestId, reply: Reply) {
        if self.has_peers {
            self.waiters += 1;
            self.timers.set(self.now + PEERS_FOLLOW_WITHIN, Timer::Reply(request, Box::new(reply)));
        } else {
            self.reply(request, reply);
        }
    }
}

pub(crate) fn unknown_dag(name: &str) -> Refusal {
    (CloudburstError::NoSuchDag, format!("the DAG {:?} is not registered", abbreviated(name)))
}
