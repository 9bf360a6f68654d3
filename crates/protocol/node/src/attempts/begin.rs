//! The start of attempts on this node.

use std::time::Duration;

use super::{Attempt, Attempts, BranchClock, FastBallotRight, Phase, READ_BYTES_MAX, Updates};
use crate::event::Isolation;
use crate::peer::{RequiredCommit, SessionToken};
use crate::{Refusal, Timer, Turn};
use aft_core::{AttemptId, ReadSet, Timestamp, TransactionId, WriteBuffer};

impl Attempts {
    /// Adds a running attempt to the tables of this node. `newest` is the newest version that existed when the attempt
    /// began, on whichever node that was. `as_of` is the time at which the attempt judges whether values have expired.
    pub(crate) fn begin(
        &mut self,
        turn: &mut Turn<'_>,
        id: AttemptId,
        begun: Duration,
        fast_ballot_right: FastBallotRight,
        newest: Timestamp,
        as_of: Timestamp,
    ) {
        let idle_end = turn.now.elapsed + self.config.idle_max;
        let first_look = idle_end.min(begun + self.config.lifetime_max);
        let timer = turn.timers.set(first_look, Timer::Attempt(id.clone()));
        let mut reads = ReadSet::new(&self.hasher);
        reads.begin_with(newest);
        let attempt = Attempt {
            read_bytes: 0,
            reads,
            foreign_values: Default::default(),
            writes: WriteBuffer::default(),
            begun,
            touched: turn.now.elapsed,
            phase: Phase::Running { timer },
            held_bytes: 0,
            fast_ballot_right,
            branch_clock: BranchClock::default(),
            updates: Updates::default(),
            epoch: 0,
            unconfirmed: None,
            as_of,
            isolation: Isolation::default(),
            names_level: false,
            guarded: Default::default(),
            reads_fresh: false,
            presumed_forgotten: None,
            remember: Duration::ZERO,
            chained: None,
            inherited: None,
            sums: None,
            early_look_up: None,
            required: Default::default(),
        };
        self.running.insert(id, attempt);
    }

    /// Moves the time by which a new attempt judges lifetimes back by `age`.
    pub(crate) fn backdate(&mut self, txn: &AttemptId, age: Duration) {
        let Some(attempt) = self.running.get_mut(txn) else { return };
        // An attempt that had begun earlier would have timed out, so the store need not keep expired values for longer.
        let age_ns = u64::try_from(age.min(self.config.idle_max).as_nanos()).unwrap_or(u64::MAX);
        // A value that had expired for the client on a node with a later clock must not come back.
        let is_foreign = |token: &&SessionToken| {
            token.place.as_ref().is_none_or(|(origin, _)| origin.node != self.config.address)
        };
        let tokens = attempt.required.values().map(|required| &required.token);
        let seen = tokens.filter(is_foreign).map(|token| token.at).max().unwrap_or_default();
        let earlier = Timestamp(attempt.as_of.0.saturating_sub(age_ns));
        attempt.as_of = attempt.as_of.min(earlier.max(seen));
    }

    pub(crate) fn may_begin(&self) -> Result<(), Refusal> {
        if self.is_draining {
            return Err(Refusal::Draining);
        }
        let max = self.config.txn_max;
        if self.running.len() >= max {
            return Err(Refusal::TooManyTransactions { max });
        }
        Ok(())
    }

    /// Ends the earlier attempts of an id, except those that go on after tokens. A platform may deliver a first function again
    /// while the later ones run.
    pub(crate) fn fence(&mut self, turn: &mut Turn<'_>, base: &TransactionId) {
        for earlier in self.running.of_id(base).to_vec() {
            if self.running.get(&earlier).is_some_and(|attempt| attempt.inherited.is_none()) {
                self.end_aborted(turn, &earlier, Refusal::Fenced);
            }
        }
    }

    /// Whether another attempt of the same id runs on this node, or is about to begin here.
    pub(crate) fn is_tried_by_another(&self, attempt: &AttemptId) -> bool {
        let base = attempt.transaction_id();
        self.running.is_opening(&base)
            || self.running.of_id(&base).iter().any(|running| running != attempt)
    }

    /// Whether there is memory for the required commits of a new transaction.
    pub(crate) fn may_require(&self, required: &[RequiredCommit]) -> Result<(), Refusal> {
        let is_full = self.running.read_bytes() > READ_BYTES_MAX;
        if is_full && self.config.has_peers && !required.is_empty() {
            return Err(Refusal::ReadsFull { max: READ_BYTES_MAX });
        }
        Ok(())
    }

    /// Notes the commits that a new transaction must see.
    pub(crate) fn require(&mut self, txn: &AttemptId, required: Vec<RequiredCommit>) {
        if let Some(attempt) = self.running.get_mut(txn).filter(|_| self.config.has_peers) {
            required.iter().for_each(|required| attempt.add_required(required));
            self.running.note_reads(txn);
        }
    }
}
