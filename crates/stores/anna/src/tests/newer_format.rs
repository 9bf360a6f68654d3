//! A store that a newer version of aft wrote.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn is_refused_by_sidecars_and_by_readers() {
    let kv = Arc::new(Objects::default());
    let early = AnnaStore::open_to_read(kv.clone(), options("early", "1"));
    early.commits_since(&LogPosition::default(), LogScope::All).await.unwrap();
    open(&kv, "1").await;
    let number = |number| Lattice::Lww { timestamp: number, value: Bytes::from_static(b"1") };
    assert_eq!(kv.get("aft~format").await, Ok(Some(number(2))));

    kv.put("aft~format", number(4)).await.unwrap();
    let refused = AnnaStore::open(kv.clone(), options("127.0.0.1", "2")).await.err().unwrap();
    assert!(matches!(refused, StorageError::Newer(_)), "{refused}");
    let reader = AnnaStore::open_to_read(kv.clone(), options("reader", "1"));
    let read = reader.commits_since(&LogPosition::default(), LogScope::All).await;
    assert_eq!(read.err(), Some(refused.clone()));
    assert_eq!(reader.usage().await.err(), Some(refused));
}
