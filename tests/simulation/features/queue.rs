//! The queue: delivery, order, exclusion, due times, progress, handlers' reads and operators' steps.

use aft_sim::{Feature, Flaw, Options, StoreKind};

use super::{assert_caught, assert_flaw_is_caught, assert_happens, on};
use crate::simulation::{RARE_CANARY_SEEDS, assert_caught_within};

fn assert_flaw_is_caught_on(store: StoreKind, flaw: Flaw, promise: &str) {
    assert_caught(promise, &Options { flaw: Some(flaw), ..on(store, Feature::Queue) });
}

#[test]
fn consumers_share_renew_fail_and_take_over_under_faults() {
    let kinds = [
        "queue: consumer: gets a shared message",
        "queue: consumer: gets an ordered message",
        "queue: consumer: gets a delayed message",
        "queue: consumer: gets a message after its pause",
        "queue: consumer: renews",
        "queue: consumer: loses a message",
        "queue: consumer: goes on after a refusal",
        "queue: consumer: takes a message over",
        "queue: consumer: acknowledges in a transaction",
        "queue: consumer: reads",
        "queue: consumer: gets a message under a limit",
        "queue: consumer: gets past failing messages",
        "queue: consumer: gets a redriven message",
        "queue: consumer: runs a job beside its overdue copy",
        "queue: sender: cancels",
        "queue: operator: pauses",
        "queue: operator: drops",
        "queue: operator: purges",
        "queue: group: is drained",
        "queue: node: crashes",
        "queue: node: freezes",
    ];
    assert_happens(&on(StoreKind::Memory, Feature::Queue), &kinds);
}

#[test]
fn each_store_delivers_all_messages() {
    use StoreKind::{Anna, AnnaIsolation, DynamoDb, Embedded, Postgres, Redis, RedisCluster, S3};
    for store in [Embedded, Anna, AnnaIsolation, Postgres, S3, DynamoDb, Redis, RedisCluster] {
        let kinds = ["queue: consumer: gets an ordered message", "queue: group: is drained"];
        assert_happens(&on(store, Feature::Queue), &kinds);
    }
}

#[test]
fn consumers_on_ephemeral_and_permanent_nodes_need_no_hint() {
    let kinds = [
        "queue: consumer: gets a shared message",
        "queue: consumer: takes a message over",
        "queue: consumer: is woken",
        "queue: ephemeral: is frozen",
        "queue: store: a hint comes",
        "queue: store: a hint is late",
        "queue: store: a hint is lost",
        "queue: store: a ready list loses an entry",
    ];
    for store in [StoreKind::Postgres, StoreKind::Redis] {
        assert_happens(&Options { ephemeral: true, ..on(store, Feature::Queue) }, &kinds);
    }
}

#[test]
fn messages_from_sql_arrive() {
    let kinds = ["queue: consumer: gets a message from SQL", "queue: sql: rolls back"];
    assert_happens(&on(StoreKind::Postgres, Feature::Queue), &kinds);
}

#[test]
fn a_node_that_cannot_list_resumes_a_group() {
    // In these seeds, the last consumer's node has only a part of the keys, and the group is paused.
    for seed in [90_000_058, 90_000_161] {
        let report = aft_sim::run(seed, &on(StoreKind::S3, Feature::Queue));
        assert_eq!(report.violations, [], "seed {seed}");
    }
}

#[test]
fn a_failed_message_stays_behind_when_a_node_gives_it_back() {
    // In these seeds, a round reserves the message together with an earlier one, and delivers only that.
    // In the last one, the message fails in the round that makes a node's own list.
    for seed in [91_000_111, 91_000_167, 91_000_951] {
        let report = aft_sim::run(seed, &on(StoreKind::Postgres, Feature::Queue));
        assert_eq!(report.violations, [], "seed {seed}");
    }
}

#[test]
fn a_clock_that_jumps_neither_hides_a_lost_receipt_nor_spares_a_message_its_purge() {
    // After a restart, the clock is years ahead in the first seed, and has gone back by seconds in the second one.
    for seed in [91_002_314, 91_002_357] {
        let report = aft_sim::run(seed, &on(StoreKind::Embedded, Feature::Queue));
        assert_eq!(report.violations, [], "seed {seed}");
    }
}

#[test]
fn a_lost_wake_up_is_caught() {
    assert_flaw_is_caught(Flaw::LosesWakeUps, "a message wakes a waiting consumer");
}

#[test]
fn the_queue_outlasts_failovers() {
    let options = Options { failovers: true, ..on(StoreKind::Memory, Feature::Queue) };
    assert_happens(&options, &["queue: store: loses a commit", "queue: group: is drained"]);
}

#[test]
fn a_message_that_is_dropped_after_a_failure_is_caught() {
    assert_flaw_is_caught(Flaw::ForgetsFailures, "each group gets each message");
}

#[test]
fn a_message_that_an_outdated_receipt_acknowledges_is_caught() {
    assert_flaw_is_caught(Flaw::AcceptsOutdatedReceipts, "a refused receipt acknowledges nothing");
}

#[test]
fn messages_of_a_key_that_overtake_or_accompany_each_other_are_caught() {
    for promise in ["messages come in order", "messages of a key come one at a time"] {
        assert_flaw_is_caught(Flaw::IgnoresKeys, promise);
    }
}

#[test]
fn a_message_that_two_consumers_hold_is_caught() {
    assert_flaw_is_caught(Flaw::ShortLeases, "one consumer holds a message");
}

#[test]
fn a_message_that_comes_too_early_is_caught() {
    assert_flaw_is_caught(Flaw::IgnoresDelays, "no message comes before it is due");
    assert_flaw_is_caught(Flaw::IgnoresPauses, "a failure counts, and pauses its message");
}

#[test]
fn a_transaction_that_commits_without_its_acknowledgement_is_caught() {
    assert_flaw_is_caught(Flaw::IgnoresAcks, "an acknowledged transaction takes effect once");
}

#[test]
fn a_cancelled_message_that_comes_is_caught() {
    assert_flaw_is_caught(Flaw::IgnoresCancels, "a cancelled message does not come");
}

#[test]
fn failing_messages_that_keep_their_places_are_caught() {
    for promise in ["failing messages starve no other", "a message that comes again goes behind"] {
        assert_flaw_is_caught(Flaw::KeepsPlaces, promise);
    }
}

#[test]
fn a_ready_list_that_does_not_heal_is_caught() {
    for store in [StoreKind::Postgres, StoreKind::Redis] {
        assert_flaw_is_caught_on(store, Flaw::HealsNoList, "each group gets each message");
    }
}

#[test]
fn an_order_by_the_clocks_of_nodes_is_caught() {
    let options =
        Options { flaw: Some(Flaw::OrdersByIds), ..on(StoreKind::Postgres, Feature::Queue) };
    assert_caught_within(RARE_CANARY_SEEDS, "messages come in order", &options);
}

#[test]
fn a_handler_that_misses_an_earlier_commit_is_caught() {
    let promise = "a handler sees what came before its message";
    assert_flaw_is_caught(Flaw::DeliversWithoutLogScan, promise);
}

#[test]
fn a_group_beyond_its_limit_is_caught() {
    assert_flaw_is_caught(Flaw::IgnoresLimits, "consumers hold no more than the limit");
}

#[test]
fn a_forgotten_overdue_job_is_caught() {
    for promise in [
        "at most two copies of a message run",
        "a key waits for its overdue job",
        "an overdue job keeps its place",
        "a time-out pauses its message",
    ] {
        assert_flaw_is_caught(Flaw::ForgetsOverdueJobs, promise);
    }
}

#[test]
fn a_delivery_in_a_pause_is_caught() {
    assert_flaw_is_caught(Flaw::IgnoresPausedGroups, "a paused group gets no message");
}

#[test]
fn a_dropped_or_purged_message_that_comes_is_caught() {
    for flaw in [Flaw::IgnoresDrops, Flaw::IgnoresPurges] {
        assert_flaw_is_caught(flaw, "a dropped message does not come");
    }
}

#[test]
fn a_redriven_message_with_another_id_is_caught() {
    assert_flaw_is_caught(Flaw::ShowsStoredIds, "a message keeps its id");
}

#[test]
fn a_message_from_sql_that_does_not_follow_its_transaction_is_caught() {
    let store = StoreKind::Postgres;
    assert_flaw_is_caught_on(store, Flaw::IgnoresRollbacks, "no message without its commit");
    assert_flaw_is_caught_on(store, Flaw::LosesSqlCommits, "each group gets each message");
}

#[test]
fn a_message_whose_acknowledgement_a_failover_has_lost_keeps_the_order() {
    let options = Options { nodes: 1, ..on(StoreKind::Redis, Feature::Queue) };
    assert_eq!(aft_sim::run(92_002_720, &options).violations, []);
}

#[test]
fn a_purge_on_a_slow_store_is_answered_in_time() {
    let options = Options { nodes: 1, ..on(StoreKind::Postgres, Feature::Queue) };
    assert_eq!(aft_sim::run(702_496, &options).violations, []);
}
