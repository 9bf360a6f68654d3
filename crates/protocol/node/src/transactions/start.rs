//! Start: begins a new transaction, or a new attempt at a transaction id that the client has chosen.
//!
//! A retry never resumes an earlier attempt. It gets a new attempt with an empty buffer, and the earlier attempts are
//! fenced. So a function that was wrongly considered dead cannot add writes to the new attempt.

use std::time::Duration;

use super::Transactions;
use super::store_continuation::StoreContinuation;
use crate::attempts::{Decided, FastBallotRight};
use crate::effect::ClientReply;
use crate::event::{PendingRequest, RequestId};
use crate::peer::RequiredCommit;
use crate::{Refusal, StoreRequest, Turn};
use aft_core::{AttemptId, Outcome, Timestamp, TransactionId};
use aft_storage::StorageError;

impl Transactions {
    /// Begins an attempt that started at `begun`, on this node or on another one. `as_of` is the time at which the attempt
    /// judges whether values have expired.
    pub(super) fn begin(
        &mut self,
        turn: &mut Turn<'_>,
        id: AttemptId,
        begun: Duration,
        fast_ballot_right: FastBallotRight,
        as_of: Timestamp,
    ) {
        let newest = self.replication.newest_at(turn.now, begun);
        self.attempts.begin(turn, id, begun, fast_ballot_right, newest, as_of);
    }

    /// Begins an attempt now, for a client that has seen the commits in `required`.
    pub(super) fn begin_here(
        &mut self,
        turn: &mut Turn<'_>,
        id: AttemptId,
        fast_ballot_right: FastBallotRight,
        required: Vec<RequiredCommit>,
    ) {
        let seen = required.iter().map(|required| required.token.at).max().unwrap_or_default();
        let as_of = self.replication.expiry_time(turn.now, seen);
        self.begin(turn, id.clone(), turn.now.elapsed, fast_ballot_right, as_of);
        self.attempts.require(&id, required);
    }

    /// Begins a transaction that must see the commits in `required`. This node can read all of them.
    pub(super) fn start(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        id: Option<TransactionId>,
        required: Vec<RequiredCommit>,
    ) {
        if let Err(why) =
            self.attempts.may_begin().and_then(|()| self.attempts.may_require(&required))
        {
            return turn.reply(asked.request_id, refused_start(why));
        }
        match id {
            None => {
                let attempt = self.ids.first_attempt(turn.now.wall_ns);
                self.begin_here(turn, attempt.clone(), FastBallotRight::Here, required);
                turn.reply(asked.request_id, ClientReply::Started(attempt));
            }
            Some(base) if self.take_handed_out(turn, &base) => {
                let attempt = AttemptId::first(&base);
                self.begin_here(turn, attempt.clone(), FastBallotRight::Here, required);
                turn.reply(asked.request_id, ClientReply::Started(attempt));
            }
            Some(base) => self.retry(turn, asked, base, required),
        }
    }

    /// Begins an attempt at `base`, unless the outcome of the id is known or is being decided.
    fn retry(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        base: TransactionId,
        required: Vec<RequiredCommit>,
    ) {
        if self.attempts.answer_decided_start(turn, asked.request_id, &base)
            || self.attempts.wait_to_start(turn, asked, &base)
        {
            return;
        }
        self.attempts.fence(turn, &base);
        self.attempts.running.begin_opening(&base);
        let within = Some(self.config.time_left(turn.now, asked.at));
        let continuation = StoreContinuation::Start { asked, base: base.clone(), required };
        self.store_ops.send(turn, StoreRequest::Outcome(base), continuation, within);
    }

    /// Handles the outcome of an id that a client wants to retry.
    pub(super) fn start_outcome(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        base: TransactionId,
        required: Vec<RequiredCommit>,
        outcome: Option<Outcome>,
    ) {
        self.attempts.running.end_opening(&base);
        if let Some(outcome) = outcome {
            self.note_outcome(turn, &base, &outcome);
        }
        // Another attempt may have begun or ended while the store was asked.
        let request_id = asked.request_id;
        if self.attempts.answer_decided_start(turn, request_id, &base)
            || self.attempts.wait_to_start(turn, asked, &base)
        {
            return;
        }
        if self.is_too_old(turn, &base) {
            // The id may have had an outcome that is forgotten by now.
            let why = Refusal::TooOld(self.config.retry_window);
            return turn.reply(request_id, refused_start(why));
        }
        if self.attempts.outcomes.was_read_only(&AttemptId::first(&base)) {
            let answer = self.attempts.decided_start(&base, &Decided::Committed(None));
            return turn.reply(request_id, answer);
        }
        if let Err(why) =
            self.attempts.may_begin().and_then(|()| self.attempts.may_require(&required))
        {
            return turn.reply(request_id, refused_start(why));
        }
        self.attempts.fence(turn, &base);
        let attempt = self.ids.attempt(&base);
        self.begin_here(turn, attempt.clone(), FastBallotRight::No, required);
        turn.reply(request_id, ClientReply::Started(attempt));
    }

    pub(super) fn start_failed(
        &self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        error: Option<StorageError>,
    ) {
        let why = Refusal::not_served(error, self.config.request_timeout);
        turn.reply(request_id, refused_start(why));
    }

    pub(super) fn is_too_old(&self, turn: &Turn<'_>, base: &TransactionId) -> bool {
        let window_ns = u64::try_from(self.config.retry_window.as_nanos()).unwrap_or(u64::MAX);
        let Some(created) = base.created_ns() else { return false };
        // The clock was set back after this id was made. This incarnation may have forgotten outcomes from before that.
        let is_ahead = created > turn.now.wall_ns.saturating_add(self.replication.clock_bound_ns());
        // The store's mark holds also if this node's clock is wrong, or if the node has asked for a longer window since.
        let forgotten_before =
            self.config.forgotten_before.max(self.replication.horizon().ids_before);
        if created < forgotten_before.0
            || is_ahead && created < self.replication.outcomes_deleted_before().0
        {
            return true;
        }
        let until = created.saturating_add(window_ns);
        until < turn.now.wall_ns && until < self.replication.ids_age_by(turn.now)
    }
}

/// A refused start has begun no attempt, so the reply names none.
fn refused_start(why: Refusal) -> ClientReply {
    ClientReply::Undecided { id: String::new(), why }
}
