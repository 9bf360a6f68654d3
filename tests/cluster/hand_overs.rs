//! What a hand-over between two nodes costs in messages.

use std::cell::RefCell;
use std::rc::Rc;

use aft_node::{NodeConfig, PeerMessage};

use super::harness::{Cluster, some};

/// Records the questions about transactions, and the size of each view in keys. Gossip arrives only if `gossips`.
fn record(cluster: &mut Cluster, gossips: bool) -> Rc<RefCell<Vec<String>>> {
    let record = Rc::new(RefCell::new(Vec::new()));
    let sent = record.clone();
    cluster.network(move |_, message| {
        sent.borrow_mut().extend(match message {
            PeerMessage::MigrationReply(reply) => {
                let reads = &reply.view.as_ref().expect("a view").reads;
                let commits = reads.iter().filter_map(|(_, pinned)| pinned.commit());
                Some(format!("view of {}", commits.map(|commit| commit.keys.len()).sum::<usize>()))
            }
            PeerMessage::BufferedReadRequest(_) => Some("read".to_owned()),
            PeerMessage::GatherRequest(_) => Some("gather".to_owned()),
            _ => None,
        });
        gossips || !matches!(message, PeerMessage::Commits(_))
    });
    record
}

#[test]
fn small_values_travel_with_the_view_and_large_ones_are_asked_for() {
    let mut cluster =
        Cluster::with(3, NodeConfig { carried_bytes_max: 20, ..NodeConfig::default() });
    let (record, txn, large) = (record(&mut cluster, true), cluster.begin(0), "v".repeat(20));
    assert!(cluster.put(0, &txn, "small", "1") && cluster.put(0, &txn, "large", &large));
    for node in [1, 2] {
        assert_eq!(cluster.go_on(node, &txn, node - 1), Ok(()));
        assert_eq!(cluster.get(node, &txn, &["small"]), Ok(vec![some("1")]));
    }
    assert_eq!(record.take(), ["view of 0", "view of 0"]);
    assert_eq!(cluster.get(2, &txn, &["large"]), Ok(vec![some(&large)]));
    assert_eq!(record.take(), ["read"]);
    assert_eq!(cluster.commit(2, &txn), Some(true));
}

#[test]
fn a_copy_does_not_hide_a_later_write() {
    let mut cluster =
        Cluster::with(2, NodeConfig { carried_bytes_max: 20, ..NodeConfig::default() });
    let (txn, large) = (cluster.begin(0), "v".repeat(20));
    assert!(cluster.put(0, &txn, "k", "first"));
    assert_eq!(cluster.go_on(1, &txn, 0), Ok(()));
    assert_eq!(cluster.go_on(0, &txn, 1), Ok(()));
    assert!(cluster.put(0, &txn, "k", &large));
    assert_eq!(cluster.go_on(1, &txn, 0), Ok(()));
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some(&large)]));
}

#[test]
fn a_large_commit_travels_only_to_a_node_that_does_not_know_it() {
    for (gossips, views) in [(true, &["view of 0"][..]), (false, &["view of 0", "view of 100"])] {
        let mut cluster = Cluster::new(2);
        let record = record(&mut cluster, gossips);
        let names: Vec<_> = (0..100).map(|number| format!("k{number}")).collect();
        let pairs: Vec<_> = names.iter().map(|name| (name.as_str(), "v")).collect();
        assert!(cluster.write(0, &pairs).is_some());
        cluster.settle();
        let txn = cluster.begin(0);
        assert_eq!(cluster.get(0, &txn, &["k1"]), Ok(vec![some("v")]));
        assert_eq!(cluster.go_on(1, &txn, 0), Ok(()));
        assert_eq!(cluster.get(1, &txn, &["k2"]), Ok(vec![some("v")]), "the commit still binds");
        assert_eq!(record.take(), views);
    }
}
