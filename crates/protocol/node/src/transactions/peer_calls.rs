//! Requests to other nodes that have no reply yet.
//!
//! Messages get lost, so the node repeats a request until the reply arrives. Nodes die, so the node gives a request up
//! after a time limit. Therefore every request may arrive more than once. While a large reply is arriving, the time limit
//! counts from its latest part.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use foldhash::fast::FixedState;

use super::Transactions;
use crate::event::PendingRequest;
use crate::peer::{Address, Origin, PeerMessage};
use crate::{ClientReply, Refusal, Timer, Turn};
use aft_core::timers::TimerId;
use aft_core::{AttemptId, Key, Map};

/// Time between two repetitions of a request.
const AGAIN: Duration = Duration::from_millis(250);
/// Most requests that may be open at a time. Live nodes reply quickly, so this limit is only reached when nodes are
/// gone.
const OPEN_MAX: usize = 4_096;

/// A request to another node that has no reply yet.
#[derive(Debug)]
pub(crate) struct PeerCall {
    pub(crate) to: Address,
    pub(crate) message: PeerMessage,
    pub(crate) continuation: PeerContinuation,
    /// When the request was first sent.
    pub(crate) since: Duration,
    /// Whether the request was never sent, because too many requests were open.
    is_refused: bool,
    /// The latest time to which a large reply can move the deadline.
    latest: Duration,
    /// When the request was first sent, or when the last part of a large reply came from its receiver.
    heard_at: Duration,
    again: TimerId,
    deadline: TimerId,
}

impl PeerCall {
    fn is_hand_over(&self) -> bool {
        matches!(self.continuation, PeerContinuation::Migration { .. })
    }
}

/// What the node does with the reply.
#[derive(Debug)]
pub(crate) enum PeerContinuation {
    /// Continue the attempt on this node.
    Migration { attempt: AttemptId, then: AfterMigration, tries: u32 },
    /// Answer a get.
    BufferedRead { get: u64, key: Key },
    /// Commit the attempt.
    Gather { attempt: AttemptId, from: Origin, keys: Vec<Key> },
    /// Settle a transaction id as ABORTED.
    Probe { inquiry: u64 },
    /// Answer a commit request for a transaction that has continued on another node.
    Forward { asked: PendingRequest, attempt: AttemptId },
}

/// What follows when an attempt has migrated here.
#[derive(Debug, Clone)]
pub(crate) enum AfterMigration {
    /// The client gets a reply, by the deadline of its request.
    Reply(PendingRequest),
    /// A commit continues that waited for the branch on this node.
    Merged(Address),
}

/// All requests to other nodes that have no reply yet.
#[derive(Debug)]
pub(crate) struct PeerCalls {
    open: Map<u64, PeerCall>,
    /// Number of migration requests in `open`.
    hand_overs: usize,
    /// Secret of this node, different in each incarnation.
    seed: u64,
    last_id: u64,
    /// Time limit for the reply to a request. See [`NodeConfig::peer_timeout`](crate::NodeConfig::peer_timeout).
    timeout: Duration,
}

impl PeerCalls {
    pub(crate) fn new(timeout: Duration, seed: u64, hasher: &FixedState) -> Self {
        Self { open: Map::with_hasher(hasher.clone()), hand_overs: 0, seed, last_id: 0, timeout }
    }

    /// Returns the number of a new request. Only the receiver of a request learns the number, so a stranger cannot send
    /// a valid reply. The numbers of different incarnations differ, because replies to an earlier incarnation may still
    /// arrive.
    pub(crate) fn next(&mut self) -> u64 {
        self.last_id += 1;
        let mut hasher = DefaultHasher::new();
        (self.seed, self.last_id).hash(&mut hasher);
        // Never 0, which means "no number". The highest bit is free: it marks client requests that other nodes have
        // passed on.
        (hasher.finish() >> 1).max(1)
    }

    pub(crate) fn get(&self, number: u64) -> Option<&PeerCall> {
        self.open.get(&number)
    }

    /// Whether this request reads a value that an attempt wrote on another node.
    pub(crate) fn is_buffered_read(&self, number: u64) -> bool {
        self.get(number)
            .is_some_and(|call| matches!(call.continuation, PeerContinuation::BufferedRead { .. }))
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Whether `more` additional requests may be open. A request above the limit is not sent and fails in
    /// [`Transactions::call_unanswered`].
    pub(crate) fn may_ask(&self, more: usize) -> Result<(), Refusal> {
        let max = OPEN_MAX;
        if self.len() + more > max { Err(Refusal::TooManyQuestions { max }) } else { Ok(()) }
    }

    /// Number of open migration requests.
    pub(super) fn hand_overs(&self) -> usize {
        self.hand_overs
    }

    /// Sends a request to another node. The request is given up after the time limit for replies.
    pub(crate) fn send(
        &mut self,
        turn: &mut Turn<'_>,
        number: u64,
        to: Address,
        message: PeerMessage,
        continuation: PeerContinuation,
    ) {
        self.send_within(turn, number, to, message, continuation, self.timeout);
    }

    /// Sends a request to another node. The request is given up after `within`.
    pub(crate) fn send_within(
        &mut self,
        turn: &mut Turn<'_>,
        number: u64,
        to: Address,
        message: PeerMessage,
        continuation: PeerContinuation,
        within: Duration,
    ) {
        let since = turn.now.elapsed;
        let is_refused = self.may_ask(1).is_err();
        let within = if is_refused { Duration::ZERO } else { within };
        let again = turn.timers.set(since + AGAIN, Timer::CallAgain(number));
        let deadline = turn.timers.set(since + within, Timer::CallDeadline(number));
        if !is_refused {
            turn.send(to.clone(), message.clone());
        }
        let latest = since + within;
        let call = PeerCall {
            to,
            message,
            continuation,
            since,
            is_refused,
            latest,
            heard_at: since,
            again,
            deadline,
        };
        self.hand_overs += usize::from(call.is_hand_over());
        self.open.insert(number, call);
    }

    /// Lets a large reply to this request take until `latest`.
    pub(crate) fn may_last(&mut self, number: u64, latest: Duration) {
        if let Some(call) = self.open.get_mut(&number) {
            call.latest = latest;
        }
    }

    /// Gives a node that is sending a large reply the whole time limit again. Its other replies may wait behind that one.
    pub(crate) fn wait_on(&mut self, turn: &mut Turn<'_>, holder: &Address) {
        let now = turn.now.elapsed;
        // Most parts follow each other closely, and need not move a timer.
        let is_due = |call: &PeerCall| {
            call.to == *holder && !call.is_refused && now >= call.heard_at + AGAIN
        };
        for (number, call) in self.open.iter_mut().filter(|(_, call)| is_due(call)) {
            call.heard_at = now;
            turn.timers.cancel(call.deadline);
            let deadline = call.latest.min(now + self.timeout);
            call.deadline = turn.timers.set(deadline, Timer::CallDeadline(*number));
        }
    }

    /// Repeats a request that has no reply yet.
    pub(crate) fn send_again(&mut self, turn: &mut Turn<'_>, number: u64) {
        let Some(call) = self.open.get_mut(&number) else { return };
        call.again = turn.timers.set(turn.now.elapsed + AGAIN, Timer::CallAgain(number));
        turn.send(call.to.clone(), call.message.clone());
    }

    /// Removes a request that has a reply or is no longer needed.
    pub(crate) fn close(&mut self, turn: &mut Turn<'_>, number: u64) -> Option<PeerCall> {
        let call = self.open.remove(&number)?;
        self.hand_overs -= usize::from(call.is_hand_over());
        turn.timers.cancel(call.again);
        turn.timers.cancel(call.deadline);
        Some(call)
    }

    /// Returns the number of the open migration request that a reply belongs to. The original AFT does not return the
    /// number of the request and sends 0.
    pub(super) fn hand_over(
        &self,
        number: u64,
        attempt: &AttemptId,
        upstream: &str,
    ) -> Option<u64> {
        let is_it = |call: &PeerCall| {
            matches!(&call.continuation, PeerContinuation::Migration { attempt: of, .. } if of == attempt)
                && *call.to == *upstream
        };
        if number != 0 {
            return self.open.get(&number).filter(|call| is_it(call)).map(|_| number);
        }
        self.open.iter().filter(|(_, call)| is_it(call)).map(|(number, _)| *number).min()
    }
}

impl Transactions {
    /// Handles a request that got no reply in time, or that was never sent.
    pub(crate) fn call_unanswered(&mut self, turn: &mut Turn<'_>, number: u64) {
        let Some(call) = self.peer_calls.close(turn, number) else { return };
        let too_many = Refusal::TooManyQuestions { max: OPEN_MAX };
        match call.continuation {
            // Only the deadline of the client's request has passed. The other node still had time to reply, so the
            // attempt goes on.
            PeerContinuation::Migration { then: AfterMigration::Reply(asked), .. }
                if !call.is_refused
                    && turn.now.elapsed < call.heard_at + self.config.peer_timeout =>
            {
                let why = Refusal::Deadline(self.config.request_timeout);
                turn.reply(asked.request_id, ClientReply::Refused(why));
            }
            PeerContinuation::Migration { attempt, then, .. } => {
                let why =
                    if call.is_refused { too_many } else { Refusal::NodeUnreachable(call.to) };
                self.not_handed_over(turn, &attempt, why, then);
            }
            // Reads handle these calls themselves.
            PeerContinuation::BufferedRead { .. } => {}
            PeerContinuation::Gather { attempt, from, keys } => {
                self.not_collected(turn, number, &attempt, &from, &keys);
            }
            // If the request was never sent, the id stays open, because another attempt may run on that node.
            PeerContinuation::Probe { inquiry } => {
                self.stands_or_not(turn, inquiry, call.is_refused)
            }
            PeerContinuation::Forward { asked, attempt } if call.is_refused => {
                let answer = ClientReply::Undecided { id: attempt.to_string(), why: too_many };
                turn.reply(asked.request_id, answer);
            }
            PeerContinuation::Forward { asked, attempt } => {
                // A live node may be waiting for the store. It replies when the outcome is known.
                let left = self.outcome_time(turn, asked);
                // To settle the id, this node must first send requests to all nodes, which takes up to `peer_timeout`.
                if !self.replication.gossip.is_live(turn.now.elapsed, &call.to)
                    && left > self.config.peer_timeout
                {
                    return self.settle(turn, asked, &attempt);
                }
                if left.is_zero() {
                    let (id, why) = (attempt.to_string(), Refusal::Undecided);
                    return turn.reply(asked.request_id, ClientReply::Undecided { id, why });
                }
                let within = left.min(self.config.peer_timeout);
                let continuation = PeerContinuation::Forward { asked, attempt };
                self.peer_calls.send_within(
                    turn,
                    number,
                    call.to,
                    call.message,
                    continuation,
                    within,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_lives_ask_under_different_numbers() {
        let numbers = |seed| {
            let mut peer_calls = PeerCalls::new(Duration::ZERO, seed, &FixedState::with_seed(seed));
            (0..1_000).map(|_| peer_calls.next()).collect::<std::collections::BTreeSet<_>>()
        };
        for seed in 1..100 {
            assert!(numbers(0).is_disjoint(&numbers(seed)), "{seed}");
        }
    }
}
