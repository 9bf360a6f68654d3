//! What the node does when the store begins a new history, after a restart or a failover of its server.
//!
//! The new server may lack commits that this node knows and that transactions have read. So the node drops all that it has cached,
//! and aborts its transactions. Like a node that starts, it then reads a short log whole, and a long one from its end. Requests
//! wait for that until their deadline. On a node that follows no log, they wait in the same way for a check-in.

use std::collections::VecDeque;
use std::time::Duration;

use super::attempts::Phase;
use super::dispatch::Parts;
use super::{
    Branch, ClientReply, Errand, Event, OpId, Refusal, StoreResult, Timer, TokenRequest, Turn,
    store_requests,
};
use aft_storage::StorageError;

/// Most waiting requests that are handled for one event.
const RELEASED_AT_ONCE: usize = 8;
/// Pause before the next ones, unless a new request comes first.
const RELEASE_PAUSE: Duration = Duration::from_millis(1);

/// Requests that wait until the node has read the log, oldest first.
pub(super) type HeldRequests = VecDeque<HeldRequest>;

#[derive(Debug)]
pub(super) struct HeldRequest {
    event: Event,
    asked_at: Duration,
    branch: Option<Branch>,
}

impl Parts {
    pub(super) fn begin_history(&mut self, turn: &mut Turn<'_>) {
        let Self { transactions, reads, garbage, .. } = self;
        // These reads have chosen among the versions of the former history.
        for id in reads.store_ops.matching(|_| true) {
            if let Some(op) = reads.store_ops.get_mut(id) {
                op.last_error = Some(reloading());
            }
            reads.give_up(turn, &mut transactions.replication, id);
        }
        garbage.store_ops.outdate();
        transactions.begin_history(turn);
    }

    /// Replaces a result that the former server may have sent, or that has waited during an absence, by a failure, so that the request is repeated.
    pub(super) fn unless_outdated(&mut self, id: OpId, result: StoreResult) -> StoreResult {
        let Self { transactions, reads, garbage, .. } = self;
        let outdated = (transactions.store_ops.take_outdated(id))
            .or_else(|| transactions.replication.doubts.take_outdated(id))
            .or_else(|| reads.store_ops.take_outdated(id))
            .or_else(|| garbage.store_ops.take_outdated(id));
        let why = "the store's server was restarted or replaced, or this sidecar was away, during the request";
        outdated.map_or(result, |request| {
            store_requests::failed(request, &StorageError::Unconfirmed(why.to_owned()))
        })
    }

    /// Keeps a request that needs the version index while the node reads the log, or while older requests wait. Returns any
    /// other event.
    pub(super) fn hold_while_reloading(
        &mut self,
        turn: &mut Turn<'_>,
        event: Event,
    ) -> Option<Event> {
        let checks_in = self.transactions.mode().checks_in();
        let may_wait = checks_in || self.is_behind(turn) || !self.held.is_empty();
        if !may_wait || !self.needs_index(&event) {
            return Some(event);
        }
        // An early check-in goes behind a call to the store. Otherwise the next call would wait for its connection.
        if checks_in && !matches!(event, Event::Start { .. } | Event::Put { txn: Some(_), .. }) {
            self.transactions.replication.renew_check_in(turn.now);
        }
        if !self.is_behind(turn) && self.held.is_empty() {
            return Some(event);
        }
        turn.timers.set(turn.asked_at + self.transactions.request_timeout(), Timer::Held);
        self.held.push_back(HeldRequest { event, asked_at: turn.asked_at, branch: turn.branch });
        self.release_held(turn);
        None
    }

    /// Whether the node must hear from the store before it serves a request.
    fn is_behind(&self, turn: &Turn<'_>) -> bool {
        let replication = &self.transactions.replication;
        replication.is_reloading() || replication.lacks_check_in(turn.now)
    }

    fn needs_index(&self, event: &Event) -> bool {
        match event {
            // The check-in may find a new history, which would abort the new attempt.
            Event::Start { .. } => self.transactions.mode().checks_in(),
            Event::Errand { errand: Errand::LookUp(..), .. }
            | Event::Token {
                asked: TokenRequest::Begin { .. } | TokenRequest::Unpack { .. },
                ..
            }
            | Event::Get { txn: None, .. }
            | Event::Scan { txn: None, .. }
            | Event::Put { txn: None, .. } => true,
            Event::Get { txn: Some(txn), .. }
            | Event::Scan { txn: Some(txn), .. }
            | Event::Put { txn: Some(txn), .. }
            | Event::Commit { txn, .. } => {
                let attempt = self.transactions.attempts.get(txn);
                attempt.is_some_and(|attempt| matches!(attempt.phase, Phase::Running { .. }))
            }
            _ => false,
        }
    }

    /// Handles the oldest waiting requests, if the log was read.
    pub(super) fn release_held(&mut self, turn: &mut Turn<'_>) {
        if self.held.is_empty() {
            return;
        }
        if self.transactions.mode().checks_in() {
            self.transactions.replication.renew_check_in(turn.now);
        }
        if self.is_behind(turn) {
            return;
        }
        self.refuse_overdue(turn);
        for _ in 0..RELEASED_AT_ONCE {
            let Some(HeldRequest { event, asked_at, branch }) = self.held.pop_front() else {
                break;
            };
            (turn.asked_at, turn.branch) = (asked_at, branch);
            self.dispatch(turn, event);
        }
        (turn.asked_at, turn.branch) = (turn.now.elapsed, None);
        if !self.held.is_empty() {
            turn.timers.set(turn.now.elapsed + RELEASE_PAUSE, Timer::ReleaseHeld);
        }
    }

    /// Answers the waiting requests whose time is over.
    pub(super) fn refuse_overdue(&mut self, turn: &mut Turn<'_>) {
        let (now, timeout) = (turn.now.elapsed, self.transactions.request_timeout());
        let cause = if self.transactions.mode().checks_in() { unanswered } else { reloading };
        self.held.retain(|held| {
            let is_overdue = now >= held.asked_at + timeout;
            if is_overdue {
                refuse(turn, &held.event, cause());
            }
            !is_overdue
        });
    }
}

fn refuse(turn: &mut Turn<'_>, event: &Event, cause: StorageError) {
    let why = Refusal::Storage(cause);
    match event {
        Event::Start { request_id, .. } => {
            turn.reply(*request_id, ClientReply::Undecided { id: String::new(), why });
        }
        Event::Commit { request_id, txn, .. } => {
            turn.reply(*request_id, ClientReply::Undecided { id: txn.to_string(), why });
        }
        Event::Errand { request_id, .. }
        | Event::Token { request_id, .. }
        | Event::Get { request_id, .. }
        | Event::Scan { request_id, .. }
        | Event::Put { request_id, .. } => {
            turn.reply(*request_id, ClientReply::Refused(why));
        }
        _ => {}
    }
}

fn unanswered() -> StorageError {
    StorageError::Refused("it does not answer this sidecar, whose log has the cause".to_owned())
}

fn reloading() -> StorageError {
    let why = "its server was restarted or replaced, and this sidecar reads the commit log again";
    StorageError::Refused(why.to_owned())
}
