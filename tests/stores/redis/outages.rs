//! Commits while the server or the network fails for a while.

use std::sync::Arc;
use std::time::Duration;

use super::{assert_committed, batch, commit, commits_survive, open, options, until};
use crate::common::proxy::{Mode, Proxy};
use crate::common::redis::RedisServer;
use aft_core::Outcome;
use aft_storage::{LogPosition, LogScope, Storage, StorageError};
use aft_store_redis::{RedisOptions, RedisStore};

/// A store with a short timeout, behind a proxy.
async fn behind_a_proxy(server: &RedisServer) -> (Arc<RedisStore>, Proxy) {
    let proxy = Proxy::start(([127, 0, 0, 1], server.port).into()).await;
    let url = format!("redis://{}", proxy.address);
    let options = RedisOptions { timeout: Duration::from_millis(300), ..options(&url) };
    (open(options).await, proxy)
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_when_a_server_that_syncs_is_killed() {
    let mut server = RedisServer::start(&["--appendonly", "yes", "--appendfsync", "always"]);
    let store = open(options(&server.url())).await;
    let follower = store.clone();
    let trouble = async {
        for enough in [20, 60] {
            until(async || {
                let page = follower.commits_since(&LogPosition::default(), LogScope::All).await;
                page.is_ok_and(|page| page.commits.len() >= enough)
            })
            .await;
            server.kill();
            assert!(server.run(), "it starts again");
        }
    };
    commits_survive(store.clone(), 50, trouble).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_connections_change_nothing() {
    let server = RedisServer::start(&[]);
    let (store, proxy) = behind_a_proxy(&server).await;
    let trouble = async {
        for enough in [10_usize, 40, 80] {
            until(async || server.cli(&["ZCARD", "test:{0}:log"]).parse().unwrap_or(0) >= enough)
                .await;
            proxy.set(Mode::Cut);
            tokio::time::sleep(Duration::from_millis(50)).await;
            proxy.set(Mode::Pass);
        }
    };
    commits_survive(store.clone(), 50, trouble).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_network_changes_nothing() {
    let server = RedisServer::start(&[]);
    let (store, proxy) = behind_a_proxy(&server).await;
    proxy.set(Mode::Slow);
    commits_survive(store, 10, std::future::ready(())).await;
}

/// The server behaves like a master that does not know yet that a failover has replaced it.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_briefly_refuses_writes_is_waited_for() {
    let server = RedisServer::start(&[]);
    // With this interval, the commit notices the fault first.
    let check_interval = Duration::from_secs(600);
    let store = open(RedisOptions { check_interval, ..options(&server.url()) }).await;
    server.cli(&["REPLICAOF", "127.0.0.1", "1"]);
    let batch = batch("waiting", 2, 1);
    let ends = async {
        until(async || {
            let seen = server.info("errorstats", "errorstat_READONLY").unwrap_or_default();
            seen.strip_prefix("count=").is_some_and(|count| count.parse().unwrap_or(0) >= 2)
        })
        .await;
        server.cli(&["REPLICAOF", "NO", "ONE"]);
    };
    let (outcome, ()) = tokio::join!(store.commit(batch.clone()), ends);
    assert_eq!(outcome, Ok(Outcome::Committed(batch.commit.clone())), "the commit is not refused");
    assert_committed(&store, &[batch]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_answer_was_lost_is_unconfirmed_and_can_be_repeated() {
    let server = RedisServer::start(&[]);
    let (store, proxy) = behind_a_proxy(&server).await;
    let batch = batch("lost", 2, 7);
    proxy.set(Mode::LoseAnswers);
    let answer = store.commit(batch.clone()).await;
    assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{answer:?}");
    assert!(proxy.bytes_lost() > 0);
    assert_eq!(server.cli(&["ZCARD", "test:{0}:log"]), "1", "the commit was executed");
    proxy.set(Mode::Pass);
    assert_eq!(commit(&store, &batch).await, Outcome::Committed(batch.commit.clone()));
    assert_committed(&store, &[batch]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_server_leaves_commits_open_and_a_dead_one_refuses_them() {
    let mut server = RedisServer::start(&[]);
    let (store, _proxy) = behind_a_proxy(&server).await;
    let [first, second] = [batch("first", 1, 1), batch("second", 1, 2)];
    server.pause(true);
    let answer = store.commit(first.clone()).await;
    assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{answer:?}");
    server.pause(false);
    assert_eq!(commit(&store, &first).await, Outcome::Committed(first.commit.clone()));
    assert_eq!(commit(&store, &second).await, Outcome::Committed(second.commit.clone()));
    assert_committed(&store, &[first, second]).await;

    server.kill();
    let direct = RedisServer::start(&[]);
    let options = RedisOptions { timeout: Duration::from_millis(300), ..options(&direct.url()) };
    let store = open(options).await;
    drop(direct);
    until(async || {
        // The connection may not have noticed the end of the server yet.
        matches!(store.commit(batch("third", 1, 3)).await, Err(StorageError::Refused(_)))
    })
    .await;
}
