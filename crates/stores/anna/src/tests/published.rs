//! A sidecar tells published values of both forms from foreign values.

use super::*;

const FORMS: [PublishedForm; 2] = [PublishedForm::Bytes, PublishedForm::KeyValuePair];

async fn open_for(kv: &Arc<Objects>, node: &str, form: PublishedForm) -> Arc<AnnaStore> {
    let publication = Publication { form, ..Publication::default() };
    open_with(kv, AnnaOptions { publication, ..options(node, "1") }).await
}

/// The plain value of a key, and whether a sidecar has published the value.
async fn plain(store: &AnnaStore, key: &str) -> (Bytes, bool) {
    let found = store.plain_values(&[Key::parse(key).unwrap()]).await.unwrap().remove(0).unwrap();
    (found.value, found.published)
}

fn stored(kv: &Objects, key: &str) -> Bytes {
    objects::lww(read(&kv.map.lock(), key)).unwrap().unwrap().1
}

#[tokio::test]
async fn each_form_is_recognised_with_each_setting() {
    let pair =
        KeyValuePair { key: "k".into(), tid: "t".into(), timestamp: 3, ..Default::default() };
    let own_pair = KeyValuePair { mark: aft_storage::codec::SIDECAR_MAGIC, ..pair.clone() };
    let values = [Vec::new(), b"v".to_vec(), pair.encode_to_vec(), own_pair.encode_to_vec()];
    for (written_as, read_as) in FORMS.into_iter().flat_map(|one| FORMS.map(|other| (one, other))) {
        let kv = Arc::new(Objects::default());
        let writer = open_for(&kv, "127.0.0.1", written_as).await;
        let reader = open_for(&kv, "127.0.0.2", read_as).await;
        for (timestamp, value) in (10..).zip(values.clone().map(Bytes::from)) {
            let one = batch(&format!("w{timestamp}"), timestamp, &[("k", value.clone())]);
            writer.commit(one.clone()).await.unwrap();
            publish(&writer, &one).await;
            assert_eq!(plain(&reader, "k").await, (value, true), "{written_as:?}, {read_as:?}");
        }
    }
}

#[tokio::test]
async fn a_copy_of_published_bytes_is_a_foreign_value() {
    let kv = Arc::new(Objects::default());
    let store = open_for(&kv, "127.0.0.1", PublishedForm::Bytes).await;
    publish(&store, &batch("w", 5, &[("k", Bytes::from_static(b"v"))])).await;
    let value = stored(&kv, "k");
    for (key, timestamp) in [("other", 5), ("k", 6)] {
        kv.put(key, Lattice::Lww { timestamp, value: value.clone() }).await.unwrap();
        assert_eq!(plain(&store, key).await, (value.clone(), false), "{key}");
    }
}

#[tokio::test]
async fn a_protobuf_parser_skips_the_mark() {
    let kv = Arc::new(Objects::default());
    let store = open_for(&kv, "127.0.0.1", PublishedForm::Bytes).await;
    let message = TransactionRecord { id: "any message".into(), ..Default::default() };
    publish(&store, &batch("w", 5, &[("k", message.encode_to_vec().into())])).await;
    assert_eq!(TransactionRecord::decode(stored(&kv, "k")), Ok(message));
}

const ANSWER: &str = "_aft.cloudburst/answer";

fn has_plain(kv: &Objects, key: &str) -> bool {
    read(&kv.map.lock(), key).is_some()
}

fn ending(mut batch: CommitBatch, expires: u64) -> CommitBatch {
    let keys = batch
        .commit
        .keys
        .iter()
        .map(|one| WrittenKey { expires: Timestamp(expires), ..one.clone() });
    batch.commit =
        Arc::new(Commit::new(batch.commit.version.clone(), keys.collect(), "127.0.0.1".into()));
    batch
}

async fn maintain(store: &AnnaStore, wall_ns: u64) {
    for _ in 0..3 {
        store.maintain_plain_keys(wall_ns).await.unwrap();
    }
}

#[tokio::test]
async fn a_future_is_published_after_the_other_writes_by_any_node() {
    let kv = Arc::new(Objects::default());
    let (writer, other) = (open_as(&kv, "n1", "1").await, open_as(&kv, "n2", "1").await);
    let call =
        batch("w", 5, &[(ANSWER, "future".into()), ("future", "f".into()), ("k", "v".into())]);
    writer.commit(call.clone()).await.unwrap();
    log(&other).await;
    *kv.refused.lock() = Some("k");
    assert!(writer.publish_commit(&call).await.is_err());
    other.maintain_plain_keys(0).await.unwrap();
    other.maintain_plain_keys(0).await.unwrap();
    assert!(other.maintain_plain_keys(0).await.is_err());
    assert!(!has_plain(&kv, "future"));
    *kv.refused.lock() = None;
    other.maintain_plain_keys(0).await.unwrap();
    assert_eq!(["k", "future", ANSWER].map(|key| has_plain(&kv, key)), [true, true, false]);
}

#[tokio::test]
async fn a_living_node_publishes_alone_and_once() {
    let kv = Arc::new(Objects::default());
    let (writer, other) = (open_as(&kv, "n1", "1").await, open_as(&kv, "n2", "1").await);
    let call = batch("w", 5, &[(ANSWER, Bytes::new()), ("k", "v".into())]);
    writer.commit(call.clone()).await.unwrap();
    assert!(has_plain(&kv, "k"), "a direct response follows the publication");
    writer.publish_commit(&call).await.unwrap();
    log(&other).await;
    maintain(&writer, 0).await;
    maintain(&other, 0).await;
    assert_eq!(kv.puts.lock().iter().filter(|name| *name == "k").count(), 1);
}

#[tokio::test]
async fn any_node_empties_a_plain_key_whose_value_has_ended() {
    let kv = Arc::new(Objects::default());
    let (writer, other) = (open_as(&kv, "n1", "1").await, open_as(&kv, "n2", "1").await);
    let keys = ["deleted", "expired", "renewed"];
    let first = ending(batch("a", 10, &keys.map(|key| (key, "v".into()))), 100);
    let deletion = ending(batch("b", 20, &[("deleted", Bytes::new())]), 0);
    for batch in [&first, &deletion, &batch("c", 30, &[("renewed", "w".into())])] {
        writer.commit(batch.clone()).await.unwrap();
        writer.publish_commit(batch).await.unwrap();
    }
    log(&other).await;
    maintain(&other, 99).await;
    assert_eq!(keys.map(|key| has_plain(&kv, key)), [false, true, true]);
    maintain(&other, 100).await;
    writer.publish_commit(&first).await.unwrap();
    assert_eq!(keys.map(|key| has_plain(&kv, key)), [false, false, true]);
}

#[tokio::test]
async fn a_large_foreign_value_is_kept_until_the_next_maintenance() {
    let kv = Arc::new(Objects::default());
    let store =
        open_with(&kv, AnnaOptions { foreign_bytes_max: 1 << 20, ..options("n1", "1") }).await;
    assert_eq!(store.unlisted_values().await, Ok(None));
    let sizes = [("small", 1), ("large", 1 << 20), ("beyond the limit", 1 << 20)];
    let mut read = Vec::new();
    for byte in [1, 2] {
        for (key, size) in sizes {
            kv.put(key, Lattice::Lww { timestamp: 1, value: vec![byte; size].into() })
                .await
                .unwrap();
            read.push(plain(&store, key).await.0[0]);
        }
    }
    assert_eq!(read, [1, 1, 1, 2, 1, 2]);
    maintain(&store, 0).await;
    assert_eq!(plain(&store, "large").await.0[0], 2);
    assert!(store.unlisted_values().await.unwrap().is_some());
}

#[tokio::test]
async fn the_code_of_a_large_function_is_read_anew_each_time() {
    let kv = Arc::new(Objects::default());
    let store =
        open_with(&kv, AnnaOptions { foreign_bytes_max: 1 << 20, ..options("n1", "1") }).await;
    for byte in [1, 2] {
        let code = Lattice::Lww { timestamp: 1, value: vec![byte; 1 << 20].into() };
        kv.put("funcs/model", code).await.unwrap();
        assert_eq!(plain(&store, "funcs/model").await.0[0], byte);
    }
}
