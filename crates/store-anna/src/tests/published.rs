//! A sidecar tells published values of both forms from foreign values.

use super::*;

const FORMS: [PublishedForm; 2] = [PublishedForm::Bytes, PublishedForm::KeyValuePair];

async fn open_for(kv: &Arc<Objects>, node: &str, form: PublishedForm) -> Arc<AnnaStore<Objects>> {
    let publication = Publication { form, ..Publication::default() };
    open_with(kv, AnnaOptions { publication, ..options(node, "1") }).await
}

/// The plain value of a key, and whether a sidecar has published the value.
async fn plain(store: &AnnaStore<Objects>, key: &str) -> (Bytes, bool) {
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
            publish(&writer, &batch("w", timestamp, &[("k", value.clone())])).await;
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
