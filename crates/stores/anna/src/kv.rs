//! The operations that the backend needs from Anna: reading and writing one object.
//!
//! This is a trait, so that the simulator can replace Anna by a store of its own and inject faults.

use async_trait::async_trait;

use aft_storage::{StorageError, StoreMetric};
use aft_wire::lattice::Lattice;

/// A store of lattice values without conditional writes, listing or deletion.
#[async_trait]
pub trait KeyValue: Send + Sync + 'static {
    /// Reads a key that is written only once, or for which an older value is good enough. Returns `None` only if none
    /// of the replicas that answer has a value.
    ///
    /// # Errors
    /// [`StorageError::Unconfirmed`] if no replica answered.
    async fn get(&self, key: &str) -> Result<Option<Lattice>, StorageError>;

    /// Like [`get`](Self::get), but returns the empty value of a deleted key, with its timestamp.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    async fn get_or_deletion(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        self.get(key).await
    }

    /// Reads the newest value of a key that is written repeatedly: the merged values of all replicas that can be
    /// reached.
    ///
    /// # Errors
    /// [`StorageError::Unconfirmed`] if no replica answered.
    async fn get_newest(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        self.get(key).await
    }

    /// Like [`get_newest`](Self::get_newest), but also waits for the replicas that have been silent.
    ///
    /// # Errors
    /// [`StorageError::Unconfirmed`] if a replica did not answer.
    async fn get_from_all(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        self.get_newest(key).await
    }

    /// Merges a value into the stored value of a key.
    ///
    /// # Errors
    /// [`StorageError::Refused`] or [`StorageError::Unsuitable`] if the value was not written and never will be.
    /// [`StorageError::Unconfirmed`] if the value may have been written, or may still be written.
    async fn put(&self, key: &str, value: Lattice) -> Result<(), StorageError>;

    /// Like [`put`](Self::put), but every live replica must acknowledge the value. This is for objects that lead to
    /// later objects: the death of a single replica must not lose them.
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    async fn put_everywhere(&self, key: &str, value: Lattice) -> Result<(), StorageError> {
        self.put(key, value).await
    }

    /// Starts a write whose loss does no harm, and does not wait for it. The default loses each such write.
    fn put_detached(&self, _key: &str, _value: Lattice) {}

    /// Chooses the durability for a store with or without isolation levels. Call this before any operation on a commit.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    async fn choose_durability(&self, _has_levels: bool) -> Result<(), StorageError> {
        Ok(())
    }

    /// Stores the number of replicas, so that later processes need the same quorum. Warns if the durability is too weak for them.
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    async fn record_replicas(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Whether a reader must write a commit back to a quorum before it reports the commit.
    fn needs_write_back(&self) -> bool {
        false
    }

    /// Whether writes wait because fewer than a majority of their replicas can be reached.
    fn lacks_majority(&self) -> bool {
        false
    }

    /// Whether the store cannot confirm writes because a replica is dead. Reads still work without this replica.
    fn is_read_only(&self) -> bool {
        false
    }

    /// Number of storage threads that do not answer, and that reads do without.
    fn silent_threads(&self) -> u64 {
        0
    }

    /// How often the routing tier has answered that it knows no storage node.
    fn empty_routings(&self) -> u64 {
        0
    }

    /// Announces that a key will be used soon. The implementation may look up in advance what it needs for the key.
    fn warm_up(&self, _key: &str) {}

    /// Like [`warm_up`](Self::warm_up), but asks only the routing tier.
    fn look_up(&self, _key: &str) {}

    /// Takes the updates that Anna sends for the keys that this machine reports as cached.
    fn take_updates(&self) {}

    /// Numbers about the connection, for operators.
    fn metrics(&self) -> Vec<StoreMetric> {
        Vec::new()
    }
}
