//! Ephemeral nodes beside resident ones: all that their runs are to show happens, and the judge finds their faults.

use aft_sim::{Flaw, Options, StoreKind};

use super::assert_caught;

/// Least and greatest number of seeds on each store. The further ones run until all [`FAULTS`] have happened.
const SEEDS: (u64, u64) = (6, 60);
const FAULTS: [&str; 4] = [
    "ephemeral: a copy of the snapshot starts",
    "ephemeral: the elapsed time stands still",
    "ephemeral: the wall clock stands still",
    "door: ephemeral: is frozen",
];

fn on(store: StoreKind) -> Options {
    Options { store, nodes: 3, ephemeral: true, ..Options::default() }
}

#[test]
fn frozen_copies_of_one_snapshot_keep_all_promises() {
    for store in [StoreKind::Postgres, StoreKind::Redis] {
        let mut total = aft_sim::Report::default();
        for seed in 0..SEEDS.1 {
            if seed >= SEEDS.0 && FAULTS.iter().all(|kind| total.counts.of(kind) > 0) {
                break;
            }
            let report = aft_sim::run(seed, &on(store));
            assert_eq!(report.violations, [], "seed {seed} on {store:?}");
            total.add(&report);
        }
        assert!(total.commits > 0 && total.messages > 0, "{total:?}");
        for kind in FAULTS {
            assert!(total.counts.of(kind) > 0, "never happened on {store:?}: {kind}");
        }
        assert!(total.counts.of("door: ask: page with versions") > 0, "{:?}", total.counts);
        assert!(total.counts.of("door: ask: commit as the latest") > 0, "{:?}", total.counts);
    }
}

#[test]
fn reads_from_the_version_index_are_caught() {
    let options = Options { flaw: Some(Flaw::TrustsIndex), ..on(StoreKind::Postgres) };
    assert_caught("an ephemeral node shows all acknowledged commits", &options);
}

#[test]
fn copies_that_make_the_same_ids_are_caught() {
    let options = Options { flaw: Some(Flaw::KeepsSeeds), ..on(StoreKind::Postgres) };
    assert_caught("copies of a snapshot make different ids", &options);
}
