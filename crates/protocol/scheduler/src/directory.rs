//! Follows the catalog, keeps its releases in memory, and holds the requests that need a DAG until it is known.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use aft_api::v1::{Failure, TransactResponse};
use aft_calls::{DagCall, Rollback};
use bytes::Bytes;
use prost::Message;

use crate::catalog::{CATALOG_KEY, Catalog};
use crate::code::Source;
use crate::dag::Dag;
use crate::errands::{Errand, Purpose, entries_of, members_of};
use crate::fetching::Reader;
use crate::intake::Requester;
use crate::release::Release;
use crate::scheduler::{RequestId, Scheduler};

/// A lone scheduler reads the catalog only to find a restored backup.
const READ_EACH: Duration = Duration::from_secs(5);
const READ_WITH_PEERS_EACH: Duration = Duration::from_secs(1);

/// What waits for a read of the catalog that begins after its arrival, and then perhaps for a release.
pub(crate) enum Parked {
    Call(Requester, DagCall),
    /// The calls that wait for the DAG with this name, which a continuation has named.
    Continuations(String),
    Rollback(RequestId, Rollback),
    /// The first of the changes that wait to be stored.
    Change,
}

impl Parked {
    fn dag(&self) -> Option<&str> {
        match self {
            Self::Call(_, call) => Some(&call.name),
            Self::Continuations(name) => Some(name),
            Self::Rollback(..) | Self::Change => None,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Call(_, call) => call.encoded_len(),
            _ => 0,
        }
    }
}

/// A DAG that takes new calls.
pub(crate) struct Found {
    pub(crate) dag: Arc<Dag>,
    pub(crate) version: Option<u32>,
}

#[derive(Default)]
pub(crate) struct Directory {
    pub(crate) catalog: Catalog,
    /// By id: the current releases, and those of calls and deployments in progress.
    releases: BTreeMap<String, Release>,
    sources: BTreeMap<Bytes, Weak<Source>>,
    /// The current releases that are being read, and why others cannot be.
    fetching: BTreeSet<String>,
    unreadable: BTreeMap<String, String>,
    /// The number of changes of `releases`.
    pub(crate) changes: u64,
    /// The catalog's last sequence number at the first read. `None` until then.
    pub(crate) first_sequence: Option<u64>,
    reads_begun: u64,
    reads_ended: u64,
    read_at: Duration,
    /// Each with the number of the read that it needs.
    parked: Vec<(u64, Parked)>,
    parked_bytes: usize,
    /// The catalog has changed, or a release was not forgotten because it is in use.
    may_have_outdated: bool,
}

impl Directory {
    pub(crate) fn find(&self, name: &str) -> Option<Found> {
        let entry = self.catalog.entry_of(name)?;
        let dag = self.releases.get(&entry.release)?.dag(name)?.clone();
        Some(Found { dag, version: (!entry.is_registered).then_some(entry.version) })
    }

    /// The id of the release that has a DAG now. Empty if there is none.
    pub(crate) fn release_of(&self, dag: &str) -> &str {
        self.catalog.entry_of(dag).map_or("", |entry| &entry.release)
    }

    /// A release that is in memory, although it may not be current.
    pub(crate) fn release(&self, id: &str) -> Option<&Release> {
        self.releases.get(id)
    }

    /// Why a DAG that the catalog has cannot be found. `None` if the catalog lacks it.
    pub(crate) fn fault_of(&self, name: &str) -> Option<String> {
        let entry = self.catalog.entry_of(name)?;
        let why =
            self.unreadable.get(&entry.release).map_or("the store lacks its code", String::as_str);
        Some(why.to_owned())
    }

    /// Checks a release, and keeps it for as long as it is current or in use.
    pub(crate) fn keep(
        &mut self,
        id: String,
        message: &aft_calls::Release,
    ) -> Result<Release, String> {
        let release = Release::new(id, message, |source| {
            let kept = self.sources.entry(source.id.clone()).or_default();
            let shared = kept.upgrade().unwrap_or_else(|| Arc::new(source));
            *kept = Arc::downgrade(&shared);
            shared
        })?;
        self.releases.insert(release.id.clone(), release.clone());
        self.changes += 1;
        self.may_have_outdated = true;
        Ok(release)
    }

    /// Returns whether any of the members was new.
    pub(crate) fn add(&mut self, members: impl IntoIterator<Item = Bytes>) -> bool {
        let is_new = self.catalog.add(members);
        self.may_have_outdated |= is_new;
        is_new
    }

    /// The ids of all code that executors should keep. `None` while some of it may be unknown.
    pub(crate) fn needed_code(&self) -> Option<BTreeSet<&Bytes>> {
        let dags = self.releases.values().flat_map(|release| &release.dags);
        let ids = dags.flat_map(|dag| dag.functions()).flat_map(|step| step.code.ids());
        (self.first_sequence.is_some() && self.fetching.is_empty()).then(|| ids.collect())
    }

    fn is_reading(&self) -> bool {
        self.reads_begun > self.reads_ended
    }

    pub(crate) fn parked(&self) -> usize {
        self.parked.len()
    }

    pub(crate) fn parked_bytes(&self) -> usize {
        self.parked_bytes
    }

    fn is_fetching(&self, dag: &str) -> bool {
        self.catalog.entry_of(dag).is_some_and(|entry| self.fetching.contains(&entry.release))
    }

    fn forget_outdated(&mut self) {
        let current: BTreeSet<_> =
            self.catalog.current().map(|(_, entry)| &entry.release).collect();
        let before = self.releases.len();
        self.releases.retain(|id, release| current.contains(id) || release.is_in_use());
        self.unreadable.retain(|id, _| current.contains(id));
        self.sources.retain(|_, source| source.strong_count() > 0);
        self.changes += u64::from(self.releases.len() < before);
        self.may_have_outdated = self.releases.keys().any(|id| !current.contains(id));
    }
}

impl Scheduler {
    pub(crate) fn park(&mut self, parked: Parked) {
        let directory = &mut self.directory;
        directory.parked_bytes += parked.bytes();
        directory.parked.push((directory.reads_begun + 1, parked));
        self.read_catalog();
    }

    pub(crate) fn check_directory(&mut self) {
        if self.directory.may_have_outdated {
            self.directory.forget_outdated();
        }
        let pause = if self.has_peers { READ_WITH_PEERS_EACH } else { READ_EACH };
        let is_due = self.directory.reads_begun == 0 || self.now >= self.directory.read_at + pause;
        if is_due && self.cluster.choose_sidecar().is_some() {
            self.read_catalog();
        }
    }

    /// Begins a read, unless one is in progress.
    fn read_catalog(&mut self) {
        let directory = &mut self.directory;
        if !directory.is_reading() {
            directory.reads_begun += 1;
            directory.read_at = self.now;
            let errand = Errand::get(vec![CATALOG_KEY.to_owned()], Purpose::ReadCatalog);
            self.submit_with_deadline(errand);
        }
    }

    pub(crate) fn end_catalog_read(&mut self, read: Result<TransactResponse, Failure>) {
        let directory = &mut self.directory;
        directory.reads_ended += 1;
        let failure = match read {
            Ok(response) => {
                let is_new = directory.add(entries_of(response).flat_map(members_of));
                directory.first_sequence.get_or_insert(directory.catalog.last_sequence());
                if is_new || !directory.unreadable.is_empty() {
                    self.fetch_current_releases();
                }
                None
            }
            Err(failure) => Some(format!("the store cannot be read: {}", failure.detail)),
        };
        self.resume_parked(failure.as_deref());
    }

    fn fetch_current_releases(&mut self) {
        let Directory { catalog, releases, fetching, .. } = &mut self.directory;
        let ids = catalog.current().map(|(_, entry)| &entry.release);
        let missing =
            ids.filter(|id| !releases.contains_key(*id) && fetching.insert((*id).clone()));
        for id in missing.cloned().collect::<Vec<_>>() {
            self.fetch_release(id, Reader::Directory);
        }
    }

    /// Takes a current release that was read from the store, or the reason why it cannot be.
    pub(crate) fn end_current_fetch(&mut self, id: String, fetched: Result<Release, String>) {
        let directory = &mut self.directory;
        directory.fetching.remove(&id);
        match fetched {
            Ok(_) => _ = directory.unreadable.remove(&id),
            Err(why) if directory.unreadable.get(&id) == Some(&why) => {}
            Err(why) => {
                tracing::error!(
                    event = "scheduler.release_unreadable",
                    release = ?id,
                    "the calls of a deployed DAG are refused: {why:?}"
                );
                directory.unreadable.insert(id, why);
            }
        }
        self.resume_parked(None);
    }

    /// `failure` is that of the read that has just ended.
    fn resume_parked(&mut self, failure: Option<&str>) {
        let directory = &mut self.directory;
        let waits = |(read, parked): &(u64, Parked)| {
            let dag = parked.dag();
            let is_found = dag.is_some_and(|dag| directory.find(dag).is_some());
            let is_fetching = dag.is_some_and(|dag| directory.is_fetching(dag));
            !is_found && (*read > directory.reads_ended || is_fetching)
        };
        let waiting: Vec<_> = directory.parked.iter().map(waits).collect();
        let mut waiting = waiting.into_iter();
        let due: Vec<_> =
            directory.parked.extract_if(.., |_| waiting.next() == Some(false)).collect();
        if directory.parked.iter().any(|(read, _)| *read > directory.reads_ended) {
            self.read_catalog();
        }
        for (_, parked) in due {
            self.directory.parked_bytes -= parked.bytes();
            match parked {
                Parked::Call(request, call) => self.call_found_dag(request, call, failure),
                Parked::Continuations(name) => self.end_dag_search(name),
                Parked::Rollback(request, rollback) => {
                    self.find_rollback(request, &rollback, failure)
                }
                Parked::Change => self.decide_change(failure),
            }
        }
    }
}
