//! Nodes and requests that are away while the store forgets, and nodes with unequal options.

use aft_sim::{Feature, Flaw, Options, StoreKind};

use super::{assert_flaw_is_caught, assert_happens, on};
use crate::simulation::{RARE_CANARY_SEEDS, assert_caught_within};

const AWAY: [&str; 3] = [
    "absences: node: is away while the store forgets",
    "absences: node: the elapsed time hides an absence",
    "absences: store: a request is away while the store forgets",
];

#[test]
fn nodes_and_requests_return_after_the_store_has_forgotten() {
    use StoreKind::{DynamoDb, Memory, Postgres, Redis, RedisCluster, S3};
    for store in [Memory, Postgres, Redis, RedisCluster, S3, DynamoDb] {
        assert_happens(&on(store, Feature::Absences), &AWAY);
    }
}

#[test]
fn ephemeral_nodes_return() {
    for store in [StoreKind::Postgres, StoreKind::Redis] {
        assert_happens(&Options { ephemeral: true, ..on(store, Feature::Absences) }, &AWAY);
    }
}

#[test]
fn a_commit_comes_from_below_the_horizon() {
    let kinds = ["absences: store: a commit is below the horizon"];
    assert_happens(&on(StoreKind::Memory, Feature::Absences), &kinds);
}

#[test]
fn a_node_that_misses_a_deletion_is_caught() {
    assert_flaw_is_caught(Flaw::HidesHorizon, "commits are seen everywhere");
}

#[test]
fn a_store_that_takes_a_commit_from_below_its_horizon_is_caught() {
    let options = Options { nodes: 3, flaw: Some(Flaw::TakesLateCommits), ..Options::default() };
    assert_caught_within(RARE_CANARY_SEEDS, "answers agree", &options);
}

#[test]
fn outcomes_that_go_by_the_shortest_window_are_caught() {
    assert_flaw_is_caught(Flaw::KeepsNoTimes, "once");
}
