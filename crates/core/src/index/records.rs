//! The memory of the commit records in the index.
//!
//! One key in the index keeps its record in memory, and the store sends a record for each key that the node looks up.
//! This table counts a large record once, and lets its keys share one copy.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use foldhash::fast::FixedState;

use crate::{Commit, Map, Version};

/// A copy of a record with fewer keys costs about as much as an entry of this table. Such a record counts for each of its keys.
const SHARED_KEYS_MIN: usize = 4;

#[derive(Debug)]
pub(super) struct Records {
    /// For the address of each large record, the number of keys that hold it.
    holders: Map<usize, usize>,
    /// For each version, a whole record that is held.
    shared: Map<Version, Shared>,
    bytes: usize,
}

#[derive(Debug)]
struct Shared {
    commit: Arc<Commit>,
    /// Whether the store has the same write set. A message of another node may name other keys.
    is_verified: bool,
}

impl Records {
    pub(super) fn new(hasher: &FixedState) -> Self {
        let (holders, shared) =
            (Map::with_hasher(hasher.clone()), Map::with_hasher(hasher.clone()));
        Self { holders, shared, bytes: 0 }
    }

    /// Approximate memory of all held records.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The copy of a stored commit that the index holds already, or else `stored` itself.
    pub(super) fn share(&mut self, stored: &Arc<Commit>) -> Arc<Commit> {
        let Some(known) = self.shared.get_mut(&stored.version) else { return stored.clone() };
        known.is_verified = known.is_verified || known.commit.keys == stored.keys;
        if known.is_verified { known.commit.clone() } else { stored.clone() }
    }

    /// Notes that one more key holds a record.
    pub(super) fn hold(&mut self, commit: &Arc<Commit>) {
        if commit.keys.len() >= SHARED_KEYS_MIN {
            let holders = self.holders.entry(Arc::as_ptr(commit).addr()).or_default();
            *holders += 1;
            if *holders > 1 {
                return;
            }
            if commit.is_whole() {
                let shared = Shared { commit: commit.clone(), is_verified: false };
                self.shared.insert(commit.version.clone(), shared);
            }
        }
        self.bytes += commit.memory_bytes();
    }

    /// Notes that a key no longer holds a record.
    pub(super) fn release(&mut self, commit: &Arc<Commit>) {
        if commit.keys.len() >= SHARED_KEYS_MIN {
            let Entry::Occupied(mut holders) = self.holders.entry(Arc::as_ptr(commit).addr())
            else {
                return;
            };
            *holders.get_mut() -= 1;
            if *holders.get() > 0 {
                return;
            }
            holders.remove();
            if self.shared.get(&commit.version).is_some_and(|one| Arc::ptr_eq(&one.commit, commit))
            {
                self.shared.remove(&commit.version);
            }
        }
        self.bytes -= commit.memory_bytes();
    }
}
