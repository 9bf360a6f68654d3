//! The number of the store's format, in an object of its own.
//!
//! Each sidecar writes its number when it registers its log, and the greatest number stays. A store without the object
//! has the format 1.

use std::sync::atomic::Ordering;

use super::kv::KeyValue;
use super::objects::{read_max, write_max};
use super::{AnnaStore, names};
use aft_core::refuse_newer;
use aft_storage::StorageError;

/// Number of the format that this store writes and reads.
const FORMAT: u64 = 2;

/// Refuses a store of a newer format.
///
/// # Errors
/// [`StorageError::Newer`] if a newer version of aft wrote the store. Other errors if Anna does not answer.
pub async fn check_format(kv: &impl KeyValue) -> Result<(), StorageError> {
    let found = read_max(kv, names::FORMAT).await?;
    Ok(refuse_newer(found, FORMAT, || "Anna".to_owned())?)
}

impl<K: KeyValue> AnnaStore<K> {
    /// Checks the store's format before the first read of the logs, because [`AnnaStore::open_to_read`] does not ask Anna.
    pub(super) async fn ensure_readable(&self) -> Result<(), StorageError> {
        if !self.is_readable.load(Ordering::Relaxed) {
            check_format(&*self.kv).await?;
            self.is_readable.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

pub(super) async fn store_format(kv: &impl KeyValue) -> Result<(), StorageError> {
    write_max(kv, names::FORMAT, FORMAT).await
}
