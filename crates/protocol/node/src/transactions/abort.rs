//! Abort: the client gives an attempt up. After the commit record was sent, the client can no longer decide this. The
//! client then gets the outcome instead.

use super::Transactions;
use crate::attempts::{Decided, Phase, Wants};
use crate::effect::ClientReply;
use crate::event::RequestId;
use crate::{Node, Refusal, Turn};
use aft_core::AttemptId;

impl Node {
    /// Whether the abort of an attempt would let the store decide its id, because the attempt is not here and may go on elsewhere.
    pub fn abort_would_settle(&self, txn: &AttemptId) -> bool {
        let attempts = &self.parts.transactions.attempts;
        attempts.get(txn).is_none()
            && !attempts.outcomes.was_read_only(txn)
            && attempts.outcomes.decided(&txn.transaction_id()).is_none()
            && attempts.outcomes.why_without_effect(txn).is_none()
    }
}

impl Transactions {
    pub(crate) fn abort(&mut self, turn: &mut Turn<'_>, request_id: RequestId, txn: &AttemptId) {
        let asked = turn.pending(request_id);
        if self.serve_adder(turn, asked, txn, false) {
            return;
        }
        if matches!(self.attempts.get(txn), Some(a) if matches!(a.phase, Phase::Committing { .. }))
        {
            self.attempts.wait_for(turn, txn, asked, Wants::Outcome(txn.clone()));
            return;
        }
        match self.attempts.get(txn) {
            Some(attempt) if attempt.branch_clock.stayed_here() => {
                self.attempts.end_aborted(turn, txn, Refusal::AbortedByClient);
                return turn.reply(request_id, aborted(txn, None));
            }
            // Another node may be committing this attempt, so the store has to decide.
            Some(_) => {
                return self.give_up_for(turn, asked, txn, Refusal::AbortedByClient);
            }
            None => {}
        }
        if self.attempts.outcomes.was_read_only(txn) {
            return self.commit_again(turn, asked, txn);
        }
        let base = txn.transaction_id();
        match self.attempts.outcomes.decided(&base) {
            Some(decided @ Decided::Committed(_)) => {
                let answer = self.attempts.decided_answer(txn, decided);
                turn.reply(request_id, answer);
            }
            // This attempt can never take effect, even if its id commits.
            _ if self.attempts.outcomes.why_without_effect(txn).is_some() => {
                let why = self.attempts.outcomes.why_without_effect(txn).cloned();
                turn.reply(request_id, aborted(txn, why));
            }
            Some(decided) => {
                let answer = self.attempts.decided_answer(txn, decided);
                turn.reply(request_id, answer);
            }
            None => self.settle(turn, asked, txn),
        }
    }
}

fn aborted(txn: &AttemptId, why: Option<Refusal>) -> ClientReply {
    ClientReply::Decided { id: txn.to_string(), committed: false, why, token: None }
}
