//! Commits that wait together share one database transaction.

use std::collections::BTreeSet;
use std::time::Duration;

use aft_core::{Key, KeyRange, Timestamp, Version};
use aft_storage::horizon::{self, Horizon};
use aft_storage::{CommitBatch, Guards, OlderVersion, Share, Storage, StorageError, Sweep};
use bytes::Bytes;
use futures_util::future::join_all;

use super::{assert_committed, decide, open_at};
use crate::common::commits::{Follower, batch, committed, id_of, small};
use crate::common::postgres::PostgresServer;

fn writing(name: &str, timestamp: u64, key: &str) -> CommitBatch {
    batch(name, timestamp, [(key, Bytes::from_static(b"value"))])
}

/// The same commit, which relies on finding no value of a key.
fn relying(batch: CommitBatch, key: &str) -> CommitBatch {
    let keys = vec![(Key::parse(key).unwrap(), None)];
    CommitBatch { guards: Some(Box::new(Guards { keys, ..Guards::default() })), ..batch }
}

/// The runtime has one thread, so all commits wait before the first one is sent.
#[tokio::test]
async fn commits_that_wait_together_share_a_transaction_and_keep_their_outcomes() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    let first = relying(writing("first", 100, "taken"), "floored");
    store.commit(first.clone()).await.unwrap();
    let mut batches: Vec<_> = (0..30)
        .map(|n| relying(writing(&format!("w{n}"), 200 + n, &format!("k{n}")), &format!("k{n}")))
        .collect();
    let others = [
        relying(writing("overtaken", 300, "a"), "taken"),
        writing("stale", 50, "floored"),
        writing("first", 400, "b"),
    ];
    let all = batches.iter().chain(&others).map(|batch| store.commit(batch.clone()));
    let mut expected: Vec<_> = batches.iter().map(|batch| Ok(committed(batch))).collect();
    expected.push(Err(StorageError::Conflict(vec![first.commit.clone()])));
    expected.push(Err(StorageError::Stale(Timestamp(100))));
    expected.push(Ok(committed(&first)));
    assert_eq!(join_all(all).await, expected);
    let transactions = "SELECT count(DISTINCT xmin::text) FROM aft.versions";
    assert_eq!(server.sql(transactions), "2", "the first commit, and the group");
    let below = store.commit(writing("below", 205, "k7")).await;
    assert_eq!(below, Err(StorageError::Stale(Timestamp(207))));
    batches.push(first);
    assert_committed(&store, &batches).await;
    assert!(!server.log().contains("ERROR"), "{}", server.log());
}

#[tokio::test]
async fn one_of_the_commits_that_wait_for_the_same_key_wins() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    store.commit(relying(small("first", 1), "other")).await.unwrap();
    let rivals = (0..8).map(|n| relying(writing(&format!("w{n}"), 10 + n, "hot"), "hot"));
    let all = rivals.chain([small("beside", 5)]).map(|batch| store.commit(batch));
    assert_eq!(join_all(all).await.iter().filter(|answer| answer.is_ok()).count(), 2);
}

/// Commits of one key. Each relies on the one before.
fn chain(mut before: Version, count: u64) -> Vec<CommitBatch> {
    let link = |_| {
        let at = before.timestamp.0 + 1;
        let batch = writing(&format!("link-{at}"), at, "hot");
        let read = std::mem::replace(&mut before, batch.commit.version.clone());
        let keys = vec![(Key::parse("hot").unwrap(), Some(read))];
        let guards = Guards { keys, ranges: Vec::new(), is_exact: true };
        CommitBatch { guards: Some(Box::new(guards)), ..batch }
    };
    (0..count).map(link).collect()
}

#[tokio::test]
async fn a_chain_of_commits_takes_effect_in_order_up_to_a_missing_link() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    let first = relying(writing("first", 1, "hot"), "hot");
    store.commit(first.clone()).await.unwrap();
    let mut links = chain(first.commit.version.clone(), 24);
    links.remove(20);
    let answers = join_all(links.iter().map(|link| store.commit(link.clone()))).await;
    let mut expected: Vec<_> = links[..20].iter().map(|link| Ok(committed(link))).collect();
    expected.resize(23, Err(StorageError::Conflict(Vec::new())));
    assert_eq!(answers, expected);
    assert_eq!(server.sql("SELECT count(DISTINCT xmin::text) FROM aft.versions"), "2");

    // Without groups, each commit waits for the one before. That wait has a time limit, so the chain is short.
    server.sql("DROP FUNCTION aft.decide_group, aft.decide_together");
    let links = chain(links[19].commit.version.clone(), 3);
    let answers = join_all(links.iter().map(|link| store.commit(link.clone()))).await;
    assert_eq!(answers, links.iter().map(|link| Ok(committed(link))).collect::<Vec<_>>());
}

#[tokio::test]
async fn commits_go_alone_beside_a_commit_that_does_not_end() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    let (mut other, open) = (server.session(), small("open", 1));
    other.run("BEGIN");
    other.run(&decide(&id_of(&open), Some(&open)));
    let batches: Vec<_> = (0..5).map(|n| small(&format!("w{n}"), 2)).collect();
    let answers = join_all(batches.iter().map(|batch| store.commit(batch.clone()))).await;
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    assert!(!server.log().contains("ERROR"), "{}", server.log());
}

/// A reader would pass the numbers of a group if a later commit became visible before the group.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_misses_no_commit_of_a_group() {
    let server = PostgresServer::start(&[]);
    let slow = "
        CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.004); RETURN NULL; END';
        CREATE TRIGGER slow AFTER INSERT ON aft.versions EXECUTE FUNCTION slow()";
    let (one, two) = (open_at(&server.url()).await, open_at(&server.url()).await);
    server.sql(slow);
    let mut follower = Follower::new(open_at(&server.url()).await);
    let mut seen = BTreeSet::new();
    for round in 0..20 {
        let group = (0..8).map(|n| one.commit(small(&format!("group-{round}-{n}"), 1)));
        let alone = two.commit(small(&format!("alone-{round}"), 1));
        let reading = async {
            while seen.len() < 9 * (round + 1) {
                seen.extend(follower.news().await);
            }
        };
        let reading = tokio::time::timeout(Duration::from_secs(60), reading);
        let (group, alone, read) = tokio::join!(join_all(group), alone, reading);
        assert!(read.is_ok(), "the follower has missed a commit: {seen:?}");
        assert!(group.iter().chain([&alone]).all(Result::is_ok));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mark_for_commits_counts_as_collected_only_after_the_sweep_of_an_older_release() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    let first = writing("first", 100, "k");
    store.commit(first.clone()).await.unwrap();
    let raise = async |mark: u64| {
        let raised = |old: &Horizon| Horizon { commits_before: Timestamp(mark), ..*old };
        horizon::change(&*store, raised).await.unwrap();
    };
    let before = async |bound: u64| {
        let wanted = [(Key::parse("k").unwrap(), Timestamp(bound))];
        store.older_versions(&wanted).await.unwrap().remove(0)
    };
    raise(500).await;
    assert_eq!(before(200).await, OlderVersion::Committed(first.commit.clone()));

    server.sql("DELETE FROM aft.floors WHERE floor < (SELECT late_before FROM aft.store)");
    assert_eq!(before(200).await, OlderVersion::Collected);
    raise(900).await;
    assert_eq!(before(200).await, OlderVersion::Collected);
    assert_eq!(before(600).await, OlderVersion::Committed(first.commit));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_deletes_floors_in_parts() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    let guards = Guards { ranges: vec![KeyRange::default()], ..Guards::default() };
    let lister = CommitBatch { guards: Some(Box::new(guards)), ..small("lister", 900) };
    store.commit(lister).await.unwrap();
    server.sql(
        "INSERT INTO aft.floors SELECT int4send(n), n FROM generate_series(1, 600) AS n;
        INSERT INTO aft.range_floors SELECT 'a', 'b', n % 500 FROM generate_series(1, 900) AS n;
        UPDATE aft.store SET late_before = 501",
    );
    let never = Timestamp(0);
    let sweep = Sweep {
        superseded_before: never,
        ended_before: never,
        outcomes_before: never,
        late_before: never,
        orphans_before: never,
        share: Share::ALL,
        entries_max: 100,
    };
    let left = "SELECT (SELECT count(*) FROM aft.floors), (SELECT count(*) FROM aft.range_floors)";
    assert!(!store.sweep(&sweep).await.unwrap().end);
    assert_eq!(server.sql(left), "500|801");
    while !store.sweep(&sweep).await.unwrap().end {}
    assert_eq!(server.sql(left), "100|1");
}

#[tokio::test]
async fn the_floors_of_updates_leave_with_their_versions_except_for_the_greatest() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    let first = writing("first", 1, "hot");
    let links = chain(first.commit.version.clone(), 20);
    for batch in [first].into_iter().chain(links).chain([writing("blind", 50, "hot")]) {
        store.commit(batch).await.unwrap();
    }
    server.sql("SELECT aft.collect(array_agg(key), array_agg(timestamp), array_agg(attempt)) FROM aft.versions");
    assert_eq!(server.sql("SELECT count(*) FROM aft.versions"), "1");
    assert_eq!(server.sql("SELECT floor FROM aft.floors WHERE key = 'hot'"), "21");
    assert_eq!(
        store.commit(writing("late", 7, "hot")).await,
        Err(StorageError::Stale(Timestamp(21)))
    );
}
