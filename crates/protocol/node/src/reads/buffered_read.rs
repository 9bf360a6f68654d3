//! Reads of values that the transaction itself wrote on another node. This node asks the holder of each value, because
//! no other node knows the value. If the holder cannot tell the value, the transaction is aborted: any other value
//! would be wrong.
//!
//! A foreign value that the transaction has read on another node comes the same way, if the store has it no more. No view says which
//! node holds it, so all visited nodes are asked.
//!
//! One get may read many such keys. The number of calls that one get has open at a time is bounded.

use std::collections::BTreeSet;

use super::Reads;
use super::foreign_hashes;
use super::get::Get;
use crate::attempts::Attempt;
use crate::effect::ClientReply;
use crate::peer::{BufferedReadReply, BufferedReadRequest, Origin, PeerMessage};
use crate::transactions::{PeerContinuation, Transactions};
use crate::{Refusal, Turn};
use aft_core::{Key, Pinned, Timestamp, Write};

/// Most calls that one get has open at a time. When one of them is answered, the next one is sent.
const OPEN_MAX: usize = 64;

/// A get that waits for values from other nodes.
#[derive(Debug)]
pub(super) struct PendingGet {
    pub(super) get: Get,
    /// Numbers of the open calls.
    open: BTreeSet<u64>,
    /// Keys for which no call was sent yet, each with the holder of its value.
    wanted: Vec<(Key, Origin)>,
    /// Whether the calls are for foreign values, and not for writes.
    is_foreign: bool,
}

impl Reads {
    /// Asks other nodes for values that the attempt wrote there. The get goes on when all values have arrived.
    pub(super) fn ask_holders(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        get: Get,
        wanted: Vec<(Key, Origin)>,
    ) {
        self.ask_nodes(turn, txns, get, wanted, false);
    }

    /// Asks the other nodes of the attempt for foreign values that it has read there.
    pub(super) fn ask_for_foreign(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut get: Get,
        keys: Vec<Key>,
    ) {
        let attempt = get.txn.as_ref().and_then(|txn| txns.attempts.get(txn));
        let visited = attempt.into_iter().flat_map(|attempt| attempt.branch_clock.visited.keys());
        let wanted = visited.flat_map(|node| keys.iter().map(|key| (key.clone(), node.clone())));
        let wanted = wanted.collect();
        get.overwrites.asked.extend(keys);
        self.ask_nodes(turn, txns, get, wanted, true);
    }

    fn ask_nodes(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        get: Get,
        mut wanted: Vec<(Key, Origin)>,
        is_foreign: bool,
    ) {
        let first = wanted.split_off(wanted.len().saturating_sub(OPEN_MAX));
        if let Err(why) = txns.peer_calls.may_ask(first.len()) {
            return turn.reply(get.request_id, ClientReply::Refused(why));
        }
        let id = txns.peer_calls.next();
        self.pending_gets.insert(id, PendingGet { get, open: BTreeSet::new(), wanted, is_foreign });
        for (key, holder) in first {
            self.ask_holder(turn, txns, id, key, holder);
        }
    }

    fn ask_holder(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        id: u64,
        key: Key,
        holder: Origin,
    ) {
        let number = txns.peer_calls.next();
        let Some(pending_get) = self.pending_gets.get_mut(&id) else { return };
        let (Some(txn), asked_at) = (pending_get.get.txn.clone(), pending_get.get.asked_at) else {
            return;
        };
        pending_get.open.insert(number);
        let attempt = txns.attempts.get(&txn);
        let visited = attempt.and_then(|attempt| attempt.branch_clock.visited.get(&holder));
        let message = PeerMessage::BufferedReadRequest(BufferedReadRequest {
            reply_to: self.config.address.clone(),
            number,
            incarnation: holder.incarnation,
            puts: visited.map_or(0, |visited| visited.puts),
            is_foreign: pending_get.is_foreign,
            attempt: txn,
            key: key.clone(),
        });
        let continuation = PeerContinuation::BufferedRead { get: id, key };
        let within = self.config.peer_timeout.min(self.config.time_left(turn.now, asked_at));
        txns.peer_calls.send_within(turn, number, holder.node, message, continuation, within);
        txns.peer_calls.may_last(number, asked_at + self.config.request_timeout);
    }

    /// Answers a node that reads a value which the attempt wrote on this node.
    pub(crate) fn on_buffered_read_request(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        asked: BufferedReadRequest,
    ) {
        let is_meant = asked.incarnation.is_empty() || asked.incarnation == self.config.incarnation;
        let attempt = txns.attempts.get_mut(&asked.attempt).filter(|_| is_meant);
        let (mut value, mut pointer) = (None, None);
        if asked.is_foreign {
            value = attempt.and_then(|attempt| foreign_value(attempt, &asked.key));
        } else if let Some(attempt) = attempt {
            attempt.touched = turn.now.elapsed;
            pointer = attempt.branch_clock.holder(&asked.key).map(|holder| holder.node.clone());
            // If the asking node does not know of this write, the write belongs to a branch that was not merged there.
            // The asking node must not see the value.
            let is_newer = !asked.incarnation.is_empty()
                && attempt.branch_clock.written.get(&asked.key).is_some_and(|at| *at > asked.puts);
            let is_here = pointer.is_none() && !is_newer;
            value = attempt.writes.get(&asked.key).filter(|_| is_here).cloned();
        }
        let BufferedReadRequest { reply_to, number, attempt, key, .. } = asked;
        let answer = BufferedReadReply { number, key, attempt, value, pointer };
        turn.send(reply_to, PeerMessage::BufferedReadReply(answer));
    }

    pub(crate) fn on_buffered_read_reply(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        answer: BufferedReadReply,
    ) {
        let Some(PeerContinuation::BufferedRead { get, key }) =
            txns.peer_calls.get(answer.number).map(|call| &call.continuation)
        else {
            return;
        };
        let pending_get =
            self.pending_gets.get(get).and_then(|pending_get| pending_get.get.txn.as_ref());
        if *key != answer.key || pending_get.is_some_and(|txn| *txn != answer.attempt) {
            return;
        }
        let Some(call) = txns.peer_calls.close(turn, answer.number) else { return };
        let PeerContinuation::BufferedRead { get, key } = call.continuation else { return };
        let Some(pending_get) = self.pending_gets.get_mut(&get) else { return };
        match (answer.value, pending_get.is_foreign) {
            // The reader compares the hash with that of its first read.
            (Some(Write { value, .. }), true) => {
                pending_get.get.overwrites.told.insert((key, foreign_hashes::hash(&value)), value);
            }
            (None, true) => {}
            (Some(write), false) => drop(pending_get.get.elsewhere.insert(key, write)),
            (None, false) => {
                return self.query_failed(turn, txns, get, Refusal::LostWrite(key, call.to));
            }
        }
        self.call_answered(turn, txns, get, answer.number);
    }

    fn call_answered(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        id: u64,
        number: u64,
    ) {
        let Some(pending_get) = self.pending_gets.get_mut(&id) else { return };
        pending_get.open.remove(&number);
        match pending_get.wanted.pop() {
            Some((key, holder)) => self.ask_holder(turn, txns, id, key, holder),
            None if pending_get.open.is_empty() => {
                if let Some(pending_get) = self.pending_gets.remove(&id) {
                    self.choose(turn, txns, pending_get.get);
                }
            }
            None => {}
        }
    }

    /// Handles a holder that did not answer in time, or that was never asked. If the deadline of the get itself has
    /// passed, only the get fails and the transaction may go on. Otherwise the transaction is aborted.
    pub(crate) fn call_unanswered(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        number: u64,
    ) {
        let Some(call) = txns.peer_calls.close(turn, number) else { return };
        let PeerContinuation::BufferedRead { get: id, .. } = call.continuation else { return };
        let Some(pending_get) = self.pending_gets.get(&id) else { return };
        if self.config.time_left(turn.now, pending_get.get.asked_at).is_zero() {
            let Some(get) = self.cancel_pending_get(turn, txns, id) else { return };
            return self.get_failed(turn, get.request_id, None);
        }
        self.query_failed(turn, txns, id, Refusal::NodeUnreachable(call.to));
    }

    fn query_failed(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        id: u64,
        why: Refusal,
    ) {
        let Some(get) = self.cancel_pending_get(turn, txns, id) else { return };
        if let Some(txn) = &get.txn {
            txns.attempts.end_aborted(turn, txn, why.clone());
        }
        turn.reply(get.request_id, ClientReply::Refused(why));
    }

    fn cancel_pending_get(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        id: u64,
    ) -> Option<Get> {
        let PendingGet { get, open, .. } = self.pending_gets.remove(&id)?;
        for number in open {
            txns.peer_calls.close(turn, number);
        }
        Some(get)
    }
}

/// The foreign value that an attempt has read on this node, in the form of a reply.
fn foreign_value(attempt: &Attempt, key: &Key) -> Option<Write> {
    let Pinned::Foreign(pin) = attempt.reads.pinned(key)? else { return None };
    Some(Write { value: attempt.foreign_values.get(key, pin)?, expires: Timestamp::NEVER })
}
