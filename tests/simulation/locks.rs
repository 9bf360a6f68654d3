//! Locks in the runs with doors: all that they are to show happens, and their judge finds faults.

use aft_sim::{Flaw, Options};

use super::assert_caught;

fn cluster(flaw: Option<Flaw>) -> Options {
    Options { nodes: 3, doors: true, flaw, ..Options::default() }
}

#[test]
fn holders_wait_renew_commit_and_lose_their_locks() {
    let mut missing = vec![
        "door: lock: is granted after a wait",
        "door: lock: is renewed",
        "door: lock: a fenced commit on another node",
        "door: lock: is lost at the fence",
        "door: lock: is lost at the commit on another node",
    ];
    for seed in 0..100 {
        let report = aft_sim::run(seed, &cluster(None));
        assert_eq!(report.violations, [], "seed {seed}");
        missing.retain(|kind| report.counts.of(kind) == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("never happened: {missing:?}");
}

#[test]
fn tokens_that_begin_again_are_caught() {
    assert_caught("tokens grow", &cluster(Some(Flaw::WrapsTokens)));
}

#[test]
fn commits_without_their_fence_are_caught() {
    for promise in ["no commit after a later holder", "a holder sees all earlier writes"] {
        assert_caught(promise, &cluster(Some(Flaw::IgnoresFences)));
    }
}
