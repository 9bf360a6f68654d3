//! Reads the data that the original AFT left in Anna.
//!
//! The original AFT stored the newest value of a key under the plain key, as a `KeyValuePair` with the constant
//! last-writer-wins timestamp 10. It wrote this value before the commit record. So a value is valid only if its record
//! exists.
//!
//! Keys that contain "funcs" are an exception: their values are stored under a name that contains the version. The
//! records lead to these names, and one set names all records.
//!
//! The sidecar serves these values like plain values that other programs wrote (see [`aft_storage::original`]).

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::sync::OnceCell;

use crate::kv::KeyValue;
use crate::objects::{lww, string_set};
use crate::together;
use aft_core::Key;
use aft_storage::original::{self, Newest};
use aft_storage::{LatticeType, PlainValue, StorageError};
use aft_wire::KeyValuePair;

/// The set with the names of all records.
pub(crate) const TRANSACTIONS: &str = "Transactions";
/// Keys that contain this text have no plain value.
const UNPUBLISHED: &str = "funcs";

/// The newest versions of the keys without a plain value. They are read when they are first needed.
#[derive(Default)]
pub(crate) struct Original {
    versions: OnceCell<Newest>,
}

impl Original {
    /// Returns the value of a key without a plain value, if there is one.
    pub(crate) async fn unpublished(
        &self,
        kv: &dyn KeyValue,
        key: &Key,
    ) -> Result<Option<PlainValue>, StorageError> {
        if !key.as_str().contains(UNPUBLISHED) {
            return Ok(None);
        }
        let versions = self.versions.get_or_try_init(|| read_records(kv)).await?;
        let get =
            |name: String| async move { Ok(lww(kv.get(&name).await?)?.map(|(_, stored)| stored)) };
        versions.read(key, get).await
    }
}

/// Whether the original AFT stored this pair.
pub(crate) fn is_by_original(pair: &KeyValuePair, key: &Key) -> bool {
    pair.mark == 0 && pair.key == key.as_str() && !pair.tid.is_empty() && pair.timestamp > 0
}

/// Returns a plain value that the original AFT stored, if its transaction committed.
pub(crate) async fn published(
    kv: &dyn KeyValue,
    timestamp: u64,
    pair: KeyValuePair,
) -> Result<Option<PlainValue>, StorageError> {
    let record = lww(kv.get(&original::record_name(&pair.tid, pair.timestamp)).await?)?;
    let has_committed = record.is_some_and(|(_, stored)| original::committed(&stored).is_some());
    Ok(has_committed.then(|| PlainValue::foreign(timestamp, LatticeType::Lww, pair.value)))
}

/// Reads the newest version of each key that has no plain value.
async fn read_records(kv: &dyn KeyValue) -> Result<Newest, StorageError> {
    Ok(newest_unpublished(&records(kv).await?))
}

async fn records(kv: &dyn KeyValue) -> Result<Vec<Bytes>, StorageError> {
    let names = string_set(kv.get(TRANSACTIONS).await?).unwrap_or_default();
    let records = together(names.iter().map(async |name| lww(kv.get(name).await?))).await?;
    Ok(records.into_iter().flatten().map(|(_, stored)| stored).collect())
}

fn newest_unpublished(records: &[Bytes]) -> Newest {
    let mut newest = Newest::default();
    for stored in records {
        newest.note_some(stored, |key| key.contains(UNPUBLISHED));
    }
    newest
}

/// Reads all records, and returns the names under which the newest values of their keys may be.
pub(crate) async fn names_of_values(kv: &dyn KeyValue) -> Result<BTreeSet<String>, StorageError> {
    let records = records(kv).await?;
    let committed = records.iter().filter_map(|stored| original::committed(stored));
    let keys =
        committed.flat_map(|record| record.write_set).filter_map(|key| Key::parse(&key).ok());
    let newest = newest_unpublished(&records);
    Ok(keys.map(|key| newest.name_of(&key).unwrap_or_else(|| key.as_str().to_owned())).collect())
}
