//! Updates of one key that go to the store without waiting for each other.

use aft_core::AttemptId;
use aft_node::{Isolation, NodeConfig, RequestId};
use aft_storage::GuardSupport;

use super::harness::{Cluster, decided, some};

/// Two nodes that hear nothing of each other. The store holds all requests.
fn cluster() -> Cluster {
    let guards = GuardSupport::KeysAndRanges;
    let mut cluster =
        Cluster::with(2, NodeConfig { guards, chains_commits: true, ..NodeConfig::default() });
    cluster.network(|_, _| false);
    cluster.holds_store = true;
    cluster
}

/// Sends an increment on node A. Returns its attempt, its commit request and its total.
fn increment(cluster: &mut Cluster) -> (AttemptId, RequestId, u32) {
    let txn = cluster.begin(0);
    let total = cluster.follow(0, &txn, "n").map_or(0, |text| text.parse().expect("a number")) + 1;
    assert!(cluster.put(0, &txn, "n", &total.to_string()));
    let commit = cluster.send_commit(0, &txn, Isolation::UpdateAtomic);
    (txn, commit, total)
}

fn outcomes<const N: usize>(
    cluster: &mut Cluster,
    sent: [(AttemptId, RequestId, u32); N],
) -> [bool; N] {
    cluster.holds_store = false;
    cluster.release();
    sent.map(|(_, commit, _)| decided(&cluster.answer(commit)).expect("an outcome"))
}

#[test]
fn increments_are_in_flight_together_and_none_is_shown_before_it_is_durable() {
    let mut cluster = cluster();
    let sent = [(); 3].map(|()| increment(&mut cluster));
    assert_eq!(sent.clone().map(|(_, _, total)| total), [1, 2, 3]);
    let held = cluster.take_held();
    assert_eq!(held.len(), 3);
    assert!(!sent.iter().any(|(_, commit, _)| cluster.is_answered(*commit)));
    assert_eq!(cluster.read(0, "n"), None);
    cluster.put_back(held);
    assert_eq!(outcomes(&mut cluster, sent), [true; 3]);
    assert_eq!(cluster.read(0, "n"), some("3"));
}

#[test]
fn followers_that_overtake_their_leader_are_sent_again() {
    let mut cluster = cluster();
    let sent = [(); 4].map(|()| increment(&mut cluster));
    let reversed = cluster.take_held().into_iter().rev().collect();
    cluster.put_back(reversed);
    assert_eq!(outcomes(&mut cluster, sent), [true; 4]);
    assert_eq!(cluster.read(0, "n"), some("4"));
}

#[test]
fn the_followers_of_a_lost_commit_take_no_effect() {
    let mut cluster = cluster();
    let sent = [(); 4].map(|()| increment(&mut cluster));
    let held = cluster.take_held();
    cluster.holds_store = false;
    assert_eq!(cluster.abort(1, &sent[1].0), Some(false), "B settles the second id as aborted");
    cluster.put_back(held);
    assert_eq!(outcomes(&mut cluster, sent), [true, false, false, false]);
    assert_eq!(increment(&mut cluster).2, 2);
    cluster.restart(0);
    assert_eq!(cluster.read(0, "n"), some("2"));
}

#[test]
fn a_write_of_another_node_ends_the_whole_chain() {
    let mut cluster = cluster();
    cluster.holds_store = false;
    assert!(cluster.write(1, &[("n", "100")]).is_some());
    cluster.holds_store = true;
    let sent = [(); 3].map(|()| increment(&mut cluster));
    assert_eq!(outcomes(&mut cluster, sent), [false; 3]);
    assert_eq!(increment(&mut cluster).2, 101);
}

#[test]
fn a_chain_outlasts_requests_that_the_store_does_not_confirm() {
    let mut cluster = cluster();
    let sent = [(); 3].map(|()| increment(&mut cluster));
    cluster.fail_held();
    assert_eq!(outcomes(&mut cluster, sent), [true; 3]);
    assert_eq!(cluster.read(0, "n"), some("3"));
}
