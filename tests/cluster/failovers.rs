//! A commit wrote `a` and `b`. The store acknowledges the deletion of `b`, and loses it in a failover.

use std::time::Duration;

use aft_node::{Lifetime, NewValue, NodeConfig};
use bytes::Bytes;

use super::harness::{Cluster, decided, some};

/// Long enough for nodes to collect what a commit supersedes.
const SOON: Duration = Duration::from_secs(8);
/// Longer than nodes remember a deleted key.
const LONG: Duration = Duration::from_secs(40 * 60);

fn with_a_and_b() -> Cluster {
    let mut cluster = Cluster::with(2, NodeConfig { collects: true, ..NodeConfig::default() });
    cluster.write(0, &[("a", "1"), ("b", "1")]);
    cluster.pass_following(SOON);
    cluster
}

fn end_b(cluster: &mut Cluster, value: NewValue, seen_for: Duration) {
    let txn = cluster.begin(0);
    assert!(cluster.put_new(0, &txn, "b", value));
    assert_eq!(cluster.commit(0, &txn), Some(true));
    cluster.pass_following(seen_for);
    assert_eq!([0, 1].map(|node| cluster.read(node, "b")), [None, None]);
}

#[track_caller]
fn assert_b_is_back(cluster: &mut Cluster) {
    for node in [0, 1] {
        let txn = cluster.begin(node);
        assert_eq!(cluster.get(node, &txn, &["a", "b"]), Ok(vec![some("1"); 2]), "node {node}");
        // The version index makes this list. It could not if it had given up knowing all keys.
        assert_eq!(cluster.list(node, None, ""), ["a", "b"], "node {node}");
    }
}

#[test]
fn a_key_is_back_on_all_nodes_if_the_store_loses_its_end() {
    let lifetime = Lifetime::For(Duration::from_secs(1));
    for value in [NewValue::DELETION, NewValue { value: Bytes::from_static(b"2"), lifetime }] {
        let mut cluster = with_a_and_b();
        cluster.fail_over_after(|cluster| end_b(cluster, value, SOON));
        cluster.pass_following(SOON);
        assert_b_is_back(&mut cluster);
    }
}

#[test]
fn a_lost_deletion_is_not_forgotten_together_with_its_key() {
    let mut cluster = with_a_and_b();
    cluster.fail_over_after(|cluster| end_b(cluster, NewValue::DELETION, SOON));
    cluster.pass_following(LONG);
    assert_b_is_back(&mut cluster);
}

#[test]
fn a_key_is_back_if_nodes_had_forgotten_its_deletion_before_the_failover() {
    let mut cluster = with_a_and_b();
    cluster.fail_over_after(|cluster| end_b(cluster, NewValue::DELETION, LONG));
    assert_eq!(cluster.status(0).garbage.ended, 1);
    cluster.pass_following(SOON);
    assert_b_is_back(&mut cluster);
}

#[test]
fn a_node_that_cannot_read_the_log_forgets_no_deletion() {
    let mut cluster = with_a_and_b();
    cluster.fail_over_after(|cluster| end_b(cluster, NewValue::DELETION, SOON));
    cluster.pass(LONG);
    assert_eq!([0, 1].map(|node| cluster.status(node).garbage.ended), [0, 0]);
    cluster.pass_following(SOON);
    assert_b_is_back(&mut cluster);
}

#[test]
fn a_deletion_that_the_old_server_acknowledges_late_is_found_lost() {
    let mut cluster = with_a_and_b();
    let txn = cluster.begin(0);
    assert!(cluster.put_new(0, &txn, "b", NewValue::DELETION));
    cluster.holds_store = true;
    let request = cluster.send_request(0, Cluster::commit_event(&txn, &[]));
    let commit = cluster.take_held();
    cluster.holds_store = false;
    cluster.fail_over_after(|_| {});
    cluster.pass_following(Duration::from_secs(1));
    // The nodes know of the failover already when the answer arrives.
    cluster.lose_after(|cluster| {
        cluster.put_back(commit);
        cluster.release();
    });
    assert_eq!(decided(&cluster.answer(request)), Some(true));
    cluster.pass_following(SOON);
    assert_b_is_back(&mut cluster);
}

#[test]
fn a_deletion_that_the_store_keeps_stays_and_is_forgotten_in_time() {
    let mut cluster = with_a_and_b();
    end_b(&mut cluster, NewValue::DELETION, SOON);
    cluster.fail_over_after(|_| {});
    for (time, forgotten) in [(SOON, 0), (LONG, 1)] {
        cluster.pass_following(time);
        for node in [0, 1] {
            let txn = cluster.begin(node);
            assert_eq!(cluster.get(node, &txn, &["a", "b"]), Ok(vec![some("1"), None]));
            assert_eq!(cluster.status(node).garbage.ended, forgotten);
        }
    }
}
