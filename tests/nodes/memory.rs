//! The memory of a node does not grow with the number of requests or with the size of past commits. The tests
//! drive a node without sockets. They measure the whole process, so each test runs in a process of its own.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use aft_core::{AttemptId, Key, Outcome, ReadAtomic};
use aft_node::{
    ClientReply, Effect, Event, Isolation, Node, NodeConfig, Now, RequestId, StoreRequest,
    StoreResult,
};
use aft_storage::Swept;
use bytes::Bytes;

/// A node whose store keeps nothing and answers at once.
struct Lone {
    node: Node,
    elapsed: Duration,
    tickets: u64,
    answer: Option<ClientReply>,
}

impl Lone {
    fn new(config: NodeConfig) -> Self {
        let node = Node::new(config, Box::new(ReadAtomic), 1);
        Self { node, elapsed: Duration::ZERO, tickets: 0, answer: None }
    }

    fn handle(&mut self, event: Event) {
        let wall_ns = 1_790_000_000_000_000_000 + self.elapsed.as_nanos() as u64;
        let now = Now { wall_ns, elapsed: self.elapsed };
        let mut effects = Vec::new();
        self.node.handle(now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Reply { answer, .. } => self.answer = Some(answer),
                Effect::Store { op, request } => {
                    self.handle(Event::Stored { op, result: done(request) })
                }
                _ => {}
            }
        }
    }

    /// Lets time pass, and handles the deadlines in it.
    fn pass(&mut self, time: Duration) {
        let end = self.elapsed + time;
        while let Some(due) = self.node.next_deadline().filter(|due| *due <= end) {
            self.elapsed = self.elapsed.max(due);
            self.handle(Event::Tick);
        }
        self.elapsed = end;
    }

    fn ask(&mut self, make: impl FnOnce(RequestId) -> Event) -> ClientReply {
        self.tickets += 1;
        self.handle(make(RequestId(self.tickets)));
        self.answer.take().expect("an answer")
    }

    fn start(&mut self) -> AttemptId {
        match self.ask(|request_id| Event::Start { request_id, id: None, after: Vec::new() }) {
            ClientReply::Started(id) => id,
            other => panic!("{other:?}"),
        }
    }

    fn put(&mut self, txn: &AttemptId, writes: Vec<(Key, Bytes)>) {
        let txn = Some(txn.clone());
        let writes = writes.into_iter().map(|(key, value)| (key, value.into())).collect();
        let answer = self.ask(|request_id| Event::Put { request_id, txn, writes });
        assert!(matches!(answer, ClientReply::Written(_)), "{answer:?}");
    }

    fn commit(&mut self, txn: AttemptId) {
        let answer = self.ask(|request_id| Event::Commit {
            request_id,
            txn,
            addresses: Vec::new(),
            isolation: Isolation::ReadAtomic,
        });
        assert!(matches!(answer, ClientReply::Decided { committed: true, .. }), "{answer:?}");
    }
}

fn done(request: StoreRequest) -> StoreResult {
    match request {
        StoreRequest::Commit(batch, _) => {
            StoreResult::Decided(Ok(Outcome::Committed(batch.commit)))
        }
        StoreRequest::Sweep(_) => StoreResult::Swept(Ok(Swept { end: true, ..Swept::default() })),
        StoreRequest::Publish { .. } => StoreResult::Published(Ok(())),
        StoreRequest::SetLatestVersions(_) | StoreRequest::Collect(_) => StoreResult::Done(Ok(())),
        other => panic!("{other:?}"),
    }
}

/// Set in a process that runs one test only.
const ALONE: &str = "AFT_TEST_ALONE";

/// Runs a test of this file in a process of its own, because other tests in this process use memory as well. Returns whether
/// this is that process.
fn is_alone(name: &str) -> bool {
    if std::env::var_os(ALONE).is_some() {
        return true;
    }
    let mut test = Command::new(std::env::current_exe().expect("known"));
    test.args(["--exact", &format!("memory::{name}"), "--nocapture"]).env(ALONE, "1");
    assert!(test.status().expect("it runs").success(), "{name} failed in a process of its own");
    false
}

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux");
    let pages: usize = statm.split(' ').nth(1).expect("a field").parse().expect("a number");
    pages * 4096
}

fn key(name: String) -> Key {
    Key::parse(&name).expect("a key")
}

/// Number of bytes by which memory grows with each step: the slope of a line through ten samples of the second half.
fn slope(steps: usize, mut step: impl FnMut(usize)) -> f64 {
    let mut samples = Vec::new();
    for number in 0..steps {
        step(number);
        if number >= steps / 2 && number % (steps / 20) == 0 {
            samples.push((number as f64, resident_bytes() as f64));
        }
    }
    let count = samples.len() as f64;
    let mean = |of: fn(&(f64, f64)) -> f64| samples.iter().map(of).sum::<f64>() / count;
    let (x, y) = (mean(|s| s.0), mean(|s| s.1));
    let above: f64 = samples.iter().map(|s| (s.0 - x) * (s.1 - y)).sum();
    let below: f64 = samples.iter().map(|s| (s.0 - x).powi(2)).sum();
    above / below
}

#[test]
fn a_million_requests_leave_no_memory_in_use() {
    if !is_alone("a_million_requests_leave_no_memory_in_use") {
        return;
    }
    const TRANSACTIONS: usize = 250_000;
    let mut lone = Lone::new(NodeConfig {
        collects: true,
        // Deleted entries make a hash table double once. With this number it is almost full, so it doubles before the samples.
        recent_outcomes_max: 14_000,
        ..NodeConfig::default()
    });
    let bytes_each = slope(TRANSACTIONS, |number| {
        let txn = lone.start();
        lone.put(&txn, vec![(key(format!("k{}", number % 100)), Bytes::from_static(b"v"))]);
        let (keys, reader) = (vec![key("k0".to_owned())], Some(txn.clone()));
        lone.ask(|request_id| Event::Get { request_id, txn: reader, keys });
        lone.commit(txn);
        lone.pass(Duration::from_millis(1));
    });
    assert!(bytes_each < 8.0, "memory grows by {bytes_each} bytes with each transaction");
}

/// Each step leaves a commit that a listener may ask for, and the outcome of an attempt without writes.
fn growth_of_histories(retry_window: Duration) -> f64 {
    let mut lone = Lone::new(NodeConfig { collects: true, retry_window, ..NodeConfig::default() });
    lone.handle(Event::Listeners(vec!["10.0.0.9".into()]));
    slope(40_000, |number| {
        let txn = lone.start();
        lone.put(&txn, vec![(key(format!("k{}", number % 100)), Bytes::from_static(b"v"))]);
        lone.commit(txn);
        let txn = lone.start();
        lone.commit(txn);
        lone.pass(Duration::from_millis(50));
    })
}

#[test]
fn memory_is_level_after_twice_the_retry_window() {
    if !is_alone("memory_is_level_after_twice_the_retry_window") {
        return;
    }
    let after = growth_of_histories(Duration::from_secs(50));
    let before = growth_of_histories(Duration::from_secs(7200));
    assert!(after < 60.0 && before > 200.0, "{before} bytes with each step, and then {after}");
}

const KEYS: usize = 60;

/// Commits the same keys again and again. Returns the growth of memory in bytes per commit.
fn large_commits(mut lone: Lone, commits: usize) -> f64 {
    slope(commits, |_| {
        let txn = lone.start();
        // Each request has memory of its own, as after decoding.
        let writes =
            (0..KEYS).map(|n| (key(format!("a-key-with-a-name-{n}")), Bytes::from_static(b"v")));
        let writes = writes.collect();
        lone.put(&txn, writes);
        lone.commit(txn);
        lone.pass(Duration::from_millis(5));
    })
}

#[test]
fn large_commits_leave_no_memory_in_use_without_peers() {
    if !is_alone("large_commits_leave_no_memory_in_use_without_peers") {
        return;
    }
    let lone = Lone::new(NodeConfig { collects: true, ..NodeConfig::default() });
    let bytes_each = large_commits(lone, 20_000);
    assert!(
        bytes_each < 1_000.0,
        "memory grows by {bytes_each} bytes with each commit of {KEYS} keys"
    );
}

/// The memory for commits that must be announced to others is limited in bytes.
#[test]
fn memory_for_unsent_large_commits_is_bounded() {
    if !is_alone("memory_for_unsent_large_commits_is_bounded") {
        return;
    }
    let mut lone = Lone::new(NodeConfig { collects: true, ..NodeConfig::default() });
    let listener: Arc<str> = "10.0.0.9".into();
    lone.handle(Event::Listeners(vec![listener]));
    let bytes_each = large_commits(lone, 20_000);
    assert!(
        bytes_each < 1_000.0,
        "memory grows by {bytes_each} bytes with each commit of {KEYS} keys"
    );
}
