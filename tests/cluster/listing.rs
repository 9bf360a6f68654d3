//! Scans: listing keys with a prefix.

use std::time::Duration;

use aft_core::KeyRange;
use aft_node::{ClientReply, NewValue, NodeConfig, Refusal, ScanRange};

use super::harness::{Cluster, key};

/// A cluster on a store that lists its keys, and one whose nodes list the keys that they know.
fn listing(nodes: usize) -> [Cluster; 2] {
    [true, false]
        .map(|lists_keys| Cluster::with(nodes, NodeConfig { lists_keys, ..NodeConfig::default() }))
}

#[test]
fn a_listing_has_the_transactions_own_writes_and_not_its_deletions() {
    for mut cluster in listing(1) {
        cluster.write(0, &[("a/1", "x"), ("a/2", "x"), ("b/1", "x")]);
        let txn = cluster.begin(0);
        cluster.put(0, &txn, "a/3", "new");
        cluster.put_new(0, &txn, "a/1", NewValue::DELETION);
        assert_eq!(cluster.list(0, Some(&txn), "a/"), ["a/2", "a/3"]);
        assert_eq!(cluster.list(0, None, "a/"), ["a/1", "a/2"], "the writes are not committed yet");
        assert_eq!(cluster.commit(0, &txn), Some(true));
        assert_eq!(cluster.list(0, None, "a/"), ["a/2", "a/3"]);
    }
}

#[test]
fn a_listing_shows_all_or_nothing_of_a_commit() {
    for mut cluster in listing(2) {
        cluster.write(0, &[("a/1", "old")]);
        cluster.settle();
        let txn = cluster.begin(0);
        assert_eq!(cluster.get(0, &txn, &["a/1"]).expect("a value"), [Some("old".to_owned())]);
        cluster.write(1, &[("a/1", "new"), ("a/2", "new")]);
        cluster.settle();
        assert_eq!(
            cluster.list(0, Some(&txn), "a/"),
            ["a/1"],
            "a/2 came together with the new a/1"
        );
        assert_eq!(cluster.list(0, None, "a/"), ["a/1", "a/2"]);
    }
}

#[test]
fn pages_together_have_each_key_once() {
    for mut cluster in listing(1) {
        let names: Vec<String> = (0..7).map(|number| format!("k{number}")).collect();
        let pairs: Vec<_> = names.iter().map(|name| (name.as_str(), "x")).collect();
        cluster.write(0, &pairs);
        for keys_max in [1, 3, 7, 8] {
            let txn = cluster.begin(0);
            let (mut found, mut after) = (Vec::new(), None);
            loop {
                let range = KeyRange { prefix: "k".to_owned(), after, up_to: None };
                let (keys, next) = cluster.page(0, Some(&txn), range, keys_max);
                found.extend(keys);
                after = next;
                if after.is_none() {
                    break;
                }
            }
            assert_eq!(found, names, "{keys_max} keys a page");
        }
        assert!(key("k0") < key("k1"));
    }
}

#[test]
fn pages_in_reverse_show_all_or_nothing_of_a_commit() {
    let below = |before| ScanRange::new(KeyRange::default(), Some(key(before)), true);
    for mut cluster in listing(1) {
        cluster.write(0, &[("a", "old"), ("c", "old"), ("e", "old"), ("g", "old")]);
        let txn = cluster.begin(0);
        let (first, next) = cluster.page(0, Some(&txn), below("g"), 1);
        assert_eq!((first, next), (vec!["e".to_owned()], Some(key("e"))));
        cluster.write(0, &[("b", "new"), ("f", "new")]);
        let (rest, next) = cluster.page(0, Some(&txn), below("e"), 10);
        assert_eq!((rest.concat(), next), ("ca".to_owned(), None), "b came together with f");
        assert_eq!(cluster.page(0, None, below("g"), 10).0.concat(), "fecba");
    }
}

/// A node that has evicted a key cannot list the keys any more.
#[test]
fn a_listing_without_the_store_is_whole_or_refused() {
    let config = NodeConfig { collects: true, index_keys_max: 2, ..NodeConfig::default() };
    let mut cluster = Cluster::with(1, config);
    cluster.write(0, &[("a/1", "x"), ("a/2", "x")]);
    assert_eq!(cluster.list(0, None, "a/"), ["a/1", "a/2"]);
    cluster.write(0, &[("b/1", "x")]);
    cluster.pass_following(Duration::from_secs(30));
    let range = KeyRange { prefix: "a/".to_owned(), ..KeyRange::default() };
    let answer = cluster.ask_page(0, None, range, 10);
    assert!(matches!(answer, ClientReply::Refused(Refusal::NotListed)), "{answer:?}");
}

/// The transaction's own write takes the place of `a/2` in the page.
#[test]
fn a_page_does_not_hide_that_a_missing_key_has_appeared() {
    for mut cluster in listing(1) {
        let txn = cluster.begin(0);
        assert_eq!(cluster.get(0, &txn, &["a/2"]), Ok(vec![None]));
        cluster.put(0, &txn, "a/1", "own");
        cluster.write(0, &[("a/2", "new"), ("b", "new")]);
        cluster.ask_page(
            0,
            Some(&txn),
            KeyRange { prefix: "a/".to_owned(), ..KeyRange::default() },
            1,
        );
        assert_ne!(cluster.get(0, &txn, &["b"]), Ok(vec![Some("new".to_owned())]));
    }
}

#[test]
fn results_of_ids_leave_a_full_index_before_the_keys_of_users() {
    let config = NodeConfig { collects: true, index_keys_max: 3, ..NodeConfig::default() };
    let mut cluster = Cluster::with(1, config);
    let result = |number: usize| format!("_aft.results/{number}");
    for number in 0..20 {
        cluster.write(0, &[(&result(number), "done"), (["a", "b"][number % 2], "1")]);
    }
    cluster.settle();
    assert!(cluster.status(0).garbage.evicted > 15);
    assert_eq!(cluster.list(0, None, "a"), ["a"]);
    assert_eq!(cluster.read(0, &result(0)).as_deref(), Some("done"));
}
