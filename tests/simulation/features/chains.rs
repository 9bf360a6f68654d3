//! Chains of functions whose transactions travel in tokens.

use aft_sim::{Feature, Flaw, Options, StoreKind};

use super::{assert_caught, assert_flaw_is_caught, assert_happens, on};

/// For a flaw that shows only if a node keeps its moment through a whole probe.
fn assert_caught_on_one_node(flaw: Flaw, promise: &str) {
    assert_caught(
        promise,
        &Options { nodes: 1, fair: true, flaw: Some(flaw), ..Options::default() },
    );
}

#[test]
fn chains_fork_join_and_repeat_functions_under_faults() {
    let kinds = [
        "chains: chain: commits after several nodes",
        "chains: chain: commits after a join",
        "chains: chain: commits with further tokens",
        "chains: chain: commits with a repeated function",
        "chains: chain: commits guarded",
        "chains: function: reads a long value",
        "chains: function: fails and leaves the chain open",
        "chains: function: finds the commit",
        "chains: function: meets a conflict",
        "chains: function: misses a collected version",
        "chains: chain: commits named branches",
        "chains: function: joins branches that overlap",
        "chains: function: joins two runs of one step",
        "chains: function: finds the abort",
        "chains: function: aborts after a newer try has begun",
        "chains: function: looks for a job that has moved",
        "chains: report: agrees in a later try",
        "chains: sale: commits in a chain",
        "chains: sale: commits in a plain transaction",
        "chains: sale: meets its bound",
        "chains: node: crashes",
    ];
    assert_happens(&on(StoreKind::Memory, Feature::Chains), &kinds);
}

#[test]
fn chains_commit_on_each_store() {
    use StoreKind::{Anna, AnnaIsolation, DynamoDb, Embedded, Postgres, Redis, RedisCluster, S3};
    for store in [Embedded, Anna, AnnaIsolation, Postgres, S3, DynamoDb, Redis, RedisCluster] {
        assert_happens(&on(store, Feature::Chains), &["chains: chain: commits after a join"]);
    }
}

#[test]
fn chains_pass_ephemeral_nodes_and_failovers() {
    for store in [StoreKind::Postgres, StoreKind::Redis] {
        let options = Options { ephemeral: true, failovers: true, ..on(store, Feature::Chains) };
        let kinds = [
            "chains: chain: commits after several nodes",
            "chains: function: is cut by a failover",
        ];
        assert_happens(&options, &kinds);
    }
}

#[test]
fn a_fractured_read_across_functions_is_caught() {
    assert_flaw_is_caught(Flaw::UnpacksNoReads, "no fractured reads across functions");
}

#[test]
fn a_function_that_takes_effect_twice_is_caught() {
    assert_flaw_is_caught(Flaw::RepeatsAfterWrites, "only the runs whose tokens went on count");
}

#[test]
fn a_guard_that_is_lost_between_functions_is_caught() {
    assert_flaw_is_caught(Flaw::UnpacksNoGuard, "a guard holds across functions");
}

#[test]
fn a_step_that_misses_its_session_is_caught() {
    assert_caught_on_one_node(Flaw::IgnoresStepSessions, "a chain behaves as one block");
}

#[test]
fn a_commit_after_an_abort_is_caught() {
    assert_flaw_is_caught(Flaw::IgnoresStepAborts, "a chain behaves as one block");
}

#[test]
fn a_lost_update_among_branches_is_caught() {
    assert_flaw_is_caught(Flaw::IgnoresStepNames, "branches lose no update");
}

#[test]
fn branches_that_never_agree_are_caught() {
    assert_flaw_is_caught(Flaw::IgnoresMoments, "branches agree beside a busy writer");
}

#[test]
fn a_scan_of_two_moments_is_caught() {
    assert_caught_on_one_node(Flaw::MixesMoments, "branches agree beside a busy writer");
}

#[test]
fn a_doubled_addition_is_caught() {
    assert_flaw_is_caught(Flaw::AddsTwice, "an addition counts once");
}

#[test]
fn a_sum_out_of_its_bounds_is_caught() {
    assert_flaw_is_caught(Flaw::IgnoresBounds, "additions keep their bounds");
}
