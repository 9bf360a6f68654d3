//! Commits and other outcomes. The crate's documentation explains the order of the steps.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{join, try_join};

use crate::Engine;
use crate::client::{Put, unconfirmed};
use crate::names;
use crate::outcome_record::{self, OutcomeRecord, PackedCommit};
use crate::service::Tag;
use aft_core::{Commit, Outcome, TransactionId};
use aft_storage::{CommitBatch, StorageError, codec, late, outcome_object};

/// How often a write is tried again because others write the same object at the same time.
const TRIES: u32 = 8;

impl Engine {
    /// Makes a commit durable. `gone` holds the positions of its versions that are deleted already.
    pub async fn commit(
        self: Arc<Self>,
        batch: CommitBatch,
        gone: BTreeSet<u32>,
    ) -> Result<Outcome, StorageError> {
        codec::check(&batch)?;
        if self.is_late(&batch.commit) {
            return self.outcome_of_late(&batch.commit).await;
        }
        if batch.commit.keys.is_empty() {
            return self.commit_read_only(batch.commit).await;
        }
        let pack = PackedCommit::new(&batch, &gone, self.objects.profile());
        let commit = batch.commit;
        let (id, writer) = (commit.version.writer.transaction_id(), &commit.version.writer);
        self.log.touch(writer);
        // Without its outcome, the commit does not exist, whether these objects land or not.
        self.objects.write_all(&pack.out_of_line).await.map_err(not_sent)?;
        // A slow transfer has no time limit, and a sweep deletes old values without a commit.
        if !pack.out_of_line.is_empty() && self.is_late(&commit) {
            return self.outcome_of_late(&commit).await;
        }
        let number = self.log.append(&commit);
        let place = self.log.entry_ref(number);
        let outcome = pack.encode_at(&place);
        match join(self.decide(&id, outcome), self.complete_log(number)).await {
            (Ok(None), logged) => self.acknowledge(&commit, logged).await,
            (Ok(Some((found, _))), logged) if found.is_that(&commit, &place) => {
                self.acknowledge(&commit, logged).await
            }
            (Ok(Some((found, tag))), _) => {
                self.log.lose(writer);
                self.drop_lost().await;
                if !found.commits(&commit.version) {
                    let names = pack.out_of_line.into_iter().map(|(name, _)| name);
                    self.delete_later(names.collect());
                }
                // An earlier try of this commit may have created the outcome.
                self.resolve_outcome(&id, found, tag).await.map_err(unconfirmed)
            }
            (Err(error), _) if error.is_refusal() => {
                self.log.give_up(writer);
                self.drop_lost().await;
                Err(error)
            }
            (Err(error), _) => {
                self.log.mark_in_doubt(writer);
                Err(error)
            }
        }
    }

    /// The answer for a commit that must not be sent any more.
    async fn outcome_of_late(&self, commit: &Commit) -> Result<Outcome, StorageError> {
        let found = self.outcome(&commit.version.writer.transaction_id()).await?;
        found.ok_or_else(|| late::too_late(commit))
    }

    /// Returns when readers find the entry with this number in this process's log.
    pub async fn complete_log(&self, number: u64) -> Result<(), StorageError> {
        let flush = self.log.flush(&self.objects, number);
        try_join(flush, self.registry.ensure(&self.objects, &self.log)).await.map(drop)
    }

    /// Acknowledges a commit that has taken effect. The client gets its answer only when the commit is in the log, too.
    async fn acknowledge(
        &self,
        commit: &Arc<Commit>,
        logged: Result<(), StorageError>,
    ) -> Result<Outcome, StorageError> {
        // Readers do not look at the outcome of an entry that this process has settled.
        if let Err(error) = logged.and(self.drop_revived_values(commit).await) {
            self.log.mark_in_doubt(&commit.version.writer);
            return Err(StorageError::Unconfirmed(format!("the commit log: {error}")));
        }
        self.latest_versions.note_commit(commit);
        self.log.settle(&commit.version.writer);
        Ok(Outcome::Committed(commit.clone()))
    }

    /// Creates an outcome. If the transaction id already had an outcome, returns that outcome.
    async fn decide(
        &self,
        id: &TransactionId,
        outcome: Bytes,
    ) -> Result<Option<(OutcomeRecord, Tag)>, StorageError> {
        let name = names::outcome(id);
        for attempt in 0..TRIES {
            let put = self.objects.create(&name, outcome.clone()).await;
            // An earlier try reported an existing outcome, but a read did not find it. That try may have written the
            // outcome.
            let put = if attempt > 0 { put.map_err(unconfirmed) } else { put };
            let found = match put? {
                Put::Done => return Ok(None),
                Put::ConditionFailed(Some(found)) => self.open_outcome(id, found).await,
                Put::ConditionFailed(None) => self.find_outcome(id).await,
            };
            if let Some(found) = found.map_err(unconfirmed)? {
                return Ok(Some(found));
            }
        }
        Err(StorageError::Unconfirmed(format!(
            "the outcome of {id} exists, but a read did not find it"
        )))
    }

    /// Makes the outcome of a commit without keys durable. Such a commit needs no entry in a log.
    async fn commit_read_only(&self, commit: Arc<Commit>) -> Result<Outcome, StorageError> {
        let id = commit.version.writer.transaction_id();
        let record = outcome_object::encode_record(codec::record_of(&commit));
        self.settle(&id, record, Outcome::Committed(commit)).await
    }

    pub async fn settle_aborted(&self, id: &TransactionId) -> Result<Outcome, StorageError> {
        let record = outcome_record::aborted(id, self.runtime.wall_ns());
        self.settle(id, record, Outcome::Aborted).await
    }

    /// Creates an outcome without a log entry. Returns the outcome that the id has afterwards.
    async fn settle(
        &self,
        id: &TransactionId,
        record: Bytes,
        outcome: Outcome,
    ) -> Result<Outcome, StorageError> {
        match self.decide(id, record).await? {
            None => Ok(outcome),
            Some((found, tag)) => self.resolve_outcome(id, found, tag).await.map_err(unconfirmed),
        }
    }
}

/// The error for a commit whose outcome was not sent.
fn not_sent(error: StorageError) -> StorageError {
    match error {
        StorageError::Unconfirmed(why) => StorageError::Refused(why),
        error => error,
    }
}
