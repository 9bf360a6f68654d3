//! Sets: members that commit with their transaction, and gets that are read-atomic.

use aft_sim::{Feature, StoreKind};

use super::{assert_happens, on};

/// What also happens without isolation levels.
const MERGES: [&str; 3] = [
    "sets: merge: commits without a read",
    "sets: merge: commits from a token",
    "sets: merge: is seen and aborted",
];
const CHECKS: [&str; 5] = [
    "sets: claim: commits",
    "sets: claim: is refused",
    "sets: update: commits",
    "sets: update: has a conflict",
    "sets: merge: commits without a reply",
];

#[test]
fn claims_and_updates_of_sets_exclude_each_other_on_each_store() {
    for store in [StoreKind::Memory, StoreKind::Embedded, StoreKind::Postgres, StoreKind::Redis] {
        assert_happens(&on(store, Feature::Sets), &[&MERGES[..], &CHECKS].concat());
    }
}

#[test]
fn members_merge_after_their_commit_without_isolation_levels() {
    assert_happens(&on(StoreKind::Anna, Feature::Sets), &MERGES);
}

#[test]
fn committed_members_reach_annas_sets() {
    assert_happens(&on(StoreKind::AnnaIsolation, Feature::Sets), &[&MERGES[..], &CHECKS].concat());
}
