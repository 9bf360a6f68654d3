//! One node over a store that answers only when the test says so, with the answers of the test.

use std::sync::Arc;
use std::time::Duration;

use aft_core::{Commit, Key, Outcome, ReadAtomic};
use aft_node::{
    ClientReply, Effect, Event, Node, NodeConfig, Now, OpId, RequestId, StoreRequest, StoreResult,
};
use bytes::Bytes;

use super::harness::key;

pub struct Held {
    node: Node,
    asks: Vec<(OpId, StoreRequest)>,
    pub answers: Vec<(RequestId, ClientReply)>,
    pub commits: Vec<Arc<Commit>>,
    pub tickets: u64,
    pub elapsed: Duration,
}

impl Held {
    pub fn new(config: NodeConfig) -> Self {
        let node = Node::new(config, Box::new(ReadAtomic), 1);
        let (asks, answers, commits) = (Vec::new(), Vec::new(), Vec::new());
        Self { node, asks, answers, commits, tickets: 0, elapsed: Duration::ZERO }
    }

    pub fn handle(&mut self, event: Event) {
        let wall_ns = 1_790_000_000_000_000_000 + self.elapsed.as_nanos() as u64;
        let now = Now { wall_ns, elapsed: self.elapsed };
        let mut effects = Vec::new();
        self.node.handle(now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Store { op, request } => self.asks.push((op, request)),
                Effect::Reply { request_id, answer } => self.answers.push((request_id, answer)),
                _ => {}
            }
        }
    }

    /// Takes the oldest open request of a kind out, and answers it.
    pub fn answer(
        &mut self,
        is_it: fn(&StoreRequest) -> bool,
        result: impl FnOnce(StoreRequest) -> StoreResult,
    ) {
        let place = self
            .asks
            .iter()
            .position(|(_, request)| is_it(request))
            .expect("a request of this kind");
        let (op, request) = self.asks.remove(place);
        self.handle(Event::Stored { op, result: result(request) });
    }

    /// Lets time pass in steps of one second, until the node sends the store a request of this kind. Returns
    /// the time that passed.
    pub fn pass_until(&mut self, is_it: fn(&StoreRequest) -> bool) -> Duration {
        let began = self.elapsed;
        while !self.asks.iter().any(|(_, request)| is_it(request)) {
            self.elapsed += Duration::from_secs(1);
            self.handle(Event::Tick);
        }
        self.elapsed - began
    }

    pub fn write(&mut self, name: &str) {
        self.tickets += 1;
        let writes = vec![(key(name), Bytes::copy_from_slice(name.as_bytes()).into())];
        self.handle(Event::Put { request_id: RequestId(self.tickets), txn: None, writes });
        let mut made = None;
        self.answer(
            |request| matches!(request, StoreRequest::Commit(..)),
            |request| {
                let StoreRequest::Commit(batch, _) = request else { unreachable!() };
                made = Some(batch.commit.clone());
                StoreResult::Decided(Ok(Outcome::Committed(batch.commit)))
            },
        );
        self.commits.extend(made);
    }

    pub fn evict(&mut self) {
        self.answer(
            |request| matches!(request, StoreRequest::SetLatestVersions(_)),
            |_| StoreResult::Done(Ok(())),
        );
    }

    pub fn latest_versions(&mut self, of: &[&str], heads: Vec<Option<Arc<Commit>>>) {
        let of: Vec<Key> = of.iter().map(|name| key(name)).collect();
        self.answer(
            |request| matches!(request, StoreRequest::LatestVersions(_)),
            |request| {
                let StoreRequest::LatestVersions(asked) = request else { unreachable!() };
                assert_eq!(asked, of);
                StoreResult::LatestVersions(Ok(heads))
            },
        );
    }
}
