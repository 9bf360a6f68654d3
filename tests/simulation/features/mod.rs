//! The runs of single features: all that they are to show happens, and their judges find faults.

mod absences;
mod calls;
mod chains;
mod locks;
mod queue;
mod ranges;
mod sessions;
mod sets;
mod watch;

use aft_sim::{Feature, Flaw, Options, StoreKind};

use super::assert_caught;

/// Each kind must have happened within this number of seeds.
const SEEDS_MAX: u64 = 400;

/// Three nodes, if they can share the store.
fn on(store: StoreKind, feature: Feature) -> Options {
    let nodes = if store == StoreKind::Embedded { 1 } else { 3 };
    Options { store, nodes, feature: Some(feature), ..Options::default() }
}

/// Runs seeds until each kind has happened. No promise may be broken.
fn assert_happens(options: &Options, kinds: &[&str]) {
    let mut missing = kinds.to_vec();
    for seed in 0..SEEDS_MAX {
        let report = aft_sim::run(seed, options);
        assert_eq!(report.violations, [], "seed {seed}, {options:?}");
        missing.retain(|kind| report.counts.of(kind) == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("never happened with {options:?}: {missing:?}");
}

fn assert_flaw_is_caught(flaw: Flaw, promise: &str) {
    assert_caught(promise, &Options { nodes: 3, flaw: Some(flaw), ..Options::default() });
}
