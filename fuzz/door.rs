//! Hands foreign bytes to the door as a `TransactRequest`. The door stands in front of a node with a store in memory.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::{Begin, TransactRequest, TransactResponse};
use aft_core::ReadAtomic;
use aft_door::{CallId, Caller, Config, Door, Output, Rights};
use aft_node::{Effect, Event, Node, NodeConfig, Now, store_requests};
use aft_storage::Storage;
use aft_storage::memory::MemoryStore;
use bytes::Bytes;
use prost::Message;

const KEYS_MAX: usize = 2_000;
/// The time at which the sidecar starts, in nanoseconds since the Unix epoch.
const STARTS_NS: u64 = 1_790_000_000_000_000_000;
/// Longer than any wait of a request, and than any attempt may be idle.
const ENDS_WITHIN: Duration = Duration::from_secs(90);

/// Sends the request twice, then with few rights, and then as a part of a running attempt.
pub fn transact(bytes: &[u8]) {
    let Ok(request) = aft_door::decode(Bytes::copy_from_slice(bytes), KEYS_MAX) else { return };
    let mut sidecar = Sidecar::new();
    let rights = Rights { prefixes: vec!["k".to_owned()], is_read_only: true, ..Rights::all() };
    let reader =
        Caller { connection: 1, rights: Some(Arc::new(rights)), is_remote: true, process: None };
    for caller in [Caller::default(), Caller::default(), reader] {
        sidecar.ask(caller, request.clone());
    }
    let begin = TransactRequest { begin: Some(Begin::default()), ..TransactRequest::default() };
    let attempt = sidecar.ask(Caller::default(), begin).attempt;
    sidecar.ask(Caller::default(), TransactRequest { attempt, begin: None, ..request });
    sidecar.run_until(|sidecar| sidecar.door.is_empty());
}

struct Sidecar {
    door: Door,
    node: Node,
    store: Arc<dyn Storage>,
    elapsed: Duration,
    events: VecDeque<Event>,
    responses: Vec<TransactResponse>,
}

impl Sidecar {
    fn new() -> Self {
        let store: Arc<dyn Storage> = Arc::new(MemoryStore::new());
        let profile = store.profile();
        let config = NodeConfig {
            guards: profile.guards,
            lists_keys: profile.lists_keys,
            idle_max: Duration::from_secs(2),
            ..NodeConfig::default()
        };
        let node = Node::new(config, Box::new(ReadAtomic), 1);
        let door = Door::new(Config { keys_max: KEYS_MAX, ..Config::default() }, &node, 2);
        let (elapsed, events, responses) = Default::default();
        Self { door, node, store, elapsed, events, responses }
    }

    fn now(&self) -> Now {
        let passed_ns = u64::try_from(self.elapsed.as_nanos()).unwrap_or_default();
        Now { wall_ns: STARTS_NS + passed_ns, elapsed: self.elapsed }
    }

    fn ask(&mut self, caller: Caller, request: TransactRequest) -> TransactResponse {
        self.door.call(self.now(), &self.node, self.elapsed, CallId(0), caller, request);
        self.run_until(|sidecar| !sidecar.responses.is_empty());
        assert_eq!(self.responses.len(), 1);
        let response = self.responses.remove(0);
        let code = response.error.as_ref().map(|failure| failure.error_code());
        assert_ne!(code, Some(ErrorCode::Internal), "{response:?}");
        let encoded = aft_door::encode(response.clone()).concat();
        assert_eq!(TransactResponse::decode(&encoded[..]).as_ref(), Ok(&response));
        response
    }

    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let end = self.elapsed + ENDS_WITHIN;
        loop {
            self.run();
            if is_done(self) {
                return;
            }
            let deadlines = [self.door.next_deadline(), self.node.next_deadline()];
            let next = deadlines.into_iter().flatten().min().unwrap_or(end);
            assert!(next < end, "the door has not come to an end");
            self.elapsed = self.elapsed.max(next);
            self.events.push_back(Event::Tick);
        }
    }

    /// Works until only time can change something.
    fn run(&mut self) {
        loop {
            match self.door.next(self.now(), &mut self.node) {
                Some(Output::Response { response, .. }) => self.responses.push(response),
                Some(Output::Event { event, .. }) => self.handle(event),
                None => match self.events.pop_front() {
                    Some(event) => self.handle(event),
                    None => return,
                },
            }
        }
    }

    fn handle(&mut self, event: Event) {
        let (now, mut effects) = (self.now(), Vec::new());
        self.door.before(&self.node, &event);
        self.node.handle(now, event, &mut effects);
        for effect in effects {
            self.door.after(&effect);
            match effect {
                Effect::Reply { request_id, answer } => self.door.answered(request_id, answer),
                Effect::Store { op, request } => {
                    let call = pin!(store_requests::execute(self.store.clone(), request));
                    let Poll::Ready(result) = call.poll(&mut Context::from_waker(Waker::noop()))
                    else {
                        unreachable!("the store in memory never waits")
                    };
                    self.events.push_back(Event::Stored { op, result });
                }
                _ => {}
            }
        }
    }
}
