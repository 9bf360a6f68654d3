//! Required commits: commits that a client named with session tokens when it started a transaction. The transaction
//! sees these commits on every node.
//!
//! The node where a transaction begins knows the commits before the first read. So all reads fit these commits or newer
//! versions (ALGORITHM.md, "Sessions"). Another node may not know a commit yet, or may know only newer versions, which
//! may not fit the earlier reads. Therefore the commits migrate with the transaction and set lower bounds for its
//! reads. If a node gets a token without its commit, it asks the store. This happens once while the transaction
//! migrates.

use super::Transactions;
use super::peer_calls::AfterMigration;
use super::store_continuation::StoreContinuation;
use crate::peer::{RequiredCommit, SessionToken};
use crate::{StoreRequest, Turn};
use aft_core::{AttemptId, Outcome};

impl Transactions {
    /// Continues an attempt that has migrated here, when all its required commits are known.
    pub(super) fn continue_when_readable(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        then: AfterMigration,
    ) {
        let unknown = self.attempts.get_mut(txn).and_then(|attempt| {
            // For a superseded commit, the store would give the same answer again, which must wait for another log scan.
            // A cumulative token stays, because each further node must check it.
            attempt.required.retain(|_, RequiredCommit { token, commit }| {
                commit.is_some() || token.is_cumulative() || !self.replication.is_superseded(token)
            });
            let unknown = attempt.required.values().find(|RequiredCommit { token, commit }| {
                match token.is_cumulative() {
                    true => !self.replication.knows_all_up_to(token),
                    false => commit.is_none(),
                }
            });
            unknown.map(|required| required.token.clone())
        });
        // A branch that is merged for a commit reads nothing more.
        let (Some(token), AfterMigration::Reply(asked)) = (unknown, &then) else {
            return self.go_on(turn, txn, then);
        };
        let within = self.config.peer_timeout.min(self.config.time_left(turn.now, asked.at));
        let pause = self.replication.gossip.ask_up_to(turn, &token);
        let request = StoreRequest::Outcome(token.attempt.transaction_id());
        let continuation = StoreContinuation::RequiredCommit { attempt: txn.clone(), then, token };
        self.store_ops.send_after(turn, pause, request, continuation, Some(within));
    }

    /// Handles a token for which a log scan was enough: the token is cumulative, or the versions of its commit have left
    /// the store.
    pub(super) fn shown_superseded(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        token: &SessionToken,
        then: AfterMigration,
    ) {
        if let Some(attempt) = self.attempts.get_mut(txn).filter(|_| !token.is_cumulative()) {
            attempt.required_found(token, None);
        }
        self.replication.note_superseded(token);
        self.continue_when_readable(turn, txn, then);
    }

    /// Handles the outcome of a required commit's transaction id.
    pub(super) fn shown_found(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        token: &SessionToken,
        then: AfterMigration,
        outcome: &Outcome,
    ) {
        self.note_outcome(turn, &token.attempt.transaction_id(), outcome);
        let commit = match outcome {
            Outcome::Committed(commit) if !commit.keys.is_empty() => Some(commit),
            // Newer versions superseded the whole commit, and this node knows them by now.
            Outcome::Committed(_) => return self.shown_superseded(turn, txn, token, then),
            Outcome::Aborted => None,
        };
        if let Some(attempt) = self.attempts.get_mut(txn) {
            attempt.required_found(token, commit);
        }
        self.continue_when_readable(turn, txn, then);
    }
}
