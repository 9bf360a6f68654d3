//! A node that evicts keys while a get waits.

use aft_node::{ClientReply, Event, NodeConfig, RequestId};

use super::harness::{Cluster, key, some};
use super::held::Held;

/// A get asks the store for the latest versions of `a` and `b`. The store does not know one for `a`, but the node
/// knows the commit of `a`. Before the get chooses its versions, the node evicts `a`. The get must still find `a`.
#[test]
fn a_key_that_is_forgotten_while_a_get_waits_for_another_is_not_missing() {
    let config = NodeConfig { collects: true, index_keys_max: 1, ..NodeConfig::default() };
    let mut node = Held::new(config);
    node.write("x");
    node.write("b");
    node.evict();
    // From here on, the store may hold newer versions of a key that the node does not know.
    node.write("a");
    node.tickets += 1;
    let request_id = RequestId(node.tickets);
    node.handle(Event::Get { request_id, txn: None, keys: vec![key("a"), key("b")] });
    node.evict();
    node.latest_versions(&["a"], vec![None]);
    for name in ["y", "z"] {
        node.write(name);
        node.evict();
    }
    let b = node.commits[1].clone();
    node.latest_versions(&["b"], vec![Some(b)]);
    let answer = node.answers.iter().find(|(to, _)| *to == request_id).map(|(_, answer)| answer);
    let Some(ClientReply::Values(values)) = answer else { panic!("{answer:?}") };
    let values: Vec<_> = values.iter().map(|read| read.value.as_deref()).collect();
    assert_eq!(values, [Some(&b"a"[..]), Some(&b"b"[..])]);
}

/// A report reads `a`. Then commits write `a` together with an evicted key and a new one.
#[test]
fn a_transaction_reads_evicted_keys_as_they_were_before_a_concurrent_commit() {
    for commits in [1, 20] {
        let config = NodeConfig { collects: true, index_keys_max: 1, ..NodeConfig::default() };
        let mut cluster = Cluster::with(1, config);
        for name in ["b", "a", "c", "d"] {
            cluster.write(0, &[(name, "old")]);
        }
        let report = cluster.begin(0);
        assert_eq!(cluster.get(0, &report, &["a"]), Ok(vec![some("old")]));
        for _ in 0..commits {
            cluster.write(0, &[("a", "new"), ("b", "new"), ("fresh", "new")]);
        }
        assert_eq!(cluster.get(0, &report, &["b", "fresh"]), Ok(vec![some("old"), None]));
    }
}
