//! Isolation levels and lists of keys in a Redis cluster, whose commits claim their keys.

use std::sync::Arc;
use std::time::Duration;

use super::{batch, commit, open, options, random};
use crate::common::redis::{RedisCluster, RedisServer};
use aft_core::{Commit, KeyRange, Timestamp, WrittenKey};
use aft_storage::{
    CommitBatch, GuardSupport, Guards, LogPosition, LogScope, Share, Storage, StorageError, Sweep,
    conformance,
};
use aft_store_redis::{OpenError, RedisOptions, RedisStore};

fn isolated(urls: &str) -> RedisOptions {
    RedisOptions { isolation: Some(true), ..options(urls) }
}

/// The same commit, which relies on the version that `read` wrote of its first key.
fn relying_on(read: Option<&CommitBatch>, batch: CommitBatch) -> CommitBatch {
    let keys =
        vec![(batch.commit.keys[0].key.clone(), read.map(|read| read.commit.version.clone()))];
    CommitBatch { guards: Some(Box::new(Guards { keys, ..Guards::default() })), ..batch }
}

/// The names of the hashes of one kind that exist.
fn hashes(server: &RedisServer, kind: &str) -> Vec<String> {
    let names = server.cli(&["KEYS", &format!("test:*:{kind}")]);
    names.split_whitespace().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_isolation_levels_conforms() {
    let cluster = RedisCluster::start();
    let (store, run) = (open(isolated(&cluster.urls())).await, random());
    assert_eq!((store.profile().guards, store.profile().lists_keys), (GuardSupport::Keys, true));
    conformance::run(store, run).await;
    let together = RedisOptions { prefix: "together:".to_owned(), ..isolated(&cluster.urls()) };
    let mut stores: Vec<Arc<dyn Storage>> = Vec::new();
    for _ in 0..3 {
        stores.push(open(RedisOptions { instance: random(), ..together.clone() }).await);
    }
    conformance::run_together(stores, run + 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_sidecar_decides_whether_commits_claim_their_keys() {
    let server = RedisServer::start_cluster(&[]);
    open(isolated(&server.url())).await;
    assert_eq!(open(options(&server.url())).await.profile().guards, GuardSupport::Keys);

    let plain = RedisOptions { prefix: "plain:".to_owned(), ..options(&server.url()) };
    assert!(matches!(open(plain.clone()).await.profile().guards, GuardSupport::Nothing(_)));
    let refused = RedisStore::open(RedisOptions { isolation: Some(true), ..plain }).await.err();
    assert!(matches!(refused, Some(OpenError::NoIsolation(_))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_any_size_have_all_keys_in_order() {
    let server = RedisServer::start_cluster(&[]);
    let store = open(isolated(&server.url())).await;
    let many = batch("many", 3_000, 5);
    commit(&store, &many).await;
    let keys: Vec<_> = many.commit.keys.iter().map(|written| written.key.clone()).collect();
    for max in [97, 1_000, 5_000] {
        let (mut range, mut listed) = (KeyRange::default(), Vec::new());
        loop {
            let page = store.keys(&range, max).await.expect("keys");
            assert!(page.end || page.keys.len() == max);
            range.after = page.keys.last().cloned();
            listed.extend(page.keys);
            if page.end {
                break;
            }
        }
        assert!(listed == keys, "pages of {max} keys");
    }
}

/// The master with the outcome fails over, and the master with the claims does not.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_commit_is_no_conflict_for_ever() {
    let server = RedisServer::start_cluster(&[]);
    let store = open(isolated(&server.url())).await;
    let (kept, lost) = (batch("kept", 1, 5), batch("lost", 1, 6));
    commit(&store, &kept).await;
    store.maintain().await.expect("housekeeping");
    commit(&store, &lost).await;
    // This commit only reads the key, and notes the lost commit as its latest version.
    let guards = relying_on(Some(&lost), lost.clone()).guards;
    commit(&store, &CommitBatch { guards, ..batch("reader", 0, 7) }).await;
    for outcomes in hashes(&server, "outcomes") {
        server.cli(&["HDEL", &outcomes, "lost"]);
    }
    let next = open(options(&server.url())).await;
    commit(&next, &relying_on(Some(&kept), batch("next", 1, 8))).await;
}

/// Deletes all Redis keys of these kinds, and makes the server look like one that has taken over.
async fn fail_over_without(server: &RedisServer, store: &RedisStore, kinds: &[&str]) {
    for name in kinds.iter().flat_map(|kind| hashes(server, kind)) {
        server.cli(&["DEL", &name]);
    }
    assert_eq!(server.cli(&["DEBUG", "CHANGE-REPL-ID"]), "OK");
    store.commits_since(&LogPosition::default(), LogScope::All).await.expect("the log");
}

/// The master with the outcome fails over, and the master with the latest version does not.
#[tokio::test(flavor = "multi_thread")]
async fn a_latest_version_whose_commit_is_lost_gives_way() {
    let server = RedisServer::start_cluster(&["--enable-debug-command", "yes"]);
    let store = open(isolated(&server.url())).await;
    let (kept, lost) = (batch("kept", 1, 5), batch("lost", 2, 6));
    commit(&store, &kept).await;
    commit(&store, &lost).await;
    store.maintain().await.expect("housekeeping");
    for outcomes in hashes(&server, "outcomes") {
        server.cli(&["HDEL", &outcomes, "lost"]);
    }
    fail_over_without(&server, &store, &[]).await;
    let refused = store.commit(relying_on(Some(&lost), batch("refused", 1, 7))).await;
    assert_eq!(refused, Err(StorageError::Conflict(Vec::new())));
    let keys: Vec<_> = lost.commit.keys.iter().map(|written| written.key.clone()).collect();
    assert_eq!(store.latest_versions(&keys).await, Ok(vec![Some(kept.commit.clone()), None]));
    commit(&store, &relying_on(Some(&kept), batch("next", 1, 8))).await;
}

/// The master with the latest version fails over, and the node has not read the log since.
#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_key_does_not_go_back_when_its_latest_version_is_lost() {
    let server = RedisServer::start_cluster(&["--enable-debug-command", "yes"]);
    let store = open(options(&server.url())).await;
    let kept = batch("kept", 1, 5);
    commit(&store, &kept).await;
    let key = kept.commit.keys[0].key.clone();
    store.set_latest_versions(&[(key.clone(), kept.commit.clone())]).await.expect("eviction");
    let (keys, latest) = ([key], Ok(vec![Some(kept.commit.clone())]));
    assert_eq!(store.latest_versions(&keys).await, latest);
    for heads in hashes(&server, "heads") {
        assert_eq!(server.cli(&["DEL", &heads]), "1");
    }
    assert_eq!(server.cli(&["DEBUG", "CHANGE-REPL-ID"]), "OK");
    assert_eq!(store.latest_versions(&keys).await, latest);
}

/// The master with the claims fails over, and the master with the outcome does not.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_claims_are_lost_is_listed_and_guarded() {
    let server = RedisServer::start_cluster(&["--enable-debug-command", "yes"]);
    let kept = batch("kept", 1, 5);
    commit(&*open(isolated(&server.url())).await, &kept).await;
    let store = open(options(&server.url())).await;
    fail_over_without(&server, &store, &["claims", "heads", "keys"]).await;
    let refused = store.commit(relying_on(None, batch("blind", 1, 7))).await;
    assert_eq!(refused, Err(StorageError::Conflict(vec![kept.commit.clone()])));
    let listed = store.keys(&KeyRange::default(), 9).await.expect("keys");
    assert_eq!(listed.keys, [kept.commit.keys[0].key.clone()]);
    commit(&store, &relying_on(Some(&kept), batch("next", 1, 8))).await;
}

/// The claim of the first sending is on the master only. The repetition must not go on to the outcome.
#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_claim_waits_for_replicas() {
    let server = RedisServer::start_cluster(&[]);
    let wait_within = Duration::from_millis(10);
    let store = open(RedisOptions { wait: Some(1), wait_within, ..isolated(&server.url()) }).await;
    for _ in 0..2 {
        let answer = store.commit(batch("waiting", 1, 5)).await;
        assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{answer:?}");
        assert_eq!(server.cli(&["KEYS", "test:data/*"]), "", "the commit has passed its claim");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_key_leaves_with_its_claims() {
    let server = RedisServer::start_cluster(&[]);
    let store = open(isolated(&server.url())).await;
    let (both, deletion) = (batch("both", 2, 5), batch("deletion", 1, 6));
    let deleted = WrittenKey { expires: Timestamp(0), ..deletion.commit.keys[0].clone() };
    let record = Commit::new(
        deletion.commit.version.clone(),
        vec![deleted],
        deletion.commit.replica.clone(),
    );
    commit(&store, &both).await;
    commit(&store, &CommitBatch { commit: Arc::new(record), ..deletion }).await;
    let before = Timestamp(100);
    let sweep = Sweep {
        superseded_before: before,
        ended_before: before,
        outcomes_before: before,
        late_before: before,
        orphans_before: before,
        share: Share::ALL,
        entries_max: 1_000,
    };
    store.maintain().await.expect("housekeeping");
    server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
    for _ in 0..5 {
        while !store.sweep(&sweep).await.expect("a sweep in full memory").end {}
    }
    server.cli(&["CONFIG", "SET", "maxmemory", "0"]);
    let listed = store.keys(&KeyRange::default(), 10).await.expect("keys").keys;
    assert_eq!(listed, [both.commit.keys[1].key.clone()]);
    assert_eq!(hashes(&server, "claims").len(), 1, "only the other key has claims");
    // Its claim may have gone with the key. No outcome has expired in the partition of its id.
    let late = store.commit(batch("late", 1, 7)).await;
    assert!(matches!(late, Err(StorageError::Forgotten(_))), "{late:?}");
    commit(&store, &relying_on(None, batch("again", 1, 200))).await;
    assert_eq!(store.keys(&KeyRange::default(), 10).await.expect("keys").keys.len(), 2);
}
