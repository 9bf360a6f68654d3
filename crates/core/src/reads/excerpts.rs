//! The excerpts in a read set. An excerpt lacks keys of its commit, so the read set alone cannot keep the reads atomic.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use super::{Pinned, ReadSet, is_older};
use crate::{Commit, Key, Version};

impl Pinned {
    /// An excerpt and the whole record of a commit are the same version.
    pub(super) fn is_same_version(&self, other: &Self) -> bool {
        match (self.commit(), other.commit()) {
            (Some(one), Some(other)) if !one.is_whole() || !other.is_whole() => {
                one.version == other.version
            }
            _ => self == other,
        }
    }
}

impl ReadSet {
    /// Whether a key was read at this commit. All reads so far fit the commit.
    pub fn has_read_from(&self, commit: &Version) -> bool {
        self.bound_by.contains_key(commit) || self.excerpts.contains_key(commit)
    }

    /// The commits that were read only as excerpts and are newer than `version`, oldest first. `None` selects all.
    pub fn excerpts_after(
        &self,
        version: Option<&Version>,
    ) -> impl DoubleEndedIterator<Item = &Arc<Commit>> + use<'_> {
        let from = version.map_or(Bound::Unbounded, Bound::Excluded);
        self.excerpts.range((from, Bound::Unbounded)).map(|(_, excerpt)| excerpt)
    }

    /// Number of commits that were read only as excerpts.
    pub fn excerpt_count(&self) -> usize {
        self.excerpts.len()
    }

    /// The keys that were missing, or were read at a version before this one, in any order.
    pub fn keys_older_than<'a>(&'a self, version: &'a Version) -> impl Iterator<Item = &'a Key> {
        let older = self.pins.iter().filter(|(_, pinned)| is_older(pinned, version));
        older.map(|(key, _)| key).chain(self.missing.keys())
    }

    /// Puts the whole record of a commit in the place of its excerpts, if any was read.
    pub fn complete(&mut self, whole: &Arc<Commit>) {
        if self.excerpts.contains_key(&whole.version) {
            self.bind(whole, None);
        }
    }

    /// The same for all excerpts whose records `whole` finds.
    pub fn complete_with(&mut self, whole: impl Fn(&Version) -> Option<Arc<Commit>>) {
        let found: Vec<_> = self.excerpts.keys().filter_map(whole).collect();
        found.iter().for_each(|whole| self.complete(whole));
    }

    /// Returns the record to pin for a key that is read at an excerpt.
    pub(super) fn note_excerpt(&mut self, key: &Key, excerpt: Arc<Commit>) -> Arc<Commit> {
        let whole = self.bound_by.get(&excerpt.version);
        if let Some(whole) = whole.filter(|whole| whole.written(key).is_some()) {
            return whole.clone();
        }
        self.excerpts.insert(excerpt.version.clone(), excerpt.clone());
        excerpt
    }

    pub(super) fn replace_excerpts(&mut self, whole: &Arc<Commit>) {
        if self.excerpts.remove(&whole.version).is_none() {
            return;
        }
        for pinned in self.pins.values_mut() {
            if pinned.commit().is_some_and(|commit| commit.version == whole.version) {
                *pinned = Pinned::Committed(whole.clone());
            }
        }
    }

    /// A key of an excerpt that either this read set or another branch has read, but not both. The other side's reads were never
    /// checked against that commit.
    pub(super) fn unshared_excerpt(&self, branch: &[(Key, Pinned)]) -> Option<Key> {
        if self.key_count() == 0 && self.listed.is_empty() {
            return None;
        }
        let theirs = || branch.iter().filter_map(|(_, pinned)| pinned.commit());
        let their_versions: BTreeSet<_> = theirs().map(|commit| &commit.version).collect();
        let only_theirs =
            theirs().filter(|commit| !commit.is_whole() && !self.has_read_from(&commit.version));
        let only_ours = self.excerpts.values().filter(|one| !their_versions.contains(&one.version));
        let unshared = only_theirs.chain(only_ours).next()?;
        Some(unshared.keys.first().map_or_else(Key::unknown, |written| written.key.clone()))
    }
}

#[cfg(test)]
mod tests {
    use foldhash::fast::FixedState;

    use super::*;
    use crate::{AttemptId, Timestamp, WrittenKey};

    fn key(name: &str) -> Key {
        Key::parse(name).unwrap()
    }

    /// The whole record of a commit of `a` and `b`, and its excerpt for `a`.
    fn records() -> (Arc<Commit>, Arc<Commit>) {
        let version = Version { timestamp: Timestamp(5), writer: AttemptId::parse("w").unwrap() };
        let keys = ["a", "b"].map(|name| WrittenKey::new(key(name), false));
        let excerpt = Commit::excerpt(version.clone(), keys[..1].into(), "".into(), 6, None);
        (Commit::new(version, keys.into(), "".into()).into(), excerpt.into())
    }

    #[test]
    fn a_whole_record_replaces_its_excerpts() {
        let (whole, excerpt) = records();
        let mut reads = ReadSet::new(&FixedState::with_seed(0));
        reads.pin_committed(key("a"), excerpt.clone());
        assert_eq!((reads.excerpt_count(), reads.lower_bound(&key("b"))), (1, None));
        reads.complete(&whole);
        reads.pin_committed(key("a"), excerpt);
        assert_eq!((reads.excerpt_count(), reads.lower_bound(&key("b"))), (0, Some(&whole)));
        assert_eq!(reads.pinned(&key("a")), Some(&Pinned::Committed(whole)));
    }

    #[test]
    fn an_excerpt_resumes_but_does_not_join_unchecked_reads() {
        let (whole, excerpt) = records();
        let pins = |commit: &Arc<Commit>| vec![(key("a"), Pinned::Committed(commit.clone()))];
        let mut resumed = ReadSet::new(&FixedState::with_seed(0));
        assert_eq!(resumed.join(pins(&excerpt), Vec::new(), Vec::new()), Ok(()));
        assert_eq!(resumed.join(Vec::new(), vec![key("b")], Vec::new()), Err(key("a")));
        assert_eq!(resumed.join(pins(&whole), vec![key("c")], Vec::new()), Ok(()));
        let mut other = ReadSet::new(&FixedState::with_seed(0));
        other.note_missing(key("b"));
        assert_eq!(other.join(pins(&excerpt), Vec::new(), Vec::new()), Err(key("a")));
    }
}
