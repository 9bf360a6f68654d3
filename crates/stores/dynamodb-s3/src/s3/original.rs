//! Reads the objects that an original AFT left in the bucket: see [`aft_storage::original`].

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::sync::OnceCell;

use super::service::Bucket;
use aft_core::Key;
use aft_storage::original::{Newest, RECORDS};
use aft_storage::runtime::TokioRuntime;
use aft_storage::{PlainValue, StorageError};
use aft_store_objects::{ObjectReader, PlainSource};

/// Number of objects that are read at the same time.
const PARALLEL_MAX: usize = 64;

/// The objects of the original AFT. The newest version of each key is looked up on first use, and then kept.
#[derive(Debug)]
pub(super) struct Original {
    bucket: ObjectReader,
    newest: OnceCell<Newest>,
}

impl Original {
    /// `bucket` must be the whole bucket, without the prefix of this store.
    pub fn new(bucket: Arc<Bucket>) -> Self {
        let bucket = ObjectReader::new(bucket, Arc::new(TokioRuntime));
        Self { bucket, newest: OnceCell::new() }
    }

    async fn read(&self, name: String) -> Result<Option<Bytes>, StorageError> {
        match self.bucket.get(&name).await {
            // The S3 client cannot request an object of this name.
            Err(StorageError::Unsuitable(_)) => Ok(None),
            found => found,
        }
    }

    async fn read_records(&self) -> Result<Newest, StorageError> {
        let mut newest = Newest::default();
        let mut behind: Option<String> = None;
        loop {
            let (names, next) = self.bucket.list(RECORDS, behind).await?;
            let reads: Vec<_> = names.iter().map(|name| self.bucket.get(name)).collect();
            let records: Vec<Option<Bytes>> =
                stream::iter(reads).buffer_unordered(PARALLEL_MAX).try_collect().await?;
            records.iter().flatten().for_each(|stored| newest.note(stored));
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
        let values = keys.iter().map(|key| newest.read(key, |name| self.read(name)));
        stream::iter(values.collect::<Vec<_>>()).buffered(PARALLEL_MAX).try_collect().await
    }
}
