//! A sidecar that starts while Anna does not confirm writes: it reads the existing data, and confirms no commit.

use super::*;
use crate::log::registration::REGISTERED_AGAIN_EACH;

#[tokio::test(flavor = "multi_thread")]
async fn starts_without_a_confirmed_log_and_commits_when_it_is_confirmed() {
    let kv = Arc::new(Objects::default());
    let first = open(&kv, "1").await;
    let old = batch("x", 1, &[("k", Bytes::from_static(b"old"))]);
    first.commit(old.clone()).await.unwrap();

    *kv.unconfirmed.lock() = Some("aft~n");
    let second = open(&kv, "2").await;
    assert_eq!(log(&second).await, std::slice::from_ref(&old.commit));
    let new = batch("y", 2, &[("k", Bytes::from_static(b"new"))]);
    let refused = second.commit(new.clone()).await.unwrap_err();
    assert!(matches!(refused, StorageError::Unconfirmed(_)), "{refused}");
    assert!(second.maintain().await.is_err());

    // The store loses the unconfirmed registration. A commit that did not repeat the registration would be in no log
    // that readers find.
    kv.map.lock().retain(|name, _| !name.starts_with("aft~n"));
    *kv.unconfirmed.lock() = None;
    let committed = second.commit(new.clone()).await.unwrap();
    assert_eq!(committed, Outcome::Committed(new.commit.clone()));
    let third = open(&kv, "3").await;
    assert!(log(&third).await.contains(&new.commit));
}

/// Returns the commits that a second sidecar finds in the log after the store has lost the objects that `lost` selects.
async fn log_after(kv: &Arc<Objects>, lost: impl Fn(&str) -> bool) -> Vec<Arc<Commit>> {
    let store = open_with(kv, AnnaOptions { bucket_entries: 1, ..options("127.0.0.1", "1") }).await;
    store.maintain().await.unwrap();
    for number in 0..100 {
        let one = batch(&format!("before{number}"), number + 1, &[("k", Bytes::from_static(b"v"))]);
        store.commit(one).await.unwrap();
    }
    // Write all changed buckets now. Otherwise the log would write them again after the loss.
    store.log().flush_all(&**kv).await.unwrap();
    kv.map.lock().retain(|name, _| !lost(name));
    let after = batch("after", 200, &[("k", Bytes::from_static(b"new"))]);
    store.commit(after.clone()).await.unwrap();
    store.maintain().await.unwrap();
    let next = open(kv, "2").await;
    assert!(log(&next).await.contains(&after.commit));
    log(&next).await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_committed_after_a_loss_is_found_behind_any_number_of_lost_buckets() {
    log_after(&Arc::default(), |_| true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_scan_ends_at_lost_buckets_behind_some_that_have_survived() {
    let number = |name: &str| name.strip_prefix("aft~l~127.0.0.1~1~")?.parse::<u64>().ok();
    let lost = |name: &str| name.starts_with("aft~a~") || number(name).is_some_and(|at| at >= 4);
    assert_eq!(log_after(&Arc::default(), lost).await.len(), 4 + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_only_seems_to_be_lost_is_read_as_a_whole() {
    // Replicas that restart empty can cause this.
    let seen = log_after(&Arc::default(), |name| name.starts_with("aft~a~")).await;
    assert_eq!(seen.len(), 101);
}

/// Writes a claim to the node name, as an incarnation does.
async fn claim(kv: &Arc<Objects>, incarnation: &'static str) {
    let name = names::lease("127.0.0.1");
    let held = super::objects::lww(kv.get(&name).await.unwrap()).unwrap();
    let timestamp = held.map_or(0, |(timestamp, _)| timestamp) + 1;
    kv.put(&name, Lattice::Lww { timestamp, value: incarnation.into() }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_word_of_a_dead_predecessor_is_no_other_sidecar() {
    let kv = Arc::new(Objects::default());
    let old = batch("x", 1, &[("k", Bytes::from_static(b"old"))]);
    open(&kv, "1").await.commit(old).await.unwrap();
    let store = open(&kv, "2").await;
    store.maintain().await.unwrap();

    claim(&kv, "1").await;
    let early = store.recover_dead_logs(u64::MAX).await;
    assert!(
        matches!(early, Err(StorageError::Unconfirmed(_))),
        "the predecessor may still be alive"
    );
    for _ in 0..3 {
        store.maintain().await.unwrap();
    }
    store.recover_dead_logs(u64::MAX).await.unwrap();

    claim(&kv, "1").await;
    for _ in 0..2 {
        let refused = store.maintain().await.unwrap_err();
        assert!(refused.to_string().contains("another sidecar uses the name"), "{refused}");
    }
}

/// A server restarts empty and loses the registration of the log, but not the lease.
#[tokio::test]
async fn a_log_is_announced_again_though_only_the_way_to_it_was_lost() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    store.maintain().await.unwrap();
    let batch = batch("a.1", 5, &[("k", Bytes::from_static(b"v"))]);
    store.commit(batch.clone()).await.unwrap();
    kv.map.lock().retain(|name, _| !name.starts_with("aft~n"));
    let reader = open_as(&kv, "127.0.0.2", "1").await;
    assert_eq!(log(&reader).await, [], "the registration is lost");
    for _ in 0..REGISTERED_AGAIN_EACH {
        store.maintain().await.unwrap();
    }
    assert_eq!(log(&reader).await, [batch.commit]);
}

/// The first try to open the store registers the log, and then fails.
#[tokio::test]
async fn an_incarnation_that_opens_the_store_twice_keeps_its_log() {
    let kv = Arc::new(Objects::default());
    drop(open(&kv, "1").await);
    let store = open(&kv, "1").await;
    let batch = batch("a.1", 5, &[("k", Bytes::from_static(b"v"))]);
    store.commit(batch.clone()).await.unwrap();
    for _ in 0..4 {
        store.maintain().await.unwrap();
    }
    store.recover_dead_logs(u64::MAX).await.unwrap();
    let next = open(&kv, "2").await;
    assert_eq!(log(&next).await, [batch.commit]);
}
