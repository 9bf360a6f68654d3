//! Runs the simulator with many seeds. `canaries` checks that its judge finds faults.
//!
//! `AFT_SIM_SEEDS` sets the number of seeds, but not for the canaries. To examine a failed seed, run
//! `aft sim --seed S --trace` with the options that the test's name says.

mod cache;
mod canaries;
mod door;
mod ephemeral;
mod features;

use aft_sim::{Counts, Flaw, Options, Report, StoreKind};

/// Number of seeds within which the judge must find a canary's fault.
const CANARY_SEEDS: u64 = 150;
/// The same number for a fault that shows in only one or two seeds of a hundred.
const RARE_CANARY_SEEDS: u64 = 600;

/// Number of seeds without `AFT_SIM_SEEDS`. `scripts/test --all` runs a share of them.
const ALL_SEEDS: u64 = 500;

fn seeds() -> u64 {
    let set = std::env::var("AFT_SIM_SEEDS").ok().and_then(|text| text.parse().ok());
    set.unwrap_or(ALL_SEEDS)
}

fn on(store: StoreKind) -> Options {
    Options { store, ..Options::default() }
}

fn on_anna() -> Options {
    on(StoreKind::Anna)
}

/// Each size from 2 to 9 nodes is used in turn.
fn cluster(seed: u64, dag: bool) -> Options {
    let nodes = 2 + usize::try_from(seed % 8).unwrap_or_default();
    Options { nodes, dag, ..Options::default() }
}

/// Runs seeds. No promise may be broken, and nodes must crash often enough.
fn unbroken(seeds: u64, options: impl Fn(u64) -> Options) -> Report {
    unbroken_and(seeds, options, |_, _| true)
}

/// The same, and `holds` must be true of the total and the number of seeds.
fn unbroken_and(
    seeds: u64,
    options: impl Fn(u64) -> Options,
    holds: impl Fn(&Report, u64) -> bool,
) -> Report {
    let with_crashes = |total: &Report, seeds| total.crashes as u64 > seeds / 2;
    unbroken_until(seeds, options, |total, seeds| with_crashes(total, seeds) && holds(total, seeds))
}

fn unbroken_in_any_weather(seeds: u64, options: impl Fn(u64) -> Options) -> Report {
    unbroken_until(seeds, options, |_, _| true)
}

/// Runs seeds, with or without crashes. No promise may be broken, and `holds` must be true of the total and the number of seeds.
///
/// The total of a few seeds can miss a rate by chance. Further seeds then follow, up to the number of a run with all seeds.
fn unbroken_until(
    wanted: u64,
    options: impl Fn(u64) -> Options,
    holds: impl Fn(&Report, u64) -> bool,
) -> Report {
    let most = wanted.max(1) * ALL_SEEDS / seeds().clamp(1, ALL_SEEDS);
    let mut total = Report::default();
    for seed in 0..most {
        let report = aft_sim::run(seed, &options(seed));
        assert_eq!(report.violations, [], "seed {seed}, {:?}", options(seed));
        total.add(&report);
        let done = seed + 1;
        if done >= wanted && has_usual_rates(&total, done, &options(0)) && holds(&total, done) {
            return total;
        }
    }
    assert!(has_usual_rates(&total, most, &options(0)), "unusual rates in {most} seeds: {total:?}");
    panic!("the condition of the test does not hold for {most} seeds: {total:?}");
}

fn has_usual_rates(total: &Report, seeds: u64, options: &Options) -> bool {
    // A simulation without commits and reads proves nothing.
    let is_busy = total.commits as u64 > 5 * seeds && total.reads as u64 > 50 * seeds;
    // Fewer than one read in a thousand may find that garbage was deleted too early. A version that a failover
    // has lost is gone as well, so runs that all have such failovers get a wider bound.
    let reads_for_each = if options.failovers { 100 } else { 1_000 };
    is_busy && total.gone * reads_for_each < total.reads as u64
}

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
fn inexact_guards_are_caught_within_100_seeds() {
    for store in [StoreKind::Memory, StoreKind::Redis, StoreKind::Postgres] {
        let options = Options { nodes: 2, flaw: Some(Flaw::InexactGuards), ..on(store) };
        assert_caught_within(100, "guarded commits rest on what survives", &options);
    }
}

#[test]
fn a_node_that_keeps_its_cache_after_a_failover_is_caught() {
    let options = Options { flaw: Some(Flaw::KeepsHistory), ..Options::default() };
    assert_caught("nodes agree after a failover", &options);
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

/// What never happens in the simulator is not tested. Each floor is about a third of the measured count.
#[test]
fn every_kind_of_fault_event_effect_and_answer_happens() {
    assert_happen(&Options::default(), &[LONE_NODE, REREADS]);
    let cluster = Options { nodes: 4, dag: true, ..Options::default() };
    assert_happen(&cluster, &[LONE_NODE_AND_CLUSTER, CLUSTER, REREADS, BRANCHES]);
    assert_happen(&on(StoreKind::Embedded), &[EMBEDDED]);
}

#[test]
fn every_fault_of_anna_happens() {
    assert_happen(&Options { nodes: 3, dag: true, ..on_anna() }, &[ANNA]);
}

#[test]
fn every_fault_of_the_object_stores_happens() {
    for (store, name, claims) in
        [(StoreKind::S3, "s3", &[][..]), (StoreKind::DynamoDb, "dynamodb", CLAIMS)]
    {
        let of_calls = FAULTS_OF_CALLS.iter().map(|fault| format!("{name}: {fault}"));
        let kinds: Vec<_> =
            of_calls.chain(FAULTS_OF_LOGS_AND_STARTS.iter().map(ToString::to_string)).collect();
        let floors = [&once_each(&kinds)[..], &[("answer: listed", 350)], claims];
        assert_happen(&Options { nodes: 3, dag: true, ..on(store) }, &floors);
    }
}

#[test]
fn every_fault_of_redis_and_postgres_happens() {
    for (store, name, restrictions) in
        [(StoreKind::Redis, "redis", RESTRICTIONS_OF_REDIS), (StoreKind::Postgres, "postgres", &[])]
    {
        let kinds = ["fails before", "fails after", "lands later", "refuses", "never answers"]
            .map(|fault| format!("{name}: {fault}"));
        let options = Options { nodes: 3, dag: true, ..on(store) };
        assert_happen(&options, &[&once_each(&kinds), restrictions]);
    }
}

const FAULTS_OF_CALLS: &[&str] = &[
    "fails before",
    "fails after",
    "lands later",
    "refuses",
    "throttles",
    "never answers",
    "executes twice",
];

const FAULTS_OF_LOGS_AND_STARTS: &[&str] = &[
    "log: an entry is damaged",
    "store: a latest version is damaged",
    "event: log is damaged",
    "log: is damaged at the start",
    "node: crashes during its start",
];

/// Each count must reach its floor within this number of seeds. Some kinds happen in one of 50 seeds.
const COUNTED_SEEDS: u64 = 100;

fn once_each(kinds: &[String]) -> Vec<(&str, u64)> {
    kinds.iter().map(|kind| (kind.as_str(), 1)).collect()
}

fn assert_happen(options: &Options, floors: &[&[(&str, u64)]]) {
    assert_floors_are_reached(0, floors, |seed| aft_sim::run_without_doors(seed, options).counts);
}

/// Runs at least `wanted` seeds, and further ones until each count has reached its floor. Counts only grow.
fn assert_floors_are_reached(wanted: u64, floors: &[&[(&str, u64)]], run: impl Fn(u64) -> Counts) {
    let mut counts = Counts::default();
    let mut low = floors.concat();
    for seed in 0..COUNTED_SEEDS {
        counts.add(&run(seed));
        low.retain(|(kind, floor)| counts.of(kind) < *floor);
        if low.is_empty() && seed + 1 >= wanted {
            return;
        }
    }
    let seen: Vec<_> = low.iter().map(|(kind, _)| counts.of(kind)).collect();
    assert!(low.is_empty(), "below their floors: {low:?}, seen: {seen:?}");
}

const LONE_NODE: &[(&str, u64)] = &[
    ("store: fails after", 300),
    ("store: fails before", 300),
    ("store: lands later", 300),
    ("store: refuses", 40),
    ("store: fails over", 20),
    ("store: loses a commit", 40),
    ("result: decision not confirmed", 200),
    ("result: decision refused", 40),
    ("client: answer lost", 150),
    ("client: commits serializable", 400),
    ("client: commits update-atomic", 400),
    ("client: deletes a key", 1_300),
    ("client: lists keys", 750),
    ("client: writes a value that expires", 500),
    ("event: lone scan", 60),
    ("result: conflict", 14),
    ("result: stale timestamp", 25),
    ("clock: steps ahead", 45),
    ("clock: steps back", 40),
    ("clock: wrong", 150),
    ("clock: wrong by years", 35),
    ("node: crashes", 130),
    ("answer: aborted", 500),
    ("answer: committed", 1_800),
    ("answer: undecided", 30),
    ("ask: collect records", 250),
    ("ask: collect versions", 100),
    ("ask: heads", 300),
    ("ask: set heads", 600),
    ("ask: settle", 200),
    ("ask: sweep", 200),
    ("event: abort", 300),
    ("event: log was read", 800),
    ("event: lone get", 300),
    ("event: lone put", 200),
    ("event: start with an id", 1_000),
    ("effect: ended, without writes", 500),
    // Most of these occur in few seeds.
    ("ahead_of_time", 4),
    ("clock_off", 17),
    ("ask: merge", 35),
    ("client: many requests at once", 15),
    ("client: question in the end", 12),
    ("client: retry in the end", 12),
    ("client: sleeps for long", 50),
    ("draining", 30),
    ("event: drain", 10),
    ("log: an entry is damaged", 20),
    ("log: is damaged at the start", 10),
    ("too_many_transactions", 50),
    ("node: ends after it was drained", 6),
    ("too_old", 5),
    ("fenced", 30),
    ("idle", 100),
    ("no_fit", 2),
    ("not_stored", 5),
    ("unknown", 100),
];

/// What transactions do that ask for `update-atomic` or `serializable`.
const REREADS: &[(&str, u64)] = &[
    ("client: lists a few keys behind deleted ones", 30),
    ("reread: a missing key has appeared", 18),
    ("reread: get, then get", 280),
    ("reread: get, then scan", 100),
    ("reread: scan, then get", 120),
    ("reread: scan, then scan", 70),
];

const BRANCHES: &[(&str, u64)] = &[
    ("branches: update one key on one node", 3),
    ("branches: update one key on two nodes", 11),
    ("reread: after a migration", 170),
    ("reread: in another branch", 50),
];

const LONE_NODE_AND_CLUSTER: &[(&str, u64)] = &[
    ("store: fails after", 500),
    ("store: fails before", 500),
    ("store: lands later", 500),
    ("store: refuses", 30),
    ("result: decision not confirmed", 200),
    ("result: decision refused", 30),
    ("result: heads not told", 50),
    ("result: not done", 200),
    ("result: not swept", 100),
    ("result: outcome not told", 250),
    ("result: versions not told", 250),
    ("node: crashes", 250),
];

const CLUSTER: &[(&str, u64)] = &[
    ("answer: continued", 900),
    ("client: hears of another's commit", 100),
    ("client: shows several tokens", 300),
    ("clock: right", 300),
    ("clock: steps ahead", 55),
    ("clock: steps back", 50),
    ("clock: wrong", 40),
    ("clock: wrong by years", 4),
    ("event: the store's clock", 3_700),
    ("effect: ended elsewhere", 500),
    ("event: commit that names nodes", 150),
    ("event: start with tokens", 1_300),
    ("log: cannot be read", 900),
    ("network: cut off", 9_000),
    ("network: message late", 5_000),
    ("network: message lost", 10_000),
    ("network: message repeated", 4_000),
    ("node: dies for ever", 2),
    ("node: freezes", 25),
    ("peer: collected", 350),
    ("peer: commits", 30_000),
    ("peer: forwarded", 10),
    ("peer: graced", 7_000),
    ("peer: handed over", 1_400),
    ("peer: over", 900),
    ("peer: queried", 650),
    ("peer: resend", 150),
    ("event: listeners", 150),
    ("event: members", 600),
    ("log: an entry is damaged", 15),
    ("event: log is damaged", 4),
    ("peer: found", 400),
    ("peer: tells of what does not exist", 30),
    ("elsewhere", 180),
    ("ended_elsewhere", 40),
    ("ahead_of_time", 4),
    ("clock_off", 12),
    ("lost_write", 25),
    ("restarted", 30),
    ("silent", 100),
];

/// What happens only in tables with isolation levels. Every second run has such a table.
const CLAIMS: &[(&str, u64)] = &[
    ("client: commits serializable", 200),
    ("result: conflict", 14),
    ("result: stale timestamp", 2),
];

const ANNA: &[(&str, u64)] = &[
    // Anna cannot list keys, so the nodes do it.
    ("answer: listed", 400),
    ("anna: fails after", 5_000),
    ("anna: fails before", 5_000),
    ("anna: lands later", 5_000),
    ("anna: refuses", 3_000),
    ("anna: a process publishes bytes", 50),
    ("anna: a process publishes pairs", 50),
    ("anna: a server dies", 70),
    ("anna: a server hangs", 80),
    ("anna: a server restarts empty", 25),
    ("anna: a server restarts with its values", 40),
    ("anna: keys move to other threads", 80),
    ("anna: others take over from a server", 30),
    ("anna: routing knows no servers", 120),
    ("result: decision not confirmed", 200),
    ("result: decision refused", 20),
    ("ask: collect records", 180),
    ("ask: sweep", 1_400),
    ("node: crashes", 250),
    ("network: cut off", 8_000),
];

const RESTRICTIONS_OF_REDIS: &[(&str, u64)] = &[
    ("redis: answers with an error", 600),
    ("redis: denies a command", 900),
    ("redis: evicts data", 300),
    ("redis: has forgotten its scripts", 400),
    ("redis: is a replica", 500),
    ("redis: loads its data", 300),
    ("redis: memory is full", 600),
];

const EMBEDDED: &[(&str, u64)] = &[
    ("disk: a process ends during a change", 20),
    ("disk: fails to sync", 95),
    ("disk: is full", 33),
    ("disk: is slow", 350),
    ("disk: loses power", 105),
    ("node: ends after it was drained", 6),
    ("result: decision not confirmed", 140),
    ("result: decision refused", 60),
];

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in 0..(seeds() / 50).clamp(2, 10) {
        let stores = [on_anna(), on(StoreKind::Redis), on(StoreKind::Embedded)];
        for options in [Options::default(), cluster(seed, true)].into_iter().chain(stores) {
            let [one, other] = [(); 2].map(|()| aft_sim::run(seed, &options));
            assert_eq!(one, other, "seed {seed}, {options:?}");
        }
    }
    let [one, other] = [1, 2].map(|seed| aft_sim::run(seed, &Options::default()));
    assert_ne!(one.fingerprint, other.fingerprint);
}

fn assert_caught(promise: &str, options: &Options) {
    assert_caught_within(CANARY_SEEDS, promise, options);
}

fn assert_caught_within(seeds: u64, promise: &str, options: &Options) {
    let caught = |seed| {
        aft_sim::run(seed, options).violations.iter().any(|broken| broken.promise == promise)
    };
    assert!((0..seeds).any(caught), "not caught in {seeds} seeds: {promise}");
}
