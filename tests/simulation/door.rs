//! The runs with doors: all that they are to show happens, and their judge finds faults.

use aft_sim::{Flaw, Options, StoreKind};

use super::{assert_caught, assert_floors_are_reached, seeds};

fn cluster(flaw: Option<Flaw>) -> Options {
    Options { nodes: 3, flaw, ..Options::default() }
}

fn assert_happen(options: &Options, floors: &[&[(&str, u64)]]) {
    assert_floors_are_reached(seeds() / 5, floors, |seed| {
        let report = aft_sim::run(seed, &Options { doors: true, ..options.clone() });
        assert_eq!(report.violations, [], "seed {seed}, {options:?}");
        report.counts
    });
}

/// Each floor is about a third of the measured count.
#[test]
fn every_feature_of_the_door_meets_every_kind_of_fault() {
    assert_happen(&Options::default(), &[ANY_NODE]);
    assert_happen(&cluster(None), &[ANY_NODE, CLUSTER]);
}

const ANY_NODE: &[(&str, u64)] = &[
    ("door: check: fails", 80),
    ("door: clock: wrong", 40),
    ("door: commit: adds", 200),
    ("door: commit: after a hand-over", 40),
    ("door: commit: checks a version", 90),
    ("door: commit: draws a ticket", 30),
    ("door: commit: in a scope", 140),
    ("door: commit: in one request", 370),
    ("door: commit: is repeated", 50),
    ("door: commit: under a handed-out id", 125),
    ("door: commit: under a successor", 4),
    ("door: node: crashes", 130),
    ("door: node: ends after it was drained", 5),
    ("door: messages: a dead letter arrives", 25),
    ("door: messages: a group is removed", 11),
    ("door: messages: a group receives", 300),
    ("door: messages: a message ends a wait", 60),
    ("door: messages: an emit is aborted", 55),
    ("door: messages: an undeclared group receives", 30),
    ("door: messages: is empty in the end", 22),
    ("door: outcome: aborted", 180),
    ("door: outcome: committed", 55),
    ("door: read: is confirmed", 10),
    ("door: read: is fresh", 20),
    ("door: read: is fresh after a hand-over", 15),
    ("door: read: is serializable", 15),
    ("door: replay: after a lost race", 1),
    ("door: replay: after a lost reply", 120),
    ("door: replay: is pending", 28),
    ("door: replay: of a late result", 20),
    ("door: replay: of a total", 75),
    ("door: replay: under a handed-out id", 150),
    ("door: request: has no reply", 1_000),
    ("door: reused: other fingerprint", 14),
    ("door: reused: other operation", 20),
    ("door: reused: other steps", 30),
    ("door: step: beside others of its attempt", 40),
    ("door: store: fails after", 800),
    ("door: store: fails before", 700),
    ("door: store: fails over", 12),
    ("door: store: lands later", 400),
    ("door: store: refuses", 70),
];

const CLUSTER: &[(&str, u64)] = &[
    ("door: commit: on the node that handed on", 10),
    ("door: log: cannot be read", 400),
    ("door: network: cut off", 4_000),
    ("door: network: message lost", 4_000),
    ("door: node: freezes", 35),
    ("door: replay: on another node", 125),
];

#[test]
fn the_door_breaks_no_promise_on_any_store() {
    use StoreKind::{Anna, AnnaIsolation, DynamoDb, Embedded, Postgres, Redis, RedisCluster, S3};
    for store in [Embedded, Anna, AnnaIsolation, Postgres, S3, DynamoDb, Redis, RedisCluster] {
        let nodes = if store == Embedded { 1 } else { 2 };
        let mut missing =
            vec!["door: commit: under a handed-out id", "door: messages: a group receives"];
        // A run with many faults has few commits, so further seeds follow until each kind has happened.
        for seed in 1..50 {
            let report =
                aft_sim::run(seed, &Options { store, nodes, doors: true, ..Options::default() });
            assert_eq!(report.violations, [], "seed {seed}, {store:?}");
            missing.retain(|kind| report.counts.of(kind) == 0);
            if missing.is_empty() && seed >= 4 {
                break;
            }
        }
        assert!(missing.is_empty(), "never happened on {store:?}: {missing:?}");
    }
}

fn assert_flaw_is_caught(flaw: Flaw, promise: &str) {
    assert_caught(promise, &cluster(Some(flaw)));
}

#[test]
fn a_replay_without_its_result_is_caught() {
    assert_flaw_is_caught(Flaw::LosesResults, "a replay repeats the result");
}

#[test]
fn a_replay_for_other_work_is_caught() {
    assert_flaw_is_caught(Flaw::LosesOperations, "once means this operation");
}

#[test]
fn scopes_that_share_an_id_are_caught() {
    assert_flaw_is_caught(Flaw::IgnoresScopes, "replies tell the outcome");
}

#[test]
fn a_repeated_request_that_takes_effect_again_is_caught() {
    for promise in ["once", "each id adds once", "an add has one total"] {
        assert_flaw_is_caught(Flaw::IgnoresIds, promise);
    }
}

#[test]
fn an_increment_that_outlives_its_predecessor_is_caught() {
    assert_flaw_is_caught(Flaw::LooseChains, "the sum is right");
}

#[test]
fn adds_and_checks_without_guards_are_caught() {
    for promise in [
        "the sum is right",
        "a check holds at the commit",
        "a failed check is true",
        "the default level has no write skew",
    ] {
        assert_flaw_is_caught(Flaw::UnguardedSteps, promise);
    }
}

#[test]
fn an_outdated_read_is_caught_if_it_was_fresh_or_confirmed() {
    for flaw in [Flaw::IgnoresFresh, Flaw::ConfirmsNothing] {
        assert_flaw_is_caught(flaw, "the store has the last word");
    }
}

#[test]
fn a_message_of_an_aborted_transaction_is_caught() {
    assert_flaw_is_caught(Flaw::EmitsBeforeCommit, "no message without its commit");
}

#[test]
fn a_message_that_is_deleted_before_a_group_has_it_is_caught() {
    assert_flaw_is_caught(Flaw::OverlooksGroups, "each group gets each message");
}

#[test]
fn a_door_that_does_not_wait_for_the_log_is_caught() {
    assert_flaw_is_caught(Flaw::RemovesWithoutLogScan, "the store has the last word");
}

#[test]
fn handled_messages_that_stay_are_caught() {
    assert_flaw_is_caught(Flaw::KeepsMessages, "handled messages are deleted");
}

#[test]
fn a_failing_message_that_never_becomes_a_dead_letter_is_caught() {
    assert_flaw_is_caught(Flaw::LosesDeliveries, "a group comes to an end");
}
