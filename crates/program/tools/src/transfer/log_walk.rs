//! Reads a store that has no snapshots, as a sidecar would: first the log, then the latest value of each key.
//!
//! The result shows one moment only if no transaction commits meanwhile. So the walk reads the end of the log again, and says
//! if the store has changed. Outcomes without a log entry cannot be listed, and are left out. Directly written values follow the
//! commits, because only the keys without a commit need them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::direct::{DirectWalk, Gaps};
use super::{Item, Totals, TransferError};
use crate::offline::{OpenStore, patiently};
use aft_core::{Commit, Key, Timestamp, Version, WrittenKey};
use aft_storage::clock::wall_ns;
use aft_storage::horizon::{self, Horizon};
use aft_storage::snapshot::SnapshotItem;
use aft_storage::{CommitBatch, LogPosition, LogScope, Storage, StorageError};

/// The most commits whose values are read at the same time. The number starts at 1, and grows while a step reads fewer than
/// [`STEP_BYTES`].
const COMMITS_AT_ONCE_MAX: usize = 32;
const STEP_BYTES: u64 = 8 << 20;
/// Number of values in one call to the store.
const VALUES_AT_ONCE: usize = 64;
/// A scheduler rewrites the state of a journal to show that it is alive. Each of these states leads to all stored calls, so the
/// copy may have an older one.
const HEARTBEATS: [&str; 2] = ["_aft.cloudburst/journal/", "_aft.cloudburst/takeover/"];

/// See the [module's page](self).
pub(super) struct LogWalk {
    store: Arc<OpenStore>,
    /// The commits whose values were not read yet.
    commits: BTreeMap<Version, Arc<Commit>>,
    latest: HashMap<Key, Version>,
    /// The end of the log at the beginning of the walk. `None` when the walk has ended.
    position: Option<LogPosition>,
    ready: VecDeque<Item>,
    commits_at_once: usize,
    /// `None` if the directly written values are not wanted.
    direct: Option<DirectWalk>,
}

impl LogWalk {
    pub(super) fn begin(
        store: Arc<OpenStore>,
        direct: Option<DirectWalk>,
    ) -> Result<Self, TransferError> {
        let (commits, latest, ready) = Default::default();
        let mut walk =
            Self { store, commits, latest, position: None, ready, commits_at_once: 1, direct };
        let times = walk.horizon()?.retention;
        walk.ready.push_back(Ok(SnapshotItem::Times(times)));
        walk.position = Some(walk.read_log(LogPosition::default())?.0);
        Ok(walk)
    }

    /// The directly written values that the walk has lacked.
    pub(super) fn take_gaps(&mut self) -> Gaps {
        self.direct.take().map(|direct| direct.gaps).unwrap_or_default()
    }

    fn horizon(&self) -> Result<Horizon, TransferError> {
        let found = self.store.block_on(patiently(|| horizon::read(&*self.store.storage)));
        Ok(found.map_err(TransferError::of_source)?.unwrap_or_default())
    }

    /// The ids for which the store decides no outcome any more. The mark only rises, so it is read at the end of the walk.
    fn forgotten_before(&self) -> Item {
        let mut horizon = self.horizon()?;
        // A store without a clock has no marks, and its sidecars forget by their own clocks.
        if !horizon.has_marks() && !horizon.retention.retry_window.is_zero() {
            horizon = horizon.advanced(horizon.retention, wall_ns());
        }
        Ok(SnapshotItem::ForgottenBefore(horizon.ids_before.min(Timestamp(wall_ns()))))
    }

    /// Reads the log to its end. Returns that position, and whether any key has a newer version than before.
    fn read_log(
        &mut self,
        mut position: LogPosition,
    ) -> Result<(LogPosition, bool), TransferError> {
        let (store, mut has_news) = (self.store.clone(), false);
        loop {
            let read = patiently(|| store.storage.commits_since(&position, LogScope::All));
            let page = store.block_on(read).map_err(TransferError::of_source)?;
            if page.damaged > 0 {
                let what = format!("{} entries of the commit log cannot be read", page.damaged);
                self.ready.push_back(Err(TransferError::Damaged(what)));
            }
            page.commits.into_iter().for_each(|commit| has_news |= self.learn(commit));
            position = page.next;
            if page.end {
                return Ok((position, has_news));
            }
        }
    }

    fn learn(&mut self, commit: Arc<Commit>) -> bool {
        let mut has_news = false;
        for written in &commit.keys {
            if self.latest.get(&written.key).is_none_or(|known| *known < commit.version) {
                self.latest.insert(written.key.clone(), commit.version.clone());
                has_news |=
                    !HEARTBEATS.iter().any(|folder| written.key.as_str().starts_with(folder));
            }
        }
        self.commits.insert(commit.version.clone(), commit);
        has_news
    }

    fn step(&mut self) {
        let some = std::iter::from_fn(|| self.commits.pop_first()).take(self.commits_at_once);
        let some: Vec<_> = some.map(|(_, commit)| commit).collect();
        if !some.is_empty() {
            let each =
                some.iter().map(|commit| current(&*self.store.storage, commit, &self.latest));
            let items = self.store.block_on(futures_util::future::join_all(each));
            let mut read = Totals::default();
            items.iter().flatten().for_each(|item| read.add(item));
            let grown = (2 * self.commits_at_once).min(COMMITS_AT_ONCE_MAX);
            self.commits_at_once = if read.bytes < STEP_BYTES { grown } else { 1 };
            return self.ready.extend(items);
        }
        if let Some(direct) = self.direct.as_mut().filter(|direct| !direct.has_ended()) {
            let has_commit =
                |key: &str| Key::parse(key).is_ok_and(|key| self.latest.contains_key(&key));
            let items = self.store.block_on(direct.step(&*self.store.storage, has_commit));
            let items = items.map_err(TransferError::of_source);
            return self.ready.extend(items.unwrap_or_else(|error| vec![Err(error)]));
        }
        match self.position.take().map(|position| self.read_log(position)) {
            Some(Ok((_, true))) => self.ready.push_back(Err(TransferError::Changed)),
            Some(Err(error)) => self.ready.push_back(Err(error)),
            Some(Ok((_, false))) => self.ready.push_back(self.forgotten_before()),
            None => {}
        }
    }
}

impl Iterator for LogWalk {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        while self.ready.is_empty() && self.position.is_some() {
            self.step();
        }
        self.ready.pop_front()
    }
}

/// The commit with those of its values that are current.
async fn current(store: &dyn Storage, whole: &Commit, latest: &HashMap<Key, Version>) -> Item {
    let now = Timestamp(wall_ns());
    let is_current = |written: &&WrittenKey| {
        now < written.expires && latest.get(&written.key) == Some(&whole.version)
    };
    let current: Vec<_> = whole.keys.iter().filter(is_current).collect();
    let (mut keys, mut values) = (Vec::new(), Vec::<Bytes>::new());
    for part in current.chunks(VALUES_AT_ONCE) {
        let wanted = part.iter().map(|written| (written.key.clone(), whole.version.clone()));
        let wanted: Vec<_> = wanted.collect();
        let found =
            patiently(|| store.versions(&wanted)).await.map_err(TransferError::of_source)?;
        for (written, value) in part.iter().zip(found) {
            match value {
                Some(value) => {
                    keys.push(WrittenKey { fresh: false, ..(*written).clone() });
                    values.push(value);
                }
                None => explain_missing(store, &written.key, &whole.version).await?,
            }
        }
    }
    let commit = Arc::new(Commit::new(whole.version.clone(), keys, whole.replica.clone()));
    Ok(SnapshotItem::Commit(CommitBatch { commit, values, fast_ballot: false, guards: None }))
}

/// Succeeds if a value is missing for a good reason: its key was deleted later, and has left the store.
async fn explain_missing(
    store: &dyn Storage,
    key: &Key,
    version: &Version,
) -> Result<(), TransferError> {
    let found: Result<_, StorageError> =
        patiently(|| store.latest_versions(std::slice::from_ref(key))).await;
    match found.map_err(TransferError::of_source)?.pop().flatten() {
        // A store with plain keys never forgets a deleted key.
        None if !store.profile().has_plain_keys => Ok(()),
        Some(newer) if newer.version > *version => match newer.has_value(key, Timestamp(wall_ns()))
        {
            true => Err(TransferError::Changed),
            false => Ok(()),
        },
        _ => Err(TransferError::Damaged(format!(
            "the value of {} that {} wrote is missing",
            key.abbreviated(),
            version.writer
        ))),
    }
}
