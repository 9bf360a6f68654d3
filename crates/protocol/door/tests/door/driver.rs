//! Drives a door. The store answers, and time passes, only when a test says so.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Isolation, TransactRequest, TransactResponse, step::Step};
use aft_core::ReadAtomic;
use aft_door::{CallId, Caller, Config, Door, Output};
use aft_node::{
    ClientReply, Effect, Event, Node, NodeConfig, Now, OpId, PeerMessage, Refusal, RequestId,
    StoreRequest, store_requests,
};
use aft_storage::Storage;
use aft_storage::memory::MemoryStore;
use futures_util::FutureExt;

pub struct Driver {
    node: Node,
    door: Door,
    pub store: Arc<dyn Storage>,
    pub elapsed: Duration,
    /// How far the wall clock was set ahead.
    pub ahead: Duration,
    /// Each round begins with a scan of the log.
    pub scans_log: bool,
    calls: u64,
    effects: Vec<Effect>,
    pub in_flight: Vec<(OpId, StoreRequest)>,
    /// The messages to other nodes.
    pub sent: Vec<PeerMessage>,
    pub responses: BTreeMap<CallId, TransactResponse>,
    /// The commits that the node has sent, and the keys that the door has read or listed.
    pub commits: usize,
    pub keys_read: usize,
    /// The bytes of the keys and values in those commits.
    pub committed_bytes: usize,
}

impl Driver {
    pub fn new() -> Self {
        Self::with(false, Config::default())
    }

    pub fn with(shares_store: bool, door: Config) -> Self {
        let store = Arc::new(MemoryStore::new());
        let (guards, chains_commits) = (store.profile().guards, store.profile().chains_commits);
        let config = NodeConfig {
            guards,
            chains_commits,
            shares_store,
            lists_keys: true,
            ..NodeConfig::default()
        };
        let node = Node::new(config, Box::new(ReadAtomic), 1);
        let door = Door::new(door, &node, 2);
        let (elapsed, calls, effects, in_flight, responses) = Default::default();
        Self {
            node,
            door,
            store,
            elapsed,
            ahead: Duration::ZERO,
            scans_log: false,
            calls,
            effects,
            in_flight,
            sent: Vec::new(),
            responses,
            commits: 0,
            keys_read: 0,
            committed_bytes: 0,
        }
    }

    fn now(&self) -> Now {
        let wall_ns = 1_790_000_000_000_000_000 + (self.elapsed + self.ahead).as_nanos() as u64;
        Now { wall_ns, elapsed: self.elapsed }
    }

    pub fn send(&mut self, connection: u64, request: TransactRequest) -> CallId {
        self.send_as(Caller { connection, ..Caller::default() }, request)
    }

    pub fn send_as(&mut self, caller: Caller, request: TransactRequest) -> CallId {
        self.calls += 1;
        let id = CallId(self.calls);
        self.door.call(self.now(), &self.node, self.elapsed, id, caller, request);
        self.serve_door();
        id
    }

    pub fn ask(&mut self, connection: u64, request: TransactRequest) -> TransactResponse {
        let call = self.send(connection, request);
        self.response(call)
    }

    pub fn response(&mut self, call: CallId) -> TransactResponse {
        for _ in 0..20_000 {
            if let Some(response) = self.responses.remove(&call) {
                return response;
            }
            self.round();
        }
        panic!("{call:?} has no response")
    }

    /// A millisecond passes, and the store answers what was in flight.
    pub fn round(&mut self) {
        self.elapsed += Duration::from_millis(1);
        if self.scans_log {
            self.scan_log();
        }
        for (op, request) in std::mem::take(&mut self.in_flight) {
            let result = store_requests::execute(self.store.clone(), request).now_or_never();
            self.handle(Event::Stored { op, result: result.expect("memory answers at once") });
            self.serve_door();
        }
        self.handle(Event::Tick);
        self.serve_door();
    }

    /// A scan of the log that finds nothing.
    pub fn scan_log(&mut self) {
        self.handle(Event::LogScanStarted);
        self.handle(Event::LogScanFinished);
        self.serve_door();
    }

    /// A node that collects garbage, so that its index may be a cache.
    pub fn collecting() -> Self {
        let driver = Self::new();
        let config = NodeConfig { collects: true, ..driver.node.config().clone() };
        driver.with_node(config, 3)
    }

    /// A node that follows no log.
    pub fn ephemeral() -> Self {
        let driver = Self::with(true, Config::default());
        let config =
            NodeConfig { collects: true, is_ephemeral: true, ..driver.node.config().clone() };
        driver.with_node(config, 3)
    }

    /// A node on a shared store that may have ephemeral nodes, too.
    pub fn among_strangers() -> Self {
        let driver = Self::with(true, Config::default());
        let config = NodeConfig { index_is_cache: true, ..driver.node.config().clone() };
        driver.with_node(config, 3)
    }

    /// A node without a log, on a store that checks guards by claims.
    pub fn with_claims() -> Self {
        let driver = Self::ephemeral();
        let guards = aft_storage::GuardSupport::Keys;
        let config = NodeConfig { guards, chains_commits: false, ..driver.node.config().clone() };
        driver.with_node(config, 3)
    }

    /// Another node on the same store. Neither hears of the other's commits.
    pub fn beside(&self) -> Self {
        let driver = Self { store: self.store.clone(), elapsed: self.elapsed, ..Self::new() };
        Self { scans_log: self.scans_log, ..driver }.with_node(self.node.config().clone(), 5)
    }

    /// Like [`beside`](Self::beside), with other times for ids and their results.
    pub fn beside_with(&self, retry_window: Duration, result_lifetime: Duration) -> Self {
        let config = NodeConfig { retry_window, ..self.node.config().clone() };
        let driver = self.beside().with_node(config, 11);
        let door = Door::new(Config { result_lifetime, ..Config::default() }, &driver.node, 12);
        Self { door, ..driver }
    }

    /// Two nodes that know each other. The test carries their messages.
    pub fn peers() -> [Self; 2] {
        let (first, addresses) = (Self::with(true, Config::default()), ["10.0.0.1", "10.0.0.2"]);
        [0, 1].map(|number| {
            let (address, node_tag) = (addresses[number].into(), number as u64);
            let config =
                NodeConfig { address, node_tag, has_peers: true, ..first.node.config().clone() };
            let mut peer = first.beside().with_node(config, 7 + 2 * node_tag);
            peer.event(Event::Members(addresses.map(Into::into).into()));
            peer
        })
    }

    fn with_node(self, config: NodeConfig, seed: u64) -> Self {
        let node = Node::new(config, Box::new(ReadAtomic), seed);
        Self { door: Door::new(Config::default(), &node, seed + 1), node, ..self }
    }

    pub fn event(&mut self, event: Event) {
        self.handle(event);
        self.serve_door();
    }

    /// A failover to a server that has lost everything.
    pub fn lose_store(&mut self) {
        self.store = Arc::new(MemoryStore::new());
        self.event(Event::StoreFailedOver);
        self.event(Event::LogScanFinished);
    }

    /// The same before the node notices it. Returns the new server.
    pub fn lose_store_unnoticed(&mut self) -> Arc<dyn Storage> {
        self.store = Arc::new(MemoryStore::new());
        self.store.clone()
    }

    pub fn hints_arrive(&mut self) {
        self.door.hints_arrive(Some(aft_storage::hints::Reach::Work));
        self.serve_door();
    }

    pub fn close(&mut self, connection: u64) {
        self.door.closed(connection);
        self.serve_door();
    }

    pub fn watches(&self) -> usize {
        self.door.watches()
    }

    /// Begins a transaction as a client of the original AFT does.
    pub fn start_single(&mut self, connection: u64) -> Result<(), Refusal> {
        self.calls += 1;
        let request_id = RequestId(self.calls);
        let start = Event::Start { request_id, id: None, after: Vec::new() };
        let start = self.door.single_step(self.now(), &self.node, connection, request_id, start)?;
        self.handle(start);
        Ok(())
    }

    fn serve_door(&mut self) {
        while let Some(output) = self.door.next(self.now(), &mut self.node) {
            match output {
                Output::Event { event, branch, .. } => self.handle_in_branch(branch, event),
                Output::Response { call, response } => drop(self.responses.insert(call, response)),
            }
        }
    }

    fn handle(&mut self, event: Event) {
        self.handle_in_branch(None, event);
    }

    fn handle_in_branch(&mut self, branch: Option<aft_node::Branch>, event: Event) {
        self.door.before(&self.node, &event);
        self.node.handle_in_branch(self.now(), self.elapsed, branch, event, &mut self.effects);
        for effect in self.effects.drain(..) {
            self.door.after(&effect);
            match effect {
                Effect::Reply { request_id, answer } if Door::owns(request_id) => {
                    self.keys_read += match &answer {
                        ClientReply::Values(values) => values.len(),
                        ClientReply::Listed { keys, .. } => keys.len(),
                        _ => 0,
                    };
                    self.door.answered(request_id, answer)
                }
                Effect::Reply { request_id, answer } => {
                    drop(self.door.single_step_answered(request_id, answer))
                }
                Effect::Store { op, request } => {
                    if let StoreRequest::Commit(batch, _) = &request {
                        let writes = batch.commit.keys.iter().zip(&batch.values);
                        self.committed_bytes += writes
                            .map(|(written, value)| written.key.as_str().len() + value.len())
                            .sum::<usize>();
                        self.commits += 1;
                    }
                    self.in_flight.push((op, request));
                }
                Effect::Send { message, .. } => self.sent.push(message),
                _ => {}
            }
        }
    }
}

pub fn get(keys: impl IntoIterator<Item = impl ToString>) -> Step {
    let keys = keys.into_iter().map(|key| key.to_string()).collect();
    Step::Get(v1::Get { keys, ..v1::Get::default() })
}

pub fn put(keys: impl IntoIterator<Item = impl ToString>) -> Step {
    let change = |key: String| v1::Change { key, value: "v".into(), ..v1::Change::default() };
    Step::Put(v1::Put { changes: keys.into_iter().map(|key| change(key.to_string())).collect() })
}

/// A request that is a transaction of its own.
pub fn alone(step: Step) -> TransactRequest {
    TransactRequest { steps: vec![v1::Step { step: Some(step) }], ..TransactRequest::default() }
}

pub fn begin(isolation: Isolation, step: Step) -> TransactRequest {
    TransactRequest {
        begin: Some(v1::Begin::default()),
        isolation: Some(isolation.into()),
        ..alone(step)
    }
}

pub fn commit(begun: &TransactResponse, step: Step) -> TransactRequest {
    let end = Some(End::Commit(v1::Commit::default()));
    TransactRequest { attempt: begun.attempt.clone(), end, ..alone(step) }
}
