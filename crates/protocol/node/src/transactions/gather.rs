//! Gather: the step before the commit of a transaction that ran on several nodes. The node that received the commit
//! request is the coordinator. It collects everything that the transaction wrote.
//!
//! The coordinator asks every other node for the values that this node holds. A node hands its values out if it has
//! taken no write that the coordinator does not know of. From then on, the node takes no more writes of the
//! transaction.
//!
//! Then the coordinator has the whole transaction, and commits it as if the transaction had run on one node. Versions,
//! record and outcome are one step of the store. This has three consequences:
//! - only the coordinator can be in doubt about the outcome;
//! - the store holds no value of an uncommitted transaction;
//! - a node may die after it has handed out its values.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::Transactions;
use super::attempt_probe::SettleReason;
use super::peer_calls::{AfterMigration, PeerContinuation};
use crate::attempts::{Phase, Prepare, Wants, leave_undecided};
use crate::event::PendingRequest;
use crate::peer::{Address, GatherReply, GatherRequest, Hop, Origin, PeerMessage};
use crate::{Refusal, Timer, Turn};
use aft_core::{AttemptId, Key, Write};

impl Transactions {
    /// Decides that this node commits the attempt. `named`: the nodes whose branches the client wants merged.
    pub(super) fn prepare(&mut self, turn: &mut Turn<'_>, txn: &AttemptId, named: Vec<Address>) {
        let Some(attempt) = self.attempts.get_mut(txn) else { return };
        let named: BTreeSet<_> = named.into_iter().collect();
        let visited: BTreeSet<_> =
            attempt.branch_clock.visited.keys().map(|origin| origin.node.clone()).collect();
        // Nodes that the attempt has visited are not asked here. The gather request detects whether the attempt did
        // more there.
        let to_merge = named.difference(&visited).cloned().collect();
        let prepare = Prepare { to_merge, named, ..Prepare::default() };
        let phase = Phase::Preparing(Box::new(prepare));
        if let Phase::Running { timer } = std::mem::replace(&mut attempt.phase, phase) {
            turn.timers.cancel(timer);
        }
    }

    /// Starts the next step of the commit when all nodes of the current step have replied.
    pub(super) fn prepare_on(&mut self, turn: &mut Turn<'_>, txn: &AttemptId) {
        if let Err(why) = self.may_prepare_on(txn) {
            return self.postpone_commit(turn, txn, &why);
        }
        let Some(attempt) = self.attempts.get_mut(txn) else { return };
        let has_guards = attempt.has_guards();
        let Phase::Preparing(prepare) = &mut attempt.phase else { return };
        let ask = std::mem::take(&mut prepare.to_merge);
        if !ask.is_empty() {
            prepare.merging.extend(ask.iter().cloned());
            for node in ask {
                self.ask_for(turn, txn, node.clone(), AfterMigration::Merged(node), 0);
            }
            return;
        }
        if !prepare.merging.is_empty() || !prepare.collecting.is_empty() {
            return;
        }
        if prepare.has_collected {
            return self.send_commit(turn, txn);
        }
        prepare.has_collected = true;
        // Only now is the level known, because a merged branch may have raised it.
        if has_guards {
            // A read that this node does not know of would not be checked. So every visited node must confirm that the
            // attempt has read nothing more there.
            let visited = attempt.branch_clock.visited.keys();
            prepare.named.extend(visited.map(|origin| origin.node.clone()));
        }
        let mut held: BTreeMap<&Origin, Vec<Key>> = BTreeMap::new();
        for (key, holder) in &attempt.branch_clock.held {
            held.entry(&holder.origin).or_default().push(key.clone());
        }
        let asked = attempt.branch_clock.visited.iter().map(|(origin, visited)| {
            let hop = Hop { origin: origin.clone(), steps: visited.steps, puts: visited.puts };
            let is_named = prepare.named.contains(&origin.node);
            (hop, held.remove(origin).unwrap_or_default(), is_named)
        });
        let asked: Vec<_> = asked.collect();
        if asked.is_empty() {
            return self.send_commit(turn, txn);
        }
        for (hop, keys, is_named) in asked {
            let origin = hop.origin.clone();
            let number = self.ask_to_hand_out(turn, txn, hop, keys, is_named);
            if let Some(prepare) = self.preparing(txn) {
                prepare.collecting.insert(origin, number);
            }
        }
    }

    /// Whether this node may send the requests of the next step. After a node has handed out its values, the commit
    /// continues in any case.
    fn may_prepare_on(&self, txn: &AttemptId) -> Result<(), Refusal> {
        let Some(attempt) = self.attempts.get(txn) else { return Ok(()) };
        let Phase::Preparing(prepare) = &attempt.phase else { return Ok(()) };
        if prepare.has_collected || !prepare.merging.is_empty() || !prepare.merged_again.is_empty()
        {
            return Ok(());
        }
        let next = if prepare.to_merge.is_empty() {
            attempt.branch_clock.visited.len()
        } else {
            prepare.to_merge.len()
        };
        self.peer_calls.may_ask(next)
    }

    /// Returns the attempt to the running phase, because its commit cannot be prepared now. The attempt continues as if
    /// no client had asked for the commit.
    fn postpone_commit(&mut self, turn: &mut Turn<'_>, txn: &AttemptId, why: &Refusal) {
        let Some(attempt) = self.attempts.get_mut(txn) else { return };
        let idle_end = turn.now.elapsed + self.config.idle_max;
        let timer = turn.timers.set(idle_end, Timer::Attempt(txn.clone()));
        let before = std::mem::replace(&mut attempt.phase, Phase::Running { timer });
        let Phase::Preparing(prepare) = before else { return };
        leave_undecided(turn, prepare.waiters, why);
    }

    /// Continues the commit after the branch on `node` has been merged.
    pub(super) fn merged_for_commit(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        node: &Address,
    ) {
        let Some(prepare) = self.preparing(txn) else { return };
        prepare.merging.remove(node);
        self.prepare_on(turn, txn);
    }

    fn preparing(&mut self, txn: &AttemptId) -> Option<&mut Prepare> {
        match &mut self.attempts.get_mut(txn)?.phase {
            Phase::Preparing(prepare) => Some(prepare),
            _ => None,
        }
    }

    fn ask_to_hand_out(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        hop: Hop,
        keys: Vec<Key>,
        is_named: bool,
    ) -> u64 {
        let number = self.peer_calls.next();
        let from = hop.origin.clone();
        let message = PeerMessage::GatherRequest(GatherRequest {
            reply_to: self.config.address.clone(),
            coordinator: self.config.origin(),
            number,
            attempt: txn.clone(),
            hop,
            keys: keys.clone(),
            is_named,
        });
        let continuation =
            PeerContinuation::Gather { attempt: txn.clone(), from: from.clone(), keys };
        self.peer_calls.send(turn, number, from.node, message, continuation);
        // The commit goes on after the deadline of its client, who then asks for the outcome.
        self.peer_calls.may_last(number, Duration::MAX);
        number
    }

    /// Answers a node that is about to commit an attempt that has also run here.
    pub(crate) fn on_gather_request(&mut self, turn: &mut Turn<'_>, asked: GatherRequest) {
        let values = self.hand_out(turn, &asked).map_err(|why| why.to_string());
        let message = PeerMessage::GatherReply(GatherReply { number: asked.number, values });
        turn.send(asked.reply_to, message);
    }

    fn hand_out(
        &mut self,
        turn: &mut Turn<'_>,
        asked: &GatherRequest,
    ) -> Result<Vec<Write>, Refusal> {
        let txn = &asked.attempt;
        if asked.hop.origin.incarnation != self.config.incarnation {
            // This node has restarted since. As far as is known, the attempt lost nothing here. But if the client named
            // this node, a branch to be merged is lost.
            let is_empty = asked.keys.is_empty() && asked.hop.puts == 0 && !asked.is_named;
            let lost = Refusal::Restarted(self.config.address.clone());
            return if is_empty { Ok(Vec::new()) } else { Err(lost) };
        }
        let why_gone = self.attempts.why_gone(txn);
        let attempt = self.attempts.get_mut(txn).ok_or(why_gone)?;
        let timer = match &attempt.phase {
            Phase::Running { timer } => *timer,
            Phase::HandedOut { coordinator, timer } if *coordinator == asked.coordinator => *timer,
            _ => return Err(Refusal::Committing),
        };
        let handed = attempt.branch_clock.migrated_to.get(&asked.coordinator.node);
        if handed.is_some_and(|handed| handed.to.incarnation != asked.coordinator.incarnation) {
            // The coordinator has restarted since the attempt migrated there. It lost what the attempt did there, and
            // cannot know that.
            return Err(Refusal::Restarted(asked.coordinator.node.clone()));
        }
        let branch_clock = &attempt.branch_clock;
        let is_stale = asked.is_named && branch_clock.steps != asked.hop.steps;
        if is_stale || branch_clock.puts != asked.hop.puts {
            return Err(Refusal::LatePut(self.config.address.clone()));
        }
        let mut values = Vec::with_capacity(asked.keys.len());
        for key in &asked.keys {
            let lost = || Refusal::LostWrite(key.clone(), self.config.address.clone());
            values.push(attempt.writes.get(key).cloned().ok_or_else(lost)?);
        }
        attempt.touched = turn.now.elapsed;
        let coordinator = asked.coordinator.clone();
        attempt.phase = Phase::HandedOut { coordinator, timer };
        Ok(values)
    }

    /// Handles the values of another node, or the reason why that node refused.
    pub(crate) fn on_gather_reply(&mut self, turn: &mut Turn<'_>, answer: GatherReply) {
        let is_it = |continuation: &PeerContinuation| {
            matches!(continuation, PeerContinuation::Gather { .. })
        };
        if !self.peer_calls.get(answer.number).is_some_and(|call| is_it(&call.continuation)) {
            return;
        }
        let Some(call) = self.peer_calls.close(turn, answer.number) else { return };
        let PeerContinuation::Gather { attempt: txn, from, keys } = call.continuation else {
            return;
        };
        let Some(prepare) = self.preparing(&txn) else { return };
        if prepare.collecting.get(&from) != Some(&answer.number) {
            return;
        }
        match answer.values {
            Ok(values) if values.len() == keys.len() => {
                prepare.collecting.remove(&from);
                match self.take_values(&txn, keys, values) {
                    Ok(()) => self.prepare_on(turn, &txn),
                    Err(why) => self.give_up_attempt(turn, &txn, why),
                }
            }
            // The client named this node, so what the attempt did there in the meantime is merged as well.
            Err(_)
                if prepare.named.contains(&from.node)
                    && prepare.merged_again.insert(from.node.clone()) =>
            {
                prepare.has_collected = false;
                prepare.collecting.clear();
                prepare.to_merge.insert(from.node);
                prepare.values.clear();
                let bytes = std::mem::take(&mut prepare.bytes);
                self.attempts.running.let_go(&txn, bytes);
                self.prepare_on(turn, &txn);
            }
            Ok(_) => self.give_up_attempt(turn, &txn, Refusal::NodeUnreachable(from.node)),
            Err(why) => {
                self.give_up_attempt(turn, &txn, Refusal::Elsewhere(from.node, why));
            }
        }
    }

    /// Keeps the values that a node has handed out, if they are within the limits for writes on this node.
    fn take_values(
        &mut self,
        txn: &AttemptId,
        keys: Vec<Key>,
        values: Vec<Write>,
    ) -> Result<(), Refusal> {
        for write in &values {
            self.attempts.check_value(&write.value)?;
        }
        let size = |(key, write): (&Key, &Write)| key.as_str().len() + write.value.len();
        let sizes = keys.iter().zip(&values).map(size);
        let more: usize = sizes.sum();
        let Some(attempt) = self.attempts.get(txn) else { return Ok(()) };
        let before = attempt.writes.bytes() + attempt.held_bytes;
        self.attempts.check_bytes(before, before + more)?;
        self.attempts.running.hold(txn, more);
        let Some(prepare) = self.preparing(txn) else { return Ok(()) };
        prepare.bytes += more;
        prepare.values.extend(keys.into_iter().zip(values));
        Ok(())
    }

    /// Handles a gather request without a reply. The commit continues without the node if it needs no value from there
    /// and the client did not name the node.
    pub(super) fn not_collected(
        &mut self,
        turn: &mut Turn<'_>,
        number: u64,
        txn: &AttemptId,
        from: &Origin,
        keys: &[Key],
    ) {
        let Some(prepare) = self.preparing(txn) else { return };
        if prepare.collecting.get(from) != Some(&number) {
            return;
        }
        prepare.collecting.remove(from);
        if keys.is_empty() && !prepare.named.contains(&from.node) {
            return self.prepare_on(turn, txn);
        }
        self.give_up_attempt(turn, txn, Refusal::NodeUnreachable(from.node.clone()));
    }

    /// Ends an attempt that other nodes know of and that this node will not commit. The attempt may take effect all the
    /// same, so clients get the outcome that the store decides.
    pub(super) fn give_up_attempt(&mut self, turn: &mut Turn<'_>, txn: &AttemptId, why: Refusal) {
        let Some(attempt) = self.attempts.get_mut(txn) else { return };
        let waiters = match &mut attempt.phase {
            Phase::Preparing(prepare) => std::mem::take(&mut prepare.waiters),
            Phase::Running { timer } | Phase::HandedOut { timer, .. } => {
                turn.timers.cancel(*timer);
                VecDeque::new()
            }
            Phase::Committing { .. } => return,
        };
        attempt.phase = Phase::Committing { waiters };
        let wrote = attempt.has_written();
        self.attempts.running.take_writes(txn);
        self.settle_unless_tried_again(turn, txn.clone(), SettleReason::Attempt { why, wrote });
    }

    /// Gives an attempt up like [`give_up_attempt`](Self::give_up_attempt), and answers a request with the attempt's
    /// outcome.
    pub(super) fn give_up_for(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        txn: &AttemptId,
        why: Refusal,
    ) {
        self.give_up_attempt(turn, txn, why);
        // The attempt has already ended if another attempt of the id runs here.
        if !self.attempts.wait_for(turn, txn, asked, Wants::Outcome(txn.clone())) {
            self.look_up(turn, asked, txn.clone());
        }
    }
}
