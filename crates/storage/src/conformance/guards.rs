//! Checks for stores that support guarded commits.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::{StoreUnderTest, committed, long_ago};
use crate::{CommitBatch, GuardSupport, Guards, KeyRange, StorageError};
use aft_core::{Commit, Outcome, Timestamp, Version};

/// The time of the first commit of a check. The checks before have made the store forget older ids.
fn start_time(on: &StoreUnderTest) -> u64 {
    long_ago(on) + 8_000_000
}

pub(super) async fn run(on: &StoreUnderTest) {
    a_commit_that_relies_on_an_old_version_is_refused(on).await;
    no_commit_gets_below_what_a_guarded_one_has_checked(on).await;
    of_commits_that_rely_on_the_same_version_one_wins(on).await;
    a_commit_that_relies_on_a_version_which_the_store_lacks_is_refused(on).await;
    if on.store.profile().chains_commits {
        an_exact_guard_needs_the_version_that_was_read(on).await;
    }
    if on.store.profile().checks_latest {
        a_commit_as_the_latest_gets_below_no_version(on).await;
    }
    if on.store.profile().guards == GuardSupport::KeysAndRanges {
        a_new_key_in_a_checked_range_is_noticed(on).await;
        keys_without_a_value_need_no_guards_in_a_checked_range(on).await;
    }
}

/// The same batch with guards: each key with the version that was read.
fn guarded(
    on: &StoreUnderTest,
    mut batch: CommitBatch,
    read: &[(&str, Option<&CommitBatch>)],
) -> CommitBatch {
    let version = |batch: &&CommitBatch| batch.commit.version.clone();
    let mut keys: Vec<_> =
        read.iter().map(|(key, batch)| (on.key(key), batch.as_ref().map(version))).collect();
    keys.sort();
    batch.guards = Some(Box::new(Guards { keys, ..Guards::default() }));
    batch
}

fn conflict(with: &[&CommitBatch]) -> Result<Outcome, StorageError> {
    Err(StorageError::Conflict(with.iter().map(|batch| batch.commit.clone()).collect()))
}

async fn a_commit_as_the_latest_gets_below_no_version(on: &StoreUnderTest) {
    let at = start_time(on) + 500_000;
    let as_latest = async |batch: &CommitBatch| on.store.commit_as_latest(batch.clone()).await;
    let stale = |after: u64| Err(StorageError::Stale(Timestamp(at + after)));
    let first = on.batch("top-1", at + 10, &["top/k"]);
    assert_eq!(as_latest(&first).await, Ok(committed(&first)));
    on.commit(&on.batch("top-2", at + 20, &["top/l"])).await;
    for after in [5, 20] {
        let low = on.batch("top-3", at + after, &["top/k", "top/l", "top/new"]);
        assert_eq!(as_latest(&low).await, stale(20), "the error has the greatest timestamp");
    }
    let high = on.batch("top-3", at + 21, &["top/k", "top/l", "top/new"]);
    assert_eq!(as_latest(&high).await, Ok(committed(&high)), "the id has stayed open");
    on.assert_readable(&high).await;
    assert_eq!(as_latest(&first).await, Ok(committed(&first)), "a repetition finds its outcome");

    on.commit(&guarded(on, on.batch("top-4", at + 30, &["top/m"]), &[("top/k", Some(&high))]))
        .await;
    on.commit(&on.batch("top-5", at + 40, &["top/l"])).await;
    assert_eq!(as_latest(&on.batch("top-6", at + 25, &["top/k"])).await, stale(30), "a floor");
    let both = on.batch("top-6", at + 25, &["top/k", "top/l"]);
    assert_eq!(as_latest(&both).await, stale(40), "a floor hides no version above it");
    let outdated = on.batch("top-6", at + 50, &["top/l"]);
    let outdated = guarded(on, outdated, &[("top/k", Some(&first))]);
    assert_eq!(as_latest(&outdated).await, conflict(&[&high]), "guards count, too");
}

async fn a_commit_that_relies_on_an_old_version_is_refused(on: &StoreUnderTest) {
    let at = start_time(on);
    let start = on.end_of_log().await;
    let first = on.batch("guard-1", at, &["guard/k", "guard/l"]);
    let missing = guarded(on, first, &[("guard/k", None), ("guard/m", None)]);
    assert_eq!(on.commit(&missing).await, committed(&missing), "nothing had written the keys");
    let second =
        guarded(on, on.batch("guard-2", at + 10, &["guard/k"]), &[("guard/k", Some(&missing))]);
    assert_eq!(on.commit(&second).await, committed(&second));
    assert_eq!(on.commit(&second).await, committed(&second), "a repetition finds its own outcome");

    let old = [("guard/k", Some(&missing))];
    let late = guarded(on, on.batch("guard-3", at + 20, &["guard/l"]), &old);
    assert_eq!(on.store.commit(late.clone()).await, conflict(&[&second]));
    assert_eq!(on.store.commit(late.clone()).await, conflict(&[&second]), "a refusal is stable");
    let blind = guarded(on, on.batch("guard-4", at + 20, &["guard/m"]), &[("guard/k", None)]);
    assert_eq!(on.store.commit(blind).await, conflict(&[&second]));
    let id = late.commit.version.writer.transaction_id();
    assert_eq!(on.outcome(&id).await, None, "the id stays open");
    assert_eq!(on.log(start).await.0, [missing.commit.clone(), second.commit.clone()]);

    let again =
        guarded(on, on.batch("guard-3.2", at + 30, &["guard/l"]), &[("guard/k", Some(&second))]);
    assert_eq!(
        on.commit(&again).await,
        committed(&again),
        "the next attempt has read the newer version"
    );
    let aborted = on.batch("guard-5", at + 40, &["guard/k"]);
    on.store.settle_aborted(&aborted.commit.version.writer.transaction_id()).await.expect("settle");
    let aborted = guarded(on, aborted, &old);
    assert_eq!(on.commit(&aborted).await, Outcome::Aborted, "an outcome comes before the guards");
}

/// A node may have read such a version before a failover.
async fn a_commit_that_relies_on_a_version_which_the_store_lacks_is_refused(on: &StoreUnderTest) {
    let at = start_time(on);
    let kept = on.batch("lacks-1", at, &["lacks/older"]);
    on.commit(&kept).await;
    let lost = on.batch("lacks-2", at + 10, &["lacks/none", "lacks/older"]);
    for (name, read, written) in [
        ("lacks-3", "lacks/older", "lacks/older"),
        ("lacks-4", "lacks/older", "lacks/other"),
        ("lacks-5", "lacks/none", "lacks/none"),
    ] {
        let batch = guarded(on, on.batch(name, at + 20, &[written]), &[(read, Some(&lost))]);
        assert_eq!(on.store.commit(batch.clone()).await, conflict(&[]), "{name}");
        assert_eq!(on.outcome(&batch.commit.version.writer.transaction_id()).await, None);
    }
    let read = [("lacks/none", None), ("lacks/older", Some(&kept))];
    let again = guarded(on, on.batch("lacks-6", at + 30, &["lacks/older"]), &read);
    assert_eq!(on.commit(&again).await, committed(&again));
}

async fn an_exact_guard_needs_the_version_that_was_read(on: &StoreUnderTest) {
    let at = start_time(on);
    let after = |before: &CommitBatch, name, later| {
        let batch = on.batch(name, at + later, &["chain/n"]);
        let mut batch = guarded(on, batch, &[("chain/n", Some(before))]);
        batch.guards.iter_mut().for_each(|guards| guards.is_exact = true);
        batch
    };
    let is_refused = async |batch: &CommitBatch| {
        matches!(on.store.commit(batch.clone()).await, Err(StorageError::Conflict(_)))
    };
    let first = on.batch("chain-1", at, &["chain/n"]);
    let second = after(&first, "chain-2", 10);
    let third = after(&second, "chain-3", 20);
    assert!(is_refused(&second).await, "the key has no version");
    assert_eq!(on.commit(&first).await, committed(&first));
    assert!(is_refused(&third).await, "the key has an older version");
    assert_eq!(on.outcome(&third.commit.version.writer.transaction_id()).await, None);
    assert_eq!(on.commit(&second).await, committed(&second), "the version has arrived");
    assert_eq!(on.commit(&third).await, committed(&third));
    assert_eq!(on.commit(&second).await, committed(&second), "a repetition finds its own outcome");
    assert_eq!(on.store.commit(after(&second, "chain-4", 30)).await, conflict(&[&third]));
}

async fn no_commit_gets_below_what_a_guarded_one_has_checked(on: &StoreUnderTest) {
    let at = start_time(on);
    let written = on.batch("floor-1", at, &["floor/k"]);
    on.commit(&written).await;
    let reader =
        guarded(on, on.batch("floor-2", at + 100, &["floor/l"]), &[("floor/k", Some(&written))]);
    assert_eq!(on.commit(&reader).await, committed(&reader));
    for (name, timestamp) in [("floor-3", at + 50), ("floor-4", at + 100)] {
        let below = on.batch(name, timestamp, &["floor/k"]);
        let refused = on.store.commit(below.clone()).await;
        assert!(
            matches!(refused, Err(StorageError::Stale(floor)) if floor >= Timestamp(at + 100)),
            "{refused:?}"
        );
        let version = Version {
            timestamp: Timestamp(at + 200 + timestamp % 100),
            ..below.commit.version.clone()
        };
        let commit = Commit::new(version, below.commit.keys.clone(), below.commit.replica.clone());
        let above = CommitBatch { commit: Arc::new(commit), ..below };
        assert_eq!(
            on.commit(&above).await,
            committed(&above),
            "the same attempt, with a new timestamp"
        );
    }
}

/// Several attempts rely on the same version and write the key. Each that loses reads the winner, and tries again.
async fn of_commits_that_rely_on_the_same_version_one_wins(on: &StoreUnderTest) {
    let at = start_time(on);
    const WRITERS: u64 = 8;
    let mut latest: Option<CommitBatch> = None;
    for round in 0..3 {
        let mut tasks = JoinSet::new();
        for writer in 0..WRITERS {
            let at = at + 1_000 * (round + 1) + writer;
            let batch = on.batch(&format!("count-{round}-{writer}"), at, &["count"]);
            let batch = guarded(on, batch, &[("count", latest.as_ref())]);
            let store = on.store.clone();
            tasks.spawn(async move { (store.commit(batch.clone()).await, batch) });
        }
        let answers = tasks.join_all().await;
        let mut winners = answers.iter().filter(|(answer, _)| answer.is_ok());
        let winner = winners.next().expect("one of the commits takes effect").1.clone();
        assert_eq!(winners.count(), 0, "no other commit takes effect");
        let lost = |answer: &Result<Outcome, StorageError>| {
            matches!(answer, Err(StorageError::Conflict(_) | StorageError::Stale(_)))
        };
        assert!(answers.iter().all(|(answer, _)| answer.is_ok() || lost(answer)), "{answers:?}");
        latest = Some(winner);
    }
}

async fn a_new_key_in_a_checked_range_is_noticed(on: &StoreUnderTest) {
    let at = start_time(on);
    let inside = on.batch("range-1", at, &["range/a"]);
    on.commit(&inside).await;
    let range = KeyRange { prefix: on.key("range/").to_string(), ..KeyRange::default() };
    let relies = |mut batch: CommitBatch| {
        if let Some(guards) = &mut batch.guards {
            guards.ranges.push(range.clone());
        }
        batch
    };
    let seen = [("range/a", Some(&inside))];
    let first = relies(guarded(on, on.batch("range-2", at + 10, &["other"]), &seen));
    assert_eq!(on.commit(&first).await, committed(&first));
    let below = on.store.commit(on.batch("range-3", at + 5, &["range/b"])).await;
    assert!(matches!(below, Err(StorageError::Stale(_))), "{below:?}");
    let newer = on.batch("range-4", at + 20, &["range/b"]);
    on.commit(&newer).await;
    let second = relies(guarded(on, on.batch("range-5", at + 30, &["other"]), &seen));
    assert_eq!(on.store.commit(second).await, conflict(&[&newer]));
}

/// The same batch, in which the keys lose their values at these times. 0 deletes a key.
fn ending(mut batch: CommitBatch, ends: &[u64]) -> CommitBatch {
    let mut keys = batch.commit.keys.clone();
    for ((written, value), end) in keys.iter_mut().zip(&mut batch.values).zip(ends) {
        written.expires = Timestamp(*end);
        value.truncate(if *end == 0 { 0 } else { value.len() });
    }
    let commit = Commit::new(batch.commit.version.clone(), keys, batch.commit.replica.clone());
    CommitBatch { commit: Arc::new(commit), ..batch }
}

async fn keys_without_a_value_need_no_guards_in_a_checked_range(on: &StoreUnderTest) {
    let at = start_time(on) + 10_000;
    let mixed = on.batch(
        "range-of-ends-1",
        at,
        &[
            "range-of-ends/a",
            "range-of-ends/bb",
            "range-of-ends/c",
            "range-of-ends/d-long",
            "range-of-ends/e",
        ],
    );
    let mixed = ending(mixed, &[0, at + 5, 0, at + 100]);
    on.commit(&mixed).await;
    let relies = |name: &str, at: u64, seen: &[&str]| {
        let seen: Vec<_> = seen.iter().map(|key| (*key, Some(&mixed))).collect();
        let mut batch = guarded(on, on.batch(name, at, &["other"]), &seen);
        let range =
            KeyRange { prefix: on.key("range-of-ends/").to_string(), ..KeyRange::default() };
        batch.guards.iter_mut().for_each(|guards| guards.ranges.push(range.clone()));
        batch
    };
    for (name, seen) in
        [("range-of-ends-2", "range-of-ends/d-long"), ("range-of-ends-3", "range-of-ends/e")]
    {
        let refused = on.store.commit(relies(name, at + 10, &[seen])).await;
        assert_eq!(refused, conflict(&[&mixed]), "the other one of the two keys has a value");
    }
    let whole = relies("range-of-ends-4", at + 10, &["range-of-ends/d-long", "range-of-ends/e"]);
    assert_eq!(on.commit(&whole).await, committed(&whole));
    let later = ending(on.batch("range-of-ends-5", at + 300, &["range-of-ends/c"]), &[0]);
    on.commit(&later).await;
    let refused = on.store.commit(relies("range-of-ends-6", at + 200, &["range-of-ends/e"])).await;
    assert_eq!(refused, conflict(&[&later]), "the key may have had a value before its deletion");
    let last = relies("range-of-ends-7", at + 400, &["range-of-ends/e"]);
    assert_eq!(on.commit(&last).await, committed(&last));
}
