//! The entries of a commit log.

use bytes::Bytes;
use prost::Message;

use aft_core::{Commit, Timestamp};
use aft_storage::codec;
use aft_wire::{LogEntry, LogState};

/// Maximum size of a commit record that is stored in its log entry, in bytes. Readers take a larger record from the
/// outcome.
const RECORD_BYTES_MAX: usize = 4 * 1024;

/// The entry of a commit whose outcome has an object of its own.
pub(crate) fn new_entry(commit: &Commit, state: LogState) -> LogEntry {
    let record = codec::record_of(commit);
    let entry = LogEntry {
        state: state.into(),
        id: commit.version.writer.as_str().to_owned(),
        ..LogEntry::default()
    };
    if record.encoded_len() <= RECORD_BYTES_MAX {
        return LogEntry { record: Some(record), ..entry };
    }
    let keys = u32::try_from(commit.keys.len()).unwrap_or(u32::MAX);
    LogEntry { timestamp: record.timestamp, keys, ..entry }
}

/// The entry that holds the outcome of its commit.
pub(crate) fn holding_entry(commit: &Commit, state: LogState, outcome: Bytes) -> LogEntry {
    LogEntry {
        state: state.into(),
        id: commit.version.writer.as_str().to_owned(),
        record: None,
        timestamp: commit.version.timestamp.0.cast_signed(),
        keys: u32::try_from(commit.keys.len()).unwrap_or(u32::MAX),
        outcome,
    }
}

/// Whether an entry holds an outcome that is known to be decided.
pub(crate) fn holds_commit(entry: &LogEntry) -> bool {
    !entry.outcome.is_empty() && matches!(entry.state(), LogState::Committed | LogState::Published)
}

/// The commit timestamp of an entry. `None` if the entry contains none.
pub(crate) fn timestamp(entry: &LogEntry) -> Option<Timestamp> {
    let told = entry.record.as_ref().map_or(entry.timestamp, |record| record.timestamp);
    u64::try_from(told).ok().filter(|told| *told > 0).map(Timestamp)
}

/// Number of keys that the attempt writes.
pub(crate) fn keys(entry: &LogEntry) -> u32 {
    let told = entry.record.as_ref().map(|record| record.write_set.len());
    told.map_or(entry.keys, |keys| u32::try_from(keys).unwrap_or(u32::MAX))
}
