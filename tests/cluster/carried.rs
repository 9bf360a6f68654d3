//! Transactions whose client carries their reads, and the commits that are pushed for them.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use aft_core::AttemptId;
use aft_node::{
    CarriedReads, ClientReply, Event, Isolation, NodeConfig, PeerMessage, Refusal, SessionToken,
};

use super::harness::{Cluster, address, key, some};

fn cumulative(token: Option<SessionToken>) -> Vec<SessionToken> {
    vec![SessionToken { at: SessionToken::CUMULATIVE, ..token.expect("a token") }]
}

fn on_anna() -> Cluster {
    Cluster::with(2, NodeConfig { plain_keys: true, ..NodeConfig::default() })
}

/// Reads a key in an attempt of its own, which then ends.
fn read_to_carry(cluster: &mut Cluster, node: usize, name: &str) -> CarriedReads {
    let txn = cluster.begin(node);
    assert!(cluster.get(node, &txn, &[name]).is_ok());
    let reads = cluster.node(node).reads_to_carry(&txn, vec![key(name)]).expect("it runs");
    assert_eq!(cluster.commit(node, &txn), Some(true));
    reads
}

fn resume(
    cluster: &mut Cluster,
    node: usize,
    after: Vec<SessionToken>,
    reads: CarriedReads,
) -> Result<AttemptId, Refusal> {
    let begun = cluster.begin_after(node, after).expect("a start");
    let txn = begun.clone();
    let asked = cluster.send_request(node, |request_id| Event::Resume { request_id, txn, reads });
    match cluster.answer(asked) {
        ClientReply::Refused(why) => Err(why),
        _ => Ok(begun),
    }
}

#[test]
fn carried_reads_bound_the_reads_on_a_node_that_hears_nothing() {
    let mut cluster = Cluster::new(2);
    cluster.network(|_, _| false);
    cluster.write(0, &[("a", "1"), ("b", "1")]);
    let reads = read_to_carry(&mut cluster, 0, "a");
    cluster.kill(0);
    cluster.write(1, &[("a", "2"), ("b", "2")]);
    let txn = resume(&mut cluster, 1, Vec::new(), reads).expect("it goes on");
    assert_eq!(cluster.get(1, &txn, &["b", "a"]), Ok(vec![some("1"), some("1")]));
}

#[test]
fn a_token_of_a_commit_that_the_reads_exclude_aborts_the_attempt() {
    let mut cluster = Cluster::new(2);
    cluster.write(0, &[("a", "1"), ("b", "1")]);
    let reads = read_to_carry(&mut cluster, 0, "a");
    let later = cluster.write(0, &[("a", "2"), ("b", "2")]).expect("a token");
    let resumed = resume(&mut cluster, 1, vec![later], reads);
    assert_eq!(resumed, Err(Refusal::NoConsistentVersion(key("a"))));
}

#[test]
fn carried_reads_end_with_the_lifetime_of_a_transaction() {
    let (mut cluster, lifetime) = (Cluster::new(1), NodeConfig::default().lifetime_max);
    let reads = read_to_carry(&mut cluster, 0, "a");
    cluster.pass(lifetime - Duration::from_secs(1));
    assert!(resume(&mut cluster, 0, Vec::new(), reads.clone()).is_ok());
    cluster.pass(Duration::from_secs(1));
    assert_eq!(resume(&mut cluster, 0, Vec::new(), reads), Err(Refusal::Lifetime(lifetime)));
}

#[test]
fn no_guarded_commit_rests_on_carried_reads() {
    let mut cluster = Cluster::new(1);
    let reads = read_to_carry(&mut cluster, 0, "a");
    let txn = resume(&mut cluster, 0, Vec::new(), reads).expect("it goes on");
    assert!(cluster.put(0, &txn, "a", "1"));
    let (addresses, isolation) = (Vec::new(), Isolation::UpdateAtomic);
    cluster.send_request(0, |request_id| Event::Commit { request_id, txn, addresses, isolation });
    assert_eq!(cluster.read(0, "a"), None);
}

/// The batch has the third commit of `b`, which does not fit, and leaves out the second one, which the token names.
#[test]
fn a_cumulative_token_shows_a_commit_that_gossip_has_left_out() {
    for is_carried in [false, true] {
        let mut cluster = Cluster::new(2);
        cluster.write(0, &[("a", "1"), ("b", "1")]);
        cluster.settle();
        let after = cumulative(cluster.write(0, &[("b", "2")]));
        let first = cluster.begin_after(0, after.clone()).expect("a start");
        assert_eq!(cluster.get(0, &first, &["a"]), Ok(vec![some("1")]));
        cluster.write(0, &[("a", "3"), ("b", "3")]);
        cluster.settle();
        let txn = if is_carried {
            let reads = cluster.node(0).reads_to_carry(&first, vec![key("a")]).expect("it runs");
            resume(&mut cluster, 1, after, reads).expect("it goes on")
        } else {
            cluster.go_on(1, &first, 0).map(|()| first).expect("it goes on")
        };
        assert_eq!(cluster.get(1, &txn, &["b"]), Ok(vec![some("2")]));
    }
}

#[test]
fn a_node_that_has_waited_gets_the_next_commits_with_their_values() {
    let mut cluster = on_anna();
    cluster.write(0, &[("k", "1")]);
    cluster.settle();
    assert_eq!(cluster.read(1, "k"), some("1"));
    let after = cumulative(cluster.write(0, &[("k", "2")]));
    cluster.begin_after(1, after).expect("a start");

    cluster.network(|_, message| !matches!(message, PeerMessage::ResendRequest(_)));
    let after = cumulative(cluster.write(0, &[("k", "3"), ("unread", "3")]));
    let before = cluster.elapsed();
    cluster.holds_store = true;
    let txn = cluster.begin_after(1, after).expect("a start");
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("3")]));
    assert_eq!(cluster.elapsed(), before);
    assert!(!cluster.node(1).cached_keys().contains(&key("unread")));
}

#[test]
fn gossip_on_anna_replaces_cached_values() {
    let mut cluster = on_anna();
    cluster.write(0, &[("k", "1")]);
    cluster.settle();
    assert_eq!(cluster.read(1, "k"), some("1"));
    cluster.write(0, &[("k", "2")]);
    cluster.settle();
    cluster.holds_store = true;
    let txn = cluster.begin(1);
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("2")]));
}

#[test]
fn gossip_has_a_serialized_value_of_4_kb_but_no_large_value() {
    for (bytes, is_announced) in [(4_200, true), (20_000, false)] {
        let (mut cluster, value) = (on_anna(), "v".repeat(bytes));
        cluster.write(0, &[("k", "1")]);
        cluster.settle();
        assert_eq!(cluster.read(1, "k"), some("1"));
        cluster.write(0, &[("k", &value)]);
        cluster.settle();
        let txn = cluster.begin(1);
        cluster.holds_store = true;
        let get = cluster.send_get(1, &txn, &["k"]);
        let asked = cluster.take_held();
        assert_eq!(asked.is_empty(), is_announced, "{bytes}");
        cluster.put_back(asked);
        cluster.release();
        assert_eq!(cluster.values(get), Ok(vec![some(&value)]));
    }
}

#[test]
fn each_member_gets_a_value_once_whether_it_has_asked_or_not() {
    let mut cluster = Cluster::with(3, NodeConfig { plain_keys: true, ..NodeConfig::default() });
    cluster.write(0, &[("a", "1"), ("b", "1")]);
    cluster.settle();
    let receivers = Rc::new(RefCell::new(Vec::new()));
    let noted = receivers.clone();
    cluster.network(move |to, message| {
        if let PeerMessage::Commits(batch) = message {
            noted.borrow_mut().extend(batch.values.iter().map(|_| to.to_owned()));
        }
        true
    });
    let after = cumulative(cluster.write(0, &[("a", "asked for")]));
    cluster.begin_after(1, after).expect("a start");
    cluster.write(0, &[("b", "pushed")]);
    cluster.settle();
    assert_eq!(receivers.take(), [1, 1, 2, 2].map(|node| address(node).to_string()));
}

#[test]
fn one_request_earns_a_bounded_number_of_pushes_and_only_on_anna() {
    for (mut cluster, expected) in [(on_anna(), 64), (Cluster::new(2), 0)] {
        cluster.settle();
        let after = cumulative(cluster.write(0, &[("k", "0")]));
        cluster.begin_after(1, after).expect("a start");
        let before = cluster.status(0).gossip.messages_sent;
        for _ in 0..100 {
            cluster.write(0, &[("k", "1")]);
        }
        assert_eq!(cluster.status(0).gossip.messages_sent - before, expected);
    }
}
