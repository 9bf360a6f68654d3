//! The keys of one commit are read one by one, and Anna sends that commit once.

use super::garbage::garbage;
use super::*;

fn wide(name: &str, timestamp: u64, keys: usize, value: &Bytes) -> CommitBatch {
    let keys: Vec<_> = (0..keys).map(|number| format!("key{number:05}")).collect();
    let writes: Vec<_> = keys.iter().map(|key| (key.as_str(), value.clone())).collect();
    batch(name, timestamp, &writes)
}

async fn read_one(store: &AnnaStore, batch: &CommitBatch, place: usize) -> Option<Bytes> {
    let wanted = [(batch.commit.keys[place].key.clone(), batch.commit.version.clone())];
    store.versions(&wanted).await.unwrap().remove(0)
}

/// Number of reads of outcomes since the last call.
fn fetched(kv: &Objects) -> usize {
    kv.gets.lock().drain(..).filter(|name| name.starts_with("aft~o~")).count()
}

#[tokio::test]
async fn gets_and_look_ups_that_alternate_between_commits_fetch_each_commit_once() {
    let kv = Arc::new(Objects::default());
    let (writer, reader) = (open(&kv, "1").await, open_as(&kv, "reader", "1").await);
    let value = Bytes::from_static(b"12");
    let batches = [wide("a", 5, 1_000, &value), wide("b", 6, 1_000, &value)];
    for batch in &batches {
        writer.commit(batch.clone()).await.unwrap();
    }
    let newest = &batches[1].commit;
    let heads: Vec<_> = newest.keys.iter().map(|one| (one.key.clone(), newest.clone())).collect();
    writer.set_latest_versions(&heads).await.unwrap();
    fetched(&kv);

    for (place, (key, _)) in heads.iter().enumerate() {
        assert_eq!(reader.head(key).await.unwrap().as_ref(), Some(newest));
        for batch in &batches {
            assert_eq!(read_one(&reader, batch, place).await.as_ref(), Some(&value));
        }
    }
    assert_eq!(fetched(&kv), 2);
}

#[tokio::test]
async fn the_copies_of_outcomes_are_bounded_in_bytes_and_in_time() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    let value = Bytes::from(vec![7; 8_000]);
    let batches: Vec<_> = (0..200).map(|n| wide(&format!("t{n}"), 5 + n, 16, &value)).collect();
    for batch in &batches {
        store.commit(batch.clone()).await.unwrap();
        read_one(&store, batch, 0).await;
    }
    fetched(&kv);
    read_one(&store, &batches[199], 1).await;
    assert_eq!(fetched(&kv), 0);
    read_one(&store, &batches[0], 1).await;
    assert_eq!(fetched(&kv), 1, "25 MB of later commits have displaced the first one");

    for _ in 0..40 {
        store.maintain().await.unwrap();
    }
    fetched(&kv);
    read_one(&store, &batches[0], 2).await;
    assert_eq!(fetched(&kv), 1);
}

#[tokio::test]
async fn a_large_value_that_was_collected_after_the_copy_is_no_loss() {
    let kv = Arc::new(Objects::default());
    let (writer, reader) = (open(&kv, "1").await, open_as(&kv, "reader", "1").await);
    let value = Bytes::from(vec![7; 40_000]);
    let (old, new) = (wide("old", 5, 10, &value), wide("new", 6, 10, &value));
    writer.commit(old.clone()).await.unwrap();
    writer.commit(new.clone()).await.unwrap();
    assert!(read_one(&reader, &old, 0).await.is_some());

    writer.collect(&garbage(&old, &new)).await.unwrap();
    assert_eq!(read_one(&reader, &old, 1).await, None);
    assert!(!reader.losses.is_suspected());
}
