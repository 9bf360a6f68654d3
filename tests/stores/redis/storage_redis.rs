//! The Redis backend on real servers. This file has what the tests share.
//!
//! `AFT_TEST_REDIS=URL` names a server to use instead of a new one, for tests that do not stop their server.

use std::sync::Arc;
use std::time::Duration;

use crate::common::pause;
use crate::common::redis::RedisServer;
use aft_core::{AttemptId, Commit, Key, Outcome, Timestamp, Version, WrittenKey};
use aft_ops::clock::random_seed;
use aft_storage::runtime::TokioRuntime;
use aft_storage::{CommitBatch, LogPosition, LogScope, Share, Storage, StorageError, Sweep, Swept};
use aft_store_redis::{Address, OpenError, RedisOptions, RedisStore};
use bytes::Bytes;
use tokio::task::JoinSet;

mod claims;
mod conformance;
mod failovers;
mod faults;
mod garbage;
mod horizon;
mod keys;
mod log;
mod model;
mod opening;
mod outages;
mod queue;
mod refusals;
mod rights;

fn random() -> u64 {
    random_seed().expect("random bytes") >> 1
}

fn options(urls: &str) -> RedisOptions {
    RedisOptions {
        servers: Arc::new(Address::parse(urls, "").expect("an address")),
        prefix: "test:".to_owned(),
        timeout: Duration::from_secs(3),
        wait: Some(0),
        wait_within: Duration::from_secs(1),
        replica_reads: false,
        original: false,
        isolation: Some(false),
        accept_risk: false,
        refuses_volatile: false,
        check_interval: Duration::from_millis(20),
        instance: random(),
        runtime: Arc::new(TokioRuntime),
    }
}

async fn open(options: RedisOptions) -> Arc<RedisStore> {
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
fn any_server() -> (String, Option<RedisServer>) {
    match std::env::var("AFT_TEST_REDIS") {
        Ok(url) => (url, None),
        Err(_) => {
            let server = RedisServer::start(&[]);
            (server.url(), Some(server))
        }
    }
}

/// A commit whose values differ from those of all other attempts.
fn batch(attempt: &str, keys: usize, timestamp: u64) -> CommitBatch {
    let writer = AttemptId::parse(attempt).expect("an id");
    let version = Version { timestamp: Timestamp(timestamp), writer };
    let key = |n| Key::parse(&format!("key/{n}")).expect("a key");
    let keys = (0..keys).map(|n| WrittenKey::new(key(n), false));
    let commit = Arc::new(Commit::new(version, keys.collect(), "127.0.0.1".into()));
    let values = commit.keys.iter().map(|w| Bytes::from(format!("{attempt} wrote {}", w.key)));
    CommitBatch { values: values.collect(), commit, fast_ballot: true, guards: None }
}

/// Repeats a commit until the store decides it, as a node does. A refused commit was not executed.
async fn commit(store: &RedisStore, batch: &CommitBatch) -> Outcome {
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
async fn answered<T>(ask: impl AsyncFn() -> Result<T, StorageError>) -> T {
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

async fn log_of(store: &RedisStore) -> Vec<Arc<Commit>> {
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
async fn assert_committed(store: &RedisStore, batches: &[CommitBatch]) {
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

async fn until(is_so: impl AsyncFn() -> bool) {
    while !is_so().await {
        pause::wait().await;
    }
}

/// Sweeps the whole store for garbage that is older than 100 ns.
async fn sweep(store: &RedisStore) -> Swept {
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
