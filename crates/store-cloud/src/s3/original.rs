//! Reads the objects that an original AFT left in the bucket.
//!
//! The original AFT stored each version as an object `data/<key>/<timestamp>/<id>` (a `KeyValuePair`), and each
//! commit as `transactions/<id>-<timestamp>` (a `TransactionRecord`). A version counts only if its commit record
//! exists.
//!
//! The store serves the newest of these values as plain values, which are older than every version of this project.
//! The store does not change the old objects. When a key is written again, it gets a version of this project.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use prost::Message;
use tokio::sync::OnceCell;

use super::service::Bucket;
use aft_core::Key;
use aft_storage::runtime::TokioRuntime;
use aft_storage::{LatticeType, PlainValue, StorageError};
use aft_store_objects::{ObjectReader, PlainSource};
use aft_wire::{KeyValuePair, TransactionRecord, TransactionStatus};

const RECORDS: &str = "transactions/";
/// Number of objects that are read at the same time.
const PARALLEL_MAX: usize = 64;

/// The objects of the original AFT. The newest version of each key is looked up on first use, and then kept.
#[derive(Debug)]
pub(super) struct Original {
    bucket: ObjectReader,
    newest: OnceCell<HashMap<String, Named>>,
}

/// A version that the original AFT wrote.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Named {
    timestamp: i64,
    id: String,
}

impl Original {
    /// `bucket` must be the whole bucket, without the prefix of this store.
    pub fn new(bucket: Arc<Bucket>) -> Self {
        let bucket = ObjectReader::new(bucket, Arc::new(TokioRuntime));
        Self { bucket, newest: OnceCell::new() }
    }

    async fn value(
        &self,
        key: &str,
        named: Option<&Named>,
    ) -> Result<Option<PlainValue>, StorageError> {
        let Some(named) = named else { return Ok(None) };
        let name = format!("data/{key}/{}/{}", named.timestamp, named.id);
        let pair: Option<KeyValuePair> = match self.read(&name).await {
            // The S3 client cannot request an object of this name.
            Err(StorageError::Unsuitable(_)) => None,
            found => found?,
        };
        let pair = pair.filter(|pair| pair.key == key && pair.tid == named.id);
        Ok(pair.map(|pair| {
            let timestamp = u64::try_from(named.timestamp).unwrap_or(0);
            PlainValue { timestamp, value: pair.value, lattice: LatticeType::Lww, published: false }
        }))
    }

    /// Reads and decodes a message. Any program may have written an object under this name, so an object that cannot
    /// be decoded counts as missing.
    async fn read<M: Message + Default>(&self, name: &str) -> Result<Option<M>, StorageError> {
        Ok(self.bucket.get(name).await?.and_then(|stored| M::decode(stored).ok()))
    }

    async fn read_records(&self) -> Result<HashMap<String, Named>, StorageError> {
        let mut newest = HashMap::new();
        let mut behind: Option<String> = None;
        loop {
            let (names, next) = self.bucket.list(RECORDS, behind).await?;
            let reads: Vec<_> = names.iter().map(|name| self.read(name)).collect();
            let records: Vec<Option<TransactionRecord>> =
                stream::iter(reads).buffer_unordered(PARALLEL_MAX).try_collect().await?;
            records.into_iter().flatten().for_each(|record| note(&mut newest, record));
            behind = next;
            if behind.is_none() {
                break;
            }
        }
        tracing::info!(
            event = "store.original_data_found",
            keys = newest.len(),
            "found keys of the original AFT"
        );
        Ok(newest)
    }
}

#[async_trait]
impl PlainSource for Original {
    async fn values(&self, keys: &[Key]) -> Result<Vec<Option<PlainValue>>, StorageError> {
        let newest = self.newest.get_or_try_init(|| self.read_records()).await?;
        let values = keys.iter().map(|key| self.value(key.as_str(), newest.get(key.as_str())));
        stream::iter(values.collect::<Vec<_>>()).buffered(PARALLEL_MAX).try_collect().await
    }
}

/// Notes the versions of a commit record that are newer than the known ones.
fn note(newest: &mut HashMap<String, Named>, record: TransactionRecord) {
    if record.status() != TransactionStatus::Committed {
        return;
    }
    let named = Named { timestamp: record.timestamp, id: record.id };
    for key in record.write_set {
        let known = newest.entry(key).or_insert_with(|| named.clone());
        if *known < named {
            *known = named.clone();
        }
    }
}
