//! A transaction id has one outcome, even if clients try the id and ask for its outcome on different nodes.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use aft_core::{AttemptId, IdSource, Timestamp, TransactionId};
use aft_node::{ClientReply, Event, NodeConfig, PeerMessage, Refusal, StoreRequest};

use super::harness::{Cluster, address, decided, some};

fn begun(answer: ClientReply) -> AttemptId {
    match answer {
        ClientReply::Started(id) => id,
        other => panic!("{other:?}"),
    }
}

fn id() -> TransactionId {
    TransactionId::parse("order-17").expect("an id")
}

/// A's commit record is on its way when the client retries on B. Only one of the two attempts takes effect,
/// and both clients get the same outcome.
#[test]
fn an_id_that_is_tried_on_two_nodes_takes_effect_once() {
    let mut cluster = Cluster::new(2);
    let first = begun(cluster.retry(0, &id()));
    assert!(cluster.put(0, &first, "k", "first"));
    cluster.holds_store = true;
    let waiting = cluster.send_request(0, Cluster::commit_event(&first, &[]));
    cluster.holds_store = false;
    let held = cluster.take_held();
    let second = begun(cluster.retry(1, &id()));
    assert!(cluster.put(1, &second, "k", "second"));
    assert_eq!(cluster.commit(1, &second), Some(true));
    cluster.put_back(held);
    cluster.release();
    assert_eq!(decided(&cluster.answer(waiting)), Some(true), "the id took effect");
    cluster.settle();
    for node in 0..2 {
        assert_eq!(cluster.read(node, "k"), some("second"));
    }
}

/// A function reads 100 and writes 90. A retry on another node begins with an empty buffer. The writes of the
/// first attempt are lost.
#[test]
fn a_retry_begins_with_an_empty_buffer() {
    let mut cluster = Cluster::new(2);
    cluster.write(0, &[("a", "100")]);
    cluster.settle();
    let first = begun(cluster.retry(0, &id()));
    assert!(cluster.put(0, &first, "a", "90"));
    let second = begun(cluster.retry(1, &id()));
    assert_eq!(cluster.get(1, &second, &["a"]), Ok(vec![some("100")]));
    assert!(cluster.put(1, &second, "a", "90"));
    assert_eq!(cluster.commit(1, &second), Some(true));
    assert_eq!(cluster.commit(0, &first), Some(true), "the transaction id took effect");
    cluster.settle();
    assert_eq!(cluster.read(0, "a"), some("90"));
}

/// B is asked about an id whose commit record A has sent, while the store has not executed that request. If B
/// answers ABORTED, that outcome is final. Otherwise A's record came first.
#[test]
fn aborted_is_never_reported_for_a_commit() {
    for record_is_first in [true, false] {
        let mut cluster = Cluster::new(2);
        let txn = begun(cluster.retry(0, &id()));
        assert!(cluster.put(0, &txn, "k", "v"));
        cluster.holds_store = true;
        let waiting = cluster.send_request(0, Cluster::commit_event(&txn, &[]));
        if record_is_first {
            cluster.release();
        }
        let held = cluster.take_held();
        cluster.holds_store = false;
        let told = cluster.commit(1, &txn);
        cluster.put_back(held);
        cluster.release();
        assert_eq!(told, Some(record_is_first));
        assert_eq!(decided(&cluster.answer(waiting)), told);
        cluster.settle();
        let seen = cluster.read(1, "k");
        assert_eq!(seen, if record_is_first { some("v") } else { None });
    }
}

/// An abort that comes after the commit record was sent returns the outcome and changes nothing.
#[test]
fn an_abort_after_the_record_was_sent_gets_the_outcome() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "v"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    cluster.holds_store = true;
    let commit = cluster.send_request(1, Cluster::commit_event(&txn, &[]));
    let asked = txn.clone();
    let abort = cluster.send_request(1, |request_id| Event::Abort { request_id, txn: asked });
    cluster.holds_store = false;
    cluster.release();
    assert_eq!(decided(&cluster.answer(commit)), Some(true));
    assert_eq!(decided(&cluster.answer(abort)), Some(true));
}

/// A has sent its values to B, which commits. Then a client asks A to abort. A must not abort on its own.
#[test]
fn an_abort_after_the_values_were_sent_agrees_with_the_commit() {
    for record_is_first in [true, false] {
        let mut cluster = Cluster::new(2);
        let txn = cluster.begin(0);
        assert!(cluster.put(0, &txn, "k", "v"));
        assert!(cluster.go_on(1, &txn, 0).is_ok());
        cluster.holds_store = true;
        let commit = cluster.send_request(1, Cluster::commit_event(&txn, &[]));
        let record = cluster.take_held();
        let asked = txn.clone();
        let abort = cluster.send_request(0, |request_id| Event::Abort { request_id, txn: asked });
        let settling = cluster.take_held();
        cluster.holds_store = false;
        let (first, then) = if record_is_first { (record, settling) } else { (settling, record) };
        for held in [first, then] {
            cluster.put_back(held);
            cluster.release();
        }
        assert_eq!(decided(&cluster.answer(commit)), Some(record_is_first));
        assert_eq!(decided(&cluster.answer(abort)), Some(record_is_first));
        cluster.settle();
        assert_eq!(cluster.read(0, "k").is_some(), record_is_first);
    }
}

/// All live nodes report the same outcome of a transaction.
#[test]
fn every_node_reports_the_same_outcome() {
    for commits in [true, false] {
        let mut cluster = Cluster::new(3);
        let txn = begun(cluster.retry(0, &id()));
        assert!(cluster.put(0, &txn, "k", "v"));
        assert!(cluster.go_on(1, &txn, 0).is_ok());
        let told = if commits { cluster.commit(1, &txn) } else { cluster.abort(2, &txn) };
        assert_eq!(told, Some(commits));
        for node in 0..3 {
            assert_eq!(cluster.commit(node, &txn), Some(commits), "node {node}");
        }
        cluster.kill(0);
        cluster.restart(0);
        assert_eq!(cluster.commit(0, &txn), Some(commits), "after a restart");
    }
}

/// Whether a commit on this node uses the fast ballot.
fn has_fast_ballot_right(cluster: &mut Cluster, node: usize, txn: &AttemptId) -> bool {
    cluster.holds_store = true;
    cluster.send_request(node, Cluster::commit_event(txn, &[]));
    cluster.pass(Duration::from_secs(1));
    let held = cluster.take_held();
    let fast_ballot = held.iter().find_map(|(_, _, _, request)| match request {
        StoreRequest::Commit(batch, _) => Some(batch.fast_ballot),
        _ => None,
    });
    fast_ballot.expect("a commit")
}

/// A transaction that began on A and continues on two other nodes.
fn forked(cluster: &mut Cluster) -> AttemptId {
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "v"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.go_on(2, &txn, 0).is_ok());
    txn
}

/// The node that made the id has the fast-ballot right. The right migrates with the transaction to one node
/// only, even if requests and answers arrive twice. Two nodes with the right could decide differently.
#[test]
fn one_node_at_most_has_the_first_say() {
    for doubles in [false, true] {
        for node in 1..3 {
            let mut cluster = Cluster::new(3);
            cluster.doubles = doubles;
            let txn = forked(&mut cluster);
            assert_eq!(has_fast_ballot_right(&mut cluster, node, &txn), node == 1, "node {node}");
        }
    }
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "v"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.go_on(0, &txn, 1).is_ok());
    assert!(
        has_fast_ballot_right(&mut cluster, 0, &txn),
        "the right came back with the transaction"
    );
}

/// If the answer with the right is lost, only the same node may ask for the right again.
#[test]
fn the_first_say_is_not_given_twice() {
    for lost in [1, usize::MAX] {
        let mut cluster = Cluster::new(3);
        let txn = cluster.begin(0);
        assert!(cluster.put(0, &txn, "k", "v"));
        let mut left = lost;
        cluster.network(move |to, message| {
            let is_lost = matches!(message, PeerMessage::MigrationReply(_)) && *to == *address(1);
            let passes = !is_lost || left == 0;
            left -= usize::from(!passes);
            passes
        });
        assert_eq!(cluster.go_on(1, &txn, 0).is_ok(), lost == 1);
        let next = if lost == 1 { 1 } else { 2 };
        assert!(next == 1 || cluster.go_on(2, &txn, 0).is_ok());
        assert_eq!(has_fast_ballot_right(&mut cluster, next, &txn), lost == 1);
    }
}

/// A second node in a chain of two functions costs one request for the view and one request for the values.
/// It costs no further request to the store.
#[test]
fn a_second_node_costs_two_requests() {
    let mut cluster = Cluster::new(2);
    cluster.write(0, &[("a", "1"), ("b", "1")]);
    cluster.settle();
    let questions = Rc::new(RefCell::new(Vec::new()));
    let seen = questions.clone();
    cluster.network(move |_, message| {
        match message {
            PeerMessage::MigrationRequest(_) => seen.borrow_mut().push("view"),
            PeerMessage::GatherRequest(_) => seen.borrow_mut().push("values"),
            PeerMessage::MigrationReply(_)
            | PeerMessage::GatherReply(_)
            | PeerMessage::Finished(_) => {}
            // Gossip, which no request waits for.
            PeerMessage::Commits(_) | PeerMessage::GraceRequest(_) | PeerMessage::GraceReply(_) => {
            }
            other => {
                seen.borrow_mut().push(if matches!(other, PeerMessage::BufferedReadRequest(_)) {
                    "value"
                } else {
                    "?"
                })
            }
        }
        true
    });
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "v"));
    assert_eq!(cluster.get(0, &txn, &["a", "b"]), Ok(vec![some("1"), some("1")]));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert!(cluster.put(1, &txn, "l", "v"));
    assert_eq!(cluster.get(1, &txn, &["a", "b"]), Ok(vec![some("1"), some("1")]));
    assert!(has_fast_ballot_right(&mut cluster, 1, &txn), "the fast ballot is used as on one node");
    assert_eq!(*questions.borrow(), ["view", "values"]);
}

/// After a start the clock is behind, so the old id looks young. The node knows that outcomes from before
/// this time may be forgotten, so it refuses the id.
#[test]
fn an_id_older_than_the_forgotten_outcomes_is_refused() {
    let now = Cluster::new(1).wall_ns();
    let config = NodeConfig { forgotten_before: Timestamp(now), ..NodeConfig::default() };
    let mut cluster = Cluster::with(1, config);
    let minute = 60_000_000_000;
    let id = |made: u64| IdSource::new(1).first_attempt(made).transaction_id();
    match cluster.retry(0, &id(now - minute)) {
        ClientReply::Undecided { why: Refusal::TooOld(_), .. } => {}
        other => panic!("{other:?}"),
    }
    begun(cluster.retry(0, &id(now + minute)));
}
