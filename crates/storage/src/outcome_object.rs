//! Outcome objects that hold the commit record and the small values of a commit. For stores in which each request costs
//! far more than its bytes. A larger value is written before the outcome, as an object of its own (an *out-of-line*
//! value).

use aft_core::{Commit, Key, Outcome, TransactionId};
use aft_wire::{PackedValue, StoredOutcome, TransactionRecord};
use bytes::Bytes;
use prost::Message;

use super::{CommitBatch, StorageError, codec};

/// Limits for the values in one outcome object. Each read of one of these values reads all of them.
#[derive(Debug, Clone, Copy)]
pub struct PackLimits {
    /// Highest total size of the values, in bytes.
    pub total_bytes: usize,
    /// Size of the largest value, in bytes.
    pub value_bytes: usize,
}

/// The objects of one commit.
#[derive(Debug)]
pub struct PackedCommit {
    /// The outcome, with the small values.
    pub outcome: StoredOutcome,
    /// Out-of-line values: names and contents of their objects.
    pub out_of_line: Vec<(String, Bytes)>,
}

/// Decides for each value of a commit whether it is stored in the outcome or out of line. `name` names the out-of-line
/// value at a position of the write set.
pub fn pack(batch: &CommitBatch, limits: PackLimits, name: impl Fn(u32) -> String) -> PackedCommit {
    let commit = &batch.commit;
    let mut encoder = codec::VersionEncoder::new(&commit.version);
    let (mut values, mut out_of_line, mut room) = (Vec::new(), Vec::new(), limits.total_bytes);
    let positions = 0..=u32::MAX;
    for ((position, written), value) in positions.zip(&commit.keys).zip(&batch.values) {
        if value.len() <= limits.value_bytes && value.len() <= room {
            room -= value.len();
            values.push(PackedValue { position, value: value.clone(), ..PackedValue::default() });
        } else {
            let stored = Bytes::copy_from_slice(encoder.encode(&written.key, value));
            out_of_line.push((name(position), stored));
            values.push(PackedValue { position, apart: true, ..PackedValue::default() });
        }
    }
    let record = Some(codec::record_of(commit));
    let outcome = StoredOutcome { record, values, ..StoredOutcome::default() };
    PackedCommit { outcome, out_of_line }
}

/// Encodes an outcome without values.
pub fn encode_record(record: TransactionRecord) -> Bytes {
    StoredOutcome { record: Some(record), ..StoredOutcome::default() }.encode_to_vec().into()
}

/// Decodes the outcome of a transaction id.
pub fn decode(id: &TransactionId, stored: Bytes) -> Result<(Outcome, StoredOutcome), StorageError> {
    let damaged = |why: String| StorageError::Damaged(format!("the outcome of {id}: {why}"));
    let stored = StoredOutcome::decode(stored).map_err(|error| damaged(error.to_string()))?;
    let record = stored.record.as_ref();
    let record = record.ok_or_else(|| damaged("it holds no record".to_owned()))?;
    Ok((codec::outcome_of(id, record)?, stored))
}

/// Position of a key in the write set of a commit.
pub fn position(commit: &Commit, key: &Key) -> Option<u32> {
    let found = commit.keys.binary_search_by(|written| written.key.cmp(key)).ok()?;
    u32::try_from(found).ok()
}

/// Where a value of a commit is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ValueLocation {
    /// The value is in the outcome object.
    Inline(Bytes),
    /// The value is in the object with this name.
    OutOfLine(String),
    /// The commit did not write the key, or the value was deleted.
    Missing,
}

impl ValueLocation {
    /// Finds the value that `commit` wrote to `key`. `values` are those of the commit's outcome object, and `name` is
    /// the same function as for [`pack`].
    pub fn find(
        commit: &Commit,
        key: &Key,
        values: &[PackedValue],
        name: impl Fn(u32) -> String,
    ) -> Self {
        let position = position(commit, key);
        let is_wanted = |value: &&PackedValue| Some(value.position) == position;
        // The values are in the order of the keys. A search through all of them would make the reads of a commit quadratic.
        let place = values.partition_point(|value| Some(value.position) < position);
        match values.get(place).filter(is_wanted).or_else(|| values.iter().find(is_wanted)) {
            Some(value) if value.apart => Self::OutOfLine(name(value.position)),
            Some(value) => Self::Inline(value.value.clone()),
            None => Self::Missing,
        }
    }
}
