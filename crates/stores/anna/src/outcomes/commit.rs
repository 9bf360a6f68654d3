//! Commits, and decides outcomes without writes.

use std::sync::Arc;

use aft_core::{AttemptId, Commit, Outcome, Timestamp, TransactionId};
use aft_storage::{CommitBatch, StorageError, codec};
use aft_wire::LogState;
use aft_wire::lattice::Lattice;
use bytes::Bytes;
use futures_util::future::join;
use prost::Message;

use crate::AnnaStore;
use crate::garbage::tombstones::tombstone;
use crate::log::{FlushPoint, Log};
use crate::outcomes::ids::KnownOutcome;
use crate::outcomes::pack::{self, DecodedOutcome};
use crate::outcomes::paxos::{self, ConsensusState, ProposeError};
use crate::plain::publish;

/// Maximum number of concurrent writes of out-of-line values for one commit.
const LARGE_VALUES_AT_ONCE: usize = 8;

/// The error of a step that has failed after the commit may have taken effect.
fn unconfirmed(error: StorageError) -> StorageError {
    StorageError::Unconfirmed(error.to_string())
}

impl AnnaStore {
    pub(crate) async fn commit_batch(&self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        codec::check(&batch)?;
        if let Some(why) = self.exclusion() {
            return Err(StorageError::Refused(why));
        }
        let writer = &batch.commit.version.writer;
        let id = writer.transaction_id();
        let _turn = self.ids.lock(&id).await;
        let is_reader = batch.commit.keys.is_empty();
        // Each serializable reader has an outcome. In the log, that outcome takes no new name.
        let is_held = || {
            self.log().holder(writer).is_some()
                || self.ids.is_unproposed(&id) && self.may_hold(&batch)
        };
        if is_reader && !is_held() {
            let (own, at) = (pack::read_only(&batch.commit), batch.commit.version.timestamp);
            return self.settle(&id, &own, Some(at)).await;
        }
        if let Some(future) = publish::future_of(&batch) {
            self.kv.look_up(future);
        }
        let outcome = match self.ids.known(&id) {
            Some(KnownOutcome::Decided(outcome)) => outcome,
            _ => self.propose(&batch).await?,
        };
        // A commit that was collected in the meantime needs no log entry.
        let is_there = |commit: &Commit| commit.keys.len() == batch.commit.keys.len();
        let is_own = |commit: &Commit| commit.version.writer == *writer && is_there(commit);
        let took_effect = matches!(&outcome, Outcome::Committed(commit) if is_own(commit));
        let log = self.log();
        log.mark_decided(writer, took_effect);
        // Like the remains of a collected commit, the entry of a reader only waits for its tombstone.
        if is_reader && let Some(bucket) = log.holder(writer) {
            log.forget(writer, bucket);
        }
        if took_effect && publish::is_urgent(&batch) {
            // After a failure, the node's own request publishes the commit, and reports what is wrong.
            let _ = self.publish_urgent(&batch).await;
        }
        Ok(outcome)
    }

    /// Settles a transaction id as aborted, unless it has an outcome.
    pub(crate) async fn abort(&self, id: &TransactionId) -> Result<Outcome, StorageError> {
        let _turn = self.ids.lock(id).await;
        // If the id contains no time, the store keeps the outcome.
        self.settle(id, &pack::aborted(id), id.created_ns().map(Timestamp)).await
    }

    /// Returns the outcome of an id, if it is decided. The caller holds the lock of the id.
    pub(crate) async fn decided(
        &self,
        id: &TransactionId,
    ) -> Result<Option<Outcome>, StorageError> {
        if let Some(KnownOutcome::Decided(outcome)) = self.ids.known(id) {
            return Ok(Some(outcome));
        }
        // Each ballot but the fast one begins with a promise.
        if self.ids.is_unproposed(id) && self.proposer.promised_if_marked(id).await? == 0 {
            return Ok(None);
        }
        match self.proposer.state_of(id).await? {
            ConsensusState::Decided(stored) => self.record_decided(id, stored).await.map(Some),
            ConsensusState::Held { outcome, is_published } => {
                let found = DecodedOutcome::decode(id, outcome)?;
                if let Some(commit) = found.commit().filter(|_| !is_published) {
                    self.publish_stored(commit, |_| true).await?;
                }
                self.ids.note(id, KnownOutcome::Decided(found.outcome.clone()));
                Ok(Some(found.outcome))
            }
            ConsensusState::Contested => Err(paxos::contested(id)),
            ConsensusState::Open | ConsensusState::Forgotten => Ok(None),
        }
    }

    /// Handles a decided outcome that another process may have proposed. That process may be dead, so the commit may be
    /// in no log. Therefore this function adds the commit to a log before any client learns the outcome.
    async fn record_decided(
        &self,
        id: &TransactionId,
        stored: Bytes,
    ) -> Result<Outcome, StorageError> {
        let found = DecodedOutcome::decode(id, stored)?;
        if let Some(commit) = found.commit().filter(|commit| !commit.keys.is_empty()) {
            self.admit_decided(commit).await?;
            // The entry comes first, because a published value without an entry counts as a loss.
            let log = self.enter_decided(commit).await?;
            self.publish_stored(commit, |_| true).await?;
            if let Some(flush_point) = log.published(&commit.version.writer, usize::MAX) {
                log.flush(&*self.kv, flush_point).await?;
            }
        }
        self.ids.note(id, KnownOutcome::Decided(found.outcome.clone()));
        Ok(found.outcome)
    }

    /// Proposes an outcome without a write set and returns the decided outcome. The caller holds the lock of the id.
    ///
    /// `at` is the time from which the age of the outcome counts. With `None`, the store never forgets the outcome.
    async fn settle(
        &self,
        id: &TransactionId,
        own: &Bytes,
        at: Option<Timestamp>,
    ) -> Result<Outcome, StorageError> {
        if let Some(outcome) = self.decided(id).await? {
            return Ok(outcome);
        }
        let stored = self.proposer.propose(id, own, || ()).await?;
        let is_own = stored == *own;
        let outcome = self.record_decided(id, stored).await?;
        if let Some(at) = at.filter(|_| is_own) {
            self.tombstones().note([tombstone(id, at)]);
        }
        Ok(outcome)
    }

    /// Proposes a commit and returns the decided outcome. The caller holds the lock of the id.
    async fn propose(&self, batch: &CommitBatch) -> Result<Outcome, StorageError> {
        let log = &self.log();
        let commit = &batch.commit;
        let writer = &commit.version.writer;
        let id = writer.transaction_id();
        let was_sent = !matches!(self.ids.known(&id), None | Some(KnownOutcome::Unproposed));
        let has_fast_ballot = self.has_fast_ballot(batch);
        let pack = pack::pack(batch);
        let own = Bytes::from(pack.outcome.encode_to_vec());
        let is_held = match was_sent {
            true => log.holder(writer).is_some(),
            false => pack.out_of_line.is_empty() && self.may_hold(batch),
        };
        if is_held {
            return self.propose_in_log(log, commit, own, was_sent).await;
        }
        let flush_point = log.append(commit, LogState::Open);
        if let Err(error) =
            self.put_out_of_line_values(log, flush_point, commit, pack.out_of_line).await
        {
            return Err(self.not_sent(log, commit, was_sent, error));
        }
        let decide = async {
            let sending = || self.ids.note(&id, KnownOutcome::Sent);
            match has_fast_ballot && !was_sent {
                true => self.proposer.propose_fast(&id, &own, sending).await,
                false => self.proposer.propose(&id, &own, sending).await,
            }
        };
        match join(decide, self.flush_for_readers(log, flush_point)).await {
            (Ok(stored), Ok(true)) if stored == own => {
                let outcome = Outcome::Committed(commit.clone());
                self.ids.note(&id, KnownOutcome::Decided(outcome.clone()));
                Ok(outcome)
            }
            // The log was retired, so the commit enters the next one.
            (Ok(stored), Ok(false)) if stored == own => {
                self.record_decided(&id, stored).await.map_err(unconfirmed)
            }
            (Ok(stored), Ok(_)) => self.record_decided(&id, stored).await,
            (Err(ProposeError { error, was_sent: false, .. }), _) if error.is_refusal() => {
                Err(self.not_sent(log, commit, was_sent, error))
            }
            (Err(undecided), _) => {
                // The node will send this commit again. Until then, the values that this call has written must not
                // count as orphans.
                self.ids.note(&id, KnownOutcome::Sent);
                Err(undecided.into())
            }
            // The outcome is decided. Only the log entry has to be written again.
            (Ok(_), Err(error)) => Err(unconfirmed(error)),
        }
    }

    /// A commit that did not get its claims leaves its right to the next commit of the id.
    fn has_fast_ballot(&self, batch: &CommitBatch) -> bool {
        batch.fast_ballot || self.ids.is_unproposed(&batch.commit.version.writer.transaction_id())
    }

    /// Whether a log may hold the commit of this attempt.
    pub(crate) fn may_be_held(&self, writer: &AttemptId) -> bool {
        // A process that only reads has no option that tells of claims.
        let may_have_claims = self.isolation.is_some() || self.duties.is_none();
        (writer.is_first() || may_have_claims) && writer.transaction_id().is_generated()
    }

    /// Whether the log may hold the first proposal of a commit.
    fn may_hold(&self, batch: &CommitBatch) -> bool {
        let version = &batch.commit.version;
        let id = version.writer.transaction_id();
        let has_fast_ballot = self.has_fast_ballot(batch) && self.may_be_held(&version.writer);
        // A reader may decide the entry as soon as any write has it, so each search must find this log before.
        has_fast_ballot
            && self.is_registered()
            && self.upgrade.lock().admits(&id, version.timestamp)
    }

    /// Proposes a commit at the fast ballot, in its log entry. The caller holds the lock of the id.
    async fn propose_in_log(
        &self,
        log: &Log,
        commit: &Arc<Commit>,
        own: Bytes,
        was_sent: bool,
    ) -> Result<Outcome, StorageError> {
        let writer = &commit.version.writer;
        let id = writer.transaction_id();
        let flush_point = log.append_holding(commit, LogState::Open, own.clone());
        self.ids.note(&id, KnownOutcome::Sent);
        if let Err(error) = log.flush(&*self.kv, flush_point).await {
            return Err(match !was_sent && log.withdraw(writer, flush_point) {
                true => self.not_sent(log, commit, was_sent, error),
                false => unconfirmed(error),
            });
        }
        let decided = self.proposer.end_fast_ballot(&log.name, &id, &own).await;
        match decided.map_err(unconfirmed)? {
            None => {}
            Some(stored) if stored == own => {
                log.let_go(commit);
                // The seal may be that of a retirement, and then the commit enters the next log.
                if self.leave_if_retired(log).await.map_err(unconfirmed)? {
                    return self.record_decided(&id, stored).await.map_err(unconfirmed);
                }
            }
            Some(stored) => return self.record_decided(&id, stored).await.map_err(unconfirmed),
        }
        let outcome = Outcome::Committed(commit.clone());
        self.ids.note(&id, KnownOutcome::Decided(outcome.clone()));
        Ok(outcome)
    }

    /// Writes the out-of-line values of a commit.
    ///
    /// The log entry becomes durable first, because the log is the only way to find these values. If the writer dies in
    /// the meantime, the values can still be found and deleted.
    async fn put_out_of_line_values(
        &self,
        log: &Log,
        flush_point: FlushPoint,
        commit: &Commit,
        apart: Vec<(String, Bytes)>,
    ) -> Result<(), StorageError> {
        if apart.is_empty() {
            return Ok(());
        }
        self.flush_log(log, flush_point).await?;
        let timestamp = commit.version.timestamp.0;
        let puts = apart.into_iter().map(|(name, value)| async move {
            self.kv.put(&name, Lattice::Lww { timestamp, value }).await
        });
        aft_storage::together(LARGE_VALUES_AT_ONCE, puts).await.map(drop)
    }

    /// Handles a commit whose outcome this call did not send. The attempt has failed, unless an earlier call sent the
    /// outcome.
    fn not_sent(
        &self,
        log: &Log,
        commit: &Commit,
        was_sent: bool,
        error: StorageError,
    ) -> StorageError {
        let writer = &commit.version.writer;
        if was_sent {
            return unconfirmed(error);
        }
        log.mark_decided(writer, false);
        self.ids.forget(&writer.transaction_id());
        match error {
            StorageError::Unconfirmed(why) => StorageError::Refused(why),
            other => other,
        }
    }
}
