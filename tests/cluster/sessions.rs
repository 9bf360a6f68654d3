//! Session tokens: a client that shows the token of a commit on another node reads that commit there.

use std::time::Duration;

use aft_core::AttemptId;
use aft_node::{ClientReply, Event, NodeConfig, PeerMessage, SessionToken};

use super::harness::{Cluster, address, decided, key, some};

/// No gossip arrives, but the token is enough.
#[test]
fn a_token_is_enough_without_gossip() {
    let mut cluster = Cluster::new(2);
    cluster.network(|_, message| !matches!(message, PeerMessage::Commits(_)));
    let token = cluster.write(0, &[("k", "v")]).expect("a token");
    let txn = cluster.begin_after(1, vec![token]).expect("a start");
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("v")]));
}

/// A commits T1{k}, and C overwrites k with T2{k}. No message from C reaches B. A learns of T2 before it announces
/// T1. A client that shows the token of T1 on B reads T1 or a newer version, without waiting for ever.
#[test]
fn a_token_holds_when_the_commit_was_overwritten_by_a_node_that_is_cut_off() {
    let mut cluster = Cluster::new(3);
    cluster.network(move |to, message| match message {
        PeerMessage::Commits(batch) => *to != *address(1) || batch.origin.node != address(2),
        _ => true,
    });
    let token = cluster.write(0, &[("k", "one")]).expect("a token");
    cluster.write(2, &[("k", "two")]);
    cluster.settle();
    let txn = cluster.begin_after(1, vec![token]).expect("a start");
    let seen = cluster.get(1, &txn, &["k"]).expect("a value").remove(0);
    assert!(seen == some("one") || seen == some("two"), "{seen:?}");
}

/// A client keeps a token for a long time. The commit was superseded, and the store has forgotten its outcome.
#[test]
fn a_session_begins_although_its_commit_is_forgotten() {
    let config = NodeConfig {
        collects: true,
        lifetime_max: Duration::from_secs(2),
        clock_bound: Duration::from_secs(2),
        retry_window: Duration::from_secs(20),
        sweep_each: Duration::from_secs(1),
        ..NodeConfig::default()
    };
    let mut cluster = Cluster::with(2, config);
    let token = cluster.write(0, &[("k", "one")]).expect("a token");
    cluster.write(0, &[("k", "two")]);
    cluster.write(0, &[("other", "1")]);
    cluster.pass_following(Duration::from_secs(60));
    assert_eq!(cluster.usage().remains, 0, "{:?}", cluster.usage());
    cluster.restart(1);
    cluster.pass_following(Duration::from_secs(2));
    let start = cluster.send_request(1, |request_id| Event::Start {
        request_id,
        id: None,
        after: vec![token.clone()],
    });
    cluster.pass_following(Duration::from_secs(1));
    let ClientReply::Started(txn) = cluster.answer(start) else { panic!("it does not begin") };
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("two")]));
    assert!(cluster.begin_after(1, vec![token]).is_some(), "the next start succeeds at once");
}

/// Two nodes commit with the same timestamp. All nodes agree which commit is newer.
#[test]
fn commits_with_equal_timestamps_have_one_order_on_all_nodes() {
    let mut cluster = Cluster::new(3);
    cluster.write(0, &[("k", "a"), ("l", "a")]);
    cluster.write(1, &[("k", "b"), ("l", "b")]);
    cluster.settle();
    let seen = cluster.read(0, "k");
    for node in 0..3 {
        assert_eq!(cluster.read(node, "k"), seen, "node {node}");
        assert_eq!(cluster.read(node, "l"), seen, "node {node}");
    }
}

/// Of two commits with the same timestamp, the same one is newer for programs that read plain values. The
/// order in which the nodes published the values does not matter.
#[test]
fn plain_values_follow_the_order_of_equal_timestamps() {
    for order in [[0, 1], [1, 0]] {
        let config = NodeConfig { plain_keys: true, ..NodeConfig::default() };
        let mut cluster = Cluster::with(2, config);
        for node in order {
            cluster.write(node, &[("k", &node.to_string())]);
        }
        cluster.settle();
        let newest = cluster.read(0, "k");
        assert_eq!(cluster.read(1, "k"), newest);
        assert_eq!(cluster.plain("k"), newest, "{order:?}");
    }
}

/// T1{k} and T2{k,m} of A are under way at the same time, and k is new. Gossip omits T1, because T2 has
/// overwritten it. A client shows the token of T1 on C and continues to B. T2 does not fit its earlier reads,
/// but k must not read as missing there.
#[test]
fn a_key_of_a_token_is_not_missing_where_only_a_later_version_is_known() {
    let mut cluster = Cluster::new(3);
    let (first, second) = (cluster.begin(0), cluster.begin(0));
    assert!(cluster.put(0, &first, "k", "one"));
    assert!(cluster.put(0, &second, "k", "two"));
    assert!(cluster.put(0, &second, "m", "two"));
    cluster.holds_store = true;
    let asked =
        [&first, &second].map(|txn| cluster.send_request(0, Cluster::commit_event(txn, &[])));
    let mut held = cluster.take_held();
    cluster.holds_store = false;
    // The first commit is done, and its token sent, before the second one.
    let later = held.split_off(1);
    cluster.put_back(held);
    cluster.release();
    let ClientReply::Decided { token: Some(token), .. } = cluster.answer(asked[0]) else {
        panic!("a token")
    };
    let txn = cluster.begin_after(2, vec![token]).expect("a start");
    assert_eq!(cluster.get(2, &txn, &["m"]), Ok(vec![None]));
    cluster.put_back(later);
    cluster.release();
    assert_eq!(decided(&cluster.answer(asked[1])), Some(true));
    cluster.settle();
    assert!(cluster.go_on(1, &txn, 2).is_ok());
    let seen = cluster.get(1, &txn, &["k"]);
    assert!(seen.is_err() || seen == Ok(vec![some("one")]), "{seen:?}");
}

/// A transaction shows the token of T1{k}, and reads m before T2{k,m}. It continues to B, which knows T0{k,m}
/// and T2, but not T1, because gossip omitted T1. The transaction must not read k of T0.
#[test]
fn a_token_holds_on_a_node_that_knows_older_and_newer_versions_only() {
    let mut cluster = Cluster::new(3);
    cluster.write(0, &[("k", "zero"), ("m", "zero")]);
    cluster.settle();
    let txn_of = cluster.begin(0);
    assert!(cluster.put(0, &txn_of, "k", "one"));
    let ClientReply::Decided { token: Some(token), .. } = cluster.commit_naming(0, &txn_of, &[])
    else {
        panic!("a token")
    };
    let txn = cluster.begin_after(2, vec![token]).expect("a start");
    assert_eq!(cluster.get(2, &txn, &["m"]), Ok(vec![some("zero")]));
    cluster.write(0, &[("k", "two"), ("m", "two")]);
    cluster.settle();
    assert!(cluster.go_on(1, &txn, 2).is_ok());
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("one")]));
}

/// The node where the client shows the token knows the commit from gossip. The next node has to ask the store.
#[test]
fn a_token_holds_after_a_migration_to_a_node_without_gossip() {
    let mut cluster = Cluster::new(3);
    cluster.network(|to, message| match message {
        PeerMessage::Commits(_) => *to != *address(2),
        _ => true,
    });
    let token = cluster.write(0, &[("k", "v")]).expect("a token");
    cluster.settle();
    let txn = cluster.begin_after(1, vec![token]).expect("a start");
    assert!(cluster.go_on(2, &txn, 1).is_ok());
    assert_eq!(cluster.get(2, &txn, &["k"]), Ok(vec![some("v")]));
}

/// A session carries its tokens into each transaction. If each migration waited for the log, the waits would add up.
#[test]
fn a_node_waits_only_once_for_the_log_because_of_a_collected_commit() {
    let mut cluster = Cluster::with(2, NodeConfig { collects: true, ..NodeConfig::default() });
    let token = cluster.write(0, &[("k", "one")]).expect("a token");
    cluster.write(0, &[("k", "two")]);
    cluster.write(0, &[("other", "1")]);
    cluster.pass_following(Duration::from_secs(60));
    assert!(cluster.stored(&token).keys.is_empty(), "the commit was collected");

    let txn = cluster.begin_after(0, vec![token.clone()]).expect("a start");
    let upstream = address(0);
    let first = cluster.send_request(1, |request_id| Event::Continue { request_id, txn, upstream });
    cluster.pass_following(Duration::from_secs(2));
    assert!(matches!(cluster.answer(first), ClientReply::Continued));

    // From here on, no node reads the log.
    let txn = cluster.begin_after(0, vec![token]).expect("a start");
    assert_eq!(cluster.go_on(1, &txn, 0), Ok(()));
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("two")]));
}

fn without_gossip(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    cluster.network(|_, message| !matches!(message, PeerMessage::Commits(_)));
    cluster
}

fn cumulative(token: Option<SessionToken>) -> SessionToken {
    SessionToken { at: SessionToken::CUMULATIVE, ..token.expect("a token") }
}

/// Begins a transaction on a node that gets one log scan, and no other node gets one.
fn begin_with_one_scan(cluster: &mut Cluster, node: usize, after: Vec<SessionToken>) -> AttemptId {
    let start =
        cluster.send_request(node, |request_id| Event::Start { request_id, id: None, after });
    scan_once(cluster, node);
    let ClientReply::Started(txn) = cluster.answer(start) else { panic!("it does not begin") };
    txn
}

fn scan_once(cluster: &mut Cluster, node: usize) {
    let found = cluster.begin_reading(node);
    cluster.end_reading(node, found);
    cluster.pass(Duration::from_millis(50));
}

#[test]
fn a_put_without_a_transaction_has_a_token() {
    let mut cluster = without_gossip(2);
    let writes = vec![(key("k"), bytes::Bytes::from_static(b"v").into())];
    let put = cluster.send_request(0, |request_id| Event::Put { request_id, txn: None, writes });
    let ClientReply::Autocommitted { token: Some(token), .. } = cluster.answer(put) else {
        panic!("no token")
    };
    let txn = cluster.begin_after(1, vec![token]).expect("a start");
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("v")]));
}

/// The store was restored from a backup that lacks the commits.
#[test]
fn tokens_of_lost_commits_are_dropped_after_one_log_scan() {
    let mut cluster = without_gossip(2);
    cluster.write(0, &[("k", "kept")]);
    let lost: Vec<_> = (0..32).filter_map(|_| cluster.write(0, &[("k", "lost")])).collect();
    lost.iter().for_each(|token| cluster.lose(token));
    let txn = begin_with_one_scan(&mut cluster, 1, lost.clone());
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("kept")]));
    assert!(cluster.begin_after(1, lost).is_some(), "the next start succeeds at once");
}

#[test]
fn a_cumulative_token_shows_earlier_commits_on_each_node_of_the_transaction() {
    let mut cluster = without_gossip(3);
    cluster.write(0, &[("early", "1")]);
    let token = cumulative(cluster.write(0, &[("late", "2")]));
    let txn = cluster.begin_after(0, vec![token.clone()]).expect("a start");
    for (node, name, value) in [(1, "late", "2"), (2, "early", "1")] {
        let (moved, upstream) = (txn.clone(), address(node - 1));
        let asked = cluster.send_request(node, |request_id| Event::Continue {
            request_id,
            txn: moved,
            upstream,
        });
        scan_once(&mut cluster, node);
        assert!(matches!(cluster.answer(asked), ClientReply::Continued));
        assert_eq!(cluster.get(node, &txn, &[name]), Ok(vec![some(value)]));
    }
    assert!(cluster.begin_after(2, vec![token]).is_some(), "a node waits only once");
}

#[test]
fn a_cumulative_token_needs_no_log_scan_after_gossip() {
    let mut cluster = Cluster::new(2);
    cluster.write(0, &[("early", "1")]);
    let token = cumulative(cluster.write(0, &[("late", "2")]));
    cluster.settle();
    let txn = cluster.begin_after(1, vec![token]).expect("a start");
    assert_eq!(cluster.get(1, &txn, &["early"]), Ok(vec![some("1")]));
}

/// No time passes, so neither the next gossip interval nor a log scan helps.
#[test]
fn a_node_fetches_the_commits_of_a_cumulative_token_from_their_origin() {
    let mut cluster = Cluster::new(2);
    cluster.write(0, &[("known", "0")]);
    cluster.settle();
    cluster.write(0, &[("early", "1")]);
    let token = cumulative(cluster.write(0, &[("late", "2")]));
    let before = cluster.elapsed();
    let txn = cluster.begin_after(1, vec![token]).expect("a start");
    assert_eq!(cluster.elapsed(), before);
    assert_eq!(cluster.get(1, &txn, &["early"]), Ok(vec![some("1")]));
}

/// Gossip first reaches the node with the second commit.
#[test]
fn a_cumulative_token_shows_commits_from_before_the_first_gossip() {
    let mut cluster = without_gossip(2);
    cluster.restart(1);
    cluster.write(0, &[("early", "1")]);
    cluster.settle();
    cluster.network(|_, _| true);
    let token = cumulative(cluster.write(0, &[("late", "2")]));
    cluster.settle();
    let txn = begin_with_one_scan(&mut cluster, 1, vec![token]);
    assert_eq!(cluster.get(1, &txn, &["early"]), Ok(vec![some("1")]));
}

/// The store has forgotten an id, which commits again. Another node still remembers the first commit.
#[test]
fn a_token_is_not_taken_for_an_earlier_commit_of_its_id() {
    let mut cluster = Cluster::new(2);
    let first = cluster.write(0, &[("k", "one")]).expect("a token");
    cluster.network(|_, message| !matches!(message, PeerMessage::Commits(_)));
    cluster.begin_after(1, vec![first.clone()]).expect("a start");
    let second = SessionToken { at: aft_core::Timestamp(first.at.0 + 1), ..first.clone() };
    assert!(cluster.node(1).can_read(&first));
    assert!(!cluster.node(1).can_read(&second));
}
