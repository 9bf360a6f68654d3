//! A view has whole commit records. So an attempt that has read excerpts gets their records before it gives or joins a view.

use super::Transactions;
use super::store_continuation::StoreContinuation;
use crate::peer::{MigrationReply, MigrationRequest};
use crate::{Refusal, StoreRequest, Turn};
use aft_core::{AttemptId, Key, Version};
use aft_storage::excerpts::{Answer, Question};

/// A message that waits for the records.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Waiting {
    Request(MigrationRequest),
    Reply(MigrationReply),
}

impl Waiting {
    fn attempt(&self) -> &AttemptId {
        match self {
            Self::Request(request) => &request.attempt,
            Self::Reply(reply) => &reply.attempt,
        }
    }
}

impl Transactions {
    /// Completes the excerpts of an attempt as far as this node has their records. Returns the other commits.
    pub(super) fn complete_reads(&mut self, txn: &AttemptId) -> Vec<Version> {
        let Some(attempt) = self.attempts.get_mut(txn) else { return Vec::new() };
        attempt.reads.complete_with(|version| self.replication.large_records.get(version).cloned());
        attempt.reads.excerpts_after(None).map(|excerpt| excerpt.version.clone()).collect()
    }

    /// Handles a message again when the store has sent these records.
    pub(super) fn wait_for_records(
        &mut self,
        turn: &mut Turn<'_>,
        whole: Vec<Version>,
        waiting: Waiting,
    ) {
        // The other node repeats its messages.
        let is_same = |open: &StoreContinuation| matches!(open, StoreContinuation::WholeView(open) if **open == waiting);
        if self.store_ops.continuations().any(is_same) {
            return;
        }
        let request = StoreRequest::Clarify(Box::new(Question { whole, ..Question::default() }));
        let continuation = StoreContinuation::WholeView(Box::new(waiting));
        self.store_ops.send(turn, request, continuation, Some(self.config.request_timeout));
    }

    pub(super) fn whole_records_found(
        &mut self,
        turn: &mut Turn<'_>,
        waiting: Waiting,
        answer: Answer,
    ) {
        let txn = waiting.attempt().clone();
        let mut is_any_gone = false;
        for (_, whole) in &answer.records {
            is_any_gone |= whole.is_none();
            if let (Some(whole), Some(attempt)) = (whole, self.attempts.get_mut(&txn)) {
                attempt.reads.complete(whole);
                self.replication.large_records.insert(whole);
            }
        }
        let excerpt = self.attempts.get(&txn).and_then(|one| one.reads.excerpts_after(None).next());
        let read = excerpt.map(|excerpt| excerpt.keys.first().map(|written| written.key.clone()));
        if let Some(key) = read.filter(|_| is_any_gone) {
            return self.view_is_incomplete(turn, waiting, key.unwrap_or_else(Key::unknown));
        }
        match waiting {
            Waiting::Request(request) => self.on_migration_request(turn, request),
            Waiting::Reply(reply) => self.on_migration_reply(turn, reply),
        }
    }

    /// Ends a hand-over because the store no longer has the record of a commit that was read.
    fn view_is_incomplete(&mut self, turn: &mut Turn<'_>, waiting: Waiting, key: Key) {
        let why = Refusal::Collected(key);
        match waiting {
            Waiting::Request(request) => self.send_view(turn, request, Err(why)),
            Waiting::Reply(reply) => self.refuse_view(turn, &reply, why),
        }
    }
}
