//! Passes each event, message, timer and result to the part of the node that handles it.

use super::balancing::Balancing;
use super::errands::Errands;
use super::event::{Event, OpId, StoreResult};
use super::new_history::HeldRequests;
use super::peer::PeerMessage;
use super::reads::{Reads, Scan};
use super::reclaiming::{Departed, GarbageCollector};
use super::transactions::Transactions;
use super::{ClientReply, Timer, Turn};
use aft_core::AttemptId;

/// Most timers that the node handles in one event.
const DUE_AT_ONCE: usize = 256;

/// The parts of a node that handle events.
pub(super) struct Parts {
    pub(super) transactions: Transactions,
    pub(super) reads: Reads,
    pub(super) garbage: GarbageCollector,
    pub(super) departed: Departed,
    pub(super) errands: Errands,
    pub(super) balancing: Balancing,
    pub(super) held: HeldRequests,
}

impl Parts {
    /// Number of open requests to the store.
    pub(super) fn open_requests(&self) -> usize {
        let Self { transactions, reads, garbage, .. } = self;
        let doubts = &transactions.replication.doubts;
        transactions.store_ops.len()
            + reads.store_ops.len()
            + garbage.store_ops.len()
            + self.departed.store_ops.len()
            + self.errands.store_ops.len()
            + doubts.len()
    }

    /// Whether no attempt runs, and no request of a client waits for the store or for another node.
    pub(super) fn are_idle(&self) -> bool {
        let Self { transactions, reads, .. } = self;
        transactions.attempts.running.len() == 0
            && transactions.store_ops.len() + reads.awaited_requests() == 0
            && transactions.peer_calls.len() == 0
            && self.held.is_empty()
    }

    /// Whether an ephemeral node that ends should finish a step of the collector. Otherwise a series of short lives would finish none.
    pub(super) fn must_finish_step(&self) -> bool {
        self.transactions.attempts.is_draining() && self.garbage.has_ephemeral_step()
    }

    /// Handles one event, and the timers that are due.
    pub(super) fn handle(&mut self, turn: &mut Turn<'_>, event: Event) {
        let Self { transactions, reads, garbage, .. } = self;
        let mode = transactions.mode();
        if transactions.replication.pass_time(turn.now) {
            garbage.sweep_soon(turn.now.elapsed);
        }
        transactions.replication.gossip.start(turn);
        if mode.looks_up_each_read() {
            transactions.limit_index(reads.store_ops.len() > 0);
        }
        garbage.start(turn);
        transactions.attempts.running.epochs.release(turn.now.elapsed);
        transactions.attempts.outcomes.pass_time(turn.now.elapsed);
        if let Some(event) = self.hold_while_reloading(turn, event) {
            self.dispatch(turn, event);
        }
        self.expire(turn);
        let Self { transactions, garbage, .. } = self;
        transactions.end_precedences(turn);
        if !mode.looks_up_each_read() {
            garbage.make_room(turn, &mut transactions.replication);
        }
        garbage.grace_periods.answer_due(turn, &transactions.attempts.running.epochs);
        transactions.answer_peers(turn);
        if self.transactions.attempts.is_draining() && self.are_idle() {
            self.transactions.replication.gossip.flush(turn);
        }
    }

    /// Passes an event to the part that handles it.
    pub(super) fn dispatch(&mut self, turn: &mut Turn<'_>, event: Event) {
        let Self { transactions, reads, garbage, .. } = self;
        if let Event::Get { txn: Some(txn), .. }
        | Event::Scan { txn: Some(txn), .. }
        | Event::Put { txn: Some(txn), .. }
        | Event::Commit { txn, .. } = &event
        {
            transactions.attempts.end_overdue(turn, txn);
        }
        let replication = &mut transactions.replication;
        match event {
            // Gossip starts at once, so that a node without client requests sends heartbeats, too.
            Event::Members(members) => {
                replication.gossip.set_members(turn.now.elapsed, members);
                garbage.grace_periods.members_changed(replication);
                replication.gossip.start(turn);
            }
            Event::Listeners(listeners) => {
                replication.gossip.set_listeners(listeners);
                replication.gossip.start(turn);
            }
            Event::CommitsInLog(commits) => {
                garbage.grace_periods.look_for_strangers(turn.now.elapsed, replication, &commits);
                commits.iter().for_each(|commit| replication.learn_confirmed(turn, commit));
            }
            Event::StoreClock(reading) => replication.store_clock(turn.now, reading),
            Event::StoreHorizon(horizon) => {
                let has_passed = replication.horizon_found(horizon);
                garbage.horizon_found(turn, replication);
                if has_passed {
                    // An answer from before the absence would make a deleted key count as looked up.
                    replication.outdate_early_look_ups();
                    reads.store_ops.outdate_look_ups();
                    transactions.store_ops.outdate_look_ups();
                }
            }
            Event::StoreHistory(history) => replication.history = history,
            Event::LogDamaged => replication.distrust_log(),
            Event::StoreFailedOver => self.begin_history(turn),
            Event::LogSkipped => replication.skip_log(turn.now, None),
            Event::LogScanStarted => {
                replication.log_scan_started(turn.now.elapsed);
                replication.check_in_started(turn.now);
                garbage.grace_periods.log_scan_started(turn.now.elapsed);
            }
            Event::LogScanFinished => {
                transactions.log_scan_finished(turn);
                reads.log_scan_finished(turn, transactions);
                garbage.grace_periods.log_scan_finished(&mut transactions.attempts.running.epochs);
                self.release_held(turn);
                if self.transactions.mode().checks_in() {
                    self.garbage.follow_log(turn, &mut self.transactions.replication);
                }
            }
            Event::Peer(message) => self.on_peer_message(turn, message),
            Event::ReplyArriving(holder) => transactions.peer_calls.wait_on(turn, &holder),
            Event::Stored { op, result } => self.on_stored(turn, op, result),
            Event::Tick => {}
            Event::Drain => {
                transactions.attempts.drain();
                garbage.drain();
            }
            Event::Start { request_id, id, after } => {
                transactions.start_after(turn, request_id, id, after);
            }
            Event::Get { request_id, txn, keys } => {
                reads.get(turn, transactions, request_id, txn, keys);
            }
            Event::Scan { request_id, txn, range, keys_max, with_values } => {
                let scan = Scan::new(range, keys_max, with_values);
                reads.scan(turn, transactions, request_id, txn, scan);
            }
            Event::Put { request_id, txn: Some(txn), writes } => {
                transactions.put(turn, request_id, &txn, writes);
            }
            Event::Put { request_id, txn: None, writes } => {
                transactions.autocommit_put(turn, request_id, writes);
            }
            Event::Commit { request_id, txn, addresses, isolation } => {
                transactions.commit(turn, turn.pending(request_id), &txn, addresses, isolation);
            }
            Event::Outcome { request_id, id, keep_open } => {
                let question = AttemptId::question(&id, keep_open);
                transactions.commit_again(turn, turn.pending(request_id), &question);
            }
            Event::Favour { request_id, precedence } => {
                transactions.favour(turn, precedence);
                turn.reply(request_id, ClientReply::Continued);
            }
            Event::Abort { request_id, txn } => transactions.abort(turn, request_id, &txn),
            Event::Continue { request_id, txn, upstream } => {
                transactions.continue_from(turn, request_id, &txn, upstream);
            }
            Event::Token { request_id, asked } => {
                transactions.serve_token(turn, request_id, asked);
                reads.prove_wanted(turn, transactions);
            }
            Event::Errand { request_id, errand, is_idle } => {
                // A pick does not wait for a check-in. The reads that follow it do, so both share a round trip.
                replication.expect_reads(turn.now, is_idle);
                let sent = replication.sent_at(turn.now);
                self.errands.send(turn, transactions.request_timeout(), request_id, errand, sent);
            }
            Event::Merge { request_id, values } => reads.merge(turn, request_id, values),
        }
    }

    fn on_peer_message(&mut self, turn: &mut Turn<'_>, message: PeerMessage) {
        let Self { transactions, reads, garbage, balancing, .. } = self;
        let replication = &mut transactions.replication;
        match message {
            PeerMessage::Commits(batch) => {
                replication.on_gossip(turn, batch);
                transactions.serve_cumulative_tokens(turn);
            }
            PeerMessage::ResendRequest(resend) => replication.on_resend_request(turn, &resend),
            PeerMessage::RecoveredCommits(found) => replication.on_recovered_commits(turn, found),
            PeerMessage::GraceRequest(request) => {
                garbage.grace_periods.on_request(turn, replication, request);
            }
            PeerMessage::GraceReply(answer) => garbage.grace_periods.on_reply(&answer),
            PeerMessage::Precedence(precedence) => transactions.on_precedence(turn, precedence),
            PeerMessage::MigrationRequest(asked) => transactions.on_migration_request(turn, asked),
            PeerMessage::MigrationReply(answer) => {
                transactions.on_migration_reply(turn, answer);
                reads.prove_wanted(turn, transactions);
            }
            PeerMessage::BufferedReadRequest(asked) => {
                reads.on_buffered_read_request(turn, transactions, asked);
            }
            PeerMessage::BufferedReadReply(answer) => {
                reads.on_buffered_read_reply(turn, transactions, answer);
            }
            PeerMessage::GatherRequest(asked) => transactions.on_gather_request(turn, asked),
            PeerMessage::GatherReply(answer) => transactions.on_gather_reply(turn, answer),
            PeerMessage::Finished(told) => transactions.on_finished(turn, told),
            PeerMessage::ForwardRequest(asked) => transactions.on_forward_request(turn, asked),
            PeerMessage::ForwardReply(answer) => transactions.on_forward_reply(turn, answer),
            PeerMessage::ProbeRequest(asked) => transactions.on_probe_request(turn, asked),
            PeerMessage::ProbeReply(answer) => transactions.on_probe_reply(turn, &answer),
            PeerMessage::LoadRequest(asked) => {
                balancing.on_load_request(turn, &transactions.attempts, asked);
            }
            // Only load balancers ask for the load.
            PeerMessage::LoadReply(_) => {}
        }
    }

    fn on_stored(&mut self, turn: &mut Turn<'_>, op: OpId, result: StoreResult) {
        let result = self.unless_outdated(op, result);
        let Self { transactions, reads, garbage, .. } = self;
        if reads.store_ops.has(op) {
            reads.stored(turn, transactions, op, result);
        } else if garbage.store_ops.has(op) {
            garbage.stored(turn, &mut transactions.replication, op, result);
        } else if self.errands.store_ops.has(op) {
            self.errands.stored(turn, &mut transactions.replication, op, result);
        } else if self.departed.store_ops.has(op) {
            self.departed.stored(turn, transactions, op, result);
        } else if transactions.replication.doubts.has(op) {
            transactions.replication.doubt_answered(turn, op, result);
        } else {
            transactions.stored(turn, op, result);
        }
    }

    /// Handles the timers that are due, up to [`DUE_AT_ONCE`]. Further timers stay due.
    fn expire(&mut self, turn: &mut Turn<'_>) {
        for _ in 0..DUE_AT_ONCE {
            let Some(timer) = turn.timers.pop_due(turn.now.elapsed) else { return };
            self.on_timer(turn, timer);
        }
    }

    fn on_timer(&mut self, turn: &mut Turn<'_>, timer: Timer) {
        let Self { transactions, reads, garbage, .. } = self;
        match timer {
            // Precedences are looked at after each event.
            Timer::Precedence => {}
            Timer::ReleaseHeld => self.release_held(turn),
            Timer::Held => self.refuse_overdue(turn),
            Timer::Gossip => transactions.replication.end_gossip_interval(turn),
            Timer::Heartbeat => transactions.replication.gossip.heartbeat(turn),
            Timer::Collect => {
                let epochs = &mut transactions.attempts.running.epochs;
                garbage.look_for_garbage(turn, &mut transactions.replication, epochs);
            }
            Timer::DropEnded => garbage.drop_ended(turn, &mut transactions.replication),
            Timer::CollectPart => garbage.collect_more(turn, &mut transactions.replication),
            Timer::Again(op) if transactions.store_ops.has(op) => transactions.ask_again(turn, op),
            Timer::Again(op) => {
                reads.store_ops.send_again(turn, op);
                garbage.store_ops.send_again(turn, op);
                self.errands.store_ops.send_again(turn, op);
                transactions.replication.doubts.send_again(turn, op);
            }
            Timer::Deadline(op) if reads.store_ops.has(op) => {
                reads.deadline_passed(turn, &mut transactions.replication, op);
            }
            Timer::Deadline(op) if self.errands.store_ops.has(op) => self.errands.give_up(turn, op),
            Timer::Deadline(op) => transactions.give_up(turn, op),
            Timer::LogWait(request_id) => reads.log_wait_ended(turn, request_id),
            Timer::Attempt(id) => {
                transactions.attempts.look_after(turn, &id);
                if transactions.attempts.has_departed(turn, &id) {
                    self.departed.ask(turn, id);
                }
            }
            Timer::Waiter(id, request_id) => {
                transactions.attempts.stop_waiting(turn, &id, request_id)
            }
            Timer::CallAgain(number) => transactions.peer_calls.send_again(turn, number),
            Timer::CallDeadline(number) if transactions.peer_calls.is_buffered_read(number) => {
                reads.call_unanswered(turn, transactions, number);
            }
            Timer::CallDeadline(number) => transactions.call_unanswered(turn, number),
        }
    }
}
