//! Keeps the [claims](aft_storage::claims) on each key in an object of their own.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;

use crate::Engine;
use crate::client::{Put, together};
use crate::names;
use crate::service::{ListedObject, Object, Tag};
use crate::sweep::LiveSet;
use aft_core::{Commit, Key, Outcome, TransactionId, Version};
use aft_storage::claims::{self, ClaimStore, Fate, KeyClaims, StoredClaims};
use aft_storage::{CommitBatch, StorageError, Sweep, codec};

#[async_trait]
impl ClaimStore for Engine {
    type Tag = Tag;

    async fn read_claims(&self, keys: &[&Key]) -> Result<Vec<StoredClaims<Tag>>, StorageError> {
        let names: Vec<_> = keys.iter().map(|key| names::claims(key)).collect();
        let found = match &names[..] {
            [only] => vec![self.objects.get(only).await?],
            _ => {
                let mut found = self.objects.get_all(names.clone()).await?;
                names.iter().map(|name| found.remove(name)).collect()
            }
        };
        together(keys.iter().zip(found).map(|(key, object)| self.open_claims(key, object))).await
    }

    async fn replace_claims(
        &self,
        key: &Key,
        claims: &KeyClaims,
        tag: Option<Tag>,
    ) -> Result<Option<StoredClaims<Tag>>, StorageError> {
        let name = names::claims(key);
        let put = match tag {
            Some(tag) => self.objects.replace(&name, claims.encode(), tag).await?,
            None => self.objects.create(&name, claims.encode()).await?,
        };
        let changed = match put {
            Put::Done => return Ok(None),
            Put::ConditionFailed(Some(found)) => Some(found),
            Put::ConditionFailed(None) => self.objects.get(&name).await?,
        };
        self.open_claims(key, changed).await.map(Some)
    }

    async fn fates(&self, claims: &[Version]) -> Result<Vec<Fate>, StorageError> {
        let ids = claims.iter().map(|claim| claim.writer.transaction_id()).collect();
        let outcomes = self.find_outcomes(ids).await?;
        let fate = |claim: &Version| match outcomes.get(&claim.writer.transaction_id()) {
            Some(Ok((found, _))) if !found.commits(claim) => Fate::Lost,
            // A damaged outcome may be that of this claim.
            Some(_) => Fate::Committed,
            None => Fate::Undecided,
        };
        Ok(claims.iter().map(fate).collect())
    }

    async fn outcome_of(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        self.outcome(id).await
    }

    async fn abort(&self, id: &TransactionId) -> Result<(), StorageError> {
        self.settle_aborted(id).await.map(drop)
    }

    async fn has_value(&self, key: &Key, version: &Version) -> Result<bool, StorageError> {
        let found = self.versions(&[(key.clone(), version.clone())]).await?;
        Ok(found.iter().any(Option::is_some))
    }

    async fn latest_commit(&self, key: &Key) -> Result<Option<Arc<Commit>>, StorageError> {
        Ok(self.latest_versions(std::slice::from_ref(key)).await?.pop().flatten())
    }
}

impl Engine {
    /// Does the same as [`commit`](Self::commit), in a store with claims.
    pub async fn claim_and_commit(
        self: Arc<Self>,
        batch: CommitBatch,
        gone: BTreeSet<u32>,
    ) -> Result<Outcome, StorageError> {
        let decide = self.clone().commit(batch.clone(), gone);
        if self.is_late(&batch.commit) {
            return decide.await;
        }
        codec::check(&batch)?;
        self.claims.commit(&*self, &batch, decide).await
    }

    async fn open_claims(
        &self,
        key: &Key,
        object: Option<Object>,
    ) -> Result<StoredClaims<Tag>, StorageError> {
        let (mut claims, mut tag) = (KeyClaims::default(), None);
        if let Some(object) = object {
            let name = object.name.clone();
            let found =
                self.objects.decode(object, |stored| KeyClaims::decode(&name, stored)).await?;
            (claims, tag) = (found.0, Some(found.1));
        }
        if let Some(latest) = self.latest_versions.version(key) {
            claims.note_committed(&latest);
        }
        Ok(StoredClaims { claims, tag })
    }

    /// Deletes the claim objects of keys that have left the store.
    pub async fn sweep_claims(
        &self,
        sweep: &Sweep,
        live_set: &LiveSet,
        mut listed: Vec<ListedObject>,
    ) -> Result<(), StorageError> {
        // A live key that the sweep does not know has a version, and so a claim, that is not old.
        listed.retain(|listed| !live_set.has_key(&listed.name));
        let swept = listed.into_iter().map(async |ListedObject { name, bytes, tag, .. }| {
            let found = bytes.map(|bytes| KeyClaims::decode(&name, bytes)).transpose();
            let found = self.objects.skip_damaged(found)?.flatten();
            let Some(mut found) = found.filter(|found| found.is_old(sweep)) else { return Ok(()) };
            if found.claims().is_empty() {
                return self.objects.delete(&name, Some(tag)).await;
            }
            self.late.raise(sweep);
            claims::close(self, &mut found).await?;
            self.objects.replace(&name, found.encode(), tag).await.map(drop)
        });
        together(swept).await.map(drop)
    }
}
