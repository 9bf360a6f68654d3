//! Damaged data does not keep readers from the rest of the log.

use super::*;

#[tokio::test]
async fn a_damaged_part_of_a_log_is_told_of_once_and_read_when_it_is_whole_again() {
    let kv = Arc::new(Objects::default());
    let (one, other) = (open_as(&kv, "127.0.0.1", "a").await, open_as(&kv, "127.0.0.2", "b").await);
    let write = |name: &str| batch(name, 5, &[("k", Bytes::from_static(b"v"))]);
    let (hidden, seen) = (write("hidden"), write("seen"));
    one.commit(hidden.clone()).await.unwrap();
    other.commit(seen.clone()).await.unwrap();
    let name = one.log().chain.view().object_name(one.log().current());
    let garbage = Lattice::Lww { timestamp: 1 << 63, value: Bytes::from_static(b"\xff") };
    let whole = kv.map.lock().insert(name.clone(), garbage).expect("a part of the log");

    let reader = open_as(&kv, "127.0.0.3", "c").await;
    let page = reader.commits_since(&LogPosition::default(), LogScope::All).await.unwrap();
    assert_eq!((page.commits, page.damaged), (vec![seen.commit], 1));
    let page = reader.commits_since(&page.next, LogScope::All).await.unwrap();
    assert_eq!((page.commits, page.damaged), (vec![], 0), "damage is reported only once");
    kv.map.lock().insert(name, whole);
    let page = reader.commits_since(&page.next, LogScope::All).await.unwrap();
    assert_eq!(page.commits, [hidden.commit]);
}
