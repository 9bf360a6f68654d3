//! The outcome of a transaction id: finds the outcome in the store, or settles the id as aborted for good. The id stays
//! open while another attempt of it runs.

use std::time::Duration;

use super::Transactions;
use super::attempt_probe::SettleReason;
use super::store_continuation::StoreContinuation;
use crate::attempts::{Decided, Wants, committed, leaves_no_trace};
use crate::event::PendingRequest;
use crate::peer::SessionToken;
use crate::replication::nanos;
use crate::{AttemptEnd, ClientReply, Refusal, StoreRequest, Turn};
use aft_core::{AttemptId, Outcome, TransactionId, Version};

impl Transactions {
    /// Answers a commit or an abort of an attempt that does not run on this node.
    pub(crate) fn commit_again(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        txn: &AttemptId,
    ) {
        if self.attempts.outcomes.was_read_only(txn) {
            return turn.reply(asked.request_id, committed(txn, None));
        }
        match self.attempts.outcomes.decided(&txn.transaction_id()) {
            Some(decided) => {
                let answer = self.attempts.decided_answer(txn, decided);
                turn.reply(asked.request_id, answer);
            }
            None => self.settle(turn, asked, txn),
        }
    }

    /// Finds the outcome of an attempt's id and answers the request. If the id has no outcome, settles the id as
    /// aborted for good. An id with another running attempt stays open.
    pub(super) fn settle(&mut self, turn: &mut Turn<'_>, asked: PendingRequest, txn: &AttemptId) {
        let base = txn.transaction_id();
        if self.attempts.get(txn).is_some() {
            return self.give_up_for(turn, asked, txn, Refusal::Undecided);
        }
        let running = self.attempts.running.of_id(&base).to_vec();
        if !running.is_empty() {
            let mut running = running.iter();
            // None of these attempts is being committed on this node, but the store may have an outcome of the id.
            if !running
                .any(|one| self.attempts.wait_for(turn, one, asked, Wants::Outcome(txn.clone())))
            {
                self.look_up(turn, asked, txn.clone());
            }
            return;
        }
        // The id also stays open if an attempt of it is about to begin.
        if self.attempts.running.is_opening(&base) {
            return self.look_up(turn, asked, txn.clone());
        }
        // The id is too old to be settled: it may have had an outcome that the store has forgotten. So the node only looks
        // for an outcome.
        if self.is_too_old(turn, &base) {
            let within = Some(self.outcome_time(turn, asked));
            let continuation = StoreContinuation::Settle { asked, attempt: txn.clone() };
            return self.store_ops.send(turn, StoreRequest::Outcome(base), continuation, within);
        }
        self.settle_unless_tried_again(turn, txn.clone(), SettleReason::Request(asked));
    }

    /// Makes ABORTED the outcome of an id, unless the id has an outcome or must stay open for other attempts.
    pub(super) fn settle_now(&mut self, turn: &mut Turn<'_>, txn: AttemptId, then: SettleReason) {
        let request = StoreRequest::SettleAborted(txn.transaction_id());
        match then {
            // The request only looks for an outcome, or the client has aborted this attempt. The id stays open for
            // other attempts.
            SettleReason::Request(asked)
                if txn.is_lookup()
                    || self.attempts.outcomes.why_without_effect(&txn)
                        == Some(&Refusal::AbortedByClient) =>
            {
                self.look_up_as(turn, asked, txn, true);
            }
            SettleReason::Request(asked) => {
                let within = Some(self.outcome_time(turn, asked));
                self.store_ops.send(
                    turn,
                    request,
                    StoreContinuation::Settle { asked, attempt: txn },
                    within,
                );
            }
            SettleReason::Attempt { why, wrote } => {
                self.store_ops.send(
                    turn,
                    request,
                    StoreContinuation::GiveUp { attempt: txn, why, wrote },
                    None,
                );
            }
        }
    }

    /// Time that is left to answer a request for an outcome.
    pub(super) fn outcome_time(&self, turn: &Turn<'_>, asked: PendingRequest) -> Duration {
        let spent = turn.now.elapsed.saturating_sub(asked.at);
        self.config.outcome_timeout.saturating_sub(spent)
    }

    /// Handles the store's answer to a look-up of an outcome. Another attempt of the id may still run.
    pub(super) fn looked_up(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        txn: &AttemptId,
        is_alone: bool,
        outcome: Option<Outcome>,
    ) {
        match outcome {
            Some(outcome) => {
                self.note_outcome(turn, &txn.transaction_id(), &outcome);
                self.attempts.end_decided(turn, txn);
                self.commit_again(turn, asked, txn);
            }
            None => {
                let answer = self.attempts.open_answer(txn, is_alone);
                turn.reply(asked.request_id, answer);
            }
        }
    }

    /// Asks the store for the outcome of an attempt's id and answers the request. If the id has no outcome, the id
    /// stays open.
    pub(super) fn look_up(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        attempt: AttemptId,
    ) {
        self.look_up_as(turn, asked, attempt, false);
    }

    /// Like [`look_up`](Self::look_up). `is_alone` is true if no other attempt of the id runs.
    fn look_up_as(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        attempt: AttemptId,
        is_alone: bool,
    ) {
        let (request, within) =
            (StoreRequest::Outcome(attempt.transaction_id()), self.outcome_time(turn, asked));
        self.store_ops.send(
            turn,
            request,
            StoreContinuation::LookUp { asked, attempt, is_alone },
            Some(within),
        );
    }

    /// Answers a request for the outcome of an id that is too old to be settled.
    pub(super) fn old_outcome(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        txn: &AttemptId,
        outcome: Option<Outcome>,
    ) {
        match outcome {
            Some(outcome) => self.settled(turn, asked, txn, &outcome),
            None => {
                // The store keeps outcomes for twice the retry window. If the id is younger than that, a missing
                // outcome means that the id never had one.
                let kept = nanos(self.config.retry_window * 2)
                    .saturating_sub(self.replication.clock_bound_ns());
                let made = txn.transaction_id().created_ns();
                let is_kept = made.is_some_and(|made| {
                    turn.now.wall_ns < made.saturating_add(kept)
                        && made >= self.replication.horizon().outcomes_before.0
                });
                let why = match txn.is_lookup() && is_kept {
                    true => Refusal::NothingKnown,
                    false => Refusal::TooOld(self.config.retry_window),
                };
                turn.reply(asked.request_id, ClientReply::Undecided { id: txn.to_string(), why });
            }
        }
    }

    pub(super) fn settled(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        txn: &AttemptId,
        outcome: &Outcome,
    ) {
        self.note_outcome(turn, &txn.transaction_id(), outcome);
        self.commit_again(turn, asked, txn);
    }

    /// Handles the store's decision about the id of an attempt that could not go on.
    pub(super) fn gave_up(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        why: Refusal,
        wrote: bool,
        outcome: &Outcome,
    ) {
        self.note_outcome(turn, &txn.transaction_id(), outcome);
        let others = self.attempts.get(txn).map(|a| a.branch_clock.others()).unwrap_or_default();
        let waiters = self.attempts.forget_attempt(turn, txn);
        let end = match outcome {
            Outcome::Committed(_) => AttemptEnd::Elsewhere,
            Outcome::Aborted => {
                self.attempts.outcomes.note_aborted(txn.clone(), why.clone(), leaves_no_trace(txn));
                if wrote {
                    self.attempts.outcomes.note_wrote(txn);
                }
                AttemptEnd::Aborted(why)
            }
        };
        turn.ended(txn, end);
        self.attempts.tell_outcome(turn, txn, others, outcome);
        for waiter in waiters {
            self.attempts.answer_waiter(turn, txn, waiter);
        }
    }

    /// Remembers the outcome of an id. If this node does not know the commit yet, the commit becomes readable here
    /// before any client learns of the commit. An incarnation that died before the commit became durable may have sent such a
    /// commit.
    pub(super) fn note_outcome(
        &mut self,
        turn: &mut Turn<'_>,
        base: &TransactionId,
        outcome: &Outcome,
    ) {
        let (decided, end_of_records) = match outcome {
            Outcome::Committed(commit) => {
                self.replication.learn_confirmed(turn, commit);
                let Version { timestamp: at, writer: attempt } = commit.version.clone();
                let token = SessionToken { attempt, at, place: None };
                (Decided::Committed(Some(token)), commit.end_of_records())
            }
            Outcome::Aborted => (Decided::Aborted, None),
        };
        self.attempts.outcomes.decide(base.clone(), decided, end_of_records);
    }
}
