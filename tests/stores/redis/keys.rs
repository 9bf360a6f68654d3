//! Lists of keys in Redis, and keys that leave the store.

use std::sync::Arc;

use super::{batch, commit, open, options, random};
use crate::common::redis::RedisServer;
use aft_core::{AttemptId, Commit, Key, KeyRange, Timestamp, Version, WrittenKey};
use aft_storage::{
    CommitBatch, Garbage, Guards, KeyPage, Share, Storage, StorageError, Superseded, Sweep, Swept,
};
use aft_store_redis::{RedisOptions, RedisStore};

fn key(text: &str) -> Key {
    Key::parse(text).expect("a key")
}

/// A commit of these keys.
fn of_keys(attempt: &str, keys: &[String], timestamp: u64) -> CommitBatch {
    let batch = batch(attempt, keys.len(), timestamp);
    let version = batch.commit.version.clone();
    let keys = keys.iter().map(|text| WrittenKey::new(key(text), false)).collect();
    let commit = Commit::new(version, keys, batch.commit.replica.clone());
    CommitBatch { commit: Arc::new(commit), ..batch }
}

/// The same commit, which now deletes its keys.
fn deleting(batch: CommitBatch) -> CommitBatch {
    let delete = |written: &WrittenKey| WrittenKey { expires: Timestamp(0), ..written.clone() };
    let keys = batch.commit.keys.iter().map(delete).collect();
    let commit = Commit::new(batch.commit.version.clone(), keys, batch.commit.replica.clone());
    CommitBatch { commit: Arc::new(commit), ..batch }
}

async fn all_keys(store: &RedisStore) -> Vec<Key> {
    let KeyPage { keys, end } = store.keys(&KeyRange::default(), 10_000).await.expect("keys");
    assert!(end);
    keys
}

async fn latest(store: &RedisStore, keys: &[Key]) -> Vec<Option<Version>> {
    let latest = store.latest_versions(keys).await.expect("latest versions");
    latest.into_iter().map(|commit| Some(commit?.version.clone())).collect()
}

/// One step of a sweep that may delete everything with a timestamp below 100.
async fn step(store: &RedisStore, share: Share) -> Swept {
    let sweep = Sweep {
        superseded_before: Timestamp(100),
        ended_before: Timestamp(100),
        outcomes_before: Timestamp(0),
        late_before: Timestamp(0),
        orphans_before: Timestamp(0),
        share,
        entries_max: 1,
    };
    store.sweep(&sweep).await.expect("a sweep")
}

async fn sweep(store: &RedisStore, share: Share) {
    while !step(store, share).await.end {}
}

/// The first process commits, lists nothing and dies before it has stored any latest version. The keys and the timestamps
/// have all sizes.
#[tokio::test(flavor = "multi_thread")]
async fn keys_are_listed_that_were_committed_before_the_first_listing() {
    let server = RedisServer::start(&[]);
    let mut store = Arc::into_inner(open(options(&server.url())).await).expect("the only owner");
    // The summary of a large commit would store the latest versions.
    store.omit_write_sets_above(usize::MAX);
    let mut versions = Vec::new();
    let timestamps = [0, 1, 127, 128, 999_999_999, 1_000_000_000, 1_790_000_000_123_456_789];
    let timestamps = timestamps.into_iter().chain([Timestamp::LAST.0]).chain(1000..1250);
    for (number, timestamp) in timestamps.enumerate() {
        let long = "é".repeat(number * number % 9_000);
        let keys = [format!("a/{number}/{long}"), format!("b/{number}")];
        let batch = of_keys(&format!("w{number}.x"), &keys, timestamp);
        commit(&store, &batch).await;
        versions.extend(keys.iter().map(|text| (key(text), batch.commit.version.clone())));
    }
    drop(store);
    versions.sort();
    let (keys, versions): (Vec<_>, Vec<_>) = versions.into_iter().unzip();
    let next = open(options(&server.url())).await;
    assert_eq!(latest(&next, &keys).await, vec![None; keys.len()], "nothing was stored yet");
    assert_eq!(all_keys(&next).await, keys);
    let versions: Vec<_> = versions.into_iter().map(Some).collect();
    assert_eq!(latest(&next, &keys).await, versions);

    let newest = of_keys("newest.x", &["c".to_owned()], 5);
    commit(&next, &newest).await;
    assert_eq!(all_keys(&next).await.last(), Some(&key("c")));
}

/// Between the walks of the sweep that forgets a key, a new commit writes the key.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_written_while_a_sweep_forgets_it_stays() {
    let server = RedisServer::start(&[]);
    for is_raised in [false, true] {
        let prefix = format!("{is_raised}:");
        let store = open(RedisOptions { prefix, ..options(&server.url()) }).await;
        let deletion = deleting(batch("deletion", 2, 5));
        commit(&store, &deletion).await;
        let keys = [key("key/0"), key("key/1")];
        assert_eq!(all_keys(&store).await, keys, "a deleted key may be listed");
        assert!(!step(&store, Share::ALL).await.end, "the walk through the versions follows");
        let newer = batch("newer", 1, 50);
        commit(&store, &newer).await;
        if is_raised {
            store.maintain().await.expect("maintenance");
        }
        sweep(&store, Share::ALL).await;
        assert_eq!(all_keys(&store).await, keys[..1]);
        let expected = [Some(newer.commit.version.clone()), None];
        assert_eq!(latest(&store, &keys).await, expected);
        // The record of the deletion goes with the next sweep.
        sweep(&store, Share::ALL).await;
        let usage = store.usage().await.expect("usage");
        assert_eq!((usage.keys, usage.versions, usage.log_entries), (1, 1, 1), "{usage:?}");
        assert_eq!(latest(&store, &keys).await, expected);
    }
}

/// The older version is the garbage of another node, which has not swept yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_stays_as_long_as_the_store_has_an_older_version() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let shares = [0, 1].map(|part| Share { part, of: 2 });
    let of_share = |share: Share, name: &str| {
        let mut names = (0..).map(|number| format!("{name}{number}"));
        let id = |name: &String| AttemptId::parse(name).expect("an id").transaction_id();
        let is_in = |name: &String| share.has(id(name).as_str());
        names.find(is_in).expect("a name")
    };
    let old = batch(&of_share(shares[1], "old"), 1, 4);
    let deletion = deleting(batch(&of_share(shares[0], "deletion"), 1, 5));
    commit(&store, &old).await;
    commit(&store, &deletion).await;
    let keys = [key("key/0")];
    for _ in 0..3 {
        sweep(&store, shares[0]).await;
        assert_eq!(latest(&store, &keys).await, [Some(deletion.commit.version.clone())]);
    }
    sweep(&store, shares[1]).await;
    sweep(&store, shares[0]).await;
    assert_eq!(latest(&store, &keys).await, [None]);
    for share in shares {
        sweep(&store, share).await;
    }
    assert_eq!(latest(&store, &keys).await, [None]);
    assert_eq!(store.usage().await.expect("usage").log_entries, 0);
}

/// A commit that was refused has left its value.
#[tokio::test(flavor = "multi_thread")]
async fn a_value_without_a_commit_keeps_no_deletion() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    commit(&store, &deleting(batch("deletion", 1, 5))).await;
    server.cli(&["SET", "test:data/key/0/4/refused.x", "value"]);
    sweep(&store, Share::ALL).await;
    assert_eq!(latest(&store, &[key("key/0")]).await, [None]);
    assert!(all_keys(&store).await.is_empty());
}

/// The original AFT may have left an older value of the key, which would come back.
#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_data_of_the_original_keeps_deletions() {
    let server = RedisServer::start(&[]);
    let store = open(RedisOptions { original: true, ..options(&server.url()) }).await;
    let deletion = deleting(batch("deletion", 1, 5));
    commit(&store, &deletion).await;
    for _ in 0..3 {
        sweep(&store, Share::ALL).await;
    }
    let version = Some(deletion.commit.version.clone());
    assert_eq!(latest(&store, &[key("key/0")]).await, [version]);
}

fn guarded(batch: CommitBatch, keys: &[&str], ranges: Vec<KeyRange>) -> CommitBatch {
    let keys = keys.iter().map(|text| (key(text), None)).collect();
    CommitBatch { guards: Some(Box::new(Guards { keys, ranges, is_exact: false })), ..batch }
}

fn prefix(text: &str) -> KeyRange {
    KeyRange { prefix: text.into(), ..KeyRange::default() }
}

/// The floor that keeps a commit of one key out.
async fn floor_of(store: &RedisStore, text: &str, timestamp: u64) -> Option<u64> {
    match store.commit(of_keys(&format!("w{}.x", random()), &[text.to_owned()], timestamp)).await {
        Ok(_) => None,
        Err(StorageError::Stale(floor)) => Some(floor.0),
        Err(error) => panic!("{error}"),
    }
}

/// The server serves no other client during a script.
#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_load_is_indexed_in_small_steps() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let scripts = || calls(&server, "evalsha");
    let mut all = Vec::new();
    // A large commit indexes its own keys, so a guarded commit finds them.
    for round in 0..2 {
        let keys: Vec<_> = (0..3_000).map(|number| format!("bulk/{round}/{number:04}")).collect();
        let before = scripts();
        commit(&store, &of_keys(&format!("bulk{round}.x"), &keys, 10)).await;
        let unaware = guarded(batch(&format!("unaware{round}"), 1, 20), &[&keys[2_999]], vec![]);
        let answer = store.commit(unaware).await;
        assert!(matches!(answer, Err(StorageError::Conflict(_))), "{answer:?}");
        assert!(scripts() - before > keys.len() / 500);
        all.extend(keys.iter().map(|text| key(text)));
    }
    assert_eq!(all_keys(&store).await, all);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listed_range_keeps_out_only_commits_of_its_keys() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let part = KeyRange { after: Some(key("b/2")), up_to: Some(key("b/4")), ..prefix("b/") };
    commit(&store, &guarded(batch("lister", 1, 100), &[], vec![prefix("a/"), part])).await;
    for inside in ["a/", "a/é", "b/21", "b/4"] {
        assert_eq!(floor_of(&store, inside, 50).await, Some(100), "{inside}");
    }
    for outside in ["a", "a0", "b/2", "b/41"] {
        assert_eq!(floor_of(&store, outside, 50).await, None, "{outside}");
    }
    // The oldest of too many ranges count for all keys.
    for number in 0..64 {
        let ranges = vec![prefix(&format!("c/{number}/"))];
        commit(&store, &guarded(batch(&format!("lister{number}"), 1, 200 + number), &[], ranges))
            .await;
    }
    assert_eq!(floor_of(&store, "a/", 100).await, Some(100));
    assert_eq!(floor_of(&store, "c/0/", 150).await, Some(200));
    assert_eq!(floor_of(&store, "d", 150).await, None);

    // Version 0.2.0 knows only this field. It respects the field, and raises it for a range.
    let floors = |all: u64| format!("{all:020}{all:020}");
    assert_eq!(server.cli(&["HGET", "test:{0}:floors", ""]).trim(), floors(263));
    server.cli(&["HSET", "test:{0}:floors", "", &floors(300)]);
    assert_eq!(floor_of(&store, "e", 290).await, Some(300));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_of_a_forgotten_key_leaves_the_floors() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    commit(&store, &guarded(deleting(batch("deletion", 1, 5)), &["key/0"], vec![])).await;
    let has_floor = || server.cli(&["HEXISTS", "test:{0}:floors", "key/0"]).trim() == "1";
    assert!(has_floor());
    assert_eq!(all_keys(&store).await, [key("key/0")]);
    sweep(&store, Share::ALL).await;
    assert!(!has_floor());
    assert_eq!(floor_of(&store, "key/0", 4).await, Some(5));
}

/// How often the server has run a command, also in scripts.
fn calls(server: &RedisServer, command: &str) -> usize {
    let counts = server.info("commandstats", &format!("cmdstat_{command}"));
    counts.and_then(|counts| counts.split(['=', ',']).nth(1)?.parse().ok()).unwrap_or(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn guarded_commits_in_a_row_find_the_log_indexed() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let creating = |name: &str, at| {
        guarded(of_keys(&format!("{name}{at}.x"), &[name.to_owned()], at), &[name], vec![])
    };
    commit(&store, &creating("a", 10)).await;
    // Indexing an entry of the log begins with UNLINK.
    let before = ["unlink", "hmget"].map(|command| calls(&server, command));
    let second = creating("b", 20);
    commit(&store, &second).await;
    let after = ["unlink", "hmget"].map(|command| calls(&server, command));
    assert_eq!(after, [before[0], before[1] + 2]);

    assert_eq!(floor_of(&store, "b", 19).await, Some(20));
    let conflict = StorageError::Conflict(vec![second.commit.clone()]);
    assert_eq!(store.commit(creating("b", 30)).await, Err(conflict));
    let unguarded = of_keys("plain.x", &["c".to_owned()], 40);
    commit(&store, &unguarded).await;
    let conflict = StorageError::Conflict(vec![unguarded.commit.clone()]);
    assert_eq!(store.commit(creating("c", 50)).await, Err(conflict));
    assert_eq!(all_keys(&store).await, ["a", "b", "c"].map(key));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_of_many_deleted_keys_is_checked_in_small_steps() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    for round in 0..8 {
        let keys: Vec<_> = (0..1_000).map(|number| format!("jobs/{round}/{number:04}")).collect();
        commit(&store, &deleting(of_keys(&format!("done{round}.x"), &keys, 10))).await;
    }
    assert_eq!(all_keys(&store).await.len(), 8_000);
    let lister = |name: &str, at| guarded(batch(name, 1, at), &[], vec![prefix("jobs/")]);
    let before = calls(&server, "hget");
    commit(&store, &lister("first", 100)).await;
    assert!(calls(&server, "hget") - before < 3_000, "no script has looked at each key");
    assert_eq!(floor_of(&store, "jobs/9", 50).await, Some(100));

    let new = of_keys("new.x", &["jobs/9".to_owned()], 150);
    commit(&store, &new).await;
    let conflict = StorageError::Conflict(vec![new.commit.clone()]);
    assert_eq!(store.commit(lister("second", 200)).await, Err(conflict));
    commit(&store, &lister("first", 100)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guarded_commit_and_its_collection_take_few_commands() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let mut batches: Vec<CommitBatch> = Vec::new();
    let mut before = 0;
    for number in 0..100 {
        let read = batches.last().map(|last| last.commit.version.clone());
        let keys = ["key/0", "key/1"].map(|text| (key(text), read.clone())).into();
        let guards = Some(Box::new(Guards { keys, ..Guards::default() }));
        batches.push(CommitBatch { guards, ..batch(&format!("w{number}"), 2, 10 + number) });
        before = calls(&server, "hget");
        commit(&store, &batches[batches.len() - 1]).await;
    }
    assert_eq!(calls(&server, "hget") - before, 2, "its own outcome, and the floors");

    let last = batches.pop().expect("a commit").commit;
    let keys = [key("key/0"), key("key/1")];
    let gone = |batch: CommitBatch| Superseded {
        commit: batch.commit,
        keys: keys[..1].to_vec(),
        deletes_record: true,
    };
    let newest: Vec<_> = keys.iter().map(|key| (key.clone(), last.clone())).collect();
    let superseded: Vec<_> = batches.into_iter().map(gone).collect();
    // The first commit still has its second value.
    let earlier = superseded[1..].iter().map(|gone| Superseded {
        keys: keys[1..].to_vec(),
        deletes_record: false,
        ..gone.clone()
    });
    let earlier = Garbage { superseded: earlier.collect(), newest: newest.clone() };
    store.collect(&earlier).await.expect("a collection");
    let before = calls(&server, "evalsha");
    store.collect(&Garbage { superseded, newest }).await.expect("a collection");
    assert_eq!(
        calls(&server, "evalsha") - before,
        4,
        "latest versions, values, records, and their set"
    );
    assert_eq!(store.usage().await.expect("usage").log_entries, 2);
}
