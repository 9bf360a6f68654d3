//! The Redis backend on real servers.
//!
//! `AFT_TEST_REDIS=URL` names a server to use instead of a new one, for tests that do not stop their server.

use std::sync::Arc;
use std::time::Duration;

use crate::common::original;
use crate::common::pause;
use crate::common::proxy::{Mode, Proxy};
use crate::common::redis::{RedisCluster, RedisServer, wait_for};
use aft_core::{AttemptId, Commit, IdSource, Key, Outcome, Timestamp, Version, WrittenKey};
use aft_ops::clock::random_seed;
use aft_storage::runtime::TokioRuntime;
use aft_storage::{
    CommitBatch, LogPosition, LogScope, Share, Storage, StorageError, Sweep, Swept, conformance,
};
use aft_store_redis::{Address, OpenError, RedisOptions, RedisStore};
use bytes::Bytes;
use tokio::task::JoinSet;

pub(crate) fn random() -> u64 {
    random_seed().expect("random bytes") >> 1
}

pub(crate) fn options(urls: &str) -> RedisOptions {
    RedisOptions {
        servers: Arc::new(Address::parse(urls, "").expect("an address")),
        prefix: "test:".to_owned(),
        timeout: Duration::from_secs(3),
        wait: 0,
        wait_within: Duration::from_secs(1),
        replica_reads: false,
        original: false,
        isolation: false,
        accept_risk: false,
        check_interval: Duration::from_millis(20),
        instance: random(),
        runtime: Arc::new(TokioRuntime),
    }
}

pub(crate) async fn open(options: RedisOptions) -> Arc<RedisStore> {
    // On a busy machine, a new server may miss the short time limit of a test. A sidecar tries again, too.
    for _ in 0..60 {
        match RedisStore::open(options.clone()).await {
            Err(OpenError::Away { .. }) => {}
            opened => return Arc::new(opened.expect("the store opens")),
        }
    }
    Arc::new(RedisStore::open(options).await.expect("the store opens"))
}

/// The URL of the server to use, with the guard that ends it.
pub(crate) fn any_server() -> (String, Option<RedisServer>) {
    match std::env::var("AFT_TEST_REDIS") {
        Ok(url) => (url, None),
        Err(_) => {
            let server = RedisServer::start(&[]);
            (server.url(), Some(server))
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conforms() {
    let (url, _server) = any_server();
    let run = random();
    // Each run needs a prefix of its own. After the last check of a run, the store refuses commits as old as
    // those of other runs.
    for prefix in [format!("{run}:"), format!("{run}a{{b}}[*]:")] {
        let alone = RedisOptions { prefix: format!("collects-{prefix}"), ..options(&url) };
        conformance::run_collector(open(alone).await, run).await;
        conformance::run(open(RedisOptions { prefix, ..options(&url) }).await, run).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn several_sidecars_conform() {
    let (url, _server) = any_server();
    let mut stores: Vec<Arc<dyn Storage>> = Vec::new();
    for _ in 0..3 {
        stores.push(open(options(&url)).await);
    }
    conformance::run_together(stores, random()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_conforms() {
    let cluster = RedisCluster::start();
    let run = random();
    conformance::run(open(options(&cluster.servers[0].url())).await, run).await;
    let prefix = "replicas:".to_owned();
    let reads = RedisOptions { replica_reads: true, prefix, ..options(&cluster.urls()) };
    conformance::run(open(reads.clone()).await, run + 1).await;
    let reads = RedisOptions { prefix: "together:".to_owned(), ..reads };
    let mut stores: Vec<Arc<dyn Storage>> = Vec::new();
    for _ in 0..3 {
        stores.push(open(reads.clone()).await);
    }
    conformance::run_together(stores, run + 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_that_would_lose_data_are_refused() {
    let server = RedisServer::start(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let refused = RedisStore::open(options(&server.url())).await.err().expect("it is refused");
    assert!(matches!(refused, OpenError::Unsafe { .. }), "{refused}");
    assert!(refused.to_string().contains("noeviction"), "{refused}");
    open(RedisOptions { accept_risk: true, ..options(&server.url()) }).await;
}

/// A commit whose values differ from those of all other attempts.
pub(crate) fn batch(attempt: &str, keys: usize, timestamp: u64) -> CommitBatch {
    let writer = AttemptId::parse(attempt).expect("an id");
    let version = Version { timestamp: Timestamp(timestamp), writer };
    let key = |n| Key::parse(&format!("key/{n}")).expect("a key");
    let keys = (0..keys).map(|n| WrittenKey::new(key(n), false));
    let commit = Arc::new(Commit::new(version, keys.collect(), "127.0.0.1".into()));
    let values = commit.keys.iter().map(|w| Bytes::from(format!("{attempt} wrote {}", w.key)));
    CommitBatch { values: values.collect(), commit, fast_ballot: true, guards: None }
}

/// Repeats a commit until the store decides it, as a node does. A refused commit was not executed.
pub(crate) async fn commit(store: &RedisStore, batch: &CommitBatch) -> Outcome {
    for _ in 0..200 {
        match store.commit(batch.clone()).await {
            Ok(outcome) => return outcome,
            Err(StorageError::Unconfirmed(_) | StorageError::Refused(_)) => {}
            Err(why) => panic!("{why}"),
        }
    }
    panic!("{:?} was never decided", batch.commit.version);
}

/// Repeats a request until it is answered, as nodes do. Servers may be busy.
pub(crate) async fn answered<T>(ask: impl AsyncFn() -> Result<T, StorageError>) -> T {
    let mut last = None;
    for _ in 0..50 {
        match ask().await {
            Ok(answer) => return answer,
            Err(StorageError::Unconfirmed(why)) => last = Some(why),
            Err(why) => panic!("{why}"),
        }
    }
    panic!("there was never an answer: {last:?}");
}

pub(crate) async fn log_of(store: &RedisStore) -> Vec<Arc<Commit>> {
    let (mut position, mut commits) = (LogPosition::default(), Vec::new());
    loop {
        let page = answered(async || store.commits_since(&position, LogScope::All).await).await;
        commits.extend(page.commits);
        position = page.next;
        if page.end {
            return commits;
        }
    }
}

/// Checks that all commits are complete, and that each is in the log once.
pub(crate) async fn assert_committed(store: &RedisStore, batches: &[CommitBatch]) {
    let mut log: Vec<_> = log_of(store).await.into_iter().map(|c| c.version.clone()).collect();
    log.sort();
    let mut expected: Vec<_> = batches.iter().map(|batch| batch.commit.version.clone()).collect();
    expected.sort();
    assert!(log == expected, "{} of {} commits are in the log", log.len(), expected.len());
    for batch in batches {
        let id = batch.commit.version.writer.transaction_id();
        let outcome = answered(async || store.outcome(&id).await).await;
        assert_eq!(outcome, Some(Outcome::Committed(batch.commit.clone())));
        let keys = batch.commit.keys.iter();
        let wanted: Vec<_> = keys.map(|w| (w.key.clone(), batch.commit.version.clone())).collect();
        let values: Vec<_> = batch.values.iter().cloned().map(Some).collect();
        let found = answered(async || store.versions(&wanted).await).await;
        assert!(found == values, "{id}");
    }
}

/// Commits from several tasks during `trouble`, and checks that each commit is there once in the end.
async fn commits_survive(
    store: Arc<RedisStore>,
    each: usize,
    trouble: impl Future<Output = ()>,
) -> Vec<CommitBatch> {
    let mut tasks = JoinSet::new();
    for task in 0..4 {
        let store = store.clone();
        tasks.spawn(async move {
            let mut batches = Vec::new();
            for n in 0..each {
                let batch = batch(&format!("t{task}-{n}"), 3, (n * 4 + task + 1) as u64);
                let outcome = commit(&store, &batch).await;
                assert_eq!(outcome, Outcome::Committed(batch.commit.clone()));
                batches.push(batch);
            }
            batches
        });
    }
    let (batches, ()) = tokio::join!(tasks.join_all(), trouble);
    let batches = batches.concat();
    assert_committed(&store, &batches).await;
    batches
}

pub(crate) async fn until(is_so: impl AsyncFn() -> bool) {
    while !is_so().await {
        pause::wait().await;
    }
}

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

/// Sweeps the whole store for garbage that is older than 100 ns.
pub(crate) async fn sweep(store: &RedisStore) -> Swept {
    let sweep = Sweep {
        superseded_before: Timestamp(100),
        ended_before: Timestamp(0),
        outcomes_before: Timestamp(0),
        late_before: Timestamp(0),
        orphans_before: Timestamp(100),
        share: Share::ALL,
        entries_max: 100,
    };
    let mut swept = Swept::default();
    while !swept.end {
        swept += store.sweep(&sweep).await.expect("a sweep");
    }
    swept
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

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_waits_for_replicas() {
    let server = RedisServer::start(&[]);
    let options =
        RedisOptions { wait: 1, wait_within: Duration::from_millis(100), ..options(&server.url()) };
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
    let refused = RedisStore::open(RedisOptions { wait: 0, ..self::options(&replica.url()) }).await;
    assert!(matches!(refused, Err(OpenError::Unsafe { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_goes_on_when_a_master_dies() {
    let mut cluster = RedisCluster::start_replacing();
    let store = open(options(&cluster.urls())).await;
    let before = batch("before", 8, 1);
    // Without this wait, the replica that takes over might lack the commit. After the failover, the new
    // master has no replica.
    let waiting = open(RedisOptions { wait: 1, ..options(&cluster.urls()) }).await;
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

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_server_is_reported_with_the_reason() {
    let server = RedisServer::start(&[]);
    server.cli(&["CONFIG", "SET", "requirepass", "right"]);
    let url = |password: &str| format!("redis://:{password}@127.0.0.1:{}", server.port);
    let refusal = async |urls: &str| {
        let options = RedisOptions { timeout: Duration::from_millis(500), ..options(urls) };
        RedisStore::open(options).await.err().expect("it is refused")
    };
    for urls in [server.url(), url("wrong")] {
        let why = refusal(&urls).await;
        assert!(!why.may_pass() && matches!(why, OpenError::Refused { .. }), "{why}");
    }
    let several = format!("{},{}", url("right"), url("right"));
    let why = refusal(&several).await;
    assert!(matches!(why, OpenError::NotCluster(_)), "{why}");
    open(options(&url("right"))).await;
    assert!(refusal("redis://127.0.0.1:1").await.may_pass());

    let foreign = RedisServer::start(&[]);
    foreign.cli(&["SET", "test:{0}:log", "mine"]);
    let why = refusal(&foreign.url()).await;
    assert!(why.to_string().contains("test:{0}:log"), "{why}");
    foreign.cli(&["HSET", "test:format", "format", "99"]);
    let why = refusal(&foreign.url()).await;
    assert!(why.to_string().contains("99"), "{why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_original_left_is_read() {
    let server = RedisServer::start(&[]);
    let client = redis::Client::open(server.url()).expect("an address");
    let mut connection = client.get_multiplexed_async_connection().await.expect("a connection");
    let mut set = async |name: String, value: Vec<u8>| {
        let done: redis::RedisResult<()> =
            redis::cmd("SET").arg(name).arg(value).query_async(&mut connection).await;
        done.expect("SET");
    };
    let under_plain_names = [
        original::record("p", 3, &["plain", "overwritten"]),
        original::plain_version("plain", "p", 3),
        original::plain_version("overwritten", "uncommitted", 4),
    ];
    for (name, value) in original::writes_of("x/y").into_iter().chain(under_plain_names) {
        set(name, value).await;
    }
    let store = open(RedisOptions { original: true, ..options(&server.url()) }).await;
    assert!(store.profile().has_plain_keys);
    let keys = ["x/y", "none", "plain", "overwritten"].map(|key| Key::parse(key).expect("a key"));
    let found = store.plain_values(&keys).await.expect("plain");
    let value = found[0].as_ref().expect("a value");
    assert_eq!((&value.value[..], value.timestamp, value.published), (&b"b"[..], 7, false));
    assert_eq!(found[1], None);
    assert_eq!(found[2].as_ref().map(|plain| &plain.value[..]), Some(&b"p"[..]));
    assert_eq!(found[3], None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_is_that_of_the_server() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let shown = store.clock().await.unwrap().wall_ns;
    let here = aft_storage::clock::wall_ns();
    assert!(shown.abs_diff(here) < 10_000_000_000, "{shown}, {here}");
}
