//! Commits under generated ids: the log holds their outcomes, and they leave no names behind.

use super::garbage::{FAR, assert_readable, garbage, open_small, sweep, sweep_twice};
use super::*;
use aft_storage::remains;

const MS: u64 = 1_000_000;

/// The first attempt at the generated id with this number. It writes one of ten keys.
pub(super) fn generated(number: u64) -> CommitBatch {
    let at = (number + 1) * MS;
    let writer = aft_core::IdSource::new(number).first_attempt(at);
    let (key, value) = (format!("k{}", number % 10), Bytes::from(format!("value {number}")));
    batch(writer.as_str(), at + 1, &[(&key, value)])
}

fn id_of(batch: &CommitBatch) -> TransactionId {
    batch.commit.version.writer.transaction_id()
}

fn committed(batch: &CommitBatch) -> Outcome {
    Outcome::Committed(batch.commit.clone())
}

fn names(kv: &Objects, prefix: &str) -> usize {
    kv.map.lock().keys().filter(|name| name.starts_with(prefix)).count()
}

/// Commits these numbers, and collects what they supersede.
async fn overwrite(store: &AnnaStore, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let new = generated(number);
        assert_eq!(store.commit(new.clone()).await, Ok(committed(&new)));
        publish(store, &new).await;
        if let Some(old) = number.checked_sub(10) {
            store.collect(&garbage(&generated(old), &new)).await.unwrap();
        }
    }
}

#[tokio::test]
async fn the_number_of_names_does_not_depend_on_the_number_of_commits() {
    let kv = Arc::new(Objects::default());
    let store = open_small(&kv, "1").await;
    let mut counts = Vec::new();
    for round in 0..30 {
        overwrite(&store, round * 100..(round + 1) * 100).await;
        sweep_twice(&store, &sweep(FAR, round * 100 * MS)).await;
        counts.push(names(&kv, ""));
    }
    assert_eq!(counts[19], counts[29], "{counts:?}");
    assert!(counts[29] < 150, "{counts:?}");
    assert_readable(&store, &(2_990..3_000).map(generated).collect::<Vec<_>>()).await;
}

#[tokio::test]
async fn a_start_copies_no_tombstones_and_forgets_them_when_they_are_old() {
    let kv = Arc::new(Objects::default());
    overwrite(&*open_small(&kv, "first").await, 0..3_000).await;
    let before = names(&kv, "aft~d~");
    for round in 0..3 {
        let next = open_small(&kv, &format!("next{round}")).await;
        next.recover_dead_logs(u64::MAX).await.unwrap();
        sweep_twice(&next, &sweep(FAR, 0)).await;
    }
    assert!(names(&kv, "aft~d~") <= before + 1, "{before} names became {}", names(&kv, "aft~d~"));

    let last = open_small(&kv, "last").await;
    last.recover_dead_logs(u64::MAX).await.unwrap();
    assert_eq!(sweep_twice(&last, &sweep(FAR, 1_001 * MS)).await.outcomes, 1_000);
    let other = open_as(&kv, "other", "1").await;
    for young in [1_000, 2_000].map(generated) {
        assert_eq!(other.outcome(&id_of(&young)).await, Ok(Some(remains::of(&young.commit))));
    }
    assert_eq!(sweep_twice(&last, &sweep(FAR, FAR)).await.outcomes, 1_990);
    let (_, about) = crate::log::read::node_logs(&*kv, "127.0.0.1").await.unwrap();
    assert_eq!(about.with_tombstones, [] as [&str; 0]);
}

#[tokio::test]
async fn each_node_finds_an_outcome_in_a_log_in_a_tombstone_and_after_a_takeover() {
    let kv = Arc::new(Objects::default());
    let store = open_small(&kv, "1").await;
    overwrite(&store, 0..600).await;
    drop(store);
    for round in 0..2 {
        let other = open_as(&kv, &format!("other{round}"), "1").await;
        for number in [0, 300, 585, 595] {
            let batch = generated(number);
            let expected =
                if number < 590 { remains::of(&batch.commit) } else { committed(&batch) };
            assert_eq!(other.settle_aborted(&id_of(&batch)).await, Ok(expected), "{number}");
        }
        assert_readable(&other, &(590..600).map(generated).collect::<Vec<_>>()).await;
        open_small(&kv, &format!("next{round}")).await.recover_dead_logs(u64::MAX).await.unwrap();
    }
    assert_eq!(names(&kv, "aft~o~"), 1, "only the last entry was open when its log was sealed");
}

#[tokio::test]
async fn an_abort_that_comes_first_stays_and_costs_no_other_commit() {
    let kv = Arc::new(Objects::default());
    let (one, other) = (open_as(&kv, "one", "1").await, open_as(&kv, "other", "1").await);
    let late = generated(100);
    assert_eq!(other.settle_aborted(&id_of(&late)).await, Ok(Outcome::Aborted));
    assert_eq!(one.commit(late).await, Ok(Outcome::Aborted));
    overwrite(&one, 0..100).await;
    assert!(log(&other).await.iter().all(|commit| commit.version.timestamp.0 < 101 * MS));
    assert_eq!(names(&kv, "aft~o~"), 1);
}

#[tokio::test]
async fn an_entry_that_may_be_stored_is_not_refused_and_wins_against_a_later_attempt() {
    let kv = Arc::new(Objects::default());
    let (one, other) = (open_as(&kv, "one", "1").await, open_as(&kv, "other", "1").await);
    *kv.refused.lock() = Some("aft~l~");
    assert!(one.commit(generated(0)).await.is_err_and(|error| error.is_refusal()));
    *kv.refused.lock() = None;
    *kv.unconfirmed.lock() = Some("aft~l~");
    let first = generated(1);
    assert!(one.commit(first.clone()).await.is_err_and(|error| !error.is_refusal()));
    *kv.unconfirmed.lock() = None;
    let retry = batch(&format!("{}.1", id_of(&first)), 9 * MS, &[("k", "retry".into())]);
    assert_eq!(other.commit(retry).await, Ok(committed(&first)));
    assert_eq!(one.commit(first.clone()).await, Ok(committed(&first)));
    assert_eq!(other.settle_aborted(&id_of(&generated(0))).await, Ok(Outcome::Aborted));
}

#[tokio::test]
async fn a_commit_in_a_log_that_is_taken_over_keeps_its_outcome() {
    let kv = Arc::new(Objects::default());
    let believed_dead = open(&kv, "1").await;
    let next = open(&kv, "2").await;
    next.recover_dead_logs(u64::MAX).await.unwrap();
    let late = generated(0);
    assert_eq!(believed_dead.commit(late.clone()).await, Ok(committed(&late)));
    assert_eq!(next.settle_aborted(&id_of(&late)).await, Ok(committed(&late)));
    assert_readable(&next, &[late]).await;
}

#[tokio::test]
async fn a_sidecar_whose_log_was_taken_over_adopts_nothing() {
    let kv = Arc::new(Objects::default());
    let gone = open_with(&kv, AnnaOptions { bucket_entries: 1, ..options("gone", "1") }).await;
    overwrite(&gone, 0..3).await;
    gone.maintain().await.unwrap();
    let (believed_dead, next) = (open(&kv, "1").await, open(&kv, "2").await);
    next.recover_dead_logs(u64::MAX).await.unwrap();
    let all = Sweep { orphans_before: Timestamp(FAR), entries_max: 99, ..sweep(0, 0) };
    for _ in 0..2 {
        let _ = believed_dead.sweep(&all).await;
        log(&believed_dead).await;
        log(&believed_dead).await;
    }
    assert_readable(&next, &(0..3).map(generated).collect::<Vec<_>>()).await;
}

#[tokio::test]
async fn no_scan_ends_without_a_commit_that_cannot_be_decided_now() {
    let kv = Arc::new(Objects::default());
    let (one, other) = (open_as(&kv, "one", "1").await, open_as(&kv, "other", "1").await);
    let confirmed = generated(0);
    assert_eq!(one.commit(confirmed.clone()).await, Ok(committed(&confirmed)));
    // A successor seals the log, in which the entry is still open.
    crate::outcomes::held::seal(&*kv, &one.log().name).await.unwrap();

    *kv.unconfirmed.lock() = Some("");
    let page = other.commits_since(&LogPosition::default(), LogScope::All).await;
    assert!(matches!(page, Err(StorageError::Unconfirmed(_))), "{page:?}");
    *kv.unconfirmed.lock() = None;
    assert_eq!(log(&other).await, [confirmed.commit]);
}

#[tokio::test]
async fn a_sweep_writes_the_bucket_of_a_failed_deletion() {
    let kv = Arc::new(Objects::default());
    let store = open_small(&kv, "1").await;
    overwrite(&store, 0..10).await;
    let new = generated(10);
    store.commit(new.clone()).await.unwrap();
    *kv.refused.lock() = Some("aft~l~");
    store.collect(&garbage(&generated(0), &new)).await.unwrap_err();
    *kv.refused.lock() = None;
    sweep_twice(&store, &sweep(FAR, 0)).await;
    let old = generated(0).commit;
    let wanted = [(old.keys[0].key.clone(), old.version.clone())];
    assert_eq!(open_as(&kv, "other", "1").await.versions(&wanted).await, Ok(vec![None]));
}

#[tokio::test]
async fn a_sweep_writes_no_bucket_that_is_unchanged() {
    let kv = Arc::new(Objects::default());
    let store = open_small(&kv, "1").await;
    let writer = aft_core::IdSource::new(99).first_attempt(MS);
    let half_live = batch(writer.as_str(), MS, &[("k0", "old".into()), ("stays", "v".into())]);
    store.commit(half_live.clone()).await.unwrap();
    publish(&store, &half_live).await;
    overwrite(&store, 0..10).await;
    assert_eq!(sweep_twice(&store, &sweep(FAR, 0)).await.versions, 1);
    kv.puts.lock().clear();
    sweep_twice(&store, &sweep(FAR, 0)).await;
    assert_eq!(*kv.puts.lock(), [] as [&str; 0]);
}

#[tokio::test]
async fn no_log_holds_the_outcome_of_an_id_that_an_older_sidecar_may_have_met() {
    let kv = Arc::new(Objects::default());
    kv.put("aft~nodes", Lattice::Set(vec!["older".into()])).await.unwrap();
    kv.put("aft~n~older", Lattice::Set(vec!["1".into()])).await.unwrap();
    let store = open(&kv, "1").await;
    // The older sidecar may have met the ids that were made before it ended.
    overwrite(&store, 4..5).await;
    overwrite(&store, 3..4).await;
    assert_eq!(names(&kv, "aft~o~"), 2);
    overwrite(&store, 5..100).await;
    assert_eq!(names(&kv, "aft~o~"), 2);
}
