//! The outcome object, which makes a commit durable: it contains the commit record and the values.
//!
//! Anna writes one object at a time, and the first write of a name takes several steps. So a single object for a commit
//! with many small values is both atomic and cheap. Values that do not fit are written before, each under its own name.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::names;
use aft_core::{Commit, Key, Outcome, TransactionId, Version};
use aft_storage::outcome_object::{self, PackLimits, PackedCommit, ValueLocation};
use aft_storage::{CommitBatch, StorageError, codec, remains};
use aft_wire::{PackedValue, StoredOutcome};

const LIMITS: PackLimits = PackLimits { total_bytes: 128 * 1024, value_bytes: 32 * 1024 };
/// Memory of a decoded key and its value without their bytes.
const KEY_OVERHEAD_BYTES: usize = 160;

/// Distributes the values of a commit between the outcome object and out-of-line objects.
pub(crate) fn pack(batch: &CommitBatch) -> PackedCommit {
    let writer = &batch.commit.version.writer;
    outcome_object::pack(batch, LIMITS, |position| names::out_of_line_value(writer, position))
}

/// The outcome object that settles a transaction id as aborted.
pub(crate) fn aborted(id: &TransactionId) -> Bytes {
    outcome_object::encode_record(codec::aborted_record(id))
}

/// The outcome object of a commit without keys.
pub(crate) fn read_only(commit: &Commit) -> Bytes {
    outcome_object::encode_record(codec::record_of(commit))
}

/// Rank of the remains of a collected commit. See [`CompactedOutcome::worth`].
const REMAINS_WORTH: u64 = 1 << 32;

/// What is left of a commit after some or all of its versions are deleted.
pub(crate) struct CompactedOutcome {
    /// The new outcome object.
    pub(crate) outcome: Bytes,
    /// Rank of the new object. If several processes reduce the same outcome, the object with the highest rank stays:
    /// the one with the fewest values.
    pub(crate) worth: u64,
    /// Names of the out-of-line values that have to be deleted.
    pub(crate) apart: Vec<String>,
    /// Number of deleted versions.
    pub(crate) versions: usize,
    /// Whether only the remains are left: that the id committed, and when.
    pub(crate) is_remains: bool,
}

/// A decoded outcome object.
#[derive(Debug, Clone)]
pub(crate) struct DecodedOutcome {
    pub(crate) outcome: Outcome,
    values: Vec<PackedValue>,
}

impl DecodedOutcome {
    pub(crate) fn decode(id: &TransactionId, stored: Bytes) -> Result<Self, StorageError> {
        let (outcome, stored) = outcome_object::decode(id, stored)?;
        Ok(Self { outcome, values: stored.values })
    }

    pub(crate) fn commit(&self) -> Option<&Arc<Commit>> {
        match &self.outcome {
            Outcome::Committed(commit) => Some(commit),
            Outcome::Aborted => None,
        }
    }

    /// Whether this is the outcome of the commit that wrote this version.
    pub(crate) fn is_of(&self, version: &Version) -> bool {
        self.commit().is_some_and(|commit| commit.version == *version)
    }

    /// Returns what is left of the commit without its versions of `keys`. Returns `None` if this changes nothing.
    ///
    /// Only the remains are left if `deletes_record` is set, or if the commit has no other versions.
    pub(crate) fn without(&self, keys: &[Key], deletes_record: bool) -> Option<CompactedOutcome> {
        let commit = self.commit()?;
        let goes = |value: &PackedValue| {
            let position = usize::try_from(value.position).ok();
            let written = position.and_then(|position| commit.keys.get(position));
            deletes_record || written.is_some_and(|written| keys.contains(&written.key))
        };
        let (gone, left): (Vec<_>, Vec<_>) = self.values.iter().cloned().partition(goes);
        let is_remains = deletes_record || left.is_empty();
        if commit.keys.is_empty() || (gone.is_empty() && !is_remains) {
            return None;
        }
        let apart = gone.iter().filter(|value| value.apart);
        let writer = &commit.version.writer;
        let apart = apart.map(|value| names::out_of_line_value(writer, value.position)).collect();
        let (record, worth) = if is_remains {
            (codec::record_of(&remains::of_commit(commit)), REMAINS_WORTH)
        } else {
            (codec::record_of(commit), (commit.keys.len() - left.len()) as u64)
        };
        let values = if is_remains { Vec::new() } else { left };
        let outcome = StoredOutcome { record: Some(record), values, ..StoredOutcome::default() };
        let outcome = outcome.encode_to_vec().into();
        Some(CompactedOutcome { outcome, worth, apart, versions: gone.len(), is_remains })
    }

    /// Total size in bytes of the values in the outcome object.
    pub(crate) fn bytes(&self) -> usize {
        self.values.iter().map(|value| value.value.len()).sum()
    }

    /// Approximate memory of a [`detached`](Self::detached) copy, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let keys = self.commit().into_iter().flat_map(|commit| &commit.keys);
        let key_bytes = keys.map(|written| written.key.as_str().len() + KEY_OVERHEAD_BYTES);
        key_bytes.sum::<usize>() + self.bytes()
    }

    /// A copy whose values do not keep Anna's response in memory, which may hold many other outcomes.
    pub(crate) fn detached(&self) -> Self {
        let mut copy = self.clone();
        for packed in &mut copy.values {
            packed.value = Bytes::copy_from_slice(&packed.value);
        }
        copy
    }

    /// Whether the version of the key at this position of the write set exists.
    pub(crate) fn has(&self, position: usize) -> bool {
        self.values.iter().any(|value| usize::try_from(value.position) == Ok(position))
    }

    /// Returns where the value is stored that the commit wrote to `key`.
    pub(crate) fn location(&self, key: &Key) -> ValueLocation {
        let Some(commit) = self.commit() else { return ValueLocation::Missing };
        let writer = &commit.version.writer;
        let name = |position| names::out_of_line_value(writer, position);
        ValueLocation::find(commit, key, &self.values, name)
    }
}
