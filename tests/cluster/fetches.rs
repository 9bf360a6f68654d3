//! Values come from the store within a budget of bytes.

use aft_core::KeyRange;
use aft_node::{ClientReply, Event, NodeConfig, Refusal, StoreRequest};

use super::harness::{Cluster, some};

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const VALUE: &str = "ten bytes.";

/// A node without a cache, on a store with six values of ten bytes.
fn cluster(config: NodeConfig) -> Cluster {
    let config = NodeConfig { cache_bytes_max: 0, value_bytes_max: 10, ..config };
    let mut cluster = Cluster::with(1, config);
    cluster.write(0, &NAMES.map(|name| (name, VALUE)));
    cluster
}

fn reversed(keys: &str) -> String {
    keys.chars().rev().collect()
}

#[test]
fn a_page_ends_where_its_values_exceed_the_limit() {
    assert_eq!(pages_within(25, false), ["ab", "cd", "ef"]);
    assert_eq!(pages_within(25, true), ["ef", "cd", "ab"].map(reversed));
}

#[test]
fn a_page_has_one_value_that_exceeds_the_limit() {
    assert_eq!(pages_within(5, false), NAMES);
}

/// The keys of each page of a scan with values. They are the same inside and outside of a transaction.
fn pages_within(page_bytes_max: usize, reverse: bool) -> Vec<String> {
    let config = NodeConfig { page_bytes_max, fetch_bytes_max: 40, ..NodeConfig::default() };
    let mut cluster = cluster(config);
    let mut scans = Vec::new();
    for txn in [None, Some(cluster.begin(0))] {
        let mut pages = Vec::new();
        let mut range = aft_node::ScanRange::new(KeyRange::default(), None, reverse);
        loop {
            let txn = txn.clone();
            let request_id = cluster.send_request(0, |request_id| Event::Scan {
                request_id,
                txn,
                range: range.clone(),
                keys_max: 100,
                with_values: true,
            });
            let ClientReply::Listed { keys, next } = cluster.answer(request_id) else { panic!() };
            assert!(keys.iter().all(|(_, read)| read.value.as_deref() == Some(VALUE.as_bytes())));
            pages.push(keys.iter().map(|(key, _)| key.as_str()).collect::<String>());
            let Some(next) = next else { break };
            range.continue_behind(next);
        }
        scans.push(pages);
    }
    assert_eq!(scans[0], scans[1]);
    scans.remove(0)
}

#[test]
fn a_get_is_refused_when_its_values_exceed_the_limit() {
    let mut cluster = cluster(NodeConfig { get_bytes_max: 45, ..NodeConfig::default() });
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["a"; 5]), Err(Refusal::ReplyTooLarge { max: 45 }));
    assert_eq!(cluster.get(0, &txn, &NAMES[..4]), Ok(vec![some(VALUE); 4]));
}

#[test]
fn gets_wait_until_the_budget_has_room_for_them() {
    let mut cluster = cluster(NodeConfig { fetch_bytes_max: 40, ..NodeConfig::default() });
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["a"]), Ok(vec![some(VALUE)]));
    cluster.holds_store = true;
    let gets = NAMES.map(|name| cluster.send_get(0, &txn, &[name]));
    let held = cluster.take_held();
    let allowances = held.iter().map(|(.., request)| match request {
        StoreRequest::Versions(_, bytes) => *bytes,
        _ => 0,
    });
    assert_eq!(allowances.sum::<usize>(), 40);
    cluster.put_back(held);
    cluster.holds_store = false;
    cluster.release();
    for get in gets {
        assert_eq!(cluster.values(get), Ok(vec![some(VALUE)]));
    }
}

#[test]
fn overwritten_values_leave_the_cache_and_stay_readable() {
    let cache_bytes_max = 1 << 20;
    let mut cluster = Cluster::with(1, NodeConfig { cache_bytes_max, ..NodeConfig::default() });
    let value = |round: usize| format!("{round:4096}");
    cluster.write(0, &[("a", &value(0)), ("b", &value(0))]);
    let reader = cluster.begin(0);
    assert_eq!(cluster.get(0, &reader, &["a"]), Ok(vec![some(&value(0))]));
    for round in 1..=100 {
        cluster.write(0, &[("a", &value(round)), ("b", &value(round))]);
    }
    let cached = cluster.status(0).cached_bytes;
    assert!((cache_bytes_max / 16..cache_bytes_max / 12).contains(&cached), "{cached}");
    assert_eq!(cluster.get(0, &reader, &["b"]), Ok(vec![some(&value(0))]));
    let later = cluster.begin(0);
    cluster.holds_store = true;
    assert_eq!(cluster.get(0, &later, &["b"]), Ok(vec![some(&value(100))]));
}

/// Lets a get of these keys reach its deadline while the store is still sending the values.
fn outlast_a_get(cluster: &mut Cluster, keys: &[&str]) {
    cluster.holds_store = true;
    let txn = cluster.begin(0);
    let request_id = cluster.send_get(0, &txn, keys);
    assert!(matches!(cluster.values(request_id), Err(Refusal::Deadline(_))));
}

/// The number of keys in each held request for values. The requests stay held.
fn held_fetches(cluster: &mut Cluster) -> Vec<usize> {
    let held = cluster.take_held();
    let sizes = held.iter().filter_map(|(.., request)| match request {
        StoreRequest::Versions(wanted, _) => Some(wanted.len()),
        _ => None,
    });
    let sizes = sizes.collect();
    cluster.put_back(held);
    sizes
}

#[test]
fn later_gets_wait_for_a_fetch_that_has_outlasted_its_get() {
    let mut cluster = cluster(NodeConfig::default());
    outlast_a_get(&mut cluster, &["a"]);
    outlast_a_get(&mut cluster, &["a"]);
    let txn = cluster.begin(0);
    let same = cluster.send_get(0, &txn, &["a"]);
    let more = cluster.send_get(0, &txn, &["a", "b", "c"]);
    assert_eq!(held_fetches(&mut cluster), [1]);
    cluster.release();
    assert_eq!(cluster.values(same), Ok(vec![some(VALUE)]));
    assert_eq!(held_fetches(&mut cluster), [2], "only the rest is fetched");
    cluster.release();
    assert_eq!(cluster.values(more), Ok(vec![some(VALUE); 3]));
    assert!(cluster.node(0).retained_entries().iter().all(|(table, _)| !table.contains("fetches")));
}

#[test]
fn a_get_asks_the_store_itself_when_the_fetch_that_it_waits_for_fails() {
    let mut cluster = cluster(NodeConfig::default());
    outlast_a_get(&mut cluster, &["a"]);
    let txn = cluster.begin(0);
    let request_id = cluster.send_get(0, &txn, &["a"]);
    cluster.fail_held();
    assert_eq!(held_fetches(&mut cluster), [1]);
    cluster.release();
    assert_eq!(cluster.values(request_id), Ok(vec![some(VALUE)]));
}
