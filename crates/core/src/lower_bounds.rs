//! The lower bounds of a read set: for each key, the newest commit that wrote it among those that bind the transaction.

use std::sync::Arc;

use foldhash::fast::FixedState;

use super::{Commit, Key, KeyRange, Map};

/// A commit with more keys is searched when it is needed. Copying its keys would make one read as slow as a read of all.
const COPIED_KEYS_MAX: usize = 8;
/// The most commits that each look-up searches. The keys of further ones are copied.
const SEARCHED_MAX: usize = 16;

#[derive(Debug, Clone)]
pub(crate) struct LowerBounds {
    copied: Map<Key, Arc<Commit>>,
    searched: Vec<Arc<Commit>>,
}

impl LowerBounds {
    pub(crate) fn new(hasher: &FixedState) -> Self {
        Self { copied: Map::with_hasher(hasher.clone()), searched: Vec::new() }
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&Arc<Commit>> {
        let searched = self.searched.iter().filter(|commit| commit.written(key).is_some());
        searched.chain(self.copied.get(key)).max_by_key(|commit| &commit.version)
    }

    /// Raises the bounds of a commit's keys. `read` needs no bound, because it was read at this commit.
    pub(crate) fn raise(&mut self, commit: &Arc<Commit>, read: Option<&Key>) {
        if commit.keys.len() <= COPIED_KEYS_MAX {
            return self.copy(commit, read);
        }
        if self.searched.iter().any(|known| Arc::ptr_eq(known, commit)) {
            return;
        }
        self.searched.push(commit.clone());
        if self.searched.len() > SEARCHED_MAX {
            self.searched.sort_by_key(|commit| std::cmp::Reverse(commit.keys.len()));
            self.searched.pop().iter().for_each(|smallest| self.copy(smallest, None));
        }
    }

    fn copy(&mut self, commit: &Arc<Commit>, read: Option<&Key>) {
        for written in commit.keys.iter().filter(|written| Some(&written.key) != read) {
            let bound = self.copied.entry(written.key.clone()).or_insert_with(|| commit.clone());
            if bound.version < commit.version {
                *bound = commit.clone();
            }
        }
    }

    /// The keys of a range that have a bound. A key may occur several times.
    pub(crate) fn keys_in<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Key> {
        let written = self.searched.iter().flat_map(|commit| &commit.keys);
        let keys = written.map(|written| &written.key).chain(self.copied.keys());
        keys.filter(|key| range.contains(key))
    }

    /// The commits that are bounds, or were. A commit may occur several times.
    pub(crate) fn commits(&self) -> impl Iterator<Item = &Arc<Commit>> {
        self.searched.iter().chain(self.copied.values())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{AttemptId, Timestamp, Version, WrittenKey};

    fn key(number: u8) -> Key {
        Key::parse(&number.to_string()).unwrap()
    }

    fn commit(at: u64, keys: impl Iterator<Item = u8>) -> Arc<Commit> {
        let version = Version { timestamp: Timestamp(at), writer: AttemptId::parse("w").unwrap() };
        let keys = keys.map(|number| WrittenKey::new(key(number), false)).collect();
        Arc::new(Commit::new(version, keys, "".into()))
    }

    #[test]
    fn the_keys_of_a_large_commit_are_not_copied() {
        let mut bounds = LowerBounds::new(&FixedState::with_seed(1));
        let large = commit(1, 0..200);
        bounds.raise(&large, Some(&key(0)));
        assert_eq!((bounds.get(&key(7)), bounds.copied.len()), (Some(&large), 0));
    }

    proptest! {
        #[test]
        fn a_bound_is_the_newest_commit_of_its_key(
            written in prop::collection::vec((0..1_000u64, prop::collection::vec(0..60u8, 1..30)), 0..50),
        ) {
            let mut bounds = LowerBounds::new(&FixedState::with_seed(1));
            let commits: Vec<_> = written.into_iter().map(|(at, keys)| commit(at, keys.into_iter())).collect();
            commits.iter().for_each(|commit| bounds.raise(commit, None));
            for key in (0..60).map(key) {
                let of_key = commits.iter().filter(|commit| commit.written(&key).is_some());
                let newest = of_key.map(|commit| &commit.version).max();
                prop_assert_eq!(bounds.get(&key).map(|commit| &commit.version), newest);
            }
        }
    }
}
