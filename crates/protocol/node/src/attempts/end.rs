//! The end of attempts on this node, and the answers to requests that name an ended attempt.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::{Attempts, Decided, Phase, Waiter, leave_undecided};
use crate::peer::{Address, Finished, PeerMessage};
use crate::{AttemptEnd, Refusal, Turn};
use aft_core::{AttemptId, Commit, Outcome};

impl Attempts {
    /// Ends an attempt whose commit record was never sent. The attempt has no effect.
    pub(crate) fn end_aborted(&mut self, turn: &mut Turn<'_>, id: &AttemptId, why: Refusal) {
        let Some(attempt) = self.running.get(id) else { return };
        if matches!(attempt.phase, Phase::Committing { .. }) {
            return;
        }
        let (others, wrote) = (attempt.branch_clock.others(), attempt.has_written());
        let waiters = self.forget_attempt(turn, id);
        self.outcomes.note_aborted(id.clone(), why.clone(), !others.is_empty());
        if wrote {
            self.outcomes.note_wrote(id);
        }
        turn.ended(id, AttemptEnd::Aborted(why));
        self.send_finished(turn, id, others, None);
        leave_undecided(turn, waiters, &Refusal::Superseded);
    }

    /// Drops an attempt. Returns the requests that wait for its outcome, which the caller must answer.
    pub(crate) fn forget_attempt(
        &mut self,
        turn: &mut Turn<'_>,
        id: &AttemptId,
    ) -> VecDeque<Waiter> {
        let attempt = self.running.remove(id);
        if let Some(attempt) =
            attempt.as_ref().filter(|attempt| !attempt.branch_clock.stayed_here())
        {
            let too_old = turn.now.elapsed.saturating_sub(self.config.lifetime_max);
            self.tombstones.note(id, attempt.begun, too_old);
        }
        match attempt.map(|attempt| attempt.phase) {
            Some(Phase::Running { timer } | Phase::HandedOut { timer, .. }) => {
                turn.timers.cancel(timer);
                VecDeque::new()
            }
            Some(Phase::Preparing(prepare)) => prepare.waiters,
            Some(Phase::Committing { waiters }) => waiters,
            None => VecDeque::new(),
        }
    }

    /// Notes that a request uses the attempt now. Returns an error if the attempt cannot be used.
    pub(crate) fn use_attempt(&mut self, turn: &Turn<'_>, id: &AttemptId) -> Result<(), Refusal> {
        let Some(attempt) = self.running.get_mut(id) else {
            return Err(self.why_gone(id));
        };
        attempt.touched = turn.now.elapsed;
        match attempt.phase {
            Phase::Running { .. } => Ok(()),
            _ => Err(Refusal::Committing),
        }
    }

    /// Whether the node may have forgotten that an attempt ended here. `begun` is the start time of the attempt.
    pub(crate) fn may_have_forgotten(&self, begun: Duration) -> bool {
        self.tombstones.may_have_forgotten(begun)
    }

    /// Whether the attempt has ended on this node, so that it cannot go on here.
    pub(crate) fn has_ended(&self, id: &AttemptId) -> bool {
        self.outcomes.is_over(id) || self.tombstones.has(id)
    }

    pub(crate) fn why_gone(&self, id: &AttemptId) -> Refusal {
        if let Some(why) = self.outcomes.why_aborted(id) {
            return why.clone();
        }
        if self.outcomes.was_read_only(id) {
            return Refusal::AlreadyCommitted;
        }
        match self.outcomes.decided(&id.transaction_id()) {
            Some(Decided::Committed(_)) => Refusal::AlreadyCommitted,
            Some(Decided::Aborted) => Refusal::SettledAborted,
            None if !self.running.of_id(&id.transaction_id()).is_empty() => Refusal::Fenced,
            None => Refusal::Unknown,
        }
    }

    /// Drops an attempt that has ended on another node.
    pub(crate) fn end_elsewhere(&mut self, turn: &mut Turn<'_>, txn: &AttemptId, why: Refusal) {
        let Some(attempt) = self.running.get(txn) else { return };
        let wrote = attempt.has_written();
        if matches!(attempt.phase, Phase::Running { .. } | Phase::HandedOut { .. }) {
            self.forget_attempt(turn, txn);
            self.outcomes.note_aborted(txn.clone(), why, true);
            if wrote {
                self.outcomes.note_wrote(txn);
            }
            turn.ended(txn, AttemptEnd::Elsewhere);
        }
    }

    /// Drops an attempt that another node has committed. Its state on this node is of no use any more.
    pub(crate) fn leave(&mut self, turn: &mut Turn<'_>, txn: &AttemptId) {
        self.end_elsewhere(turn, txn, Refusal::AlreadyCommitted);
    }

    /// Tells other nodes how an attempt ended. `end` has three forms:
    ///
    /// - `Some(Some(commit))`: the attempt committed.
    /// - `Some(None)`: the attempt committed without writes.
    /// - `None`: the attempt did not take effect.
    pub(crate) fn send_finished(
        &self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        others: BTreeSet<Address>,
        end: Option<Option<Arc<Commit>>>,
    ) {
        for to in others {
            let from = self.config.address.clone();
            let over = Finished { from, attempt: txn.clone(), end: end.clone() };
            turn.send(to, PeerMessage::Finished(over));
        }
    }

    /// Ends an attempt on this node when the store may have forgotten the outcome of its id.
    pub(crate) fn end_forgotten(&mut self, turn: &mut Turn<'_>, txn: &AttemptId) {
        let waiters = self.forget_attempt(turn, txn);
        let why = Refusal::TooOld(self.config.retry_window);
        self.outcomes.note_aborted(txn.clone(), why.clone(), true);
        turn.ended(txn, AttemptEnd::Elsewhere);
        leave_undecided(turn, waiters, &why);
    }

    pub(crate) fn end_read_only(&mut self, turn: &mut Turn<'_>, txn: &AttemptId) {
        let others = self.running.get(txn).map(|a| a.branch_clock.others()).unwrap_or_default();
        let waiters = self.forget_attempt(turn, txn);
        // This node generated the id, so the outcome is not stored. Another node that is asked for it takes the
        // attempt for a lost one.
        self.outcomes.note_read_only(txn);
        turn.ended(txn, AttemptEnd::ReadOnly);
        self.send_finished(turn, txn, others, Some(None));
        for waiter in waiters {
            self.answer_waiter(turn, txn, waiter);
        }
    }

    pub(crate) fn note_lost(&mut self, turn: &mut Turn<'_>, txn: &AttemptId, why: Refusal) {
        self.outcomes.note_aborted(txn.clone(), why.clone(), false);
        turn.ended(txn, AttemptEnd::Aborted(why));
    }

    /// Ends an attempt because another attempt of its id runs or may run. The id stays open.
    pub(crate) fn superseded(&mut self, turn: &mut Turn<'_>, txn: &AttemptId) {
        let others = self.running.get(txn).map(|a| a.branch_clock.others()).unwrap_or_default();
        let waiters = self.forget_attempt(turn, txn);
        self.outcomes.note_aborted(txn.clone(), Refusal::Fenced, true);
        turn.ended(txn, AttemptEnd::Elsewhere);
        self.send_finished(turn, txn, others, None);
        leave_undecided(turn, waiters, &Refusal::Superseded);
    }

    pub(crate) fn tell_outcome(
        &self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        others: BTreeSet<Address>,
        outcome: &Outcome,
    ) {
        let end = match outcome {
            Outcome::Committed(commit) if commit.version.writer == *txn => {
                Some(Some(commit.clone()))
            }
            _ => None,
        };
        self.send_finished(turn, txn, others, end);
    }

    /// Drops the running attempts of an id that has an outcome. Nothing that they do here can take effect any more.
    pub(crate) fn end_decided(&mut self, turn: &mut Turn<'_>, txn: &AttemptId) {
        let base = txn.transaction_id();
        let is_committed = matches!(self.outcomes.decided(&base), Some(Decided::Committed(_)));
        let running = self.running.of_id(&base).to_vec();
        for attempt in running.into_iter().chain([txn.clone()]) {
            match is_committed {
                true => self.leave(turn, &attempt),
                false => self.end_elsewhere(turn, &attempt, Refusal::SettledAborted),
            }
        }
    }
}

/// Whether an attempt may have committed without a stored outcome. This is possible only for the first attempt of an id
/// that a node generated.
pub(crate) fn leaves_no_trace(txn: &AttemptId) -> bool {
    txn.is_of_first_try() && txn.transaction_id().created_ns().is_some()
}

#[cfg(test)]
mod tests {
    use foldhash::fast::FixedState;

    use super::*;
    use crate::attempts::{FastBallotRight, Wants};
    use crate::event::{PendingRequest, RequestId};
    use crate::testing::{Turns, attempt};
    use crate::{ClientReply, Effect, NodeConfig};
    use aft_core::Timestamp;

    #[test]
    fn a_newer_attempt_fences_the_earlier_ones_but_not_a_commit() {
        let mut turns = Turns::new();
        let config = Arc::new(NodeConfig::default());
        let mut attempts = Attempts::new(config, &FixedState::with_seed(1));
        let (idle, committing) = (attempt("t.1"), attempt("t.2"));
        for id in [&idle, &committing] {
            let right = FastBallotRight::No;
            attempts.begin(
                &mut turns.at(0),
                id.clone(),
                Duration::ZERO,
                right,
                Timestamp(0),
                Timestamp(0),
            );
        }
        let waiters = VecDeque::new();
        attempts.get_mut(&committing).unwrap().phase = Phase::Committing { waiters };
        attempts.fence(&mut turns.at(1), &idle.transaction_id());
        assert_eq!(attempts.use_attempt(&turns.at(1), &idle), Err(Refusal::Fenced));
        assert_eq!(attempts.use_attempt(&turns.at(1), &committing), Err(Refusal::Committing));
        let asked = PendingRequest { request_id: RequestId(7), at: Duration::ZERO };
        let wants = Wants::Outcome(committing.clone());
        assert!(attempts.wait_for(&mut turns.at(1), &committing, asked, wants));
        attempts.end_forgotten(&mut turns.at(2), &committing);
        let is_answer = |effect: &Effect| {
            matches!(
                effect,
                Effect::Reply { request_id: RequestId(7), answer: ClientReply::Undecided { .. } }
            )
        };
        assert_eq!(turns.effects.iter().filter(|effect| is_answer(effect)).count(), 1);
    }
}
