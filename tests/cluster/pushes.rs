//! Cumulative session tokens, and the commits that are pushed for them.

use std::cell::RefCell;
use std::rc::Rc;

use aft_node::{NodeConfig, PeerMessage, SessionToken};

use super::harness::{Cluster, address, key, some};

fn cumulative(token: Option<SessionToken>) -> Vec<SessionToken> {
    vec![SessionToken { at: SessionToken::CUMULATIVE, ..token.expect("a token") }]
}

fn on_anna() -> Cluster {
    Cluster::with(2, NodeConfig { plain_keys: true, ..NodeConfig::default() })
}

fn with_cluster_key() -> Cluster {
    Cluster::with(2, NodeConfig { has_keyed_peers: true, ..NodeConfig::default() })
}

/// The batch has the third commit of `b`, which does not fit, and leaves out the second one, which the token names.
#[test]
fn a_cumulative_token_shows_a_commit_that_gossip_has_left_out() {
    let mut cluster = Cluster::new(2);
    cluster.write(0, &[("a", "1"), ("b", "1")]);
    cluster.settle();
    let after = cumulative(cluster.write(0, &[("b", "2")]));
    let first = cluster.begin_after(0, after.clone()).expect("a start");
    assert_eq!(cluster.get(0, &first, &["a"]), Ok(vec![some("1")]));
    cluster.write(0, &[("a", "3"), ("b", "3")]);
    cluster.settle();
    cluster.go_on(1, &first, 0).expect("it goes on");
    assert_eq!(cluster.get(1, &first, &["b"]), Ok(vec![some("2")]));
}

#[test]
fn a_node_that_has_waited_gets_the_next_commits_with_their_values() {
    [on_anna(), with_cluster_key()].into_iter().for_each(wait_and_get_the_next_commits);
}

fn wait_and_get_the_next_commits(mut cluster: Cluster) {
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
fn one_request_earns_a_bounded_number_of_pushes_and_only_on_anna_or_with_a_key() {
    for (mut cluster, expected) in [(on_anna(), 64), (with_cluster_key(), 64), (Cluster::new(2), 0)]
    {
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
