//! What the claims need of a store.

use std::sync::Arc;

use async_trait::async_trait;

use super::KeyClaims;
use crate::StorageError;
use aft_core::{Commit, Key, Outcome, TransactionId, Version};

/// The claims on a key as they were read.
#[derive(Debug, Clone)]
pub struct StoredClaims<Tag> {
    /// The claims. The store may have added a version that it knows to be committed.
    pub claims: KeyClaims,
    /// Identifies the stored state. `None` if nothing is stored for the key.
    pub tag: Option<Tag>,
}

/// What became of a claimed version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// The version is committed, or may be.
    Committed,
    /// The transaction id has another outcome.
    Lost,
    /// The transaction id has no outcome.
    Undecided,
}

/// A store that keeps the claims on each key, and replaces them only in the state that was read.
#[async_trait]
pub trait ClaimStore: Sync {
    /// Identifies one state of the claims on a key.
    type Tag: Clone + Send + Sync;

    /// Reads the claims on keys, in the order of the keys.
    async fn read_claims(
        &self,
        keys: &[&Key],
    ) -> Result<Vec<StoredClaims<Self::Tag>>, StorageError>;

    /// Stores claims if the stored state is still that of `tag`. Otherwise returns the claims as they are now.
    async fn replace_claims(
        &self,
        key: &Key,
        claims: &KeyClaims,
        tag: Option<Self::Tag>,
    ) -> Result<Option<StoredClaims<Self::Tag>>, StorageError>;

    /// Whether a failover can take what a read has shown. Then a claim that is found is stored again, so that the write waits
    /// for the replicas. And the outcome of a version that was read is looked up, even if the claims call it committed.
    fn may_lose_writes(&self) -> bool {
        false
    }

    /// As [`Storage::failovers`](crate::Storage::failovers), if a failover can take claims and leave their commit possible.
    #[doc(hidden)]
    fn failovers_of_claims(&self) -> u64 {
        0
    }

    /// Makes ABORTED the outcome of a commit's id, unless that id has an outcome or may have had one. Returns the outcome.
    #[doc(hidden)]
    async fn give_up(&self, version: &Version) -> Result<Outcome, StorageError> {
        Err(StorageError::Unconfirmed(format!("{} has lost its claims", version.writer)))
    }

    /// Whether a read of claims makes the replacements fail that rest on earlier reads, and a failed replacement may still show.
    #[doc(hidden)]
    fn reads_preempt(&self) -> bool {
        false
    }

    /// Whether the commit raises floors while it claims its keys. That saves trips, but must end after a stale timestamp.
    #[doc(hidden)]
    fn raises_floors_at_once(&self) -> bool {
        false
    }

    /// Whether a commit that has failed tries to remove its claim on a key.
    #[doc(hidden)]
    fn needs_release(&self, _key: &Key) -> bool {
        true
    }

    /// Tells what became of claimed versions, in their order.
    async fn fates(&self, claims: &[Version]) -> Result<Vec<Fate>, StorageError>;

    /// As [`Storage::outcome`](crate::Storage::outcome).
    async fn outcome_of(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError>;

    /// As [`Storage::settle_aborted`](crate::Storage::settle_aborted).
    async fn abort(&self, id: &TransactionId) -> Result<(), StorageError>;

    /// Whether the store has this version of a key.
    async fn has_value(&self, key: &Key, version: &Version) -> Result<bool, StorageError>;

    /// As [`Storage::latest_versions`](crate::Storage::latest_versions), for one key.
    async fn latest_commit(&self, key: &Key) -> Result<Option<Arc<Commit>>, StorageError>;
}
