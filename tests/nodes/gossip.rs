//! Gossip between two nodes over a network that loses messages. Each node can read the other's commits, and
//! knows whether it has received all of them.

use std::sync::Arc;
use std::time::Duration;

use aft_core::{Key, ReadAtomic};
use aft_node::store_requests;
use aft_node::{
    ClientReply, Effect, Event, GossipBatch, Node, NodeConfig, Now, Origin, PeerMessage, ReadValue,
    RecoveredCommits, RequestId, ResendRequest,
};
use aft_storage::Storage;
use aft_storage::memory::MemoryStore;
use bytes::Bytes;

const INTERVAL: Duration = Duration::from_millis(100);

/// Two nodes on one store. The test decides when time passes and when messages arrive.
struct Pair {
    nodes: Vec<Node>,
    store: Arc<dyn Storage>,
    elapsed: Duration,
    /// For each node, the time by which its wall clock is ahead.
    ahead: [Duration; 2],
    tickets: u64,
    answers: Vec<(RequestId, ClientReply)>,
    on_the_way: Vec<(usize, PeerMessage)>,
}

fn address(number: usize) -> Arc<str> {
    format!("127.0.0.{}", number + 1).into()
}

impl Pair {
    fn new() -> Self {
        let node = |number| {
            let config = NodeConfig {
                address: address(number),
                incarnation: "1".into(),
                node_tag: number as u64,
                gossip_interval: INTERVAL,
                ..NodeConfig::default()
            };
            Node::new(config, Box::new(ReadAtomic), number as u64)
        };
        let mut pair = Self {
            nodes: vec![node(0), node(1)],
            store: Arc::new(MemoryStore::new()),
            elapsed: Duration::ZERO,
            ahead: [Duration::ZERO; 2],
            tickets: 0,
            answers: Vec::new(),
            on_the_way: Vec::new(),
        };
        for number in 0..2 {
            let members = vec![address(0), address(1)];
            pair.handle(number, Event::Members(members));
        }
        pair
    }

    fn handle(&mut self, number: usize, event: Event) {
        let wall = self.elapsed + self.ahead[number];
        let wall_ns = 1_790_000_000_000_000_000 + wall.as_nanos() as u64;
        let now = Now { wall_ns, elapsed: self.elapsed };
        let mut effects = Vec::new();
        self.nodes[number].handle(now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Reply { request_id, answer } => self.answers.push((request_id, answer)),
                Effect::Send { to, message } => {
                    // Messages to other nodes are lost.
                    let to = (0..2).find(|n| address(*n) == to);
                    self.on_the_way.extend(to.map(|to| (to, message)));
                }
                Effect::Store { op, request } => {
                    let answer = store_requests::execute(self.store.clone(), request);
                    let runtime = tokio::runtime::Builder::new_current_thread().build();
                    let result = runtime.expect("a runtime").block_on(answer);
                    self.handle(number, Event::Stored { op, result });
                }
                Effect::Expect(_) | Effect::Ended { .. } => {}
            }
        }
    }

    fn ask(&mut self, number: usize, make: impl FnOnce(RequestId) -> Event) -> ClientReply {
        self.tickets += 1;
        let request_id = RequestId(self.tickets);
        self.handle(number, make(request_id));
        let place = self.answers.iter().position(|(answered, _)| *answered == request_id);
        self.answers.swap_remove(place.expect("an answer")).1
    }

    fn write(&mut self, number: usize, key: &str, value: &'static str) {
        let writes =
            vec![(Key::parse(key).expect("a key"), Bytes::from_static(value.as_bytes()).into())];
        let answer = self.ask(number, |request_id| Event::Put { request_id, txn: None, writes });
        assert!(matches!(answer, ClientReply::Autocommitted { .. }), "{answer:?}");
    }

    fn read(&mut self, number: usize, key: &str) -> Option<Bytes> {
        let keys = vec![Key::parse(key).expect("a key")];
        match self.ask(number, |request_id| Event::Get { request_id, txn: None, keys }) {
            ClientReply::Values(mut values) => {
                let ReadValue { value, .. } = values.remove(0);
                value
            }
            answer => panic!("{answer:?}"),
        }
    }

    /// The first node makes a commit. The event `then` is handled before the node can announce the commit.
    /// Returns the messages that the node sends in the next interval.
    fn sent_by_first(&mut self, then: Event) -> Vec<(Arc<str>, PeerMessage)> {
        self.write(0, "k", "v");
        self.handle(0, then);
        self.elapsed += INTERVAL;
        let wall_ns = 1_790_000_000_000_000_000 + self.elapsed.as_nanos() as u64;
        let mut effects = Vec::new();
        self.nodes[0].handle(Now { wall_ns, elapsed: self.elapsed }, Event::Tick, &mut effects);
        let sent = effects.into_iter().filter_map(|effect| match effect {
            Effect::Send { to, message } => Some((to, message)),
            _ => None,
        });
        sent.collect()
    }

    /// Lets an interval pass. Messages arrive if `keep` returns `true`.
    fn interval(&mut self, mut keep: impl FnMut(&PeerMessage) -> bool) {
        self.elapsed += INTERVAL;
        for number in 0..2 {
            self.handle(number, Event::Tick);
        }
        for (to, message) in std::mem::take(&mut self.on_the_way) {
            if keep(&message) {
                self.handle(to, Event::Peer(message));
            }
        }
    }

    fn heard(&self, number: usize) -> Option<(u64, u64)> {
        let heard = self.nodes[number].status().heard;
        heard.first().map(|heard| (heard.complete_to, heard.last))
    }
}

#[test]
fn idle_nodes_send_heartbeats() {
    let mut pair = Pair::new();
    assert!(pair.nodes.iter().all(|node| node.next_deadline().is_some()));
    for _ in 0..10 {
        pair.interval(|_| true);
    }
    assert_eq!([pair.heard(0), pair.heard(1)], [Some((0, 0)); 2]);
}

#[test]
fn a_commit_is_read_on_the_other_node_after_an_interval() {
    let mut pair = Pair::new();
    pair.write(0, "k", "v");
    assert_eq!(pair.read(1, "k"), None);
    pair.interval(|_| true);
    assert_eq!(pair.read(1, "k"), Some(Bytes::from_static(b"v")));
    assert_eq!(pair.heard(1), Some((1, 1)));
}

#[test]
fn lost_commits_are_noticed_and_sent_again() {
    let mut pair = Pair::new();
    pair.interval(|_| true);
    pair.write(0, "a", "1");
    pair.interval(|_| true);
    pair.write(0, "b", "2");
    pair.interval(|_| false);
    pair.write(0, "c", "3");
    pair.interval(|_| true);
    assert_eq!(pair.heard(1), Some((1, 3)), "the second commit is missing");
    assert_eq!(
        pair.read(1, "c"),
        Some(Bytes::from_static(b"3")),
        "later commits can be read already"
    );
    assert_eq!(pair.read(1, "b"), None);
    for _ in 0..4 {
        pair.interval(|_| true);
    }
    assert_eq!(pair.read(1, "b"), Some(Bytes::from_static(b"2")));
    assert_eq!(pair.heard(1), Some((3, 3)));
}

#[test]
fn the_last_of_all_is_noticed_by_the_heartbeat() {
    let mut pair = Pair::new();
    pair.write(0, "a", "1");
    pair.interval(|_| true);
    pair.write(0, "a", "2");
    pair.interval(|_| false);
    for _ in 0..20 {
        pair.interval(|_| true);
    }
    assert_eq!(pair.read(1, "a"), Some(Bytes::from_static(b"2")));
}

#[test]
fn overwritten_commits_are_not_announced_and_not_missed() {
    let mut pair = Pair::new();
    for value in ["1", "2", "3"] {
        pair.write(0, "k", value);
    }
    let mut told = 0;
    pair.interval(|message| {
        if let PeerMessage::Commits(batch) = message {
            told += batch.commits.len();
        }
        true
    });
    assert_eq!(told, 1);
    assert_eq!(pair.heard(1), Some((3, 3)));
    assert_eq!(pair.read(1, "k"), Some(Bytes::from_static(b"3")));
}

#[test]
fn duplicates_and_old_messages_change_nothing() {
    let mut pair = Pair::new();
    pair.write(0, "k", "1");
    let mut kept = Vec::new();
    pair.interval(|message| {
        kept.push(message.clone());
        true
    });
    pair.write(0, "k", "2");
    pair.interval(|_| true);
    for message in kept {
        pair.handle(1, Event::Peer(message));
    }
    assert_eq!(pair.read(1, "k"), Some(Bytes::from_static(b"2")));
    assert_eq!(pair.heard(1), Some((2, 2)));
}

fn commits_of(message: &PeerMessage) -> (u64, u64, usize) {
    match message {
        PeerMessage::Commits(batch) => (batch.first, batch.last, batch.commits.len()),
        message => panic!("{message:?}"),
    }
}

#[test]
fn a_listener_gets_all_commits_and_is_not_a_member() {
    let mut pair = Pair::new();
    pair.write(0, "k", "overwritten");
    let manager: Arc<str> = "10.0.0.9".into();
    let sent = pair.sent_by_first(Event::Listeners(vec![manager.clone()]));
    let to = |name: &str| -> Vec<_> {
        let sent = sent.iter().filter(|(to, _)| **to == *name);
        sent.map(|(_, message)| commits_of(message)).collect()
    };
    assert_eq!(to(&manager), [(1, 2, 2)], "all commits");
    assert_eq!(to(&address(1)), [(1, 2, 1)], "nodes need the newest only");
    assert_eq!(pair.nodes[0].status().members, [address(1).to_string()]);
}

#[test]
fn a_listener_gets_a_heartbeat_each_second() {
    let config = NodeConfig { gossip_interval: Duration::from_secs(60), ..NodeConfig::default() };
    let mut node = Node::new(config, Box::new(ReadAtomic), 1);
    let (mut words, mut effects) = (0, Vec::new());
    let at = |elapsed| Now { wall_ns: 1_790_000_000_000_000_000, elapsed };
    node.handle(at(Duration::ZERO), Event::Listeners(vec!["10.0.0.9".into()]), &mut effects);
    for _ in 0..10 {
        let due = node.next_deadline().expect("it goes on");
        node.handle(at(due), Event::Tick, &mut effects);
        words += effects.drain(..).filter(|one| matches!(one, Effect::Send { .. })).count();
        assert!(due <= Duration::from_secs(10));
    }
    assert_eq!(words, 11, "the first heartbeat is sent at once");
}

#[test]
fn numbers_stay_right_after_a_time_without_members() {
    let mut pair = Pair::new();
    pair.write(0, "a", "untold");
    pair.handle(0, Event::Members(Vec::new()));
    pair.write(0, "b", "without members");
    let sent = pair.sent_by_first(Event::Members(vec![address(1)]));
    let told: Vec<_> = sent.iter().map(|(_, message)| commits_of(message)).collect();
    assert!(told.iter().all(|(first, last, count)| *first == 4 && *last == 3 && *count == 0));
    for (_, message) in sent {
        pair.handle(1, Event::Peer(message));
    }
    pair.write(0, "c", "told");
    for _ in 0..20 {
        pair.interval(|_| true);
    }
    assert_eq!(pair.read(1, "c"), Some(Bytes::from_static(b"told")));
    assert_eq!(pair.heard(1), Some((4, 4)));
}

#[test]
fn commits_from_the_manager_can_be_read() {
    let mut pair = Pair::new();
    pair.write(0, "k", "v");
    let mut commits = Vec::new();
    pair.interval(|message| {
        if let PeerMessage::Commits(batch) = message {
            commits.extend(batch.commits.iter().cloned());
        }
        false
    });
    assert_eq!(pair.read(1, "k"), None);
    let manager: Arc<str> = "10.0.0.9".into();
    let found = RecoveredCommits { manager: manager.clone(), commits };
    pair.handle(1, Event::Peer(PeerMessage::RecoveredCommits(found.clone())));
    assert_eq!(pair.read(1, "k"), None, "the sender is not this node's manager");
    pair.handle(1, Event::Listeners(vec![manager]));
    pair.handle(1, Event::Peer(PeerMessage::RecoveredCommits(found)));
    assert_eq!(pair.read(1, "k"), Some(Bytes::from_static(b"v")));
    assert_eq!(pair.nodes[1].status().gossip.commits_found, 1);
    assert_eq!(pair.heard(1), None, "the commit's node has announced nothing");
}

/// A heartbeat from the second node, in the name of one of its incarnations.
fn word(incarnation: &str, first: u64, last: u64) -> Event {
    let origin = Origin { node: address(1), incarnation: incarnation.into() };
    let batch =
        GossipBatch { origin, first, last, wall_ns: 0, commits: Vec::new(), values: Vec::new() };
    Event::Peer(PeerMessage::Commits(batch))
}

#[test]
fn a_dead_node_gets_no_requests_and_is_forgotten() {
    let mut pair = Pair::new();
    pair.handle(0, word("x", 1, 1));
    pair.handle(0, word("x", 3, 3));
    let asks = |pair: &mut Pair, intervals: u32| {
        let mut asks = 0;
        for _ in 0..intervals {
            pair.interval(|message| {
                asks += u32::from(matches!(message, PeerMessage::ResendRequest(_)));
                // The second node is dead.
                false
            });
        }
        asks
    };
    assert!(asks(&mut pair, 100) > 50, "the second node may come back");
    asks(&mut pair, 500);
    assert_eq!(asks(&mut pair, 100), 0, "the second node was silent for a minute");
    assert_eq!(pair.heard(0), Some((1, 3)), "a member is remembered");
    pair.handle(0, word("y", 1, 2));
    pair.interval(|_| false);
    assert_eq!(pair.heard(0), Some((2, 2)), "a new incarnation replaced the old one");
    pair.handle(0, Event::Members(vec![address(7)]));
    asks(&mut pair, 601);
    assert_eq!(pair.heard(0), None, "the second node is no longer a member");
}

#[test]
fn a_resend_request_for_everything_gets_one_bounded_answer() {
    let mut pair = Pair::new();
    for _ in 0..600 {
        pair.write(0, "k", "v");
    }
    let resend =
        ResendRequest { asker: address(1), incarnation: "1".into(), first: 1, last: u64::MAX };
    pair.on_the_way.clear();
    pair.handle(0, Event::Peer(PeerMessage::ResendRequest(resend)));
    let sent: Vec<_> = pair.on_the_way.iter().map(|(_, message)| commits_of(message)).collect();
    assert_eq!(sent, [(1, 512, 512)]);
}
