//! Nodes that know too little: messages about commits have not arrived, or the nodes have evicted keys.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use aft_node::{NodeConfig, PeerMessage, Refusal};

use super::harness::{Cluster, address, key, some};

const SOON: Duration = Duration::from_secs(8);

fn collecting() -> NodeConfig {
    NodeConfig { collects: true, ..NodeConfig::default() }
}

/// No message from C reaches B, and C supersedes the version that B reads. The version stays until B has
/// found the newer one in the log.
#[test]
fn the_only_version_that_a_node_knows_is_not_deleted() {
    let mut cluster = Cluster::with(3, collecting());
    cluster.write(0, &[("k", "one")]);
    cluster.settle();
    cluster
        .network(|to, message| !(*to == *address(1) && matches!(message, PeerMessage::Commits(_))));
    cluster.write(2, &[("k", "two")]);
    cluster.pass_following_at(SOON, &[0, 2]);
    assert_eq!(cluster.usage().superseded, 1);
    for value in ["one", "two"] {
        let txn = cluster.begin(1);
        assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some(value)]));
        assert_eq!(cluster.commit(1, &txn), Some(true));
        cluster.pass_following(SOON);
    }
    assert_eq!(cluster.usage().superseded, 0);
}

/// A transaction begins on A, which knows T2{k,m}. It reads m of T1 on B, which does not know T2. On C, which
/// knows T2, it needs k of T1. B keeps that version until the transaction has ended.
#[test]
fn older_versions_stay_for_a_transaction_that_read_on_a_stale_node() {
    let mut cluster = Cluster::with(3, collecting());
    cluster.write(0, &[("k", "one"), ("m", "one")]);
    cluster.settle();
    cluster
        .network(|to, message| !(*to == *address(1) && matches!(message, PeerMessage::Commits(_))));
    cluster.write(0, &[("k", "two"), ("m", "two")]);
    cluster.pass_following_at(Duration::from_secs(2), &[0, 2]);
    let txn = cluster.begin(0);
    assert_eq!(cluster.go_on(1, &txn, 0), Ok(()));
    assert_eq!(cluster.get(1, &txn, &["m"]), Ok(vec![some("one")]));
    assert_eq!(cluster.go_on(2, &txn, 1), Ok(()));
    cluster.pass_following(SOON);
    assert_eq!(cluster.get(2, &txn, &["k"]), Ok(vec![some("one")]));
    assert_eq!(cluster.commit(2, &txn), Some(true));
    cluster.pass_following(SOON);
    cluster.pass_following(SOON);
    assert_eq!(cluster.usage().superseded, 0);
}

/// No message about the first version of k reached B. B knows the second version, which does not fit the
/// transaction's missing key l. B must not conclude that k does not exist.
#[test]
fn a_key_whose_older_version_did_not_arrive_is_not_missing() {
    let mut cluster = Cluster::new(2);
    cluster.network(|_, message| !matches!(message, PeerMessage::Commits(_)));
    cluster.write(0, &[("k", "one")]);
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["l"]), Ok(vec![None]));
    let token = cluster.write(0, &[("k", "two"), ("l", "two")]).expect("a token");
    cluster.begin_after(1, vec![token]).expect("B knows the second");
    assert_eq!(cluster.go_on(1, &txn, 0), Ok(()));
    assert!(matches!(cluster.get(1, &txn, &["k"]), Err(Refusal::NoConsistentVersion(_))));
}

/// B knows version 9 of k and evicts k, because no client reads k. Then an announcement of version 3 arrives.
#[test]
fn late_word_of_an_old_version_does_not_hide_a_newer_one_that_was_forgotten() {
    let config = NodeConfig { index_keys_max: 1, ..collecting() };
    let mut cluster = Cluster::with(2, config);
    let comes = Rc::new(Cell::new(false));
    let arrives = comes.clone();
    cluster.network(move |to, message| match message {
        // The announcement of A's first commit.
        PeerMessage::Commits(batch) if *to == *address(1) => arrives.get() || batch.first > 1,
        PeerMessage::ResendRequest(_) => arrives.get(),
        _ => true,
    });
    cluster.write(0, &[("k", "3")]);
    cluster.settle();
    for (name, value) in [("k", "9"), ("x", "1"), ("y", "1"), ("z", "1")] {
        let token = cluster.write(0, &[(name, value)]).expect("a token");
        cluster.settle();
        // B evicts only keys whose commits the store has confirmed.
        assert_eq!(cluster.commit(1, &token.attempt), Some(true));
    }
    cluster.settle();
    assert!(cluster.status(1).garbage.evicted > 0, "{:?}", cluster.status(1));
    comes.set(true);
    cluster.settle();
    assert_eq!(cluster.read(1, "k"), some("9"));
}

/// B was cut off for so long that A did not wait for B. The version that B knows is deleted. B reports this,
/// and the next transaction reads the latest version.
#[test]
fn a_node_whose_known_version_was_deleted_finds_the_latest() {
    let config = NodeConfig { cache_bytes_max: 1, ..collecting() };
    let mut cluster = Cluster::with(2, config);
    cluster.write(0, &[("k", "one"), ("l", "one")]);
    cluster.settle();
    cluster.network(|_, _| false);
    cluster.write(0, &[("k", "two"), ("l", "two")]);
    cluster.pass_following_at(Duration::from_secs(150), &[0]);
    assert_eq!(cluster.usage().superseded, 0);
    let txn = cluster.begin(1);
    assert_eq!(cluster.get(1, &txn, &["k"]), Err(Refusal::Collected(key("k"))));
    assert_eq!(cluster.read(1, "k"), some("two"));
}

/// A node did not receive the second commit, and the commit's log entry is unreadable. No key of that commit
/// may read as an older value.
#[test]
fn what_a_damaged_entry_of_the_log_wrote_is_looked_up() {
    let mut cluster = Cluster::with(2, collecting());
    cluster.write(0, &[("k", "one")]);
    cluster.settle();
    cluster.network(|_, _| false);
    cluster.write(0, &[("k", "two"), ("l", "two")]);
    assert_eq!(cluster.read(1, "k"), some("one"), "the second commit did not arrive");
    cluster.damage_log(1);
    assert_eq!((cluster.read(1, "k"), cluster.read(1, "l")), (some("two"), some("two")));
    assert_eq!(cluster.read(1, "m"), None);
}

/// Such a node looks no keys up. Only the store can tell that a lost commit has superseded a cached value.
#[test]
fn a_node_that_collects_nothing_fetches_its_values_again_after_a_damaged_entry() {
    let mut cluster = Cluster::with(1, NodeConfig { collects: false, ..NodeConfig::default() });
    cluster.write(0, &[("k", "one")]);
    cluster.settle();
    let is_cached = |cluster: &mut Cluster| {
        let txn = cluster.begin(0);
        cluster.holds_store = true;
        let request = cluster.send_get(0, &txn, &["k"]);
        let is_answered = cluster.is_answered(request);
        cluster.holds_store = false;
        cluster.release();
        assert_eq!(cluster.values(request), Ok(vec![some("one")]));
        is_answered
    };
    assert!(is_cached(&mut cluster));
    cluster.damage_log(0);
    assert!(!is_cached(&mut cluster));
}

/// A store loses its most recent changes. The remaining versions can be read at once, even on nodes that know
/// the lost version.
#[test]
fn a_version_that_the_store_has_lost_gives_way_to_the_one_before() {
    let config = NodeConfig { collects: true, cache_bytes_max: 0, ..NodeConfig::default() };
    let mut cluster = Cluster::with(2, config);
    cluster.write(0, &[("k", "old")]);
    cluster.settle();
    // A transaction still reads the older version, so that version stays.
    let reader = cluster.begin(1);
    assert_eq!(cluster.get(1, &reader, &["k"]), Ok(vec![some("old")]));
    let lost = cluster.write(0, &[("k", "lost")]).expect("a token");
    cluster.settle();
    cluster.lose(&lost);
    for node in [0, 1] {
        let first = cluster.begin(node);
        let read = cluster.get(node, &first, &["k"]);
        assert!(read.is_err() || read == Ok(vec![some("old")]), "{read:?}");
        assert_eq!(cluster.read(node, "k"), some("old"), "node {node}");
    }
    cluster.write(1, &[("k", "new")]);
    cluster.settle();
    assert_eq!(cluster.read(0, "k"), some("new"));
}

/// Several commits with several keys each are lost at once. A read of all keys finds the remaining versions.
#[test]
fn lost_commits_of_several_keys_give_way_together() {
    let config = NodeConfig { collects: true, cache_bytes_max: 0, ..NodeConfig::default() };
    let mut cluster = Cluster::with(2, config);
    cluster.write(0, &[("k", "old"), ("l", "old"), ("m", "old")]);
    cluster.settle();
    // A transaction still reads the older versions, so they stay.
    let reader = cluster.begin(1);
    assert!(cluster.get(1, &reader, &["k"]).is_ok());
    let lost = [[("k", "lost"), ("l", "lost")], [("l", "lost too"), ("m", "lost too")]];
    let lost = lost.map(|writes| cluster.write(0, &writes).expect("a token"));
    cluster.settle();
    lost.iter().for_each(|token| cluster.lose(token));
    for node in [0, 1] {
        let mut reads = (0..3).map(|_| {
            let txn = cluster.begin(node);
            cluster.get(node, &txn, &["k", "l", "m"])
        });
        let read = reads.find(Result::is_ok);
        assert_eq!(read, Some(Ok(vec![some("old"); 3])), "node {node}");
    }
}

/// An operator has deleted the only version of a key, so no node learns of a failover. The key can be read and written again.
#[test]
fn a_key_of_which_everything_is_lost_is_missing() {
    let config = NodeConfig { collects: true, cache_bytes_max: 0, ..NodeConfig::default() };
    let mut cluster = Cluster::with(2, config);
    let lost = cluster.write(0, &[("k", "lost")]).expect("a token");
    // The other node finds the commit in the log.
    cluster.pass_following(SOON);
    cluster.lose(&lost);
    for node in [0, 1] {
        let txn = cluster.begin(node);
        assert_eq!(cluster.get(node, &txn, &["k"]), Err(Refusal::Collected(key("k"))));
        assert_eq!(cluster.read(node, "k"), None, "node {node}");
    }
    cluster.write(0, &[("k", "new")]);
    cluster.settle();
    assert_eq!((cluster.read(0, "k"), cluster.read(1, "k")), (some("new"), some("new")));
}

/// Two commits are lost. The newer one has superseded the older one at k, so the older one is known only at
/// l. The transaction first reads the remaining version of k, and the lost version of l does not fit it.
#[test]
fn a_lost_version_that_fits_nothing_gives_way_if_it_is_known_at_one_key_only() {
    let config = NodeConfig { collects: true, cache_bytes_max: 0, ..NodeConfig::default() };
    let mut cluster = Cluster::with(1, config);
    cluster.write(0, &[("k", "old"), ("l", "old")]);
    cluster.fail_over_after(|cluster| {
        cluster.write(0, &[("k", "lost"), ("l", "lost")]);
        cluster.write(0, &[("k", "lost too")]);
        cluster.pass_following(SOON);
        assert_eq!(cluster.usage().superseded, 0, "the older versions have left the version index");
    });
    cluster.pass_following(Duration::from_secs(1));
    let mut reads = (0..4).map(|_| {
        let txn = cluster.begin(0);
        let k = cluster.get(0, &txn, &["k"])?;
        Ok([k, cluster.get(0, &txn, &["l"])?].concat())
    });
    assert_eq!(reads.find(Result::is_ok), Some(Ok::<_, Refusal>(vec![some("old"); 2])));
}

/// B asks the store for the latest version of k, and learns that there is nothing between this version and
/// the one that B knew. Then the latest version is lost.
#[test]
fn a_lost_version_that_the_store_has_told_does_not_hide_the_one_before() {
    let config = NodeConfig { collects: true, cache_bytes_max: 0, ..NodeConfig::default() };
    let mut cluster = Cluster::with(2, config);
    cluster.write(0, &[("k", "one")]);
    cluster.settle();
    cluster.network(|_, _| false);
    cluster.write(0, &[("k", "two")]);
    cluster.pass_following_at(Duration::from_secs(150), &[0]);
    // A transaction still reads the second version, so that version stays.
    let reader = cluster.begin(0);
    assert_eq!(cluster.get(0, &reader, &["k"]), Ok(vec![some("two")]));
    let lost = cluster.write(0, &[("k", "three")]).expect("a token");
    let txn = cluster.begin(1);
    assert_eq!(cluster.get(1, &txn, &["k"]), Err(Refusal::Collected(key("k"))));
    assert_eq!(cluster.read(1, "k"), some("three"), "B has asked the store");
    cluster.lose(&lost);
    let mut reads = (0..3).map(|_| {
        let txn = cluster.begin(1);
        cluster.get(1, &txn, &["k"])
    });
    assert_eq!(reads.find(Result::is_ok), Some(Ok(vec![some("two")])));
}
