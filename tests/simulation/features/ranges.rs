//! Listings with both bounds, and in reverse.

use aft_sim::{Feature, Flaw, Options, StoreKind};

use super::{assert_caught, assert_happens, on};

#[test]
fn each_store_that_lists_keys_does_so_in_reverse() {
    use StoreKind::{Embedded, Memory, Postgres, Redis, RedisCluster};
    for store in [Memory, Embedded, Postgres, Redis, RedisCluster] {
        let options = Options { dag: true, ..on(store, Feature::Ranges) };
        assert_happens(&options, &["ranges: ask: last keys", "ranges: result: conflict"]);
    }
}

#[test]
fn a_node_lists_its_index_in_reverse() {
    let kinds = ["ranges: client: lists keys in reverse", "ranges: answer: listed"];
    assert_happens(&on(StoreKind::S3, Feature::Ranges), &kinds);
}

#[test]
fn a_key_that_is_missing_in_a_listing_in_reverse_is_caught() {
    let options = Options { flaw: Some(Flaw::SkipsGreatestKey), ..Options::default() };
    assert_caught("what a node told of is read there", &options);
}
