//! Nodes that die, and answers that are lost, in the middle of a transaction over several nodes.

use std::time::Duration;

use aft_node::{ClientReply, Event, NodeConfig, PeerMessage, Refusal};

use super::harness::{Cluster, address, decided, some};

/// A transaction that has written on A and on B.
fn handed_on() -> (Cluster, aft_core::AttemptId) {
    let mut cluster = Cluster::without_copies(3);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "a"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.put(1, &txn, "l", "b"));
    (cluster, txn)
}

fn seen(cluster: &mut Cluster) -> (Option<String>, Option<String>) {
    cluster.settle();
    (cluster.read(2, "k"), cluster.read(2, "l"))
}

#[test]
fn the_upstream_dies_before_the_continue() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "a"));
    cluster.kill(0);
    assert!(cluster.go_on(1, &txn, 0).is_err());
    cluster.restart(0);
    assert!(cluster.go_on(1, &txn, 0).is_err());
    assert_eq!(cluster.commit(1, &txn), Some(false), "the attempt is lost");
}

/// The writes of the dead node cannot be read. The transaction must not read older values instead.
#[test]
fn the_upstream_dies_between_the_continue_and_the_read() {
    for comes_back in [false, true] {
        let (mut cluster, txn) = handed_on();
        cluster.kill(0);
        if comes_back {
            cluster.restart(0);
        }
        assert!(cluster.get(1, &txn, &["k"]).is_err());
        assert_eq!(cluster.commit(1, &txn), Some(false));
    }
}

#[test]
fn the_upstream_dies_with_its_writes_before_it_is_asked_for_them() {
    for comes_back in [false, true] {
        let (mut cluster, txn) = handed_on();
        cluster.kill(0);
        if comes_back {
            cluster.restart(0);
        }
        assert_eq!(cluster.commit(1, &txn), Some(false));
        assert_eq!(seen(&mut cluster), (None, None));
    }
}

/// The death of a node without writes loses nothing.
#[test]
fn the_upstream_dies_without_writes() {
    let mut cluster = Cluster::new(3);
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![None]));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.put(1, &txn, "l", "b"));
    cluster.kill(0);
    assert_eq!(cluster.commit(1, &txn), Some(true));
    assert_eq!(seen(&mut cluster), (None, some("b")));
}

/// The dead node has already sent its writes to the coordinator.
#[test]
fn the_upstream_dies_after_it_was_asked_for_its_writes() {
    let (mut cluster, txn) = handed_on();
    cluster.holds_store = true;
    let commit = cluster.send_request(1, Cluster::commit_event(&txn, &[]));
    cluster.kill(0);
    cluster.holds_store = false;
    cluster.release();
    assert_eq!(decided(&cluster.answer(commit)), Some(true));
    assert_eq!(seen(&mut cluster), (some("a"), some("b")));
}

/// The answer with the writes is lost three times, and the coordinator asks again.
#[test]
fn the_answer_with_the_writes_is_lost() {
    let (mut cluster, txn) = handed_on();
    let mut lost = 0;
    cluster.network(move |_, message| {
        lost += u32::from(matches!(message, PeerMessage::GatherReply(_)));
        lost > 3 || !matches!(message, PeerMessage::GatherReply(_))
    });
    assert_eq!(cluster.commit(1, &txn), Some(true));
    assert_eq!(seen(&mut cluster), (some("a"), some("b")));
}

#[test]
fn the_coordinator_dies_before_the_record() {
    let (mut cluster, txn) = handed_on();
    cluster.holds_store = true;
    cluster.send_request(1, Cluster::commit_event(&txn, &[]));
    cluster.take_held();
    cluster.kill(1);
    cluster.holds_store = false;
    assert_ne!(cluster.commit(0, &txn), Some(true));
    cluster.restart(1);
    assert_eq!(cluster.commit(1, &txn), Some(false), "the attempt is lost");
    assert_eq!(seen(&mut cluster), (None, None));
}

/// The commit record is stored, and the client got no answer. Every node finds the outcome when a client asks.
#[test]
fn the_coordinator_dies_after_the_record() {
    let (mut cluster, txn) = handed_on();
    cluster.holds_store = true;
    cluster.send_request(1, Cluster::commit_event(&txn, &[]));
    cluster.kill(1);
    cluster.holds_store = false;
    cluster.release();
    cluster.restart(1);
    for node in [2, 1, 0] {
        assert_eq!(cluster.commit(node, &txn), Some(true), "node {node}");
    }
    assert_eq!(seen(&mut cluster), (some("a"), some("b")));
}

/// A node of the transaction restarts without memory of it, and is asked to commit with the other node named.
/// The writes of the restarted node are lost, so nothing may be committed.
#[test]
fn a_node_that_lost_its_part_does_not_commit_the_rest() {
    let (mut cluster, txn) = handed_on();
    cluster.kill(1);
    cluster.restart(1);
    let answer = cluster.commit_naming(1, &txn, &[0]);
    assert_eq!(decided(&answer), Some(false), "the attempt is lost");
    assert_eq!(seen(&mut cluster), (None, None));
}

/// No node receives the announcement of a commit. A client that asks gets the outcome all the same.
#[test]
fn an_unannounced_commit_is_found_when_a_client_asks() {
    let (mut cluster, txn) = handed_on();
    cluster.network(|_, message| {
        !matches!(message, PeerMessage::Finished(_) | PeerMessage::Commits(_))
    });
    assert_eq!(cluster.commit(1, &txn), Some(true));
    assert_eq!(cluster.commit(0, &txn), Some(true));
    assert_eq!(cluster.commit(2, &txn), Some(true));
    assert_eq!(cluster.read(2, "k"), some("a"));
}

/// The nodes cannot reach the coordinator. The client gets an answer in time: the final outcome, or that the outcome
/// is unknown.
#[test]
fn a_commit_that_cannot_be_forwarded_is_answered() {
    let (mut cluster, txn) = handed_on();
    cluster.network(|to, _| *to != *address(1));
    let told = cluster.commit(0, &txn);
    assert_ne!(told, Some(true));
    cluster.network(|_, _| true);
    let later = cluster.commit(1, &txn);
    assert!(told.is_none() || later == told, "{told:?}, then {later:?}");
}

/// B writes and restarts. Then the transaction continues from C to B. Neither C nor A knows that the
/// transaction was on B before, because it came there over D. No node can tell what is lost, so B refuses
/// every transaction that is older than B's incarnation.
#[test]
fn a_node_does_not_go_on_with_what_is_older_than_itself() {
    let mut cluster = Cluster::new(4);
    let txn = cluster.begin(0);
    assert!(cluster.go_on(3, &txn, 0).is_ok());
    assert!(cluster.go_on(1, &txn, 3).is_ok());
    assert!(cluster.put(1, &txn, "k", "lost"));
    cluster.kill(1);
    cluster.restart(1);
    assert!(cluster.go_on(2, &txn, 0).is_ok());
    assert!(cluster.put(2, &txn, "l", "c"));
    assert!(matches!(cluster.go_on(1, &txn, 2), Err(Refusal::Restarted(_))));
    assert_ne!(cluster.commit(1, &txn), Some(true));
    cluster.settle();
    assert_eq!((cluster.read(0, "k"), cluster.read(0, "l")), (None, None));
    let later = cluster.begin(0);
    assert!(cluster.go_on(1, &later, 0).is_ok());
    assert!(cluster.put(1, &later, "k", "kept"));
    assert_eq!(cluster.commit(1, &later), Some(true));
}

/// While the machine slept, the outcome of the transaction may have been settled and forgotten.
#[test]
fn a_transaction_from_before_a_long_sleep_is_not_committed() {
    let mut cluster = Cluster::new(1);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "old"));
    cluster.sleep(NodeConfig::default().lifetime_max);
    assert_ne!(cluster.commit(0, &txn), Some(true));
    assert_eq!(cluster.read(0, "k"), None);
}

/// B aborts its part, no other node learns of this, and B forgets the attempt. B must not begin the part again.
#[test]
fn a_node_does_not_go_on_with_what_it_may_have_forgotten() {
    let mut cluster =
        Cluster::with(3, NodeConfig { attempt_tombstones_max: 1, ..NodeConfig::default() });
    cluster.network(|_, message| !matches!(message, PeerMessage::Finished(_)));
    let txn = cluster.begin(0);
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.put(1, &txn, "k", "given up"));
    let idle = NodeConfig::default().idle_max;
    cluster.pass(idle + Duration::from_secs(1));
    assert!(!cluster.put(1, &txn, "k", "late"));
    for _ in 0..2 {
        let other = cluster.begin(0);
        assert!(cluster.go_on(1, &other, 0).is_ok());
        assert_ne!(cluster.abort(1, &other), Some(true));
    }
    assert!(cluster.go_on(2, &txn, 0).is_ok());
    assert!(cluster.put(2, &txn, "l", "c"));
    assert!(cluster.go_on(1, &txn, 2).is_err());
    assert_ne!(cluster.commit(1, &txn), Some(true));
    cluster.settle();
    assert_eq!((cluster.read(0, "k"), cluster.read(0, "l")), (None, None));
}

/// A client aborts a transaction over two nodes, while the store confirms nothing for longer than outcomes
/// are kept. Settling the id later could contradict a forgotten outcome, so each node drops its part.
#[test]
fn an_attempt_that_cannot_be_settled_is_let_go_when_outcomes_may_be_forgotten() {
    let window = Duration::from_secs(60);
    let mut cluster =
        Cluster::with(2, NodeConfig { retry_window: window, ..NodeConfig::default() });
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "one"));
    assert_eq!(cluster.go_on(1, &txn, 0), Ok(()));
    cluster.holds_store = true;
    let request_id =
        cluster.send_request(0, |request_id| Event::Abort { request_id, txn: txn.clone() });
    let end = cluster.elapsed() + 4 * window;
    while cluster.elapsed() < end {
        cluster.pass(Duration::from_secs(1));
        cluster.fail_held();
    }
    assert!(matches!(cluster.answer(request_id), ClientReply::Undecided { .. }));
    assert_eq!([0, 1].map(|node| cluster.status(node).transactions), [0, 0]);
    cluster.holds_store = false;
    cluster.settle();
    assert_eq!(cluster.usage().outcomes, 0);
}
