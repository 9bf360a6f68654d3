//! Runs the simulator with many seeds. `canaries` checks that its judge finds faults. This file has what the tests share.
//!
//! `AFT_SIM_SEEDS` sets the number of seeds, but not for the canaries. To examine a failed seed, run
//! `aft sim --seed S --trace` with the options that the test's name says.

mod anna_isolation;
mod cache;
mod canaries;
mod coverage;
mod determinism;
mod door;
mod ephemeral;
mod features;
mod forgetting;
mod promises;
mod regressions;

use aft_sim::{Counts, Options, Report, StoreKind};

/// Number of seeds within which the judge must find a canary's fault.
const CANARY_SEEDS: u64 = 150;
/// The same number for a fault that shows in only one or two seeds of a hundred.
const RARE_CANARY_SEEDS: u64 = 600;
/// The search for a canary's fault begins with these seeds. A line that is missing or outdated costs only time.
const CATCHING_SEEDS: &str = include_str!("simulation/catching-seeds.txt");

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

/// Fair runs on Anna, in which many clients create keys at once. Half of the keys begin with a value of another program.
fn around_first_commits() -> Options {
    Options { nodes: 2, dag: true, fair: true, keys: 24, clients: 30, requests: 500, ..on_anna() }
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

/// Each count must reach its floor within this number of seeds. Some kinds happen in one of 50 seeds.
const COUNTED_SEEDS: u64 = 100;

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

fn assert_caught(promise: &str, options: &Options) {
    assert_caught_within(CANARY_SEEDS, promise, options);
}

fn assert_caught_within(seeds: u64, promise: &str, options: &Options) {
    let caught = |seed: &u64| {
        aft_sim::run(*seed, options).violations.iter().any(|broken| broken.promise == promise)
    };
    let canary = format!("{:?} on {:?}, {promise}: ", options.flaw.unwrap(), options.store);
    let noted = CATCHING_SEEDS.lines().filter_map(|line| line.strip_prefix(&canary)?.parse().ok());
    let found = noted.filter(|seed| *seed < seeds).chain(0..seeds).find(caught);
    let seed = found.unwrap_or_else(|| panic!("not caught in {seeds} seeds: {promise}"));
    println!("caught: {canary}{seed}");
}
