//! Names and contents of data as the original AFT stored it.

use aft_wire::{KeyValuePair, TransactionRecord, TransactionStatus};
use prost::Message;

/// A version. It counts only if a [`record`] of the same id and timestamp names its key.
pub fn version(key: &str, id: &str, timestamp: i64, value: Vec<u8>) -> (String, Vec<u8>) {
    let pair = KeyValuePair {
        key: key.into(),
        value: value.into(),
        tid: id.into(),
        timestamp,
        ..Default::default()
    };
    (format!("data/{key}/{timestamp}/{id}"), pair.encode_to_vec())
}

/// A commit record.
pub fn record(id: &str, timestamp: i64, keys: &[&str]) -> (String, Vec<u8>) {
    let record = TransactionRecord {
        id: id.into(),
        timestamp,
        status: TransactionStatus::Committed.into(),
        write_set: keys.iter().map(|&key| key.to_owned()).collect(),
        ..Default::default()
    };
    (format!("transactions/{id}-{timestamp}"), record.encode_to_vec())
}

/// A version as the original's node for Cloudburst stored it: under the plain key.
pub fn plain_version(key: &str, id: &str, timestamp: i64) -> (String, Vec<u8>) {
    (key.to_owned(), version(key, id, timestamp, id.into()).1)
}

/// Three writes of a key. The last one was not committed, so the value is `b` with timestamp 7.
pub fn writes_of(key: &str) -> Vec<(String, Vec<u8>)> {
    let written = |id: &str, timestamp| version(key, id, timestamp, id.into());
    let committed = |id: &str, timestamp| record(id, timestamp, &[key]);
    vec![written("a", 5), committed("a", 5), written("b", 7), committed("b", 7), written("c", 9)]
}
