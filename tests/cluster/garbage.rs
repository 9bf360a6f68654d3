//! Which versions are deleted, and when, and which versions must stay.

use std::time::Duration;

use aft_core::TransactionId;
use aft_node::{ClientReply, NodeConfig, PeerMessage, StoreRequest, StoreResult};
use aft_storage::{StorageError, Swept};

use super::harness::{Cluster, address, decided, some};
use super::held::Held;

/// Long enough for a grace period and the deletions after it, if all nodes answer.
const SOON: Duration = Duration::from_secs(8);

fn collecting() -> NodeConfig {
    NodeConfig { collects: true, ..NodeConfig::default() }
}

fn cluster(nodes: usize) -> Cluster {
    Cluster::with(nodes, collecting())
}

/// Checks that the store and the nodes hold only the latest versions.
fn assert_clean(cluster: &Cluster, nodes: &[usize]) {
    let usage = cluster.usage();
    assert_eq!((usage.superseded, usage.versions), (0, usage.keys), "{usage:?}");
    assert!(usage.log_entries <= usage.keys, "{usage:?}");
    for node in nodes {
        let status = cluster.status(*node);
        assert_eq!(status.versions, status.keys, "node {node}: {status:?}");
    }
}

#[test]
fn superseded_versions_are_deleted_and_latest_versions_stay() {
    let mut cluster = cluster(3);
    for round in 0..5 {
        for node in 0..3 {
            let value = format!("{round} {node}");
            cluster.write(node, &[("k", &value), ("l", &value)]);
        }
    }
    cluster.write(1, &[("l", "last")]);
    cluster.pass_following(SOON);
    cluster.pass_following(SOON);
    assert_clean(&cluster, &[0, 1, 2]);
    for node in 0..3 {
        assert_eq!(cluster.read(node, "l"), some("last"));
        assert!(cluster.read(node, "k").is_some());
    }
    cluster.restart(2);
    assert_eq!(cluster.read(2, "l"), some("last"));
}

#[test]
fn versions_stay_while_a_transaction_on_another_node_may_need_them() {
    let mut cluster = cluster(2);
    cluster.write(0, &[("k", "one"), ("m", "one")]);
    cluster.settle();
    let txn = cluster.begin(1);
    assert_eq!(cluster.get(1, &txn, &["m"]), Ok(vec![some("one")]));
    // The transaction read the older version of `m`, so it must not read the newer `k`.
    cluster.write(0, &[("k", "two"), ("m", "two")]);
    cluster.pass_following(SOON);
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("one")]));
    assert_eq!(cluster.commit(1, &txn), Some(true));
    cluster.pass_following(SOON);
    cluster.pass_following(SOON);
    assert_clean(&cluster, &[0, 1]);
}

/// The transaction's next node knows all commits and runs no older transaction. The node where the
/// transaction began must keep the older versions.
#[test]
fn versions_stay_while_a_migrated_transaction_may_need_them() {
    let mut cluster = cluster(3);
    cluster.write(0, &[("k", "one"), ("m", "one")]);
    cluster.settle();
    let txn = cluster.begin(1);
    assert_eq!(cluster.get(1, &txn, &["m"]), Ok(vec![some("one")]));
    cluster.write(0, &[("k", "two"), ("m", "two")]);
    cluster.pass_following(Duration::from_secs(1));
    assert_eq!(cluster.go_on(2, &txn, 1), Ok(()));
    cluster.pass_following(SOON);
    assert_eq!(cluster.get(2, &txn, &["k"]), Ok(vec![some("one")]));
    assert_eq!(cluster.commit(2, &txn), Some(true));
    cluster.pass_following(SOON);
    cluster.pass_following(SOON);
    assert_clean(&cluster, &[0, 1, 2]);
}

#[test]
fn a_dead_node_is_waited_for_no_longer_than_a_minute() {
    let mut cluster = cluster(3);
    cluster.settle();
    cluster.kill(2);
    cluster.write(0, &[("k", "one")]);
    cluster.write(0, &[("k", "two")]);
    cluster.pass_following(SOON);
    assert_eq!(cluster.usage().superseded, 1, "the silent node may only be cut off");
    cluster.pass_following(Duration::from_secs(70));
    assert_clean(&cluster, &[0, 1]);
    // The node comes back and reads the store's log.
    cluster.restart(2);
    assert_eq!(cluster.read(2, "k"), some("two"));
}

/// The node lives, but all its answers are lost.
#[test]
fn a_node_that_never_answers_does_not_keep_garbage_for_ever() {
    let config = NodeConfig { lifetime_max: Duration::from_secs(20), ..collecting() };
    let mut cluster = Cluster::with(3, config);
    cluster.network(
        |_, message| !matches!(message, PeerMessage::GraceReply(answer) if answer.node == address(2)),
    );
    // With this many keys, each node deletes a share of the garbage. The silent node receives answers, so it
    // deletes its share.
    for number in 0..12 {
        let name = format!("k{number}");
        cluster.write(0, &[(&name, "one")]);
        cluster.write(0, &[(&name, "two")]);
    }
    cluster.pass_following(Duration::from_secs(30));
    assert!(cluster.usage().superseded > 0);
    cluster.pass_following(Duration::from_secs(90));
    assert_clean(&cluster, &[0, 1]);
}

#[test]
fn forgotten_keys_are_found_again_everywhere() {
    let mut cluster = Cluster::with(2, NodeConfig { index_keys_max: 3, ..collecting() });
    let names: Vec<_> = (0..30).map(|number| format!("k{number}")).collect();
    for (number, name) in names.iter().enumerate() {
        let beside = format!("beside-{name}");
        cluster.write(number % 2, &[(name, name), (&beside, name)]);
    }
    cluster.pass_following(SOON);
    for node in 0..2 {
        assert!(cluster.status(node).keys <= 6, "{:?}", cluster.status(node));
        for name in &names {
            let txn = cluster.begin(node);
            let beside = format!("beside-{name}");
            let seen = cluster.get(node, &txn, &[name, &beside, "nothing"]);
            assert_eq!(seen, Ok(vec![some(name), some(name), None]));
        }
    }
    cluster.write(0, &[("k7", "new")]);
    cluster.pass_following(Duration::from_secs(2));
    assert_eq!(cluster.read(1, "k7"), some("new"));
}

/// The answer to the client was lost. When the client asks again, all versions of the commit are superseded
/// and deleted.
#[test]
fn a_collected_commit_is_still_known_to_have_committed() {
    let mut cluster = cluster(2);
    let id = TransactionId::parse("order-17").expect("an id");
    let ClientReply::Started(txn) = cluster.retry(0, &id) else { panic!("it is new") };
    assert!(cluster.put(0, &txn, "k", "one"));
    assert_eq!(cluster.commit(0, &txn), Some(true));
    cluster.settle();
    cluster.write(1, &[("k", "two")]);
    cluster.pass_following(SOON);
    cluster.pass_following(SOON);
    assert_clean(&cluster, &[0, 1]);
    cluster.restart(0);
    let asked = cluster.send_request(0, |request_id| aft_node::Event::Start {
        request_id,
        id: Some(id),
        after: Vec::new(),
    });
    cluster.pass_following(Duration::from_secs(3));
    assert_eq!(decided(&cluster.answer(asked)), Some(true));
    assert_eq!(cluster.read(0, "k"), some("two"));
}

/// One failed request in a sweep of many hours does not delay the rest of the sweep by a day.
#[test]
fn a_sweep_that_failed_goes_on_soon() {
    let day = Duration::from_secs(86_400);
    let mut node = Held::new(NodeConfig { sweep_each: day, ..collecting() });
    let is_sweep = |request: &StoreRequest| matches!(request, StoreRequest::Sweep(_));
    assert!(node.pass_until(is_sweep) >= day);
    let away = || StorageError::Unconfirmed("away".into());
    for n in 0..20 {
        node.answer(is_sweep, |_| StoreResult::Swept(Err(away())));
        assert!(node.pass_until(is_sweep) <= Duration::from_secs(2_u64.pow(n.min(8)) * 2));
    }
    node.answer(is_sweep, |_| StoreResult::Swept(Ok(Swept { end: true, ..Swept::default() })));
    assert!(node.pass_until(is_sweep) >= day);
}

/// A client that asks after that gets "unknown" and not "aborted".
#[test]
fn a_forgotten_outcome_is_reported_as_unknown() {
    let config = NodeConfig {
        lifetime_max: Duration::from_secs(2),
        clock_bound: Duration::from_secs(2),
        retry_window: Duration::from_secs(20),
        sweep_each: Duration::from_secs(1),
        recent_outcomes_max: 2,
        ..collecting()
    };
    let mut cluster = Cluster::with(1, config);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "one"));
    assert_eq!(cluster.commit(0, &txn), Some(true));
    for value in ["two", "three", "four"] {
        cluster.write(0, &[("k", value)]);
    }
    cluster.pass_following(SOON);
    assert_eq!(cluster.commit(0, &txn), Some(true), "the outcome is known within the retry window");
    cluster.write(0, &[("other", "1")]);
    cluster.write(0, &[("other", "2")]);
    cluster.write(0, &[("other", "3")]);
    cluster.pass_following(Duration::from_secs(60));
    assert_eq!(cluster.usage().remains, 0, "{:?}", cluster.usage());
    assert_eq!(cluster.commit(0, &txn), None, "the outcome is forgotten");
}

/// A writes k and l, and evicts k. Then A supersedes l. Meanwhile a transaction on B reads k, and B
/// supersedes k. A knows the newer version of k, but not that a transaction still reads the older one.
#[test]
fn the_record_stays_while_a_forgotten_key_of_it_is_read() {
    let config = NodeConfig { index_keys_max: 1, cache_bytes_max: 0, ..collecting() };
    let mut cluster = Cluster::with(2, config);
    cluster.write(0, &[("k", "one"), ("l", "one")]);
    cluster.write(0, &[("m", "one")]);
    cluster.pass_following(SOON);
    let earlier = cluster.begin(1);
    assert_eq!(cluster.get(1, &earlier, &["m"]), Ok(vec![some("one")]));
    cluster.write(0, &[("l", "two")]);
    cluster.pass_following(Duration::from_secs(3));
    let reader = cluster.begin(1);
    assert_eq!(cluster.get(1, &reader, &["k"]), Ok(vec![some("one")]));
    cluster.write(1, &[("k", "two")]);
    assert_eq!(cluster.commit(1, &earlier), Some(true));
    cluster.pass_following(SOON);
    assert_eq!(cluster.get(1, &reader, &["k"]), Ok(vec![some("one")]));
    assert_eq!(cluster.commit(1, &reader), Some(true));
}

/// The versions are dropped in several parts.
#[test]
fn very_many_versions_of_one_key_are_collected() {
    let mut cluster = cluster(2);
    for number in 0..5_000 {
        cluster.write(0, &[("hot", &number.to_string())]);
    }
    cluster.pass_following(SOON * 2);
    assert_clean(&cluster, &[0, 1]);
    assert_eq!(cluster.read(1, "hot"), some("4999"));
}

#[test]
fn an_attempt_ends_on_its_first_node_when_its_id_has_an_outcome() {
    let config = NodeConfig { idle_max: Duration::from_secs(5), ..collecting() };
    let mut cluster = Cluster::with(2, config);
    let txn = cluster.begin(0);
    assert_eq!(cluster.go_on(1, &txn, 0), Ok(()));
    cluster.network(|_, message| !matches!(message, aft_node::PeerMessage::Finished(_)));
    assert!(cluster.put(1, &txn, "k", "1"));
    assert_eq!(cluster.commit(1, &txn), Some(true));
    cluster.pass(Duration::from_secs(11));
    assert_eq!(cluster.status(0).transactions, 0);
}
