//! Finds the latest version of a key.
//!
//! A commit stays in the log as long as it has a version that nothing supersedes. So the latest version of a key is
//! the newest one in the logs. A process that has read all logs, and then reads each addition, knows the latest
//! versions of all keys.
//!
//! [`LatestVersions`] keeps these versions in memory, until `set_latest_versions` stores the latest version of a key
//! as an object. The node calls `set_latest_versions` when it evicts the key from its version index. The latest
//! version of a key is the newer one of the version in memory and the stored version.
//!
//! The node drops a key that was deleted or has expired without such a call, long before a sweep deletes the key. So the memory
//! holds neither the key nor the commit of a version that ends, but only an [`Ending`] of a fixed size. `leftovers.rs` limits
//! their number. All other keys in memory are in the node's version index, too.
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
use crate::names::{self, KeyHash};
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
    /// The keys whose latest version keeps its value.
    lasting: BTreeMap<Key, Arc<Commit>>,
    /// The keys whose latest version is a deletion or expires. No key is in both maps.
    ending: BTreeMap<KeyHash, Ending>,
    /// The keys of `ending`, by their ends.
    by_end: BTreeSet<(Timestamp, KeyHash)>,
    /// The entry of `by_end` that [`next_ended`](LatestVersions::next_ended) has returned last.
    examined: Option<(Timestamp, KeyHash)>,
    /// Position up to which commits of other processes are in the maps. Commits of this process are always added at
    /// once.
    position: Position,
}

/// A version that is a deletion or expires. Its commit is in the outcome, which a look-up reads anyway.
#[derive(Debug, Clone)]
pub(crate) struct Ending {
    pub version: Version,
    /// The position of the key in the write set of the commit.
    pub position: u32,
    /// The time from which the key has no value.
    end: Timestamp,
}

/// The newest version of a key that the logs or the stored latest version name.
#[derive(Debug, Clone)]
pub(crate) enum Named {
    /// The commit that wrote the version.
    Whole(Arc<Commit>),
    /// The version of an [`Ending`].
    Ending(Version),
}

impl Named {
    pub fn version(&self) -> &Version {
        match self {
            Self::Whole(commit) => &commit.version,
            Self::Ending(version) => version,
        }
    }

    /// Whether this version of `key` is a deletion or expires.
    pub fn ends(&self, key: &Key) -> bool {
        match self {
            Self::Whole(commit) => commit.end_of(key).is_some(),
            Self::Ending(_) => true,
        }
    }

    /// What to store as the latest version.
    fn record(&self) -> Arc<Commit> {
        match self {
            Self::Whole(commit) => commit.clone(),
            Self::Ending(version) => without_keys(version),
        }
    }
}

/// The newer one of two versions. Of equal ones, `stored` is returned, because it may have its commit.
fn newer(in_memory: Option<Named>, stored: Option<Named>) -> Option<Named> {
    in_memory.into_iter().chain(stored).max_by(|a, b| a.version().cmp(b.version()))
}

/// A stored latest version without keys refers its reader to the outcome.
fn without_keys(version: &Version) -> Arc<Commit> {
    Arc::new(Commit::new(version.clone(), Vec::new(), "".into()))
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

    fn get(&self, key: &Key) -> Option<Named> {
        let state = self.state.lock();
        if let Some(commit) = state.lasting.get(key) {
            return Some(Named::Whole(commit.clone()));
        }
        let ending = state.ending.get(&names::key_hash(key))?;
        Some(Named::Ending(ending.version.clone()))
    }

    /// The latest version of a key in memory. The key may have a newer version.
    pub fn version(&self, key: &Key) -> Option<Version> {
        self.get(key).map(|named| named.version().clone())
    }

    /// Forgets the latest version of a key in memory, unless it is newer than `version`, which is stored or has left the store.
    pub fn forget(&self, key: &Key, version: &Version) {
        self.forget_ending(&names::key_hash(key), version);
        let state = &mut *self.state.lock();
        if state.lasting.get(key).is_some_and(|known| known.version <= *version) {
            state.lasting.remove(key);
        }
    }

    /// Does the same as [`forget`](Self::forget), if the version in memory ends.
    pub fn forget_ending(&self, hash: &KeyHash, version: &Version) {
        let state = &mut *self.state.lock();
        if state.ending.get(hash).is_some_and(|known| known.version <= *version) {
            state.remove_ending(hash);
        }
    }

    /// The next keys that have had no value since before `before`, at most `max`. After the last key, the next call begins
    /// again.
    pub fn next_ended(&self, before: Timestamp, max: usize) -> Vec<(KeyHash, Ending)> {
        let state = &mut *self.state.lock();
        let from = state.examined.take().map_or(Bound::Unbounded, Bound::Excluded);
        let next = state.by_end.range((from, Bound::Unbounded));
        let next: Vec<_> = next.take_while(|(end, _)| *end < before).take(max).copied().collect();
        state.examined = next.last().copied();
        next.into_iter().filter_map(|(_, hash)| state.with_ending(hash)).collect()
    }

    /// The keys that have ended first, at most `max`, if more than `kept` keys have had no value since before `before`.
    pub fn ended_beyond(
        &self,
        kept: usize,
        before: Timestamp,
        max: usize,
    ) -> Vec<(KeyHash, Ending)> {
        let state = self.state.lock();
        if state.by_end.len() <= kept {
            return Vec::new();
        }
        let ended = state.by_end.iter().take_while(|(end, _)| *end < before);
        let excess = ended.skip(kept).take(max).count();
        let first = state.by_end.iter().take(excess);
        first.filter_map(|(_, hash)| state.with_ending(*hash)).collect()
    }
}

impl State {
    fn note(&mut self, commit: &Arc<Commit>) {
        for (position, written) in (0..).zip(&commit.keys) {
            self.note_key(&written.key, position, commit);
        }
    }

    fn note_key(&mut self, key: &Key, position: u32, commit: &Arc<Commit>) {
        if self.lasting.get(key).is_some_and(|known| known.version >= commit.version) {
            return;
        }
        let end = commit.end_of(key);
        // A store in which no key ends needs no hashes.
        if end.is_some() || !self.ending.is_empty() {
            let hash = names::key_hash(key);
            if self.ending.get(&hash).is_some_and(|known| known.version >= commit.version) {
                return;
            }
            self.remove_ending(&hash);
            if let Some(end) = end {
                self.lasting.remove(key);
                self.ending.insert(hash, Ending { version: commit.version.clone(), position, end });
                self.by_end.insert((end, hash));
                return;
            }
        }
        self.lasting.insert(key.clone(), commit.clone());
    }

    fn remove_ending(&mut self, hash: &KeyHash) {
        if let Some(removed) = self.ending.remove(hash) {
            self.by_end.remove(&(removed.end, *hash));
        }
    }

    fn with_ending(&self, hash: KeyHash) -> Option<(KeyHash, Ending)> {
        Some((hash, self.ending.get(&hash)?.clone()))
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
            let is_news = |((place, collected), named): ((usize, Option<Version>), Option<_>)| {
                let named: Named = named?;
                (Some(named.version()) > collected.as_ref()).then_some((place, named))
            };
            let named: Vec<_> = open.drain(..).zip(named).filter_map(is_news).collect();
            let ids = named.iter().map(|(_, named)| named.version().writer.transaction_id());
            let ids: BTreeSet<_> = ids.collect();
            let outcomes = self.find_outcomes(ids.into_iter().collect()).await?;
            // The ending versions whose outcomes are damaged or missing, each with its place and the damage.
            let mut unreadable: Vec<(usize, Version, Option<StorageError>)> = Vec::new();
            for (place, named) in named {
                let outcome = outcomes.get(&named.version().writer.transaction_id());
                if self.is_collected(&keys[place], named.version(), outcome) {
                    // The version that superseded this one may have come after the logs were read.
                    open.push((place, Some(named.version().clone())));
                    continue;
                }
                match (named, outcome) {
                    (Named::Whole(commit), _) => latest[place] = Some(commit),
                    (Named::Ending(_), Some(Ok((found, _)))) => {
                        latest[place] = found.commit().cloned();
                    }
                    (Named::Ending(version), Some(Err(damage))) => {
                        unreadable.push((place, version, Some(damage.clone())));
                    }
                    (Named::Ending(version), None) => unreadable.push((place, version, None)),
                }
            }
            let sought: BTreeSet<_> =
                unreadable.iter().map(|(place, ..)| keys[*place].clone()).collect();
            let logged = self.search_logs(&sought).await?;
            for (place, version, damage) in unreadable {
                let commit = logged.get(&keys[place]).filter(|commit| commit.version >= version);
                match (commit, damage) {
                    (Some(commit), _) => latest[place] = Some(commit.clone()),
                    (None, Some(damage)) => return Err(damage),
                    // The commit has left the logs, so its outcome is not lost: a sweep has forgotten it.
                    (None, None) => {
                        self.latest_versions.forget(&keys[place], &version);
                        open.push((place, Some(version)));
                    }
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

    /// For each key, the newest version that the logs or the stored latest version name. Its value may be collected.
    pub async fn newest_named(&self, keys: &[Key]) -> Result<Vec<Option<Named>>, StorageError> {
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
            let stored = match stored {
                Some(commit) => commit.map(Named::Whole),
                None => replaced.get(key).cloned(),
            };
            newer(in_log, stored)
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
    ) -> Result<BTreeMap<Key, Named>, StorageError> {
        let mut logged = self.search_logs(keys).await?;
        // If a segment was found damaged only now, its commits are in memory afterwards.
        self.restore().await?;
        let mut found = BTreeMap::new();
        let mut records = Vec::new();
        for key in keys {
            let logged = logged.remove(key).map(Named::Whole);
            if let Some(named) = newer(self.latest_versions.get(key), logged) {
                records.push((key.clone(), named.record()));
                found.insert(key.clone(), named);
            }
        }
        let stored = records.iter().map(|(key, commit)| self.store(key, commit, true));
        together(stored.collect::<Vec<_>>()).await?;
        Ok(found)
    }

    /// The newest commit of each key in the logs. Reads all logs from their beginning, unless `keys` is empty.
    async fn search_logs(
        &self,
        keys: &BTreeSet<Key>,
    ) -> Result<BTreeMap<Key, Arc<Commit>>, StorageError> {
        let mut found: BTreeMap<Key, Arc<Commit>> = BTreeMap::new();
        let mut position = Position::default();
        let mut end = keys.is_empty();
        while !end {
            let read = self.read_logs(position, LogScope::All).await?;
            if read.lost > 0 {
                let why = "a commit whose record is damaged may have written the latest version";
                return Err(StorageError::Damaged(why.to_owned()));
            }
            for (_, commit) in &read.commits {
                for written in commit.keys.iter().filter(|written| keys.contains(&written.key)) {
                    if found.get(&written.key).is_none_or(|known| known.version < commit.version) {
                        found.insert(written.key.clone(), commit.clone());
                    }
                }
            }
            position = read.next;
            end = read.end;
        }
        Ok(found)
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
        let Some((commit, _)) = self.decode_latest_version(Some(key), object).await? else {
            return Ok(None);
        };
        let has_ended = |key| commit.written(key).is_some_and(|w| w.expires != Timestamp::NEVER);
        if !commit.keys.is_empty() && !has_ended(key) {
            return Ok(Some(Some(commit)));
        }
        // A sweep may have deleted the key, together with this commit.
        // The record of a commit without keys is in the outcome only.
        let found = self.find_outcome(&commit.version.writer.transaction_id()).await?;
        let whole = found.and_then(|(found, _)| found.commit().cloned());
        match whole.filter(|whole| whole.version == commit.version && !whole.keys.is_empty()) {
            // The object belongs to another key.
            Some(whole) if whole.written(key).is_none() => Ok(None),
            whole => Ok(Some(whole)),
        }
    }

    /// Decodes a stored latest version. The commit has no keys if its record is large, or was not in memory. Returns `None` if
    /// the object is damaged, or belongs to another key than `key`.
    pub async fn decode_latest_version(
        &self,
        key: Option<&Key>,
        object: Object,
    ) -> Result<Option<(Arc<Commit>, Tag)>, StorageError> {
        let name = object.name.clone();
        let decode = |stored| {
            let commit = codec::decode_commit(stored)?;
            match commit.keys.is_empty() || key.is_none_or(|key| commit.written(key).is_some()) {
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

    /// Stores the latest version of a key, and forgets it in memory. See [`write_latest_version`](Self::write_latest_version).
    async fn store(
        &self,
        key: &Key,
        commit: &Arc<Commit>,
        replaces_damaged: bool,
    ) -> Result<(), StorageError> {
        let name = names::latest_version(key);
        if self.write_latest_version(&name, Some(key), commit, replaces_damaged).await? {
            self.latest_versions.forget(key, &commit.version);
        }
        Ok(())
    }

    /// Stores an ending version as the latest version of its key, and forgets it in memory.
    pub async fn store_ending(
        &self,
        hash: &KeyHash,
        version: &Version,
    ) -> Result<(), StorageError> {
        let name = names::latest_version_of_hash(hash);
        let record = without_keys(version);
        // If the object is damaged, a look-up finds the version in the logs. So the memory is not needed then either.
        self.write_latest_version(&name, None, &record, false).await?;
        self.latest_versions.forget_ending(hash, version);
        Ok(())
    }

    /// Writes the latest version of a key, unless a newer one is stored. `key` is `None` if only its hash is known.
    ///
    /// Leaves a damaged object as it is and returns `false`, unless `replaces_damaged`: the object may have held a newer
    /// version, and a read looks for it in the logs.
    async fn write_latest_version(
        &self,
        name: &str,
        key: Option<&Key>,
        commit: &Arc<Commit>,
        replaces_damaged: bool,
    ) -> Result<bool, StorageError> {
        for _ in 0..TRIES {
            let stored = self.encode_latest_version(commit);
            // Most keys have no stored latest version yet.
            let put = match self.objects.get(name).await? {
                None => self.objects.create(name, stored).await?,
                Some(object) => {
                    let tag = object.tag.clone();
                    match self.decode_latest_version(key, object).await? {
                        None if !replaces_damaged => return Ok(false),
                        Some((known, _)) if known.version >= commit.version => Put::Done,
                        _ => self.objects.replace(name, stored, tag).await?,
                    }
                }
            };
            if put.is_done() {
                return Ok(true);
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
