//! Expired futures, stages and large values leave the store.

use super::*;

const EXPIRES: Timestamp = Timestamp(5_000);

async fn commit_expiring(store: &AnnaStore, number: u64, key: &str) {
    commit_expiring_value(store, number, key, "v".into()).await;
}

async fn commit_expiring_value(store: &AnnaStore, number: u64, key: &str, value: Bytes) {
    let mut one = batch(&format!("c{number}"), number + 1, &[(key, value)]);
    let keys = vec![WrittenKey { expires: EXPIRES, ..one.commit.keys[0].clone() }];
    one.commit = Arc::new(Commit::new(one.commit.version.clone(), keys, "127.0.0.1".into()));
    store.commit(one.clone()).await.unwrap();
    store.publish_commit(&one).await.unwrap();
}

async fn sweep_before(store: &AnnaStore, superseded_before: Timestamp) {
    let sweep = super::garbage::sweep(superseded_before.0, 0);
    while !store.sweep(&sweep).await.unwrap().end {}
}

#[tokio::test]
async fn a_start_reads_no_expired_futures_and_all_other_commits() {
    let kv = Arc::new(Objects::default());
    let store = open_with(&kv, AnnaOptions { bucket_entries: 4, ..options("a", "1") }).await;
    commit_expiring(&store, 0, "an ordinary key").await;
    for number in 1..=400 {
        commit_expiring(&store, number, &format!("aft-future-1000-{number}")).await;
    }
    sweep_before(&store, EXPIRES).await;
    assert_eq!(log(&*open_as(&kv, "b", "1").await).await.len(), 401);

    sweep_before(&store, Timestamp(EXPIRES.0 + 1)).await;
    let next = open_as(&kv, "c", "1").await;
    let commits = log(&next).await;
    assert!(commits.len() < 30, "{} commits", commits.len());
    assert!(commits.iter().any(|commit| commit.keys[0].key.as_str() == "an ordinary key"));
    let future = [Key::parse("aft-future-1000-1").unwrap()];
    assert_eq!(next.plain_values(&future).await.unwrap(), [None]);
    assert_eq!(next.latest_versions(&future).await.unwrap(), [None]);
}

#[tokio::test]
async fn an_expired_stage_leaves_and_an_ordinary_key_keeps_only_its_version() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    let large = Bytes::from(vec![7; 100_000]);
    commit_expiring_value(&store, 0, "_aft.results/.tokens/staged/1/0", large.clone()).await;
    commit_expiring_value(&store, 1, "ordinary", large).await;
    let stored = || ["aft~v~c0~0", "aft~v~c1~0"].map(|name| read(&kv.map.lock(), name).is_some());
    sweep_before(&store, EXPIRES).await;
    assert_eq!(stored(), [true; 2]);
    sweep_before(&store, Timestamp(EXPIRES.0 + 1)).await;
    assert_eq!(stored(), [false; 2]);

    let stage = store.outcome(&TransactionId::parse("c0").unwrap()).await.unwrap().unwrap();
    assert!(aft_storage::remains::is_only(&stage));
    let key = Key::parse("ordinary").unwrap();
    let version = store.head(&key).await.unwrap().unwrap().version.clone();
    assert_eq!(store.versions(&[(key, version)]).await, Ok(vec![None]));
    assert!(!store.losses.is_suspected());
}
