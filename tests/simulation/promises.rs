//! No promise is broken: on each store, alone and in a cluster.

use aft_sim::{Options, Report, StoreKind};

use super::{
    around_first_commits, cluster, on, on_anna, seeds, unbroken, unbroken_and, unbroken_until,
};

fn has_spread_commits(total: &Report, seeds: u64) -> bool {
    total.spread_commits as u64 > seeds
}

#[test]
fn no_promise_is_broken_under_any_seed() {
    unbroken(seeds(), |_| Options::default());
}

#[test]
fn no_promise_is_broken_on_a_simulated_anna() {
    unbroken(seeds() / 4, |_| on_anna());
}

#[test]
fn no_promise_is_broken_on_a_simulated_redis() {
    unbroken(seeds() / 5, |_| on(StoreKind::Redis));
}

#[test]
fn no_promise_is_broken_on_an_embedded_store_with_a_simulated_disk() {
    unbroken(seeds() / 5, |_| on(StoreKind::Embedded));
}

#[test]
fn no_promise_is_broken_in_a_cluster() {
    let talks_and_freezes = |total: &Report, seeds: u64| {
        total.messages as u64 > 50 * seeds && total.freezes as u64 > seeds / 20
    };
    unbroken_and(seeds() / 3, |seed| cluster(seed, false), talks_and_freezes);
}

#[test]
fn no_promise_is_broken_by_transactions_over_several_nodes() {
    unbroken_and(seeds() / 3, |seed| cluster(seed, true), has_spread_commits);
}

/// In a fair run, no version is deleted that a running transaction may need. Fewer than one read in a
/// thousand is refused although a readable version exists.
#[test]
fn nothing_that_is_needed_is_deleted_in_fair_runs() {
    let options = |seed| Options { fair: true, ..cluster(seed, true) };
    let rarely_refuses = |total: &Report, _| total.refused * 1_000 < total.reads;
    let total = unbroken_until(seeds() / 10, options, rarely_refuses);
    assert_eq!((total.crashes, total.gone), (0, 0));
}

#[test]
fn no_get_is_aborted_around_the_first_commits_of_keys() {
    let reads_initial_values = |total: &Report, _| total.counts.of("result: initial values") > 0;
    unbroken_until(seeds() / 10, |_| around_first_commits(), reads_initial_values);
}

#[test]
fn no_promise_is_broken_on_a_simulated_anna_with_isolation() {
    let options =
        |seed| Options { store: StoreKind::AnnaIsolation, ..cluster(seed % 3, seed % 2 == 0) };
    unbroken(seeds() / 20, options);
}

#[test]
fn no_promise_is_broken_in_a_cluster_on_a_simulated_anna() {
    let options = |seed| Options { store: StoreKind::Anna, ..cluster(seed % 3, true) };
    unbroken_and(seeds() / 20, options, has_spread_commits);
}

#[test]
fn no_promise_is_broken_on_simulated_object_stores() {
    for store in [StoreKind::S3, StoreKind::DynamoDb] {
        unbroken(seeds() / 10, |_| on(store));
        unbroken_and(
            seeds() / 20,
            |seed| Options { store, ..cluster(seed % 3, true) },
            has_spread_commits,
        );
    }
}

#[test]
fn no_promise_is_broken_on_a_simulated_postgres() {
    let store = StoreKind::Postgres;
    unbroken(seeds() / 10, |_| on(store));
    unbroken_and(
        seeds() / 20,
        |seed| Options { store, ..cluster(seed % 3, true) },
        has_spread_commits,
    );
}

#[test]
fn no_promise_is_broken_by_failovers_that_lose_commits() {
    for store in [StoreKind::Redis, StoreKind::RedisCluster, StoreKind::Postgres] {
        let options = |seed| Options { store, failovers: true, ..cluster(seed % 2, true) };
        let skips_log = |total: &Report| total.counts.of("event: log is skipped") > 0;
        let can_skip_log = store != StoreKind::RedisCluster;
        let total = unbroken_until(seeds() / 20, options, |total, _| {
            total.counts.of("store: loses a commit") > 0 && (skips_log(total) || !can_skip_log)
        });
        assert_eq!(skips_log(&total), can_skip_log, "{store:?}");
    }
}

#[test]
fn no_promise_is_broken_in_a_cluster_on_a_simulated_redis() {
    let options = |seed| Options { store: StoreKind::Redis, ..cluster(seed % 3, true) };
    unbroken_and(seeds() / 10, options, has_spread_commits);
}

#[test]
fn no_promise_is_broken_on_a_simulated_redis_cluster() {
    let options = |seed| Options { store: StoreKind::RedisCluster, ..cluster(seed % 3, true) };
    let kinds = ["client: commits serializable", "result: conflict", "answer: listed"];
    let has_all_kinds = |total: &Report, _| kinds.iter().all(|kind| total.counts.of(kind) > 0);
    unbroken_and(seeds() / 10, options, has_all_kinds);
}
