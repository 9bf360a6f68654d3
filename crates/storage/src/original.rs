//! Reads the data that the original AFT left in a store with string keys.
//!
//! The original AFT stored
//! - each version under `data/<key>/<timestamp>/<id>`, as a `KeyValuePair`, and
//! - each commit under `transactions/<id>-<timestamp>`, as a `TransactionRecord`. It found the records by listing them.
//!
//! Its node for Cloudburst stored a key without "funcs" under the plain key instead, where each write replaced the last one.
//!
//! A version is valid only if its record exists.
//!
//! The sidecar serves the newest of these values like plain values that other programs wrote: each counts as older than
//! every version of this project. The sidecar rewrites nothing. The next write of a key creates a version in the format
//! of this project.

use std::collections::HashMap;

use bytes::Bytes;
use prost::Message;

use super::{LatticeType, PlainValue};
use aft_core::Key;
use aft_wire::{KeyValuePair, TransactionRecord, TransactionStatus};

/// Common prefix of the names of all records.
pub const RECORDS: &str = "transactions/";

/// The newest version of each key, according to the records.
#[derive(Debug, Default)]
pub struct Newest(HashMap<String, Named>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Named {
    timestamp: i64,
    id: String,
}

/// The name of the record of a commit.
pub fn record_name(id: &str, timestamp: i64) -> String {
    format!("{RECORDS}{id}-{timestamp}")
}

/// Decodes the record of a commit. Any program may have written under such a name, so bytes that are no committed record
/// are ignored.
pub fn committed(stored: &[u8]) -> Option<TransactionRecord> {
    let record = TransactionRecord::decode(stored).ok();
    record.filter(|record| record.status() == TransactionStatus::Committed)
}

impl Newest {
    /// Adds the write set of a record, if it is one.
    pub fn note(&mut self, stored: &[u8]) {
        self.note_some(stored, |_| true);
    }

    /// Adds some keys of the write set of a record, if it is one.
    pub fn note_some(&mut self, stored: &[u8], is_wanted: impl Fn(&str) -> bool) {
        let Some(record) = committed(stored) else { return };
        let named = Named { timestamp: record.timestamp, id: record.id };
        for key in record.write_set.into_iter().filter(|key| is_wanted(key)) {
            let known = self.0.entry(key).or_insert_with(|| named.clone());
            if *known < named {
                *known = named.clone();
            }
        }
    }

    /// Whether no key has a version.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Number of keys with a version.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// The name of the newest version of a key.
    pub fn name_of(&self, key: &Key) -> Option<String> {
        let Named { timestamp, id } = self.0.get(key.as_str())?;
        Some(format!("data/{key}/{timestamp}/{id}"))
    }

    /// Decodes the newest value of a key from the bytes that are stored under [`Self::name_of`].
    pub fn value(&self, key: &Key, stored: Bytes) -> Option<PlainValue> {
        let named = self.0.get(key.as_str())?;
        let pair = pair_of(key, stored).filter(|pair| pair.tid == named.id)?;
        Some(plain_value(named.timestamp, pair.value))
    }

    /// Reads the newest committed value of a key. `get` returns the bytes that are stored under a name.
    pub async fn read<E, F>(
        &self,
        key: &Key,
        get: impl Fn(String) -> F,
    ) -> Result<Option<PlainValue>, E>
    where
        F: Future<Output = Result<Option<Bytes>, E>>,
    {
        let Some(name) = self.name_of(key) else { return Ok(None) };
        if let Some(value) = get(name).await?.and_then(|stored| self.value(key, stored)) {
            return Ok(Some(value));
        }
        let Some(pair) = get(key.to_string()).await?.and_then(|stored| pair_of(key, stored)) else {
            return Ok(None);
        };
        // Timestamps are those of the starts, so the last writer need not have the newest record.
        let record = get(record_name(&pair.tid, pair.timestamp)).await?;
        let has_committed = record.is_some_and(|stored| committed(&stored).is_some());
        Ok(has_committed.then(|| plain_value(pair.timestamp, pair.value)))
    }
}

fn pair_of(key: &Key, stored: Bytes) -> Option<KeyValuePair> {
    KeyValuePair::decode(stored).ok().filter(|pair| pair.key == key.as_str())
}

fn plain_value(timestamp: i64, value: Bytes) -> PlainValue {
    let timestamp = u64::try_from(timestamp).unwrap_or(0);
    PlainValue::foreign(timestamp, LatticeType::Lww, value)
}
