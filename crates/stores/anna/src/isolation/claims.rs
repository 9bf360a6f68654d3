//! The store as the claimant of one commit sees it.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;

use super::registers::Ballot;
use super::{Isolation, is_always_claimed};
use crate::outcomes::ids::KnownOutcome;
use crate::{AnnaStore, losses::salvage, names};
use aft_core::{Commit, Key, Outcome, TransactionId, Version};
use aft_storage::claims::{ClaimStore, Fate, KeyClaims, StoredClaims};
use aft_storage::{Guards, Storage, StorageError};

/// Serves one request for a commit.
pub(super) struct CommitClaims<'a> {
    store: &'a AnnaStore,
    isolation: &'a Isolation,
    guards: Option<&'a Guards>,
    /// Whether a floor has refused an earlier timestamp of this attempt.
    was_stale: bool,
    /// The versions that the transaction has read, and that the claims name.
    read_and_claimed: Mutex<BTreeSet<Version>>,
    /// The keys whose claims this request has tried to replace.
    written: Mutex<BTreeSet<Key>>,
    /// The ids that cannot be aborted, because the store has forgotten their outcomes.
    forgotten: Mutex<BTreeSet<TransactionId>>,
}

fn commits(outcome: &Outcome, version: &Version) -> bool {
    matches!(outcome, Outcome::Committed(commit) if commit.version == *version)
}

impl<'a> CommitClaims<'a> {
    pub(super) fn new(
        store: &'a AnnaStore,
        isolation: &'a Isolation,
        guards: Option<&'a Guards>,
        was_stale: bool,
    ) -> Self {
        Self {
            store,
            isolation,
            guards,
            was_stale,
            read_and_claimed: Mutex::default(),
            written: Mutex::default(),
            forgotten: Mutex::default(),
        }
    }

    fn version_read(&self, key: &Key) -> Option<&Version> {
        self.guards?.expected(key)?.as_ref()
    }

    /// Notes the claims that are known to be committed without a trip to Anna.
    fn with_known(&self, key: &Key, mut found: StoredClaims<Ballot>) -> StoredClaims<Ballot> {
        let claimed = found.claims.claims();
        // A node learns of a commit only after its decision. So a claim that a transaction has read is committed.
        if let Some(read) = self.version_read(key)
            && (claimed.contains(read) || found.claims.latest() == Some(read))
        {
            found.claims.note_committed(read);
            self.read_and_claimed.lock().insert(read.clone());
        }
        let is_committed = |claim: &&Version| {
            let known = self.store.ids.known(&claim.writer.transaction_id());
            matches!(known, Some(KnownOutcome::Decided(outcome)) if commits(&outcome, claim))
        };
        if let Some(newest) = claimed.iter().find(is_committed) {
            found.claims.note_committed(newest);
        }
        found
    }

    async fn fate(&self, claim: &Version) -> Result<Fate, StorageError> {
        let id = claim.writer.transaction_id();
        if salvage::is_stand_in(claim) || self.read_and_claimed.lock().contains(claim) {
            return Ok(Fate::Committed);
        }
        // A forgotten commit was superseded at all its keys, and the claim of its successor speaks for it.
        if self.forgotten.lock().contains(&id) {
            return Ok(Fate::Lost);
        }
        // Otherwise each wait for a commit would leave the name of its outcome in Anna.
        if self.store.ids.known(&id).is_none() && !self.store.proposer.may_be_proposed(&id).await? {
            return Ok(Fate::Undecided);
        }
        Ok(match self.store.outcome(&id).await? {
            Some(outcome) if commits(&outcome, claim) => Fate::Committed,
            Some(_) => Fate::Lost,
            None => Fate::Undecided,
        })
    }

    /// Lets a fill find the claims on a key to which no log leads.
    fn note_if_unlogged(&self, key: &Key, claims: &KeyClaims) {
        let has_only_floor = claims.latest().is_none() && claims.claims().is_empty();
        if has_only_floor || !is_always_claimed(key) {
            self.store.used_names.note(&names::claims(key));
            self.store.used_names.note(&names::claims_promise(key));
        }
    }
}

#[async_trait]
impl ClaimStore for CommitClaims<'_> {
    type Tag = Ballot;

    async fn read_claims(&self, keys: &[&Key]) -> Result<Vec<StoredClaims<Ballot>>, StorageError> {
        let mut all = Vec::new();
        for key in keys {
            let found = self.isolation.registers.read(&*self.store.kv, key).await?;
            all.push(self.with_known(key, found));
        }
        Ok(all)
    }

    async fn replace_claims(
        &self,
        key: &Key,
        claims: &KeyClaims,
        tag: Option<Ballot>,
    ) -> Result<Option<StoredClaims<Ballot>>, StorageError> {
        let Some(ballot) = tag else { return Ok(self.read_claims(&[key]).await?.pop()) };
        self.written.lock().insert(key.clone());
        self.note_if_unlogged(key, claims);
        let found = self.isolation.registers.replace(&*self.store.kv, key, claims, ballot).await?;
        Ok(found.map(|found| self.with_known(key, found)))
    }

    fn may_lose_writes(&self) -> bool {
        true
    }

    fn reads_preempt(&self) -> bool {
        true
    }

    fn raises_floors_at_once(&self) -> bool {
        !self.was_stale
    }

    fn needs_release(&self, key: &Key) -> bool {
        self.written.lock().contains(key)
    }

    async fn fates(&self, claims: &[Version]) -> Result<Vec<Fate>, StorageError> {
        let mut fates = Vec::new();
        let mut committed = None;
        for claim in claims {
            // The claimant drops the claims below a committed one, so they are not worth a search of the logs.
            let is_superseded = committed > Some(claim);
            let fate = if is_superseded { Fate::Committed } else { self.fate(claim).await? };
            if fate == Fate::Committed {
                committed = committed.max(Some(claim));
            }
            fates.push(fate);
        }
        Ok(fates)
    }

    async fn outcome_of(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        self.store.outcome(id).await
    }

    async fn abort(&self, id: &TransactionId) -> Result<(), StorageError> {
        match self.store.settle_aborted(id).await {
            Err(StorageError::Forgotten(_)) => {
                self.forgotten.lock().insert(id.clone());
                Ok(())
            }
            settled => settled.map(drop),
        }
    }

    /// The claimant asks whether the key has left the store, and no claimed key leaves Anna.
    async fn has_value(&self, _key: &Key, _version: &Version) -> Result<bool, StorageError> {
        Ok(true)
    }

    async fn latest_commit(&self, key: &Key) -> Result<Option<Arc<Commit>>, StorageError> {
        let latest = self.store.latest_versions(std::slice::from_ref(key)).await?.pop().flatten();
        let is_newer = |read: &&Version| Some(*read) > latest.as_ref().map(|found| &found.version);
        let Some(read) = self.version_read(key).filter(is_newer) else { return Ok(latest) };
        // Anna has lost the successor of the version that was read, and only a log has that version.
        Ok(match self.store.outcome(&read.writer.transaction_id()).await? {
            Some(Outcome::Committed(commit)) if commit.version == *read => Some(commit),
            _ => latest,
        })
    }
}
