//! Store requests that have no result yet. Each part of the node has a table of its own requests, and decides what
//! follows their results. This module sends the requests, repeats them after growing pauses, and ends them.

use std::hash::BuildHasher;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::effect::StoreRequest;
use super::event::OpId;
use super::timers::Timer;
use super::{Effect, Turn};
use aft_core::Map;
use aft_core::timers::TimerId;
use aft_storage::StorageError;

const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// A store request that has no result yet. The continuation says what the node does with the result.
#[derive(Debug)]
pub(super) struct StoreOp<C> {
    pub(super) request: StoreRequest,
    pub(super) continuation: C,
    /// How often the store has failed to confirm the request.
    pub(super) failures: u32,
    /// The latest error.
    pub(super) last_error: Option<StorageError>,
    /// When the store first reported that a commit is gone, or that only its outcome is left. A log scan that begins
    /// later finds the newer versions.
    pub(super) remains_told: Option<Duration>,
    /// When the request was first sent.
    pub(super) since: Duration,
    /// Timer for the deadline of the client request behind this one, if there is one.
    deadline: Option<TimerId>,
    /// Whether the next result may belong to a former history of the store.
    is_outdated: bool,
}

impl<C> StoreOp<C> {
    /// The pause before the request is repeated. It doubles with each failure, up to `LONGEST_PAUSE`. `chance` adds up
    /// to half of the pause, so that nodes that disturbed each other do not continue to do so.
    fn pause(&self, chance: u8) -> Duration {
        let doubled = FIRST_PAUSE.saturating_mul(1 << self.failures.min(10));
        let pause = doubled.min(LONGEST_PAUSE);
        pause + pause * u32::from(chance) / 512
    }
}

/// The store requests of one part of the node that have no result yet.
#[derive(Debug)]
pub(super) struct StoreOps<C> {
    open: Map<OpId, StoreOp<C>>,
    /// Requests to repeat after the next log scan.
    for_log: Vec<OpId>,
}

impl<C> StoreOps<C> {
    pub(super) fn new(hasher: &FixedState) -> Self {
        Self { open: Map::with_hasher(hasher.clone()), for_log: Vec::new() }
    }

    /// Sends a request to the store. If `within` is given, the client's request that needs the result is answered after
    /// that time in any case.
    pub(super) fn send(
        &mut self,
        turn: &mut Turn<'_>,
        request: StoreRequest,
        continuation: C,
        within: Option<Duration>,
    ) {
        self.send_after(turn, None, request, continuation, within);
    }

    /// Like [`send`](Self::send), but the store gets the request only if it is still open after a pause.
    pub(super) fn send_after(
        &mut self,
        turn: &mut Turn<'_>,
        pause: Option<Duration>,
        request: StoreRequest,
        continuation: C,
        within: Option<Duration>,
    ) {
        let op = self.open_unsent(turn, request, continuation, within);
        match pause {
            Some(pause) => _ = turn.timers.set(turn.now.elapsed + pause, Timer::Again(op)),
            None => self.send_again(turn, op),
        }
    }

    /// Like [`send`](Self::send), but the store gets the request only with [`send_again`](Self::send_again).
    pub(super) fn open_unsent(
        &mut self,
        turn: &mut Turn<'_>,
        request: StoreRequest,
        continuation: C,
        within: Option<Duration>,
    ) -> OpId {
        let op = turn.next_op();
        let since = turn.now.elapsed;
        let deadline = within.map(|time| turn.timers.set(since + time, Timer::Deadline(op)));
        let entry = StoreOp {
            request,
            continuation,
            failures: 0,
            last_error: None,
            remains_told: None,
            since,
            deadline,
            is_outdated: false,
        };
        self.open.insert(op, entry);
        op
    }

    /// Sends a request again that the store did not confirm.
    pub(super) fn send_again(&self, turn: &mut Turn<'_>, id: OpId) {
        if let Some(op) = self.open.get(&id) {
            turn.effects.push(Effect::Store { op: id, request: op.request.clone() });
        }
    }

    /// Counts a failure of a request, and sends the request again after a pause.
    pub(super) fn failed(&mut self, turn: &mut Turn<'_>, id: OpId, error: Option<StorageError>) {
        let hasher = self.open.hasher().clone();
        let Some(op) = self.open.get_mut(&id) else { return };
        op.failures += 1;
        op.last_error = error.or(op.last_error.take());
        let [chance, ..] = hasher.hash_one((id, op.failures)).to_ne_bytes();
        let pause = op.pause(chance);
        turn.timers.set(turn.now.elapsed + pause, Timer::Again(id));
    }

    /// Notes that the store has begun a new history, so that a former server may answer the open requests.
    pub(super) fn outdate(&mut self) {
        self.open.values_mut().for_each(|op| op.is_outdated = true);
    }

    /// The same for the open look-ups of latest versions, whose answers may be from before an absence of the node.
    pub(super) fn outdate_look_ups(&mut self) {
        for op in self.open.values_mut() {
            op.is_outdated |= matches!(
                op.request,
                StoreRequest::LatestVersions(_)
                    | StoreRequest::ReadLatest(..)
                    | StoreRequest::ReadPage(_)
            );
        }
    }

    /// The request, if this is its first result since [`outdate`](Self::outdate).
    pub(super) fn take_outdated(&mut self, id: OpId) -> Option<&StoreRequest> {
        let op = self.open.get_mut(&id)?;
        std::mem::take(&mut op.is_outdated).then_some(&op.request)
    }

    /// Repeats a request after the next log scan, which may change the result.
    pub(super) fn wait_for_log(&mut self, id: OpId) {
        if self.for_log.last() != Some(&id) {
            self.for_log.push(id);
        }
    }

    /// Repeats the requests that waited for a log scan.
    pub(super) fn log_scan_finished(&mut self, turn: &mut Turn<'_>) {
        let mut waiting = std::mem::take(&mut self.for_log);
        waiting.sort_unstable();
        waiting.dedup();
        for id in waiting.into_iter().filter(|id| self.open.contains_key(id)) {
            turn.timers.set(turn.now.elapsed, Timer::Again(id));
        }
    }

    /// Removes a request that has a result or is no longer needed.
    pub(super) fn close(&mut self, turn: &mut Turn<'_>, id: OpId) -> Option<StoreOp<C>> {
        let op = self.open.remove(&id)?;
        if let Some(deadline) = op.deadline {
            turn.timers.cancel(deadline);
        }
        Some(op)
    }

    pub(super) fn get(&self, id: OpId) -> Option<&StoreOp<C>> {
        self.open.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: OpId) -> Option<&mut StoreOp<C>> {
        self.open.get_mut(&id)
    }

    pub(super) fn has(&self, id: OpId) -> bool {
        self.open.contains_key(&id)
    }

    /// The open requests whose continuations fulfil a condition, in the order in which they were sent.
    pub(super) fn matching(&self, condition: impl Fn(&C) -> bool) -> Vec<OpId> {
        let found = self.open.iter().filter(|(_, op)| condition(&op.continuation));
        let mut ids: Vec<_> = found.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    /// What follows each open request, in any order.
    pub(super) fn continuations(&self) -> impl Iterator<Item = &C> {
        self.open.values().map(|op| &op.continuation)
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Turns;
    use aft_core::TransactionId;

    #[test]
    fn an_unconfirmed_request_is_repeated_after_growing_pauses() {
        let mut turns = Turns::new();
        let mut ops = StoreOps::new(&FixedState::with_seed(1));
        let request = StoreRequest::Outcome(TransactionId::parse("t").unwrap());
        ops.send(&mut turns.at(0), request, (), Some(Duration::from_secs(60)));
        let mut pauses = Vec::new();
        for _ in 0..5 {
            ops.failed(&mut turns.at(0), OpId(1), None);
            pauses.push(turns.timers.next_at().unwrap());
            assert_eq!(turns.timers.pop_due(Duration::from_secs(9)), Some(Timer::Again(OpId(1))));
        }
        assert!(pauses.is_sorted_by(|one, next| one < next), "{pauses:?}");
        ops.close(&mut turns.at(1), OpId(1));
        assert_eq!(turns.timers.next_at(), None, "the deadline is cancelled");
    }
}
