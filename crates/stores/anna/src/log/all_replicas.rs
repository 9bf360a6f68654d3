//! Reads for the steps that give a bucket up because it is missing.
//!
//! The usual read does without a silent replica. If the other replica has restarted empty, a bucket then only seems to be missing.
//! A step that acted on that would turn a short silence into a loss.

use std::sync::Arc;

use async_trait::async_trait;

use crate::AnnaStore;
use crate::kv::KeyValue;
use crate::log::Log;
use crate::log::read::{self, ReadBucket};
use aft_storage::StorageError;
use aft_wire::lattice::Lattice;

/// A store whose reads fail unless each replica answers.
pub(crate) struct AllReplicas(Arc<dyn KeyValue>);

#[async_trait]
impl KeyValue for AllReplicas {
    async fn get(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        self.0.get_from_all(key).await
    }

    async fn put(&self, key: &str, value: Lattice) -> Result<(), StorageError> {
        self.0.put_everywhere(key, value).await
    }
}

impl AnnaStore {
    pub(crate) fn all_replicas(&self) -> AllReplicas {
        AllReplicas(self.kv.clone())
    }

    /// Reads a bucket of this incarnation's log. Only `None` needs all replicas, so compaction goes on beside a dead one.
    pub(crate) async fn own_bucket(
        &self,
        log: &Log,
        number: u64,
    ) -> Result<Option<ReadBucket>, StorageError> {
        let chain = log.chain.view();
        match read::bucket(&*self.kv, &chain, number).await? {
            None => read::bucket(&self.all_replicas(), &chain, number).await,
            found => Ok(found),
        }
    }
}
