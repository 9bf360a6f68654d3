//! The whole records that this node has downloaded in place of excerpts, and what surveys have cost for the other large commits.
//!
//! A survey is cheap, but each transaction may need one. A whole record is dear, but answers all later questions. So the node
//! downloads a record when the surveys about it have cost as much. That costs at most twice as much as the better choice would have.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Replication;
use aft_core::{Commit, Key, Version};

/// Most memory of the records, in bytes. A single record may exceed it.
const BYTES_MAX: usize = 32 << 20;
/// Most commits whose costs are counted.
const COUNTED_MAX: usize = 16_384;

/// See the [module documentation](self). A record never changes, so it outlasts a new history of the store.
#[derive(Debug, Default)]
pub(crate) struct LargeRecords {
    whole: BTreeMap<Version, Arc<Commit>>,
    bytes: usize,
    /// For each commit, the bytes of its surveys.
    spent: BTreeMap<Version, usize>,
}

impl LargeRecords {
    pub(crate) fn get(&self, version: &Version) -> Option<&Arc<Commit>> {
        self.whole.get(version)
    }

    pub(crate) fn insert(&mut self, whole: &Arc<Commit>) {
        self.spent.remove(&whole.version);
        if self.whole.contains_key(&whole.version) {
            return;
        }
        let bytes = whole.memory_bytes();
        if self.bytes + bytes > BYTES_MAX {
            self.whole.clear();
            self.bytes = 0;
        }
        self.bytes += bytes;
        self.whole.insert(whole.version.clone(), whole.clone());
    }

    /// Counts the cost of one more survey about a commit. Returns whether the survey is still cheaper than the whole record.
    pub(crate) fn charge(&mut self, excerpt: &Commit, bytes: usize) -> bool {
        if self.spent.len() >= COUNTED_MAX {
            self.spent.clear();
        }
        let spent = self.spent.entry(excerpt.version.clone()).or_default();
        *spent += bytes;
        *spent < excerpt.record_bytes()
    }
}

impl Replication {
    /// Replaces the excerpts among the versions of these keys by whole records: those of one get, or those that the node keeps.
    pub(crate) fn complete_versions(&mut self, keys: &[Key], own: &BTreeMap<Version, Arc<Commit>>) {
        let kept = &self.large_records;
        if !kept.whole.is_empty() {
            let whole = |version: &Version| own.get(version).or_else(|| kept.get(version)).cloned();
            keys.iter().for_each(|key| self.index.complete(key, whole));
        }
    }
}
