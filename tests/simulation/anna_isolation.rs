//! The setting of Cloudburst: three nodes on Anna with isolation levels, and transactions over several of them.
//!
//! A judge has nothing to object to in a run that commits almost nothing. So each test has floors, at about a third of the
//! measured counts. The number of seeds is the same in CI and in the long tests, where a campaign adds further ones.

use aft_sim::{Feature, Options, Report, StoreKind};

fn three_nodes() -> Options {
    Options { store: StoreKind::AnnaIsolation, nodes: 3, ..Options::default() }
}

fn total_of(seeds: u64, options: &Options) -> Report {
    let mut total = Report::default();
    for seed in 0..seeds {
        let report = aft_sim::run(seed, options);
        assert_eq!(report.violations, [], "seed {seed}, {options:?}");
        total.add(&report);
    }
    total
}

fn assert_floors(total: &Report, floors: &[(&str, u64)]) {
    let counts = floors.iter().map(|(kind, floor)| (kind, floor, total.counts.of(kind)));
    let low: Vec<_> = counts.filter(|(_, floor, count)| count < floor).collect();
    assert!(low.is_empty(), "kinds below their floors, with floor and count: {low:?}");
}

#[test]
fn transactions_span_nodes_while_sidecars_and_replicas_fail() {
    let total = total_of(50, &Options { dag: true, ..three_nodes() });
    assert!(total.commits >= 150, "{} commits", total.commits);
    assert!(total.spread_commits >= 15, "{} commits over several nodes", total.spread_commits);
    let floors = [
        ("anna: a server hangs", 20),
        ("anna: a server dies", 20),
        ("client: commits serializable", 20),
        ("result: conflict", 5),
    ];
    assert_floors(&total, &floors);
}

#[test]
fn chains_join_and_add_while_sidecars_and_replicas_fail() {
    let total = total_of(100, &Options { feature: Some(Feature::Chains), ..three_nodes() });
    let floors = [
        ("chains: chain: commits", 50),
        ("chains: chain: commits after a join", 30),
        ("chains: chain: commits guarded", 15),
        ("chains: function: joins branches that overlap", 10),
        ("chains: function: looks for a job that has moved", 20),
        ("chains: sale: commits in a chain", 2),
        ("chains: sale: commits in a plain transaction", 40),
        ("chains: sale: meets its bound", 2),
        ("chains: report: agrees in a later try", 2),
        ("chains: audit: reads the effect of a chain", 250),
        ("chains: audit: reads the totals of the sales", 25),
        ("chains: anna: a server hangs", 30),
        ("chains: node: crashes", 50),
    ];
    assert_floors(&total, &floors);
}
