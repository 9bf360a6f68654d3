//! The outcome object of a transaction id. It is created once, and refers to the log entry of its commit.
//!
//! Usually the object holds the commit record and all small values. If these are too large for one object, the outcome
//! refers to further objects that hold them. All such objects are written before the outcome. They belong to one version,
//! and never change.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use prost::Message;

use crate::names;
use crate::service::Profile;
use aft_core::{Commit, Key, Outcome, TransactionId, Version};
use aft_storage::{CommitBatch, StorageError, codec, outcome_object, remains};
use aft_wire::{PackedValue, StoredOutcome, TransactionRecord};

/// Room for the reference to the log entry in an outcome object, in bytes.
const REFERENCE_BYTES: usize = 512;

/// Highest number of objects that an outcome may name. Damaged bytes can claim billions.
const PARTS_MAX: u64 = 1 << 17;

/// Highest number of deleted values that an outcome may name.
const GONE_MAX: u64 = 1 << 20;

/// Reference to a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct EntryRef {
    pub log: String,
    pub number: u64,
}

/// The objects of one commit.
#[derive(Debug)]
pub(crate) struct PackedCommit {
    outcome: StoredOutcome,
    /// Names and contents of the objects to which the outcome refers.
    pub out_of_line: Vec<(String, Bytes)>,
}

impl PackedCommit {
    /// Divides the record and the values of a commit into objects. `gone` holds the positions of deleted versions, whose
    /// values in the batch are empty.
    pub fn new(batch: &CommitBatch, gone: &BTreeSet<u32>, profile: &Profile) -> Self {
        let version = &batch.commit.version;
        let name = |position| names::out_of_line(version, position);
        let packed = outcome_object::pack(batch, profile.packing, name);
        let (mut outcome, mut out_of_line) = (packed.outcome, Vec::new());
        outcome.values.retain(|value| !gone.contains(&value.position));
        let large = outcome.values.iter_mut().filter(|value| value.apart);
        for (value, (name, bytes)) in large.zip(packed.out_of_line) {
            value.more = split(&name, bytes, profile.object_bytes_max, &mut out_of_line) - 1;
        }
        if outcome.encoded_len() + REFERENCE_BYTES > profile.object_bytes_max {
            let whole = outcome.encode_to_vec().into();
            let most = profile.object_bytes_max;
            let parts = split(&names::record(version), whole, most, &mut out_of_line);
            let record = Some(codec::record_of(&remains::of_commit(&batch.commit)));
            outcome = StoredOutcome { record, parts, ..StoredOutcome::default() };
        }
        Self { outcome, out_of_line }
    }

    /// Encodes the outcome with a reference to its log entry.
    pub fn encode_at(&self, place: &EntryRef) -> Bytes {
        encode_at(self.outcome.clone(), place)
    }
}

/// Cuts an object into parts, and returns their number.
fn split(name: &str, bytes: Bytes, most: usize, parts: &mut Vec<(String, Bytes)>) -> u32 {
    let count = bytes.len().div_ceil(most).max(1);
    parts.extend((0..count).map(|part| {
        let end = bytes.len().min((part + 1) * most);
        (names::part(name, part), bytes.slice(part * most..end))
    }));
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn encode_at(outcome: StoredOutcome, place: &EntryRef) -> Bytes {
    let EntryRef { log, number } = place.clone();
    StoredOutcome { log, number, ..outcome }.encode_to_vec().into()
}

/// Encodes the outcome of a transaction id that is aborted at this time.
pub(crate) fn aborted(id: &TransactionId, wall_ns: u64) -> Bytes {
    let timestamp = i64::try_from(wall_ns).unwrap_or(i64::MAX);
    let record = TransactionRecord { timestamp, ..codec::aborted_record(id) };
    outcome_object::encode_record(record)
}

/// The stored outcome of a transaction id.
#[derive(Debug, Clone)]
pub(crate) struct OutcomeRecord {
    pub outcome: Outcome,
    /// The outcome object as it is stored.
    stored: StoredOutcome,
    /// The values that the outcome still has.
    values: Vec<PackedValue>,
}

impl OutcomeRecord {
    /// Decodes an outcome object. If [`record_parts`](Self::record_parts) is not empty, the outcome lacks the keys and the
    /// values of its commit until it is [completed](Self::complete).
    pub fn decode(id: &TransactionId, stored: Bytes) -> Result<Self, StorageError> {
        let (outcome, mut stored) = outcome_object::decode(id, stored)?;
        let values = std::mem::take(&mut stored.values);
        let gone = stored.gone.as_chunks::<2>().0.iter().map(|run| u64::from(run[1])).sum::<u64>();
        if gone > GONE_MAX || named(&stored, &values) > PARTS_MAX {
            let why = format!("the outcome of {id} names more objects than a commit can have");
            return Err(StorageError::Damaged(why));
        }
        Ok(Self { outcome, stored, values })
    }

    /// Names of the objects that hold the record and the values. Empty if the outcome object holds them.
    pub fn record_parts(&self) -> Vec<String> {
        let Some(commit) = self.commit() else { return Vec::new() };
        let name = names::record(&commit.version);
        (0..self.stored.parts as usize).map(|part| names::part(&name, part)).collect()
    }

    /// Adds the record and the values from the parts.
    pub fn complete(
        self,
        id: &TransactionId,
        parts: impl Iterator<Item = Bytes>,
    ) -> Result<Self, StorageError> {
        let whole = parts.fold(BytesMut::new(), |mut whole, part| {
            whole.extend_from_slice(&part);
            whole
        });
        let whole = Self::decode(id, whole.freeze())?;
        let gone = self.gone();
        let Self { outcome, mut values, .. } = whole;
        values.retain(|value| !gone.contains(&value.position));
        Ok(Self { outcome, values, ..self })
    }

    /// Returns the commit, or `None` for an aborted outcome. For a collected commit, this is what remains of it.
    pub fn commit(&self) -> Option<&Arc<Commit>> {
        match &self.outcome {
            Outcome::Committed(commit) => Some(commit),
            Outcome::Aborted => None,
        }
    }

    /// Whether this is the outcome of the commit that wrote this version.
    pub fn commits(&self, version: &Version) -> bool {
        self.commit().is_some_and(|commit| commit.version == *version)
    }

    /// Whether an outcome is aborted, or only the remains of a commit.
    pub fn is_only_remains(&self) -> bool {
        remains::is_only(&self.outcome)
    }

    /// Time at which the id was committed or aborted, in nanoseconds since the Unix epoch. `None`: the outcome does
    /// not say.
    pub fn recorded_ns(&self) -> Option<u64> {
        let record = self.stored.record.as_ref()?;
        u64::try_from(record.timestamp).ok().filter(|at| *at > 0)
    }

    /// Log entry that announced the commit of this outcome. `None` if the outcome names no entry.
    pub fn entry_ref(&self) -> Option<EntryRef> {
        let StoredOutcome { log, number, .. } = &self.stored;
        (!log.is_empty()).then(|| EntryRef { log: log.clone(), number: *number })
    }

    /// Whether this is the outcome of `commit`, and names the log entry `place`. The version must be compared, too,
    /// because several attempts of one id may share a number in the log.
    pub fn is_that(&self, commit: &Commit, place: &EntryRef) -> bool {
        self.stored.number == place.number
            && self.stored.log == place.log
            && self.commits(&commit.version)
    }

    /// Encodes the same outcome with a reference to another log entry.
    pub fn moved_to(&self, place: &EntryRef) -> Bytes {
        encode_at(self.object(|_| true), place)
    }

    /// The outcome object with some of its values.
    fn object(&self, keeps: impl Fn(u32) -> bool) -> StoredOutcome {
        let mut stored = self.stored.clone();
        if stored.parts > 0 {
            let mut gone = self.gone();
            gone.extend(self.positions().filter(|position| !keeps(*position)));
            stored.gone = runs(&gone);
        } else {
            let kept = self.values.iter().filter(|value| keeps(value.position));
            stored.values = kept.cloned().collect();
        }
        stored
    }

    /// With parts: positions of the deleted values.
    fn gone(&self) -> BTreeSet<u32> {
        let runs = self.stored.gone.as_chunks::<2>().0.iter();
        runs.flat_map(|run| run[0]..run[0].saturating_add(run[1])).collect()
    }

    /// Positions of the values that the outcome still has, in the write set.
    pub fn positions(&self) -> impl Iterator<Item = u32> {
        self.values.iter().map(|value| value.position)
    }

    /// Names of the out-of-line objects that hold the values at these positions.
    pub fn out_of_line(&self, positions: &BTreeSet<u32>) -> Vec<String> {
        let Some(commit) = self.commit() else { return Vec::new() };
        let apart = self.values.iter().filter(|value| value.apart);
        let apart = apart.filter(|value| positions.contains(&value.position));
        apart.flat_map(|value| parts_of(&commit.version, value)).collect()
    }

    /// Names of all objects to which the outcome refers.
    pub fn all_out_of_line(&self) -> Vec<String> {
        let mut names = self.out_of_line(&self.positions().collect());
        names.extend(self.record_parts());
        names
    }

    /// Encodes the same outcome without the values at these positions.
    pub fn without(&self, positions: &BTreeSet<u32>) -> Bytes {
        self.object(|position| !positions.contains(&position)).encode_to_vec().into()
    }

    /// Encodes the remains of a commit whose values were all deleted. The remains do not name the log entry.
    pub fn remains(&self) -> Option<Bytes> {
        let remains = remains::of_commit(self.commit()?);
        Some(outcome_object::encode_record(codec::record_of(&remains)))
    }

    /// Whether this is the outcome of the commit of `version`, and still has the value of `key`.
    pub fn has_value(&self, key: &Key, version: &Version) -> bool {
        self.commits(version) && self.value(key) != ValueLocation::Missing
    }

    /// Whether the value of `key` has objects of its own.
    pub fn is_apart(&self, key: &Key) -> bool {
        matches!(self.value(key), ValueLocation::OutOfLine(_))
    }

    /// Where the value of `key` is stored.
    pub fn value(&self, key: &Key) -> ValueLocation {
        let Some(commit) = self.commit() else { return ValueLocation::Missing };
        let position = outcome_object::position(commit, key);
        match self.values.iter().find(|value| Some(value.position) == position) {
            Some(value) if value.apart => {
                ValueLocation::OutOfLine(parts_of(&commit.version, value).collect())
            }
            Some(value) => ValueLocation::Inline(value.value.clone()),
            None => ValueLocation::Missing,
        }
    }
}

/// Number of objects that an outcome names.
fn named(stored: &StoredOutcome, values: &[PackedValue]) -> u64 {
    let apart = values.iter().filter(|value| value.apart);
    u64::from(stored.parts) + apart.map(|value| 1 + u64::from(value.more)).sum::<u64>()
}

/// Names of the objects that hold an out-of-line value.
fn parts_of(version: &Version, value: &PackedValue) -> impl Iterator<Item = String> + use<> {
    let name = names::out_of_line(version, value.position);
    (0..=value.more as usize).map(move |part| names::part(&name, part))
}

/// Encodes a set as pairs of a first number and a count.
fn runs(numbers: &BTreeSet<u32>) -> Vec<u32> {
    let mut runs: Vec<u32> = Vec::new();
    for &number in numbers {
        match runs.as_mut_slice() {
            [.., first, count] if *first + *count == number => *count += 1,
            _ => runs.extend([number, 1]),
        }
    }
    runs
}

/// Where a value of a commit is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ValueLocation {
    /// The value is in the outcome.
    Inline(Bytes),
    /// The value is in the objects with these names.
    OutOfLine(Vec<String>),
    /// The commit did not write the key, or the value was deleted.
    Missing,
}

#[cfg(test)]
mod tests {
    use aft_core::{AttemptId, Timestamp, WrittenKey};
    use aft_storage::outcome_object::PackLimits;
    use proptest::prelude::*;

    use super::*;

    fn profile(object_bytes_max: usize) -> Profile {
        let packing = PackLimits { total_bytes: 300, value_bytes: 100 };
        Profile { object_bytes_max, packing, ..crate::memory::TABLE }
    }

    fn batch(sizes: &[usize]) -> CommitBatch {
        let key = |n: usize| Key::parse(&format!("key-{n:03}")).unwrap();
        let keys = (0..sizes.len()).map(|n| WrittenKey::new(key(n), false)).collect();
        let writer = AttemptId::parse("a").unwrap();
        let version = Version { timestamp: Timestamp(7), writer };
        let values = sizes.iter().map(|&size| vec![u8::try_from(size % 251).unwrap(); size].into());
        let commit = Arc::new(Commit::new(version, keys, "".into()));
        CommitBatch { commit, values: values.collect(), fast_ballot: false, guards: None }
    }

    proptest! {
        /// For values of all sizes, each object is small enough, and the parts are the commit again.
        #[test]
        fn a_commit_of_any_size_comes_back(
            sizes in prop::collection::vec(0..3000_usize, 1..60),
            gone in prop::collection::btree_set(0..60_u32, 0..60),
        ) {
            const MOST: usize = 1200;
            let batch = batch(&sizes);
            let packed = PackedCommit::new(&batch, &BTreeSet::new(), &profile(MOST));
            prop_assert!(packed.out_of_line.iter().all(|(_, bytes)| bytes.len() <= MOST));
            let place = EntryRef { log: "log".into(), number: 3 };
            let object = packed.encode_at(&place);
            prop_assert!(object.len() <= MOST);

            let id = batch.commit.version.writer.transaction_id();
            let find = |name: &String| {
                packed.out_of_line.iter().find(|(n, _)| n == name).unwrap().1.clone()
            };
            let read = |object: Bytes| {
                let head = OutcomeRecord::decode(&id, object).unwrap();
                match head.record_parts() {
                    parts if parts.is_empty() => head,
                    parts => head.complete(&id, parts.iter().map(find)).unwrap(),
                }
            };
            let whole = read(object);
            prop_assert!(whole.is_that(&batch.commit, &place));
            let mut names = whole.all_out_of_line();
            names.sort();
            let mut written: Vec<_> = packed.out_of_line.iter().map(|(n, _)| n.clone()).collect();
            written.sort();
            prop_assert_eq!(names, written);

            let less = read(whole.without(&gone));
            let moved = read(less.moved_to(&EntryRef { log: "other".into(), number: 4 }));
            for (at, (written, value)) in batch.commit.keys.iter().zip(&batch.values).enumerate() {
                let is_gone = gone.contains(&u32::try_from(at).unwrap());
                let found = match moved.value(&written.key) {
                    ValueLocation::Missing => None,
                    ValueLocation::Inline(value) => Some(value),
                    ValueLocation::OutOfLine(names) => {
                        let whole = names.iter().map(find).collect::<Vec<_>>().concat();
                        let version = &batch.commit.version;
                        Some(codec::decode_version(&written.key, version, whole.into()).unwrap())
                    }
                };
                prop_assert_eq!(found.as_ref(), (!is_gone).then_some(value));
            }
        }
    }
}
