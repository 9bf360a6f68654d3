//! A seed repeats a run exactly.

use aft_sim::{Options, StoreKind};

use super::{cluster, on, on_anna, seeds};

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
