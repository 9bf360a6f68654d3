//! Reads the values of commits, and reads and writes plain values.

use std::collections::{BTreeMap, BTreeSet};

use aft_core::{Key, TransactionId, Version};
use aft_storage::outcome_object::ValueLocation;
use aft_storage::{PlainValue, StorageError, codec};
use bytes::Bytes;

use super::kv::KeyValue;
use super::objects::lww;
use super::pack::DecodedOutcome;
use super::{AnnaStore, names, original, plain, together};

impl<K: KeyValue> AnnaStore<K> {
    /// Reads the outcome object of an id from one replica.
    pub(super) async fn read_pack(
        &self,
        id: &TransactionId,
    ) -> Result<Option<DecodedOutcome>, StorageError> {
        let stored = lww(self.kv.get(&names::outcome(id)).await?)?;
        stored.map(|(_, bytes)| DecodedOutcome::decode(id, bytes)).transpose()
    }

    /// Reads the outcome object of the commit that wrote a version. One replica is usually enough, because a decided
    /// outcome does not change. But a replica may still have an earlier proposal that was not decided.
    pub(super) async fn read_pack_of(
        &self,
        version: &Version,
    ) -> Result<Option<DecodedOutcome>, StorageError> {
        let id = version.writer.transaction_id();
        let found = self.read_pack(&id).await?;
        if found.as_ref().is_none_or(|found| found.is_of(version)) {
            return Ok(found);
        }
        let newest = lww(self.kv.get_newest(&names::outcome(&id)).await?)?;
        newest.map(|(_, bytes)| DecodedOutcome::decode(&id, bytes)).transpose()
    }

    pub(super) async fn read_versions(
        &self,
        wanted: &[(Key, Version)],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let versions: BTreeSet<_> = wanted.iter().map(|(_, version)| version).collect();
        let found = together(versions.iter().map(|version| self.read_pack_of(version))).await?;
        let found: BTreeMap<_, _> = versions.into_iter().zip(found).collect();
        let values = wanted.iter().map(|(key, version)| {
            self.read_value(key, version, found.get(version).and_then(Option::as_ref))
        });
        together(values).await
    }

    async fn read_value(
        &self,
        key: &Key,
        version: &Version,
        found: Option<&DecodedOutcome>,
    ) -> Result<Option<Bytes>, StorageError> {
        let Some(found) = found.filter(|found| found.is_of(version)) else { return Ok(None) };
        match found.location(key) {
            ValueLocation::Inline(value) => Ok(Some(value)),
            ValueLocation::Missing => Ok(None),
            ValueLocation::OutOfLine(name) => {
                let stored = lww(self.kv.get(&name).await?)?;
                stored.map(|(_, stored)| codec::decode_version(key, version, stored)).transpose()
            }
        }
    }

    pub(super) async fn put_plain(
        &self,
        key: &Key,
        version: &Version,
        value: &Bytes,
    ) -> Result<(), StorageError> {
        if !self.options.publication.covers(key) {
            return Ok(());
        }
        let object = plain::published(self.options.publication.form, key, version, value);
        self.kv.put(key.as_str(), object).await
    }

    pub(super) async fn read_plain(&self, key: &Key) -> Result<Option<PlainValue>, StorageError> {
        if !plain::may_be_read(key) {
            return Ok(None);
        }
        if let Some(kept) = self.foreign.lock().kept(key) {
            return Ok(Some(kept));
        }
        let found = self.fetch_plain(key).await?;
        if let Some(plain) = &found {
            self.foreign.lock().found(key, plain, self.options.foreign_bytes_max);
        }
        Ok(found)
    }

    async fn fetch_plain(&self, key: &Key) -> Result<Option<PlainValue>, StorageError> {
        let Some(lattice) = self.kv.get(key.as_str()).await? else {
            return self.original.unpublished(&*self.kv, key).await;
        };
        match plain::found(key, lattice) {
            plain::PlainObject::Value(value) => Ok(Some(value)),
            plain::PlainObject::ByOriginal(timestamp, pair) => {
                original::published(&*self.kv, timestamp, pair).await
            }
        }
    }
}
