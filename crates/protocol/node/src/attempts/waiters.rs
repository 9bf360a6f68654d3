//! Requests that wait for the outcome of an attempt, and their answers.

use super::{Attempts, Decided, Waiter, Wants, leaves_no_trace};
use crate::event::{PendingRequest, RequestId};
use crate::peer::SessionToken;
use crate::{ClientReply, Refusal, Timer, Turn};
use aft_core::{AttemptId, TransactionId};

impl Attempts {
    /// Lets a request wait for the outcome of an attempt, if that outcome is being decided.
    pub(crate) fn wait_for(
        &mut self,
        turn: &mut Turn<'_>,
        attempt: &AttemptId,
        asked: PendingRequest,
        wants: Wants,
    ) -> bool {
        let within = match wants {
            Wants::Outcome(_) => self.config.outcome_timeout,
            Wants::Start(_) | Wants::Put(_) => self.config.request_timeout,
        };
        let Some(entry) = self.running.get_mut(attempt) else {
            return false;
        };
        let Some(waiters) = entry.phase.waiters() else { return false };
        let PendingRequest { request_id, at: since } = asked;
        let at = (since + within).max(turn.now.elapsed);
        let timer = turn.timers.set(at, Timer::Waiter(attempt.clone(), request_id));
        waiters.push_back(Waiter { request_id, wants, timer });
        true
    }

    /// Lets a start request wait if an attempt of the same id is being committed. Such an attempt cannot be fenced.
    pub(crate) fn wait_to_start(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        base: &TransactionId,
    ) -> bool {
        let running = self.running.of_id(base).to_vec();
        running.iter().any(|one| self.wait_for(turn, one, asked, Wants::Start(base.clone())))
    }

    pub(crate) fn answer_decided_start(
        &self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        base: &TransactionId,
    ) -> bool {
        let Some(decided) = self.outcomes.decided(base) else {
            return false;
        };
        let answer = self.decided_start(base, decided);
        turn.reply(request_id, answer);
        true
    }

    /// The answer to a start request whose id is already decided.
    pub(crate) fn decided_start(&self, base: &TransactionId, decided: &Decided) -> ClientReply {
        let id = base.to_string();
        match decided {
            Decided::Committed(token) => {
                ClientReply::Decided { id, committed: true, why: None, token: token.clone() }
            }
            Decided::Aborted => {
                let why = Some(Refusal::SettledAborted);
                ClientReply::Decided { id, committed: false, why, token: None }
            }
        }
    }

    /// Answers a waiting request with the outcome of the attempt's id.
    pub(crate) fn answer_waiter(&mut self, turn: &mut Turn<'_>, txn: &AttemptId, waiter: Waiter) {
        turn.timers.cancel(waiter.timer);
        let base = txn.transaction_id();
        let read_only = Decided::Committed(None);
        let decided = match (&waiter.wants, self.outcomes.was_read_only(txn)) {
            // Another attempt of the id may have written something.
            (Wants::Outcome(asked), true) if asked != txn => None,
            (_, true) => Some(&read_only),
            (_, false) => self.outcomes.decided(&base),
        };
        let Some(decided) = decided else {
            return turn.reply(waiter.request_id, waiter.wants.undecided(Refusal::Undecided));
        };
        let answer = match (waiter.wants, decided) {
            (Wants::Outcome(asked), _) => self.decided_answer(&asked, decided),
            (Wants::Start(base), _) => self.decided_start(&base, decided),
            (Wants::Put(results), Decided::Committed(token)) => {
                ClientReply::Autocommitted { results, token: token.clone() }
            }
            (Wants::Put(_), Decided::Aborted) => ClientReply::Refused(Refusal::SettledAborted),
        };
        turn.reply(waiter.request_id, answer);
    }

    /// The answer to a commit or an abort of an attempt whose id has an outcome.
    pub(crate) fn decided_answer(&self, txn: &AttemptId, decided: &Decided) -> ClientReply {
        let id = txn.to_string();
        match decided {
            Decided::Committed(token) => {
                let shows = |token: &&SessionToken| {
                    token.at != SessionToken::NOTHING || token.attempt != *txn
                };
                committed(txn, token.as_ref().filter(shows).cloned())
            }
            Decided::Aborted => {
                let is_certain = self.is_certain(txn);
                let why = if is_certain { self.why_gone(txn) } else { Refusal::NothingKnown };
                ClientReply::Decided { id, committed: false, why: Some(why), token: None }
            }
        }
    }

    /// Whether no client was told COMMITTED of an attempt, given that its id is settled as aborted. Only the first attempt
    /// of an id that a node generated can be uncertain: if it wrote nothing, its commit was not stored. The answer is
    /// ABORTED all the same, because it does no harm to run such an attempt again.
    fn is_certain(&self, txn: &AttemptId) -> bool {
        !leaves_no_trace(txn)
            || self.outcomes.wrote(txn) == Some(true)
            || self.outcomes.why_without_effect(txn).is_some()
    }

    /// The answer to a commit or an abort of an attempt whose id has no outcome.
    pub(crate) fn open_answer(&self, txn: &AttemptId, is_alone: bool) -> ClientReply {
        let id = txn.to_string();
        if self.running.get(txn).is_some() {
            return ClientReply::Undecided { id, why: Refusal::Undecided };
        }
        let is_alone = is_alone && !self.is_tried_by_another(txn);
        if is_alone && txn.is_lookup() {
            return ClientReply::Undecided { id, why: Refusal::NothingKnown };
        }
        match self.outcomes.why_without_effect(txn).filter(|_| is_alone) {
            Some(why) => {
                ClientReply::Decided { id, committed: false, why: Some(why.clone()), token: None }
            }
            None => ClientReply::Undecided { id, why: Refusal::Superseded },
        }
    }
}

/// Answers requests that wait for an outcome that this node cannot tell.
pub(crate) fn leave_undecided(
    turn: &mut Turn<'_>,
    waiters: impl IntoIterator<Item = Waiter>,
    why: &Refusal,
) {
    for Waiter { request_id, wants, timer } in waiters {
        turn.timers.cancel(timer);
        turn.reply(request_id, wants.undecided(why.clone()));
    }
}

pub(crate) fn committed(txn: &AttemptId, token: Option<SessionToken>) -> ClientReply {
    ClientReply::Decided { id: txn.to_string(), committed: true, why: None, token }
}
