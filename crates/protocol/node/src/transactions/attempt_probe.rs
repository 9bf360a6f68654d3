//! Before this node settles a transaction id as aborted, it asks the other nodes whether another attempt of the id runs
//! there. This matters if a late request names an old attempt, or if an attempt cannot go on: neither may abort a retry
//! that is under way.
//!
//! Atomicity does not depend on the answers, because the store decides each id only once. A node that does not answer
//! within [`NodeConfig::peer_timeout`] counts as a node without another attempt.
//!
//! [`NodeConfig::peer_timeout`]: super::NodeConfig::peer_timeout

use super::Transactions;
use super::peer_calls::PeerContinuation;
use crate::event::PendingRequest;
use crate::peer::{PeerMessage, ProbeReply, ProbeRequest};
use crate::{Refusal, Turn};
use aft_core::AttemptId;

/// One probe: the same question to all other nodes.
#[derive(Debug)]
pub(super) struct ProbeRound {
    /// The attempt whose id is to be settled.
    attempt: AttemptId,
    then: SettleReason,
    /// Number of nodes that have not answered yet.
    open: usize,
}

/// Why an id is to be settled.
#[derive(Debug)]
pub(super) enum SettleReason {
    /// A request names an attempt that does not run on this node.
    Request(PendingRequest),
    /// An attempt cannot go on. `wrote` is true if this node knows that the attempt has written something.
    Attempt { why: Refusal, wrote: bool },
}

impl Transactions {
    /// Settles the id of an attempt as aborted, unless another attempt of the id runs on some node. The id also stays
    /// open while this node does not know the members of the cluster.
    pub(super) fn settle_unless_tried_again(
        &mut self,
        turn: &mut Turn<'_>,
        attempt: AttemptId,
        then: SettleReason,
    ) {
        if !self.replication.knows_whom_to_ask(turn.now)
            || self.attempts.is_tried_by_another(&attempt)
        {
            return self.leave_open(turn, attempt, then);
        }
        let mut others = self.replication.who_may_run(turn.now.elapsed);
        if let SettleReason::Attempt { why: Refusal::NodeUnreachable(silent), .. } = &then {
            others.remove(silent);
        }
        if others.is_empty() {
            return self.settle_now(turn, attempt, then);
        }
        // The other nodes may take this long to answer. A client that has waited elsewhere has less time left.
        if let SettleReason::Request(asked) = &then
            && self.outcome_time(turn, *asked) <= self.config.peer_timeout
        {
            return self.leave_open(turn, attempt, then);
        }
        let id = self.peer_calls.next();
        let inquiry = ProbeRound { attempt: attempt.clone(), then, open: others.len() };
        self.probe_rounds.insert(id, inquiry);
        for to in others {
            let number = self.peer_calls.next();
            let reply_to = self.config.address.clone();
            let message = PeerMessage::ProbeRequest(ProbeRequest {
                reply_to,
                number,
                attempt: attempt.clone(),
            });
            self.peer_calls.send(
                turn,
                number,
                to,
                message,
                PeerContinuation::Probe { inquiry: id },
            );
        }
    }

    /// Answers a node that is about to settle the id of an attempt as aborted.
    pub(crate) fn on_probe_request(&self, turn: &mut Turn<'_>, asked: ProbeRequest) {
        let is_tried = self.attempts.is_tried_by_another(&asked.attempt);
        let message = PeerMessage::ProbeReply(ProbeReply { number: asked.number, is_tried });
        turn.send(asked.reply_to, message);
    }

    pub(crate) fn on_probe_reply(&mut self, turn: &mut Turn<'_>, answer: &ProbeReply) {
        let continuation = self.peer_calls.get(answer.number).map(|call| &call.continuation);
        let Some(&PeerContinuation::Probe { inquiry }) = continuation else { return };
        self.peer_calls.close(turn, answer.number);
        self.stands_or_not(turn, inquiry, answer.is_tried);
    }

    /// Counts the answer of one node to a probe. For a node that did not answer in time, `is_tried` is false. If too
    /// many calls are open to ask the node at all, `is_tried` is true.
    pub(super) fn stands_or_not(&mut self, turn: &mut Turn<'_>, id: u64, is_tried: bool) {
        let Some(inquiry) = self.probe_rounds.get_mut(&id) else { return };
        inquiry.open -= 1;
        if !is_tried && inquiry.open > 0 {
            return;
        }
        let Some(ProbeRound { attempt, then, .. }) = self.probe_rounds.remove(&id) else { return };
        // Another attempt may have begun here while the probe was open.
        if is_tried || self.attempts.is_tried_by_another(&attempt) {
            self.leave_open(turn, attempt, then);
        } else {
            self.settle_now(turn, attempt, then);
        }
    }

    /// Leaves the id open, because another attempt of the id runs or may run.
    fn leave_open(&mut self, turn: &mut Turn<'_>, attempt: AttemptId, then: SettleReason) {
        match then {
            SettleReason::Request(asked) => self.look_up(turn, asked, attempt),
            SettleReason::Attempt { .. } => self.attempts.superseded(turn, &attempt),
        }
    }
}
