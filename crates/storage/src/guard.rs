//! Guards: what must still be true of other keys when a commit takes effect.
//!
//! A transaction that asks for more than read atomicity sends guards with its commit. The store checks them in the step that
//! decides the commit. ALGORITHM.md defines the levels, and says why this is enough.
//!
//! The *place* of a commit is its timestamp. The commit of a guarded transaction promises that no version of a checked key ever
//! lies between the version that the transaction read and the place of the commit. A check at the moment of the commit alone
//! cannot promise that: a commit with a smaller timestamp may arrive later. So each checked key has a [floor](Floors). The
//! store refuses every later commit, guarded or not, that writes the key at or below its floor.

use std::collections::BTreeMap;

use aft_core::{Commit, Key, Timestamp, Version};

use crate::{KeyRange, StorageError};

/// Most floors that are remembered for single keys. When there are more, the lowest half becomes one floor for all keys.
const FLOORS_MAX: usize = 65_536;
/// Most floors that are remembered for ranges.
const RANGES_MAX: usize = 256;

/// What a store can check when it decides a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuardSupport {
    /// Nothing, for this reason. The store serves read-atomic transactions only.
    Nothing(&'static str),
    /// The versions of single keys.
    Keys,
    /// The versions of single keys, and whether a range has no further keys.
    KeysAndRanges,
}

/// What a commit relies on.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Guards {
    /// The checked keys, in order. Each has the version that the transaction read, or `None` if the transaction found no
    /// version. The commit takes effect only if exactly this is the latest version of the key. An older one, or none, is a
    /// conflict, too: the store has lost the version, or has forgotten the key. Such a conflict names no commit.
    pub keys: Vec<(Key, Option<Version>)>,
    /// Ranges that the transaction listed. The commit takes effect only if every key with a value in these ranges is one of
    /// `keys`.
    pub ranges: Vec<KeyRange>,
    /// The transaction has read a version that is still on its way to the store. So a conflict for the lack of this version is
    /// not final, and the node sends the same commit again. Only for a store that
    /// [chains commits](crate::Profile::chains_commits).
    pub is_exact: bool,
}

impl Guards {
    /// The version that the transaction read for a key. `None` if the key is not checked.
    pub fn expected(&self, key: &Key) -> Option<&Option<Version>> {
        let found = self.keys.binary_search_by(|(checked, _)| checked.cmp(key)).ok()?;
        self.keys.get(found).map(|(_, expected)| expected)
    }

    /// Whether the commit must be refused because a version that it has read is not there. `latest` is the key's latest version.
    pub fn lacks(&self, expected: Option<&Version>, latest: Option<&Version>) -> bool {
        latest < expected
    }
}

/// The floors of the keys that guarded commits have checked: no commit may write such a key at or below its floor. For stores
/// in which one process decides all commits, one after the other.
#[derive(Debug, Default)]
pub struct Floors {
    keys: BTreeMap<Key, Timestamp>,
    ranges: Vec<(KeyRange, Timestamp)>,
    /// The floor of all keys.
    all: Timestamp,
}

impl Floors {
    /// Floors of a store that was in use before. `newest` is the greatest timestamp of its commits: the floors that an earlier
    /// process knew were not higher.
    pub fn above(newest: Timestamp) -> Self {
        Self { all: newest, ..Self::default() }
    }

    /// Refuses a commit that writes a key at or below its floor.
    ///
    /// # Errors
    /// [`StorageError::Stale`], with the greatest floor of the written keys.
    pub fn check(&self, commit: &Commit) -> Result<(), StorageError> {
        let timestamp = commit.version.timestamp;
        if commit.keys.is_empty() || (timestamp > self.all && self.is_empty()) {
            return Ok(());
        }
        let of_key = |key: &Key| {
            let ranges = self.ranges.iter().filter(|(range, _)| range.contains(key));
            let floors = ranges.map(|(_, floor)| *floor).chain(self.keys.get(key).copied());
            floors.max().unwrap_or_default()
        };
        let floor = commit.keys.iter().map(|written| of_key(&written.key)).max();
        let floor = floor.unwrap_or_default().max(self.all);
        if timestamp > floor { Ok(()) } else { Err(StorageError::Stale(floor)) }
    }

    fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty()
    }

    /// Raises the floors of everything that a commit with this timestamp relied on.
    pub fn raise(&mut self, guards: &Guards, timestamp: Timestamp) {
        for (key, _) in &guards.keys {
            let floor = self.keys.entry(key.clone()).or_default();
            *floor = timestamp.max(*floor);
        }
        self.ranges.extend(guards.ranges.iter().map(|range| (range.clone(), timestamp)));
        if self.keys.len() > FLOORS_MAX {
            let mut floors: Vec<_> = self.keys.values().copied().collect();
            let (_, middle, _) = floors.select_nth_unstable(FLOORS_MAX / 2);
            self.raise_all(*middle);
        }
        if self.ranges.len() > RANGES_MAX {
            let newest = self.ranges.iter().map(|(_, floor)| *floor).max();
            self.raise_all(newest.unwrap_or_default());
        }
    }

    /// Raises the floor of all keys.
    pub fn raise_all(&mut self, floor: Timestamp) {
        self.all = self.all.max(floor);
        self.keys.retain(|_, of_key| *of_key > self.all);
        self.ranges.retain(|(_, of_range)| *of_range > self.all);
    }
}
