//! The simulated PostgreSQL crashes and fails over, and the judge finds a backend that does not cope with it.

use aft_sim::{Flaw, Options, StoreKind};

/// Number of seeds within which the judge must find a canary's fault. Gossip hides most commits that a reader of the log
/// misses, so only a few seeds in a hundred show such a fault.
const CANARY_SEEDS: u64 = 500;

fn options(flaw: Option<Flaw>) -> Options {
    Options { store: StoreKind::Postgres, nodes: 3, dag: true, flaw, ..Options::default() }
}

fn assert_caught(flaw: Flaw, promise: &str) {
    let caught = |seed| {
        let report = aft_sim::run(seed, &options(Some(flaw)));
        report.violations.iter().any(|broken| broken.promise == promise)
    };
    assert!((0..CANARY_SEEDS).any(caught), "not caught in {CANARY_SEEDS} seeds: {promise}");
}

#[test]
fn every_fault_of_the_servers_happens_and_breaks_no_promise() {
    let mut missing = vec![
        "the store's host is silent",
        "the store refuses background work",
        "postgres: a backend crashes",
        "postgres: commits go together",
        "postgres: the store is too busy for a group",
        "postgres: a wait for the standby is canceled",
        "postgres: the standby catches up",
        "postgres: the standby is promoted",
    ];
    // Some kinds are rare, so further seeds follow until each has happened.
    for seed in 0..200 {
        let report = aft_sim::run(seed, &options(None));
        assert_eq!(report.violations, [], "seed {seed}");
        missing.retain(|kind| report.counts.of(kind) == 0);
        if missing.is_empty() && seed >= 19 {
            return;
        }
    }
    panic!("never happened: {missing:?}");
}

#[test]
fn readers_that_pass_unwritten_transaction_numbers_are_caught() {
    // Such a reader also misses that a promoted standby has lost commits.
    assert_caught(Flaw::TrustsUnwrittenNumbers, "no dirty reads");
}

#[test]
fn a_canceled_wait_that_counts_as_a_confirmation_is_caught() {
    assert_caught(Flaw::HidesCanceledWait, "nothing lost");
}

#[test]
fn outcomes_that_are_read_without_the_standby_are_caught() {
    assert_caught(Flaw::ReadsWithoutStandby, "nothing lost");
}

#[test]
fn a_log_that_is_read_without_the_standby_is_caught() {
    assert_caught(Flaw::FollowsWithoutStandby, "no dirty reads");
}
