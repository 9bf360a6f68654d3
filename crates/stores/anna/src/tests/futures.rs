//! Expired futures leave the log.

use super::*;

const EXPIRES: Timestamp = Timestamp(5_000);

async fn commit_expiring(store: &AnnaStore<Objects>, number: u64, key: &str) {
    let mut one = batch(&format!("c{number}"), number + 1, &[(key, "v".into())]);
    let keys = vec![WrittenKey { expires: EXPIRES, ..one.commit.keys[0].clone() }];
    one.commit = Arc::new(Commit::new(one.commit.version.clone(), keys, "127.0.0.1".into()));
    store.commit(one.clone()).await.unwrap();
    store.publish_commit(&one).await.unwrap();
}

async fn sweep_before(store: &AnnaStore<Objects>, superseded_before: Timestamp) {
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
