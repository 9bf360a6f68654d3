//! Runs the real client of Anna over the simulated network.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aft_anna::client::core::{Core, Effect, Event, OpId, Operation, QuorumSetting, ReplyTo};
use aft_anna::client::{Client, ClientConfig, ClientError, Counters, Driver, OperationResult};
use aft_storage::runtime::{Runtime, within};
use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::cluster::{Cluster, Parcel, elapsed};
use crate::backend::Incarnation;
use crate::backend::wire::{Call, Request, Wire, WireFault};

/// Opens the client of one incarnation of a node.
pub(super) fn open(cluster: Arc<Mutex<Cluster>>, incarnation: &Incarnation) -> Client {
    let Incarnation { node, wire, runtime, .. } = incarnation;
    let config = ClientConfig {
        routing: cluster.lock().routing(),
        repairs: true,
        ..ClientConfig::default()
    };
    let number = cluster.lock().rng.u64(..);
    // The network knows the way back, but the servers send nothing without an address.
    let reply_to = ReplyTo { keys: node.clone(), addresses: node.clone() };
    let mailbox = Arc::new(Mailbox::default());
    let client = Loop {
        core: Core::new(&config, reply_to, number),
        number,
        mailbox: mailbox.clone(),
        cluster,
        wire: wire.clone(),
        runtime: runtime.clone(),
        links: BTreeMap::new(),
    };
    runtime.spawn(Box::pin(client.run()));
    Client::with_driver(Arc::new(Handle(mailbox)))
}

/// What waits for the client's loop.
#[derive(Default)]
pub(super) struct Mailbox {
    state: Mutex<State>,
    filled: Notify,
}

#[derive(Default)]
struct State {
    events: Vec<Event>,
    /// The callers that wait for operations.
    callers: BTreeMap<OpId, oneshot::Sender<OperationResult>>,
    started: OpId,
    counters: Counters,
    /// Whether the backend no longer has a handle.
    is_closed: bool,
}

impl Mailbox {
    pub(super) fn push(&self, events: impl IntoIterator<Item = Event>) {
        self.state.lock().events.extend(events);
        self.filled.notify_one();
    }

    fn start(&self, key: &str, operation: Operation) -> (OpId, oneshot::Receiver<OperationResult>) {
        let (caller, result) = oneshot::channel();
        let op = {
            let state = &mut *self.state.lock();
            state.started += 1;
            state.callers.insert(state.started, caller);
            state.started
        };
        self.push([Event::Start { op, key: key.into(), operation }]);
        (op, result)
    }
}

/// The handle through which the backend starts operations.
struct Handle(Arc<Mailbox>);

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").finish_non_exhaustive()
    }
}

#[async_trait]
impl Driver for Handle {
    async fn run(&self, key: &str, operation: Operation) -> OperationResult {
        let (op, result) = self.0.start(key, operation);
        let mut cancel = CancelOnDrop { mailbox: &self.0, op: Some(op) };
        let result = result.await;
        cancel.op = None;
        result.unwrap_or(Err(ClientError::Closed))
    }

    fn run_detached(&self, key: &str, operation: Operation) {
        drop(self.0.start(key, operation));
    }

    fn prefetch(&self, key: &str) {
        self.0.push([Event::Prefetch(key.into())]);
    }

    fn set_quorum(&self, setting: QuorumSetting) {
        self.0.push([Event::Quorum(setting)]);
    }

    fn counters(&self) -> Counters {
        self.0.state.lock().counters
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.filled.notify_one();
    }
}

struct CancelOnDrop<'a> {
    mailbox: &'a Mailbox,
    op: Option<OpId>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(op) = self.op {
            self.mailbox.state.lock().callers.remove(&op);
            self.mailbox.push([Event::Cancel(op)]);
        }
    }
}

/// Does what the thread with the sockets does in the daemon (`crates/network/anna-protocol/src/client/sockets.rs`).
struct Loop {
    core: Core,
    /// Identifies the client.
    number: u64,
    mailbox: Arc<Mailbox>,
    cluster: Arc<Mutex<Cluster>>,
    wire: Wire,
    runtime: Arc<dyn Runtime>,
    links: BTreeMap<Arc<str>, Arc<Link>>,
}

impl Loop {
    async fn run(mut self) {
        let mut effects = Vec::new();
        while !self.mailbox.state.lock().is_closed {
            let events = std::mem::take(&mut self.mailbox.state.lock().events);
            let now = self.runtime.since_boot();
            for event in events {
                self.core.handle(now, event, &mut effects);
            }
            self.core.handle(now, Event::Tick, &mut effects);
            self.core.flush(now, &mut effects);
            effects.drain(..).for_each(|effect| self.act(now, effect));
            let counters = self.core.counters();
            self.mailbox.state.lock().counters = counters;
            self.cluster.lock().note_given_up(self.number, counters.replicas_given_up);
            let due = self.core.next_deadline().unwrap_or(Duration::MAX);
            within(&*self.runtime, due.saturating_sub(now), self.mailbox.filled.notified()).await;
        }
    }

    fn act(&mut self, now: Duration, effect: Effect) {
        match effect {
            Effect::Send { to, message, number, .. } => {
                // Without a connection, the message is dropped. The core sends it again.
                let Some(connection) = self.cluster.lock().connect(now, &to) else { return };
                self.core.handle(now, Event::Departed(number), &mut Vec::new());
                let link = self.links.entry(to.clone()).or_default().clone();
                let mailbox = self.mailbox.clone();
                let parcel = Parcel { to, connection, message: message.into(), mailbox };
                self.wire.send(Arc::new(Message {
                    request: parcel.describe(),
                    parcel,
                    cluster: self.cluster.clone(),
                    wire: self.wire.clone(),
                    link,
                    replies: Mutex::default(),
                    is_answered: AtomicBool::new(false),
                }));
            }
            // Messages of the old connection may still arrive.
            Effect::Reset(_) => {}
            Effect::Done { op, result } => {
                if let Some(caller) = self.mailbox.state.lock().callers.remove(&op) {
                    // The caller of a detached operation does not wait.
                    let _ = caller.send(result);
                }
            }
        }
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        self.cluster.lock().note_given_up(self.number, 0);
    }
}

/// The connection of a client to a thread of a server.
///
/// Of two successive messages, at most one has a fault. Otherwise the client would take a thread for dead that answers
/// others. What this can lose is documented, and no violation (ALGORITHM.md, "When sidecars disagree about which replica
/// answers").
#[derive(Default)]
struct Link {
    had_fault: AtomicBool,
}

/// A request on its way, and its replies on their way back.
struct Message {
    request: Request,
    parcel: Parcel,
    cluster: Arc<Mutex<Cluster>>,
    wire: Wire,
    link: Arc<Link>,
    replies: Mutex<Vec<Event>>,
    /// Whether the replies of the first delivery have arrived or were lost.
    is_answered: AtomicBool,
}

impl Call for Message {
    fn request(&self) -> &Request {
        &self.request
    }

    fn execute(&self) {
        let now = elapsed(self.wire.service_time_ns());
        let replies = self.cluster.lock().receive(now, &self.parcel);
        // The replies to a late or repeated message arrive late as well.
        match self.is_answered.load(Ordering::Relaxed) {
            true => self.parcel.mailbox.push(replies),
            false => *self.replies.lock() = replies,
        }
    }

    fn answer(&self, fault: Option<WireFault>) {
        self.is_answered.store(true, Ordering::Relaxed);
        let replies = std::mem::take(&mut *self.replies.lock());
        if fault.is_none() {
            self.parcel.mailbox.push(replies);
        }
    }

    fn may_have_fault(&self) -> bool {
        !self.link.had_fault.load(Ordering::Relaxed)
    }

    fn note_fault(&self, has_fault: bool) {
        self.link.had_fault.store(has_fault, Ordering::Relaxed);
    }
}
