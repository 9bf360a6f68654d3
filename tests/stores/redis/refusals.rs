//! Commits on a server that lacks memory, rights or scripts.

use std::time::Duration;

use super::{assert_committed, batch, commit, open, options};
use crate::common::redis::RedisServer;
use aft_core::Outcome;
use aft_storage::{Storage, StorageError};
use aft_store_redis::RedisOptions;

#[tokio::test(flavor = "multi_thread")]
async fn a_full_server_refuses_and_nothing_is_left() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let [first, second] = [batch("first", 1, 1), batch("second", 2, 2)];
    commit(&store, &first).await;
    server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
    let answer = store.commit(second.clone()).await;
    let full = |answer: &Result<Outcome, _>| matches!(answer, Err(StorageError::Refused(why)) if why.contains("OOM"));
    assert!(full(&answer), "{answer:?}");
    assert_committed(&store, std::slice::from_ref(&first)).await;
    assert_eq!(
        server.cli(&["KEYS", "test:data/*"]).lines().count(),
        1,
        "only the value of the first commit"
    );
    server.cli(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_eq!(commit(&store, &second).await, Outcome::Committed(second.commit.clone()));
    assert_committed(&store, &[first, second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_decided_without_its_values() {
    let server = RedisServer::start(&[]);
    server.cli(&["ACL", "SETUSER", "limited", "on", ">secret", "~*", "+@all"]);
    let store = open(options(&format!("redis://limited:secret@127.0.0.1:{}", server.port))).await;
    let batch = batch("half", 2, 1);
    for right in ["mset", "incr", "zadd", "hsetnx"] {
        let others = ["+mset", "+incr", "+zadd", &format!("-{right}")];
        server.cli(&[&["ACL", "SETUSER", "limited"], &others[..]].concat());
        let answer = store.commit(batch.clone()).await;
        assert!(matches!(answer, Err(StorageError::Refused(_))), "{right}: {answer:?}");
        assert_eq!(store.outcome(&batch.commit.version.writer.transaction_id()).await, Ok(None));
        // No sweep would find an entry that the script left behind.
        assert_eq!(server.cli(&["ZCARD", "test:{0}:log"]), "0", "{right}");
    }
    server.cli(&["ACL", "SETUSER", "limited", "+hsetnx"]);
    assert_eq!(commit(&store, &batch).await, Outcome::Committed(batch.commit.clone()));
    assert_committed(&store, &[batch]).await;
}

/// Redis closes the connection at such a value, so its answer may be lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_is_too_large_for_the_server_is_refused() {
    let limit = ["--proto-max-bulk-len", "1mb"];
    for server in [RedisServer::start(&limit), RedisServer::start_cluster(&limit)] {
        let timeout = Duration::from_secs(1);
        let store = open(RedisOptions { timeout, ..options(&server.url()) }).await;
        let mut batch = batch("large", 2, 1);
        batch.values[1] = vec![0; 3 << 20].into();
        let answer = store.commit(batch.clone()).await;
        assert!(matches!(answer, Err(StorageError::Refused(_))), "{answer:?}");
        server.cli(&["CONFIG", "SET", "proto-max-bulk-len", "512mb"]);
        assert_eq!(commit(&store, &batch).await, Outcome::Committed(batch.commit.clone()));
        assert_committed(&store, &[batch]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_are_sent_again_when_the_server_has_lost_them() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    server.cli(&["SCRIPT", "FLUSH"]);
    let batch = batch("again", 2, 1);
    assert_eq!(store.commit(batch.clone()).await, Ok(Outcome::Committed(batch.commit.clone())));
    server.cli(&["SCRIPT", "FLUSH"]);
    assert_committed(&store, &[batch]).await;
}
