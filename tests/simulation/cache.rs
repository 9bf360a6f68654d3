//! Stores behind an index that is only a cache. Half of the nodes have room for two keys, and many start without the log.

use aft_sim::{Options, StoreKind};

use super::{ALL_SEEDS, on, seeds, unbroken_in_any_weather};

#[test]
fn a_tiny_index_refuses_reads_as_rarely_as_a_full_one() {
    // A read of an older version is rare, so this test runs no smaller share of the seeds.
    let seeds = seeds().max(ALL_SEEDS) / 40;
    let mut older_versions = 0;
    for store in [StoreKind::Embedded, StoreKind::Postgres, StoreKind::Redis] {
        let total = unbroken_in_any_weather(seeds, |_| Options { fair: true, ..on(store) });
        assert!(total.counts.of("ask: follow log") > 0, "{store:?}");
        older_versions += total.counts.of("result: older version");
        assert_eq!(total.gone, 0, "{store:?}");
        assert!(total.forgot * 1_000 < total.reads, "{store:?}: {total:?}");
    }
    assert!(older_versions > 0);
}
