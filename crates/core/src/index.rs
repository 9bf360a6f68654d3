//! The version index: the committed versions of each key that this node knows, and what it may lack.
//!
//! The keys and their memory are bounded. A key that was not read for long may be *evicted*, after the store has recorded its
//! latest version. From then on, a key without an entry may still have versions. A new entry, created by a commit of
//! any node, may lack newer versions: the entry is *partial* until the node has looked up the key's latest version in
//! the store. Versions older than this latest version may then be missing here, so they are not read. The latest
//! version is the *floor* of the key.
//!
//! The [results](Key::is_result) of transaction ids are evicted first. That leaves the index complete for all other keys.
//!
//! Versions that no transaction needs are *dropped*. The entry remembers that the key had older versions, because no
//! read may report that the key did not exist then.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use foldhash::fast::FixedState;
use indexmap::IndexMap;
use indexmap::map::Entry;
use smallvec::SmallVec;

use super::commit_list::CommitList;
use super::ordered_keys::OrderedKeys;
use super::{Commit, Key, KeyRange, Timestamp, Version, WrittenKey};

mod eviction;
mod records;

pub use eviction::IndexLimits;
use records::Records;

/// A table with room for fewer keys is not worth shrinking.
const SHRUNK_KEYS_MIN: usize = 1_024;

/// The committed versions of every key, oldest first. The index holds commits, not values.
#[derive(Debug)]
pub struct VersionIndex {
    /// The entries lie side by side. A plain hash table would need about twice as much memory for its empty slots.
    keys: IndexMap<Key, Versions, FixedState>,
    versions: usize,
    newest: Timestamp,
    /// Keys that have superseded versions, each with the newest version that was known at that time.
    superseded: Vec<(Key, Arc<Commit>)>,
    /// Whether a key without an entry may have versions, because a key was evicted or the index was not loaded
    /// completely.
    has_gaps: bool,
    /// The same for the keys of results only.
    has_result_gaps: bool,
    /// The keys of results.
    results: BTreeSet<Key>,
    records: Records,
    /// The position of the key that [`trim`](Self::trim) examines next.
    trim_hand: usize,
    /// The position of the key that eviction examines next.
    hand: usize,
    /// The key of a result that eviction has examined last.
    result_hand: Option<Key>,
    /// Keys with a version that was deleted or expires, each with the time from which the version is old: its commit was
    /// made before that time, and it has no value any more.
    ending: BTreeSet<(Timestamp, Key)>,
    /// The last entry of `ending` that [`drop_ended`](Self::drop_ended) has examined. `None` after the last one.
    ended_up_to: Option<(Timestamp, Key)>,
    has_known_endings: bool,
    /// All keys, if the index [lists](Self::listing_keys) them.
    ordered: OrderedKeys,
}

#[derive(Debug, Default)]
struct Versions {
    commits: CommitList,
    /// Whether the store may have a newer version that is missing here.
    is_partial: bool,
    /// Whether older versions existed, or may have existed.
    is_pruned: bool,
    /// Versions older than this are not read, because some may be missing here; 0 if none is missing.
    floor: Timestamp,
    /// Versions older than this were dropped, and no transaction needs them; 0 if none was dropped.
    dropped_below: Timestamp,
    /// Whether the key was read since eviction last examined it.
    was_read: Cell<bool>,
    /// Whether the key was selected for eviction, and the caller has not decided yet.
    is_selected: bool,
    /// Whether one of the commits may be an excerpt.
    has_excerpt: bool,
}

/// What the index knows of one key.
#[derive(Debug, Clone, Copy, Default)]
pub struct KnownVersions<'a> {
    /// The versions, oldest first. Empty if the key is not known.
    pub versions: &'a [Arc<Commit>],
    /// Whether older versions existed, or may have existed.
    pub is_pruned: bool,
    /// Versions older than this may be missing in `versions`; 0 if none is missing. A transaction that can read none of
    /// `versions` cannot read an older one either.
    pub floor: Timestamp,
}

impl<'a> From<&'a [Arc<Commit>]> for KnownVersions<'a> {
    /// Treats `versions` as all versions that the key ever had.
    fn from(versions: &'a [Arc<Commit>]) -> Self {
        Self { versions, is_pruned: false, floor: Timestamp(0) }
    }
}

impl VersionIndex {
    /// Creates an empty index.
    pub fn new(hasher: &FixedState) -> Self {
        Self {
            keys: IndexMap::with_hasher(hasher.clone()),
            versions: 0,
            newest: Timestamp(0),
            superseded: Vec::new(),
            has_gaps: false,
            has_result_gaps: false,
            results: BTreeSet::new(),
            records: Records::new(hasher),
            trim_hand: 0,
            hand: 0,
            result_hand: None,
            ending: BTreeSet::new(),
            ended_up_to: None,
            has_known_endings: false,
            ordered: OrderedKeys::default(),
        }
    }

    /// Lets an empty index list its keys. This takes about 30 bytes for each key.
    pub fn listing_keys(mut self) -> Self {
        self.ordered = OrderedKeys::complete();
        self
    }

    /// The first keys of a range, at most `max`, and whether the range has no further keys. `None` if the index does not list
    /// its keys, or if the store may have keys that the index lacks.
    pub fn first_keys(&self, range: &KeyRange, max: usize) -> Option<(Vec<Key>, bool)> {
        self.ordered.first(range, max).filter(|_| !(self.has_result_gaps && range.is_of_results()))
    }

    /// Like [`first_keys`](Self::first_keys), for the greatest keys that are less than `before`, in descending order.
    pub fn last_keys(
        &self,
        range: &KeyRange,
        before: Option<&Key>,
        max: usize,
    ) -> Option<(Vec<Key>, bool)> {
        self.ordered
            .last(range, before, max)
            .filter(|_| !(self.has_result_gaps && range.is_of_results()))
    }

    /// Notes that keys without an entry may have versions.
    fn note_gap(&mut self) {
        self.has_gaps = true;
        self.ordered.give_up();
    }

    /// Notes that `key` may have versions although it has no entry.
    fn note_gap_at(&mut self, key: &Key) {
        if key.is_result() {
            self.has_result_gaps = true;
        } else {
            self.note_gap();
        }
    }

    /// Makes a commit readable: all its keys in one step. Installing a commit twice has no further effect.
    pub fn install(&mut self, commit: &Arc<Commit>) {
        for written in &commit.keys {
            self.install_at(&written.key, commit);
        }
        self.newest = self.newest.max(commit.version.timestamp);
    }

    /// Installs the latest version of a key that the store has returned; none if the store has no version. Newer
    /// versions that are known here stay.
    pub fn install_latest_version(&mut self, key: &Key, head: Option<&Arc<Commit>>) {
        if let Some(commit) = head {
            let commit = &self.records.share(commit);
            if !commit.is_whole() && !self.has_at(key, &commit.version) {
                self.note_gap_at(key);
            }
            // An index without gaps knows a commit at all its keys, or at none.
            if commit.is_whole() && !self.has_gaps_at(key) && !self.has_had_all_keys_of(commit) {
                self.install(commit);
            }
            self.install_at(key, commit);
            self.raise_floor(key, &commit.version);
            self.newest = self.newest.max(commit.version.timestamp);
        }
        if let Some(known) = self.keys.get_mut(key) {
            known.is_partial = false;
            known.is_pruned = true;
        }
    }

    /// Drops the versions older than `version`, because versions between them and `version` may be missing here.
    fn raise_floor(&mut self, key: &Key, version: &Version) {
        let Some(known) = self.keys.get_mut(key) else { return };
        let below = known.commits.iter().take_while(|commit| commit.version < *version).count();
        known.commits.take_oldest(below).iter().for_each(|old| self.records.release(old));
        self.versions -= below;
        known.floor = known.floor.max(version.timestamp);
    }

    /// Removes a version of `key` that the store has lost. Older versions become readable again, because the store's
    /// latest version is now an older one.
    pub fn retract_lost(&mut self, key: &Key, lost: &Version) {
        self.retract(key, lost);
        if let Some(known) = self.keys.get_mut(key) {
            (known.floor, known.dropped_below) = (Timestamp(0), Timestamp(0));
        }
    }

    /// Makes a version readable again that was recently the latest version of a key. Newer versions may exist. Versions
    /// that arrived from other nodes in the meantime may be older, and others may be missing between them.
    pub fn remember(&mut self, key: &Key, commit: &Arc<Commit>) {
        if self.is_partial(key) {
            self.install_at(key, commit);
            self.raise_floor(key, &commit.version);
        }
    }

    /// Adds a commit to those of its keys that are known with older versions only. The index may have dropped such a key with
    /// all its versions, and have learned an older version afterwards.
    pub fn supersede_older(&mut self, commit: &Arc<Commit>) {
        for written in &commit.keys {
            let newest = self.keys.get(&written.key).and_then(|known| known.commits.last());
            if newest.is_some_and(|newest| newest.version < commit.version) {
                self.install_at(&written.key, commit);
            }
        }
    }

    fn install_at(&mut self, key: &Key, commit: &Arc<Commit>) {
        let has_gaps = self.has_gaps_at(key);
        let known = match self.keys.entry(key.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(vacant) => {
                self.ordered.insert(key);
                self.results.extend(key.is_result().then(|| key.clone()));
                let (is_partial, is_pruned) = (has_gaps, has_gaps);
                vacant.insert(Versions { is_partial, is_pruned, ..Versions::default() })
            }
        };
        if commit.version.timestamp < known.floor {
            return;
        }
        let commits = &mut known.commits;
        let newer = commits.iter().rev().take_while(|v| v.version > commit.version).count();
        let place = commits.len() - newer;
        let before = place.checked_sub(1).and_then(|before| commits.get(before));
        if let Some(same) = before.filter(|v| v.version == commit.version) {
            if commit.is_whole() && !same.is_whole() {
                self.records.release(same);
                self.records.hold(commit);
                commits.remove(&commit.version);
                commits.insert(place - 1, commit.clone());
            }
            return;
        }
        known.has_excerpt |= !commit.is_whole();
        commits.insert(place, commit.clone());
        self.versions += 1;
        self.records.hold(commit);
        if let Some(end) = commit.end_of(key) {
            self.ending.insert((end, key.clone()));
            self.has_known_endings = true;
        }
        if commits.len() == 2
            && let Some(newest) = commits.last()
        {
            self.superseded.push((key.clone(), newest.clone()));
        }
    }

    /// Replaces the excerpts among the versions of `key` by the whole records that `whole` finds.
    pub fn complete(&mut self, key: &Key, whole: impl Fn(&Version) -> Option<Arc<Commit>>) {
        let Some(known) = self.keys.get_mut(key).filter(|known| known.has_excerpt) else { return };
        let excerpts = known.commits.iter().filter(|commit| !commit.is_whole());
        let found: Vec<_> = excerpts.map(|excerpt| whole(&excerpt.version)).collect();
        known.has_excerpt = found.iter().any(Option::is_none);
        found.iter().flatten().for_each(|whole| self.install_at(key, whole));
    }

    /// The commit that wrote this version of `key`, if the index knows it.
    pub fn at(&self, key: &Key, version: &Version) -> Option<&Arc<Commit>> {
        self.keys.get(key)?.commits.iter().rev().find(|commit| commit.version == *version)
    }

    /// The known version of `key` that comes last before `version`.
    pub fn before(&self, key: &Key, version: &Version) -> Option<&Version> {
        let versions = self.keys.get(key)?.commits.iter().map(|commit| &commit.version);
        versions.rev().find(|known| *known < version)
    }

    /// Whether the index knows this version of `key`.
    pub fn has_at(&self, key: &Key, version: &Version) -> bool {
        self.at(key, version).is_some()
    }

    /// Finds the known commit with the same version, by the keys of `commit`. The write set of the known commit may
    /// differ.
    pub fn find(&self, commit: &Commit) -> Option<&Arc<Commit>> {
        commit.keys.iter().find_map(|written| self.at(&written.key, &commit.version))
    }

    /// Removes a version of `key` that the store does not have.
    pub fn retract(&mut self, key: &Key, version: &Version) {
        let has_gaps = self.has_gaps_at(key);
        let Some(known) = self.keys.get_mut(key) else { return };
        let before = known.commits.len();
        let gone = known.commits.iter().filter(|commit| commit.version == *version);
        gone.for_each(|gone| self.records.release(gone));
        known.commits.remove(version);
        self.versions -= before - known.commits.len();
        match &known.commits[..] {
            // An empty entry stays if only the entry says that the store may have a newer version.
            [] if has_gaps || !known.is_partial => self.remove(key),
            [_, .., newest] => self.superseded.push((key.clone(), newest.clone())),
            [] | [_] => {}
        }
    }

    /// Removes all versions of `key` up to `version`, because the key was deleted after them.
    pub fn forget_up_to(&mut self, key: &Key, version: &Version) {
        while let Some(oldest) = self.keys.get(key).and_then(|known| known.commits.first())
            && oldest.version <= *version
        {
            let oldest = oldest.version.clone();
            self.retract(key, &oldest);
        }
    }

    /// What the index knows of `key`.
    pub fn known(&self, key: &Key) -> KnownVersions<'_> {
        match self.keys.get(key) {
            Some(known) => {
                known.was_read.set(true);
                KnownVersions {
                    versions: &known.commits,
                    is_pruned: known.is_pruned,
                    floor: known.floor,
                }
            }
            None => KnownVersions {
                versions: &[],
                is_pruned: self.has_gaps_at(key),
                floor: Timestamp(0),
            },
        }
    }

    /// Whether the latest version of `key` must be looked up in the store before a read.
    pub fn is_partial(&self, key: &Key) -> bool {
        self.keys.get(key).map_or_else(|| self.has_gaps_at(key), |known| known.is_partial)
    }

    /// Whether the entry of `key` has lost none of its versions, and no look-up has found a version from before the entry.
    pub fn has_dropped_none(&self, key: &Key) -> bool {
        let is_whole = |known: &Versions| known.floor.max(known.dropped_below) == Timestamp(0);
        self.keys.get(key).is_some_and(is_whole)
    }

    /// Whether the entry of `key` has each installed version that is newer than `version`. `None` is older than all versions.
    pub fn has_all_after(&self, key: &Key, version: Option<&Version>) -> bool {
        let has_all = |known: &Versions| match version {
            Some(version) => {
                known.floor.max(known.dropped_below) <= version.timestamp
                    && self.has_at(key, version)
            }
            None => !known.is_pruned,
        };
        self.keys.get(key).is_some_and(|known| !known.is_partial && has_all(known))
    }

    /// Whether `key` may have versions even if it has no entry.
    pub fn has_gaps_at(&self, key: &Key) -> bool {
        self.has_gaps || (self.has_result_gaps && key.is_result())
    }

    /// Whether a commit has entered the index at all its keys, and no key but that of a result was evicted since.
    pub fn has_had_all_keys_of(&self, commit: &Commit) -> bool {
        // A look-up installs a commit at one key only.
        let mut keys = commit.keys.iter().map(|written| &written.key);
        !self.has_gaps
            && keys.any(|key| !self.has_gaps_at(key) && self.has_at(key, &commit.version))
    }

    /// Whether this node is sure that `key` never had a version.
    pub fn is_new(&self, key: &Key) -> bool {
        !self.has_gaps_at(key) && !self.keys.contains_key(key)
    }

    /// Notes that the store has, or may have, a newer version of `key` than this index.
    pub fn mark_incomplete(&mut self, key: &Key) {
        match self.keys.get_mut(key) {
            Some(known) => (known.is_partial, known.is_pruned) = (true, true),
            None => self.note_gap_at(key),
        }
    }

    /// Notes that older versions of `key` existed than those that are known here.
    pub fn note_older(&mut self, key: &Key) {
        if let Some(known) = self.keys.get_mut(key) {
            known.is_pruned = true;
        }
    }

    /// Notes that the store may have newer versions of every key, because an entry of its log could not be read.
    pub fn mark_all_incomplete(&mut self) {
        self.note_gap();
        self.mark_known_incomplete();
    }

    /// Notes that the store has commits that were never installed, none of them after `newest`.
    pub fn note_unread_log(&mut self, newest: Timestamp) {
        self.mark_all_incomplete();
        self.newest = self.newest.max(newest);
        self.has_known_endings = true;
    }

    /// Notes that each key of this index may have been deleted. The store has no keys that the index lacks.
    pub fn mark_known_incomplete(&mut self) {
        for known in self.keys.values_mut() {
            (known.is_partial, known.is_pruned) = (true, true);
        }
    }

    /// Takes the keys that have superseded versions, each with a version that supersedes others.
    /// [`drop_older`](Self::drop_older) notes a key again if newer versions have arrived since.
    pub fn take_superseded(&mut self) -> Vec<(Key, Arc<Commit>)> {
        std::mem::take(&mut self.superseded)
    }

    /// Notes a key again whose superseded versions cannot be dropped yet.
    pub fn keep_superseded(&mut self, key: Key, by: Arc<Commit>) {
        self.superseded.push((key, by));
    }

    /// Notes a key again whose superseding version is no longer known. The newest known version takes its place.
    pub fn look_again(&mut self, key: Key) {
        if let Some([_, .., newest]) = self.keys.get(&key).map(|known| &known.commits[..]) {
            self.superseded.push((key, newest.clone()));
        }
    }

    /// Drops versions of `key` that are older than `than`: at most `at_most`, the oldest first. Returns the commits
    /// that wrote them.
    pub fn drop_older(
        &mut self,
        key: &Key,
        than: &Version,
        at_most: usize,
    ) -> SmallVec<Arc<Commit>, 4> {
        let Some(known) = self.keys.get_mut(key) else { return SmallVec::new() };
        let older = known.commits.partition_point(|commit| commit.version < *than);
        // The newest version always stays.
        let older = older.min(known.commits.len().saturating_sub(1));
        let dropped = known.commits.take_oldest(older.min(at_most));
        self.versions -= dropped.len();
        dropped.iter().for_each(|old| self.records.release(old));
        known.is_pruned |= !dropped.is_empty();
        known.dropped_below = known.dropped_below.max(than.timestamp);
        // If there are more versions to drop, the caller calls this function again for the same key.
        if older < at_most
            && known.commits.len() > 1
            && let Some(newest) = known.commits.last()
        {
            self.superseded.push((key.clone(), newest.clone()));
        }
        dropped
    }

    /// Position of the first key of a commit, starting at `from`, whose version a transaction may still need. None if
    /// all these versions were dropped.
    ///
    /// Two cases count as needed:
    /// - The key was evicted before, and a newer version is known now. A transaction may still read this commit's
    ///   version.
    /// - The index knows nothing of the key. This commit's version may be the latest in the store.
    pub fn first_needed(&self, commit: &Commit, from: usize) -> Option<usize> {
        let is_needed = |written: &WrittenKey| {
            let Some(known) = self.keys.get(&written.key) else { return true };
            let is_here =
                known.commits.binary_search_by(|c| c.version.cmp(&commit.version)).is_ok();
            is_here || commit.version.timestamp >= known.dropped_below
        };
        let place = commit.keys.iter().skip(from).position(is_needed)?;
        Some(from + place)
    }

    /// Removes keys that have had no value since before `before`. Such a key reads as if it had never been written. Each call
    /// examines at most `max` keys, and continues where the last call stopped. `may_go` says whether a key's version may be
    /// forgotten now. Returns the removed versions.
    pub fn drop_ended(
        &mut self,
        before: Timestamp,
        max: usize,
        may_go: impl Fn(&Key, &Version) -> bool,
    ) -> Vec<(Key, Version)> {
        self.drop_ended_if(before, max, |_, key, commit| may_go(key, &commit.version))
    }

    /// Like [`drop_ended`](Self::drop_ended), but only for [single-use](Key::is_single_use) keys whose commit is of no more use.
    /// A transaction that read another key of that commit would otherwise find no version that fits.
    pub fn drop_single_use(
        &mut self,
        before: Timestamp,
        max: usize,
        may_go: impl Fn(&Key, &Version) -> bool,
    ) -> Vec<(Key, Version)> {
        self.drop_ended_if(before, max, |index, key, commit| {
            let has_expired = |key: &Key| {
                key.is_single_use() && commit.end_of(key).is_some_and(|end| end < before)
            };
            let is_over = |key: &Key| has_expired(key) || !index.has_at(key, &commit.version);
            has_expired(key)
                && commit.keys.iter().all(|written| is_over(&written.key))
                && may_go(key, &commit.version)
        })
    }

    fn drop_ended_if(
        &mut self,
        before: Timestamp,
        max: usize,
        may_go: impl Fn(&Self, &Key, &Commit) -> bool,
    ) -> Vec<(Key, Version)> {
        let from = self.ended_up_to.take().map_or(Bound::Unbounded, Bound::Excluded);
        let examined: Vec<_> = (self.ending.range((from, Bound::Unbounded)).take(max))
            .take_while(|(end, _)| *end < before)
            .cloned()
            .collect();
        if examined.len() == max {
            self.ended_up_to = examined.last().cloned();
        }
        let mut dropped = Vec::new();
        for (end, key) in examined {
            let versions = self.keys.get(&key).map_or(&[][..], |known| &known.commits[..]);
            let Some(commit) = versions.iter().find(|c| c.end_of(&key) == Some(end)) else {
                self.ending.remove(&(end, key));
                continue;
            };
            if versions.len() == 1 && may_go(self, &key, commit) {
                let version = commit.version.clone();
                self.remove(&key);
                dropped.push((key, version));
            }
        }
        if self.keys.capacity() > 4 * self.keys.len().max(SHRUNK_KEYS_MIN) {
            self.keys.shrink_to(2 * self.keys.len());
        }
        dropped
    }

    /// Removes a key with all that the index keeps for it.
    fn remove(&mut self, key: &Key) {
        let Some(known) = self.keys.swap_remove(key) else { return };
        self.versions -= known.commits.len();
        known.commits.iter().for_each(|commit| self.records.release(commit));
        self.ordered.remove(key);
        self.results.remove(key);
        for end in known.commits.iter().filter_map(|commit| commit.end_of(key)) {
            self.ending.remove(&(end, key.clone()));
        }
    }

    /// Whether the index has ever known a key that was deleted, or whose value expires.
    pub fn has_known_endings(&self) -> bool {
        self.has_known_endings
    }

    /// Timestamp of the newest known version of `key`; 0 if none is known.
    pub fn newest_of(&self, key: &Key) -> Timestamp {
        let Some(known) = self.keys.get(key) else { return Timestamp(0) };
        known.commits.last().map_or(known.floor, |newest| newest.version.timestamp.max(known.floor))
    }

    /// The greatest timestamp of all installed commits.
    pub fn newest(&self) -> Timestamp {
        self.newest
    }

    /// Number of known keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Number of known versions of all keys.
    pub fn version_count(&self) -> usize {
        self.versions
    }
}
