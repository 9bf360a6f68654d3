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

/// The format of a store without isolation levels.
const WITHOUT_CLAIMS: u64 = 2;
/// The format of a store in which each commit claims its keys.
const WITH_CLAIMS: u64 = 3;

/// Refuses a store of a newer format.
///
/// # Errors
/// [`StorageError::Newer`] if a newer version of aft wrote the store. Other errors if Anna does not answer.
pub async fn check_format(kv: &dyn KeyValue) -> Result<(), StorageError> {
    read_format(kv).await.map(drop)
}

/// Like [`check_format`], and returns whether the store has isolation levels.
pub(super) async fn has_claims(kv: &dyn KeyValue) -> Result<bool, StorageError> {
    Ok(read_format(kv).await? == WITH_CLAIMS)
}

async fn read_format(kv: &dyn KeyValue) -> Result<u64, StorageError> {
    let found = read_max(kv, names::FORMAT).await?;
    refuse_newer(found, WITH_CLAIMS, || "Anna".to_owned())?;
    Ok(found)
}

/// Why a process that claims no keys must not write.
pub(super) const NEEDS_CLAIMS: &str = "this store in Anna has isolation levels, which a process without --anna-isolation would ignore; \
                                       start it with that option";

impl AnnaStore {
    /// Checks the store's format before the first read of the logs, because [`AnnaStore::open_to_read`] does not ask Anna.
    pub(super) async fn ensure_readable(&self) -> Result<(), StorageError> {
        if !self.is_readable.load(Ordering::Relaxed) {
            check_format(&*self.kv).await?;
            self.is_readable.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn own_format(&self) -> u64 {
        if self.isolation.is_some() { WITH_CLAIMS } else { WITHOUT_CLAIMS }
    }

    pub(super) async fn store_format(&self) -> Result<(), StorageError> {
        write_max(&*self.kv, names::FORMAT, self.own_format()).await
    }

    /// Writes the number again if Anna has lost it. Stops this incarnation's commits if the store has got claims meanwhile.
    pub(super) async fn keep_format(&self) -> Result<(), StorageError> {
        let found = read_format(&*self.kv).await?;
        if found > self.own_format() {
            self.ignores_claims.store(true, Ordering::Relaxed);
            return Err(StorageError::Unsuitable(NEEDS_CLAIMS.into()));
        }
        if found < self.own_format() { self.store_format().await } else { Ok(()) }
    }
}
