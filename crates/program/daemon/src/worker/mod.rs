//! The worker: one thread that owns the node, its door, the agent and all sockets.
//!
//! In each round, the worker does a bounded amount of work for each source: the commands of other threads, the answers
//! of the store, and the messages of each socket. The worker sleeps only when no work is left.

mod agent;
mod calls;
mod commands;
mod handle;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use crossbeam::queue::SegQueue;
use tokio::runtime::Runtime;
use tokio::sync::{Notify, watch};

use super::change_note::ChangeNote;
use super::clock_log::ClockLog;
use super::counters::SocketStatus;
use super::directory_files::DirectoryFiles;
use super::history::HistoryWriter;
use super::observer::Observer;
use super::refutation_log::RefutationLog;
use super::restores::Replacement;
use super::store::StoreDriver;
use super::work::{self, WorkBudget};
use aft_cluster::peer::{BadMessage, BadMessageLog, PeerSockets};
use aft_core::Commit;
use aft_door::Door;
use aft_node::{Branch, Effect, Event, Node, Now};
use aft_ops::clock::Clock;
use aft_ops::panics;
use aft_ops::store_health::MonitoredStore;
use aft_ops::traces::Tracer;
use aft_storage::hints::Reach;
use aft_transport::{
    LINK_INDEX, SCHEDULER_LINK_INDEX, Sockets, TransportError, UNIX_SOCKET_INDEX, Wake,
};
use aft_unix_zeromq::{Frontend, Incoming, SocketFiles, ZEROMQ_SOCKETS};
use agent::AgentDriver;
use calls::Calls;
pub(crate) use handle::{Command, Handle};

/// How long one source of work is served while others wait. Work that has begun is completed.
const SHARE_MAX: Duration = Duration::from_millis(50);
/// The longest sleep. The worker notices that the process was stopped if a sleep takes much longer than this.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The longest sleep while the worker drains.
const DRAIN_SLEEP_MAX: Duration = Duration::from_millis(100);
/// The process has stalled if the sockets were not read for this time. A sleep and a round take less.
const STALLED_AFTER: Duration = Duration::from_millis(1_500);
/// After a stall, the threads of libzmq need up to this time to hand over all waiting messages.
const AFTERMATH: Duration = Duration::from_millis(250);
/// How often the worker checks that clients find the sockets.
const LOOK_EACH: Duration = Duration::from_secs(1);
const RETURN_MEMORY_EACH: Duration = Duration::from_secs(2);

/// Why a worker has ended without a command to drain.
pub(super) enum WorkerError {
    /// The sockets cannot be used.
    Transport(TransportError),
    /// The node has panicked.
    Panicked,
}

/// Owns the node and all sockets. See the [module's page](self).
pub(super) struct Worker {
    node: Node,
    door: Door,
    calls: Calls,
    /// `None` without a cluster key.
    agent: Option<AgentDriver>,
    // Declared before `frontend`: these files must be removed before the directory is unlocked.
    pub(super) change_note: ChangeNote,
    pub(super) files: DirectoryFiles,
    sockets: Sockets,
    frontend: Frontend,
    /// The sockets for other nodes. `None` if this node is not part of a cluster.
    peers: Option<PeerSockets>,
    bad_messages: BadMessageLog,
    clock_log: ClockLog,
    refutation_log: RefutationLog,
    store: StoreDriver,
    clock: Clock,
    observer: Observer,
    history: Option<HistoryWriter>,
    commands: Arc<SegQueue<Command>>,
    wake: Arc<Wake>,
    log_scan_wish: Arc<Notify>,
    urgent_log_scan: Arc<Notify>,
    hint_wishes: watch::Sender<Option<Reach>>,
    /// The last of these wishes.
    wanted_hints: Option<Reach>,
    /// Number of the requests of clients since the start.
    requests: Arc<AtomicU64>,
    effects: Vec<Effect>,
    /// Time at which a draining worker ends in any case. `None` if the worker does not drain.
    drain_until: Option<Duration>,
    /// Time at which the share of the current source ends, even if the source has used little of its work budget.
    share_until: Duration,
    work: WorkBudget,
    /// Time at which the sockets were last read.
    looked_at: Duration,
    /// Start of the last stall, and the time until which arriving messages may have waited since that start.
    stall: Option<(Duration, Duration)>,
    /// Commits from the store's log that the node has not received yet.
    learned: VecDeque<Arc<Commit>>,
    /// Time of the next check that clients find the sockets.
    look_at: Duration,
    return_memory_at: Duration,
    /// Whether the node has panicked. The node then gets no more events.
    has_panicked: bool,
    /// Result of the last check that clients find the sockets.
    socket_files: SocketFiles,
    /// Only for an embedded store.
    replacement: Option<Arc<Replacement>>,
}

impl Worker {
    pub(super) fn new(
        (node, door): (Node, Door),
        frontend: Frontend,
        peers: Option<PeerSockets>,
        sockets: Sockets,
        store: MonitoredStore,
        clock: Clock,
        (history, tracer): (Option<HistoryWriter>, Option<Tracer>),
    ) -> Self {
        let mut frontend = frontend;
        frontend.read_traceparents(tracer.is_some());
        let wake = sockets.waker();
        let mut sockets = sockets;
        // Messages that are sent before the first round need the present time, or they would look too old.
        sockets.tick(clock.elapsed());
        let mut worker = Self {
            node,
            door,
            calls: Calls::new(tracer.is_some()),
            agent: None,
            change_note: ChangeNote::default(),
            files: DirectoryFiles::default(),
            frontend,
            peers,
            bad_messages: BadMessageLog::default(),
            sockets,
            store: StoreDriver::new(store, Waker::from(wake.clone())),
            clock,
            observer: Observer::new(tracer),
            history,
            commands: Arc::new(SegQueue::new()),
            wake,
            log_scan_wish: Arc::default(),
            urgent_log_scan: Arc::default(),
            hint_wishes: watch::Sender::new(None),
            wanted_hints: None,
            clock_log: ClockLog::default(),
            refutation_log: RefutationLog::default(),
            requests: Arc::default(),
            effects: Vec::new(),
            drain_until: None,
            share_until: Duration::ZERO,
            work: WorkBudget::default(),
            looked_at: Duration::ZERO,
            stall: None,
            learned: VecDeque::new(),
            look_at: Duration::ZERO,
            return_memory_at: Duration::ZERO,
            has_panicked: false,
            socket_files: SocketFiles::default(),
            replacement: None,
        };
        // The node starts with its first event, and continues no transaction that is older. This worker has bound the
        // node's addresses, so no earlier incarnation can still take part in a newer transaction.
        worker.handle_event(worker.clock.now(), Event::Tick);
        worker
    }

    /// Lets each fresh request look whether the store was replaced.
    pub(super) fn end_after(&mut self, replacement: Arc<Replacement>) {
        self.replacement = Some(replacement);
    }

    pub(super) fn handle(&self) -> Handle {
        Handle {
            commands: self.commands.clone(),
            calls: self.calls.sender(),
            clock: self.clock,
            wake: self.wake.clone(),
            log_scan_wish: self.log_scan_wish.clone(),
            urgent_log_scan: self.urgent_log_scan.clone(),
            hint_wishes: self.hint_wishes.subscribe(),
            requests: self.requests.clone(),
            upkeep: self.store.upkeep.clone(),
        }
    }

    /// Serves until the worker is drained. `local_runtime` is a runtime without threads: the worker runs its tasks.
    pub(super) fn run(mut self, local_runtime: Option<&Runtime>) -> Result<(), WorkerError> {
        let mut readable = Vec::new();
        self.looked_at = self.clock.elapsed();
        if let Some(runtime) = local_runtime {
            // The worker bounds its rounds itself. The runtime's budget would hide answers of the store from it.
            runtime.block_on(tokio::task::unconstrained(async {
                self.sockets.enter_runtime().map_err(WorkerError::Transport)?;
                while let Some(timeout) = self.serve_before_sleep(&readable) {
                    self.sockets.wait_in_runtime(Some(timeout), &mut readable).await;
                    self.serve_after_sleep(&readable);
                }
                Ok(())
            }))?;
        } else {
            while let Some(timeout) = self.serve_before_sleep(&readable) {
                self.sockets.wait(Some(timeout), &mut readable);
                self.serve_after_sleep(&readable);
            }
        }
        if self.has_panicked { Err(WorkerError::Panicked) } else { Ok(()) }
    }

    /// Serves other threads and the store. Returns how long the worker may sleep, or `None` at its end.
    fn serve_before_sleep(&mut self, readable: &[usize]) -> Option<Duration> {
        // Requests that came before the end are answered, so the worker ends only after a round without messages.
        if self.has_panicked || self.is_overdue() || (readable.is_empty() && self.is_done()) {
            return None;
        }
        // Poll once with wake-ups disarmed, because store calls submitted in this round signal when they start.
        self.serve_commands();
        if self.has_released_messages() {
            self.serve_peers(LINK_INDEX);
        }
        self.serve_network();
        self.serve_closed_connections();
        self.serve_store();
        self.wake.may_sleep();
        let is_busy = self.serve_store()
            || !self.work.has_share()
            || !self.learned.is_empty()
            || !self.commands.is_empty()
            || self.has_released_messages()
            || self.calls.has_network_calls();
        self.pass_wishes_on();
        Some(if is_busy || self.is_done() { Duration::ZERO } else { self.sleep_for() })
    }

    fn serve_after_sleep(&mut self, readable: &[usize]) {
        self.wake.is_awake();
        self.work.begin_round();
        let now = self.clock.elapsed();
        let at = self.arrival_time(now);
        self.sockets.tick(now);
        self.pull(readable, at);
        for socket in readable {
            match *socket {
                socket @ ..ZEROMQ_SOCKETS => self.serve_socket(socket),
                UNIX_SOCKET_INDEX => self.serve_calls(),
                SCHEDULER_LINK_INDEX => self.serve_schedulers(),
                socket => self.serve_peers(socket),
            }
        }
        self.tick();
    }

    /// The arrival time of the requests that are waiting now. After a stall, as when the process was stopped, the
    /// requests may have waited since the sockets were last read.
    fn arrival_time(&mut self, now: Duration) -> Duration {
        // An ephemeral sidecar is frozen together with its clients.
        if self.node.config().is_ephemeral {
            return now;
        }
        let before = std::mem::replace(&mut self.looked_at, now);
        if now.saturating_sub(before) > STALLED_AFTER {
            self.stall = Some((before, now + AFTERMATH));
        }
        self.stall = self.stall.filter(|(_, until)| now < *until);
        self.stall.map_or(now, |(began, _)| began)
    }

    /// Takes waiting requests from the sockets and notes their arrival time. A request may then wait for its turn.
    fn pull(&mut self, readable: &[usize], at: Duration) {
        self.sockets.set_process_stalled_since(self.stall.map(|(began, _)| began));
        for socket in readable.iter().filter(|socket| **socket < ZEROMQ_SOCKETS) {
            self.sockets.pull(*socket, at);
        }
    }

    /// Begins the share of the next source of work.
    fn begin_share(&mut self) {
        self.work.begin_share();
        self.share_until = self.clock.elapsed() + SHARE_MAX;
    }

    /// Whether the current source may be served further in this round.
    fn has_share(&self) -> bool {
        self.work.has_share() && self.clock.elapsed() < self.share_until
    }

    fn serve_socket(&mut self, socket: usize) {
        self.begin_share();
        while self.has_share() {
            let now = self.clock.now();
            let (frontend, sockets) = (&mut self.frontend, &mut self.sockets);
            let received =
                panics::catch("request", || frontend.receive(sockets, socket, now.elapsed));
            match received.flatten() {
                Some(incoming) => self.serve(now, incoming),
                None => break,
            }
        }
    }

    fn serve_calls(&mut self) {
        self.begin_share();
        while self.has_share() {
            let now = self.clock.now();
            let (frontend, sockets) = (&mut self.frontend, &mut self.sockets);
            let received = panics::catch("request", || frontend.receive_unix(sockets, now.elapsed));
            match received.flatten() {
                Some(incoming) => self.serve(now, incoming),
                None => break,
            }
        }
    }

    fn serve(&mut self, now: Now, incoming: Incoming) {
        // An idle executor repeats its request, which must not keep the log scans from resting. The agent's requests count.
        if !matches!(incoming, Incoming::Executor { .. }) {
            self.requests.fetch_add(1, Ordering::Relaxed);
        }
        if self.node.config().is_ephemeral {
            self.reseed();
        }
        match incoming {
            Incoming::Event { request_id, client, at, bytes, event, branch, trace } => {
                let event = match self.door.single_step(now, &self.node, client, request_id, event)
                {
                    Ok(event) => event,
                    Err(why) => return self.refuse_single_step(request_id, why),
                };
                self.observer.requested(now, at, &event, trace);
                if let Some(history) = &mut self.history {
                    history.requested(&event);
                }
                self.work.add(work::of_bytes(bytes));
                self.handle_asked_at(now, at, branch, event);
            }
            Incoming::Transact { at, route, request } => self.take_local(now, at, route, request),
            Incoming::Executor { route, request } => self.take_from_executor(now, route, request),
            Incoming::Late(kind) => {
                self.work.add(work::MESSAGE);
                self.observer.counters.late(kind);
            }
            Incoming::Answered => {}
            Incoming::Bad { kind, why } => {
                self.work.add(work::MESSAGE);
                self.observer.counters.bad(kind, &why);
                let text = why.to_string();
                tracing::warn!(
                    event = "request.invalid",
                    code = "INVALID",
                    socket = kind,
                    kind = why.label(),
                    "bad request: {text:.400}"
                );
            }
        }
    }

    /// No socket is readable for the messages that have waited for the store's identity.
    fn has_released_messages(&self) -> bool {
        self.peers.as_ref().is_some_and(PeerSockets::has_released)
    }

    fn serve_peers(&mut self, socket: usize) {
        self.begin_share();
        while self.has_share() {
            self.work.add(work::MESSAGE);
            let Some(peers) = &mut self.peers else { return };
            let sockets = &mut self.sockets;
            let received = panics::catch("peer", || peers.receive(sockets, socket)).flatten();
            if let Some(holder) = peers.take_progress() {
                self.handle_event(self.clock.now(), Event::ReplyArriving(holder));
            }
            match received {
                Some(Ok(Some(message))) => {
                    self.handle_event(self.clock.now(), Event::Peer(message))
                }
                Some(Ok(None)) => {}
                // A message of the original AFT. This node finds the commits in the store when it reads their keys.
                Some(Err(BadMessage::Anonymous)) => {}
                Some(Err(why)) => {
                    if let BadMessage::PersistPart { reply_to } = &why
                        && reply_to.starts_with("tcp://")
                    {
                        self.sockets.outbox().send(reply_to, why.to_string().into_bytes());
                    }
                    self.observer.counters.bad_message(&why);
                    self.bad_messages.ignored(&why);
                }
                None => return,
            }
        }
    }

    fn serve_store(&mut self) -> bool {
        let mut any = false;
        self.work.begin_share();
        if self.store.is_idle() {
            return any;
        }
        self.begin_share();
        // The first poll does not depend on the clock: the worker sleeps if it finds nothing.
        while !any || self.has_share() {
            let Some(event) = self.store.next() else { break };
            any = true;
            self.observer.stored(&event);
            self.handle_event(self.clock.now(), event);
        }
        any
    }

    fn tick(&mut self) {
        let now = self.clock.now();
        if self.node.next_deadline().is_some_and(|due| due <= now.elapsed) {
            self.handle_event(now, Event::Tick);
        } else if self.door.next_deadline().is_some_and(|due| due <= now.elapsed) {
            self.guarded(|worker| worker.serve_door(now));
        }
        self.tick_agent(now);
        if now.elapsed >= self.return_memory_at {
            self.return_memory_at = now.elapsed + RETURN_MEMORY_EACH;
            aft_allocator::return_unused();
        }
        if now.elapsed >= self.look_at {
            self.restore_sockets();
        }
    }

    /// Creates the removed files of the socket directory again. Programs that clean up /tmp remove these files.
    fn restore_sockets(&mut self) {
        self.look_at = self.clock.elapsed() + LOOK_EACH;
        self.observer.tidy(self.clock.elapsed());
        self.refutation_log.note(&self.node, self.clock.elapsed());
        let mut found = self.frontend.restore_sockets(&mut self.sockets);
        // After a failure, the directory may belong to another sidecar.
        if found.call_failure.is_none() {
            found.restored += self.files.restore() + usize::from(self.change_note.restore());
        }
        if found.restored > 0 {
            tracing::warn!(
                event = "sockets.restored",
                "{} files of the socket directory had been removed and were created again",
                found.restored
            );
        }
        let failure =
            |found: &SocketFiles| found.ipc_failure.clone().or_else(|| found.call_failure.clone());
        let (before, now) = (failure(&self.socket_files), failure(&found));
        if before != now {
            match now {
                Some(why) => tracing::error!(
                    event = "sockets.unreachable",
                    code = "SIDECAR_UNAVAILABLE",
                    "clients cannot reach this sidecar: {why}"
                ),
                None => tracing::warn!(
                    event = "sockets.reachable",
                    "clients can reach this sidecar again"
                ),
            }
        }
        self.socket_files = found;
    }

    fn handle_event(&mut self, now: Now, event: Event) {
        self.handle_asked_at(now, now.elapsed, None, event);
    }

    fn handle_asked_at(
        &mut self,
        now: Now,
        asked_at: Duration,
        branch: Option<Branch>,
        event: Event,
    ) {
        self.guarded(|worker| {
            worker.step(now, asked_at, branch, event);
            worker.serve_door(now);
        });
    }

    /// Does work with the node, the door or the agent. After a panic, their state is not to be trusted.
    fn guarded(&mut self, work: impl FnOnce(&mut Self)) {
        if !self.has_panicked {
            self.has_panicked = panics::catch("node", || work(self)).is_none();
        }
    }

    /// Hands one event to the node, and carries out its effects.
    fn step(&mut self, now: Now, asked_at: Duration, branch: Option<Branch>, event: Event) {
        let mut effects = std::mem::take(&mut self.effects);
        self.door.before(&self.node, &event);
        self.work.add(work::of_event(&event));
        self.node.handle_in_branch(now, asked_at, branch, event, &mut effects);
        self.change_note.follow(self.node.versions_learned());
        for effect in effects.drain(..) {
            self.door.after(&effect);
            self.work.add(work::of_effect(&effect));
            self.act(now, effect);
        }
        self.effects = effects;
    }

    fn act(&mut self, now: Now, effect: Effect) {
        self.observer.ordered(now, &effect);
        match effect {
            Effect::Reply { request_id, answer } if Door::owns(request_id) => {
                self.answer_door(request_id, answer);
            }
            Effect::Reply { request_id, answer } => {
                let answer = self.door.single_step_answered(request_id, answer);
                if let Some(history) = &mut self.history
                    && let Some(address) = self.frontend.reply_address(request_id)
                {
                    history.answered(request_id, &answer, &address.to_string());
                }
                let sockets = &mut self.sockets;
                let at = Now { elapsed: self.clock.elapsed(), ..now };
                if let Some(done) = self.frontend.answer(sockets, request_id, answer, at) {
                    self.work.add(work::of_bytes(done.copied));
                    if done.is_late {
                        return self.observer.counters.late(done.kind);
                    }
                    // The clock is read again, so that the time includes building and sending the reply.
                    let took = self.clock.elapsed().saturating_sub(done.since);
                    self.observer.answered(done.kind, took);
                }
            }
            Effect::Store { op, request } => self.store.submit(op, request),
            Effect::Send { to, message } => {
                if let Some(peers) = &mut self.peers {
                    let bytes = peers.send(&mut self.sockets, &to, &message);
                    self.work.add(work::of_bytes(bytes));
                }
            }
            Effect::Expect(id) => self.store.prefetch(&id),
            Effect::Ended { attempt, end } => {
                if let Some(history) = &mut self.history {
                    history.ended(&attempt, &end);
                }
            }
        }
    }

    fn sleep_for(&mut self) -> Duration {
        let deadlines = [
            self.node.next_deadline(),
            self.door.next_deadline(),
            self.agent.as_ref().and_then(AgentDriver::next_deadline),
            self.sockets.next_tick(),
            self.drain_until,
        ];
        let next = deadlines.into_iter().flatten().min();
        let time = next.map(|next| next.saturating_sub(self.clock.elapsed()));
        let most = if self.drain_until.is_some() { DRAIN_SLEEP_MAX } else { SLEEP_MAX };
        time.map_or(most, |time| time.min(most))
    }

    /// Whether the worker drains and has nothing left to do.
    fn is_done(&mut self) -> bool {
        self.drain_until.is_some()
            && self.node.is_idle()
            && self.frontend.waiting() == 0
            && self.calls.waiting() == 0
            && self.agent.as_ref().is_none_or(AgentDriver::is_idle)
            && !self.sockets.has_unsent()
    }

    fn is_overdue(&self) -> bool {
        self.drain_until.is_some_and(|until| self.clock.elapsed() >= until)
    }

    fn socket_status(&mut self) -> SocketStatus {
        let requests_waiting = self.frontend.waiting() + self.calls.waiting();
        SocketStatus {
            requests_waiting,
            watches: self.door.watches(),
            reply_sockets: self.sockets.outbox().peer_count(),
            callers: self.sockets.unix_clients(),
            serves_consumers: self.door.serves_consumers(),
            connections: self.sockets.connections(),
            reply_bytes_queued: self.sockets.queued_bytes(),
            round_units_most: self.work.most(),
            peers: self.peers.as_ref().map(PeerSockets::traffic).unwrap_or_default(),
            unreachable: self.socket_files.ipc_failure.clone(),
            call_unreachable: self.socket_files.call_failure.clone(),
            ..SocketStatus::default()
        }
        .with_drops(self.sockets.drops())
    }
}

#[cfg(test)]
mod tests;
