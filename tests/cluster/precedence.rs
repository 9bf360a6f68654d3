//! Work that has lost several conflicts goes before younger commits, on all nodes.

use std::time::Duration;

use aft_core::AttemptId;
use aft_node::{Event, Isolation, NodeConfig, PeerMessage, Precedence, Reliance, RequestId};
use aft_storage::GuardSupport;

use super::harness::{Cluster, address, decided, key, some};

const LASTS: Duration = Duration::from_secs(1);

/// Two nodes, and an attempt on A that has precedence on the key `k`, and has read the key.
fn favoured() -> (Cluster, AttemptId) {
    let guards = GuardSupport::KeysAndRanges;
    let mut cluster = Cluster::with(2, NodeConfig { guards, ..NodeConfig::default() });
    assert!(cluster.write(1, &[("k", "old")]).is_some());
    let txn = cluster.begin(0);
    let precedence = precedence(&cluster, &txn, 0);
    cluster.send_request(0, |request_id| Event::Favour { request_id, precedence });
    assert_eq!(
        cluster.get(0, &txn, &["k"]),
        Ok(vec![some("old")]),
        "B has told its commits at once"
    );
    (cluster, txn)
}

fn precedence(cluster: &Cluster, txn: &AttemptId, node: usize) -> Precedence {
    let reliance = Reliance { keys: vec![key("k")], ranges: Vec::new() };
    let since_ns = cluster.wall_ns() - 1;
    Precedence { node: address(node), attempt: txn.clone(), since_ns, lasts: LASTS, reliance }
}

fn send_write(cluster: &mut Cluster, node: usize, name: &str) -> RequestId {
    let txn = cluster.begin(node);
    assert!(cluster.put(node, &txn, name, "small"));
    cluster.send_commit(node, &txn, Isolation::ReadAtomic)
}

#[test]
fn writers_of_its_keys_wait_on_all_nodes_until_the_favoured_attempt_has_committed() {
    let (mut cluster, txn) = favoured();
    let waiting = [0, 1].map(|node| send_write(&mut cluster, node, "k"));
    let unrelated = send_write(&mut cluster, 1, "other");
    assert!(cluster.is_answered(unrelated) && !waiting.iter().any(|one| cluster.is_answered(*one)));
    assert!(cluster.put(0, &txn, "sum", "1"));
    assert_eq!(decided(&cluster.commit_at(0, &txn, Isolation::Serializable)), Some(true));
    assert!(waiting.iter().all(|one| cluster.is_answered(*one)));
    assert_eq!(waiting.map(|one| decided(&cluster.answer(one))), [Some(true); 2]);
}

#[test]
fn a_precedence_ends_in_time_if_its_node_dies() {
    let (mut cluster, _) = favoured();
    let waiting = send_write(&mut cluster, 1, "k");
    cluster.kill(0);
    cluster.pass(LASTS / 2);
    assert!(!cluster.is_answered(waiting));
    cluster.pass(LASTS / 2);
    assert!(cluster.is_answered(waiting));
}

#[test]
fn a_stranger_gets_no_precedence() {
    let mut cluster = Cluster::new(1);
    let claim = precedence(&cluster, &AttemptId::parse("t.0").expect("an id"), 7);
    cluster.hear(0, PeerMessage::Precedence(claim));
    let write = send_write(&mut cluster, 0, "k");
    assert!(cluster.is_answered(write));
}
