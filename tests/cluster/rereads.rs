//! A transaction finds a key without a value, and later with one. A guarded commit relies on both reads.

use aft_core::AttemptId;
use aft_node::{Isolation, NewValue};

use super::guarded::{BOTH, conflict, guarded, reader};
use super::harness::{Cluster, decided, some};

/// Tells whether `seat/1` has a value.
type Look = fn(&mut Cluster, usize, &AttemptId) -> bool;

const LOOKS: [(&str, Look); 2] = [
    ("get", |cluster, number, txn| {
        cluster.get(number, txn, &["seat/1"]).expect("a read")[0].is_some()
    }),
    ("scan", |cluster, number, txn| !cluster.list(number, Some(txn), "seat/").is_empty()),
];

/// A transaction on node 0 that has found the seat free. A rival has taken the seat since.
fn with_rival(nodes: usize, look: Look) -> (Cluster, AttemptId) {
    let mut cluster = guarded(nodes);
    let txn = cluster.begin(0);
    assert!(!look(&mut cluster, 0, &txn));
    cluster.write(0, &[("seat/1", "rival")]);
    cluster.settle();
    (cluster, txn)
}

#[test]
fn a_second_read_does_not_replace_the_first_in_the_guards() {
    // The node of the second read, and the node of the commit.
    for (reads_on, commits_on) in [(0, 0), (0, 1), (1, 1), (1, 0), (1, 2)] {
        for ((first, first_look), (second, second_look)) in
            LOOKS.into_iter().flat_map(|one| LOOKS.map(|other| (one, other)))
        {
            for isolation in BOTH {
                let (mut cluster, txn) = with_rival(3, first_look);
                cluster.go_on(reads_on, &txn, 0).expect("a migration");
                assert!(second_look(&mut cluster, reads_on, &txn));
                cluster.go_on(commits_on, &txn, reads_on).expect("a migration");
                cluster.put(commits_on, &txn, "seat/1", "mine");
                let answer = cluster.commit_at(commits_on, &txn, isolation);
                let case =
                    format!("{first}, {second} on {reads_on}, {isolation:?} on {commits_on}");
                assert_eq!(conflict(&answer), some("seat/1"), "{case}");
                assert_eq!(cluster.read(0, "seat/1"), some("rival"), "{case}");
            }
        }
    }
}

#[test]
fn a_key_that_appeared_stays_guarded_when_branches_merge() {
    let (_, look) = LOOKS[0];
    let (mut cluster, txn) = with_rival(3, look);
    assert!(look(&mut cluster, 0, &txn));
    for number in [1, 2] {
        cluster.go_on(number, &txn, 0).expect("a migration");
    }
    cluster.put(1, &txn, "other", "1");
    cluster.put(2, &txn, "seat/1", "mine");
    cluster.go_on(1, &txn, 2).expect("a merge");
    assert_eq!(conflict(&cluster.commit_at(1, &txn, Isolation::UpdateAtomic)), some("seat/1"));
}

#[test]
fn a_key_that_appeared_and_was_not_written_matters_to_serializable_transactions_only() {
    let levels = [Isolation::ReadAtomic, Isolation::UpdateAtomic, Isolation::Serializable];
    for (name, look) in LOOKS {
        for (isolation, writes) in
            levels.into_iter().flat_map(|level| [(level, true), (level, false)])
        {
            let (mut cluster, txn) = with_rival(1, look);
            assert!(look(&mut cluster, 0, &txn));
            assert!(!writes || cluster.put(0, &txn, "other", "1"));
            let commits = decided(&cluster.commit_at(0, &txn, isolation));
            let expected = isolation != Isolation::Serializable;
            assert_eq!(commits, Some(expected), "{name}, {isolation:?}, writes: {writes}");
        }
    }
}

#[test]
fn a_key_that_is_missing_at_each_read_is_no_conflict() {
    for is_deleted_between in [false, true] {
        let mut cluster = guarded(1);
        let txn = reader(&mut cluster, 0, &["seat/1"]);
        if is_deleted_between {
            let other = cluster.begin(0);
            cluster.put_new(0, &other, "seat/1", NewValue::DELETION);
            cluster.commit(0, &other);
        }
        assert!(LOOKS.iter().all(|(_, look)| !look(&mut cluster, 0, &txn)));
        cluster.put(0, &txn, "seat/1", "mine");
        assert_eq!(decided(&cluster.commit_at(0, &txn, Isolation::Serializable)), Some(true));
    }
}
