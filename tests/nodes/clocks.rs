//! Nodes whose clocks differ. Every commit can be read, and only nodes with a right clock can commit.

use std::sync::Arc;
use std::time::Duration;

use aft_core::{Commit, Key, ReadAtomic, Timestamp, TransactionId, Version, WrittenKey};
use aft_node::store_requests;
use aft_node::{
    ClientReply, ClockSkew, Effect, Event, GossipBatch, Node, NodeConfig, Now, Origin, PeerMessage,
    Refusal, RequestId,
};
use aft_storage::horizon;
use aft_storage::memory::MemoryStore;
use aft_storage::{ClockReading, StorageError};
use bytes::Bytes;
use futures_util::FutureExt;

const NOON_NS: u64 = 1_790_000_000_000_000_000;
const MINUTE: i64 = 60;
const YEAR: i64 = 365 * 24 * 60 * MINUTE;

/// A node whose clock the test can set, and which receives messages from peers.
struct One {
    node: Node,
    store: Arc<MemoryStore>,
    elapsed: Duration,
    ahead_s: i64,
    /// Whether the next request to the store is lost.
    loses_request: bool,
    answers: Vec<ClientReply>,
}

fn key(name: &str) -> Key {
    Key::parse(name).expect("a key")
}

fn noon_and(seconds: i64) -> u64 {
    NOON_NS.saturating_add_signed(seconds * 1_000_000_000)
}

impl One {
    fn new(shares_store: bool, peers: usize) -> Self {
        Self::with(peers, NodeConfig { shares_store, ..NodeConfig::default() })
    }

    fn with(peers: usize, config: NodeConfig) -> Self {
        let config = NodeConfig { address: "10.0.0.1".into(), has_peers: peers > 0, ..config };
        let mut one = Self {
            node: Node::new(config, Box::new(ReadAtomic), 1),
            store: Arc::new(MemoryStore::new()),
            elapsed: Duration::ZERO,
            ahead_s: 0,
            loses_request: false,
            answers: Vec::new(),
        };
        if peers > 0 {
            one.handle(Event::Members((0..peers).map(peer).collect()));
        }
        one
    }

    fn now(&self) -> Now {
        let passed = self.elapsed.as_nanos() as u64;
        Now { wall_ns: noon_and(self.ahead_s) + passed, elapsed: self.elapsed }
    }

    fn handle(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.node.handle(self.now(), event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Reply { answer, .. } => self.answers.push(answer),
                Effect::Store { op, request } if self.loses_request => {
                    self.loses_request = false;
                    let error = StorageError::Unconfirmed("no answer".into());
                    self.handle(Event::Stored {
                        op,
                        result: store_requests::failed(&request, &error),
                    });
                }
                Effect::Store { op, request } => {
                    let answer = store_requests::execute(self.store.clone(), request);
                    let runtime = tokio::runtime::Builder::new_current_thread().build();
                    let result = runtime.expect("a runtime").block_on(answer);
                    self.handle(Event::Stored { op, result });
                }
                Effect::Send { .. } | Effect::Expect(_) | Effect::Ended { .. } => {}
            }
        }
    }

    /// Lets time pass, and handles the deadlines in it.
    fn pass(&mut self, seconds: u64) {
        let end = self.elapsed + Duration::from_secs(seconds);
        while let Some(due) = self.node.next_deadline().filter(|due| *due <= end) {
            self.elapsed = self.elapsed.max(due);
            self.handle(Event::Tick);
        }
        self.elapsed = end;
    }

    /// A peer sends its commits with the time of its clock.
    fn hear(&mut self, number: usize, ahead_s: i64, commits: Vec<Arc<Commit>>) {
        let origin = Origin { node: peer(number), incarnation: "1".into() };
        let wall_ns = noon_and(ahead_s) + self.elapsed.as_nanos() as u64;
        let last = commits.len() as u64;
        let batch = GossipBatch { origin, first: 1, last, wall_ns, commits, values: Vec::new() };
        self.handle(Event::Peer(PeerMessage::Commits(batch)));
    }

    fn put(&mut self, name: &str) -> Result<(), Refusal> {
        let writes = vec![(key(name), Bytes::from_static(b"v").into())];
        self.handle(Event::Put { request_id: RequestId(1), txn: None, writes });
        match self.answers.pop().expect("an answer") {
            ClientReply::Autocommitted { mut results, .. } => results.remove(0),
            ClientReply::Refused(why) => Err(why),
            answer => panic!("{answer:?}"),
        }
    }

    /// The timestamp of the last commit.
    fn newest(&self) -> Timestamp {
        let page = self.store.commits_since_now(&Default::default()).expect("the log");
        page.commits.last().expect("a commit").version.timestamp
    }

    fn reads(&mut self, name: &str) -> bool {
        self.handle(Event::Get { request_id: RequestId(1), txn: None, keys: vec![key(name)] });
        match self.answers.pop().expect("an answer") {
            ClientReply::Values(values) => values[0].value.is_some(),
            answer => panic!("{answer:?}"),
        }
    }
}

fn peer(number: usize) -> Arc<str> {
    format!("10.0.0.{}", number + 2).into()
}

/// Stores a commit of the first peer.
fn far_commit(one: &One, name: &str, ahead_s: i64) -> Arc<Commit> {
    let id = TransactionId::parse(&format!("far-{name}")).expect("an id");
    let attempt = aft_core::IdSource::new(9).attempt(&id);
    let version = Version { timestamp: Timestamp(noon_and(ahead_s)), writer: attempt };
    let written = vec![WrittenKey::new(key(name), true)];
    let commit = Arc::new(Commit::new(version, written, peer(0)));
    let values = vec![Bytes::from_static(b"far")];
    let batch = aft_storage::CommitBatch {
        commit: commit.clone(),
        values,
        fast_ballot: false,
        guards: None,
    };
    one.store.commit_now(batch).expect("it is stored");
    commit
}

#[test]
fn a_commit_ahead_of_time_is_readable_and_moves_no_clock() {
    for ahead_s in [61, 3600, 50 * YEAR] {
        let mut one = One::new(true, 1);
        let commit = far_commit(&one, "far", ahead_s);
        one.hear(0, 0, vec![commit]);
        assert!(one.reads("far"));
        assert_eq!(one.put("near"), Ok(()), "commits to other keys go on");
        assert!(
            matches!(one.put("far"), Err(Refusal::AheadOfTime(_))),
            "a new version would be older than the known one"
        );
        one.elapsed += Duration::from_secs(ahead_s as u64);
        one.hear(0, 0, Vec::new());
        assert_eq!(one.put("far"), Ok(()), "the clock has reached the commit's timestamp");
    }
}

/// A server loses its most recent changes. One of the lost commits was ahead of time.
#[test]
fn what_is_ahead_and_lost_hinders_no_commit_in_the_new_history() {
    let config = NodeConfig { shares_store: true, collects: true, ..NodeConfig::default() };
    let mut one = One::with(1, config);
    let commit = far_commit(&one, "far", 3600);
    one.hear(0, 0, vec![commit.clone()]);
    // The node has seen that the store has the commit.
    one.handle(Event::CommitsInLog(vec![commit.clone()]));
    one.store.lose(&commit.version.writer.transaction_id());
    assert!(matches!(one.put("far"), Err(Refusal::AheadOfTime(_))));
    one.handle(Event::StoreFailedOver);
    one.handle(Event::LogScanFinished);
    assert_eq!(one.put("far"), Ok(()));
}

#[test]
fn a_node_whose_clock_differs_from_most_can_only_read() {
    for ahead_s in [-50 * YEAR, -3600, -90, 90, 3600, 50 * YEAR] {
        let mut one = One::new(true, 2);
        one.hear(0, 0, Vec::new());
        one.hear(1, 5, Vec::new());
        assert_eq!(one.put("k"), Ok(()));
        one.ahead_s = ahead_s;
        let Err(Refusal::ClockSkew(off)) = one.put("k") else { panic!("{ahead_s}") };
        assert_eq!(off.ahead_ms.signum(), ahead_s.signum(), "{off}");
        assert!(one.reads("k"), "{ahead_s}");
        assert_eq!(one.node.status().clock_off, Some(off));
        one.ahead_s = 0;
        assert_eq!(one.put("k"), Ok(()), "the clock is right again");
    }
}

#[test]
fn one_wrong_clock_among_three_stops_no_other_node() {
    for wrong in [-50 * YEAR, -90, 90, 50 * YEAR] {
        let mut one = One::new(true, 2);
        one.hear(0, wrong, Vec::new());
        one.hear(1, 0, Vec::new());
        assert_eq!(one.put("k"), Ok(()), "{wrong}");
    }
}

#[test]
fn of_two_different_clocks_the_one_ahead_stops_committing() {
    let mut one = One::new(true, 1);
    one.hear(0, -90, Vec::new());
    assert!(matches!(one.put("k"), Err(Refusal::ClockSkew(_))));
    one.hear(0, 90, Vec::new());
    assert_eq!(one.put("k"), Ok(()));
}

#[test]
fn the_stores_clock_decides_between_two() {
    for (peer, store) in [(-90, 0), (90, 0), (90, 90), (-90, -90)] {
        let mut one = One::new(true, 1);
        one.hear(0, peer, Vec::new());
        let reading = ClockReading { wall_ns: noon_and(store), slack: Duration::ZERO };
        one.handle(Event::StoreClock(reading));
        assert_eq!(one.put("k").is_ok(), store == 0, "peer {peer}, store {store}");
    }
}

#[test]
fn most_nodes_outvote_the_stores_clock_only_while_their_commits_are_safe() {
    let mut one = One::new(true, 2);
    one.hear(0, 0, Vec::new());
    one.hear(1, 0, Vec::new());
    let safe = [-110 * MINUTE, -10 * MINUTE, 0, 3 * MINUTE];
    for ahead_s in [10 * MINUTE, YEAR, -130 * MINUTE, -YEAR].into_iter().chain(safe) {
        let reading = ClockReading { wall_ns: noon_and(ahead_s), slack: Duration::ZERO };
        one.handle(Event::StoreClock(reading));
        let skew = ClockSkew { from: "the store".into(), ahead_ms: -1_000 * ahead_s };
        let skew = (!safe.contains(&ahead_s)).then_some(skew);
        assert_eq!(one.put("k").err(), skew.clone().map(Refusal::ClockSkew), "{ahead_s}");
        assert_eq!(one.node.status().clock_off, skew);
    }
}

#[test]
fn the_clock_of_a_silent_node_is_forgotten_after_a_minute() {
    let mut one = One::new(true, 1);
    one.hear(0, -90, Vec::new());
    one.elapsed += Duration::from_secs(59);
    assert!(one.put("k").is_err());
    one.elapsed += Duration::from_secs(1);
    assert_eq!(one.put("k"), Ok(()));
}

#[test]
fn on_a_store_of_its_own_a_node_follows_its_log() {
    for step in [-50 * YEAR, -600, 600, 50 * YEAR] {
        let mut one = One::new(false, 0);
        let mut newest = Timestamp(0);
        for ahead_s in [0, step, 0, -step, 0] {
            one.ahead_s = ahead_s;
            assert_eq!(one.put("k"), Ok(()));
            let last = one.newest();
            assert!(last > newest, "an acknowledged write is older than what it overwrites");
            newest = last;
        }
    }
}

#[test]
fn one_commit_ahead_of_time_does_not_date_later_commits() {
    let mut one = One::new(false, 0);
    one.ahead_s = YEAR;
    assert_eq!(one.put("far"), Ok(()));
    one.ahead_s = 0;
    assert_eq!(one.put("near"), Ok(()));
    assert!(one.newest() < Timestamp(noon_and(MINUTE + 1)));
}

/// The clocks of nodes may differ by seconds. Of two commits, the later one still has the greater timestamp.
#[test]
fn commits_are_dated_by_the_stores_clock() {
    for ahead_s in [-50, 0, 50] {
        let mut one = One::new(true, 1);
        one.ahead_s = ahead_s;
        one.hear(0, 0, Vec::new());
        let reading = ClockReading { wall_ns: noon_and(0), slack: Duration::from_millis(1) };
        one.handle(Event::StoreClock(reading));
        assert_eq!(one.put("k"), Ok(()));
        let newest = one.newest();
        assert!(newest >= Timestamp(noon_and(0)) && newest < Timestamp(noon_and(1)), "{ahead_s}");
    }
}

/// The outcome of the id may have been forgotten while this clock was behind.
#[test]
fn the_age_of_an_id_follows_the_corrected_clock() {
    let mut one = One::new(true, 1);
    one.ahead_s = -180 * MINUTE;
    one.hear(0, -180 * MINUTE, Vec::new());
    one.ahead_s = 0;
    one.hear(0, 0, Vec::new());
    let id = aft_core::IdSource::new(7).first_attempt(noon_and(-150 * MINUTE)).transaction_id();
    one.handle(Event::Start { request_id: RequestId(1), id: Some(id), after: Vec::new() });
    let answer = one.answers.pop().expect("an answer");
    assert!(matches!(answer, ClientReply::Undecided { why: Refusal::TooOld(_), .. }), "{answer:?}");
}

#[test]
fn a_clock_that_steps_ahead_makes_no_id_too_old() {
    let mut one = One::new(false, 0);
    one.handle(Event::Start { request_id: RequestId(1), id: None, after: Vec::new() });
    let Some(ClientReply::Started(attempt)) = one.answers.pop() else { panic!("no start") };
    let retry = |one: &mut One| {
        let id = Some(attempt.transaction_id());
        one.handle(Event::Start { request_id: RequestId(1), id, after: Vec::new() });
        one.answers.pop().expect("an answer")
    };
    one.ahead_s = YEAR;
    assert!(matches!(retry(&mut one), ClientReply::Started(_)));
    one.ahead_s = 0;
    one.elapsed += Duration::from_secs(7201);
    let too_old = retry(&mut one);
    assert!(
        matches!(too_old, ClientReply::Undecided { why: Refusal::TooOld(_), .. }),
        "{too_old:?}"
    );
}

#[test]
fn a_node_that_has_just_started_waits_for_another_clock() {
    let clocks_within = Duration::from_secs(1);
    let config = NodeConfig { shares_store: true, clocks_within, ..NodeConfig::default() };
    for is_heard in [true, false] {
        let mut one = One::with(1, config.clone());
        one.ahead_s = 50 * YEAR;
        let Err(Refusal::ClockSkew(off)) = one.put("k") else {
            panic!("the node's clock is wrong")
        };
        assert!(off.from.is_empty(), "{off}");
        if is_heard {
            one.hear(0, 0, Vec::new());
            assert!(matches!(one.put("k"), Err(Refusal::ClockSkew(off)) if !off.from.is_empty()));
            one.ahead_s = 0;
        } else {
            // There is no peer whose clock the node could compare.
            one.elapsed += clocks_within;
        }
        assert_eq!(one.put("k"), Ok(()));
    }
}

/// A clock that was half a day ahead made the store forget outcomes. By the right clock, new commits still
/// count as in time.
#[test]
fn commits_go_on_when_a_clock_is_set_back() {
    let seconds = Duration::from_secs;
    let mut one = One::with(
        0,
        NodeConfig {
            collects: true,
            retry_window: seconds(20),
            lifetime_max: seconds(5),
            sweep_each: seconds(5),
            ..NodeConfig::default()
        },
    );
    one.ahead_s = 12 * 60 * MINUTE;
    assert_eq!(one.put("k"), Ok(()));
    let txn = aft_core::IdSource::new(7).first_attempt(one.now().wall_ns);
    one.store.settle_aborted_now(&txn.transaction_id());
    one.pass(300);
    assert_eq!(one.store.outcome_now(&txn.transaction_id()), None, "the outcome is forgotten");
    // Newer versions of other keys must not move the clock forward.
    one.ahead_s = -60 * MINUTE;
    one.pass(2);
    let late = far_commit(&one, "late", -60 * MINUTE + 301);
    assert!(one.store.has_record(&late.version));
    assert_eq!(one.put("k"), Ok(()));
}

/// The node knows no other clock, so it cannot tell that the commit is old.
#[test]
fn an_unconfirmed_commit_ends_when_the_store_calls_it_too_old() {
    let mut one = One::new(true, 0);
    let times = NodeConfig::default().retention();
    let marked = horizon::change(&*one.store, |old| old.advanced(times, NOON_NS));
    marked.now_or_never().unwrap().unwrap();
    (one.ahead_s, one.loses_request) = (-40 * YEAR, true);
    let writes = vec![(key("k"), Bytes::from_static(b"v").into())];
    one.handle(Event::Put { request_id: RequestId(1), txn: None, writes });
    assert_eq!(one.node.status().store_operations, 1);
    one.pass(1);
    assert!(one.node.is_idle(), "{:?}", one.node.status());
    assert!(!one.reads("k"));
}

#[test]
fn a_time_that_cannot_be_stored_stops_nothing() {
    let mut one = One::new(false, 0);
    one.ahead_s = 260 * YEAR;
    assert!(one.put("k").is_err());
    one.ahead_s = 0;
    assert_eq!(one.put("k"), Ok(()));
}

#[test]
fn the_stores_clock_sets_no_node_back_that_was_frozen_unnoticed() {
    let config = NodeConfig { shares_store: true, is_ephemeral: true, ..NodeConfig::default() };
    let mut node = Node::new(config, Box::new(ReadAtomic), 1);
    let reading = ClockReading { wall_ns: NOON_NS, slack: Duration::ZERO };
    let before = Now { wall_ns: NOON_NS, elapsed: Duration::ZERO };
    node.handle(before, Event::StoreClock(reading), &mut Vec::new());
    let thawed = Now { wall_ns: NOON_NS + 500_000_000, ..before };
    assert_eq!(node.agreed_time(thawed), Ok(thawed.wall_ns));
}
