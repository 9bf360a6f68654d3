//! The number of the store's format, in an object of its own.
//!
//! Each sidecar writes its number when it registers its log, and the greatest number stays. A store without the object
//! has the format 1.

use std::sync::atomic::Ordering;

use super::kv::KeyValue;
use super::objects::{read_max, string_set, write_max};
use super::{AnnaOptions, AnnaStore, isolation, names};
use aft_anna::FORMAT_OF_SCHEDULER;
use aft_core::refuse_newer;
use aft_storage::StorageError;

/// The format of a store without isolation levels.
const WITHOUT_CLAIMS: u64 = 2;
/// The format of a store in which each commit claims its keys.
const WITH_CLAIMS: u64 = 3;

/// What a process that could claim its keys does with a store that sidecars have used without isolation levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WithoutLevels {
    /// Gives the store the levels.
    Switch,
    /// Uses the store as it is.
    Keep,
    /// Does not open the store, because the operator has not chosen between the other two.
    Refuse,
}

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
    if found == FORMAT_OF_SCHEDULER {
        return Err(StorageError::Unsuitable(IS_SCHEDULER.into()));
    }
    refuse_newer(found, WITH_CLAIMS, || "Anna".to_owned())?;
    Ok(found)
}

/// Why a process that claims no keys must not write.
pub(super) const NEEDS_CLAIMS: &str = "this store in Anna has isolation levels, which this process would ignore; start it \
                                       with --anna-isolation, and not with --anna-isolation=false";
const IS_SCHEDULER: &str = "the address of Anna's routing tier belongs to a scheduler of aft, which only answers Anna's \
    protocol for Cloudburst's clients. Nothing was changed. Pass the address of Anna itself";
const NEEDS_CHOICE: &str = "this store in Anna has no isolation levels, so concurrent updates of one key can be lost. \
    Nothing was changed. To add the levels permanently, stop all sidecars and start them with --anna-isolation. To keep \
    the store as it is, with read-atomic transactions only, pass --anna-isolation=false";
/// A process that only reads checks the format again after this many log scans, because the store may get isolation levels.
const SCANS_PER_CHECK: u64 = 16;

/// Decides whether a process claims its keys, and leaves [`AnnaOptions::isolation`] set only if it does.
pub(super) async fn follow_store(
    kv: &dyn KeyValue,
    options: &mut AnnaOptions,
) -> Result<(), StorageError> {
    let relies_on_record =
        options.isolation.is_none() || options.without_levels != WithoutLevels::Switch;
    let has_claims = has_claims(kv).await? || relies_on_record && quorum_has_claims(kv).await?;
    if has_claims && options.isolation.is_none() {
        return Err(StorageError::Unsuitable(NEEDS_CLAIMS.into()));
    }
    // Only a new store gets the levels unasked, because the switch is permanent and needs all sidecars stopped.
    let may_lack_claims = options.isolation.is_some() && relies_on_record && !has_claims;
    if may_lack_claims && was_used_without_claims(kv).await? {
        if options.without_levels == WithoutLevels::Refuse {
            return Err(StorageError::Unsuitable(NEEDS_CHOICE.into()));
        }
        options.isolation = None;
    }
    kv.choose_durability(options.isolation.is_some()).await
}

/// Whether a sidecar without claims has opened the store, and no switch has begun since.
async fn was_used_without_claims(kv: &dyn KeyValue) -> Result<bool, StorageError> {
    // A sidecar stores its format before it registers. In this order of the reads, a sidecar that starts on a new store
    // at the same moment is therefore never taken for one of the format 1, which stores no number.
    let has_logs = !string_set(kv.get_newest(names::NODES).await?)?.is_empty();
    Ok(match read_format(kv).await? {
        WITH_CLAIMS => false,
        0 => has_logs,
        _ => true,
    })
}

/// Asks again if the durability has a quorum. The first read may have reached only a replica that has missed the switch.
async fn quorum_has_claims(kv: &dyn KeyValue) -> Result<bool, StorageError> {
    kv.choose_durability(false).await?;
    Ok(kv.needs_write_back() && has_claims(kv).await?)
}

/// Checks whether [`AnnaStore::open`] would accept these options, and changes nothing.
///
/// # Errors
/// As for [`AnnaStore::open`].
pub async fn check_options(
    kv: &dyn KeyValue,
    mut options: AnnaOptions,
) -> Result<(), StorageError> {
    follow_store(kv, &mut options).await?;
    match &options.isolation {
        Some(runtime) => isolation::check_switch(kv, &**runtime).await,
        None => Ok(()),
    }
}

impl AnnaStore {
    /// Checks the store's format and chooses the durability before the first read of the logs, because
    /// [`AnnaStore::open_to_read`] does not ask Anna.
    pub(super) async fn ensure_readable(&self) -> Result<(), StorageError> {
        let scans = self.followed.load(Ordering::Relaxed);
        let is_due = self.duties.is_none() && (scans + 1).is_multiple_of(SCANS_PER_CHECK);
        if is_due || !self.is_readable.load(Ordering::Relaxed) {
            self.kv.choose_durability(has_claims(&*self.kv).await?).await?;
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
