//! Reads the values of commits, and reads and writes plain values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aft_core::{Key, Timestamp, TransactionId, Version};
use aft_storage::outcome_object::ValueLocation;
use aft_storage::{PlainValue, StorageError, codec};
use aft_wire::lattice::Lattice;
use bytes::Bytes;
use futures_util::future::try_join;

use crate::objects::lww;
use crate::outcomes::catalog::Search;
use crate::outcomes::pack::DecodedOutcome;
use crate::{
    AnnaStore, losses::salvage, names, outcomes::recent_outcomes, plain, plain::original, together,
};

impl AnnaStore {
    /// Reads the outcome object of an id from one replica.
    pub(crate) async fn read_pack(
        &self,
        id: &TransactionId,
    ) -> Result<Option<DecodedOutcome>, StorageError> {
        let stored = lww(self.kv.get(&names::outcome(id)).await?)?;
        stored.map(|(_, bytes)| DecodedOutcome::decode(id, bytes)).transpose()
    }

    /// Reads the outcomes of the commits that wrote these versions, from logs or from their own objects.
    pub(crate) async fn read_packs(
        &self,
        versions: BTreeSet<&Version>,
    ) -> Result<BTreeMap<Version, DecodedOutcome>, StorageError> {
        let (catalog, kv) = (&self.proposer.catalog, &*self.kv);
        let mut found = BTreeMap::new();
        let mut may_be_held = Vec::new();
        let mut apart = Vec::new();
        for version in versions {
            let id = version.writer.transaction_id();
            if let Some(outcome) = self.log().held_in_memory(&version.writer) {
                found.insert(version.clone(), DecodedOutcome::decode(&id, outcome)?);
                continue;
            }
            let is_fast = self.may_be_held(&version.writer);
            if !is_fast || catalog.has_seen(&id, false) && !catalog.has_seen(&id, true) {
                apart.push(version);
            }
            if is_fast {
                may_be_held.push(version);
            }
        }
        self.read_own_objects(&apart, &mut found).await?;
        may_be_held.retain(|version| !found.contains_key(*version));
        let mut search = Search::of(may_be_held.iter().map(|one| one.writer.transaction_id()));
        catalog.look(kv, &mut search).await?;
        // The end of this incarnation's log is in memory.
        catalog.look_at_ends(kv, &mut search, Some(&self.log().name)).await?;
        catalog.look_everywhere(kv, &mut search).await?;
        let mut left = Vec::new();
        for version in may_be_held {
            let id = version.writer.transaction_id();
            let held =
                search.get(&id).map(|held| DecodedOutcome::decode(&id, held.outcome.clone()));
            // The entry may be that of another attempt, which has lost.
            match held.transpose()?.filter(|held| held.is_of(version)) {
                Some(held) => drop(found.insert(version.clone(), held)),
                None => left.push(version),
            }
        }
        self.read_own_objects(&left, &mut found).await?;
        Ok(found)
    }

    /// Like [`Self::read_packs`], but an outcome may be a recent copy, from before a collection.
    pub(crate) async fn recall_packs(
        &self,
        mut versions: BTreeSet<&Version>,
    ) -> Result<BTreeMap<Version, Arc<DecodedOutcome>>, StorageError> {
        let mut found = BTreeMap::new();
        for version in &versions {
            let copy = self.recent_outcomes.lock().get(version);
            found.extend(copy.map(|copy| ((*version).clone(), copy)));
        }
        versions.retain(|version| !found.contains_key(*version));
        for (version, outcome) in self.read_packs(versions).await? {
            self.recent_outcomes.lock().keep(&version, &outcome);
            found.insert(version, Arc::new(outcome));
        }
        Ok(found)
    }

    async fn read_own_objects(
        &self,
        versions: &[&Version],
        found: &mut BTreeMap<Version, DecodedOutcome>,
    ) -> Result<(), StorageError> {
        let mut reads = Vec::new();
        for version in versions {
            reads.push(self.read_pack_of(version));
        }
        for (version, pack) in versions.iter().zip(together(reads).await?) {
            found.extend(pack.map(|pack| ((*version).clone(), pack)));
        }
        Ok(())
    }

    /// Reads the outcome object of the commit that wrote a version. One replica is usually enough, because a decided
    /// outcome does not change. But a replica may still have an earlier proposal that was not decided.
    async fn read_pack_of(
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

    /// Like [`Self::read_versions`], but fails for a value that no retry can bring.
    pub(crate) async fn read_unless_lost(
        &self,
        wanted: &[(Key, Version)],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let values = self.read_versions(wanted).await?;
        let mut checks = Vec::new();
        for ((key, version), _) in wanted.iter().zip(&values).filter(|(_, value)| value.is_none()) {
            checks.push(async move {
                match self.is_lost(key, version).await? {
                    true => Err(StorageError::Lost(key.clone())),
                    false => Ok(()),
                }
            });
        }
        together(checks).await?;
        Ok(values)
    }

    pub(crate) async fn read_versions(
        &self,
        wanted: &[(Key, Version)],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let versions: BTreeSet<_> = wanted.iter().map(|(_, version)| version).collect();
        let stored =
            versions.into_iter().filter(|version| !salvage::is_stand_in(version)).collect();
        let checks = wanted.iter().map(|(key, version)| self.is_superseded_by_lost(key, version));
        let (found, withheld) = try_join(self.recall_packs(stored), together(checks)).await?;
        let values = wanted.iter().zip(withheld).map(|((key, version), is_withheld)| {
            self.read_or_salvage(key, version, found.get(version).map(Arc::as_ref), is_withheld)
        });
        together(values).await
    }

    async fn read_or_salvage(
        &self,
        key: &Key,
        version: &Version,
        found: Option<&DecodedOutcome>,
        is_withheld: bool,
    ) -> Result<Option<Bytes>, StorageError> {
        if is_withheld {
            return Ok(None);
        }
        let value = self.read_value(key, version, found).await?;
        // A collection leaves an outcome that no longer names the value.
        let is_named =
            |found: &DecodedOutcome| matches!(found.location(key), ValueLocation::OutOfLine(_));
        let may_be_old = |found| recent_outcomes::is_worth_keeping(found) && is_named(found);
        let current;
        let found = if value.is_none() && found.is_some_and(may_be_old) {
            self.recent_outcomes.lock().forget(version);
            current = self.recall_packs([version].into()).await?.remove(version);
            current.as_deref()
        } else {
            found
        };
        let is_lost = value.is_none() && found.is_none_or(is_named);
        // A check or an export must report the loss.
        if !is_lost || self.duties.is_none() || self.was_deleted_at_expiry(key, found).await? {
            return Ok(value);
        }
        self.losses.suspect();
        self.salvage_version(key, version).await
    }

    /// Whether a sweep has deleted the large value of a version that has expired. Unlike a loss, a deletion leaves an empty object.
    pub(crate) async fn was_deleted_at_expiry(
        &self,
        key: &Key,
        found: Option<&DecodedOutcome>,
    ) -> Result<bool, StorageError> {
        let written = found.and_then(|found| found.commit()?.written(key));
        let expires = written.is_some_and(|written| written.expires != Timestamp::NEVER);
        match found.map(|found| found.location(key)) {
            Some(ValueLocation::OutOfLine(name)) if expires => {
                Ok(self.kv.get_or_deletion(&name).await?.is_some())
            }
            _ => Ok(false),
        }
    }

    pub(crate) async fn read_value(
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

    pub(crate) async fn put_plain(
        &self,
        key: &Key,
        version: &Version,
        value: &Bytes,
    ) -> Result<(), StorageError> {
        if !self.options.publication.covers(key) {
            return Ok(());
        }
        let object = plain::published(self.options.publication.form, key, version, value);
        self.overwrite_plain(key, version.timestamp, object, plain::initial::Reach::Durable).await
    }

    pub(crate) async fn read_plain(&self, key: &Key) -> Result<Option<PlainValue>, StorageError> {
        // Each get of a missing key also reads the keys of its set, and no other program writes those.
        if !plain::may_be_read(key) || key.as_str().starts_with(aft_core::reserved::SETS) {
            return Ok(None);
        }
        if let Some(kept) = self.foreign.lock().kept(key) {
            return Ok(Some(kept));
        }
        let found = match self.kv.get_or_deletion(key.as_str()).await? {
            Some(Lattice::Lww { timestamp, value }) if value.is_empty() => {
                return self.emptied_by_commit(key, timestamp).await;
            }
            Some(lattice) => self.decode_plain(key, lattice).await?,
            None => self.original.unpublished(&*self.kv, key).await?,
        };
        let Some(found) = found else { return Ok(None) };
        let plain = self.with_commit(key, found).await?;
        if !plain.published && plain::may_be_written(key) {
            self.foreign.lock().found(key, &plain, self.options.foreign_bytes_max);
            self.cache_report.lock().note_foreign(key, plain.value.len());
            self.used_names.note(key.as_str());
        }
        Ok(Some(plain))
    }

    pub(crate) async fn decode_plain(
        &self,
        key: &Key,
        lattice: Lattice,
    ) -> Result<Option<PlainValue>, StorageError> {
        match plain::found(key, lattice) {
            plain::PlainObject::Value(value) => Ok(Some(value)),
            plain::PlainObject::ByOriginal(timestamp, pair) => {
                original::published(&*self.kv, timestamp, pair).await
            }
        }
    }
}
