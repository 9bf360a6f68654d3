//! The first publication of a key keeps the value that another program has written there.

use aft_storage::Overwritten;

use super::garbage::sweep;
use super::*;

async fn write_directly(kv: &Objects, key: &str, timestamp: u64) {
    kv.put(key, Lattice::Lww { timestamp, value: "direct".into() }).await.unwrap();
}

async fn commit(store: &AnnaStore, key: &str, at: u64) -> Result<(), StorageError> {
    let one = batch(&format!("t{at}"), at, &[(key, "committed".into())]);
    store.commit(one.clone()).await.unwrap();
    store.publish_commit(&one).await
}

async fn overwritten(store: &AnnaStore, key: &str) -> Overwritten {
    store.initial_values(&[Key::parse(key).unwrap()]).await.unwrap().remove(0).overwritten
}

fn direct(timestamp: u64) -> Overwritten {
    Overwritten::Value(PlainValue::foreign(timestamp, LatticeType::Lww, "direct".into()))
}

#[tokio::test]
async fn no_value_is_overwritten_before_its_copy_is_stored() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    write_directly(&kv, "k", 1).await;
    *kv.refused.lock() = Some("aft~i~");
    assert!(commit(&store, "k", 10).await.is_err());
    assert_eq!(objects::lww(read(&kv.map.lock(), "k")), Ok(Some((1, "direct".into()))));
    *kv.refused.lock() = None;
    commit(&store, "k", 11).await.unwrap();
    assert_eq!(overwritten(&store, "k").await, direct(1));
}

#[tokio::test]
async fn a_value_that_outranks_the_first_commit_is_copied_by_the_one_that_overwrites_it() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    write_directly(&kv, "k", 15).await;
    commit(&store, "k", 10).await.unwrap();
    assert_eq!(overwritten(&store, "k").await, Overwritten::Nothing);
    commit(&store, "k", 20).await.unwrap();
    assert_eq!(overwritten(&store, "k").await, direct(15));
}

#[tokio::test]
async fn a_key_costs_one_read_and_no_name_and_a_future_costs_nothing() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    let future = "00000000-0000-8af7-8000-000000000000";
    for (key, at) in [("k", 10), ("k", 11), ("k", 12), (future, 13)] {
        commit(&store, key, at).await.unwrap();
    }
    let gets = kv.gets.lock().clone();
    assert_eq!(["k", future].map(|key| gets.iter().filter(|name| *name == key).count()), [1, 0]);
    assert!(!gets.iter().chain(&*kv.puts.lock()).any(|name| name.starts_with("aft~i~")));
}

#[tokio::test]
async fn the_sweep_deletes_an_old_copy_and_the_key_does_not_count_as_missing() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    write_directly(&kv, "k", 1).await;
    commit(&store, "k", 10).await.unwrap();
    store.maintain().await.unwrap();
    for (before, left) in [(5, direct(1)), (20, Overwritten::Unknown)] {
        while !store.sweep(&sweep(before, before)).await.unwrap().end {}
        assert_eq!(overwritten(&store, "k").await, left);
    }
}
