//! Locks: tokens, leases and fences.

use aft_sim::{Feature, Flaw, Options, StoreKind};

use super::{assert_flaw_is_caught, assert_happens, on};

#[test]
fn holders_wait_renew_commit_and_lose_their_locks_under_faults() {
    let kinds = [
        "locks: holder: gets the lock after a wait",
        "locks: holder: renews",
        "locks: holder: commits on another node",
        "locks: holder: is stopped at the fence",
        "locks: holder: is stopped at the commit on another node",
        "locks: node: crashes",
        "locks: node: freezes",
        "locks: clock: wrong",
    ];
    assert_happens(&on(StoreKind::Memory, Feature::Locks), &kinds);
}

#[test]
fn each_store_with_guards_stops_a_holder_that_was_replaced() {
    use StoreKind::{DynamoDb, Embedded, Postgres, Redis, RedisCluster};
    for store in [Embedded, Postgres, DynamoDb, Redis, RedisCluster] {
        let kinds = ["locks: holder: commits", "locks: holder: is stopped at the commit"];
        assert_happens(&on(store, Feature::Locks), &kinds);
    }
}

#[test]
fn locks_on_anna_stop_a_holder_that_was_replaced() {
    let kinds = ["locks: holder: commits", "locks: holder: is stopped at the fence"];
    assert_happens(&on(StoreKind::AnnaIsolation, Feature::Locks), &kinds);
}

#[test]
fn locks_outlast_failovers() {
    let options = Options { failovers: true, ..on(StoreKind::Memory, Feature::Locks) };
    assert_happens(&options, &["locks: store: loses a commit", "locks: holder: commits"]);
}

#[test]
fn tokens_that_begin_again_are_caught() {
    assert_flaw_is_caught(Flaw::WrapsTokens, "tokens grow");
}

#[test]
fn commits_without_their_fence_are_caught() {
    assert_flaw_is_caught(Flaw::IgnoresFences, "a holder sees all earlier writes");
}

#[test]
fn a_fence_that_the_commit_does_not_check_is_caught() {
    assert_flaw_is_caught(Flaw::UnguardedFences, "no commit after a later holder");
}

#[test]
fn a_lease_that_ends_before_its_holder_thinks_so_is_caught() {
    assert_flaw_is_caught(Flaw::LongLeases, "a lease excludes other holders");
}
