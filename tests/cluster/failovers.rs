//! A commit wrote `a` and `b`. The store acknowledges a later commit, and loses it in a failover.

use std::time::Duration;

use aft_core::Timestamp;
use aft_node::{ClientReply, Isolation, Lifetime, NewValue, NodeConfig, Refusal};
use aft_storage::{GuardSupport, Share, Sweep};
use bytes::Bytes;

use super::guarded::{BOTH, reader};
use super::harness::{Cluster, decided, some};

/// Long enough for nodes to collect what a commit supersedes.
const SOON: Duration = Duration::from_secs(8);
/// Longer than nodes remember a deleted key.
const LONG: Duration = Duration::from_secs(40 * 60);

fn with_a_and_b() -> Cluster {
    let guards = GuardSupport::KeysAndRanges;
    let config = NodeConfig { collects: true, guards, ..NodeConfig::default() };
    let mut cluster = Cluster::with(2, config);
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
fn a_commit_that_the_old_server_acknowledges_late_is_sent_to_the_new_one() {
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
    assert!(!cluster.is_answered(request));
    cluster.pass_following(SOON);
    assert_eq!(decided(&cluster.answer(request)), Some(true));
    assert!(cluster.store.outcome_now(&txn.transaction_id()).is_some());
    assert_eq!([0, 1].map(|node| cluster.read(node, "b")), [None, None]);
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

/// Both nodes cache new values of `b` and `c`.
fn write_and_read(cluster: &mut Cluster) {
    cluster.write(0, &[("b", "lost"), ("c", "lost")]);
    cluster.pass_following(SOON);
    for (node, name) in [(0, "b"), (0, "c"), (1, "b"), (1, "c")] {
        assert_eq!(cluster.read(node, name), some("lost"));
    }
}

#[test]
fn nodes_drop_cached_values_and_abort_their_transactions() {
    let mut cluster = with_a_and_b();
    cluster.fail_over_after(write_and_read);
    let running = reader(&mut cluster, 1, &["b"]);
    cluster.pass_following(Duration::from_secs(1));
    assert_eq!(cluster.get(1, &running, &["a"]), Err(Refusal::FailedOver));
    assert_b_is_back(&mut cluster);
    assert_eq!([0, 1].map(|node| cluster.read(node, "c")), [None, None]);
}

#[test]
fn an_id_whose_commit_is_lost_is_open_on_the_node_that_committed_it() {
    let mut cluster = with_a_and_b();
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "b", "lost"));
    cluster.fail_over_after(|cluster| assert_eq!(cluster.commit(0, &txn), Some(true)));
    cluster.pass_following(Duration::from_secs(1));
    assert!(matches!(cluster.retry(0, &txn.transaction_id()), ClientReply::Started(_)));
}

#[test]
fn reads_wait_until_the_log_of_the_new_server_is_read() {
    let mut cluster = with_a_and_b();
    cluster.fail_over_after(write_and_read);
    let found = cluster.begin_reading(1);
    let txn = cluster.begin(1);
    let overdue = cluster.send_get(1, &txn, &["b"]);
    cluster.pass(NodeConfig::default().request_timeout);
    assert!(matches!(cluster.values(overdue), Err(Refusal::Storage(_))));
    let waiting = cluster.send_get(1, &txn, &["b"]);
    assert!(!cluster.is_answered(waiting));
    cluster.end_reading(1, found);
    assert_eq!(cluster.values(waiting), Ok(vec![some("1")]));
}

/// No node has noticed the failover yet.
#[test]
fn no_guarded_commit_rests_on_a_lost_version() {
    for (isolation, name) in BOTH.into_iter().flat_map(|level| [(level, "b"), (level, "c")]) {
        let mut cluster = with_a_and_b();
        cluster.lose_after(write_and_read);
        let txn = reader(&mut cluster, 1, &[name]);
        assert!(cluster.put(1, &txn, name, "rests on a lost value"));
        let answer = cluster.commit_at(1, &txn, isolation);
        let ClientReply::Decided { committed: false, why, .. } = answer else {
            panic!("{answer:?}")
        };
        assert_eq!(why, Some(Refusal::FailedOver));
        assert_eq!([cluster.read(1, "b"), cluster.read(1, "c")], [some("1"), None]);
    }
}

#[test]
fn no_guarded_commit_rests_on_a_lost_deletion() {
    let mut cluster = with_a_and_b();
    cluster.lose_after(|cluster| end_b(cluster, NewValue::DELETION, SOON));
    let txn = reader(&mut cluster, 1, &["b"]);
    assert!(cluster.put(1, &txn, "b", "created"));
    assert_eq!(decided(&cluster.commit_at(1, &txn, Isolation::UpdateAtomic)), Some(false));
}

/// The nodes still have the older value in memory, and the new server has no trace of the deletion.
#[test]
fn a_swept_deletion_is_not_taken_for_lost_after_a_failover() {
    let mut cluster = with_a_and_b();
    assert_eq!([0, 1].map(|node| cluster.read(node, "b")), [some("1"), some("1")]);
    end_b(&mut cluster, NewValue::DELETION, Duration::from_secs(1));
    let (before, never) = (Timestamp(cluster.wall_ns()), Timestamp(0));
    cluster.sleep(LONG);
    cluster.store.sweep_now(&Sweep {
        superseded_before: before,
        ended_before: before,
        outcomes_before: before,
        late_before: before,
        orphans_before: never,
        share: Share::ALL,
        entries_max: 100,
    });
    assert_eq!(cluster.usage().keys, 1, "b has left the store");
    cluster.fail_over_after(|_| {});
    cluster.pass_following(SOON);
    assert_eq!([0, 1].map(|node| cluster.read(node, "b")), [None, None]);
}

/// The store has forgotten one of two deleted keys. The transaction has read both deletions.
#[test]
fn a_deletion_that_the_store_has_forgotten_is_no_lost_version() {
    let mut cluster = with_a_and_b();
    let mut deleted_at = Vec::new();
    for name in ["c", "d"] {
        let txn = cluster.begin(0);
        assert!(cluster.put_new(0, &txn, name, NewValue::DELETION));
        assert_eq!(cluster.commit(0, &txn), Some(true));
        cluster.pass_following(SOON);
        deleted_at.push(Timestamp(cluster.wall_ns() - 1_000_000_000));
    }
    let txn = reader(&mut cluster, 1, &["c", "d"]);
    let (before, never) = (deleted_at[0], Timestamp(0));
    let swept = cluster.store.sweep_now(&Sweep {
        superseded_before: before,
        ended_before: before,
        outcomes_before: never,
        late_before: never,
        orphans_before: never,
        share: Share::ALL,
        entries_max: 100,
    });
    assert_eq!(swept.versions, 1);
    assert!(cluster.put(1, &txn, "a", "2"));
    assert_eq!(decided(&cluster.commit_at(1, &txn, Isolation::Serializable)), Some(true));
}
