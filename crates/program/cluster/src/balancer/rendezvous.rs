//! Rendezvous hashing: chooses the node for a key, so that all load balancers choose the same one.
//!
//! Each node gets a score from its name and the key, and the greatest score wins. So a node that leaves moves only its own
//! keys, and a node that joins takes an equal share of keys from each of the others.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The node for a key, or `None` if there are no nodes. The order of the nodes does not matter.
pub(super) fn choose<'a>(nodes: impl Iterator<Item = &'a str>, key: &[u8]) -> Option<&'a str> {
    nodes.max_by_key(|node| (xxh3_64_with_seed(key, xxh3_64(node.as_bytes())), *node))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const KEYS: usize = 100_000;

    fn names(count: usize) -> Vec<String> {
        (1..=count).map(|number| format!("10.0.0.{number}")).collect()
    }

    fn choices(nodes: &[String]) -> Vec<&str> {
        let choose = |key: usize| choose(nodes.iter().map(String::as_str), &key.to_le_bytes());
        (0..KEYS).map(|key| choose(key).unwrap()).collect()
    }

    /// Load balancers of different versions must agree, so the hash must never change.
    #[test]
    fn the_choice_is_the_same_in_every_version() {
        let nodes = ["10.0.0.1", "10.0.0.2:10", "10.0.0.3"];
        let chosen = ["order/0", "order/1", "order/3", "", "ключ"]
            .map(|key| choose(nodes.into_iter(), key.as_bytes()).unwrap());
        assert_eq!(chosen, ["10.0.0.2:10", "10.0.0.3", "10.0.0.1", "10.0.0.1", "10.0.0.3"]);
        assert_eq!(choose(nodes.into_iter().rev(), b"order/0"), Some(chosen[0]));
        assert_eq!(choose(std::iter::empty(), b"cart/1"), None);
    }

    #[test]
    fn nodes_get_equal_shares() {
        let nodes = names(10);
        let mut shares = BTreeMap::<_, usize>::new();
        choices(&nodes).into_iter().for_each(|node| *shares.entry(node).or_default() += 1);
        let (least, most) = (shares.values().min().unwrap(), shares.values().max().unwrap());
        assert!(KEYS / 10 * 95 / 100 <= *least && *most <= KEYS / 10 * 105 / 100, "{shares:?}");
    }

    /// The least movement that is possible: only keys of the eleventh node move, and they are an eleventh of all.
    #[test]
    fn only_keys_of_the_node_that_joins_or_leaves_move() {
        let nodes = names(11);
        let (ten, eleven) = (choices(&nodes[..10]), choices(&nodes));
        let moved: Vec<_> =
            ten.iter().zip(&eleven).filter(|(before, after)| before != after).collect();
        assert!(moved.iter().all(|(_, after)| **after == nodes[10]));
        let share = moved.len() as f64 / KEYS as f64;
        assert!((share - 1.0 / 11.0).abs() < 0.005, "{share} of the keys moved");
    }
}
