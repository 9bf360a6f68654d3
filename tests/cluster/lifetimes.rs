//! Keys that are deleted, or that lose their value at a given time.

use std::time::Duration;

use aft_core::Timestamp;
use aft_node::{Lifetime, NewValue, NodeConfig};
use aft_storage::Share;
use aft_storage::horizon::Horizon;
use bytes::Bytes;

use super::harness::{Cluster, some};

const HOUR: Duration = Duration::from_secs(3_600);

fn lasting(time: Duration) -> NewValue {
    NewValue { value: Bytes::from_static(b"session"), lifetime: Lifetime::For(time) }
}

/// Commits one write.
fn commit(cluster: &mut Cluster, number: usize, name: &str, value: NewValue) {
    let txn = cluster.begin(number);
    assert!(cluster.put_new(number, &txn, name, value));
    assert_eq!(cluster.commit(number, &txn), Some(true));
}

#[test]
fn a_deleted_key_is_missing_everywhere_and_can_return() {
    let mut cluster = Cluster::new(2);
    cluster.write(0, &[("k", "a")]);
    commit(&mut cluster, 1, "k", NewValue::DELETION);
    cluster.settle();
    assert_eq!([0, 1].map(|number| cluster.read(number, "k")), [None, None]);
    cluster.write(0, &[("k", "b")]);
    cluster.settle();
    assert_eq!([0, 1].map(|number| cluster.read(number, "k")), [some("b"), some("b")]);
}

#[test]
fn a_deletion_takes_effect_with_the_other_writes_of_its_transaction() {
    let mut cluster = Cluster::new(1);
    cluster.write(0, &[("from", "x"), ("to", "")]);
    let reader = cluster.begin(0);
    assert_eq!(cluster.get(0, &reader, &["to"]).expect("a value"), [some("")]);
    let mover = cluster.begin(0);
    cluster.put_new(0, &mover, "from", NewValue::DELETION);
    cluster.put(0, &mover, "to", "x");
    assert_eq!(cluster.get(0, &mover, &["from", "to"]).expect("values"), [None, some("x")]);
    assert_eq!(cluster.commit(0, &mover), Some(true));
    assert_eq!(cluster.get(0, &reader, &["from"]).expect("a value"), [some("x")]);
    let later = cluster.begin(0);
    assert_eq!(cluster.get(0, &later, &["from", "to"]).expect("values"), [None, some("x")]);
}

#[test]
fn a_value_expires_after_its_lifetime_on_every_node() {
    let mut cluster = Cluster::new(2);
    commit(&mut cluster, 0, "session", lasting(HOUR));
    cluster.settle();
    assert_eq!(cluster.read(1, "session"), some("session"));
    cluster.pass_following(HOUR);
    assert_eq!([0, 1].map(|number| cluster.read(number, "session")), [None, None]);
}

#[test]
fn a_running_transaction_keeps_a_value_that_expires_meanwhile() {
    let mut cluster = Cluster::new(2);
    commit(&mut cluster, 0, "session", lasting(Duration::from_secs(20)));
    cluster.settle();
    let txn = cluster.begin(0);
    for _ in 0..3 {
        assert_eq!(cluster.get(0, &txn, &["session"]).expect("a value"), [some("session")]);
        cluster.pass(Duration::from_secs(8));
    }
    assert_eq!(cluster.read(0, "session"), None);
    cluster.go_on(1, &txn, 0).expect("a migration");
    assert_eq!(cluster.get(1, &txn, &["session"]).expect("a value"), [some("session")]);
}

/// The store forgets a deletion before it has deleted the older value, if the node tells it so.
#[test]
fn a_clock_that_was_set_back_brings_no_deleted_value_back() {
    let config = NodeConfig::default();
    let now = 1_790_000_000_000_000_000;
    let sweep = config.sweep(now, Some(now), Timestamp(now * 2), Share::ALL, &Horizon::default());
    assert!(sweep.ended_before <= sweep.superseded_before);
}

#[test]
fn a_deleted_key_leaves_the_store() {
    let mut cluster = Cluster::with(2, NodeConfig { collects: true, ..NodeConfig::default() });
    cluster.write(0, &[("k", "a")]);
    cluster.write(0, &[("l", "a")]);
    cluster.pass_following(HOUR);
    let before = cluster.usage();
    commit(&mut cluster, 0, "k", NewValue::DELETION);
    cluster.pass_following(3 * HOUR);
    assert_eq!(cluster.read(0, "k"), None);
    let after = cluster.usage();
    assert_eq!((after.keys, after.versions), (before.keys - 1, before.versions - 1));
}
