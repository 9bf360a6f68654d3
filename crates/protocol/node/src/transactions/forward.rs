//! Forwards a commit that arrives at a node from which the transaction has migrated. This node knows only a part of the
//! transaction, so it does not decide. It forwards the commit along the path of the transaction. Before this node
//! passes the answer on to its client, it asks the store.

use super::Transactions;
use super::peer_calls::PeerContinuation;
use super::store_continuation::StoreContinuation;
use crate::attempts::leaves_no_trace;
use crate::effect::{ClientReply, Effect};
use crate::event::{Isolation, PendingRequest, RequestId};
use crate::peer::{Address, ForwardReply, ForwardRequest, PeerMessage};
use crate::{Refusal, StoreRequest, Turn};
use aft_core::{AttemptId, Outcome};

/// Most hops of a forwarded commit. A longer path is a circle.
const HOPS_MAX: u32 = 16;
/// Most forwarded commits of other nodes that may be open on this node. The node ignores further ones, and their
/// senders repeat them.
const FORWARDED_MAX: usize = 4096;
/// Request ids from here on stand for forwarded commits of other nodes. Smaller ids stand for requests of clients.
const FIRST_PEER_REQUEST: u64 = 1 << 63;

impl Transactions {
    pub(super) fn forward(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        txn: &AttemptId,
        to: Address,
        addresses: Vec<Address>,
        isolation: Isolation,
    ) {
        let hops = self.peer_requests.get(&asked.request_id).map_or(0, |peer| peer.hops);
        if hops >= HOPS_MAX {
            let id = txn.to_string();
            return turn
                .reply(asked.request_id, ClientReply::Undecided { id, why: Refusal::Undecided });
        }
        let number = self.peer_calls.next();
        let message = PeerMessage::ForwardRequest(ForwardRequest {
            reply_to: self.config.address.clone(),
            number,
            attempt: txn.clone(),
            addresses,
            hops: hops + 1,
            isolation,
        });
        let continuation = PeerContinuation::Forward { asked, attempt: txn.clone() };
        self.peer_calls.send(turn, number, to, message, continuation);
    }

    /// Handles a commit that another node forwards for its client.
    pub(crate) fn on_forward_request(&mut self, turn: &mut Turn<'_>, asked: ForwardRequest) {
        let question = (asked.reply_to.clone(), asked.number);
        if self.peer_requests.len() >= FORWARDED_MAX || !self.peer_questions.insert(question) {
            return;
        }
        let request_id = RequestId(FIRST_PEER_REQUEST | self.peer_calls.next());
        let (txn, addresses) = (asked.attempt.clone(), asked.addresses.clone());
        let isolation = asked.isolation;
        self.peer_requests.insert(request_id, asked);
        let asked = PendingRequest { request_id, at: turn.now.elapsed };
        self.commit(turn, asked, &txn, addresses, isolation);
    }

    /// Turns the answers to forwarded commits into messages to the nodes that forwarded them.
    pub(crate) fn answer_peers(&mut self, turn: &mut Turn<'_>) {
        if self.peer_requests.is_empty() {
            return;
        }
        for effect in turn.effects.iter_mut() {
            let Effect::Reply { request_id, answer } = effect else { continue };
            let Some(asked) = self.peer_requests.remove(request_id) else { continue };
            self.peer_questions.remove(&(asked.reply_to.clone(), asked.number));
            let token = match answer {
                ClientReply::Decided { token, .. } => token.take(),
                _ => None,
            };
            let (committed, why) = match answer {
                ClientReply::Decided { committed, why, .. } => (Some(*committed), why.as_ref()),
                ClientReply::Undecided { why, .. } | ClientReply::Refused(why) => {
                    (None, Some(&*why))
                }
                _ => (None, None),
            };
            let why = why.map(ToString::to_string);
            let answer = ForwardReply { number: asked.number, committed, why, token };
            let message = PeerMessage::ForwardReply(answer);
            *effect = Effect::Send { to: asked.reply_to, message };
        }
    }

    /// Handles the answer to a commit that this node forwarded.
    pub(crate) fn on_forward_reply(&mut self, turn: &mut Turn<'_>, answer: ForwardReply) {
        let is_it = |continuation: &PeerContinuation| {
            matches!(continuation, PeerContinuation::Forward { .. })
        };
        if !self.peer_calls.get(answer.number).is_some_and(|call| is_it(&call.continuation)) {
            return;
        }
        let Some(call) = self.peer_calls.close(turn, answer.number) else { return };
        let PeerContinuation::Forward { asked, attempt } = call.continuation else { return };
        match answer.committed {
            Some(true) => self.verify(turn, asked, attempt, answer.token.is_none()),
            Some(false) if self.attempts.get(&attempt).is_some() => {
                let why = answer.why.unwrap_or_default();
                self.give_up_for(turn, asked, &attempt, Refusal::Elsewhere(call.to, why));
            }
            Some(false) => self.settle(turn, asked, &attempt),
            // The other node may have settled the id, but it cannot tell the outcome.
            None => self.look_up(turn, asked, attempt),
        }
    }

    /// Asks the store about an attempt that was committed, as another node says. The client gets no answer before that.
    fn verify(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        attempt: AttemptId,
        is_empty: bool,
    ) {
        let until = asked.at + self.config.outcome_timeout;
        let within = Some(until.saturating_sub(turn.now.elapsed));
        let request = StoreRequest::Outcome(attempt.transaction_id());
        self.store_ops.send(
            turn,
            request,
            StoreContinuation::Verify { asked, attempt, is_empty },
            within,
        );
    }

    /// Handles the store's answer about an attempt that was committed, as another node says. `is_empty` is true if that
    /// node also says that the attempt wrote nothing. Such an attempt has no stored outcome.
    pub(super) fn verified(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        txn: &AttemptId,
        is_empty: bool,
        outcome: Option<&Outcome>,
    ) {
        match outcome {
            Some(outcome) => {
                self.note_outcome(turn, &txn.transaction_id(), outcome);
                let why = match outcome {
                    Outcome::Committed(_) => Refusal::AlreadyCommitted,
                    Outcome::Aborted => Refusal::SettledAborted,
                };
                self.attempts.end_elsewhere(turn, txn, why);
                self.commit_again(turn, asked, txn);
            }
            // Only an id that a node generated can lack a stored outcome here. For an id that a client chose, the
            // outcome would be in the store.
            None if is_empty && leaves_no_trace(txn) && self.has_written_nothing(txn) => {
                self.attempts.outcomes.note_read_only(txn);
                self.attempts.leave(turn, txn);
                self.commit_again(turn, asked, txn);
            }
            None => undecided(turn, asked, txn),
        }
    }

    /// Whether an attempt wrote nothing, as far as this node knows.
    fn has_written_nothing(&self, txn: &AttemptId) -> bool {
        match self.attempts.get(txn) {
            Some(attempt) => !attempt.has_written(),
            None => {
                self.attempts.outcomes.was_read_only(txn)
                    || self.attempts.outcomes.wrote(txn) == Some(false)
            }
        }
    }
}

fn undecided(turn: &mut Turn<'_>, asked: PendingRequest, txn: &AttemptId) {
    let (id, why) = (txn.to_string(), Refusal::Undecided);
    turn.reply(asked.request_id, ClientReply::Undecided { id, why });
}
