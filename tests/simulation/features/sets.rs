//! Sets: members that commit with their transaction, claims and updates.

use aft_sim::{Feature, StoreKind};

use super::{assert_happens, on};

const KINDS: [&str; 5] = [
    "sets: claim: commits",
    "sets: claim: is refused",
    "sets: update: commits",
    "sets: update: has a conflict",
    "sets: merge: commits without a reply",
];

#[test]
fn claims_and_updates_of_sets_exclude_each_other_on_each_store() {
    for store in [StoreKind::Memory, StoreKind::Embedded, StoreKind::Postgres, StoreKind::Redis] {
        assert_happens(&on(store, Feature::Sets), &KINDS);
    }
}

#[test]
fn committed_members_reach_annas_sets() {
    assert_happens(&on(StoreKind::AnnaIsolation, Feature::Sets), &KINDS);
}
