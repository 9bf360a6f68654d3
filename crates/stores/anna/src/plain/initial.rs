//! Keeps the value that another program has left under a key when a sidecar first publishes that key.
//!
//! A transaction that must not see the key's first commit reads this copy, and takes the key for missing if there is none. So each
//! process reads a plain key before it first overwrites it, and the copy is durable before the publication is sent. A tombstone
//! lets the sweep delete the copy, because only transactions that ran at the commit can need it.

use std::collections::HashSet;

use futures_util::future::try_join;
use xxhash_rust::xxh3::xxh3_64;

use crate::garbage::tombstones;
use crate::plain::overwritten::may_have_been_foreign;
use crate::plain::{self, PlainObject};
use crate::{AnnaStore, latest_versions, names};
use aft_core::{Key, Timestamp};
use aft_storage::{InitialValue, Overwritten, StorageError};
use aft_wire::lattice::Lattice;

/// Most keys that are remembered as published. Afterwards, each key is read once more before its next publication.
const PUBLISHED_KEYS_MAX: usize = 1 << 18;

/// The hashes of the keys whose foreign value, if they had one, is copied and overwritten.
#[derive(Default)]
pub(crate) struct PublishedKeys(HashSet<u64>);

impl PublishedKeys {
    fn has(&self, key: &Key) -> bool {
        self.0.contains(&xxh3_64(key.as_str().as_bytes()))
    }

    fn note(&mut self, key: &Key) {
        if self.0.len() >= PUBLISHED_KEYS_MAX {
            self.0.clear();
        }
        self.0.insert(xxh3_64(key.as_str().as_bytes()));
    }
}

/// Which replicas must acknowledge a publication.
#[derive(Clone, Copy)]
pub(crate) enum Reach {
    /// As many as the durability asks for.
    Durable,
    /// All that are alive, because a caller is about to read any one of them.
    Everywhere,
}

impl AnnaStore {
    /// Writes a published value or an empty one under a plain key. `object` has the timestamp `at`.
    pub(crate) async fn overwrite_plain(
        &self,
        key: &Key,
        at: Timestamp,
        object: Lattice,
        reach: Reach,
    ) -> Result<(), StorageError> {
        let may_overwrite = may_have_been_foreign(key) && !self.published_keys.lock().has(key);
        let is_settled = may_overwrite && self.copy_foreign(key, at).await?;
        match reach {
            Reach::Durable => self.kv.put(key.as_str(), object).await?,
            Reach::Everywhere => self.kv.put_everywhere(key.as_str(), object).await?,
        }
        if is_settled {
            self.published_keys.lock().note(key);
        }
        Ok(())
    }

    /// Copies the foreign value that a write with the timestamp `at` would overwrite. Returns `false` if the key has a foreign value
    /// that outranks this write, so that a later write must look again.
    async fn copy_foreign(&self, key: &Key, at: Timestamp) -> Result<bool, StorageError> {
        // No publication can change a value of another lattice type.
        let Some(object @ Lattice::Lww { timestamp, .. }) = self.kv.get(key.as_str()).await? else {
            return Ok(true);
        };
        if matches!(plain::found(key, object.clone()), PlainObject::Value(found) if found.published)
        {
            return Ok(true);
        }
        if timestamp > at.0 {
            return Ok(false);
        }
        let name = names::initial_value(key);
        self.tombstones().note([tombstones::of_copy(name.clone(), at)]);
        self.kv.put_everywhere(&name, object).await?;
        Ok(true)
    }

    /// Reads what a key held before its first commit.
    pub(crate) async fn initial_value(&self, key: &Key) -> Result<InitialValue, StorageError> {
        let name = names::initial_value(key);
        let (copy, head) =
            try_join(self.kv.get_or_deletion(&name), latest_versions::get(&*self.kv, key)).await?;
        // After a loss of data, a missing object proves nothing.
        let is_intact = !self.may_lack_objects();
        let overwritten = match copy {
            None if is_intact => Overwritten::Nothing,
            None => Overwritten::Unknown,
            Some(Lattice::Lww { value, .. }) if value.is_empty() => Overwritten::Unknown,
            Some(copy) => {
                let value = self.decode_plain(key, copy).await?;
                value.map_or(Overwritten::Nothing, Overwritten::Value)
            }
        };
        // A node writes the latest version of a key before it deletes or evicts any version of that key.
        Ok(InitialValue { overwritten, is_all_logged: is_intact && head.is_none() })
    }
}
