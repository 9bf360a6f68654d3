//! Watches: their states, their wake-ups and their expiries.

use aft_sim::{Feature, Flaw, Options, StoreKind};

use super::{assert_flaw_is_caught, assert_happens, on};

#[test]
fn watchers_follow_keys_and_prefixes_under_faults() {
    let kinds = [
        "watch: watcher: has a new state of keys",
        "watch: watcher: has a state in parts",
        "watch: watcher: goes on at another node",
        "watch: watcher: loses a value with a lifetime",
        "watch: watcher: learns of a deletion from a new listing",
        "watch: node: crashes",
        "watch: node: freezes",
        "watch: node: starts at the end of the log",
        "watch: clock: wrong",
    ];
    assert_happens(&on(StoreKind::Memory, Feature::Watch), &kinds);
}

#[test]
fn watches_keep_their_promises_on_each_store() {
    use StoreKind::{Anna, AnnaIsolation, DynamoDb, Embedded, Postgres, Redis, RedisCluster, S3};
    for store in [Embedded, Anna, AnnaIsolation, Postgres, S3, DynamoDb, Redis, RedisCluster] {
        let kinds = [
            "watch: watcher: has a new state of a prefix",
            "watch: watcher: wakes for the last commit",
        ];
        assert_happens(&on(store, Feature::Watch), &kinds);
    }
}

#[test]
fn watches_outlast_failovers() {
    let options = Options { failovers: true, ..on(StoreKind::Memory, Feature::Watch) };
    let kinds = ["watch: store: loses a commit", "watch: watcher: wakes for the last commit"];
    assert_happens(&options, &kinds);
}

#[test]
fn half_a_transaction_is_caught() {
    assert_flaw_is_caught(Flaw::ShowsParts, "each state is read-atomic");
}

#[test]
fn a_watch_that_goes_back_on_another_node_is_caught() {
    assert_flaw_is_caught(Flaw::ResumesWithoutLogScan, "a watch never goes back");
}

#[test]
fn a_watch_that_misses_commits_is_caught() {
    for promise in ["a watch arrives at the last state", "a commit wakes its watchers"] {
        assert_flaw_is_caught(Flaw::LosesNews, promise);
    }
}

#[test]
fn a_missed_expiry_is_caught() {
    assert_flaw_is_caught(Flaw::HidesLifetimes, "an expiry is a change");
}

#[test]
fn a_deletion_that_is_missed_between_two_listings_is_caught() {
    assert_flaw_is_caught(Flaw::KeepsUnlistedKeys, "a watch arrives at the last state");
}

#[test]
fn watchers_of_ephemeral_nodes_hold_whole_commits() {
    for store in [StoreKind::Postgres, StoreKind::Redis] {
        let options = Options { ephemeral: true, ..on(store, Feature::Watch) };
        let kinds = [
            "watch: watcher: has a new state of a prefix",
            "watch: watcher: has a new state of keys",
            "watch: ephemeral: is frozen",
        ];
        assert_happens(&options, &kinds);
    }
}
