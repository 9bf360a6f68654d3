//! The Redis backend with each class of answer to each kind of request. A proxy replaces the server's answer,
//! with or without the request's effect.
//!
//! The tests check these promises for each answer of the proxy:
//! - COMMITTED is reported only for committed transactions.
//! - A refusal is reported only for transactions that were not committed.
//! - No committed value is lost.

use std::sync::Arc;
use std::time::Duration;

use super::garbage::superseded;
use super::{answered, assert_committed, batch, commit, log_of, open, options, sweep, until};
use crate::common::redis::RedisServer;
use crate::common::redis_faults::{Fate, FaultyRedis, Rule};
use aft_core::{Commit, KeyRange, Outcome, Timestamp, TransactionId};
use aft_storage::{
    CommitBatch, Garbage, KeyPage, LogPosition, LogScope, Share, Storage, StorageError, Superseded,
    Sweep, codec,
};
use aft_store_redis::{RedisOptions, RedisStore};
use tokio::net::TcpListener;

/// Errors that Redis documents. The request was not executed.
const NOT_DONE: &[&str] = &[
    "-OOM command not allowed when used memory > 'maxmemory'.\r\n",
    "-NOAUTH Authentication required.\r\n",
    "-WRONGPASS invalid username-password pair\r\n",
    "-NOPERM this user has no permissions to run the 'x' command\r\n",
    "-MISCONF Redis is configured to save RDB snapshots\r\n",
    "-NOREPLICAS Not enough good replicas to write.\r\n",
    "-CROSSSLOT Keys in request don't hash to the same slot\r\n",
    "-EXECABORT Transaction discarded\r\n",
    "-DENIED Redis is running in protected mode\r\n",
    "-LOADING Redis is loading the dataset in memory\r\n",
    "-READONLY You can't write against a read only replica.\r\n",
    "-MASTERDOWN Link with MASTER is down\r\n",
    "-CLUSTERDOWN Hash slot not served\r\n",
    "-TRYAGAIN Multiple keys request during rehashing of slot\r\n",
    "-BUSY Redis is busy running a script\r\n",
    "-MOVED 1 127.0.0.1:1\r\n",
    "-ASK 1 127.0.0.1:1\r\n",
    "-NOSCRIPT No matching script.\r\n",
    "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n",
    "-ERR max number of clients reached\r\n",
    "-ERR Error running script (call to f_0): @user_script:9: -OOM command not allowed\r\n",
    "-ERR The user executing the script can't run this command script: 0a, on @user_script:9.\r\n",
];
/// Answers that leave the result open, or that do not fit the request.
const UNKNOWN: &[&str] = &[
    "-ERR upstream failure\r\n",
    "-WEIRD\r\n",
    "-UNKILLABLE Sorry the script already executed write commands\r\n",
    "-UNBLOCKED force unblock from blocking operation\r\n",
    "$-1\r\n",
    "*-1\r\n",
    "*0\r\n",
    ":7\r\n",
    ":1\r\n",
    "$5\r\nhello\r\n",
    "+QUEUED\r\n",
];

/// Every fate that a request may have. A confirmation without the effect is not among them.
fn fates() -> Vec<Fate> {
    let mut fates: Vec<_> = NOT_DONE.iter().map(|answer| Fate::Instead(answer)).collect();
    for answer in UNKNOWN {
        fates.extend([Fate::Instead(answer), Fate::Behind(answer)]);
    }
    fates.extend([Fate::CutBefore, Fate::CutBehind]);
    fates
}

fn rule(kind: &'static str, fate: Fate) -> Rule {
    Rule { kind, fate, times: 1 }
}

/// A store behind a proxy, and another one with a direct connection that shows the server's real data.
struct Pair {
    store: Arc<RedisStore>,
    direct: Arc<RedisStore>,
    proxy: FaultyRedis,
    server: RedisServer,
}

impl Pair {
    async fn start(more: impl Fn(RedisOptions) -> RedisOptions) -> Self {
        let server = RedisServer::start(&[]);
        let proxy = FaultyRedis::start(server.port).await;
        let timeout = Duration::from_millis(500);
        // The store does not check the server's configuration in between.
        let check_interval = Duration::from_secs(600);
        let store =
            open(more(RedisOptions { timeout, check_interval, ..options(&proxy.url()) })).await;
        let direct = open(options(&server.url())).await;
        Self { store, direct, proxy, server }
    }

    /// Commits a batch while its requests have these fates, and while the store cannot look up the outcome.
    /// Then repeats the commit without faults until it is decided.
    async fn commits(&self, what: &str, batch: &CommitBatch, fates: &[Rule]) {
        let id = batch.commit.version.writer.transaction_id();
        let blind = Rule { kind: "HGET", fate: Fate::Instead(NOT_DONE[0]), times: 1 };
        let mut rules = fates.to_vec();
        rules.push(blind);
        self.proxy.set(&rules);
        let answer = self.store.commit(batch.clone()).await;
        let left = self.proxy.left();
        self.proxy.set(&[]);
        let really = answered(async || self.direct.outcome(&id).await).await;
        match &answer {
            Ok(outcome) => assert_eq!(Some(outcome), really.as_ref(), "{what}"),
            Err(why) if why.is_refusal() => assert_eq!(really, None, "{what}: {why}"),
            Err(_) => {}
        }
        assert!(left < rules.len(), "{what}: no request had the last fate");
        let committed = Outcome::Committed(batch.commit.clone());
        assert_eq!(decided(&self.store, batch).await, committed, "{what}: {answer:?}");
    }
}

/// Repeats a commit as a node does.
async fn decided(store: &RedisStore, batch: &CommitBatch) -> Outcome {
    answered(async || match store.commit(batch.clone()).await {
        Err(why @ (StorageError::Refused(_) | StorageError::Damaged(_))) => {
            Err(StorageError::Unconfirmed(why.to_string()))
        }
        answer => answer,
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_answer_to_a_commit_is_taken_for_another() {
    let pair = Pair::start(|options| options).await;
    let mut batches = Vec::new();
    for fate in fates() {
        // The fate applies to the first request, or to a repetition after a lost answer.
        for before in [None, Some(Fate::CutBefore), Some(Fate::CutBehind)] {
            let number = batches.len();
            let batch = batch(&format!("b{number}"), 2, number as u64 + 1);
            let fates = before.into_iter().chain([fate]);
            let rules: Vec<_> = fates.map(|fate| rule("commit", fate)).collect();
            pair.commits(&format!("{fate:?} after {before:?}"), &batch, &rules).await;
            batches.push(batch);
        }
    }
    assert_committed(&pair.direct, &batches).await;
}

/// A node repeats a commit that was not confirmed.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_repetition_deletes_no_value_of_a_commit() {
    let pair = Pair::start(|options| options).await;
    let mut batches = Vec::new();
    for (number, answer) in NOT_DONE.iter().enumerate() {
        let batch = batch(&format!("b{number}"), 2, number as u64 + 1);
        let id = batch.commit.version.writer.transaction_id();
        // The answer to every repetition within one call is lost.
        pair.proxy.set(&[Rule { kind: "commit", fate: Fate::CutBehind, times: 1000 }]);
        let first = pair.store.commit(batch.clone()).await;
        assert!(matches!(first, Err(StorageError::Unconfirmed(_))), "{answer}: {first:?}");
        pair.proxy.set(&[]);
        let really = answered(async || pair.direct.outcome(&id).await).await;
        assert_eq!(really, Some(Outcome::Committed(batch.commit.clone())), "{answer}");
        // The server refuses all writes, and the outcome cannot be looked up either.
        let fate = Fate::Instead(answer);
        let times = 1000;
        pair.proxy.set(&["commit", "HGET"].map(|kind| Rule { kind, fate, times }));
        let second = pair.store.commit(batch.clone()).await;
        assert!(second.is_err(), "{answer}: {second:?}");
        pair.proxy.set(&[Rule { kind: "commit", fate, times }]);
        let third = pair.store.commit(batch.clone()).await;
        if let Ok(outcome) = third {
            assert_eq!(outcome, Outcome::Committed(batch.commit.clone()), "{answer}");
        }
        pair.proxy.set(&[]);
        batches.push(batch);
        assert_committed(&pair.direct, &batches).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repetition_that_loses_its_script_brings_no_collected_value_back() {
    let pair = Pair::start(|options| options).await;
    let (old, new) = (batch("old", 2, 1), batch("new", 1, 2));
    commit(&pair.store, &old).await;
    commit(&pair.direct, &new).await;
    pair.direct.collect(&superseded(&old, &new)).await.expect("collecting");

    pair.proxy.set(&[Rule { kind: "commit", fate: Fate::CutBefore, times: 1000 }]);
    pair.store.commit(old.clone()).await.expect_err("no script arrives");
    let wanted = [(old.commit.keys[0].key.clone(), old.commit.version.clone())];
    assert_eq!(answered(async || pair.direct.versions(&wanted).await).await, [None]);
}

/// Ephemeral sidecars have no sweep.
#[tokio::test(flavor = "multi_thread")]
async fn the_collector_finds_the_record_that_an_interrupted_collection_has_left() {
    let pair = Pair::start(|options| options).await;
    let (old, new) = (batch("old", 1, 1), batch("new", 1, 2));
    for batch in [&old, &new] {
        commit(&pair.direct, batch).await;
    }
    let key = old.commit.keys[0].key.clone();
    pair.direct.older_versions(&[(key, Timestamp(2))]).await.expect("the versions are listed");
    pair.proxy.set(&[Rule { kind: "forget", fate: Fate::Instead(NOT_DONE[0]), times: 1000 }]);
    pair.store.collect(&superseded(&old, &new)).await.expect_err("the record stays");

    let step = Sweep {
        superseded_before: Timestamp(9),
        ended_before: Timestamp(0),
        outcomes_before: Timestamp(0),
        late_before: Timestamp(0),
        orphans_before: Timestamp(0),
        share: Share::ALL,
        entries_max: 100,
    };
    while !answered(async || pair.direct.follow_log(&step, Timestamp(9)).await).await.end {}
    assert_eq!(log_of(&pair.direct).await, [new.commit]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_for_replicas_says_nothing_of_what_was_written() {
    let pair = Pair::start(|options| RedisOptions { wait: Some(1), ..options }).await;
    let enough = Rule { kind: "WAIT", fate: Fate::Instead(":1\r\n"), times: 1000 };
    let mut batches = Vec::new();
    for fate in fates() {
        // The answer of one replica is enough.
        if matches!(fate, Fate::Instead(":7\r\n" | ":1\r\n") | Fate::Behind(":7\r\n" | ":1\r\n")) {
            continue;
        }
        let number = batches.len();
        let batch = batch(&format!("b{number}"), 2, number as u64 + 1);
        let id = batch.commit.version.writer.transaction_id();
        pair.proxy.set(&[rule("WAIT", fate), enough]);
        let answer = pair.store.commit(batch.clone()).await;
        let really = answered(async || pair.direct.outcome(&id).await).await;
        assert_eq!(really, Some(Outcome::Committed(batch.commit.clone())), "{fate:?}");
        assert!(
            matches!(answer, Ok(_) | Err(StorageError::Unconfirmed(_))),
            "{fate:?}: {answer:?}"
        );
        // The commit is stored, but cannot be reported yet. The store confirms it with an empty write, which
        // the proxy refuses.
        pair.proxy.set(&[
            rule("commit", Fate::CutBehind),
            Rule { kind: "touch", fate: Fate::Instead(NOT_DONE[0]), times: 1000 },
            enough,
        ]);
        for answer in [
            pair.store.commit(batch.clone()).await.map(Some),
            pair.store.outcome(&id).await,
            pair.store.settle_aborted(&id).await.map(Some),
        ] {
            assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{fate:?}: {answer:?}");
        }
        pair.proxy.set(&[enough]);
        assert_eq!(decided(&pair.store, &batch).await, Outcome::Committed(batch.commit.clone()));
        batches.push(batch);
    }
    assert_committed(&pair.direct, &batches).await;
}

/// The old master answers the read. The new master lacks the outcome, and its replicas confirm the wait.
#[tokio::test(flavor = "multi_thread")]
async fn an_outcome_that_a_failover_loses_before_the_wait_is_not_reported() {
    let pair = Pair::start(|options| RedisOptions { wait: Some(1), ..options }).await;
    let enough = Rule { kind: "WAIT", fate: Fate::Instead(":1\r\n"), times: 1000 };
    let id = TransactionId::parse("lost").unwrap();
    let record = String::from_utf8(codec::encode_outcome(&id, &Outcome::Aborted)).unwrap();
    let stored = format!("writer-1{record}");
    let of_old_master = Fate::Instead(format!("${}\r\n{stored}\r\n", stored.len()).leak());
    pair.proxy.set(&[Rule { kind: "HGET", fate: of_old_master, times: 1000 }, enough]);
    let answer = pair.store.outcome(&id).await;
    assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{answer:?}");

    let rival = batch("lost", 1, 1);
    let committed = commit(&pair.direct, &rival).await;
    assert_eq!(answered(async || pair.store.outcome(&id).await).await, Some(committed));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_answer_to_a_settlement_is_taken_for_another() {
    let pair = Pair::start(|options| options).await;
    for (number, fate) in fates().into_iter().enumerate() {
        let id = TransactionId::parse(&format!("open-{number}")).expect("an id");
        pair.proxy.set(&[rule("settle", fate)]);
        let answer = pair.store.settle_aborted(&id).await;
        let really = answered(async || pair.direct.outcome(&id).await).await;
        match &answer {
            Ok(outcome) => assert_eq!(Some(outcome), really.as_ref(), "{fate:?}"),
            Err(why) if why.is_refusal() => assert_eq!(really, None, "{fate:?}: {why}"),
            Err(_) => {}
        }
        assert_eq!(pair.proxy.left(), 0, "{fate:?}: no request had this fate");
        let settled = answered(async || pair.store.settle_aborted(&id).await).await;
        assert_eq!(settled, Outcome::Aborted, "{fate:?}: {answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_deleted_before_its_successor_is_known_to_be_the_head() {
    let pair = Pair::start(|options| options).await;
    let (old, new) = (batch("old", 1, 1), batch("new", 1, 2));
    for batch in [&old, &new] {
        commit(&pair.direct, batch).await;
    }
    let key = old.commit.keys[0].key.clone();
    let superseded =
        Superseded { commit: old.commit.clone(), keys: vec![key.clone()], deletes_record: true };
    let garbage =
        Garbage { superseded: vec![superseded], newest: vec![(key.clone(), new.commit.clone())] };
    for answer in NOT_DONE.iter().chain(UNKNOWN).filter(|answer| **answer != "*0\r\n") {
        // The fate applies to every repetition within one call.
        let fate = Fate::Instead(answer);
        pair.proxy.set(&[Rule { kind: "raise", fate, times: 1000 }]);
        let collected = pair.store.collect(&garbage).await;
        assert!(collected.is_err(), "{answer}");
        assert_committed(&pair.direct, &[old.clone(), new.clone()]).await;
    }
    pair.proxy.set(&[]);
    pair.store.collect(&garbage).await.expect("collecting");
    assert_eq!(pair.direct.latest_versions(&[key]).await, Ok(vec![Some(new.commit.clone())]));
    assert_eq!(log_of(&pair.direct).await, std::slice::from_ref(&new.commit));
}

/// A read is answered with the whole data or with an error, never with a part of the data.
#[tokio::test(flavor = "multi_thread")]
async fn no_answer_to_a_read_is_taken_for_another() {
    let pair = Pair::start(|options| options).await;
    let batch = batch("there", 2, 1);
    commit(&pair.store, &batch).await;
    pair.store.maintain().await.expect("housekeeping");
    let id = batch.commit.version.writer.transaction_id();
    let keys: Vec<_> = batch.commit.keys.iter().map(|written| written.key.clone()).collect();
    let wanted: Vec<_> = keys.iter().map(|k| (k.clone(), batch.commit.version.clone())).collect();
    let values: Vec<_> = batch.values.iter().cloned().map(Some).collect();
    let start = LogPosition::default();
    // This answer says that there is no outcome, and the store has to believe it.
    let is_lie =
        |kind: &str, answer: &str| kind == "HGET" && matches!(answer, "$-1\r\n" | "*-1\r\n");
    for answer in NOT_DONE.iter().chain(UNKNOWN) {
        for kind in ["HGET", "MGET", "HMGET", "list", "page", "INFO"] {
            if is_lie(kind, answer) {
                continue;
            }
            let fate = Fate::Instead(answer);
            pair.proxy.set(&[Rule { kind, fate, times: 1 }]);
            let what = format!("{kind}: {answer}");
            match kind {
                "HGET" => {
                    let found = pair.store.outcome(&id).await;
                    let all = Some(Outcome::Committed(batch.commit.clone()));
                    assert!(found.is_err() || found == Ok(all), "{what}: {found:?}");
                }
                "MGET" => {
                    let found = pair.store.versions(&wanted).await;
                    assert!(found.is_err() || found.as_ref() == Ok(&values), "{what}: {found:?}");
                }
                "HMGET" => {
                    let found = pair.store.latest_versions(&keys).await;
                    let all = vec![Some(batch.commit.clone()); 2];
                    assert!(found.is_err() || found == Ok(all), "{what}: {found:?}");
                }
                "list" => {
                    let found = pair.store.keys(&KeyRange::default(), 10).await;
                    let all = KeyPage { keys: keys.clone(), end: true };
                    assert!(found.is_err() || found == Ok(all), "{what}: {found:?}");
                }
                _ => {
                    let found = pair.store.commits_since(&start, LogScope::All).await;
                    let found = found.map(|page| page.commits);
                    let all = vec![batch.commit.clone()];
                    assert!(found.is_err() || found == Ok(all), "{what}: {found:?}");
                }
            }
            assert_eq!(pair.proxy.left(), 0, "{what}: no request had this fate");
        }
    }
}

/// The cluster client repeats requests by itself.
#[tokio::test(flavor = "multi_thread")]
async fn no_answer_of_a_cluster_is_taken_for_another() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port().to_string();
    let announced = ["--cluster-announce-ip", "127.0.0.1", "--cluster-announce-port", &port];
    let server = RedisServer::start_cluster(&announced);
    let proxy = FaultyRedis::start_on(listener, server.port);
    let more = RedisOptions { check_interval: Duration::from_secs(600), ..options(&proxy.url()) };
    let (store, direct) = (open(more.clone()).await, open(more).await);
    let pair = Pair { store, direct, proxy, server };
    let ask = Fate::Instead(Box::leak(format!("-ASK 1 127.0.0.1:{port}\r\n").into_boxed_str()));
    let moved = Fate::Instead(Box::leak(format!("-MOVED 1 127.0.0.1:{port}\r\n").into_boxed_str()));
    let full = Fate::Instead(NOT_DONE[0]);
    let unknown = Fate::Behind(UNKNOWN[0]);
    let mut batches = Vec::new();
    for way in [
        &[full][..],
        &[ask],
        &[moved],
        &[moved, full],
        &[ask, full],
        &[unknown],
        &[Fate::CutBehind],
        &[Fate::CutBehind, full],
        &[ask, Fate::CutBehind, full],
        &[Fate::CutBehind, ask, full],
        &[moved, Fate::CutBehind, moved, full],
    ] {
        let number = batches.len();
        let batch = batch(&format!("b{number}"), 1, number as u64 + 1);
        let rules: Vec<_> = way.iter().map(|fate| rule("commit", *fate)).collect();
        pair.commits(&format!("{way:?}"), &batch, &rules).await;
        batches.push(batch);
    }
    assert_committed(&pair.direct, &batches).await;
    drop(pair.server);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_fails_half_way_has_decided_nothing() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    // The script cannot write the keys that it writes before and after the outcome.
    for (number, name) in ["test:{0}:log", "test:{0}:sequence"].iter().enumerate() {
        server.cli(&["RENAME", name, "aside"]);
        server.cli(&["HSET", name, "field", "value"]);
        let batch = batch(&format!("half-{number}"), 1, number as u64 + 1);
        let answer = store.commit(batch.clone()).await;
        assert!(matches!(answer, Err(StorageError::Refused(_))), "{name}: {answer:?}");
        assert_eq!(
            store.outcome(&batch.commit.version.writer.transaction_id()).await,
            Ok(None),
            "{name}"
        );
        server.cli(&["DEL", name]);
        server.cli(&["RENAME", "aside", name]);
        commit(&store, &batch).await;
        assert_eq!(log_of(&store).await.len(), number + 1, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_that_cannot_be_read_hold_up_nothing_else() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let (old, new) = (batch("old", 2, 5), batch("new", 2, 6));
    for batch in [&old, &new] {
        commit(&store, batch).await;
    }
    store.maintain().await.expect("housekeeping");
    // A damaged outcome, an outcome that is too short, and a value without an outcome. Each is in the log, too.
    for (number, (id, outcome)) in
        [("damaged", "not a record at all"), ("short", "x")].iter().enumerate()
    {
        server.cli(&["HSET", "test:{0}:outcomes", id, outcome]);
        server.cli(&["ZADD", "test:{0}:log", &format!("0.{}", number + 1), id]);
        server.cli(&["SET", &format!("test:data/key/9/3/{id}"), "of a damaged commit"]);
    }
    server.cli(&["HSET", "test:{0}:heads", "key/1", "no head"]);
    let next = open(options(&server.url())).await;
    let log = log_of(&next).await;
    assert_eq!(log, [old.commit.clone(), new.commit.clone()]);
    let swept = sweep(&next).await;
    assert_eq!(swept.versions, 1, "the version of the key whose head can be read: {swept:?}");
    assert_eq!(
        server.cli(&["EXISTS", "test:data/key/9/3/damaged"]),
        "1",
        "the outcome of this value is unreadable"
    );
    let usage = next.usage().await.expect("usage");
    assert_eq!(usage.outcomes, 4, "{usage:?}");
    let met = next.metrics().into_iter().find(|metric| metric.name == "redis_damaged_entries");
    assert!(met.as_ref().is_some_and(|metric| metric.value > 0), "{met:?}");
    let keys = new.commit.keys.iter().map(|written| written.key.clone()).collect::<Vec<_>>();
    assert_eq!(next.latest_versions(&keys[..1]).await, Ok(vec![Some(new.commit.clone())]));
    assert!(matches!(next.latest_versions(&keys[1..]).await, Err(StorageError::Damaged(_))));
    let hidden = next.commit_as_latest(batch("hidden", 2, 7)).await;
    assert!(matches!(&hidden, Err(StorageError::Refused(why)) if why.contains("damaged")));
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_of_a_full_server_can_be_collected() {
    let server = RedisServer::start(&[]);
    let store = open(options(&server.url())).await;
    let (old, new) = (batch("old", 1, 1), batch("new", 1, 2));
    for batch in [&old, &new] {
        commit(&store, batch).await;
    }
    server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
    let key = old.commit.keys[0].key.clone();
    let superseded =
        Superseded { commit: old.commit, keys: vec![key.clone()], deletes_record: true };
    let garbage = Garbage { superseded: vec![superseded], newest: vec![(key, new.commit.clone())] };
    store.collect(&garbage).await.expect("collecting");
    assert_eq!(log_of(&store).await, std::slice::from_ref(&new.commit));
    // The values of a refused commit can be deleted only when its id is settled.
    let id = TransactionId::of("refused").unwrap();
    assert_eq!(store.settle_aborted(&id).await, Ok(Outcome::Aborted));
    // A full server can be opened and read, too.
    let next = open(options(&server.url())).await;
    assert_committed(&next, &[new]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_are_refused_while_the_server_may_lose_them_and_reads_go_on() {
    let server = RedisServer::start(&[]);
    let proxy = FaultyRedis::start(server.port).await;
    let near = RedisOptions { timeout: Duration::from_millis(500), ..options(&proxy.url()) };
    let store = open(near).await;
    let accepting = open(RedisOptions { accept_risk: true, ..options(&server.url()) }).await;
    let (before, lost) = (batch("before", 1, 1), batch("lost", 1, 2));
    commit(&store, &before).await;
    // The commit is executed, and its answer is lost.
    proxy.set(&[Rule { kind: "commit", fate: Fate::CutBehind, times: 1000 }]);
    let answer = store.commit(lost.clone()).await;
    assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{answer:?}");
    proxy.set(&[]);
    let gauge = |store: &RedisStore, name: &str| {
        let found = store.metrics().into_iter().find(|metric| metric.name == name);
        found.map_or(9, |metric| metric.value)
    };
    for (number, (name, make, end)) in [
        (
            "redis_evicts",
            ["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"],
            ["CONFIG", "SET", "maxmemory-policy", "noeviction"],
        ),
        ("redis_is_replica", ["REPLICAOF", "127.0.0.1", "1", ""], ["REPLICAOF", "NO", "ONE", ""]),
    ]
    .into_iter()
    .enumerate()
    {
        let told = |words: [&str; 4]| {
            let words: Vec<_> = words.into_iter().filter(|word| !word.is_empty()).collect();
            server.cli(&words);
        };
        assert_eq!((store.commit_refusal(), gauge(&store, name)), (None, 0));
        told(make);
        until(async || store.commit_refusal().is_some()).await;
        let why = store.commit_refusal().unwrap_or_default();
        let later = batch(&format!("later-{number}"), 1, 10 + number as u64);
        let answer = store.commit(later.clone()).await;
        assert_eq!(answer, Err(StorageError::Refused(why)));
        assert_eq!((gauge(&store, name), gauge(&store, "redis_commits_refused")), (1, 1));
        let id = later.commit.version.writer.transaction_id();
        assert!(matches!(store.settle_aborted(&id).await, Err(StorageError::Refused(_))));
        assert_eq!(store.outcome(&id).await, Ok(None));
        // The store knows that the earlier commits were executed.
        assert_eq!(store.commit(lost.clone()).await, Ok(Outcome::Committed(lost.commit.clone())));
        assert_committed(&store, &[before.clone(), lost.clone()]).await;
        until(async || gauge(&accepting, name) == 1).await;
        assert_eq!(accepting.commit_refusal(), None);
        told(end);
        until(async || store.commit_refusal().is_none()).await;
    }
    let after = batch("after", 1, 20);
    assert_eq!(store.commit(after.clone()).await, Ok(Outcome::Committed(after.commit.clone())));
    server.cli(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    until(async || gauge(&accepting, "redis_evicts") == 1).await;
    let risky = batch("risky", 1, 30);
    assert_eq!(accepting.commit(risky.clone()).await, Ok(Outcome::Committed(risky.commit.clone())));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_does_not_tell_its_conditions_or_its_log_is_not_trusted() {
    let server = RedisServer::start(&[]);
    server.cli(&["ACL", "SETUSER", "limited", "on", ">secret", "~*", "+@all"]);
    let url = format!("redis://limited:secret@127.0.0.1:{}", server.port);
    let store = open(options(&url)).await;
    let accepting = open(RedisOptions { accept_risk: true, ..options(&url) }).await;
    let reads = async |store: &RedisStore| {
        store.commits_since(&LogPosition::default(), LogScope::All).await.is_ok()
    };
    server.cli(&["ACL", "SETUSER", "limited", "-info"]);
    until(async || store.commit_refusal().is_some()).await;
    let refused = store.commit(batch("refused", 1, 1)).await;
    assert!(matches!(refused, Err(StorageError::Refused(_))), "{refused:?}");
    until(async || !reads(&accepting).await && accepting.log_read_failure().is_some()).await;
    assert_eq!(accepting.commit_refusal(), None);
    server.cli(&["ACL", "SETUSER", "limited", "+info"]);
    until(async || store.commit_refusal().is_none()).await;
    until(async || reads(&accepting).await).await;
    assert_eq!(accepting.log_read_failure(), None);
    let after = batch("after", 1, 2);
    assert_eq!(commit(&store, &after).await, Outcome::Committed(after.commit.clone()));
}

/// If the store repeats a request again and again, the client only learns that the outcome is not known yet.
/// So the log must give the reason.
#[tokio::test]
async fn unknown_answers_are_logged() {
    let pair = Pair::start(|options| options).await;
    let logged = Logged::default();
    let subscriber = tracing_subscriber::fmt().with_writer(logged.clone()).finish();
    let _guard = tracing::subscriber::set_default(subscriber);
    let batch = batch("odd", 1, 1);
    for _ in 0..3 {
        pair.proxy.set(&[rule("commit", Fate::Instead("-ODD answer of a proxy\r\n"))]);
        let answer = pair.store.commit(batch.clone()).await;
        assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{answer:?}");
    }
    let text = logged.text();
    assert_eq!(text.matches("ODD answer of a proxy").count(), 1, "{text}");
}

/// The lines that were logged.
#[derive(Clone, Default)]
struct Logged(Arc<std::sync::Mutex<Vec<u8>>>);

impl Logged {
    fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.lock().unwrap()).into_owned()
    }
}

impl std::io::Write for Logged {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl tracing_subscriber::fmt::MakeWriter<'_> for Logged {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }
}

/// After a failover, one copy of a request can be refused, and another one can make the commit.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_deletes_no_values_of_a_commit_that_was_made() {
    let pair = Pair::start(|options| options).await;
    let batch = batch("twice", 2, 1);
    pair.proxy.set(&[rule("commit", Fate::Behind("-STALE 00000000000000000009\r\n"))]);
    let answer = pair.store.commit(batch.clone()).await;
    assert!(matches!(answer, Err(StorageError::Stale(_))), "{answer:?}");
    assert_committed(&pair.direct, &[batch]).await;
}

/// Ephemeral sidecars have no sweep that would find these records.
#[tokio::test(flavor = "multi_thread")]
async fn the_collector_deletes_the_records_that_an_interrupted_step_has_left() {
    let pair = Pair::start(|options| options).await;
    let mut ended = batch("ended.1", 1, 2);
    let mut keys = ended.commit.keys.to_vec();
    keys[0].expires = Timestamp(3);
    ended.commit = Commit::new(ended.commit.version.clone(), keys, "127.0.0.1".into()).into();
    for batch in [&batch("replaced.1", 1, 1), &ended] {
        commit(&pair.direct, batch).await;
    }
    for (ended_before, left) in [(0, vec![ended.commit.clone()]), (100, vec![])] {
        let now = Timestamp(1_000 + ended_before);
        let sweep = Sweep {
            superseded_before: Timestamp(100 + ended_before),
            ended_before: Timestamp(ended_before),
            outcomes_before: Timestamp(0),
            late_before: Timestamp(0),
            orphans_before: Timestamp(0),
            share: Share::ALL,
            entries_max: 100,
        };
        pair.proxy.set(&[rule("forget", Fate::Instead(NOT_DONE[0]))]);
        assert!(pair.store.follow_log(&sweep, now).await.is_err());
        while !pair.store.follow_log(&sweep, now).await.expect("a step").end {}
        assert_eq!(log_of(&pair.direct).await, left);
    }
}
