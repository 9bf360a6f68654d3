//! Sweeps read the keys of a store only when they have a reason.

use super::garbage::{follow, sweep};
use super::*;

const DAY_NS: u64 = 24 * 3_600 * 1_000_000_000;
/// All commits of these tests are older.
const NOW: u64 = 1_000_000;

async fn node(kv: &Arc<Objects>, name: &str, incarnation: &str) -> Arc<AnnaStore> {
    open_with(kv, AnnaOptions { bucket_entries: 4, ..options(name, incarnation) }).await
}

fn ordinary(number: u64) -> String {
    format!("k{number}")
}

fn future(number: u64) -> String {
    format!("{number:08}-0000-8af7-8000-000000000000")
}

async fn commit(store: &AnnaStore, at: u64, key: &str, expires: Timestamp) {
    let mut one = batch(&format!("t{at}"), at, &[(key, Bytes::from_static(b"v"))]);
    let keys = vec![WrittenKey { expires, ..one.commit.keys[0].clone() }];
    one.commit = Arc::new(Commit::new(one.commit.version.clone(), keys, "127.0.0.1".into()));
    store.commit(one.clone()).await.unwrap();
    store.publish_commit(&one).await.unwrap();
}

/// Commits each key alone, from the time `from` on. No node collects what these commits supersede.
async fn fill(store: &AnnaStore, from: u64, keys: u64, name: fn(u64) -> String) {
    for number in 0..keys {
        commit(store, from + number, &name(number), Timestamp::NEVER).await;
    }
}

/// Runs some passes. Returns their accesses, and the number of deleted versions.
async fn passes(kv: &Objects, store: &AnnaStore, count: usize, before: u64) -> (usize, u64) {
    kv.gets.lock().clear();
    kv.puts.lock().clear();
    let mut versions = 0;
    let mut ended = 0;
    while ended < count {
        let swept = store.sweep(&sweep(before, 0)).await.unwrap();
        versions += swept.versions;
        ended += usize::from(swept.end);
    }
    (kv.gets.lock().len() + kv.puts.lock().len(), versions)
}

#[tokio::test]
async fn the_accesses_of_an_idle_store_do_not_grow_with_its_keys() {
    // Live values, values that have expired, and values that will.
    for expires in [Timestamp::NEVER, Timestamp(NOW - 1), Timestamp(2 * NOW)] {
        let mut accesses = Vec::new();
        for keys in [100, 400] {
            let kv = Arc::new(Objects::default());
            let store = node(&kv, "a", "1").await;
            for number in 0..keys {
                commit(&store, 1 + number, &ordinary(number), expires).await;
            }
            passes(&kv, &store, 2, NOW).await;
            accesses.push(passes(&kv, &store, 5, NOW + 1).await.0);
        }
        assert_eq!(accesses[0], accesses[1], "{expires:?}");
    }
}

#[tokio::test]
async fn a_comparison_leaves_futures_out() {
    let kv = Arc::new(Objects::default());
    let store = node(&kv, "a", "1").await;
    fill(&store, 1, 100, future).await;
    passes(&kv, &store, 2, NOW).await;
    assert!(!kv.gets.lock().iter().any(|name| is_head(name)));
}

#[tokio::test]
async fn futures_that_stay_in_a_retired_log_are_not_read_in_each_pass() {
    let mut accesses = Vec::new();
    for futures in [100, 400] {
        let kv = Arc::new(Objects::default());
        let gone = node(&kv, "gone", "1").await;
        fill(&gone, 1, futures, future).await;
        gone.close().await;
        let store = node(&kv, "a", "1").await;
        follow(&store).await;
        passes(&kv, &store, 3, NOW).await;
        accesses.push(passes(&kv, &store, 5, NOW + 1).await.0);
    }
    assert_eq!(accesses[0], accesses[1]);
}

/// A store with 200 keys, whose first comparisons are over.
async fn settled(kv: &Arc<Objects>) -> Arc<AnnaStore> {
    let store = node(kv, "a", "1").await;
    fill(&store, 1, 200, ordinary).await;
    passes(kv, &store, 2, NOW).await;
    store
}

#[tokio::test]
async fn a_little_garbage_waits_for_the_daily_comparisons() {
    let kv = Arc::new(Objects::default());
    let store = settled(&kv).await;
    fill(&store, 1_000, 10, ordinary).await;
    assert_eq!(passes(&kv, &store, 3, NOW).await.1, 0);
    assert_eq!(passes(&kv, &store, 2, NOW + DAY_NS).await.1, 10);
}

#[tokio::test]
async fn as_many_writes_as_keys_bring_comparisons_when_they_are_old_enough() {
    let kv = Arc::new(Objects::default());
    let store = settled(&kv).await;
    fill(&store, 2 * NOW, 200, ordinary).await;
    assert_eq!(passes(&kv, &store, 3, NOW).await.1, 0);
    assert_eq!(passes(&kv, &store, 2, 3 * NOW).await.1, 200);
}

#[tokio::test]
async fn a_takeover_brings_comparisons() {
    let kv = Arc::new(Objects::default());
    let crashed = settled(&kv).await;
    fill(&crashed, 1_000, 10, ordinary).await;
    let next = node(&kv, "a", "2").await;
    fill(&next, 2_000, 300, |number| format!("other{number}")).await;
    passes(&kv, &next, 2, NOW).await;
    next.recover_dead_logs(u64::MAX).await.unwrap();
    assert_eq!(passes(&kv, &next, 2, NOW).await.1, 10);
}

#[tokio::test]
async fn a_future_leaves_when_it_expires_although_no_pass_compares() {
    let kv = Arc::new(Objects::default());
    let store = settled(&kv).await;
    for number in 0..10 {
        let key = format!("aft-future-1000-{number}");
        commit(&store, 1_000 + number, &key, Timestamp(2 * NOW)).await;
    }
    assert_eq!(passes(&kv, &store, 2, 2 * NOW).await.1, 0);
    let (accesses, deleted) = passes(&kv, &store, 1, 2 * NOW + 1).await;
    assert_eq!(deleted, 10);
    assert!(accesses < 100, "{accesses}");
}
