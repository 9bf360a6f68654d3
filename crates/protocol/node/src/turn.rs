//! A turn: one call of [`Node::handle`](super::Node::handle).

use std::time::Duration;

use super::event::{Now, OpId, PendingRequest, RequestId};
use super::peer::{Address, PeerMessage};
use super::timers::Timer;
use super::{AttemptEnd, Branch, ClientReply, Effect};
use aft_core::AttemptId;
use aft_core::timers::Timers;

/// The time of one call of [`Node::handle`](super::Node::handle), and all that the node may order in this call. Every
/// part of the node receives the turn as an argument.
pub(super) struct Turn<'a> {
    pub(super) now: Now,
    /// When the request of this call arrived at the node, as [`Now::elapsed`]. For an event without a request, the
    /// present time.
    pub(super) asked_at: Duration,
    /// The branch that has sent the request of this call. `None` if the client names no branch.
    pub(super) branch: Option<Branch>,
    pub(super) effects: &'a mut Vec<Effect>,
    pub(super) timers: &'a mut Timers<Timer>,
    /// Id of the latest request to the store.
    pub(super) last_op: &'a mut OpId,
}

impl Turn<'_> {
    /// The client request of this call, to be answered later.
    pub(super) fn pending(&self, request_id: RequestId) -> PendingRequest {
        PendingRequest { request_id, at: self.asked_at }
    }

    pub(super) fn reply(&mut self, request_id: RequestId, answer: ClientReply) {
        self.effects.push(Effect::Reply { request_id, answer });
    }

    pub(super) fn send(&mut self, to: Address, message: PeerMessage) {
        self.effects.push(Effect::Send { to, message });
    }

    /// Reports the end of an attempt on this node.
    pub(super) fn ended(&mut self, attempt: &AttemptId, end: AttemptEnd) {
        self.effects.push(Effect::Ended { attempt: attempt.clone(), end });
    }

    /// Returns the id of a new request to the store.
    pub(super) fn next_op(&mut self) -> OpId {
        self.last_op.0 += 1;
        *self.last_op
    }
}
