//! Replicas, masters that are replaced, and slots that move.

use std::time::Duration;

use super::{assert_committed, batch, commit, commits_survive, open, options, until};
use crate::common::proxy::Proxy;
use crate::common::redis::{RedisCluster, RedisServer, wait_for};
use aft_core::{Outcome, Timestamp};
use aft_storage::{Share, Storage, StorageError, Sweep};
use aft_store_redis::{OpenError, RedisOptions, RedisStore};

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_waits_for_replicas() {
    let server = RedisServer::start(&[]);
    let options = RedisOptions {
        wait: Some(1),
        wait_within: Duration::from_millis(100),
        ..options(&server.url())
    };
    let store = open(options.clone()).await;
    let waiting = batch("waiting", 2, 1);
    let answer = store.commit(waiting.clone()).await;
    assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{answer:?}");
    let id = waiting.commit.version.writer.transaction_id();
    let answer = store.outcome(&id).await;
    assert!(answer.is_err(), "an outcome that no replica has is not reported: {answer:?}");

    let replica = RedisServer::start(&["--replicaof", "127.0.0.1", &server.port.to_string()]);
    wait_for("the replica follows", || {
        replica.info("replication", "master_link_status").as_deref() == Some("up")
    });
    assert_eq!(commit(&store, &waiting).await, Outcome::Committed(waiting.commit.clone()));
    let more = batch("more", 1, 2);
    assert_eq!(commit(&store, &more).await, Outcome::Committed(more.commit.clone()));
    server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
    let again = store.commit(more.clone()).await;
    assert_eq!(
        again,
        Ok(Outcome::Committed(more.commit.clone())),
        "a full server still reports the outcome"
    );
    server.cli(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_committed(&store, &[waiting, more]).await;
    let refused =
        RedisStore::open(RedisOptions { wait: Some(0), ..self::options(&replica.url()) }).await;
    assert!(matches!(refused, Err(OpenError::Unsafe { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_goes_on_when_a_master_dies() {
    let mut cluster = RedisCluster::start_replacing();
    let store = open(options(&cluster.urls())).await;
    let before = batch("before", 8, 1);
    // Without this wait, the replica that takes over might lack the commit. After the failover, the new
    // master has no replica.
    let waiting = open(RedisOptions { wait: Some(1), ..options(&cluster.urls()) }).await;
    assert_eq!(commit(&waiting, &before).await, Outcome::Committed(before.commit.clone()));
    cluster.servers[0].kill();
    let mut batches = vec![before];
    for n in 0..40 {
        let batch = batch(&format!("after-{n}"), 8, n + 2);
        assert_eq!(commit(&store, &batch).await, Outcome::Committed(batch.commit.clone()));
        batches.push(batch);
    }
    assert_committed(&store, &batches).await;
}

/// A sweep is on its way through a master when another server replaces that master.
#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_goes_on_when_a_master_dies() {
    let mut cluster = RedisCluster::start_replacing();
    let store = open(options(&cluster.urls())).await;
    for n in 0..40 {
        commit(&store, &batch(&format!("b-{n}"), 8, n + 1)).await;
    }
    let part = Sweep {
        superseded_before: Timestamp(0),
        ended_before: Timestamp(0),
        outcomes_before: Timestamp(0),
        late_before: Timestamp(0),
        orphans_before: Timestamp(0),
        share: Share::ALL,
        entries_max: 1,
    };
    // The sweep has passed the outcomes and looks for values. It has not visited all masters yet.
    for _ in 0..50 {
        assert!(!store.sweep(&part).await.expect("a part").end);
    }
    cluster.servers[0].kill();
    let whole = Sweep { entries_max: 1000, ..part };
    until(async || store.sweep(&whole).await.is_ok_and(|swept| swept.end)).await;
}

/// The address leads to another server, as after a failover. Idle connections still lead to the former one.
#[tokio::test(flavor = "multi_thread")]
async fn commits_go_where_the_address_leads_now() {
    let former = RedisServer::start(&[]);
    let port = former.port.to_string();
    let present = RedisServer::start(&["--replicaof", "127.0.0.1", &port]);
    let proxy = Proxy::start(([127, 0, 0, 1], former.port).into()).await;
    let url = format!("redis://{}", proxy.address);
    let store =
        open(RedisOptions { check_interval: Duration::from_millis(50), ..options(&url) }).await;
    let before = batch("before", 2, 1);
    commit(&store, &before).await;
    wait_for("the replica", || {
        present.info("replication", "master_link_status").as_deref() == Some("up")
    });
    present.cli(&["REPLICAOF", "NO", "ONE"]);
    proxy.lead_to(([127, 0, 0, 1], present.port).into());
    let asking = |line: &&str| line.contains("cmd=info");
    let clients = former.cli(&["CLIENT", "LIST"]);
    let line = clients.lines().find(asking).expect("the connection that is used");
    let id = line.split(' ').find_map(|field| field.strip_prefix("id=")).expect("an id");
    former.cli(&["CLIENT", "KILL", "ID", id]);
    let connected = |server: &RedisServer| {
        let clients = server.cli(&["CLIENT", "LIST"]);
        clients.lines().filter(|line| !line.contains("cmd=client")).count()
    };
    wait_for("the connections", || connected(&former) == 0 && connected(&present) > 1);
    let after = batch("after", 2, 2);
    commit(&store, &after).await;
    let store = open(options(&present.url())).await;
    assert_committed(&store, &[before, after]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slots_that_move_lose_nothing() {
    let cluster = RedisCluster::start();
    let store = open(options(&cluster.urls())).await;
    // Some slots move from the first master to the second one while commits arrive.
    let moved = cluster.move_slots(0, 1, 1500);
    let trouble = async {
        until(async || moved.is_finished()).await;
    };
    let batches = commits_survive(store, 40, trouble).await;
    moved.join().expect("the slots move");
    let other = open(options(&cluster.servers[2].url())).await;
    assert_committed(&other, &batches).await;
}
