//! Requests to storage threads, and their answers.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::addresses::Addr;
use super::answer::{self, ReplyOutcome};
use super::batch::{self, Item, Kind};
use super::op::Operation;
use super::windows::Outgoing;
use super::{Core, Effect, OpId, Request, Tuple};
use aft_wire::anna::{AnnaError, KeyResponse, KeyTuple, LatticeType};

impl Core {
    /// The tuple for an operation's request. Returns `None` if the operation has ended or begun another try since
    /// `round`.
    pub(super) fn item(&self, id: OpId, round: u32) -> Option<Item> {
        let op = self.ops.get(&id).filter(|op| op.round == round)?;
        let value = match &op.operation {
            Operation::Get { .. } => None,
            Operation::Put { kind, payload, .. } => Some((*kind, payload.clone())),
        };
        let (key, addresses, alone) = (op.key.clone(), op.replicas.len(), op.unanswered_tries > 0);
        Some(Item { op: id, round, key, addresses, value, alone })
    }

    pub(super) fn send(
        &mut self,
        now: Duration,
        to: &Addr,
        kind: Kind,
        batch: &[Item],
        effects: &mut Vec<Effect>,
    ) {
        let number = self.next_number();
        let id = format!("{}:{number}", self.prefix);
        let message = batch::encode(kind, batch, &self.reply_to.keys, id);
        let mut until = Duration::MAX;
        for item in batch {
            if let Some(op) = self.ops.get_mut(&item.op) {
                op.requests.push(number);
                until = until.min(op.timer.at());
            }
        }
        let tuple = |item: &Item| Tuple { key: item.key.clone(), op: item.op, round: item.round };
        let tuples = batch.iter().map(tuple).collect();
        let is_new = batch.iter().any(|item| self.windows.is_new(to, &item.key));
        let outgoing =
            Outgoing { to: to.clone(), message, number, until, keys: batch.len(), is_new };
        let was_held = self.windows.send(now, outgoing, effects);
        let request = Request { to: to.clone(), at: now, departed: false, was_held, tuples };
        self.requests.insert(number, request);
        self.counters.requests += 1;
        self.counters.tuples += batch.len() as u64;
    }

    pub(super) fn departed(&mut self, number: u64) {
        self.windows.departed(number);
        self.questions.departed(number);
        let Some(request) = self.requests.get_mut(&number) else {
            return;
        };
        request.departed = true;
        for tuple in &request.tuples {
            if let Some(op) = self.ops.get_mut(&tuple.op) {
                op.sent = true;
            }
        }
    }

    pub(super) fn key_answer(&mut self, now: Duration, bytes: Bytes, effects: &mut Vec<Effect>) {
        let message_bytes = bytes.len();
        let Ok(answer) = KeyResponse::decode(bytes) else {
            self.counters.malformed += 1;
            return;
        };
        let number = self.number_in(&answer.response_id).map_or(0, |(number, _)| number);
        if let Some(silent_since) = self.windows.heard(now, number) {
            self.pauses.note(now, silent_since.max(self.peers.resumed_at()));
        }
        self.windows.answered(number, answer.tuples.iter().map(|tuple| tuple.key.as_str()));
        let Some(request) = self.requests.get(&number) else {
            let is_late = !self.peers.probe_answered(now, number);
            self.counters.late += u64::from(is_late);
            return;
        };
        let from = request.to.clone();
        self.peers.answered(now, &from);
        if answer.tuples.is_empty() {
            return self.refused(now, number, answer.error, effects);
        }
        for tuple in answer.tuples {
            self.questions.served(&from, &tuple.key);
            self.tuple_answer(now, number, &from, tuple, message_bytes, effects);
        }
    }

    /// The server rejected the whole request without looking at the keys, so all its operations begin again.
    pub(super) fn refused(
        &mut self,
        now: Duration,
        number: u64,
        error: i32,
        effects: &mut Vec<Effect>,
    ) {
        if error == i32::from(AnnaError::NoError) {
            self.counters.malformed += 1;
            return;
        }
        let request = self.requests.remove(&number);
        for Tuple { op: id, round, .. } in request.into_iter().flat_map(|request| request.tuples) {
            if let Some(op) = self.ops.get_mut(&id) {
                op.requests.retain(|other| *other != number);
                if op.round == round {
                    self.redirect(now, id, effects);
                }
            }
        }
    }

    pub(super) fn tuple_answer(
        &mut self,
        now: Duration,
        number: u64,
        from: &Addr,
        mut tuple: KeyTuple,
        message_bytes: usize,
        effects: &mut Vec<Effect>,
    ) {
        let Some((id, is_current)) = self.take(number, &tuple.key) else {
            self.counters.late += 1;
            return;
        };
        let Some(op) = self.ops.get_mut(&id) else {
            return;
        };
        // More or fewer replicas keep the key than the client knew when it sent the request.
        let is_outdated = tuple.invalidate;
        if is_outdated {
            self.cache.remove(&tuple.key);
        }
        let is_outdated = is_outdated && is_current;
        // Copy a small payload, because a slice of the message would keep the whole message in memory.
        if message_bytes > 2 * tuple.payload.len() + 1024 {
            tuple.payload = Bytes::copy_from_slice(&tuple.payload);
        }
        let outcome = answer::interpret_reply(&op.operation, tuple);
        if op.replicas.len() > 1 {
            self.repairs.note_reply(from, op, &outcome);
        }
        if let ReplyOutcome::Missing(Some(value)) | ReplyOutcome::Found(value) = &outcome
            && !op.operation.is_broadcast()
        {
            op.merge(value.clone());
        }
        match outcome {
            ReplyOutcome::Found(value) | ReplyOutcome::Missing(Some(value))
                if op.operation.is_broadcast() =>
            {
                op.mark_responded(from);
                op.merge(value);
                self.replica_answered(now, id, is_outdated, effects);
            }
            // Of a set, a replica that has restarted has only the latest additions. So such a read goes on.
            ReplyOutcome::Found(value) if value.kind() == LatticeType::Lww => {
                self.done(id, Ok(Some(value)), effects)
            }
            // Wait for all replicas: another one may have stored the value.
            ReplyOutcome::Failed(error) if op.operation.kind() == Kind::Put => {
                op.refusals += usize::from(!op.responded.contains(from));
                op.mark_responded(from);
                op.refusal = Some(error);
                match op.operation.needs_all_replicas() {
                    true => self.replica_answered(now, id, is_outdated, effects),
                    false => self.finish_with_merged(id, effects),
                }
            }
            ReplyOutcome::Failed(error) => self.done(id, Err(error), effects),
            ReplyOutcome::Found(_) | ReplyOutcome::Missing(_) | ReplyOutcome::Stored
                if op.operation.needs_all_replicas() =>
            {
                op.mark_responded(from);
                let asks_the_next = is_current
                    && !is_outdated
                    && op.operation.kind() == Kind::Get
                    && !op.operation.is_broadcast();
                if asks_the_next {
                    // This ends the operation if no replica is left.
                    let replicas = op.replicas.clone();
                    return self.send_to_replicas(now, id, replicas, effects);
                }
                self.replica_answered(now, id, is_outdated, effects);
            }
            ReplyOutcome::Found(value) => self.done(id, Ok(Some(value)), effects),
            ReplyOutcome::Missing(_) | ReplyOutcome::Stored => self.done(id, Ok(None), effects),
            ReplyOutcome::Retry { wrong_thread } => {
                self.counters.wrong_threads += u64::from(wrong_thread);
                if is_current {
                    self.redirect(now, id, effects);
                }
            }
        }
    }

    /// Removes an answered key from its request. Returns the key's operation, and whether the request belongs to the
    /// operation's current try.
    pub(super) fn take(&mut self, number: u64, key: &str) -> Option<(OpId, bool)> {
        let request = self.requests.get_mut(&number)?;
        let place = request.tuples.iter().position(|tuple| &*tuple.key == key)?;
        let Tuple { op: id, round, .. } = request.tuples.remove(place);
        if request.tuples.is_empty() {
            self.requests.remove(&number);
        }
        let op = self.ops.get_mut(&id)?;
        op.requests.retain(|other| *other != number);
        Some((id, op.round == round))
    }
}
