//! The large commit records that look-ups have brought.
//!
//! The store sends the whole record for each key that the node looks up. Without this table, each key of a commit would keep a copy
//! of its own. And one key in the index keeps the whole record in memory, so the records need a limit of their own.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use crate::{Commit, Version};

/// A copy of a record with fewer keys costs about as much as an entry of this table.
const SHARED_KEYS_MIN: usize = 4;
/// The table is counted again when this part of the limit has been added.
const COUNTS_PER_LIMIT: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Records {
    known: BTreeMap<Version, Weak<Commit>>,
    /// Number of keys in the records that were added since the last count.
    added_keys: usize,
}

impl Records {
    /// The copy of a stored commit that is in memory already, or else `commit` itself.
    pub(super) fn share(&mut self, commit: &Arc<Commit>) -> Arc<Commit> {
        if commit.keys.len() < SHARED_KEYS_MIN {
            return commit.clone();
        }
        let known = self.known.entry(commit.version.clone()).or_default();
        known.upgrade().unwrap_or_else(|| {
            *known = Arc::downgrade(commit);
            self.added_keys += commit.keys.len();
            commit.clone()
        })
    }

    /// Counts the keys of the records in memory if that is due. Returns whether it has found more than `keys_max`.
    pub(super) fn count_exceeds(&mut self, keys_max: usize) -> bool {
        if self.added_keys < keys_max / COUNTS_PER_LIMIT {
            return false;
        }
        self.added_keys = 0;
        self.known.retain(|_, record| record.strong_count() > 0);
        let records = self.known.values().filter_map(Weak::upgrade);
        records.map(|record| record.keys.len()).sum::<usize>() > keys_max
    }
}
