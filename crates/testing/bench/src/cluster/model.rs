//! What gossip costs one node among many, without processes and sockets.
//!
//! The nodes are the daemon's real state machines on a virtual clock, and all commit at the same rate. Only the first node
//! receives messages, so that the model can hold many nodes. The times are those of the first node, with the encoding and
//! decoding that the daemon does.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use aft_cluster::peer::{decode_list, encode_commits};
use aft_core::{Key, ReadAtomic};
use aft_node::{
    Effect, Event, Node, NodeConfig, Now, PeerMessage, RequestId, StoreRequest, StoreResult,
};
use aft_storage::memory::MemoryStore;

use super::traffic::{RATE, WRITES};
use crate::figures::median;
use crate::messages::key;
use crate::{BenchError, cannot};

/// Gossip intervals that are simulated for each number of nodes.
const INTERVALS: usize = 20;
const WALL_NS: u64 = 1_790_000_000_000_000_000;

/// The figures of one node.
pub(super) struct Row {
    pub(super) messages_per_s: f64,
    pub(super) bytes_per_s: f64,
    /// The time for sending and receiving, as a share of one CPU.
    pub(super) cpu_share: f64,
}

impl Row {
    pub(super) fn measure(nodes: usize, each: Duration) -> Result<Self, BenchError> {
        let mut world = World::new(nodes, each);
        let (mut intervals, mut due) = (Vec::new(), 0.0);
        for _ in 0..INTERVALS {
            due += RATE * each.as_secs_f64();
            while due >= 1.0 {
                world.commit_everywhere()?;
                due -= 1.0;
            }
            intervals.push(world.interval()?);
        }
        let seconds = INTERVALS as f64 * each.as_secs_f64();
        let sum = |figure: fn(&Interval) -> u64| intervals.iter().map(figure).sum::<u64>() as f64;
        let micros = |time: fn(&Interval) -> Duration| {
            median(intervals.iter().map(|interval| time(interval).as_secs_f64() * 1e6))
        };
        let (send_us, receive_us) = (micros(|one| one.send), micros(|one| one.receive));
        Ok(Self {
            messages_per_s: sum(|interval| interval.messages) / seconds,
            cpu_share: (send_us + receive_us) / (each.as_secs_f64() * 1e6),
            bytes_per_s: sum(|interval| interval.bytes) / seconds,
        })
    }
}

/// What the first node did in one gossip interval.
#[derive(Default)]
struct Interval {
    messages: u64,
    bytes: u64,
    send: Duration,
    receive: Duration,
}

/// Nodes on one store. Each node knows all others.
struct World {
    nodes: Vec<Node>,
    store: MemoryStore,
    each: Duration,
    elapsed: Duration,
    commits: usize,
}

fn address(number: usize) -> Arc<str> {
    format!("10.{}.{}.{}", number >> 16, number >> 8 & 0xff, number & 0xff).into()
}

fn new_node(number: usize, each: Duration) -> Node {
    let config = NodeConfig {
        address: address(number),
        incarnation: format!("{:016x}", number + 1).into(),
        node_tag: number as u64,
        gossip_interval: each,
        has_peers: true,
        shares_store: true,
        ..NodeConfig::default()
    };
    Node::new(config, Box::new(ReadAtomic), number as u64)
}

impl World {
    fn new(count: usize, each: Duration) -> Self {
        let members: Vec<_> = (0..count).map(address).collect();
        let nodes = (0..count).map(|number| new_node(number, each)).collect();
        let store = MemoryStore::new();
        let mut world = Self { nodes, store, each, elapsed: Duration::ZERO, commits: 0 };
        for number in 0..count {
            world.handle(number, Event::Members(members.clone()));
        }
        world
    }

    fn now(&self) -> Now {
        Now { wall_ns: WALL_NS + self.elapsed.as_nanos() as u64, elapsed: self.elapsed }
    }

    fn handle(&mut self, number: usize, event: Event) -> Vec<Effect> {
        let (now, mut effects) = (self.now(), Vec::new());
        if let Some(node) = self.nodes.get_mut(number) {
            node.handle(now, event, &mut effects);
        }
        effects
    }

    /// Commits once on each node. No other commit writes the same keys soon.
    fn commit_everywhere(&mut self) -> Result<(), BenchError> {
        for number in 0..self.nodes.len() {
            self.commits += 1;
            let first = self.commits * WRITES;
            let writes = (first..first + WRITES).map(|one| Ok((named(one)?, Bytes::new().into())));
            let writes = writes.collect::<Result<_, BenchError>>()?;
            let request_id = RequestId(self.commits as u64);
            let effects = self.handle(number, Event::Put { request_id, txn: None, writes });
            self.serve(number, effects);
        }
        Ok(())
    }

    /// Answers the requests with which a node commits to the store.
    fn serve(&mut self, number: usize, effects: Vec<Effect>) {
        for effect in effects {
            let Effect::Store { op, request: StoreRequest::Commit(batch, _) } = effect else {
                continue;
            };
            let result = StoreResult::Decided(self.store.commit_now(batch));
            let more = self.handle(number, Event::Stored { op, result });
            self.serve(number, more);
        }
    }

    /// Ends an interval: all nodes send their messages, and the first node receives.
    fn interval(&mut self) -> Result<Interval, BenchError> {
        self.elapsed += self.each;
        let mut interval = Interval::default();
        let began = Instant::now();
        for effect in self.handle(0, Event::Tick) {
            if let Effect::Send { message: PeerMessage::Commits(batch), .. } = effect {
                interval.messages += 1;
                interval.bytes += encode_commits(&batch).len() as u64;
            }
        }
        interval.send = began.elapsed();
        let first = address(0);
        let mut messages: Vec<Bytes> = Vec::new();
        for number in 1..self.nodes.len() {
            for effect in self.handle(number, Event::Tick) {
                match effect {
                    Effect::Send { to, message: PeerMessage::Commits(batch) } if to == first => {
                        messages.push(encode_commits(&batch).into());
                    }
                    _ => {}
                }
            }
        }
        let began = Instant::now();
        for message in messages {
            self.receive(message)?;
        }
        interval.receive = began.elapsed();
        Ok(interval)
    }

    fn receive(&mut self, message: Bytes) -> Result<(), BenchError> {
        let message = decode_list(message).map_err(cannot("decode gossip"))?;
        self.handle(0, Event::Peer(message));
        Ok(())
    }
}

fn named(number: usize) -> Result<Key, BenchError> {
    Key::parse(&key(number)).map_err(cannot("name a key"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_node_receives_all_commits_and_sends_to_all_others() {
        let mut world = World::new(5, Duration::from_millis(100));
        world.commit_everywhere().unwrap();
        let interval = world.interval().unwrap();
        assert_eq!(interval.messages, 4);
        assert_eq!(world.nodes[0].status().versions, 5 * WRITES);
        world.interval().unwrap();
        assert_eq!(world.nodes[0].status().versions, 5 * WRITES, "no commit is sent twice");
    }
}
