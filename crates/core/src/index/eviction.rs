//! Chooses the keys that leave a full index. A key that was read since the last look gets a second chance.

use std::ops::Bound;
use std::sync::Arc;

use super::{VersionIndex, Versions};
use crate::{Commit, Key, Version};

/// Number of keys that eviction examines for each key that it may evict.
const LOOKS_PER_EVICTION: usize = 16;

/// Number of keys that one call of [`VersionIndex::trim`] examines.
const TRIMMED_AT_ONCE: usize = 1_024;

/// Memory of a key in the index, without its record, in bytes.
const ENTRY_BYTES: usize = 96;
/// An index with gaps may use this memory for each key that it may hold. One key can keep a large record in memory.
const BYTES_PER_KEY: usize = 512;
/// It may use this much however few keys it may hold.
const BYTES_MIN: usize = 16 << 20;

/// How much the index may hold.
#[derive(Debug, Clone, Copy)]
pub struct IndexLimits {
    /// Most keys of all kinds.
    pub keys: usize,
    /// Most keys of [results](Key::is_result).
    pub results: usize,
    /// Most bytes of keys and commit records.
    pub bytes: usize,
}

impl Versions {
    /// Selects the key for eviction if it has one version, and was not read since the last call. Returns the version's commit.
    fn select(&mut self) -> Option<Arc<Commit>> {
        let [only] = &self.commits[..] else { return None };
        if self.is_selected || self.was_read.replace(false) {
            return None;
        }
        self.is_selected = true;
        Some(only.clone())
    }
}

impl VersionIndex {
    /// Approximate memory of the keys and their commit records, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.keys.len() * ENTRY_BYTES + self.records.bytes()
    }

    /// By how many bytes the index exceeds its limits.
    fn surplus_bytes(&self, limits: IndexLimits) -> usize {
        let by_keys = limits.keys.saturating_mul(BYTES_PER_KEY).max(BYTES_MIN);
        let most = if self.has_gaps { limits.bytes.min(by_keys) } else { limits.bytes };
        self.memory_bytes().saturating_sub(most)
    }

    /// Forgets the older versions of some keys, if such versions fill the index. Only for a store that can look them up. A version
    /// replaces others here only if it `is_confirmed`.
    pub fn trim(&mut self, limits: IndexLimits, is_confirmed: impl Fn(&Version) -> bool) {
        if self.versions <= 2 * self.keys.len() || self.surplus_bytes(limits) == 0 {
            return;
        }
        for _ in 0..TRIMMED_AT_ONCE.min(self.keys.len()) {
            self.trim_hand = (self.trim_hand + 1) % self.keys.len();
            let Some((key, known)) = self.keys.get_index_mut(self.trim_hand) else { return };
            let mut newer = known.commits.iter().skip(1).map(|commit| &commit.version);
            if let Some(newest) = newer.rfind(|version| is_confirmed(version)).cloned() {
                known.is_pruned = true;
                let key = key.clone();
                self.raise_floor(&key, &newest);
                self.note_gap_at(&key);
            }
        }
    }

    /// Selects keys to evict if the index exceeds its limits. Returns at most `max` keys, each with its only version. The keys stay
    /// in the index until the caller passes each of them to [`evict`](Self::evict).
    pub fn to_evict(&mut self, limits: IndexLimits, max: usize) -> Vec<(Key, Arc<Commit>)> {
        let key_bytes = self.memory_bytes() / self.keys.len().max(1);
        let too_large = self.surplus_bytes(limits).div_ceil(key_bytes.max(1));
        let surplus = self.keys.len().saturating_sub(limits.keys).max(too_large);
        let results = self.results.len();
        let surplus_results = surplus.max(results.saturating_sub(limits.results));
        let mut found = self.select_results(surplus_results.min(max));
        // Other keys leave only if they alone exceed the limit.
        let others = surplus.saturating_sub(results).min(max - found.len());
        found.extend(self.select_any(others));
        found
    }

    fn select_results(&mut self, count: usize) -> Vec<(Key, Arc<Commit>)> {
        let mut found = Vec::new();
        if count == 0 {
            return found;
        }
        let from = self.result_hand.take().map_or(Bound::Unbounded, Bound::Excluded);
        let keys = self.results.range((from, Bound::Unbounded));
        for key in keys.take(count.saturating_mul(LOOKS_PER_EVICTION)) {
            let only = self.keys.get_mut(key).and_then(Versions::select);
            found.extend(only.map(|only| (key.clone(), only)));
            self.result_hand = Some(key.clone());
            if found.len() == count {
                break;
            }
        }
        // After the last key, the next call begins with the first one.
        self.result_hand.take_if(|hand| self.results.last() == Some(&*hand));
        found
    }

    fn select_any(&mut self, count: usize) -> Vec<(Key, Arc<Commit>)> {
        let mut found = Vec::new();
        for _ in 0..count.saturating_mul(LOOKS_PER_EVICTION).min(self.keys.len()) {
            let at = if self.hand < self.keys.len() { self.hand } else { 0 };
            let Some((key, known)) = self.keys.get_index_mut(at).filter(|_| found.len() < count)
            else {
                break;
            };
            self.hand = at + 1;
            if known.commits.is_empty() && !known.is_selected {
                let key = key.clone();
                self.remove(&key);
                self.note_gap_at(&key);
            } else {
                found.extend(known.select().map(|only| (key.clone(), only)));
            }
        }
        found
    }

    /// Removes a key if `may_go` is true, `version` is still its only version, and the key was not read in the
    /// meantime. Returns whether the key was removed.
    pub fn evict(&mut self, key: &Key, version: &Version, may_go: bool) -> bool {
        let Some(known) = self.keys.get_mut(key) else { return false };
        let is_same = matches!(&known.commits[..], [only] if only.version == *version);
        if !is_same || !may_go || known.was_read.get() {
            known.is_selected = false;
            return false;
        }
        self.remove(key);
        // New keys are appended, and must not be the next to go.
        self.hand = if self.hand < self.keys.len() { self.hand } else { 0 };
        self.note_gap_at(key);
        true
    }
}
