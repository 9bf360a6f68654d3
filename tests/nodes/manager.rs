//! A manager over real sockets: which nodes it lists, and which commits it finds.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use aft_cluster::channels::KeyOptions;
use aft_cluster::manager::{Manager, Options};
use aft_core::{AttemptId, Commit, Key, Timestamp, Version, WrittenKey};
use aft_ops::clock::Clock;
use aft_storage::memory::MemoryStore;
use aft_storage::{CommitBatch, Storage};
use aft_transport::{OutboxLimits, ReqClient, Sockets};
use aft_wire::anna::StringSet;
use aft_wire::{TransactionList, TransactionRecord, TransactionStatus};
use prost::Message;

use crate::common::pause;

const SOON: Duration = Duration::from_secs(10);
const BOUND: Duration = Duration::from_millis(200);

/// Loopback addresses that no other cluster of a test uses, also if tests run in one process.
#[derive(Clone, Copy)]
struct Net([u8; 2]);

impl Net {
    fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let process = std::process::id().wrapping_mul(8);
        let number = process.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % (250 * 250);
        // Both parts are below 251.
        Self([(number % 250 + 1) as u8, (number / 250) as u8])
    }

    fn ip(self, last: u8) -> IpAddr {
        let Self([second, third]) = self;
        Ipv4Addr::new(127, second, third, last).into()
    }
}

/// A manager, and sockets that speak to the manager as nodes do.
struct Cluster {
    net: Net,
    manager: Manager,
    asker: ReqClient,
    sockets: Sockets,
    clock: Clock,
}

impl Cluster {
    fn new(node_timeout: Duration, store: Option<Arc<MemoryStore>>) -> Self {
        let net = Net::new();
        let options = Options {
            ip: net.ip(9),
            port_offset: 0,
            node_timeout,
            gossip_bound: BOUND,
            key: KeyOptions::default(),
        };
        let store = store.map(|store| store as Arc<dyn Storage>);
        let manager = Manager::start(&options, store).expect("a manager");
        let asker = ReqClient::new(&format!("tcp://{}:7007", net.ip(9)), SOON);
        let sockets = Sockets::new(OutboxLimits::default()).expect("sockets");
        Self { net, manager, asker, sockets, clock: Clock::start() }
    }

    fn tell(&mut self, list: &TransactionList) {
        self.send(list.encode_to_vec());
    }

    fn send(&mut self, message: Vec<u8>) {
        let endpoint = format!("tcp://{}:7777", self.net.ip(9));
        self.sockets.outbox().send(&endpoint, message);
        // The first message waits for the connection.
        while self.sockets.outbox().queued_bytes() > 0 {
            self.sockets.wait(Some(SOON), &mut Vec::new());
            self.sockets.outbox().tick(self.clock.elapsed());
        }
    }

    fn listed(&mut self) -> Vec<String> {
        let answer = self.asker.ask().expect("an answer");
        StringSet::decode(answer).expect("a StringSet").keys
    }

    /// Calls `meanwhile` until the manager lists the wanted nodes.
    fn until_listed(&mut self, wanted: &[String], mut meanwhile: impl FnMut(&mut Self)) {
        let began = self.clock.elapsed();
        while self.listed() != wanted {
            meanwhile(self);
            assert!(self.clock.elapsed() < began + SOON, "{:?}", self.listed());
        }
    }
}

fn word(node: &str, records: Vec<TransactionRecord>) -> TransactionList {
    let last = records.len() as u64;
    let incarnation = "x".to_owned();
    TransactionList {
        records,
        origin: node.to_owned(),
        incarnation,
        first: 1,
        last,
        ..Default::default()
    }
}

/// A commit with the present time, as a stored batch and as a gossip record.
fn commit(clock: &Clock, name: &str) -> (CommitBatch, TransactionRecord) {
    let timestamp = clock.now().wall_ns;
    let writer = AttemptId::parse(name).expect("an id");
    let version = Version { timestamp: Timestamp(timestamp), writer };
    let key = WrittenKey::new(Key::parse("k").expect("a key"), false);
    let commit = Commit::new(version, vec![key], "10.0.0.7".into());
    let record = TransactionRecord {
        id: name.to_owned(),
        timestamp: timestamp.cast_signed(),
        status: TransactionStatus::Committed.into(),
        replica_id: "10.0.0.7".to_owned(),
        write_set: vec!["k".to_owned()],
        ..Default::default()
    };
    (
        CommitBatch {
            commit: Arc::new(commit),
            values: vec!["v".into()],
            fast_ballot: true,
            guards: None,
        },
        record,
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_are_listed_while_they_send_messages() {
    let mut cluster = Cluster::new(Duration::from_millis(300), None);
    assert!(cluster.listed().is_empty());
    let net = cluster.net;
    let (one, two) = (net.ip(1).to_string(), format!("{}:10", net.ip(2)));
    cluster.until_listed(&[one.clone(), two.clone()], |cluster| {
        cluster.tell(&word(&one, Vec::new()));
        cluster.tell(&word(&two, Vec::new()));
        // None of these messages names a live node.
        cluster.send(vec![0xff; 100]);
        cluster.tell(&word("somebody", Vec::new()));
        cluster.tell(&word("", Vec::new()));
        cluster.tell(&TransactionList { resend: true, ..word(&net.ip(3).to_string(), Vec::new()) });
        cluster.tell(&TransactionList { found: true, ..word(&net.ip(4).to_string(), Vec::new()) });
    });
    cluster.until_listed(std::slice::from_ref(&two), |cluster| {
        cluster.tell(&word(&two, Vec::new()));
    });
    cluster.until_listed(&[], |_| {});
    let status = cluster.manager.status().await.expect("the manager lives");
    assert!(status.bad_messages >= 2);
    assert_eq!(status.following, None);
    cluster.manager.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unannounced_commit_is_announced_to_all_live_nodes() {
    let store = Arc::new(MemoryStore::new());
    let mut cluster = Cluster::new(Duration::from_secs(60), Some(store.clone()));
    let (before, _) = commit(&cluster.clock, "before.1");
    let mut node = Sockets::new(OutboxLimits::default()).expect("sockets");
    node.bind(&format!("tcp://{}:7777", cluster.net.ip(1)), 1 << 20).expect("a node's socket");
    let name = cluster.net.ip(1).to_string();
    cluster.until_listed(std::slice::from_ref(&name), |cluster| {
        cluster.tell(&word(&name, Vec::new()));
    });
    while cluster.manager.status().await.expect("it lives").following != Some(true) {
        pause::wait().await;
    }
    let (told, record) = commit(&cluster.clock, "told.1");
    let (original, anonymous) = commit(&cluster.clock, "original.1");
    let (untold, _) = commit(&cluster.clock, "untold.1");
    cluster.tell(&word(&name, vec![record]));
    cluster.tell(&TransactionList { records: vec![anonymous], ..Default::default() });
    for batch in [told, original, untold] {
        store.commit_now(batch).expect("it is stored");
    }
    let found = node.inbox(0).and_then(|inbox| inbox.receive_within(SOON)).expect("a message");
    let found = TransactionList::decode(found).expect("a list");
    let ids: Vec<_> = found.records.iter().map(|record| record.id.as_str()).collect();
    assert_eq!(ids, ["untold.1"]);
    assert_eq!((found.found, found.origin), (true, cluster.net.ip(9).to_string()));
    assert_eq!((found.first, found.last), (0, 0));
    let status = cluster.manager.status().await.expect("it lives");
    assert_eq!((status.commits_logged, status.commits_found), (3, 1));
    cluster.manager.end();

    // For a manager that starts now, all these commits are old.
    store.commit_now(before).expect("it is stored");
    let cluster = Cluster::new(SOON, Some(store));
    while cluster.manager.status().await.expect("it lives").following != Some(true) {
        pause::wait().await;
    }
    let status = cluster.manager.status().await.expect("it lives");
    assert_eq!((status.commits_logged, status.commits_waiting), (0, 0));
    cluster.manager.end();
}
