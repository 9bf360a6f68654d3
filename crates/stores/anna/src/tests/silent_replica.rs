//! One replica has restarted empty, and the other one is silent for a while. Nothing may be lost afterwards.

use super::garbage::{assert_readable, open_small, overwrite, sweep, sweep_twice};
use super::*;

async fn commit_lasting_value(store: &AnnaStore) -> CommitBatch {
    let stays = batch("stays", 1, &[("stays", "v".into())]);
    store.commit(stays.clone()).await.unwrap();
    publish(store, &stays).await;
    stays
}

#[tokio::test]
async fn a_takeover_waits_for_the_replica_that_has_the_log() {
    let kv = Arc::new(Objects::default());
    let stays = commit_lasting_value(&*open(&kv, "1").await).await;
    let next = open(&kv, "2").await;
    *kv.hidden.lock() = Some("aft~l~127.0.0.1~1~");
    next.recover_dead_logs(u64::MAX).await.unwrap_err();
    *kv.hidden.lock() = None;
    next.recover_dead_logs(u64::MAX).await.unwrap();
    assert_readable(&next, &[stays]).await;
}

#[tokio::test]
async fn compaction_needs_all_replicas_only_for_a_bucket_that_seems_missing() {
    let kv = Arc::new(Objects::default());
    let store = open_small(&kv, "1").await;
    let stays = commit_lasting_value(&store).await;
    *kv.hidden.lock() = Some("aft~l~");
    assert!(store.own_bucket(&store.log(), 0).await.is_err());
    *kv.hidden.lock() = Some("other names");
    overwrite(&store, 1, 100).await;
    assert!(store.log().first() > 0);
    assert_readable(&store, &[stays]).await;
}

#[tokio::test]
async fn a_sweep_gives_up_no_tombstones_that_seem_missing() {
    for is_inherited in [false, true] {
        let kv = Arc::new(Objects::default());
        let mut store = open_small(&kv, "1").await;
        overwrite(&store, 1, 11).await;
        if is_inherited {
            store = open_small(&kv, "2").await;
            store.recover_dead_logs(u64::MAX).await.unwrap();
        }
        let all_are_old = Sweep { entries_max: 1_000, ..sweep(0, 1_000) };
        *kv.hidden.lock() = Some("aft~d~");
        store.sweep(&all_are_old).await.unwrap_err();
        *kv.hidden.lock() = None;
        assert_eq!(sweep_twice(&store, &all_are_old).await.outcomes, 10, "{is_inherited}");
    }
}

#[tokio::test]
async fn no_commit_is_reported_that_cannot_be_written_back_to_a_quorum() {
    // The log holds the outcome of the first commit, and the second one has an object of its own.
    for commit in [super::held::generated(0), batch("order-17", 1, &[("k", "v".into())])] {
        let kv = Arc::new(Objects::default());
        kv.has_quorum.store(true, Ordering::Relaxed);
        let writer = open_as(&kv, "writer", "1").await;
        let reader = open_as(&kv, "reader", "1").await;
        writer.commit(commit.clone()).await.unwrap();
        let id = commit.commit.version.writer.transaction_id();

        *kv.unconfirmed.lock() = Some("");
        let page = reader.commits_since(&LogPosition::default(), LogScope::All).await;
        assert!(matches!(page, Err(StorageError::Unconfirmed(_))), "{page:?}");
        assert!(matches!(reader.outcome(&id).await, Err(StorageError::Unconfirmed(_))));
        // A later scan needs the entry, too.
        *kv.unconfirmed.lock() = Some("aft~l~");
        reader.commits_since(&LogPosition::default(), LogScope::All).await.unwrap_err();
        *kv.unconfirmed.lock() = None;
        assert_eq!(log(&reader).await, [commit.commit]);
    }
}
