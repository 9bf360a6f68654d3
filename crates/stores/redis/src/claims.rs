//! Guarded commits in a cluster, where no script reaches both the outcome of a commit and its keys.
//!
//! Each partition has a hash with the [claims](aft_storage::claims) on its keys. A script replaces the claims on a key if they
//! are still the bytes that were read. The same script keeps the sorted set of all keys, so such a cluster can list them.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use super::scan::scan_hash;
use super::{Command, Partition, RedisStore, Result, Script, full_memory, names};
use aft_core::{Commit, Key, Outcome, TransactionId, Version};
use aft_storage::claims::{self, ClaimStore, Fate, KeyClaims, StoredClaims};
use aft_storage::{Storage, StorageError, Sweep};

#[async_trait]
impl ClaimStore for RedisStore {
    type Tag = Bytes;

    async fn read_claims(&self, keys: &[&Key]) -> Result<Vec<StoredClaims<Bytes>>, StorageError> {
        // The latest version makes older claims needless, without a look at their outcomes.
        let fields = keys.iter().flat_map(|key| {
            let partition = self.names.partition_of_key(key);
            [&partition.claims, &partition.latest_versions].map(|hash| (&hash[..], key.as_str()))
        });
        let found = self.server.fields(&fields.collect::<Vec<_>>()).await?;
        let found = keys.iter().zip(found.as_chunks::<2>().0).map(|(key, found)| {
            let mut stored = decode(key, found[0].clone())?;
            if let Some(latest) = found[1].as_deref().and_then(names::parse_latest_version) {
                stored.claims.note_committed(&latest);
            }
            Ok(stored)
        });
        found.collect()
    }

    async fn replace_claims(
        &self,
        key: &Key,
        claims: &KeyClaims,
        tag: Option<Bytes>,
    ) -> Result<Option<StoredClaims<Bytes>>, StorageError> {
        let changed = self.swap_claims(key, &tag.unwrap_or_default(), &claims.encode()).await?;
        changed.map(|found| decode(key, Some(found).filter(|found| !found.is_empty()))).transpose()
    }

    fn may_lose_writes(&self) -> bool {
        true
    }

    fn failovers_of_claims(&self) -> u64 {
        // A claim that has waited for the replicas outlasts a failover.
        if self.options.always_waits() { 0 } else { self.failovers() }
    }

    async fn give_up(&self, version: &Version) -> Result<Outcome, StorageError> {
        Ok(self.abort_commit(version).await?)
    }

    async fn fates(&self, claims: &[Version]) -> Result<Vec<Fate>, StorageError> {
        let outcomes = match self.server.replicas_awaited() {
            0 => self.outcomes(claims.iter()).await?,
            _ => self.replicated_outcomes(claims).await?,
        };
        Ok(claims.iter().map(|claim| outcomes.fate(claim)).collect())
    }

    async fn outcome_of(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        self.outcome(id).await
    }

    async fn abort(&self, id: &TransactionId) -> Result<(), StorageError> {
        Ok(self.abort_leftover(id).await.map(drop)?)
    }

    async fn has_value(&self, key: &Key, version: &Version) -> Result<bool, StorageError> {
        let exists = Command::new("EXISTS").arg(self.names.version(key, version));
        Ok(self.server.ask::<u64>(exists).await? > 0)
    }

    async fn latest_commit(&self, key: &Key) -> Result<Option<Arc<Commit>>, StorageError> {
        Ok(self.latest_commits(std::slice::from_ref(key)).await?.pop().flatten())
    }
}

impl RedisStore {
    /// Replaces the stored claims on a key if they are `read`. Otherwise returns the stored ones. Empty bytes stand for no entry.
    async fn swap_claims(&self, key: &Key, read: &[u8], new: &[u8]) -> Result<Option<Bytes>> {
        let Partition { claims, keys, .. } = self.names.partition_of_key(key);
        let call =
            self.server.call(Script::Claim, &[claims, keys]).arg(key.as_str()).args([read, new]);
        let call = call.number(full_memory::admits_claim(key).into());
        let (is_done, found) = self.server.write::<(u64, Bytes)>(call).await?;
        Ok((is_done == 0).then_some(found))
    }

    /// Looks at some claims of a partition, and deletes those on keys that have left the store. Returns the next cursor, and the
    /// number of entries that it has looked at.
    pub(super) async fn sweep_claims(
        &self,
        sweep: &Sweep,
        partition: &Partition,
        cursor: u64,
    ) -> Result<(u64, u64)> {
        let (next, found) =
            scan_hash(&self.server, &partition.claims, cursor, sweep.entries_max).await?;
        let old = found.iter().filter_map(|(name, stored)| {
            let key = Key::parse(std::str::from_utf8(name).ok()?).ok()?;
            let claims =
                self.readable(KeyClaims::decode(key.as_str(), stored.clone()).map_err(Into::into))?;
            (sweep.share.has(key.as_str()) && claims.is_old(sweep))
                .then_some((key, (stored, claims)))
        });
        let (keys, old): (Vec<_>, Vec<_>) = old.unzip();
        let latest = self.stored_latest_versions(&keys).await?;
        let mut are_late_refused = false;
        for ((key, (stored, mut claims)), latest) in keys.iter().zip(old).zip(latest) {
            if latest != Ok(None) {
                continue;
            }
            // The process that committed the key may have died before it stored the latest version.
            if let Some(version) = claims.latest()
                && self.has_value(key, version).await?
            {
                continue;
            }
            if !std::mem::replace(&mut are_late_refused, true) {
                self.refuse_late_commits(sweep).await?;
            }
            let mut left = Bytes::new();
            if !claims.claims().is_empty() {
                claims::close(self, &mut claims).await?;
                left = claims.encode();
            }
            self.swap_claims(key, stored, &left).await?;
        }
        Ok((next, found.len() as u64))
    }

    /// Refuses old commits from now on, because their claims and floors are about to go. Their ids may be in any partition.
    async fn refuse_late_commits(&self, sweep: &Sweep) -> Result<()> {
        let calls = self.names.partitions().iter().map(|Partition { outcomes, late, .. }| {
            self.server.call(Script::Expire, &[outcomes, late]).arg(names::time(sweep.late_before))
        });
        self.server.ask_each::<u64>(calls.collect::<Vec<_>>().into_iter()).await.map(drop)
    }
}

fn decode(key: &Key, stored: Option<Bytes>) -> Result<StoredClaims<Bytes>, StorageError> {
    let claims =
        stored.clone().map(|stored| KeyClaims::decode(key.as_str(), stored)).transpose()?;
    Ok(StoredClaims { claims: claims.unwrap_or_default(), tag: stored })
}
