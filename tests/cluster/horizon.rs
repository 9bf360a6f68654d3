//! The store knows what it has forgotten, and for how long it keeps things. No node guesses that from its own options.

use std::time::Duration;

use aft_node::{ClientReply, NewValue, NodeConfig, Refusal};
use aft_storage::horizon::{self, Horizon};
use futures_util::FutureExt;

use super::harness::{Cluster, decided, some};

const MINUTE: Duration = Duration::from_secs(60);
/// Longer than a deleted key stays with the default times.
const LONG: Duration = Duration::from_secs(30 * 60);

fn usual() -> NodeConfig {
    NodeConfig { collects: true, lists_keys: true, sweep_each: MINUTE, ..NodeConfig::default() }
}

fn patient() -> NodeConfig {
    NodeConfig { lifetime_max: 120 * MINUTE, retry_window: 1_200 * MINUTE, ..usual() }
}

/// Node 0 has the usual times, and node 1 has long ones. They do not know each other.
fn unequal() -> Cluster {
    let mut cluster = Cluster::strangers(2, usual());
    cluster.reconfigure(patient());
    cluster.restart(1);
    cluster
}

fn delete(cluster: &mut Cluster, name: &str) {
    let txn = cluster.begin(0);
    assert!(cluster.put_new(0, &txn, name, NewValue::DELETION));
    assert_eq!(cluster.commit(0, &txn), Some(true));
}

#[test]
fn a_commit_that_comes_after_its_key_has_left_is_aborted() {
    let mut cluster = Cluster::with(2, usual());
    let txn = cluster.begin(1);
    assert!(cluster.put(1, &txn, "cart", "late"));
    cluster.holds_store = true;
    cluster.send_request(1, Cluster::commit_event(&txn, &[]));
    let late = cluster.take_held();
    cluster.holds_store = false;
    cluster.pass(Duration::from_secs(1));
    delete(&mut cluster, "cart");
    cluster.pass_following(LONG);
    assert_eq!(cluster.usage().keys, 0);

    cluster.put_back(late);
    cluster.release();
    let request = cluster.send_request(1, Cluster::commit_event(&txn, &[]));
    assert_eq!(decided(&cluster.answer(request)), Some(false));
    cluster.pass_following(Duration::from_secs(5));
    assert_eq!([cluster.read(0, "cart"), cluster.read(1, "cart")], [None, None]);
}

#[test]
fn a_deletion_stays_for_the_longest_lifetime_of_any_node() {
    let mut cluster = unequal();
    cluster.kill(1);
    delete(&mut cluster, "k");
    cluster.pass_following(LONG);
    cluster.sweep();
    assert_eq!(cluster.usage().keys, 1);
}

/// By its own options, node 1 has not been away for long.
#[test]
fn a_node_that_the_horizon_has_passed_serves_no_deleted_key() {
    let mut cluster = unequal();
    cluster.write(1, &[("session", "admin")]);
    cluster.pass_following(Duration::from_secs(5));
    assert_eq!(cluster.read(1, "session"), some("admin"));
    let retention = usual().retention();
    let lowered = horizon::change(&*cluster.store, |old| Horizon { retention, ..*old });
    lowered.now_or_never().unwrap().unwrap();
    delete(&mut cluster, "session");
    cluster.pass_following_at(LONG, &[0]);
    cluster.sweep();
    assert_eq!(cluster.usage().keys, 0);

    cluster.pass_following(Duration::from_secs(1));
    assert_eq!(cluster.read(1, "session"), None);
}

#[test]
fn a_node_that_follows_the_log_keeps_its_index() {
    let mut cluster = Cluster::with(2, usual());
    cluster.write(0, &[("k", "1")]);
    delete(&mut cluster, "other");
    cluster.pass_following(LONG);
    assert_eq!(cluster.read(1, "k"), some("1"));
    assert_eq!(cluster.status(1).garbage.heads, 0);
}

#[test]
fn a_longer_window_does_not_reopen_a_forgotten_id() {
    let brief = NodeConfig { lifetime_max: MINUTE / 2, retry_window: 5 * MINUTE, ..usual() };
    let mut cluster = Cluster::strangers(1, brief);
    let paid = cluster.write(0, &[("paid", "1")]).expect("a token");
    cluster.write(0, &[("paid", "2")]);
    cluster.pass_following(LONG);
    let id = paid.attempt.transaction_id();
    assert_eq!(cluster.store.outcome_now(&id), None);

    cluster.reconfigure(patient());
    cluster.restart(0);
    let answer = cluster.retry(0, &id);
    assert!(matches!(answer, ClientReply::Undecided { why: Refusal::TooOld(_), .. }), "{answer:?}");
}
