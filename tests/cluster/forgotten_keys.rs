//! A commit wrote `a` and `b`, and a transaction finds `b` missing. It may read `a` only if `b` was deleted later.

use std::sync::Arc;
use std::time::Duration;

use aft_core::{AttemptId, Commit, Timestamp, Version, WrittenKey};
use aft_node::{Event, GossipBatch, NewValue, NodeConfig, PeerMessage};
use aft_storage::horizon::{self, Horizon};
use futures_util::FutureExt;

use super::harness::{Cluster, address, decided, key, some};

/// Longer than a deleted key stays in the store.
const LONG: Duration = Duration::from_secs(40 * 60);
/// Sizes of the version index: one that holds all keys, and one that evicts nearly all.
const INDEX_SIZES: [usize; 2] = [1_000, 1];

fn config(index_keys_max: usize) -> NodeConfig {
    NodeConfig { collects: true, lists_keys: true, index_keys_max, ..NodeConfig::default() }
}

fn collecting(index_keys_max: usize) -> Cluster {
    Cluster::with(2, config(index_keys_max))
}

fn delete(cluster: &mut Cluster, name: &str) {
    let txn = cluster.begin(0);
    assert!(cluster.put_new(0, &txn, name, NewValue::DELETION));
    assert_eq!(cluster.commit(0, &txn), Some(true));
}

/// A cluster whose store has `a` of a commit, and has forgotten `b` of the same commit.
fn with_forgotten_b(index_keys_max: usize) -> Cluster {
    forget_b(collecting(index_keys_max))
}

fn forget_b(mut cluster: Cluster) -> Cluster {
    cluster.write(0, &[("a", "1"), ("b", "1")]);
    delete(&mut cluster, "b");
    cluster.write(0, &[("x", "1"), ("y", "1")]);
    cluster.pass_following(LONG);
    assert_eq!(cluster.usage().keys, 3, "b has left the store");
    cluster
}

/// Node 0 sends a commit of `a` and `b`, which is on its way for long. Returns the function that lets it reach the store.
fn with_late_commit(index_keys_max: usize) -> (Cluster, impl FnOnce(&mut Cluster)) {
    let mut cluster = collecting(index_keys_max);
    delete(&mut cluster, "any");
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "a", "late") && cluster.put(0, &txn, "b", "late"));
    cluster.holds_store = true;
    cluster.send_request(0, Cluster::commit_event(&txn, &[]));
    let late = cluster.take_held();
    cluster.holds_store = false;
    cluster.pass_following(LONG);
    let land = move |cluster: &mut Cluster| {
        // The horizon would refuse the commit. But an import removes the marks, and on S3 a request can pass them.
        let reopened = horizon::change(&*cluster.store, Horizon::without_marks);
        reopened.now_or_never().expect("memory is at once").expect("a record");
        cluster.put_back(late);
        cluster.release();
        let request = cluster.send_request(0, Cluster::commit_event(&txn, &[]));
        assert_eq!(decided(&cluster.answer(request)), Some(true));
    };
    (cluster, land)
}

fn get(cluster: &mut Cluster, number: usize, txn: &AttemptId, name: &str) -> Option<String> {
    cluster.get(number, txn, &[name]).expect("a value").remove(0)
}

#[test]
fn a_late_commit_is_not_read_beside_its_missing_key() {
    for (index_keys_max, is_listed) in
        INDEX_SIZES.into_iter().flat_map(|size| [(size, false), (size, true)])
    {
        let (mut cluster, land) = with_late_commit(index_keys_max);
        let txn = cluster.begin(1);
        match is_listed {
            true => assert_eq!(cluster.list(1, Some(&txn), "b"), [""; 0]),
            false => assert_eq!(get(&mut cluster, 1, &txn, "b"), None),
        }
        land(&mut cluster);
        cluster.pass_following(Duration::from_secs(5));
        let read = cluster.get(1, &txn, &["a"]);
        assert_ne!(
            read,
            Ok(vec![some("late")]),
            "index of {index_keys_max} keys, listed: {is_listed}"
        );
    }
}

/// The store has neither a value nor a latest version of `b`, just as if `b` had been deleted after the announced commit.
#[test]
fn an_announced_commit_that_does_not_exist_proves_no_deletion() {
    let (mut cluster, land) = with_late_commit(1_000);
    let timestamp = Timestamp(cluster.wall_ns() - LONG.as_nanos() as u64 / 2);
    let version = Version { timestamp, writer: AttemptId::parse("invented.0").expect("an id") };
    let keys = ["b", "c"].map(|name| WrittenKey::new(key(name), false));
    let commits = vec![Arc::new(Commit::new(version, keys.into(), address(0)))];
    let (origin, wall_ns) = (cluster.origin(0), cluster.wall_ns());
    let batch = GossipBatch { origin, first: 1, last: 0, wall_ns, commits, values: Vec::new() };
    cluster.hear(1, PeerMessage::Commits(batch));
    let first = cluster.begin(1);
    assert_ne!(cluster.get(1, &first, &["b"]), Ok(vec![some("late")]));
    cluster.pass_following(Duration::from_secs(5));

    let txn = cluster.begin(1);
    assert_eq!(get(&mut cluster, 1, &txn, "b"), None);
    land(&mut cluster);
    cluster.pass_following(Duration::from_secs(5));
    assert_ne!(cluster.get(1, &txn, &["a"]), Ok(vec![some("late")]));
}

#[test]
fn a_late_commit_is_whole_on_a_node_that_has_not_heard_of_it() {
    for index_keys_max in INDEX_SIZES {
        let (mut cluster, land) = with_late_commit(index_keys_max);
        cluster.network(|_, message| !matches!(message, PeerMessage::Commits(_)));
        land(&mut cluster);
        let txn = cluster.begin(0);
        assert_eq!(get(&mut cluster, 0, &txn, "a"), some("late"));
        cluster.go_on(1, &txn, 0).expect("a migration");
        assert_eq!(get(&mut cluster, 1, &txn, "b"), some("late"));
    }
}

#[test]
fn a_commit_is_read_beside_its_forgotten_key_in_any_order() {
    for index_keys_max in INDEX_SIZES {
        for names in [["a", "b"], ["b", "a"]] {
            let mut cluster = with_forgotten_b(index_keys_max);
            let txn = cluster.begin(1);
            for name in names {
                let expected = some("1").filter(|_| name == "a");
                assert_eq!(
                    get(&mut cluster, 1, &txn, name),
                    expected,
                    "index of {index_keys_max} keys"
                );
            }
        }
    }
}

/// The node that has started finds `b` in the log, as a key of the commit.
#[test]
fn a_key_that_one_node_has_forgotten_hinders_no_read_on_a_node_that_has_started_since() {
    let mut cluster = with_forgotten_b(1_000);
    cluster.restart(1);
    cluster.settle();
    let txn = cluster.begin(0);
    assert_eq!(get(&mut cluster, 0, &txn, "b"), None);
    cluster.go_on(1, &txn, 0).expect("a migration");
    assert_eq!(get(&mut cluster, 1, &txn, "a"), some("1"));
}

/// The node that has started finds `b` in the log. No client reads `b` until even the outcome of the commit is gone.
#[test]
fn a_forgotten_key_stays_missing_when_the_last_commit_that_named_it_is_forgotten() {
    let config = NodeConfig { retry_window: LONG / 2, ..config(1_000) };
    let mut cluster = forget_b(Cluster::with(2, config));
    cluster.restart(1);
    cluster.settle();
    cluster.write(0, &[("a", "2")]);
    cluster.pass_following(2 * LONG);
    assert_eq!(cluster.usage().outcomes, 2, "only those of the live commits are left");
    let keys = vec![key("b")];
    let request = cluster.send_request(1, |request_id| Event::Get { request_id, txn: None, keys });
    assert_eq!(cluster.values(request), Ok(vec![None]));
}

/// Two commits stay for `a` and `c`. The first one deleted `b`, the second one wrote it, and then `b` was deleted again.
#[test]
fn an_older_deletion_of_a_forgotten_key_hides_no_later_commit() {
    for index_keys_max in INDEX_SIZES {
        let mut cluster = collecting(index_keys_max);
        let txn = cluster.begin(0);
        assert!(
            cluster.put(0, &txn, "a", "1") && cluster.put_new(0, &txn, "b", NewValue::DELETION)
        );
        assert_eq!(cluster.commit(0, &txn), Some(true));
        cluster.write(0, &[("b", "2"), ("c", "2")]);
        delete(&mut cluster, "b");
        cluster.pass_following(LONG);
        assert_eq!(cluster.usage().keys, 2, "b has left the store");
        let txn = cluster.begin(1);
        let read = cluster.get(1, &txn, &["a", "b", "c"]);
        assert_eq!(read, Ok(vec![some("1"), None, some("2")]), "index of {index_keys_max} keys");
    }
}

#[test]
fn a_listing_without_values_does_not_bring_a_forgotten_key_back() {
    for lists_keys in [true, false] {
        let mut cluster = forget_b(Cluster::with(2, NodeConfig { lists_keys, ..config(1_000) }));
        cluster.restart(1);
        cluster.settle();
        assert_eq!(cluster.list(1, None, ""), ["a", "x", "y"], "the store lists: {lists_keys}");
    }
}

#[test]
fn branches_with_a_commit_and_its_forgotten_key_are_joined_at_the_second_try_at_the_latest() {
    for (index_keys_max, tries) in INDEX_SIZES.into_iter().zip([1, 2]) {
        let mut cluster = with_forgotten_b(index_keys_max);
        let is_joined = (0..tries).any(|_| {
            let txn = cluster.begin(0);
            cluster.go_on(1, &txn, 0).expect("a migration");
            assert_eq!(get(&mut cluster, 0, &txn, "a"), some("1"));
            assert_eq!(get(&mut cluster, 1, &txn, "b"), None);
            cluster.go_on(0, &txn, 1).is_ok()
        });
        assert!(is_joined, "index of {index_keys_max} keys");
    }
}

/// The restarted node finds both keys in the log, and does not know that one of them has left the store.
#[test]
fn a_forgotten_key_does_not_abort_a_transaction_on_a_node_that_has_started_since() {
    for (index_keys_max, looks_keys_up) in [(1, false), (1_000, false), (1_000, true)] {
        let mut cluster = with_forgotten_b(index_keys_max);
        cluster.restart(0);
        if looks_keys_up {
            cluster.damage_log(0);
        }
        let txn = cluster.begin(0);
        assert_eq!(cluster.get(0, &txn, &["b"]), Ok(vec![None]));
        assert_eq!(cluster.get(0, &txn, &["a"]), Ok(vec![some("1")]));
    }
}

/// The node knows `b` only at a version that is older than the commit of `a` and `b`.
#[test]
fn a_version_that_arrives_after_its_key_was_forgotten_blocks_only_one_transaction() {
    let mut cluster = collecting(1_000);
    let oldest = cluster.write(0, &[("b", "0")]).expect("a token");
    let oldest = cluster.stored(&oldest);
    let mut cluster = forget_b(cluster);
    cluster.begin_reading(1);
    cluster.end_reading(1, vec![oldest]);
    let [_, second] = [(); 2].map(|()| {
        let txn = cluster.begin(1);
        cluster.get(1, &txn, &["b", "a"])
    });
    assert_eq!(second, Ok(vec![None, some("1")]));
}

/// Node 1 has read `b`. It does not find the deletion of `b` in the log, and `b` has left the store since.
fn with_missed_deletion(config: NodeConfig, written: &[(&str, &str)], miss: Miss) -> Cluster {
    let mut cluster = Cluster::with(2, config);
    cluster.write(0, written);
    // A node sweeps deleted keys only if it knows of one.
    delete(&mut cluster, "any");
    cluster.pass_following(Duration::from_secs(5));
    assert_eq!(cluster.read(1, "b"), some("1"));
    cluster.network(|_, _| false);
    delete(&mut cluster, "b");
    if !matches!(miss, Miss::OutageAfterGossip) {
        cluster.kill(0);
        cluster.restart(0);
    }
    cluster.network(|_, _| true);
    cluster.write(0, &[("x", "1")]);
    match miss {
        Miss::Damage => {
            cluster.begin_reading(1);
            cluster.damage_log(1);
            cluster.end_reading(1, Vec::new());
            cluster.pass_following(LONG);
        }
        Miss::Outage | Miss::OutageAfterGossip => {
            cluster.pass_following_at(LONG, &[0]);
            cluster.sweep();
            cluster.pass_following(Duration::from_secs(1));
        }
    }
    assert_eq!(cluster.usage().keys, written.len() as u64, "b has left the store");
    cluster
}

/// Why a node does not find a deletion in the log.
#[derive(Debug, Clone, Copy)]
enum Miss {
    Damage,
    Outage,
    /// The node has heard of the deletion, but the store can no longer confirm it.
    OutageAfterGossip,
}

#[test]
fn a_node_that_has_missed_a_deletion_does_not_keep_the_value() {
    let commits: [&[_]; 2] = [&[("b", "1")], &[("a", "1"), ("b", "1")]];
    for miss in [Miss::Damage, Miss::Outage, Miss::OutageAfterGossip] {
        for written in commits {
            let missed = || with_missed_deletion(config(1_000), written, miss);
            assert_eq!(missed().read(1, "b"), None, "{miss:?} {written:?}");
            assert_eq!(missed().list(1, None, "b"), [""; 0], "{miss:?} {written:?}");
            let mut cluster = missed();
            let txn = cluster.begin(1);
            assert_eq!(get(&mut cluster, 1, &txn, "b"), None, "{miss:?} {written:?}");
            let kept = some("1").filter(|_| written.len() > 1);
            assert_eq!(get(&mut cluster, 1, &txn, "a"), kept, "{miss:?} {written:?}");
        }
    }
}

#[test]
fn a_node_still_lists_keys_from_its_index_after_a_long_outage() {
    let config = NodeConfig { lists_keys: false, ..config(1_000) };
    let mut cluster = with_missed_deletion(config, &[("a", "1"), ("b", "1")], Miss::Outage);
    assert_eq!(cluster.list(1, None, ""), ["a", "x"]);
}

/// The store names the late commit as the latest version of `b`, although the commit of `c` wrote a newer one.
#[test]
fn a_commit_that_lands_after_a_newer_deletion_has_left_hinders_no_read() {
    let mut cluster = collecting(1);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "a", "late") && cluster.put(0, &txn, "b", "late"));
    cluster.holds_store = true;
    cluster.send_request(0, Cluster::commit_event(&txn, &[]));
    let late = cluster.take_held();
    cluster.holds_store = false;
    cluster.restart(0);
    cluster.settle();
    cluster.write(0, &[("b", "2"), ("c", "2")]);
    delete(&mut cluster, "b");
    cluster.write(0, &[("x", "1"), ("y", "1")]);
    cluster.pass_following(LONG);
    cluster.put_back(late);
    cluster.release();
    cluster.pass_following(Duration::from_secs(5));
    let keys = vec![key("b"), key("c")];
    let request = cluster.send_request(1, |request_id| Event::Get { request_id, txn: None, keys });
    assert_eq!(cluster.values(request), Ok(vec![None, some("2")]));
}
