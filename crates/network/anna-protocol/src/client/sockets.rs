//! Runs the client over ZeroMQ: a loop that owns the sockets, and the handle that any thread may use.
//!
//! The loop has a thread of its own, or it is a task on the thread that makes most calls. There, a round trip wakes only libzmq's
//! thread, but the loop has to wait while that thread does other work.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use crossbeam::queue::SegQueue;
use foldhash::fast::FixedState;
use parking_lot::Mutex;
use rustix::rand::{GetRandomFlags, getrandom};
use tokio::runtime;
use tokio::sync::oneshot;

use super::core::{Core, Counters, Effect, Event, OpId, Operation, QuorumSetting, ReplyTo};
use super::driver::{Driver, OperationResult};
use super::endpoint::is_tcp;
use super::ports::{self, Updates};
use super::resolver::{self, Resolver};
use super::{ClientConfig, ClientError};
use aft_transport::{DeliveryTag, Inbox, OutboxLimits, Sockets, TransportError, Wake};

/// Largest number of messages that the loop takes from one socket before it looks at the other ones.
const MESSAGES_PER_ROUND: usize = 64;
/// The same before a timeout. The store owes far fewer answers; the limit only keeps a flood from stopping the timers.
const MESSAGES_BEFORE_TIMEOUT: usize = 65_536;
/// Longest pause before the client tries to connect again to a server that was down.
const RECONNECT_MAX: Duration = Duration::from_millis(200);
/// How long the new client waits for the look-up of host names before it sends its first requests. A request to an
/// unknown host would be dropped and sent again only after a time-out.
const FIRST_NAMES_WITHIN: Duration = Duration::from_secs(1);
/// Largest number of sockets to the store. libzmq allows 1,023 sockets in all, and a closed socket counts for a while.
const SOCKETS_MAX: usize = 900;
/// Numbers of the two reply sockets. The socket for updates follows them.
const KEYS: usize = 0;
const ADDRESSES: usize = 1;

/// Why a client could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The configuration names no endpoint of the routing tier.
    #[error("no address of Anna's routing tier is configured: give at least one")]
    NoRouting,
    /// The configuration names a routing endpoint that is not of the form `tcp://HOST:PORT`.
    #[error("{0:?} is not an endpoint of Anna's routing tier: write tcp://HOST:PORT")]
    BadRouting(String),
    /// The configured IP address is unspecified, such as `0.0.0.0`, so the store cannot send answers to it.
    #[error("the store cannot answer to {0}: give an IP address of this machine")]
    Unspecified(std::net::IpAddr),
    /// The reply sockets could not be created or bound.
    #[error("cannot listen for Anna's answers: {0}. Give an IP address of this machine")]
    Sockets(#[from] TransportError),
    /// The thread could not be started, or the operating system returned no random numbers.
    #[error("cannot start the Anna client: {0}")]
    System(#[from] std::io::Error),
}

enum Command {
    Start { op: OpId, key: Arc<str>, operation: Operation, waiter: Waiter },
    Cancel(OpId),
    Prefetch(Arc<str>),
    Quorum(QuorumSetting),
    TakeUpdates,
    Close,
}

/// The caller that waits for an operation, and the operation's share of the limits.
struct Waiter {
    answer: oneshot::Sender<OperationResult>,
    permit: Permit,
}

/// State that the handle and the loop share.
struct Shared {
    commands: SegQueue<Command>,
    wake: Arc<Wake>,
    has_ended: AtomicBool,
    operations: AtomicUsize,
    bytes: AtomicUsize,
    /// Number of prefetch commands in the queue.
    prefetches: AtomicUsize,
    ids: AtomicU64,
    counters: Mutex<Counters>,
}

impl Shared {
    fn send(&self, command: Command) {
        self.commands.push(command);
        self.wake.wake();
    }
}

/// Counts an operation and its bytes against the limits until it is dropped.
struct Permit {
    shared: Arc<Shared>,
    bytes: usize,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shared.operations.fetch_sub(1, Ordering::Relaxed);
        self.shared.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Sends operations to the client's loop. The loop ends when the handle is dropped.
pub(super) struct Handle {
    shared: Arc<Shared>,
    requests_max: usize,
    bytes_max: usize,
    /// Largest size of key and value in one message, in bytes. The other fields of the message are already subtracted.
    message_bytes_max: usize,
}

#[async_trait]
impl Driver for Handle {
    async fn run(&self, key: &str, operation: Operation) -> OperationResult {
        let permit = self.admit(key.len() + operation.bytes())?;
        let (answer, receiver) = oneshot::channel();
        let op = self.shared.ids.fetch_add(1, Ordering::Relaxed);
        let waiter = Waiter { answer, permit };
        let mut guard = CancelOnDrop { shared: &self.shared, op, is_over: false };
        self.shared.send(Command::Start { op, key: key.into(), operation, waiter });
        if self.shared.has_ended.load(Ordering::SeqCst) {
            // The loop no longer takes commands. Dropping the queued commands wakes their callers, which would
            // otherwise wait forever.
            while self.shared.commands.pop().is_some() {}
        }
        let answer = receiver.await;
        guard.is_over = true;
        answer.unwrap_or(Err(ClientError::Closed))
    }

    fn prefetch(&self, key: &str) {
        let waiting = self.shared.prefetches.fetch_add(1, Ordering::Relaxed);
        if waiting >= self.requests_max || self.shared.has_ended.load(Ordering::SeqCst) {
            self.shared.prefetches.fetch_sub(1, Ordering::Relaxed);
            return;
        }
        self.shared.send(Command::Prefetch(key.into()));
    }

    /// Does nothing if more than half of the allowed operations are running.
    fn run_detached(&self, key: &str, operation: Operation) {
        let Ok(permit) = self.admit(key.len() + operation.bytes()) else { return };
        let is_busy = self.shared.operations.load(Ordering::Relaxed) > self.requests_max / 2;
        if is_busy || self.shared.has_ended.load(Ordering::SeqCst) {
            return;
        }
        let (answer, _) = oneshot::channel();
        let op = self.shared.ids.fetch_add(1, Ordering::Relaxed);
        let waiter = Waiter { answer, permit };
        self.shared.send(Command::Start { op, key: key.into(), operation, waiter });
    }

    fn set_quorum(&self, setting: QuorumSetting) {
        self.shared.send(Command::Quorum(setting));
    }

    fn take_updates(&self) {
        self.shared.send(Command::TakeUpdates);
    }

    fn counters(&self) -> Counters {
        *self.shared.counters.lock()
    }
}

impl Handle {
    fn admit(&self, bytes: usize) -> Result<Permit, ClientError> {
        let bytes_max = self.message_bytes_max.min(self.bytes_max);
        if bytes > bytes_max {
            return Err(ClientError::TooLarge { bytes, bytes_max });
        }
        let operations = self.shared.operations.fetch_add(1, Ordering::Relaxed) + 1;
        let all_bytes = self.shared.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        // Dropping the permit subtracts these counts again, also on the error path below.
        let permit = Permit { shared: self.shared.clone(), bytes };
        if operations > self.requests_max || all_bytes > self.bytes_max {
            return Err(ClientError::Overloaded);
        }
        Ok(permit)
    }
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("counters", &self.counters()).finish_non_exhaustive()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.send(Command::Close);
    }
}

struct CancelOnDrop<'a> {
    shared: &'a Shared,
    op: OpId,
    is_over: bool,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.shared.send(Command::Cancel(self.op));
        }
    }
}

/// Binds the sockets, and runs the loop on a new thread.
pub(super) fn start(config: ClientConfig, name: Option<&str>) -> Result<Handle, OpenError> {
    let (handle, body) = open(config, name)?;
    std::thread::Builder::new().name("anna-client".to_owned()).spawn(move || body.run())?;
    Ok(handle)
}

/// Binds the sockets, and runs the loop as a task of `runtime`.
pub(super) fn start_in(
    config: ClientConfig,
    name: &str,
    runtime: &runtime::Handle,
) -> Result<Handle, OpenError> {
    let (handle, mut body) = open(config, Some(name))?;
    let _entered = runtime.enter();
    body.sockets.enter_runtime()?;
    runtime.spawn(body.run_as_task());
    Ok(handle)
}

fn open(config: ClientConfig, name: Option<&str>) -> Result<(Handle, Loop), OpenError> {
    if config.routing.is_empty() {
        return Err(OpenError::NoRouting);
    }
    if let Some(bad) = config.routing.iter().find(|endpoint| !is_tcp(endpoint)) {
        return Err(OpenError::BadRouting(bad.clone()));
    }
    if config.ip.is_unspecified() {
        return Err(OpenError::Unspecified(config.ip));
    }
    let mut sockets = Sockets::new(outbox_limits(&config))?;
    let mut bind = |number| {
        ports::bind_replies(&mut sockets, config.ip, name, number, config.message_bytes_max)
    };
    let reply_to = ReplyTo { keys: bind(KEYS)?, addresses: bind(ADDRESSES)? };
    let mut seed = [0; 8];
    getrandom(&mut seed, GetRandomFlags::empty()).map_err(std::io::Error::from)?;
    let shared = Arc::new(Shared {
        commands: SegQueue::new(),
        wake: sockets.waker(),
        has_ended: AtomicBool::new(false),
        operations: AtomicUsize::new(0),
        bytes: AtomicUsize::new(0),
        prefetches: AtomicUsize::new(0),
        ids: AtomicU64::new(0),
        counters: Mutex::new(Counters::default()),
    });
    let with_slots = ClientConfig { routing: resolver::slots(&config.routing), ..config.clone() };
    let body = Loop {
        core: Core::new(&with_slots, reply_to, u64::from_le_bytes(seed)),
        resolver: Resolver::follow(&config.routing)?,
        sockets,
        updates: Updates::new(config.ip, config.message_bytes_max),
        shared: shared.clone(),
        clock: Clock::start(),
        waiters: HashMap::default(),
        effects: Vec::new(),
        answers: Vec::new(),
    };
    let handle = Handle {
        shared,
        requests_max: config.requests_max,
        bytes_max: config.bytes_max,
        message_bytes_max: config.message_bytes_max.saturating_sub(1024),
    };
    Ok((handle, body))
}

fn outbox_limits(config: &ClientConfig) -> OutboxLimits {
    // A repeated message may wait in the queue beside its first copy, so the queue needs twice the space.
    let bytes_max = config.bytes_max.saturating_mul(2).saturating_add(16 << 20);
    OutboxLimits {
        peers_max: config.sockets_max.clamp(config.routing.len() + 1, SOCKETS_MAX),
        bytes_per_peer_max: bytes_max,
        bytes_max,
        stalled_max: config.operation_timeout,
        reconnect_max: RECONNECT_MAX,
        only_connected: true,
    }
}

/// Measures the time since the client was opened.
#[derive(Clone, Copy)]
struct Clock(Instant);

impl Clock {
    #[expect(clippy::disallowed_methods, reason = "the client's one clock")]
    fn start() -> Self {
        Self(Instant::now())
    }

    fn now(self) -> Duration {
        self.0.elapsed()
    }
}

/// Passes commands, messages and the time to the [`Core`], and carries out the effects.
struct Loop {
    core: Core,
    resolver: Resolver,
    sockets: Sockets,
    updates: Updates,
    shared: Arc<Shared>,
    clock: Clock,
    waiters: HashMap<OpId, Waiter, FixedState>,
    effects: Vec<Effect>,
    /// Results of the current round, which the callers have not received yet.
    answers: Vec<(Waiter, OperationResult)>,
}

impl Loop {
    fn run(mut self) {
        self.resolver.wait_for_first(FIRST_NAMES_WITHIN);
        let mut readable = Vec::new();
        while let ControlFlow::Continue(timeout) = self.serve_before_sleep() {
            self.sockets.wait(timeout, &mut readable);
            self.serve_after_sleep(&readable);
        }
    }

    async fn run_as_task(mut self) {
        self.resolver.wait_for_first(FIRST_NAMES_WITHIN);
        let mut readable = Vec::new();
        while let ControlFlow::Continue(timeout) = self.serve_before_sleep() {
            self.sockets.wait_in_runtime(timeout, &mut readable).await;
            self.serve_after_sleep(&readable);
        }
    }

    /// Ends the round. Continues with the longest time that the loop may sleep, and breaks if the client is closed.
    fn serve_before_sleep(&mut self) -> ControlFlow<(), Option<Duration>> {
        self.serve_commands()?;
        self.shared.wake.may_sleep();
        // A command that came just before has not woken the loop.
        self.serve_commands()?;
        self.finish_round();
        ControlFlow::Continue(self.sleep_for())
    }

    fn serve_after_sleep(&mut self, readable: &[usize]) {
        self.shared.wake.is_awake();
        let now = self.clock.now();
        self.sockets.tick(now);
        self.updates.tick(&mut self.sockets, now);
        self.note_departures(now);
        for socket in readable {
            self.serve_socket(*socket, MESSAGES_PER_ROUND, now);
        }
    }

    /// Handles all queued commands. Breaks if the client is closed.
    fn serve_commands(&mut self) -> ControlFlow<()> {
        while let Some(command) = self.shared.commands.pop() {
            let event = match command {
                Command::Start { op, key, operation, waiter } => {
                    self.waiters.insert(op, waiter);
                    Event::Start { op, key, operation }
                }
                Command::Cancel(op) => {
                    self.waiters.remove(&op);
                    Event::Cancel(op)
                }
                Command::Prefetch(key) => {
                    self.shared.prefetches.fetch_sub(1, Ordering::Relaxed);
                    Event::Prefetch(key)
                }
                Command::Quorum(setting) => Event::Quorum(setting),
                Command::TakeUpdates => {
                    self.updates.want();
                    continue;
                }
                Command::Close => return ControlFlow::Break(()),
            };
            self.core.handle(self.clock.now(), event, &mut self.effects);
        }
        ControlFlow::Continue(())
    }

    fn serve_socket(&mut self, number: usize, messages_max: usize, now: Duration) {
        for _ in 0..messages_max {
            let Some(message) = self.sockets.inbox(number).and_then(Inbox::receive) else {
                return;
            };
            let event = match number {
                KEYS => Event::KeyAnswer(message),
                ADDRESSES => Event::AddressAnswer(message),
                // An update comes up to ten seconds after its write, so no read can rely on it.
                _ => continue,
            };
            self.core.handle(now, event, &mut self.effects);
        }
    }

    /// Carries out the effects of all events of this round.
    fn finish_round(&mut self) {
        let now = self.clock.now();
        self.note_departures(now);
        // If other work has held this loop up, answers that came in time are still waiting. Their replicas are not silent.
        if self.core.next_deadline().is_some_and(|due| due <= now) {
            self.serve_socket(KEYS, MESSAGES_BEFORE_TIMEOUT, now);
            self.serve_socket(ADDRESSES, MESSAGES_BEFORE_TIMEOUT, now);
        }
        self.core.handle(now, Event::Tick, &mut self.effects);
        self.core.flush(now, &mut self.effects);
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            self.act(effect);
        }
        self.effects = effects;
        self.note_departures(now);
        // Publish the counters before the results, so that a caller that has its result finds the operation counted.
        *self.shared.counters.lock() = self.core.counters();
        for (waiter, answer) in self.answers.drain(..) {
            drop(waiter.permit);
            let _ = waiter.answer.send(answer);
        }
    }

    fn act(&mut self, effect: Effect) {
        match effect {
            Effect::Send { to, message, number, until } => {
                // A request to a host name without a known address is dropped. The operation sends it again later.
                if let Some(to) = self.resolver.address_of(&to) {
                    self.sockets.outbox().send_with(
                        &to,
                        message,
                        DeliveryTag { id: number, until },
                    );
                }
            }
            Effect::Reset(addr) => {
                if let Some(addr) = self.resolver.address_of(&addr) {
                    self.sockets.outbox().reset(&addr);
                }
            }
            Effect::Done { op, result } => {
                if let Some(waiter) = self.waiters.remove(&op) {
                    self.answers.push((waiter, result));
                }
            }
        }
    }

    /// Tells the core which messages were handed to the network. This must happen before operations end, because their
    /// errors say whether a request was sent.
    fn note_departures(&mut self, now: Duration) {
        for number in self.sockets.outbox().sent_tags() {
            self.core.handle(now, Event::Departed(number), &mut self.effects);
        }
    }

    fn sleep_for(&mut self) -> Option<Duration> {
        let next = [self.core.next_deadline(), self.sockets.next_tick(), self.updates.due()];
        Some(next.into_iter().flatten().min()?.saturating_sub(self.clock.now()))
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        self.shared.has_ended.store(true, Ordering::SeqCst);
        // Dropping a command closes its result channel, which tells the caller that the client has ended.
        while self.shared.commands.pop().is_some() {}
    }
}

#[cfg(all(test, feature = "server"))]
mod tests;
