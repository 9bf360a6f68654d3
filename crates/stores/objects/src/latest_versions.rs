//! Finds the latest version of a key.
//!
//! A commit stays in the log as long as it has a version that nothing supersedes. So the latest version of a key is
//! the newest one in the logs. A process that has read all logs, and then reads each addition, knows the latest
//! versions of all keys.
//!
//! [`LatestVersions`] keeps these versions in memory, until `set_latest_versions` stores the latest version of a key
//! as an object. The node calls `set_latest_versions` when it evicts the key from its version index. So this module
//! keeps no more keys in memory than the node does. The latest version of a key is the newer one of the version in
//! memory and the stored version.
//!
//! A deleted key leaves the store with its deletion. An older version may still be named: by the stored latest version, or by
//! a commit that is needed for other keys. Only the outcome of that commit shows that its value is gone. So a look-up reads the
//! outcome, too. If the value is gone, and the logs have no newer version afterwards, the key has no latest version.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::Engine;
use crate::client::{Put, together};
use crate::log::position::Position;
use crate::log::segment::record_size;
use crate::names;
use crate::outcomes::Found;
use crate::service::{Object, Tag};
use aft_core::{Commit, Key, Timestamp, Version};
use aft_storage::{LogScope, StorageError, codec, remains};

/// How often the read or the write of a latest version is tried again because others change it at the same time.
const TRIES: u32 = 20;

/// Latest versions that were read from the logs and are not stored as objects yet.
#[derive(Debug, Default)]
pub(crate) struct LatestVersions {
    state: Mutex<State>,
    /// Lock for reading the logs into this state. Holds the time since boot at which they were last read to the end.
    turn: tokio::sync::Mutex<Duration>,
}

#[derive(Debug, Default)]
struct State {
    commits: BTreeMap<Key, Arc<Commit>>,
    /// The keys in `commits` whose version is a deletion or expires, each with the time from which it has no value.
    ending: BTreeSet<(Timestamp, Key)>,
    /// The entry of `ending` that [`next_ended`](LatestVersions::next_ended) has returned last.
    examined: Option<(Timestamp, Key)>,
    /// Position up to which commits of other processes are in `commits`. Commits of this process are always added at
    /// once.
    position: Position,
}

impl LatestVersions {
    pub fn note_commit(&self, commit: &Arc<Commit>) {
        self.state.lock().note(commit);
    }

    /// Adds the commits between two positions of the logs.
    pub fn note_page(&self, from: &Position, to: &Position, commits: &[Arc<Commit>]) {
        let state = &mut *self.state.lock();
        commits.iter().for_each(|commit| state.note(commit));
        for (log, mark) in &to.marks {
            let known = state.position.marks.entry(log.clone()).or_default();
            if *known == from.marks.get(log).cloned().unwrap_or_default() {
                *known = mark.clone();
            }
        }
        state.position.marks.retain(|log, _| to.marks.contains_key(log));
    }

    fn position(&self) -> Position {
        self.state.lock().position.clone()
    }

    fn get(&self, key: &Key) -> Option<Arc<Commit>> {
        self.state.lock().commits.get(key).cloned()
    }

    /// The latest version of a key in memory. The key may have a newer version.
    pub fn version(&self, key: &Key) -> Option<Version> {
        self.state.lock().commits.get(key).map(|commit| commit.version.clone())
    }

    /// Forgets the latest version of a key in memory, if the stored one (`commit`) is at least as new.
    pub fn forget(&self, key: &Key, commit: &Commit) {
        let state = &mut *self.state.lock();
        if state.commits.get(key).is_some_and(|known| known.version <= commit.version) {
            state.set(key, None);
        }
    }

    /// The next keys that have had no value since before `before`, at most `max`, with their commits. After the last key, the
    /// next call begins again.
    pub fn next_ended(&self, before: Timestamp, max: usize) -> Vec<(Key, Arc<Commit>)> {
        let state = &mut *self.state.lock();
        let from = state.examined.take().map_or(Bound::Unbounded, Bound::Excluded);
        let next = state.ending.range((from, Bound::Unbounded));
        let next: Vec<_> = next.take_while(|(end, _)| *end < before).take(max).collect();
        state.examined = next.last().map(|last| (*last).clone());
        let with_commit = |key: &Key| Some((key.clone(), state.commits.get(key)?.clone()));
        next.into_iter().filter_map(|(_, key)| with_commit(key)).collect()
    }
}

impl State {
    fn note(&mut self, commit: &Arc<Commit>) {
        for written in &commit.keys {
            if self.commits.get(&written.key).is_none_or(|known| known.version < commit.version) {
                self.set(&written.key, Some(commit));
            }
        }
    }

    fn set(&mut self, key: &Key, commit: Option<&Arc<Commit>>) {
        let before = match commit {
            Some(commit) => self.commits.insert(key.clone(), commit.clone()),
            None => self.commits.remove(key),
        };
        if let Some(end) = before.and_then(|before| before.end_of(key)) {
            self.ending.remove(&(end, key.clone()));
        }
        let end = commit.and_then(|commit| commit.end_of(key));
        self.ending.extend(end.map(|end| (end, key.clone())));
    }
}

impl Engine {
    pub async fn latest_versions(
        &self,
        keys: &[Key],
    ) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
        let mut latest: Vec<Option<Arc<Commit>>> = vec![None; keys.len()];
        // For each key that is still open: its place, and the newest version that was found collected.
        let mut open: Vec<(usize, Option<Version>)> = (0..keys.len()).map(|n| (n, None)).collect();
        for _ in 0..TRIES {
            if open.is_empty() {
                return Ok(latest);
            }
            let asked: Vec<_> = open.iter().map(|(place, _)| keys[*place].clone()).collect();
            let named = self.newest_named(&asked).await?;
            let is_news = |((place, collected), commit): ((usize, Option<Version>), Option<_>)| {
                let commit: Arc<Commit> = commit?;
                (Some(&commit.version) > collected.as_ref()).then_some((place, commit))
            };
            let named: Vec<_> = open.drain(..).zip(named).filter_map(is_news).collect();
            let ids = named.iter().map(|(_, commit)| commit.version.writer.transaction_id());
            let ids: BTreeSet<_> = ids.collect();
            let outcomes = self.find_outcomes(ids.into_iter().collect()).await?;
            for (place, commit) in named {
                let outcome = outcomes.get(&commit.version.writer.transaction_id());
                if self.is_collected(&keys[place], &commit.version, outcome) {
                    // The version that superseded this one may have come after the logs were read.
                    open.push((place, Some(commit.version.clone())));
                } else {
                    latest[place] = Some(commit);
                }
            }
        }
        Err(StorageError::Unconfirmed("other processes keep collecting latest versions".to_owned()))
    }

    /// Whether the value of a committed version was collected. `outcome` is the outcome of its transaction id.
    pub fn is_collected(&self, key: &Key, version: &Version, outcome: Option<&Found>) -> bool {
        match outcome {
            Some(Ok((outcome, _))) => !outcome.has_value(key, version),
            // The read of the value reports the damage.
            Some(Err(_)) => false,
            // A sweep has forgotten the outcome. If a log has named the commit, the outcome may be lost instead.
            None => self.latest_versions.version(key).as_ref() != Some(version),
        }
    }

    /// For each key, the newest commit that the logs or the stored latest version name. Its value may be collected.
    pub async fn newest_named(
        &self,
        keys: &[Key],
    ) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
        self.catch_up().await?;
        self.restore().await?;
        // Memory must be read first: a version that is stored in the meantime leaves the memory only after it was
        // stored.
        let in_log: Vec<_> = keys.iter().map(|key| self.latest_versions.get(key)).collect();
        let objects =
            self.objects.get_all(keys.iter().map(names::latest_version).collect()).await?;
        let stored = keys.iter().map(|key| {
            let object = objects.get(&names::latest_version(key)).cloned();
            self.open_latest_version(key, object)
        });
        let stored = together(stored.collect::<Vec<_>>()).await?;
        let damaged = keys.iter().zip(&stored).filter(|(_, stored)| stored.is_none());
        let damaged: BTreeSet<_> = damaged.map(|(key, _)| key.clone()).collect();
        let replaced = self.replace_damaged(&damaged).await?;
        let latest = keys.iter().zip(in_log).zip(stored).map(|((key, in_log), stored)| {
            let stored = stored.unwrap_or_else(|| replaced.get(key).cloned());
            in_log.into_iter().chain(stored).max_by(|a, b| a.version.cmp(&b.version))
        });
        Ok(latest.collect())
    }

    /// Finds the latest versions of keys whose stored ones are damaged, and stores them again.
    ///
    /// A damaged object may have held a newer version than any process has in memory. The logs have this version, or a
    /// newer one. So all logs are read from their beginning.
    async fn replace_damaged(
        &self,
        keys: &BTreeSet<Key>,
    ) -> Result<BTreeMap<Key, Arc<Commit>>, StorageError> {
        let (mut found, mut end) = (State::default(), keys.is_empty());
        while !end {
            let position = std::mem::take(&mut found.position);
            let read = self.read_logs(position, LogScope::All).await?;
            if read.lost > 0 {
                let why = "a commit whose record is damaged may have written the latest version";
                return Err(StorageError::Damaged(why.to_owned()));
            }
            read.commits.iter().for_each(|(_, commit)| found.note(commit));
            found.commits.retain(|key, _| keys.contains(key));
            (found.position, end) = (read.next, read.end);
        }
        // If a segment was found damaged only now, its commits are in memory afterwards.
        self.restore().await?;
        let in_memory = keys.iter().filter_map(|key| self.latest_versions.get(key));
        in_memory.for_each(|commit| found.note(&commit));
        found.commits.retain(|key, _| keys.contains(key));
        let stored = found.commits.iter().map(|(key, commit)| self.store(key, commit, true));
        together(stored.collect::<Vec<_>>()).await?;
        Ok(found.commits)
    }

    /// Reads what was added to the logs since the last call.
    pub async fn catch_up(&self) -> Result<(), StorageError> {
        let called = self.runtime.since_boot();
        let mut read_at = self.latest_versions.turn.lock().await;
        if *read_at > called {
            // While this call waited, another one has begun and ended to read the logs.
            return Ok(());
        }
        loop {
            let began = self.runtime.since_boot();
            let from = self.latest_versions.position();
            let read = self.read_logs(from.clone(), LogScope::Others).await?;
            let commits: Vec<_> = read.commits.into_iter().map(|(_, commit)| commit).collect();
            self.latest_versions.note_page(&from, &read.next, &commits);
            if read.end {
                *read_at = began;
                return Ok(());
            }
        }
    }

    /// The stored latest version of a key. Returns `None` if the object is damaged. Returns `Some(None)` if there is no
    /// object, or if the commit was collected, which shows that the logs have a newer version.
    async fn open_latest_version(
        &self,
        key: &Key,
        object: Option<Object>,
    ) -> Result<Option<Option<Arc<Commit>>>, StorageError> {
        let Some(object) = object else { return Ok(Some(None)) };
        let Some((commit, _)) = self.decode_latest_version(key, object).await? else {
            return Ok(None);
        };
        let has_ended = |key| commit.written(key).is_some_and(|w| w.expires != Timestamp::NEVER);
        if !commit.keys.is_empty() && !has_ended(key) {
            return Ok(Some(Some(commit)));
        }
        // A sweep may have deleted the key, together with this commit.
        // A large commit record is in the outcome only.
        let found = self.find_outcome(&commit.version.writer.transaction_id()).await?;
        let whole = found.and_then(|(found, _)| found.commit().cloned());
        match whole.filter(|whole| whole.version == commit.version && !whole.keys.is_empty()) {
            // The object belongs to another key.
            Some(whole) if whole.written(key).is_none() => Ok(None),
            whole => Ok(Some(whole)),
        }
    }

    /// Decodes a stored latest version. The commit has no keys if its record is large. Returns `None` if the object is
    /// damaged.
    pub async fn decode_latest_version(
        &self,
        key: &Key,
        object: Object,
    ) -> Result<Option<(Arc<Commit>, Tag)>, StorageError> {
        let name = object.name.clone();
        let decode = |stored| {
            let commit = codec::decode_commit(stored)?;
            match commit.keys.is_empty() || commit.written(key).is_some() {
                true => Ok(commit),
                false => Err(StorageError::Damaged(format!("{name} belongs to another key"))),
            }
        };
        self.objects.skip_damaged(self.objects.decode(object, decode).await)
    }

    pub async fn set_latest_versions(
        &self,
        newest: &[(Key, Arc<Commit>)],
    ) -> Result<(), StorageError> {
        together(newest.iter().map(|(key, commit)| self.store(key, commit, false))).await.map(drop)
    }

    /// Stores the latest version of a key, unless a newer one is stored.
    ///
    /// Leaves a damaged object as it is, unless `replaces_damaged`: the object may have held a newer version, and a read
    /// looks for it in the logs.
    async fn store(
        &self,
        key: &Key,
        commit: &Arc<Commit>,
        replaces_damaged: bool,
    ) -> Result<(), StorageError> {
        let name = names::latest_version(key);
        for _ in 0..TRIES {
            let stored = self.encode_latest_version(commit);
            // Most keys have no stored latest version yet.
            let put = match self.objects.get(&name).await? {
                None => self.objects.create(&name, stored).await?,
                Some(object) => {
                    let tag = object.tag.clone();
                    match self.decode_latest_version(key, object).await? {
                        None if !replaces_damaged => return Ok(()),
                        Some((known, _)) if known.version >= commit.version => Put::Done,
                        _ => self.objects.replace(&name, stored, tag).await?,
                    }
                }
            };
            if put.is_done() {
                self.latest_versions.forget(key, commit);
                return Ok(());
            }
        }
        Err(StorageError::Unconfirmed(format!("other processes keep writing {name}")))
    }

    fn encode_latest_version(&self, commit: &Arc<Commit>) -> Bytes {
        if record_size(commit) > self.objects.profile().logged_record_max {
            return codec::encode_commit(&remains::of_commit(commit)).into();
        }
        codec::encode_commit(commit).into()
    }
}
