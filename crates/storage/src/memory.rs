//! A store in memory: for tests, for trying things out, and for simulated clusters.
//!
//! The `…_now` methods do all the work synchronously, and their results depend only on the order of the calls. The
//! [`Storage`] methods only wrap them. A simulator with a virtual clock calls the `…_now` methods directly: it needs no
//! async runtime and can repeat a run exactly.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    CommitBatch, Floors, Garbage, GuardSupport, Guards, KeyPage, KeyRange, LatticeType, LogPage,
    LogPosition, LogScope, OlderVersion, PlainValue, Profile, Storage, StorageError, Superseded,
    Sweep, Swept, Usage, codec, late, position, remains, sizes,
};
use crate::horizon::Horizon;
use crate::ready::{LocalLists, Pick, Picked};
use crate::{InitialValue, Overwritten};
use aft_core::{Commit, Key, Outcome, Timestamp, TransactionId, Version};
use late::LateCommitFence;

const PAGE_COMMITS_MAX: usize = 1024;

/// A copy of the contents of a [`MemoryStore`] at one moment.
#[derive(Debug)]
pub struct Backup {
    versions: BTreeMap<Key, BTreeMap<Version, Bytes>>,
    outcomes: BTreeMap<TransactionId, Outcome>,
    log: BTreeMap<u64, Arc<Commit>>,
    entry_of: BTreeMap<Version, u64>,
    plain: BTreeMap<Key, PlainValue>,
    overwritten: BTreeMap<Key, PlainValue>,
    horizon: Option<Horizon>,
}

/// A [`Storage`] in memory; dropping it deletes the data.
#[derive(Debug, Default)]
pub struct MemoryStore {
    state: Mutex<State>,
    has_plain_keys: bool,
    is_shared: bool,
    ready_lists: LocalLists,
}

#[derive(Debug, Default)]
struct State {
    versions: BTreeMap<Key, BTreeMap<Version, Bytes>>,
    outcomes: BTreeMap<TransactionId, Outcome>,
    /// The commit log: entry number → commit. Collected commits are no longer in the log.
    log: BTreeMap<u64, Arc<Commit>>,
    next_entry: u64,
    entry_of: BTreeMap<Version, u64>,
    /// See [`OlderVersion::of`].
    collected_up_to: Timestamp,
    late: LateCommitFence,
    horizon: Option<Horizon>,
    floors: Floors,
    plain: BTreeMap<Key, PlainValue>,
    /// The foreign values that publications have overwritten.
    overwritten: BTreeMap<Key, PlainValue>,
    /// The plain keys of which a version was deleted. `None` if the store has no plain keys.
    with_deleted_versions: Option<BTreeSet<Key>>,
}

impl MemoryStore {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty store with plain keys, as if other programs wrote to it. For tests.
    pub fn with_plain_keys() -> Self {
        let state = State { with_deleted_versions: Some(BTreeSet::new()), ..State::default() };
        Self { has_plain_keys: true, state: Mutex::new(state), ..Self::default() }
    }

    /// Makes this a store that several nodes of one process share. For tests.
    #[must_use]
    pub fn shared(self) -> Self {
        Self { is_shared: true, ..self }
    }

    /// [`Storage::commit`], synchronously.
    pub fn commit_now(&self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        codec::check(&batch)?;
        let CommitBatch { commit, values, guards, .. } = batch;
        let state = &mut *self.state.lock();
        let id = commit.version.writer.transaction_id();
        if !state.outcomes.contains_key(&id) {
            state.check_guards(&commit, guards.as_deref())?;
        }
        let is_late = state.is_late(&commit);
        let vacant = match state.outcomes.entry(id) {
            Entry::Occupied(settled) => return Ok(settled.get().clone()),
            Entry::Vacant(_) if is_late => return Err(late::too_late(&commit)),
            Entry::Vacant(vacant) => vacant,
        };
        if let Some(guards) = &guards {
            state.floors.raise(guards, commit.version.timestamp);
        }
        if commit.keys.is_empty() {
            return Ok(vacant.insert(Outcome::Committed(commit)).clone());
        }
        for (written, value) in commit.keys.iter().zip(values) {
            let of_key = state.versions.entry(written.key.clone()).or_default();
            of_key.insert(commit.version.clone(), value);
        }
        state.log.insert(state.next_entry, commit.clone());
        state.entry_of.insert(commit.version.clone(), state.next_entry);
        state.next_entry += 1;
        Ok(vacant.insert(Outcome::Committed(commit)).clone())
    }

    /// [`Storage::outcome`], synchronously.
    pub fn outcome_now(&self, id: &TransactionId) -> Option<Outcome> {
        self.state.lock().outcomes.get(id).cloned()
    }

    /// [`Storage::settle_aborted`], synchronously.
    pub fn settle_aborted_now(&self, id: &TransactionId) -> Outcome {
        let mut state = self.state.lock();
        let outcome = state.outcomes.entry(id.clone());
        outcome.or_insert(Outcome::Aborted).clone()
    }

    /// Loses an acknowledged commit, like a server that restarts without its latest writes. For tests.
    pub fn lose(&self, id: &TransactionId) {
        let state = &mut *self.state.lock();
        let Some(Outcome::Committed(commit)) = state.outcomes.get(id).cloned() else { return };
        commit.keys.iter().for_each(|written| state.delete(&written.key, &commit.version));
        state.forget_record(&commit.version);
        state.outcomes.remove(id);
    }

    /// Copies the current contents of the store. For tests.
    pub fn backup(&self) -> Backup {
        let state = self.state.lock();
        Backup {
            versions: state.versions.clone(),
            outcomes: state.outcomes.clone(),
            log: state.log.clone(),
            entry_of: state.entry_of.clone(),
            plain: state.plain.clone(),
            overwritten: state.overwritten.clone(),
            horizon: state.horizon,
        }
    }

    /// Replaces the contents of the store by a backup, like a server that restarts without its latest writes. For
    /// tests.
    ///
    /// The store does not use the numbers of lost log entries again, because the writers of the log assign these
    /// numbers.
    pub fn restore(&self, backup: Backup) {
        let Backup { versions, outcomes, log, entry_of, plain, overwritten, horizon } = backup;
        let state = &mut *self.state.lock();
        (state.versions, state.outcomes, state.plain) = (versions, outcomes, plain);
        (state.log, state.entry_of) = (log, entry_of);
        state.overwritten = overwritten;
        state.horizon = horizon;
    }

    /// Returns the part of `garbage` that a version in this store supersedes. For tests.
    ///
    /// A store that can lose acknowledged commits deletes only this part, even if a node knows newer versions.
    pub fn superseded_here(&self, garbage: &Garbage) -> Garbage {
        let state = self.state.lock();
        let superseded = garbage.superseded.iter().map(|gone| {
            let is_old = |key: &Key| {
                let newest = state.versions.get(key).and_then(BTreeMap::last_key_value);
                newest.is_some_and(|(newest, _)| *newest > gone.commit.version)
            };
            Superseded {
                commit: gone.commit.clone(),
                keys: gone.keys.iter().filter(|key| is_old(key)).cloned().collect(),
                deletes_record: gone.deletes_record
                    && gone.commit.keys.iter().all(|written| is_old(&written.key)),
            }
        });
        Garbage { superseded: superseded.collect(), newest: garbage.newest.clone() }
    }

    /// Whether the log contains a commit and the commit is the outcome of its transaction id. For the judge of the
    /// simulator.
    pub fn has_record(&self, version: &Version) -> bool {
        let state = self.state.lock();
        let outcome = state.outcomes.get(&version.writer.transaction_id());
        let is_outcome =
            matches!(outcome, Some(Outcome::Committed(commit)) if commit.version == *version);
        is_outcome && state.entry_of.get(version).is_some_and(|entry| state.log.contains_key(entry))
    }

    /// [`Storage::versions`], synchronously.
    pub fn versions_now(&self, wanted: &[(Key, Version)]) -> Vec<Option<Bytes>> {
        let state = self.state.lock();
        wanted.iter().map(|(key, version)| state.versions.get(key)?.get(version).cloned()).collect()
    }

    /// [`Storage::keys`], synchronously.
    pub fn keys_now(&self, range: &KeyRange, max: usize) -> KeyPage {
        let state = self.state.lock();
        let mut found = state.keys_in(range);
        let keys = found.by_ref().take(max.max(1)).cloned().collect();
        KeyPage { keys, end: found.next().is_none() }
    }

    /// [`Storage::last_keys`], synchronously.
    pub fn last_keys_now(&self, range: &KeyRange, before: Option<&Key>, max: usize) -> KeyPage {
        let end = range.end(before);
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let state = self.state.lock();
        let below = state.versions.range::<str, _>((Bound::Unbounded, end)).map(|(key, _)| key);
        let mut found = below.rev().take_while(|key| range.contains(key));
        let keys = found.by_ref().take(max.max(1)).cloned().collect();
        KeyPage { keys, end: found.next().is_none() }
    }

    /// [`Storage::commits_since`], synchronously.
    pub fn commits_since_now(&self, position: &LogPosition) -> Result<LogPage, StorageError> {
        let from = position::decode(position)?;
        let state = self.state.lock();
        let mut behind = state.log.range(from..);
        let commits: Vec<_> = behind.by_ref().take(PAGE_COMMITS_MAX).collect();
        let next = commits.last().map_or(from, |(number, _)| **number + 1);
        Ok(LogPage {
            next: position::encode(next),
            end: behind.next().is_none(),
            damaged: 0,
            commits: commits.into_iter().map(|(_, commit)| commit.clone()).collect(),
        })
    }

    /// [`Storage::latest_versions`], synchronously.
    pub fn latest_versions_now(&self, keys: &[Key]) -> Vec<Option<Arc<Commit>>> {
        let state = self.state.lock();
        keys.iter().map(|key| state.head(key)).collect()
    }

    /// [`Storage::older_versions`], synchronously.
    pub fn older_versions_now(&self, wanted: &[(Key, Timestamp)]) -> Vec<OlderVersion> {
        let state = self.state.lock();
        let older = |(key, bound): &(Key, Timestamp)| {
            let mut versions = state.versions.get(key).into_iter().flat_map(BTreeMap::keys);
            let found = versions.rfind(|version| version.timestamp < *bound);
            let found = found.and_then(|version| state.log.get(state.entry_of.get(version)?));
            OlderVersion::of(found.cloned(), *bound, state.collected_up_to)
        };
        wanted.iter().map(older).collect()
    }

    /// [`Storage::collect`], synchronously.
    pub fn collect_now(&self, garbage: &Garbage) {
        let state = &mut *self.state.lock();
        state.collected_up_to = state.collected_up_to.max(garbage.superseded_up_to());
        for gone in &garbage.superseded {
            for key in &gone.keys {
                state.delete(key, &gone.commit.version);
            }
            if gone.deletes_record {
                // Other stores keep values inside the record, so deleting the record also deletes these values.
                for written in &gone.commit.keys {
                    state.delete(&written.key, &gone.commit.version);
                }
                state.forget_record(&gone.commit.version);
            }
        }
    }

    /// [`Storage::sweep`], synchronously. One call sweeps the whole store.
    pub fn sweep_now(&self, sweep: &Sweep) -> Swept {
        let state = &mut *self.state.lock();
        state.late.follow(sweep);
        let mut swept = Swept { end: true, ..Swept::default() };
        for (key, version) in state.swept_versions(sweep) {
            state.delete(&key, &version);
            state.collected_up_to = state.collected_up_to.max(sweep.superseded_before);
            swept.versions += 1;
        }
        let recorded =
            state.entry_of.keys().filter(|version| sweep.share.has(version.writer.as_str()));
        let gone: Vec<_> =
            recorded.filter(|version| !state.has_value_of(version)).cloned().collect();
        swept.records = gone.len() as u64;
        gone.iter().for_each(|version| state.forget_record(version));
        let before = state.outcomes.len();
        swept.looked_at = before as u64;
        let late = &state.late;
        state.outcomes.retain(|id, outcome| {
            let goes =
                sweep.share.has(id.as_str()) && remains::is_old(id, outcome, sweep.outcomes_before);
            if goes {
                late.raise(sweep);
            }
            !goes
        });
        swept.outcomes = (before - state.outcomes.len()) as u64;
        swept
    }

    /// [`Storage::usage`], synchronously.
    pub fn usage_now(&self) -> Usage {
        let state = self.state.lock();
        let versions = state.versions.values().map(BTreeMap::len);
        let keys = state.versions.values().filter(|of_key| !of_key.is_empty()).count();
        let versions: usize = versions.sum();
        let values = state.versions.values().flat_map(BTreeMap::values);
        Usage {
            keys: keys as u64,
            versions: versions as u64,
            superseded: (versions - keys) as u64,
            uncommitted: 0,
            log_entries: state.log.len() as u64,
            outcomes: state.outcomes.len() as u64,
            remains: state.outcomes.values().filter(|outcome| remains::is_only(outcome)).count()
                as u64,
            bytes: values.map(|value| value.len() as u64).sum(),
        }
    }

    /// [`Storage::publish`], synchronously.
    pub fn publish_now(&self, key: &Key, version: &Version, value: &Bytes) {
        let plain = PlainValue::foreign(version.timestamp.0, LatticeType::Lww, value.clone());
        let published = {
            let state = self.state.lock();
            let is_foreign = |old: &PlainValue| !old.published || old.may_hide_foreign;
            let may_hide_foreign = state.plain.get(key).is_some_and(is_foreign);
            let commit = state.entry_of.get(version).and_then(|entry| state.log.get(entry));
            // A failover has lost the commit. Its value would hide the foreign one, and no read could find a version.
            if may_hide_foreign && commit.is_none() {
                return;
            }
            let commit = commit.filter(|_| may_hide_foreign).cloned();
            PlainValue { published: true, may_hide_foreign, commit, ..plain }
        };
        self.put_plain(key, published);
    }

    /// Writes a plain value, as a program other than a sidecar does.
    pub fn plant_foreign(&self, key: &Key, timestamp: u64, value: Bytes) {
        self.put_plain(key, PlainValue::foreign(timestamp, LatticeType::Lww, value));
    }

    /// Forgets the foreign values that publications have overwritten, as if their sidecars had made no copies.
    pub fn forget_overwritten(&self) {
        self.state.lock().overwritten.clear();
    }

    /// [`Storage::plain_values`], synchronously.
    pub fn plain_values_now(&self, keys: &[Key]) -> Vec<Option<PlainValue>> {
        let state = self.state.lock();
        keys.iter().map(|key| state.plain.get(key).cloned()).collect()
    }

    /// [`Storage::initial_values`], synchronously.
    pub fn initial_values_now(&self, keys: &[Key]) -> Vec<InitialValue> {
        let state = self.state.lock();
        let deleted = state.with_deleted_versions.as_ref();
        let initial = |key: &Key| {
            let copy = state.overwritten.get(key).cloned();
            InitialValue {
                overwritten: copy.map_or(Overwritten::Nothing, Overwritten::Value),
                is_all_logged: deleted.is_some_and(|deleted| !deleted.contains(key)),
            }
        };
        keys.iter().map(initial).collect()
    }

    fn put_plain(&self, key: &Key, new: PlainValue) {
        let state = &mut *self.state.lock();
        if state.plain.get(key).is_some_and(|present| present.timestamp > new.timestamp) {
            return;
        }
        let is_publication = new.published;
        let old = state.plain.insert(key.clone(), new);
        if let Some(foreign) = old.filter(|old| is_publication && !old.published) {
            state.overwritten.insert(key.clone(), foreign);
        }
    }
}

impl State {
    fn is_late(&self, commit: &Commit) -> bool {
        let commits_before = self.horizon.unwrap_or_default().commits_before;
        self.late.is_late(commit) || commit.version.timestamp < commits_before
    }

    fn horizon_record(&self) -> Bytes {
        self.horizon.map(|horizon| horizon.encode()).unwrap_or_default()
    }

    fn head(&self, key: &Key) -> Option<Arc<Commit>> {
        let (newest, _) = self.versions.get(key)?.last_key_value()?;
        self.log.get(self.entry_of.get(newest)?).cloned()
    }

    fn keys_in<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Key> {
        let from =
            self.versions.range::<str, _>((Bound::Included(range.start()), Bound::Unbounded));
        let keys = from.map(|(key, _)| key);
        let keys = keys.skip_while(|key| range.after.as_ref().is_some_and(|after| *key <= after));
        keys.take_while(|key| range.contains(key))
    }

    /// Checks whether a commit may take effect now. Its transaction id has no outcome.
    fn check_guards(&self, commit: &Commit, guards: Option<&Guards>) -> Result<(), StorageError> {
        self.floors.check(commit)?;
        let Some(guards) = guards else { return Ok(()) };
        let at = commit.version.timestamp;
        let (mut newer, mut lacks_version) = (BTreeMap::new(), false);
        for (key, expected) in &guards.keys {
            let head = self.head(key);
            lacks_version |=
                guards.lacks(expected.as_ref(), head.as_ref().map(|head| &head.version));
            let head = head.filter(|head| Some(&head.version) > expected.as_ref());
            newer.extend(head.map(|head| (head.version.clone(), head)));
        }
        for range in &guards.ranges {
            let unseen = self.keys_in(range).filter(|key| guards.expected(key).is_none());
            let heads =
                unseen.filter_map(|key| self.head(key).filter(|head| head.is_news(key, at)));
            newer.extend(heads.map(|head| (head.version.clone(), head)));
        }
        if newer.is_empty() && !lacks_version {
            Ok(())
        } else {
            Err(StorageError::Conflict(newer.into_values().collect()))
        }
    }

    fn delete(&mut self, key: &Key, version: &Version) {
        if let Some(keys) = &mut self.with_deleted_versions {
            keys.insert(key.clone());
        }
        if let Entry::Occupied(mut of_key) = self.versions.entry(key.clone()) {
            of_key.get_mut().remove(version);
            if of_key.get().is_empty() {
                of_key.remove();
            }
        }
    }

    fn has_value_of(&self, version: &Version) -> bool {
        let commit = self.entry_of.get(version).and_then(|entry| self.log.get(entry));
        let mut keys = commit.into_iter().flat_map(|commit| &commit.keys);
        keys.any(|w| self.versions.get(&w.key).is_some_and(|of_key| of_key.contains_key(version)))
    }

    fn forget_record(&mut self, version: &Version) {
        let Some(entry) = self.entry_of.remove(version) else { return };
        if let Some(commit) = self.log.remove(&entry) {
            self.outcomes.insert(version.writer.transaction_id(), remains::of(&commit));
        }
    }

    /// The versions that a sweep deletes.
    fn swept_versions(&self, sweep: &Sweep) -> Vec<(Key, Version)> {
        let mut found = Vec::new();
        for (key, of_key) in self.versions.iter().filter(|(key, _)| sweep.share.has(key.as_str())) {
            let old = of_key
                .keys()
                .rev()
                .skip_while(|version| version.timestamp >= sweep.superseded_before);
            found.extend(old.skip(1).map(|version| (key.clone(), version.clone())));
            if let Some((newest, _)) = of_key.last_key_value()
                && self.has_ended(key, newest, sweep.ended_before)
            {
                found.push((key.clone(), newest.clone()));
            }
        }
        found
    }

    /// Whether a version is from before `before`, and has had no value since before then.
    fn has_ended(&self, key: &Key, version: &Version, before: Timestamp) -> bool {
        let commit = self.entry_of.get(version).and_then(|entry| self.log.get(entry));
        let written = commit.and_then(|commit| commit.written(key));
        version.timestamp < before && written.is_some_and(|written| written.expires < before)
    }
}

#[async_trait]
impl Storage for MemoryStore {
    fn profile(&self) -> Profile {
        let has_plain_keys = self.has_plain_keys;
        Profile {
            is_shared: self.is_shared,
            collects_garbage: true,
            has_plain_keys,
            lists_keys: true,
            guards: GuardSupport::KeysAndRanges,
            chains_commits: true,
            ..Profile::default()
        }
    }

    async fn commit(&self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        self.commit_now(batch)
    }

    async fn pick(&self, pick: &Pick) -> Result<Picked, StorageError> {
        self.ready_lists.pick(self, pick).await
    }

    async fn outcome(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        Ok(self.outcome_now(id))
    }

    async fn settle_aborted(&self, id: &TransactionId) -> Result<Outcome, StorageError> {
        let ids_before = self.state.lock().horizon.unwrap_or_default().ids_before;
        if id.created_ns().is_some_and(|made| made < ids_before.0) {
            return self.outcome_now(id).ok_or_else(|| late::too_old(id));
        }
        Ok(self.settle_aborted_now(id))
    }

    async fn versions(
        &self,
        wanted: &[(Key, Version)],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        Ok(self.versions_now(wanted))
    }

    async fn versions_within(
        &self,
        wanted: &[(Key, Version)],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        Ok(sizes::first_within(self.versions_now(wanted), bytes_max))
    }

    async fn keys(&self, range: &KeyRange, max: usize) -> Result<KeyPage, StorageError> {
        Ok(self.keys_now(range, max))
    }

    async fn last_keys(
        &self,
        range: &KeyRange,
        before: Option<&Key>,
        max: usize,
    ) -> Result<KeyPage, StorageError> {
        Ok(self.last_keys_now(range, before, max))
    }

    async fn commits_since(
        &self,
        position: &LogPosition,
        _scope: LogScope,
    ) -> Result<LogPage, StorageError> {
        self.commits_since_now(position)
    }

    async fn latest_versions(
        &self,
        keys: &[Key],
    ) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
        Ok(self.latest_versions_now(keys))
    }

    async fn older_versions(
        &self,
        wanted: &[(Key, Timestamp)],
    ) -> Result<Vec<OlderVersion>, StorageError> {
        Ok(self.older_versions_now(wanted))
    }

    async fn collect(&self, garbage: &Garbage) -> Result<(), StorageError> {
        self.collect_now(garbage);
        Ok(())
    }

    async fn sweep(&self, sweep: &Sweep) -> Result<Swept, StorageError> {
        Ok(self.sweep_now(sweep))
    }

    async fn horizon_record(&self) -> Result<Option<Bytes>, StorageError> {
        Ok(Some(self.state.lock().horizon_record()))
    }

    async fn replace_horizon(&self, old: &Bytes, new: &Horizon) -> Result<bool, StorageError> {
        let state = &mut *self.state.lock();
        let is_unchanged = state.horizon_record() == *old;
        if is_unchanged {
            state.horizon = Some(*new);
        }
        Ok(is_unchanged)
    }

    async fn usage(&self) -> Result<Usage, StorageError> {
        Ok(self.usage_now())
    }

    async fn publish(
        &self,
        key: &Key,
        version: &Version,
        value: &Bytes,
    ) -> Result<(), StorageError> {
        self.publish_now(key, version, value);
        Ok(())
    }

    async fn plain_values(&self, keys: &[Key]) -> Result<Vec<Option<PlainValue>>, StorageError> {
        Ok(self.plain_values_now(keys))
    }

    async fn initial_values(&self, keys: &[Key]) -> Result<Vec<InitialValue>, StorageError> {
        Ok(self.initial_values_now(keys))
    }
}

#[cfg(test)]
mod tests {
    use super::super::conformance;
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn conforms() {
        conformance::run(Arc::new(MemoryStore::new()), 1).await;
        conformance::run(Arc::new(MemoryStore::with_plain_keys()), 1).await;
        conformance::run_horizon(Arc::new(MemoryStore::new()), 1).await;
    }

    #[test]
    fn a_foreign_value_is_told_apart_and_the_newer_stays() {
        let store = MemoryStore::new();
        let key = Key::parse("k").unwrap();
        store.plant_foreign(&key, 5, Bytes::from_static(b"five"));
        store.plant_foreign(&key, 4, Bytes::from_static(b"four"));
        let found = store.plain_values_now(&[key]).remove(0).unwrap();
        assert_eq!((found.timestamp, found.published), (5, false));
    }
}
