//! The read set: what a running transaction has read so far, and the bounds that follow for its next reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::fast::FixedState;

use super::lower_bounds::LowerBounds;
use super::{Commit, Key, KeyRange, Map, Timestamp, Version};

mod excerpts;

/// A foreign value as one transaction has read it. A foreign value is a plain value that no sidecar has written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignPin {
    /// The last-writer-wins timestamp of the stored value.
    pub timestamp: u64,
    /// Hash of the value's bytes.
    pub hash: u64,
}

/// The version of a key that a transaction has read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pinned {
    /// The version that this commit wrote.
    Committed(Arc<Commit>),
    /// A foreign value. It is older than every committed version.
    Foreign(ForeignPin),
}

impl Pinned {
    /// The commit that wrote the version. `None` for a foreign value.
    pub fn commit(&self) -> Option<&Arc<Commit>> {
        match self {
            Self::Committed(commit) => Some(commit),
            Self::Foreign(_) => None,
        }
    }
}

/// The read set of one attempt.
#[derive(Debug, Clone)]
pub struct ReadSet {
    pins: Map<Key, Pinned>,
    /// The lower bound of each key: the newest commit that wrote the key together with a version that was read. Later
    /// reads of the key must not return an older version.
    lower_bound: LowerBounds,
    /// Keys that were reported as missing, each with the number of its last report.
    missing: Map<Key, u64>,
    /// Keys that were shown without a value, and later with one. No single state of the store explains both reads.
    appeared: BTreeSet<Key>,
    /// Number of reports that a key is missing.
    reports: u64,
    /// Commits with at least one key that was read. Their lower bounds are already in `lower_bound`, so further reads
    /// of the same commit are cheap, even if the commit is large.
    bound_by: Map<Version, Arc<Commit>>,
    /// Commits that were read only as excerpts. They set no lower bounds: the caller checks each read against them.
    excerpts: BTreeMap<Version, Arc<Commit>>,
    /// Total number of keys of the commits in `bound_by`.
    walked: usize,
    /// The commit that wrote the newest version that was read.
    newest: Option<Arc<Commit>>,
    /// Size of the keys that were read or missing, in bytes.
    text_bytes: usize,
    /// The newest timestamp that the transaction's node knew when the transaction arrived there.
    known_then: Timestamp,
    /// A value that expires at this time or earlier reads as missing.
    as_of: Timestamp,
    /// Keys that have left the store, each with a version after which the key was deleted. Such a key reads as missing,
    /// although the commit of that version may still be read.
    forgotten: Map<Key, Version>,
    /// Ranges that were listed. Every key in them that was not read had no value.
    listed: Vec<KeyRange>,
}

/// Memory of an entry of the read set without its text, in bytes.
const ENTRY_BYTES: usize = 64;
/// Most ranges that one page of a listing notes.
const RANGES_OF_A_PAGE: usize = 3;

impl ReadSet {
    /// Creates an empty read set.
    pub fn new(hasher: &FixedState) -> Self {
        Self {
            pins: Map::with_hasher(hasher.clone()),
            lower_bound: LowerBounds::new(hasher),
            missing: Map::with_hasher(hasher.clone()),
            appeared: BTreeSet::new(),
            reports: 0,
            bound_by: Map::with_hasher(hasher.clone()),
            excerpts: BTreeMap::new(),
            walked: 0,
            newest: None,
            text_bytes: 0,
            known_then: Timestamp::default(),
            as_of: Timestamp::default(),
            forgotten: Map::with_hasher(hasher.clone()),
            listed: Vec::new(),
        }
    }

    /// The version that was read for `key`; none if `key` was not read.
    pub fn pinned(&self, key: &Key) -> Option<&Pinned> {
        self.pins.get(key)
    }

    /// Size of the read set: the keys that were read or missing, and all keys of the commits that were read.
    pub fn size(&self) -> usize {
        self.pins.len() + self.missing.len() + self.listed.len() + self.walked
    }

    /// Number of keys that were read or missing.
    pub fn key_count(&self) -> usize {
        self.pins.len() + self.missing.len()
    }

    /// Notes the newest timestamp that a node knows when the transaction arrives there.
    pub fn begin_with(&mut self, newest: Timestamp) {
        self.known_then = newest;
    }

    /// Sets the time that decides about expired values: a value that expires at `as_of` or earlier reads as missing.
    pub fn judge_at(&mut self, as_of: Timestamp) {
        self.as_of = as_of;
    }

    /// Notes that `key` was deleted after `version`, and has left the store since. The caller must have a proof.
    pub fn note_forgotten(&mut self, key: Key, version: &Version) {
        let known = self.forgotten.entry(key).or_insert_with(|| version.clone());
        *known = version.max(known).clone();
    }

    /// The keys that were [noted as forgotten](Self::note_forgotten), in key order.
    pub fn forgotten(&self) -> Vec<(Key, Version)> {
        let mut forgotten: Vec<_> = self.forgotten.clone().into_iter().collect();
        forgotten.sort_unstable();
        forgotten
    }

    /// Whether a commit contradicts the absence of a key that it wrote. This is not so in two cases:
    /// - The commit deleted the key, or its value has expired.
    /// - The key was deleted after the commit, and is [forgotten](Self::note_forgotten).
    pub fn contradicts(&self, commit: &Commit, missing: &Key) -> bool {
        !self.is_forgotten(missing, commit) && commit.has_value(missing, self.as_of)
    }

    fn is_forgotten(&self, key: &Key, after: &Commit) -> bool {
        self.forgotten.get(key).is_some_and(|version| *version >= after.version)
    }

    /// The lower bound of `key` for a read that finds no version of it. `None` if the key was deleted after the commit.
    pub fn lower_bound_of_unknown(&self, key: &Key) -> Option<&Arc<Commit>> {
        self.lower_bound(key).filter(|bound| !self.is_forgotten(key, bound))
    }

    /// Whether the transaction has found any key without a value.
    pub fn has_absent_keys(&self) -> bool {
        !self.missing.is_empty() || !self.listed.is_empty()
    }

    /// Up to this timestamp, the newest versions that fit should be read. The transaction has read such versions, or
    /// its client may have known of them before the transaction began.
    pub fn expected(&self) -> Timestamp {
        self.newest().max(self.known_then)
    }

    /// Approximate memory of the read set in bytes.
    pub fn bytes(&self) -> usize {
        self.text_bytes + self.size() * ENTRY_BYTES
    }

    fn pin(&mut self, key: Key, pinned: Pinned) {
        if self.is_absent(&key) && self.shows(&pinned, &key) {
            self.appeared.insert(key.clone());
        }
        self.forget_missing(&key);
        let bytes = key.as_str().len();
        if self.pins.insert(key, pinned).is_none() {
            self.text_bytes += bytes;
        }
    }

    fn miss(&mut self, key: Key, report: u64) {
        let bytes = key.as_str().len();
        if self.missing.insert(key, report).is_none() {
            self.text_bytes += bytes;
        }
    }

    /// The lower bound of `key`: a read must not return a version older than this commit.
    pub fn lower_bound(&self, key: &Key) -> Option<&Arc<Commit>> {
        self.lower_bound.get(key)
    }

    /// Whether a committed version of `key` was read, or a read of `key` must return one.
    pub fn has_seen(&self, key: &Key) -> bool {
        matches!(self.pinned(key), Some(Pinned::Committed(_))) || self.lower_bound(key).is_some()
    }

    /// Timestamp of the newest version that was read; 0 if none was read.
    pub fn newest(&self) -> Timestamp {
        self.newest_commit().map(|commit| commit.version.timestamp).unwrap_or_default()
    }

    /// The commit that wrote the newest version that was read.
    pub fn newest_commit(&self) -> Option<&Arc<Commit>> {
        self.newest.as_ref()
    }

    /// Notes that `key` was read at `commit`, and raises the lower bounds of the commit's other keys.
    pub fn pin_committed(&mut self, key: Key, commit: Arc<Commit>) {
        if self.newest.as_ref().is_none_or(|newest| newest.version < commit.version) {
            self.newest = Some(commit.clone());
        }
        let commit = if commit.is_whole() {
            self.bind(&commit, Some(&key));
            commit
        } else {
            self.note_excerpt(&key, commit)
        };
        self.pin(key, Pinned::Committed(commit));
    }

    /// Raises the lower bounds of a whole commit that was read, but for the key `read`.
    fn bind(&mut self, commit: &Arc<Commit>, read: Option<&Key>) {
        if self.bound_by.insert(commit.version.clone(), commit.clone()).is_none() {
            self.walked += commit.keys.len();
            self.lower_bound.raise(commit, read);
            self.replace_excerpts(commit);
        }
    }

    /// Makes `commit` the lower bound of all its keys, unless they have a higher one. The caller must ensure that no
    /// earlier read conflicts with the commit.
    pub fn require(&mut self, commit: &Arc<Commit>) {
        self.lower_bound.raise(commit, None);
    }

    /// Notes that `key` was read as a foreign value.
    pub fn pin_foreign(&mut self, key: Key, pin: ForeignPin) {
        self.pin(key, Pinned::Foreign(pin));
    }

    /// Notes that `key` was reported as missing.
    pub fn note_missing(&mut self, key: Key) {
        self.reports += 1;
        self.miss(key, self.reports);
    }

    /// Notes that a range was listed. The keys with a value in this range were read before.
    pub fn note_listed(&mut self, range: KeyRange) {
        // The pages of one listing become one range, and so do repeated listings.
        let mut recent = self.listed.iter_mut().rev().take(RANGES_OF_A_PAGE);
        match recent.find(|last| continues(last, &range) || continues(&range, last)) {
            Some(last) => {
                last.after = last.after.take().min(range.after);
                last.up_to = last.up_to.take().zip(range.up_to).map(|(one, other)| one.max(other));
            }
            None => self.listed.push(range),
        }
    }

    /// Notes that `key` was shown without a value. This matters only if a read has returned a value since.
    pub fn note_was_absent(&mut self, key: &Key) {
        if self.has_value(key) {
            self.appeared.insert(key.clone());
        }
    }

    /// The keys that were shown without a value, and later with one, in key order.
    pub fn appeared(&self) -> impl Iterator<Item = &Key> {
        self.appeared.iter()
    }

    /// Whether `key` was read, and has a value.
    pub fn has_value(&self, key: &Key) -> bool {
        self.pins.get(key).is_some_and(|pinned| self.shows(pinned, key))
    }

    /// Whether a read of `key` or a listing has shown the key's value, or that it has none.
    pub fn has_read(&self, key: &Key) -> bool {
        self.pins.contains_key(key) || self.is_absent(key)
    }

    /// The ranges that were listed.
    pub fn listed(&self) -> &[KeyRange] {
        &self.listed
    }

    /// The keys of a range that must have a value for this transaction, because of its earlier reads.
    pub fn bound_in(&self, range: &KeyRange) -> Vec<Key> {
        let pinned = self.pins.keys().filter(|key| range.contains(key));
        let bound = self.lower_bound.keys_in(range).chain(pinned);
        bound.filter(|key| range.shows(key)).cloned().collect()
    }

    /// Whether `key` was found to have no value, by a read of the key or by a listing.
    pub fn is_absent(&self, key: &Key) -> bool {
        self.missing.contains_key(key) || self.is_unlisted(key)
    }

    /// Whether a listing of a range with `key` has shown that the key has no value, and no other read has.
    pub fn is_unlisted(&self, key: &Key) -> bool {
        self.listed.iter().any(|range| range.shows(key))
            && !self.pins.contains_key(key)
            && !self.missing.contains_key(key)
    }

    /// Number of reports so far that a key is missing. It never decreases.
    pub fn reports(&self) -> u64 {
        self.reports
    }

    /// Number of the last report that `key` is missing; none if `key` is not in the read set as missing.
    pub fn missing_since(&self, key: &Key) -> Option<u64> {
        self.missing.get(key).copied()
    }

    /// Removes `key` from the missing keys, because it is read again and may have a value now. Returns the number of
    /// its last report.
    pub fn forget_missing(&mut self, key: &Key) -> Option<u64> {
        let report = self.missing.remove(key)?;
        self.text_bytes -= key.as_str().len();
        Some(report)
    }

    /// Undoes reports that no client has received. Removes the missing keys with report numbers above `kept`, and adds
    /// the keys in `forgotten` again.
    pub fn restore_missing(&mut self, kept: u64, forgotten: Vec<(Key, u64)>) {
        let text_bytes = &mut self.text_bytes;
        self.missing.retain(|key, report| {
            let stays = *report <= kept;
            *text_bytes -= if stays { 0 } else { key.as_str().len() };
            stays
        });
        for (key, report) in forgotten {
            if !self.pins.contains_key(&key) {
                self.miss(key, report);
            }
        }
    }

    /// Replaces `before` with this read set. The numbers of all reports in this read set increase by the number of
    /// reports in `before`.
    pub fn replace(mut self, before: &mut Self) {
        self.known_then = before.known_then;
        self.as_of = before.as_of;
        self.reports += before.reports;
        for report in self.missing.values_mut() {
            *report += before.reports;
        }
        // The view may have passed through a node that does not keep track of keys that appeared.
        let was_absent = |key: &&Key| before.appeared.contains(*key) || before.is_absent(key);
        let appeared = self.pins.keys().filter(was_absent).filter(|key| self.has_value(key));
        self.appeared.extend(appeared.cloned().collect::<Vec<_>>());
        *before = self;
    }

    /// All keys that were read, with their versions, in key order.
    pub fn pins(&self) -> Vec<(&Key, &Pinned)> {
        let mut pins: Vec<_> = self.pins.iter().collect();
        pins.sort_unstable_by_key(|(key, _)| *key);
        pins
    }

    /// The commits that the transaction has read, or that bound its reads. A commit may occur several times.
    pub fn commits(&self) -> impl Iterator<Item = &Arc<Commit>> {
        self.pins.values().filter_map(Pinned::commit).chain(self.lower_bound.commits())
    }

    /// The missing keys, in key order.
    pub fn missing(&self) -> Vec<&Key> {
        let mut missing: Vec<_> = self.missing.keys().collect();
        missing.sort_unstable();
        missing
    }

    /// Adds the reads of a parallel branch of the same transaction.
    ///
    /// # Errors
    /// A key for which the reads of the two branches violate read atomicity together, or differ. Nothing was added in
    /// this case. An excerpt that only one branch has read counts as a violation, so [`complete`](Self::complete) it first.
    pub fn join(
        &mut self,
        reads: Vec<(Key, Pinned)>,
        missing: Vec<Key>,
        listed: Vec<KeyRange>,
    ) -> Result<(), Key> {
        let has_read = !(reads.is_empty() && missing.is_empty() && listed.is_empty());
        if let Some(key) = has_read.then(|| self.unshared_excerpt(&reads)).flatten() {
            return Err(key);
        }
        // A commit with many reads is checked against all its keys only once.
        let mut checked = BTreeSet::new();
        for (key, pinned) in &reads {
            let same = self.pins.get(key).is_none_or(|known| known.is_same_version(pinned));
            let older =
                self.lower_bound.get(key).is_some_and(|bound| is_older(pinned, &bound.version));
            if !same || older || (self.is_absent(key) && self.shows(pinned, key)) {
                return Err(key.clone());
            }
            if let Pinned::Committed(commit) = pinned
                && checked.insert(&commit.version)
                && let Some(other) = self.torn_by(commit)
            {
                return Err(other);
            }
        }
        let has_value = |key: &&Key| match self.pins.get(*key) {
            Some(pinned) => self.shows(pinned, key),
            None => self.lower_bound.get(key).is_some_and(|bound| self.contradicts(bound, key)),
        };
        if let Some(key) = missing.iter().find(has_value) {
            return Err(key.clone());
        }
        let was_read: BTreeSet<_> = reads.iter().map(|(key, _)| key).collect();
        for range in &listed {
            let unread = self.bound_in(range).into_iter().filter(|key| !was_read.contains(key));
            if let Some(key) = unread.into_iter().find(|key| {
                let bound = self.lower_bound.get(key);
                self.pins.get(key).is_some_and(|pin| self.shows(pin, key))
                    || bound.is_some_and(|bound| self.contradicts(bound, key))
            }) {
                return Err(key);
            }
        }
        for (key, pinned) in reads {
            match pinned {
                Pinned::Committed(commit) => self.pin_committed(key, commit),
                Pinned::Foreign(pin) => self.pin_foreign(key, pin),
            }
        }
        for key in missing {
            // One node may still know a deletion that the other one has forgotten.
            if !self.pins.contains_key(&key) {
                self.note_missing(key);
            }
        }
        listed.into_iter().for_each(|range| self.note_listed(range));
        Ok(())
    }

    /// Whether a read of `key` has returned a value.
    fn shows(&self, pinned: &Pinned, key: &Key) -> bool {
        match pinned {
            Pinned::Committed(commit) => commit.has_value(key, self.as_of),
            Pinned::Foreign(_) => true,
        }
    }

    /// A key of this commit that was missing or was read at an older version.
    pub fn torn_by(&self, commit: &Commit) -> Option<Key> {
        let is_torn = |key: &Key| {
            (self.is_absent(key) && self.contradicts(commit, key))
                || self.pins.get(key).is_some_and(|pin| is_older(pin, &commit.version))
        };
        if self.listed.is_empty() && self.key_count() < commit.keys.len() {
            let read = self.pins.keys().chain(self.missing.keys());
            return read.filter(|key| commit.written(key).is_some() && is_torn(key)).min().cloned();
        }
        commit.keys.iter().map(|written| &written.key).find(|key| is_torn(key)).cloned()
    }

    /// Whether another key of this commit was missing or was read at an older version. If so, reading `key` at this
    /// commit would violate read atomicity.
    pub fn fractured_by(&self, commit: &Commit, key: &Key) -> bool {
        if self.pins.is_empty() && self.missing.is_empty() && self.listed.is_empty() {
            return false;
        }
        // The commit was checked when its first key was read. Since then, it is a lower bound for all reads.
        if self.has_read_from(&commit.version) {
            return false;
        }
        if self.listed.is_empty() && self.pins.len() + self.missing.len() < commit.keys.len() {
            let older = self.pins.iter().any(|(pinned_key, pinned)| {
                pinned_key != key
                    && is_older(pinned, &commit.version)
                    && commit.written(pinned_key).is_some()
            });
            let is_torn = |gone: &Key| {
                gone != key && commit.written(gone).is_some() && self.contradicts(commit, gone)
            };
            return older || self.missing.keys().any(is_torn);
        }
        commit.keys.iter().map(|written| &written.key).any(|other| {
            other != key
                && ((self.is_absent(other) && self.contradicts(commit, other))
                    || self.pins.get(other).is_some_and(|pin| is_older(pin, &commit.version)))
        })
    }
}

/// Whether `next` begins inside of `range`, or right behind it.
fn continues(range: &KeyRange, next: &KeyRange) -> bool {
    range.prefix == next.prefix
        && range.after <= next.after
        && (range.up_to.is_none() || next.after <= range.up_to)
}

fn is_older(pinned: &Pinned, than: &Version) -> bool {
    match pinned {
        Pinned::Committed(commit) => commit.version < *than,
        Pinned::Foreign(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AttemptId, WrittenKey};
    use proptest::prelude::*;

    const KEYS: usize = 4;

    fn key(number: usize) -> Key {
        Key::parse(&format!("k{number}")).unwrap()
    }

    /// The commit at `timestamp` that writes the keys in `mask`.
    fn commit(timestamp: u64, mask: u8) -> Arc<Commit> {
        let writer = AttemptId::parse(&format!("t{timestamp}")).unwrap();
        let version = Version { timestamp: Timestamp(timestamp), writer };
        let keys = (0..KEYS).filter(|k| mask & (1 << k) != 0);
        let keys = keys.map(|k| WrittenKey::new(key(k), false)).collect();
        Arc::new(Commit::new(version, keys, "".into()))
    }

    /// The reads of one branch. Each key is not read, missing, or read at one of its versions.
    fn branch(picks: &[u8], commits: &[Arc<Commit>]) -> (Vec<(Key, Pinned)>, Vec<Key>) {
        let (mut reads, mut missing) = (Vec::new(), Vec::new());
        for (number, pick) in picks.iter().enumerate() {
            let key = key(number);
            let versions: Vec<_> = commits.iter().filter(|c| c.written(&key).is_some()).collect();
            match usize::from(*pick) {
                0 => {}
                1 => missing.push(key),
                n => match versions.get((n - 2) % versions.len().max(1)) {
                    Some(commit) => reads.push((key, Pinned::Committed((*commit).clone()))),
                    None => missing.push(key),
                },
            }
        }
        (reads, missing)
    }

    /// Checks read atomicity by its definition. No key has two versions, and no key that was written together with a
    /// read version is older or missing.
    fn is_whole(reads: &[(Key, Pinned)], missing: &[Key]) -> bool {
        let version = |pinned: &Pinned| match pinned {
            Pinned::Committed(commit) => commit.version.clone(),
            Pinned::Foreign(_) => unreachable!(),
        };
        reads.iter().all(|(key, pinned)| {
            let Pinned::Committed(commit) = pinned else { return true };
            let alike = reads.iter().all(|(other, pin)| {
                if other == key {
                    return pin == pinned;
                }
                commit.written(other).is_none() || version(pin) >= commit.version
            });
            alike && missing.iter().all(|gone| commit.written(gone).is_none())
        })
    }

    #[test]
    fn memory_is_counted_however_often_a_key_is_missing() {
        let mut reads = ReadSet::new(&FixedState::with_seed(0));
        let long = Key::parse(&"k".repeat(1000)).unwrap();
        for _ in 0..3 {
            reads.note_missing(long.clone());
            assert_eq!(reads.bytes(), 1000 + ENTRY_BYTES);
            let report = reads.forget_missing(&long).unwrap();
            assert_eq!(reads.bytes(), 0);
            reads.restore_missing(report, vec![(long.clone(), report)]);
        }
        let both = commit(1, 0b11);
        reads.pin_committed(key(0), both.clone());
        reads.pin_committed(key(0), both);
        reads.pin_foreign(long, ForeignPin { timestamp: 1, hash: 1 });
        assert_eq!(reads.bytes(), 1002 + 4 * ENTRY_BYTES);
    }

    /// If each read checked all keys of the commit, this test would take minutes.
    #[test]
    fn many_reads_of_one_commit_join_in_a_moment() {
        const MANY: usize = 65_536;
        let writer = AttemptId::parse("t").unwrap();
        let version = Version { timestamp: Timestamp(1), writer };
        let keys = (0..MANY).map(|k| WrittenKey::new(key(k), false)).collect();
        let commit = Arc::new(Commit::new(version, keys, "".into()));
        let reads = (0..MANY).map(|k| (key(k), Pinned::Committed(commit.clone()))).collect();
        let mut set = ReadSet::new(&FixedState::with_seed(0));
        assert_eq!(set.join(reads, Vec::new(), Vec::new()), Ok(()));
        assert_eq!(set.pins().len(), MANY);
    }

    proptest! {
        #[test]
        fn branches_join_if_they_are_whole_together(
            masks in prop::collection::vec(1u8..16, 1..6),
            first in prop::collection::vec(0u8..6, KEYS),
            second in prop::collection::vec(0u8..6, KEYS),
        ) {
            let commits: Vec<_> = (1..).zip(&masks).map(|(t, mask)| commit(t, *mask)).collect();
            let (a, b) = (branch(&first, &commits), branch(&second, &commits));
            prop_assume!(is_whole(&a.0, &a.1) && is_whole(&b.0, &b.1));
            let mut set = ReadSet::new(&FixedState::with_seed(0));
            prop_assert!(set.join(a.0.clone(), a.1.clone(), Vec::new()).is_ok());
            let all: Vec<_> = a.0.iter().chain(&b.0).cloned().collect();
            let gone: Vec<_> = a.1.iter().chain(&b.1).cloned().collect();
            prop_assert_eq!(set.join(b.0, b.1, Vec::new()).is_ok(), is_whole(&all, &gone));
        }
    }
}
