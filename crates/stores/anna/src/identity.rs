//! The store's [identity](StoreIdentity), in an object of its own.

use super::kv::KeyValue;
use super::names;
use super::objects::lww;
use aft_storage::{StorageError, StoreIdentity};
use aft_wire::lattice::Lattice;

/// The lowest bits of the timestamp come from the identity, and the others count the replacements. Replicas that got two
/// concurrent writes with the same timestamp could each keep another one.
const RANDOM_BITS: u32 = 24;

pub(super) async fn read(kv: &dyn KeyValue) -> Result<Option<StoreIdentity>, StorageError> {
    let stored = lww(kv.get_newest(names::IDENTITY).await?)?;
    Ok(stored.and_then(|(_, value)| StoreIdentity::decode(&value)))
}

pub(super) async fn replace(kv: &dyn KeyValue, new: StoreIdentity) -> Result<(), StorageError> {
    if kv.is_read_only() {
        return Err(StorageError::Refused("a replica of Anna does not respond".into()));
    }
    // A deleted object keeps its timestamp, and a write below it would change nothing.
    let old = match kv.get_newest(names::IDENTITY).await? {
        None => kv.get_or_deletion(names::IDENTITY).await?,
        found => found,
    };
    let old_timestamp = match old {
        Some(Lattice::Lww { timestamp, .. }) => timestamp,
        _ => 0,
    };
    let replacements = (old_timestamp >> RANDOM_BITS) + 1;
    let timestamp = replacements << RANDOM_BITS | (new.0.get() % (1 << RANDOM_BITS));
    kv.put_everywhere(names::IDENTITY, Lattice::Lww { timestamp, value: new.encode() }).await
}
