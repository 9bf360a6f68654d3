//! A reader that must not see the first commits of a key gets what the key held before, and never a guess.

use std::sync::Arc;
use std::time::Duration;

use aft_core::{AttemptId, Commit, Timestamp, Version, WrittenKey};
use aft_node::{NodeConfig, PeerMessage, Refusal};
use aft_storage::CommitBatch;

use super::harness::{Cluster, key, some};

fn without_gossip() -> Cluster {
    let mut cluster = Cluster::with(2, NodeConfig { plain_keys: true, ..NodeConfig::default() });
    cluster.network(|_, message| !matches!(message, PeerMessage::Commits(_)));
    cluster
}

fn scan_log(cluster: &mut Cluster, number: usize) {
    let found = cluster.begin_reading(number);
    cluster.end_reading(number, found);
}

/// The second node knows only the commit that does not fit.
#[test]
fn a_get_finds_the_version_that_fits_in_the_log() {
    let mut cluster = without_gossip();
    let txn = cluster.begin(1);
    assert_eq!(cluster.get(1, &txn, &["x"]), Ok(vec![None]));
    cluster.write(0, &[("y", "alone")]);
    let token = cluster.write(0, &[("x", "pair"), ("y", "pair")]).expect("a token");
    cluster.begin_after(1, vec![token]).expect("the second commit is readable");
    let request = cluster.send_get(1, &txn, &["y"]);
    scan_log(&mut cluster, 1);
    assert_eq!(cluster.values(request), Ok(vec![some("alone")]));
}

#[test]
fn a_function_is_read_after_a_scan_that_began_later_than_the_get() {
    let mut cluster = without_gossip();
    let early = cluster.begin_reading(1);
    cluster.pass(Duration::from_millis(1));
    cluster.write(0, &[("funcs:f", "code")]);
    let txn = cluster.begin(1);
    let request = cluster.send_get(1, &txn, &["funcs:f"]);
    cluster.end_reading(1, early);
    scan_log(&mut cluster, 1);
    assert_eq!(cluster.values(request), Ok(vec![some("code")]));
}

#[test]
fn a_scan_that_does_not_come_fails_the_get_and_not_its_transaction() {
    let mut cluster = without_gossip();
    let txn = cluster.begin(1);
    assert!(matches!(cluster.get(1, &txn, &["funcs:f"]), Err(Refusal::Deadline(_))));
    assert_eq!(cluster.get(1, &txn, &["x"]), Ok(vec![None]));
}

/// During a rolling upgrade, the commit may come from a sidecar that makes no copies.
#[test]
fn the_lack_of_a_copy_counts_only_if_the_writer_makes_copies() {
    for copies_foreign in [true, false] {
        let mut cluster = without_gossip();
        let txn = cluster.begin(1);
        assert_eq!(cluster.get(1, &txn, &["x"]), Ok(vec![None]));
        let writer = AttemptId::parse("writer.1").expect("an id");
        let version = Version { timestamp: Timestamp(cluster.wall_ns()), writer };
        let keys = ["x", "y"].map(|name| WrittenKey::new(key(name), true));
        let mut commit = Commit::new(version.clone(), keys.into(), "10.0.0.1".into());
        commit.copies_foreign = copies_foreign;
        let values = vec!["new".into(); 2];
        let batch =
            CommitBatch { commit: Arc::new(commit), values, fast_ballot: true, guards: None };
        cluster.store.commit_now(batch).expect("a commit");
        // Like Anna, the store then says that the publication may have hidden a value, and has no copy of one.
        cluster.write_past("y", 1, "direct");
        cluster.store.publish_now(&key("y"), &version, &"new".into());
        cluster.store.forget_overwritten();
        let expected = if copies_foreign {
            Ok(vec![None])
        } else {
            Err(Refusal::NoConsistentVersion(key("y")))
        };
        assert_eq!(cluster.get(1, &txn, &["y"]), expected);
    }
}
