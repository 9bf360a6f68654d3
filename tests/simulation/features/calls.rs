//! Cloudburst's calls: schedulers, agents and executors together, on each store.

use aft_sim::{Feature, Options, StoreKind};

use super::{assert_happens, on};
use crate::simulation::seeds;

/// Runs one seed for each `share` seeds of the other runs. No promise may be broken, and the judge must have something to judge.
fn assert_unbroken(options: &Options, share: u64) {
    for seed in 0..seeds() / share {
        assert_eq!(aft_sim::run(seed, options).violations, [], "seed {seed}, {options:?}");
    }
    let kinds = [
        "calls: call: gets a direct result",
        "calls: call: gets a result in its future",
        "calls: audit: reads the effects of calls",
    ];
    assert_happens(options, &kinds);
}

#[test]
fn each_fault_and_each_rule_of_calls_happens() {
    let kinds = [
        "calls: scheduler: is killed",
        "calls: scheduler: is paused",
        "calls: scheduler: is paused beyond a takeover",
        "calls: scheduler: is paused beyond the retry window",
        "calls: scheduler: is stopped",
        "calls: scheduler: gets a rival",
        "calls: scheduler: is cut off",
        "calls: sidecar: is killed",
        "calls: sidecar: is paused",
        "calls: sidecar: is cut off",
        "calls: executor: is killed",
        "calls: executor: is paused",
        "calls: executor: is cut off",
        "calls: executor: message lost",
        "calls: executor: is told to stop its function",
        "calls: link: message lost",
        "calls: link: message late",
        "calls: run: begins with a fresh read",
        "calls: run: begins with session tokens",
        "calls: run: has several functions",
        "calls: run: seals after several functions",
        "calls: run: fails in a later function",
        "calls: run: is lost",
        "calls: run: is withdrawn",
        "calls: run: is declined",
        "calls: run: lacks its code",
        "calls: run: loses its executor",
        "calls: attempt: has a conflict",
        "calls: attempt: joins branches that disagree",
        "calls: attempt: joins branches that overlap",
        "calls: attempt: finds a replay",
        "calls: commit: yields to the line",
        "calls: commit: comes too late",
        "calls: commit: is settled",
        "calls: commit: turns out to be aborted",
        "calls: commit: has a broken premise",
        "calls: error: is confirmed",
        "calls: client_id: has its result at two schedulers",
        "calls: call: commits branches that update one key",
        "calls: call: is slow, and commits in its turn",
        "calls: call: gets the result of a continuation",
        "calls: call: has a continuation that fails",
        "calls: call: is cancelled",
        "calls: call: ends without a function",
        "calls: call: reuses an id",
        "calls: call: gives up",
        "calls: call: ends in doubt",
    ];
    assert_happens(&on(StoreKind::Memory, Feature::Calls), &kinds);
}

#[test]
fn calls_keep_their_promises_on_stores_with_conditional_writes() {
    use StoreKind::{DynamoDb, Embedded, Memory, Postgres, Redis, RedisCluster};
    assert_unbroken(&on(Memory, Feature::Calls), 2);
    // S3 has no sets, and so no catalog of DAGs.
    for store in [Embedded, Postgres, Redis, RedisCluster, DynamoDb] {
        assert_unbroken(&on(store, Feature::Calls), 10);
    }
}

#[test]
fn calls_keep_their_promises_on_anna() {
    for store in [StoreKind::Anna, StoreKind::AnnaIsolation] {
        assert_unbroken(&on(store, Feature::Calls), 20);
    }
}

#[test]
fn a_seed_repeats_its_calls_exactly() {
    let options = on(StoreKind::Memory, Feature::Calls);
    for seed in 0..3 {
        assert_eq!(aft_sim::run(seed, &options), aft_sim::run(seed, &options), "seed {seed}");
    }
}
