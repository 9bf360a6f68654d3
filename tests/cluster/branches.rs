//! Transactions whose functions run on several nodes, one after another and in parallel.

use std::time::Duration;

use aft_node::{ClientReply, Event, NodeConfig, PeerMessage, Refusal};

use super::harness::{Cluster, address, decided, some};

/// A key that was missing on A stays missing on B. Otherwise the transaction must not read the other keys of
/// a commit that wrote the key.
#[test]
fn missing_keys_migrate_with_the_transaction() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![None]));
    cluster.write(1, &[("k", "5"), ("l", "5")]);
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    // The writer of l knew no older version of l, so l reads as missing, too.
    assert_eq!(cluster.get(1, &txn, &["l"]), Ok(vec![None]));
}

/// A client polls for two keys, one after the other, while one commit writes both. The polling must end.
#[test]
fn polling_for_two_keys_ends() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![None]));
    assert_eq!(cluster.get(0, &txn, &["l"]), Ok(vec![None]));
    cluster.write(1, &[("k", "5"), ("l", "5")]);
    cluster.settle();
    assert_eq!(cluster.get(0, &txn, &["k", "l"]), Ok(vec![some("5"), some("5")]));
}

/// Two requests ask for k at the same time. The first answer says that k is missing. The second request is not
/// answered yet when T{k,l} commits. It was sent while k was missing, so it does not count as a new read of k.
#[test]
fn one_request_found_a_key_missing_while_another_still_reads_it() {
    let mut cluster = Cluster::with(2, NodeConfig { plain_keys: true, ..NodeConfig::default() });
    let txn = cluster.begin(0);
    cluster.holds_store = true;
    let first = cluster.send_get(0, &txn, &["k"]);
    let second = cluster.send_get(0, &txn, &["k"]);
    cluster.holds_store = false;
    let mut held = cluster.take_held();
    let last = held.pop().into_iter().collect();
    cluster.put_back(last);
    cluster.release();
    assert_eq!(cluster.values(second), Ok(vec![None]));
    cluster.write(1, &[("k", "5"), ("l", "5")]);
    cluster.pass(Duration::from_millis(500));
    cluster.put_back(held);
    cluster.release();
    assert_eq!(cluster.values(first), Ok(vec![None]));
    assert_eq!(cluster.get(0, &txn, &["l"]), Ok(vec![None]));
    assert_eq!(cluster.get(0, &txn, &["k", "l"]), Ok(vec![some("5"), some("5")]));
}

/// B commits the transaction without the branch on C. C learns of the commit before it learns that the transaction
/// has ended. C has not merged the writes of B, so it must not return them. The transaction has ended there.
#[test]
fn a_branch_that_was_left_out_does_not_read_the_commit() {
    let mut cluster = Cluster::new(3);
    cluster.network(|_, message| !matches!(message, PeerMessage::Finished(_)));
    let txn = cluster.begin(0);
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.go_on(2, &txn, 0).is_ok());
    assert!(cluster.put(1, &txn, "k", "b"));
    assert_eq!(cluster.commit(1, &txn), Some(true));
    cluster.settle();
    assert_eq!(cluster.get(2, &txn, &["k"]), Err(Refusal::AlreadyCommitted));
    assert_eq!(cluster.commit(2, &txn), Some(true));
}

/// The transaction reads m of T2{k,m} on A. No message about T2 has reached B. B must return T2's version of
/// k all the same.
#[test]
fn reads_bind_on_a_node_that_does_not_know_the_commit() {
    let mut cluster = Cluster::new(2);
    cluster.network(|_, message| !matches!(message, aft_node::PeerMessage::Commits(_)));
    cluster.write(1, &[("k", "1")]);
    cluster.pass(Duration::from_millis(1));
    cluster.write(0, &[("k", "2"), ("m", "2")]);
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["m"]), Ok(vec![some("2")]));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("2")]));
}

/// A writes, B reads that value, and A reads the value that B wrote.
#[test]
fn a_transaction_migrates_to_another_node_and_back() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "a"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("a")]));
    assert!(cluster.put(1, &txn, "k", "b"));
    assert!(cluster.put(1, &txn, "l", "b"));
    assert!(cluster.go_on(0, &txn, 1).is_ok());
    assert_eq!(cluster.get(0, &txn, &["k", "l"]), Ok(vec![some("b"), some("b")]));
    assert_eq!(cluster.commit(0, &txn), Some(true));
    cluster.settle();
    assert_eq!(cluster.read(1, "k"), some("b"));
}

/// Branches on B and C write the same key. Neither branch sees the other's value before the merge. After the
/// merge, the value of the node with the greater name counts, for reads and for the commit.
#[test]
fn of_two_equally_deep_writes_the_greater_node_name_wins() {
    let mut cluster = Cluster::new(4);
    let txn = cluster.begin(0);
    for branch in [1, 2] {
        assert!(cluster.go_on(branch, &txn, 0).is_ok());
        assert!(cluster.put(branch, &txn, "k", &branch.to_string()));
    }
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("1")]));
    for branch in [2, 1] {
        assert!(cluster.go_on(3, &txn, branch).is_ok());
    }
    assert_eq!(cluster.get(3, &txn, &["k"]), Ok(vec![some("2")]));
    assert_eq!(cluster.commit(3, &txn), Some(true));
    cluster.settle();
    assert_eq!(cluster.read(0, "k"), some("2"));
}

/// The transaction goes from A over C to B, and from A to D. All nodes except A write one key. B is the
/// deepest branch, so its value counts.
#[test]
fn of_two_branches_that_write_one_key_the_deeper_wins() {
    let mut cluster = Cluster::new(5);
    let txn = cluster.begin(0);
    for (node, from) in [(2, 0), (1, 2), (3, 0)] {
        assert!(cluster.go_on(node, &txn, from).is_ok());
        assert!(cluster.put(node, &txn, "k", &node.to_string()));
    }
    for branch in [1, 3] {
        assert!(cluster.go_on(4, &txn, branch).is_ok());
    }
    assert_eq!(cluster.get(4, &txn, &["k"]), Ok(vec![some("1")]));
    assert_eq!(cluster.commit(4, &txn), Some(true));
    cluster.settle();
    assert_eq!(cluster.read(0, "k"), some("1"));
}

/// A plain value that another program wrote has no version. The transaction reads the same value on the next
/// node, also if that program has overwritten it.
#[test]
fn a_plain_value_is_read_again_unchanged() {
    for changes in [false, true] {
        let config = NodeConfig { plain_keys: true, ..NodeConfig::default() };
        let mut cluster = Cluster::with(2, config);
        cluster.write_past("k", 5, "foreign");
        let txn = cluster.begin(0);
        assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![some("foreign")]));
        if changes {
            cluster.write_past("k", 6, "changed");
        }
        assert!(cluster.go_on(1, &txn, 0).is_ok());
        assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("foreign")]));
    }
}

/// Two branches read versions of two keys that do not fit together. The branches cannot be merged.
#[test]
fn branches_that_do_not_fit_together_are_not_merged() {
    let mut cluster = Cluster::new(3);
    cluster.write(0, &[("k", "1"), ("l", "1")]);
    cluster.settle();
    let txn = cluster.begin(0);
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.go_on(2, &txn, 0).is_ok());
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("1")]));
    cluster.write(0, &[("k", "2"), ("l", "2")]);
    cluster.settle();
    assert_eq!(cluster.get(2, &txn, &["l"]), Ok(vec![some("2")]));
    assert!(matches!(cluster.go_on(2, &txn, 1), Err(Refusal::Fractured(_))));
    assert_ne!(cluster.commit(2, &txn), Some(true));
}

/// The client writes on A after the transaction has gone on to B. A commit on B must not leave out this write
/// without an error.
#[test]
fn a_write_after_the_migration_is_not_lost_silently() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "early"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.put(0, &txn, "k", "late"));
    assert_eq!(cluster.commit(1, &txn), Some(false));
    cluster.settle();
    assert_eq!(cluster.read(0, "k"), None);
}

/// The same, but the transaction continues from A to B once more. Now B knows the write and commits it.
#[test]
fn a_write_after_the_migration_counts_when_it_is_merged() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.put(0, &txn, "k", "late"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("late")]));
    assert_eq!(cluster.commit(1, &txn), Some(true));
}

/// The client asks A for the commit of a transaction that has gone on to other nodes. The last node has all
/// writes, and it makes the commit.
#[test]
fn a_commit_on_an_earlier_node_includes_all_writes() {
    let mut cluster = Cluster::new(3);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "a"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.go_on(2, &txn, 1).is_ok());
    assert!(cluster.put(2, &txn, "l", "c"));
    assert_eq!(cluster.commit(0, &txn), Some(true));
    cluster.settle();
    assert_eq!((cluster.read(1, "k"), cluster.read(1, "l")), (some("a"), some("c")));
}

/// A commit that names further nodes merges their branches.
#[test]
fn a_commit_merges_the_named_branches() {
    let mut cluster = Cluster::new(3);
    let txn = cluster.begin(0);
    for branch in [1, 2] {
        assert!(cluster.go_on(branch, &txn, 0).is_ok());
        assert!(cluster.put(branch, &txn, &format!("k{branch}"), "v"));
    }
    assert_eq!(decided(&cluster.commit_naming(1, &txn, &[2])), Some(true));
    cluster.settle();
    assert_eq!((cluster.read(0, "k1"), cluster.read(0, "k2")), (some("v"), some("v")));
}

/// The transaction continues from A to B, and then A merges the branch on C. A commit on B that names A
/// includes C's branch, too.
#[test]
fn a_named_node_contributes_later_merges() {
    let mut cluster = Cluster::new(3);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "a"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.go_on(2, &txn, 0).is_ok());
    assert!(cluster.put(2, &txn, "k", "c"));
    assert!(cluster.go_on(0, &txn, 2).is_ok());
    assert_eq!(decided(&cluster.commit_naming(1, &txn, &[0])), Some(true));
    cluster.settle();
    assert_eq!(cluster.read(1, "k"), some("c"));
}

/// The reader has not merged the branch of the later write on A, so it must not see that write.
#[test]
fn a_reader_sees_no_write_of_a_branch_that_it_has_not_merged() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "early"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.put(0, &txn, "k", "late"));
    assert_ne!(cluster.get(1, &txn, &["k"]), Ok(vec![some("late")]));
}

/// Every message arrives twice.
#[test]
fn messages_that_come_twice_change_nothing() {
    let mut cluster = Cluster::new(3);
    cluster.doubles = true;
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "a"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.put(1, &txn, "l", "b"));
    assert!(cluster.go_on(2, &txn, 1).is_ok());
    assert_eq!(cluster.get(2, &txn, &["k", "l"]), Ok(vec![some("a"), some("b")]));
    let answer = cluster.commit_naming(0, &txn, &[]);
    assert!(matches!(answer, ClientReply::Decided { committed: true, .. }), "{answer:?}");
    cluster.settle();
    assert_eq!(cluster.read(0, "l"), some("b"));
}

/// A asks C for its view, and then for its values before C has answered. The answer with the view arrives
/// while A gathers the values. C's writes are no longer gathered, so they must not replace the writes of A
/// and B. The transaction is aborted and not torn.
#[test]
fn a_view_that_comes_while_values_are_gathered_does_not_tear_the_commit() {
    let mut cluster = Cluster::new(3);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "0"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.put(1, &txn, "l", "1"));
    assert!(cluster.go_on(2, &txn, 1).is_ok());
    assert!(cluster.put(2, &txn, "k", "2"));
    assert!(cluster.go_on(0, &txn, 1).is_ok());
    let (mut views_lost, mut values_lost) = (1, 3);
    cluster.network(move |_, message| {
        let left = match message {
            PeerMessage::MigrationRequest(_) => &mut views_lost,
            PeerMessage::GatherRequest(_) => &mut values_lost,
            _ => return true,
        };
        let is_lost = *left > 0;
        *left -= u32::from(is_lost);
        !is_lost
    });
    let (of, upstream) = (txn.clone(), address(2));
    let going_on =
        cluster.send_request(0, |request_id| Event::Continue { request_id, txn: of, upstream });
    assert_eq!(cluster.commit(0, &txn), Some(false));
    assert!(matches!(cluster.answer(going_on), ClientReply::Refused(_)));
    cluster.settle();
    for node in 0..3 {
        assert_eq!((cluster.read(node, "k"), cluster.read(node, "l")), (None, None));
    }
}

/// A transaction goes to B, returns, goes to B again and on to C, which writes. The client asks the first
/// node for the commit.
#[test]
fn a_commit_is_whole_after_many_migrations_back() {
    let mut cluster = Cluster::new(3);
    for round in 0..20 {
        let value = round.to_string();
        let txn = cluster.begin(0);
        assert!(cluster.put(0, &txn, "k", &value));
        for (node, from) in [(1, 0), (0, 1), (1, 0), (2, 1)] {
            assert_eq!(cluster.go_on(node, &txn, from), Ok(()));
        }
        assert!(cluster.put(2, &txn, "l", &value));
        assert_eq!(cluster.commit(0, &txn), Some(true));
        cluster.settle();
        assert_eq!((cluster.read(1, "k"), cluster.read(1, "l")), (some(&value), some(&value)));
    }
}
