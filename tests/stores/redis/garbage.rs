//! What collection and sweeps delete on real Redis servers, also after a server has lost writes.

use super::{answered, assert_committed, batch, commit, log_of, open, options, sweep};
use crate::common::redis::RedisServer;
use crate::common::redis_faults::{Fate, FaultyRedis, Rule};
use aft_core::{IdSource, Outcome, Timestamp};
use aft_storage::{CommitBatch, Garbage, Share, Storage, StorageError, Superseded, Sweep};
use aft_store_redis::RedisOptions;

pub(super) fn superseded(old: &CommitBatch, new: &CommitBatch) -> Garbage {
    let key = new.commit.keys[0].key.clone();
    let (commit, keys) = (old.commit.clone(), vec![key.clone()]);
    let deletes_record = old.commit.keys.len() == 1;
    let superseded = vec![Superseded { commit, keys, deletes_record }];
    Garbage { superseded, newest: vec![(key, new.commit.clone())] }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repetition_in_a_cluster_brings_no_collected_value_back() {
    let server = RedisServer::start_cluster(&[]);
    let store = open(options(&server.url())).await;
    let (old, new) = (batch("old", 2, 1), batch("new", 1, 2));
    for batch in [&old, &new] {
        commit(&store, batch).await;
    }
    store.collect(&superseded(&old, &new)).await.expect("collecting");

    let repeated = answered(async || store.commit(old.clone()).await).await;
    assert_eq!(repeated, Outcome::Committed(old.commit.clone()));
    let wanted = [(old.commit.keys[0].key.clone(), old.commit.version.clone())];
    assert_eq!(answered(async || store.versions(&wanted).await).await, [None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_summary_leaves_with_its_record_or_with_the_next_sweep() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let batches = [batch("first", 600, 1), batch("second", 600, 2), batch("third", 600, 3)];
    for batch in &batches {
        commit(&store, batch).await;
    }
    let names = server.cli(&["KEYS", "*:summaries"]);
    let count = || server.cli(&["HLEN", names.trim()]);
    assert_eq!(count(), "3");

    let (first, third) = (&batches[0].commit, &batches[2].commit);
    let keys: Vec<_> = first.keys.iter().map(|written| written.key.clone()).collect();
    let newest = keys.iter().map(|key| (key.clone(), third.clone())).collect();
    let superseded = vec![Superseded { commit: first.clone(), keys, deletes_record: true }];
    store.collect(&Garbage { superseded, newest }).await.expect("collecting");
    assert_eq!(count(), "2");

    // An older release deletes only the record.
    server.cli(&["HDEL", &names.trim().replace("summaries", "outcomes"), "second"]);
    sweep(&store).await;
    assert_eq!(count(), "1");
}

/// The connection breaks between the check of the newer version and the deletion of the older one. The next connection could
/// lead to a server that lacks the newer version.
#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_is_not_repeated_on_the_next_server() {
    let server = RedisServer::start(&[]);
    let proxy = FaultyRedis::start(server.port).await;
    let store = open(options(&proxy.url())).await;
    let batches = [batch("old", 1, 1), batch("new", 1, 2)];
    for batch in &batches {
        commit(&store, batch).await;
    }
    let garbage = superseded(&batches[0], &batches[1]);

    proxy.set(&[Rule { kind: "script", fate: Fate::CutBefore, times: 1 }]);
    assert!(store.collect(&garbage).await.is_err());
    assert_eq!(proxy.left(), 0, "the deletion was sent");
    assert_committed(&store, &batches).await;

    answered(async || store.collect(&garbage).await).await;
    assert_eq!(log_of(&store).await, std::slice::from_ref(&batches[1].commit));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_superseded_by_a_commit_that_the_server_lost_stays() {
    let server = RedisServer::start(&["--enable-debug-command", "yes"]);
    let store = open(options(&server.url())).await;
    let (kept, lost) = (batch("kept", 1, 5), batch("lost", 1, 6));
    commit(&store, &kept).await;
    // A snapshot of the server's data. Restoring it later acts like a failover, or like a file whose end is missing.
    server.cli(&["SAVE"]);
    commit(&store, &lost).await;
    server.cli(&["DEBUG", "RELOAD", "NOSAVE"]);
    let id = lost.commit.version.writer.transaction_id();
    assert_eq!(answered(async || store.outcome(&id).await).await, None, "the commit is lost");

    let key = kept.commit.keys[0].key.clone();
    store.maintain().await.expect("housekeeping");
    let garbage = Garbage {
        superseded: vec![Superseded {
            commit: kept.commit.clone(),
            keys: vec![key.clone()],
            deletes_record: true,
        }],
        newest: vec![(key.clone(), lost.commit)],
    };
    store.collect(&garbage).await.expect("collecting");
    for _ in 0..2 {
        assert_eq!(sweep(&store).await.versions, 0);
    }
    let latest = store.latest_versions(std::slice::from_ref(&key)).await.expect("heads");
    assert_eq!(latest, [Some(kept.commit.clone())]);
    assert_committed(&store, &[kept]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_commit_whose_id_was_aborted_since_is_no_latest_version() {
    let server = RedisServer::start(&["--enable-debug-command", "yes"]);
    let store = open(options(&server.url())).await;
    let (kept, lost) = (batch("kept", 1, 5), batch("lost", 1, 6));
    commit(&store, &kept).await;
    store.maintain().await.expect("housekeeping");
    server.cli(&["SAVE"]);
    commit(&store, &lost).await;
    server.cli(&["DEBUG", "RELOAD", "NOSAVE"]);
    let id = lost.commit.version.writer.transaction_id();
    assert_eq!(answered(async || store.settle_aborted(&id).await).await, Outcome::Aborted);

    let key = kept.commit.keys[0].key.clone();
    store.set_latest_versions(&[(key.clone(), lost.commit)]).await.expect("an eviction");
    assert_eq!(store.latest_versions(&[key]).await, Ok(vec![Some(kept.commit)]));
}

/// A commit has two keys. One of them was superseded and deleted. Then the server lost both the newer version
/// and the deletion. Now the other key is superseded.
#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_came_back_keeps_its_record() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let (kept, newer) = (batch("kept", 2, 5), batch("newer", 1, 6));
    for batch in [&kept, &newer] {
        commit(&store, batch).await;
    }
    store.maintain().await.expect("housekeeping");
    let [superseded, other] = [0, 1].map(|place: usize| kept.commit.keys[place].key.clone());
    let gone =
        Superseded { commit: kept.commit.clone(), keys: vec![superseded], deletes_record: true };
    let newest = vec![(newer.commit.keys[0].key.clone(), newer.commit.clone())];
    store.collect(&Garbage { superseded: vec![gone], newest }).await.expect("collecting");
    let wanted = [(other.clone(), kept.commit.version.clone())];
    let found = store.versions(&wanted).await.expect("versions");
    assert_eq!(found, [Some(kept.values[1].clone())]);
    assert_eq!(store.latest_versions(&[other]).await, Ok(vec![Some(kept.commit.clone())]));
    let outcome = store.outcome(&kept.commit.version.writer.transaction_id()).await;
    assert_eq!(outcome, Ok(Some(Outcome::Committed(kept.commit.clone()))));
}

/// As if one of several masters had lost its most recent changes in a failover.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_keeps_what_was_superseded_by_a_commit_that_it_lost_a_part_of() {
    let server = RedisServer::start_cluster(&[]);
    for lost_part in ["record", "value"] {
        let prefix = format!("{lost_part}:");
        let store = open(RedisOptions { prefix: prefix.clone(), ..options(&server.url()) }).await;
        let (kept, lost) = (batch("kept", 1, 5), batch("lost", 1, 6));
        for batch in [&kept, &lost] {
            commit(&store, batch).await;
        }
        store.maintain().await.expect("housekeeping");
        let gone = match lost_part {
            "value" => vec![server.cli(&["DEL", &format!("{prefix}data/key/0/6/lost")])],
            _ => {
                let names = server.cli(&["KEYS", &format!("{prefix}*:outcomes")]);
                names.lines().map(|name| server.cli(&["HDEL", name, "lost"])).collect()
            }
        };
        assert!(gone.contains(&"1".to_owned()), "{lost_part}: {gone:?}");

        let key = kept.commit.keys[0].key.clone();
        let superseded = Superseded {
            commit: kept.commit.clone(),
            keys: vec![key.clone()],
            deletes_record: true,
        };
        let newest = vec![(key.clone(), lost.commit.clone())];
        let garbage = Garbage { superseded: vec![superseded], newest };
        store.collect(&garbage).await.expect("collecting");
        for _ in 0..2 {
            assert_eq!(sweep(&store).await.versions, 0, "{lost_part}");
        }
        let wanted = [(key.clone(), kept.commit.version.clone())];
        let found = store.versions(&wanted).await.expect("versions");
        assert_eq!(found, [Some(kept.values[0].clone())], "{lost_part}");
        // Without its value, the newest commit is still known as the latest version.
        let head = if lost_part == "value" { &lost } else { &kept };
        assert_eq!(
            store.latest_versions(&[key]).await,
            Ok(vec![Some(head.commit.clone())]),
            "{lost_part}"
        );
    }
}

/// As after a failover that lost a commit, and whose id was settled as aborted then.
#[tokio::test(flavor = "multi_thread")]
async fn what_was_superseded_by_a_commit_that_was_decided_otherwise_stays() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let (kept, lost) = (batch("kept", 1, 5), batch("lost", 1, 6));
    commit(&store, &kept).await;
    let settled = store.settle_aborted(&lost.commit.version.writer.transaction_id()).await;
    assert_eq!(settled, Ok(Outcome::Aborted));
    let keys = vec![kept.commit.keys[0].key.clone()];
    let newest = vec![(keys[0].clone(), lost.commit)];
    let superseded = vec![Superseded { commit: kept.commit.clone(), keys, deletes_record: true }];
    store.collect(&Garbage { superseded, newest }).await.expect("collecting");
    assert_committed(&store, &[kept]).await;
}

/// As after a failover that lost a commit. Its id was then decided anew, before the commit was collected.
#[tokio::test(flavor = "multi_thread")]
async fn a_collected_commit_takes_no_other_outcome_of_its_id_along() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let (old, newer) = (batch("old", 1, 5), batch("newer", 1, 6));
    commit(&store, &old).await;
    commit(&store, &newer).await;
    let id = old.commit.version.writer.transaction_id();
    let outcomes = server.cli(&["KEYS", "test:*:outcomes"]);
    assert_eq!(server.cli(&["HDEL", &outcomes, id.as_str()]), "1");
    assert_eq!(store.settle_aborted(&id).await, Ok(Outcome::Aborted));
    let keys = vec![old.commit.keys[0].key.clone()];
    let newest = vec![(keys[0].clone(), newer.commit.clone())];
    let superseded = vec![Superseded { commit: old.commit, keys, deletes_record: true }];
    store.collect(&Garbage { superseded, newest }).await.expect("collecting");
    assert_eq!(store.outcome(&id).await, Ok(Some(Outcome::Aborted)));
    assert_committed(&store, &[newer]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_whose_commit_never_came_are_swept() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let live = batch("live", 1, 5);
    commit(&store, &live).await;
    server.cli(&["SET", "test:data/key/0/3/dead", "half a commit"]);
    server.cli(&["SET", "test:data/key/0/900/young", "a commit under way"]);
    server.cli(&["SET", "test:data/foreign", "something else"]);
    let swept = sweep(&store).await;
    assert_eq!(swept.orphans, 1, "{swept:?}");
    assert_eq!(server.cli(&["EXISTS", "test:data/key/0/3/dead"]), "0");
    assert_eq!(server.cli(&["EXISTS", "test:data/key/0/900/young"]), "1");
    let late = store.commit(batch("dead", 1, 3)).await;
    assert_eq!(late, Ok(Outcome::Aborted), "the dead commit cannot take effect any more");
    assert_committed(&store, &[live]).await;
    let usage = store.usage().await.expect("usage");
    assert_eq!((usage.keys, usage.versions, usage.uncommitted), (1, 2, 1), "{usage:?}");
}

/// The node's index is a cache, so the node does not know that the commit's other value is gone.
#[tokio::test(flavor = "multi_thread")]
async fn the_record_goes_with_the_last_value() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let (old, new) = (batch("old", 2, 5), batch("new", 2, 6));
    for batch in [&old, &new] {
        commit(&store, batch).await;
    }
    for (written, records_left) in old.commit.keys.iter().zip([2, 1]) {
        let (commit, keys) = (old.commit.clone(), vec![written.key.clone()]);
        let superseded = vec![Superseded { commit, keys, deletes_record: false }];
        let newest = vec![(written.key.clone(), new.commit.clone())];
        store.collect(&Garbage { superseded, newest }).await.expect("collecting");
        assert_eq!(log_of(&store).await.len(), records_left);
    }
}

/// One process sends the late commit, and another process forgets the outcome of its id.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_does_not_come_after_another_process_has_forgotten_its_abort() {
    let server = RedisServer::start(&[]);
    let (sends, sweeps) = (open(options(&server.url())).await, open(options(&server.url())).await);
    let made = 170_000_000_000_000_000;
    for keys in [0, 1] {
        let made = made + keys * 2_000_000_000;
        let writer = IdSource::new(keys).first_attempt(made);
        let late = batch(writer.as_str(), keys as usize, made + 1);
        assert_eq!(sweeps.settle_aborted(&writer.transaction_id()).await, Ok(Outcome::Aborted));
        let all = Sweep {
            superseded_before: Timestamp(made),
            ended_before: Timestamp(0),
            // The id is old, but its outcome was recorded just now.
            outcomes_before: Timestamp(i64::MAX as u64),
            late_before: Timestamp(made + 1_000_000_000),
            orphans_before: Timestamp(made),
            share: Share::ALL,
            entries_max: 1000,
        };
        assert_eq!(sweeps.sweep(&all).await.expect("a sweep").outcomes, 1);
        let answer = sends.commit(late).await;
        assert!(matches!(answer, Err(StorageError::Forgotten(_))), "{answer:?}");
        // The forgotten outcome may as well have been a commit.
        let answer = sends.settle_aborted(&writer.transaction_id()).await;
        assert!(matches!(answer, Err(StorageError::Forgotten(_))), "{answer:?}");
        assert_eq!(sends.outcome(&writer.transaction_id()).await, Ok(None));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_versions_are_noted_soon_or_by_a_sweep() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let (old, new) = (batch("old", 2, 5), batch("new", 2, 6));
    let keys: Vec<_> = new.commit.keys.iter().map(|written| written.key.clone()).collect();
    for batch in [&new, &old] {
        commit(&store, batch).await;
    }
    store.maintain().await.expect("housekeeping");
    let heads = store.latest_versions(&keys).await.expect("heads");
    assert_eq!(heads, [Some(new.commit.clone()), Some(new.commit.clone())]);

    let (newer, newest) = (batch("newer", 2, 7), batch("newest", 2, 8));
    for batch in [&newest, &newer] {
        commit(&store, batch).await;
    }
    // The process dies.
    drop(store);
    let next = open(options(&server.url())).await;
    let swept = [sweep(&next).await, sweep(&next).await];
    assert_eq!(swept[0].versions + swept[1].versions, 6, "{swept:?}");
    let heads = next.latest_versions(&keys).await.expect("heads");
    assert_eq!(heads, [Some(newest.commit.clone()), Some(newest.commit.clone())]);
    assert_committed(&next, &[newest]).await;
}
