//! Deleted keys stay in the store for a while. They count against no limit of a scan or a commit, and are no rivals.

use std::time::Duration;

use aft_core::{AttemptId, KeyRange};
use aft_node::{Isolation, NewValue, NodeConfig};
use aft_storage::GuardSupport;

use super::guarded::{BOTH, conflict, reader};
use super::harness::{Cluster, decided, some};

fn config() -> NodeConfig {
    NodeConfig { guards: GuardSupport::KeysAndRanges, lists_keys: true, ..NodeConfig::default() }
}

fn job(number: usize) -> String {
    format!("job/{number:05}")
}

fn delete_in(cluster: &mut Cluster, txn: &AttemptId, names: impl IntoIterator<Item = String>) {
    for name in names {
        assert!(cluster.put_new(0, txn, &name, NewValue::DELETION));
    }
}

fn delete(cluster: &mut Cluster, names: impl IntoIterator<Item = String>) {
    let txn = cluster.begin(0);
    delete_in(cluster, &txn, names);
    assert_eq!(cluster.commit(0, &txn), Some(true));
}

/// A queue whose first jobs are deleted. Three jobs are left behind them.
fn queue(config: NodeConfig, deleted: usize) -> Cluster {
    let mut cluster = Cluster::with(2, config);
    for first in (0..deleted).step_by(100) {
        delete(&mut cluster, (first..deleted.min(first + 100)).map(job));
    }
    cluster.write(0, &[("job/x", "1"), ("job/y", "1"), ("job/z", "1")]);
    cluster
}

/// The first page that has keys, and the number of requests up to that page.
fn head(cluster: &mut Cluster, txn: Option<&AttemptId>, keys_max: usize) -> (Vec<String>, usize) {
    let mut range = KeyRange { prefix: "job/".to_owned(), ..KeyRange::default() };
    for requests in 1.. {
        let (keys, next) = cluster.page(0, txn, range.clone(), keys_max);
        if !keys.is_empty() || next.is_none() {
            return (keys, requests);
        }
        range.after = next;
    }
    unreachable!()
}

#[test]
fn one_request_finds_the_first_keys_behind_thousands_of_deleted_ones() {
    for lists_keys in [true, false] {
        let mut cluster = queue(NodeConfig { lists_keys, ..config() }, 3_000);
        let txn = cluster.begin(0);
        for txn in [None, Some(&txn)] {
            assert_eq!(head(&mut cluster, txn, 1), (vec!["job/x".to_owned()], 1));
            assert_eq!(
                head(&mut cluster, txn, 2),
                (vec!["job/x".to_owned(), "job/y".to_owned()], 1)
            );
        }
    }
}

#[test]
fn deleted_keys_that_the_index_has_evicted_cost_no_request_either() {
    let mut cluster = queue(NodeConfig { collects: true, index_keys_max: 10, ..config() }, 500);
    cluster.pass_following(Duration::from_secs(30));
    assert!(cluster.status(0).keys < 100, "the keys are evicted");
    assert_eq!(head(&mut cluster, None, 1), (vec!["job/x".to_owned()], 1));
}

#[test]
fn a_page_has_a_bounded_number_of_deleted_keys() {
    let mut cluster = queue(config(), 20_000);
    assert_eq!(head(&mut cluster, None, 1), (vec!["job/x".to_owned()], 2));
}

#[test]
fn a_transaction_finds_the_key_behind_its_own_deletions() {
    let mut cluster = queue(config(), 0);
    let txn = cluster.begin(0);
    for expected in ["job/x", "job/y", "job/z"] {
        let (keys, requests) = head(&mut cluster, Some(&txn), 1);
        assert_eq!((&keys[..], requests), (&[expected.to_owned()][..], 1));
        delete_in(&mut cluster, &txn, keys);
    }
    assert_eq!(decided(&cluster.commit_at(0, &txn, Isolation::Serializable)), Some(true));
}

#[test]
fn own_writes_do_not_make_a_page_longer_than_its_limit() {
    let mut cluster = queue(config(), 0);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "job/a", "1") && cluster.put(0, &txn, "job/b", "1"));
    let (mut range, mut found) = (KeyRange::default(), Vec::new());
    loop {
        let (keys, next) = cluster.page(0, Some(&txn), range.clone(), 1);
        assert!(keys.len() <= 1, "{keys:?}");
        found.extend(keys);
        let Some(next) = next else { break };
        range.after = Some(next);
    }
    assert_eq!(found, ["job/a", "job/b", "job/x", "job/y", "job/z"]);
}

#[test]
fn deleted_keys_of_a_listed_range_do_not_count_as_guards_and_are_guarded() {
    let mut cluster = queue(config(), 11_000);
    for rival in [None, Some(job(5_000))] {
        let txn = cluster.begin(0);
        assert_eq!(head(&mut cluster, Some(&txn), 1).0, ["job/x"]);
        cluster.put(0, &txn, "first", "job/x");
        if let Some(rival) = &rival {
            cluster.write(1, &[(rival, "again")]);
        }
        let answer = cluster.commit_at(0, &txn, Isolation::Serializable);
        assert_eq!((decided(&answer), conflict(&answer)), (Some(rival.is_none()), rival));
    }
}

/// The nodes have forgotten the deletion of `lock`, and no sweep has removed it from the store yet.
fn with_forgotten_lock() -> Cluster {
    let sweep_each = Duration::from_secs(24 * 3_600);
    let mut cluster = Cluster::with(2, NodeConfig { collects: true, sweep_each, ..config() });
    cluster.pass_following(Duration::from_secs(60));
    cluster.write(0, &[("lock", "earlier")]);
    delete(&mut cluster, ["lock".to_owned()]);
    cluster.pass_following(Duration::from_secs(20 * 60));
    assert_eq!((cluster.status(0).keys, cluster.usage().keys), (0, 1));
    cluster
}

#[test]
fn a_deletion_that_the_node_has_forgotten_is_no_rival() {
    for isolation in BOTH {
        let mut cluster = with_forgotten_lock();
        let (first, second) = (reader(&mut cluster, 0, &["lock"]), cluster.begin(0));
        assert_eq!(cluster.list(0, Some(&second), "lock"), [""; 0]);
        for txn in [&first, &second] {
            cluster.put(0, txn, "lock", "mine");
        }
        assert_eq!(decided(&cluster.commit_at(0, &first, isolation)), Some(true));
        assert_eq!(conflict(&cluster.commit_at(0, &second, isolation)), some("lock"));
    }
}

#[test]
fn a_forgotten_deletion_that_another_commit_has_brought_back_is_no_rival() {
    let mut cluster = with_forgotten_lock();
    let txns = [(); 2].map(|()| reader(&mut cluster, 0, &["lock", "other"]));
    for txn in &txns {
        assert_eq!(decided(&cluster.commit_at(0, txn, Isolation::Serializable)), Some(true));
    }
}

#[test]
fn thousands_of_deleted_keys_leave_the_memory_within_seconds() {
    let (lifetime_max, clock_bound) = (Duration::from_secs(4), Duration::from_secs(1));
    let config = NodeConfig { collects: true, lifetime_max, clock_bound, ..config() };
    let mut cluster = queue(config, 20_000);
    cluster.pass_following(Duration::from_secs(12));
    let status = cluster.status(0);
    assert!(status.keys == 3 && status.cached_bytes < 1_000, "{} keys", status.keys);
}
