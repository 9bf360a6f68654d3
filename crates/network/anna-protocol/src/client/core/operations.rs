//! The course of an operation: tries, redirects, pauses and the end.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use super::addresses::{Addr, Addrs};
use super::op::{Operation, PendingOperation, ReadPolicy, Stage};
use super::peers::Unanswered;
use super::quorum::Quorum;
use super::timers::Timer;
use super::vetting::is_vetting;
use super::{Core, Effect, OpId, PAUSE_MAX, Request, Tuple};
use crate::client::{ClientError, is_deletion};
use crate::metadata::factor_name;
use aft_wire::lattice::Lattice;

/// Number of redirects that an operation follows at once. It pauses before each further one.
const IMMEDIATE_REDIRECTS_MAX: u32 = 3;
/// First pause after a redirect.
const PAUSE: Duration = Duration::from_millis(10);

impl Core {
    pub(super) fn start(
        &mut self,
        now: Duration,
        id: OpId,
        key: Arc<str>,
        operation: Operation,
        effects: &mut Vec<Effect>,
    ) {
        self.admit(now, id, key, operation);
        self.begin(now, id, effects);
    }

    /// Adds an operation, which the caller then [begins](Self::begin).
    pub(super) fn admit(
        &mut self,
        now: Duration,
        id: OpId,
        key: Arc<str>,
        operation: Operation,
    ) -> &mut PendingOperation {
        let deadline = now + self.operation_timeout;
        let op = PendingOperation {
            key,
            operation,
            began: now,
            deadline,
            stage: Stage::ResolvingAddresses,
            timer: self.timers.set(deadline, Timer::Op(id)),
            round: 0,
            unanswered_tries: 0,
            redirects: 0,
            replicas: Addrs::new(),
            routed_in: 0,
            quorum: Quorum::ONE,
            responded: Addrs::new(),
            refusals: 0,
            refusal: None,
            found: None,
            answers: Vec::new(),
            stored_before: Addrs::new(),
            silent: Addrs::new(),
            requests: SmallVec::new(),
            sent: false,
        };
        self.ops.entry(id).insert_entry(op).into_mut()
    }

    /// Begins a try. Asks the replicas if the cache has the key's addresses, otherwise looks the addresses up first.
    pub(super) fn begin(&mut self, now: Duration, id: OpId, effects: &mut Vec<Effect>) {
        let Some(op) = self.ops.get_mut(&id) else {
            return;
        };
        if let Some(addrs) = self.cache.get(&op.key) {
            let addrs = addrs.clone();
            return self.routed(now, id, addrs, effects);
        }
        let (key, deadline) = (op.key.clone(), op.deadline);
        self.enter(id, Stage::ResolvingAddresses, deadline);
        self.look_up(now, key, Some(id), effects);
    }

    /// Goes on with addresses from the cache or from the routing tier.
    pub(super) fn routed(
        &mut self,
        now: Duration,
        id: OpId,
        replicas: Addrs,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(op) = self.ops.get_mut(&id) {
            op.note_route(&self.peers, &replicas);
        }
        self.send_to_replicas(now, id, replicas, effects);
    }

    /// Sends the operation's request to one replica or to all replicas that it waits for. Probes the other ones.
    pub(super) fn send_to_replicas(
        &mut self,
        now: Duration,
        id: OpId,
        replicas: Addrs,
        effects: &mut Vec<Effect>,
    ) {
        let Some(op) = self.ops.get_mut(&id) else {
            return;
        };
        op.replicas = replicas;
        op.quorum = self.quorums.for_try(now, op, &self.peers);
        if op.replicas.len() > 1 && op.round == 0 && op.answers.is_empty() {
            let has_stored = |addr: &&Addr| self.repairs.has_stored(addr, &op.key);
            op.stored_before = op.replicas.iter().filter(has_stored).cloned().collect();
        }
        if op.operation.needs_all_replicas() && op.has_all_replies(&self.peers) {
            return self.finish_with_merged(id, effects);
        }
        let mut targets = op.awaited(&self.peers);
        if !op.operation.is_broadcast() {
            // Choose at random among the replicas that are least likely to be silent.
            let rank = |addr: &Addr| (op.silent.contains(addr), self.peers.is_silent(addr));
            let best = targets.iter().map(rank).min();
            targets.retain(|addr| Some(rank(addr)) == best);
            let one = self.rng.usize(..targets.len().max(1));
            targets = targets.into_iter().skip(one).take(1).collect();
        }
        let others = |addr: &&Addr| !targets.contains(addr) && !op.responded.contains(addr);
        let others: Addrs = op.replicas.iter().filter(others).cloned().collect();
        for to in targets {
            self.ready.entry((to, op.operation.kind())).or_default().push((id, op.round));
        }
        let (unanswered_tries, key) = (op.unanswered_tries, op.key.clone());
        for addr in others {
            self.probe(now, &addr, &key, effects);
        }
        let wait = self.reply_timeout(unanswered_tries);
        self.enter(id, Stage::AwaitingReplies, now + wait);
    }

    /// Ends the current try. Begins the next one at once or after a pause.
    pub(super) fn retry(
        &mut self,
        now: Duration,
        id: OpId,
        pause: Duration,
        effects: &mut Vec<Effect>,
    ) {
        let Some(op) = self.ops.get_mut(&id) else {
            return;
        };
        op.round += 1;
        self.counters.retries += 1;
        self.cache.remove_if(&op.key, &op.replicas);
        match pause {
            Duration::ZERO => self.begin(now, id, effects),
            pause => self.enter(id, Stage::BackingOff, now + pause),
        }
    }

    /// Begins the operation again because an answer said so. After the first redirects, the pauses grow, so that an
    /// operation that is sent in circles slows down.
    pub(super) fn redirect(&mut self, now: Duration, id: OpId, effects: &mut Vec<Effect>) {
        let Some(op) = self.ops.get_mut(&id) else {
            return;
        };
        op.redirects += 1;
        let pause = match op.redirects.checked_sub(IMMEDIATE_REDIRECTS_MAX + 1) {
            None => Duration::ZERO,
            Some(times) => self.backoff(PAUSE, times, PAUSE_MAX),
        };
        self.retry(now, id, pause, effects);
    }

    pub(super) fn enter(&mut self, id: OpId, stage: Stage, until: Duration) {
        if let Some(op) = self.ops.get_mut(&id) {
            self.timers.cancel(op.timer);
            op.stage = stage;
            op.timer = self.timers.set(until.min(op.deadline), Timer::Op(id));
        }
    }

    pub(super) fn op_due(&mut self, now: Duration, id: OpId, effects: &mut Vec<Effect>) {
        let Some(op) = self.ops.get_mut(&id) else {
            return;
        };
        let (stage, is_over) = (op.stage, now >= op.deadline);
        if stage == Stage::AwaitingReplies {
            op.unanswered_tries += 1;
            self.counters.timeouts += 1;
            self.note_silence(now, id, effects);
            if self.has_all_replies(id) {
                return self.finish_with_merged(id, effects);
            }
        }
        if is_over {
            return self.time_out(now, id, effects);
        }
        match stage {
            Stage::AwaitingReplies => self.retry(now, id, Duration::ZERO, effects),
            Stage::ResolvingAddresses | Stage::BackingOff => self.begin(now, id, effects),
        }
    }

    /// After a try without all answers: marks the replicas that did not answer as silent.
    pub(super) fn note_silence(&mut self, now: Duration, id: OpId, effects: &mut Vec<Effect>) {
        let Some(op) = self.ops.get_mut(&id) else {
            return;
        };
        let is_current = |tuple: &Tuple| tuple.op == id && tuple.round == op.round;
        let requests = op.requests.iter().filter_map(|number| self.requests.get(number));
        let current = requests.filter(|request| request.tuples.iter().any(is_current));
        // A request that has waited in the client does not show that the thread accepts no connection.
        let unanswered = |one: &Request| (one.to.clone(), one.at, one.departed || one.was_held);
        let silent: SmallVec<_, 2> = current.map(unanswered).collect();
        for (to, ..) in &silent {
            op.silent.retain(|addr| addr != to);
            op.silent.push(to.clone());
        }
        // The thread of a factor may keep no key of this client. Then nothing would ever probe that thread again.
        if is_vetting(id) {
            return;
        }
        let (key, deadline) = (op.key.clone(), op.deadline);
        let is_only_replica = op.replicas.len() == 1;
        let time_to_answer = self.try_timeout.min(self.operation_timeout / 2);
        for (to, since, departed) in silent {
            // A request that left just before the operation's deadline says nothing about the thread.
            if since + time_to_answer <= deadline {
                self.left_unanswered(now, &to, Unanswered { since, departed }, effects);
            }
            // A silent replica is given up soon. Any other thread gets the key again and again.
            let is_asked_again = is_only_replica || !self.peers.is_silent(&to);
            if departed && is_asked_again && self.windows.is_new(&to, &key) {
                self.questions.left_deferred(&to, &key);
            }
        }
    }

    /// Notes that a storage thread did not answer a request in time.
    pub(super) fn left_unanswered(
        &mut self,
        now: Duration,
        to: &Addr,
        request: Unanswered,
        effects: &mut Vec<Effect>,
    ) {
        let silence = self.peers.left_unanswered(now, to, request);
        Self::reset_if_silent(&mut self.counters, silence, to, effects);
        if self.peers.should_look_again(now, to) {
            self.cache.remove_all_at(to);
        }
    }

    /// Goes on after an answer to an operation that may need all replicas.
    ///
    /// If the client's addresses are outdated, a replica may be missing among them. That replica would not get the write,
    /// or may have a newer value. So the operation looks the addresses up again, and asks the replicas that have not
    /// answered yet.
    pub(super) fn replica_answered(
        &mut self,
        now: Duration,
        id: OpId,
        is_outdated: bool,
        effects: &mut Vec<Effect>,
    ) {
        if is_outdated {
            self.redirect(now, id, effects);
        } else if self.has_all_replies(id) {
            self.finish_with_merged(id, effects);
        }
    }

    /// Whether the operation has the answers of all replicas that it needs.
    fn has_all_replies(&self, id: OpId) -> bool {
        self.ops
            .get(&id)
            .is_some_and(|op| op.operation.needs_all_replicas() && op.has_all_replies(&self.peers))
    }

    pub(super) fn time_out(&mut self, now: Duration, id: OpId, effects: &mut Vec<Effect>) {
        let Some(op) = self.ops.get(&id) else {
            return;
        };
        let no_servers = self.lookups.get(&op.key).is_some_and(|lookup| lookup.no_servers);
        // If routing has not even named the factor's thread, routing is what is silent.
        let lacks_factor =
            self.vetting.has(&op.key) && !self.lookups.contains_key(factor_name(&op.key).as_str());
        let error = op.time_out(now, no_servers, lacks_factor);
        self.cache.remove_if(&op.key, &op.replicas);
        self.done(id, Err(error), effects);
    }

    /// Ends an operation that has the answers of all replicas that it needs.
    pub(super) fn finish_with_merged(&mut self, id: OpId, effects: &mut Vec<Effect>) {
        let Some(op) = self.ops.get_mut(&id) else { return };
        if let Some(refusal) = op.refusal.take() {
            // True if no replica can have stored the value: each one refused it, and no try ran into its time-out.
            let is_nowhere = op.refusals >= op.responded.len() && op.unanswered_tries == 0;
            let partly = ClientError::PartlyStored { key: op.key.to_string() };
            return self.done(id, Err(if is_nowhere { refusal } else { partly }), effects);
        }
        let keeps_deletion = matches!(
            op.operation,
            Operation::Get { policy: ReadPolicy::UntilFound | ReadPolicy::AllWithDeletion }
        );
        let found = op.found.take().filter(|value| keeps_deletion || !is_deletion(value));
        self.done(id, Ok(found), effects);
    }

    pub(super) fn done(
        &mut self,
        id: OpId,
        result: Result<Option<Lattice>, ClientError>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(op) = self.forget(id) else { return };
        if is_vetting(id) {
            return self.vetting_ended(&op.key, result.is_ok());
        }
        if self.repairs.end(id) {
            return;
        }
        let goes_on = result.is_ok() && self.compare_replicas(id, &op);
        if !goes_on {
            effects.push(Effect::Done { op: id, result });
        }
    }

    pub(super) fn forget(&mut self, id: OpId) -> Option<PendingOperation> {
        let op = self.ops.remove(&id)?;
        self.timers.cancel(op.timer);
        for number in &op.requests {
            if let Some(request) = self.requests.get_mut(number) {
                request.tuples.retain(|tuple| tuple.op != id);
                if request.tuples.is_empty() {
                    self.requests.remove(number);
                }
            }
        }
        Some(op)
    }
}
