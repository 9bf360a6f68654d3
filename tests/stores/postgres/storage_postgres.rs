//! The PostgreSQL backend on real servers.
//!
//! `AFT_TEST_POSTGRES=URL` names a server to use instead of a new one, for tests that do not stop their server.

use std::sync::Arc;
use std::time::Duration;

use crate::common::commits::{
    Follower, batch, commit_at_last, committed, id_of, small, versions_of,
};
use crate::common::pause;
use crate::common::postgres::PostgresServer;
use crate::common::proxy::{Mode, Proxy};
use aft_core::{IdSource, Outcome, TransactionId};
use aft_ops::clock::random_seed;
use aft_storage::collector::Collectable;
use aft_storage::ready::Pick;
use aft_storage::runtime::TokioRuntime;
use aft_storage::{
    CommitBatch, Garbage, Guards, LogPosition, LogScope, Storage, StorageError, Superseded, codec,
    conformance,
};
use aft_store_postgres::client::{Address, ConnectOptions, OpenError, open};
use aft_store_postgres::{PostgresOptions, PostgresStore};
use bytes::Bytes;
use tokio::task::JoinSet;

mod groups;
mod simulation;
mod standby;

fn random() -> u64 {
    random_seed().expect("random bytes") >> 1
}

/// Options that create the tables.
pub(crate) fn connect_options(url: &str) -> ConnectOptions {
    ConnectOptions {
        address: Address::parse(url).expect("an address"),
        schema: "aft".to_owned(),
        create: true,
        sessions_max: 16,
        // A test machine may be busy.
        timeout: Duration::from_secs(20),
    }
}

async fn open_with(options: &ConnectOptions) -> Result<Arc<PostgresStore>, OpenError> {
    let server = Arc::new(open(options).await?);
    let store_options = PostgresOptions { timeout: options.timeout, instance: random() };
    Ok(Arc::new(PostgresStore::new(server, Arc::new(TokioRuntime), &store_options)))
}

async fn open_at(url: &str) -> Arc<PostgresStore> {
    open_with(&connect_options(url)).await.expect("the store opens")
}

/// The URL of the server to use, with the guard that ends it.
fn any_server() -> (String, Option<PostgresServer>) {
    match std::env::var("AFT_TEST_POSTGRES") {
        Ok(url) => (url, None),
        Err(_) => {
            let server = PostgresServer::start(&[]);
            (server.url(), Some(server))
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conforms() {
    let (url, _server) = any_server();
    let run = random();
    // Each run needs a schema of its own. After the last check of a run, the store refuses commits as old as those of
    // other runs.
    let options = ConnectOptions { schema: format!("conforms_{run}"), ..connect_options(&url) };
    conformance::run(open_with(&options).await.expect("the store opens"), run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_horizon_conforms() {
    let ((url, _server), run) = (any_server(), random());
    let options = ConnectOptions { schema: format!("horizon_{run}"), ..connect_options(&url) };
    conformance::run_horizon(open_with(&options).await.expect("the store opens"), run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ready_lists_conform() {
    let ((url, _server), run) = (any_server(), random());
    let options = ConnectOptions { schema: format!("ready_{run}"), ..connect_options(&url) };
    let store = open_with(&options).await.expect("the store opens");
    // The first pick of a store only adds the trigger.
    assert!(store.pick(&Pick::default()).await.expect("picking").is_behind);
    conformance::run_ready_lists(store, run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_collector_conforms() {
    let ((url, _server), run) = (any_server(), random());
    let options = ConnectOptions { schema: format!("collects_{run}"), ..connect_options(&url) };
    conformance::run_collector(open_with(&options).await.expect("the store opens"), run).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn several_sidecars_conform() {
    let (url, _server) = any_server();
    // All of them find no tables, and create them at the same time.
    let (one, two, three) = tokio::join!(open_at(&url), open_at(&url), open_at(&url));
    conformance::run_together(vec![one, two, three], random()).await;
}

/// The statement that a store sends for a commit, or for ABORTED if `batch` is `None`.
fn decide(id: &TransactionId, batch: Option<&CommitBatch>) -> String {
    let bytes = |bytes: &[u8]| {
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("'\\x{hex}'::bytea")
    };
    let Some(batch) = batch else {
        let record = bytes(&codec::encode_outcome(id, &Outcome::Aborted));
        return format!("SELECT aft.decide('{id}', NULL, {record}, {})", ["NULL"; 13].join(", "));
    };
    let (commit, version) = (&batch.commit, &batch.commit.version);
    let record = bytes(&codec::encode_commit(commit));
    let keys: Vec<_> = commit.keys.iter().map(|w| bytes(w.key.as_str().as_bytes())).collect();
    let values: Vec<_> = batch.values.iter().map(|value| bytes(value)).collect();
    format!(
        "SELECT aft.decide('{id}', NULL, {record}, {}, '', 0, '{}', ARRAY[{}], ARRAY[{}], {})",
        version.timestamp.0,
        version.writer,
        keys.join(","),
        values.join(","),
        ["NULL"; 7].join(", "),
    )
}

async fn until(is_so: impl AsyncFn() -> bool) {
    while !is_so().await {
        pause::wait().await;
    }
}

/// Waits until a statement of the store waits for a lock.
async fn until_blocked(server: &PostgresServer) {
    let waiting = "SELECT count(*) > 0 FROM pg_stat_activity WHERE application_name = 'aft' AND wait_event_type = 'Lock'";
    until(async || server.sql(waiting) == "t").await;
}

/// Two sessions decide the same id at the same time. The second one waits for the first one.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_waits_for_another_one_finds_how_it_ended() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    for (name, end) in [("undone", "ROLLBACK"), ("done", "COMMIT")] {
        let batch = small(name, 1);
        let id = id_of(&batch);
        let mut other = server.session();
        other.run("BEGIN");
        other.run(&decide(&id, None));
        let committing = tokio::spawn({
            let (store, batch) = (store.clone(), batch.clone());
            async move { store.commit(batch).await }
        });
        until_blocked(&server).await;
        assert_eq!(store.outcome(&id).await, Ok(None));
        other.run(end);
        let expected = if end == "COMMIT" { Outcome::Aborted } else { committed(&batch) };
        assert_eq!(committing.await.unwrap(), Ok(expected.clone()), "{end}");
        assert_eq!(store.outcome(&id).await, Ok(Some(expected)));
    }
}

/// A commit that is under way may write a key that a guarded commit relies on. The first guarded commit of a store waits for
/// all others, and the next one for those that write the key.
#[tokio::test(flavor = "multi_thread")]
async fn a_guarded_commit_waits_for_a_commit_that_may_be_in_the_way() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    let mut read = None;
    for (name, timestamp) in [("first", 100), ("next", 200)] {
        let value = [("key", Bytes::from_static(b"value"))];
        let under_way = batch(&format!("{name}-under-way"), timestamp, value);
        let key = under_way.commit.keys[0].key.clone();
        let guards = Guards { keys: vec![(key, read)], ..Guards::default() };
        let guarded = CommitBatch {
            guards: Some(Box::new(guards)),
            ..small(&format!("{name}-guarded"), timestamp + 50)
        };
        let mut other = server.session();
        other.run("BEGIN");
        other.run(&decide(&id_of(&under_way), Some(&under_way)));
        let committing = tokio::spawn({
            let store = store.clone();
            async move { store.commit(guarded).await }
        });
        until_blocked(&server).await;
        other.run("COMMIT");
        let conflict = StorageError::Conflict(vec![under_way.commit.clone()]);
        assert_eq!(committing.await.unwrap(), Err(conflict), "{name}");
        read = Some(under_way.commit.version.clone());
    }
}

/// A transaction gets its number early. If it ends after others with greater numbers, readers of the log have passed its
/// number.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_misses_no_commit_that_becomes_visible_late() {
    let server = PostgresServer::start(&[]);
    let (writer, reader) = (open_at(&server.url()).await, open_at(&server.url()).await);
    let mut follower = Follower::new(reader);
    // This transaction of another program stays open, and must not hold back the log.
    let mut other = server.session();
    other.run("BEGIN; CREATE TABLE unrelated ()");
    let mut slow = server.session();
    let late = small("late", 1);
    slow.run("BEGIN");
    slow.run(&decide(&id_of(&late), Some(&late)));
    writer.commit(small("early", 2)).await.unwrap();
    assert_eq!(follower.news().await, ["early"]);
    assert_eq!(follower.news().await, [""; 0]);
    slow.run("COMMIT");
    assert_eq!(follower.news().await, ["late"]);
    for name in ["next", "last"] {
        writer.commit(small(name, 3)).await.unwrap();
        assert_eq!(follower.news().await, [name]);
    }
    other.run("COMMIT");
    assert_eq!(follower.news().await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_collector_misses_no_commit_that_becomes_visible_late() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    let mut slow = server.session();
    let late = small("late", 1);
    slow.run("BEGIN");
    slow.run(&decide(&id_of(&late), Some(&late)));
    store.commit(small("early", 2)).await.unwrap();
    let first = store.log_page(&LogPosition::default()).await.unwrap();
    slow.run("COMMIT");
    let second = store.log_page(&first.next).await.unwrap();
    assert_eq!(second.commits, [late.commit]);
    assert_eq!(store.log_page(&second.next).await.unwrap().commits, []);
}

/// Commits from several tasks during `trouble`, and checks that each commit is there once in the end.
async fn commits_survive(store: Arc<PostgresStore>, trouble: impl Future<Output = ()>) {
    let mut tasks = JoinSet::new();
    for task in 0..4 {
        let store = store.clone();
        tasks.spawn(async move {
            let batches: Vec<_> = (1..=40).map(|n| small(&format!("t{task}-{n}"), n)).collect();
            for batch in &batches {
                assert_eq!(commit_at_last(&store, batch).await, committed(batch));
            }
            batches
        });
    }
    let (batches, ()) = tokio::join!(tasks.join_all(), trouble);
    assert_committed(&store, &batches.concat()).await;
}

/// Repeats a request until it is answered. The server may be busy.
async fn answered<T>(ask: impl AsyncFn() -> Result<T, StorageError>) -> T {
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(StorageError::Unconfirmed(_) | StorageError::Refused(_)) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// Checks that all commits are complete, and that each is in the log once.
async fn assert_committed(store: &Arc<PostgresStore>, batches: &[CommitBatch]) {
    let mut logged = Vec::new();
    let mut position = LogPosition::default();
    loop {
        let page = answered(async || store.commits_since(&position, LogScope::All).await).await;
        logged.extend(page.commits.iter().map(|commit| commit.version.clone()));
        position = page.next;
        if page.end {
            break;
        }
    }
    logged.sort();
    let mut expected: Vec<_> = batches.iter().map(|batch| batch.commit.version.clone()).collect();
    expected.sort();
    assert!(logged == expected, "{} of {} commits are in the log", logged.len(), expected.len());
    for batch in batches {
        let outcome = answered(async || store.outcome(&id_of(batch)).await).await;
        assert_eq!(outcome, Some(committed(batch)));
        let values: Vec<_> = batch.values.iter().cloned().map(Some).collect();
        let found = answered(async || store.versions(&versions_of(batch)).await).await;
        assert!(found == values, "{:?}", batch.commit.version);
    }
}

/// The number of commits that the server has.
fn commits_at(server: &PostgresServer) -> u64 {
    server.sql("SELECT count(*) FROM aft.outcomes").parse().unwrap()
}

/// A store with a short timeout, behind a proxy.
async fn behind_a_proxy(server: &PostgresServer) -> (Arc<PostgresStore>, Proxy) {
    let proxy = Proxy::start(([127, 0, 0, 1], server.port).into()).await;
    let url = format!("postgres://postgres@{}/postgres", proxy.address);
    let options = ConnectOptions { timeout: Duration::from_millis(500), ..connect_options(&url) };
    (open_with(&options).await.expect("the store opens"), proxy)
}

/// The server's own default would lose the last commits.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_when_the_server_is_killed() {
    let mut server = PostgresServer::start(&["synchronous_commit=off", "wal_writer_delay=10s"]);
    let store = open_at(&server.url()).await;
    let counter = store.clone();
    let trouble = async {
        for enough in [20, 60] {
            until(async || counter.usage().await.is_ok_and(|usage| usage.log_entries >= enough))
                .await;
            server.kill();
            assert!(server.run(), "it starts again");
        }
    };
    commits_survive(store.clone(), trouble).await;
    let last = small("last", 1);
    store.commit(last.clone()).await.unwrap();
    server.kill();
    assert!(server.run(), "it starts again");
    until(async || store.outcome(&id_of(&last)).await == Ok(Some(committed(&last)))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_connections_change_nothing() {
    let server = PostgresServer::start(&[]);
    let (store, proxy) = behind_a_proxy(&server).await;
    let trouble = async {
        for enough in [10, 40, 80] {
            until(async || commits_at(&server) >= enough).await;
            proxy.set(Mode::Cut);
            tokio::time::sleep(Duration::from_millis(50)).await;
            proxy.set(Mode::Pass);
        }
    };
    commits_survive(store.clone(), trouble).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_answer_was_lost_is_unconfirmed_and_can_be_repeated() {
    let server = PostgresServer::start(&[]);
    let (store, proxy) = behind_a_proxy(&server).await;
    let batch = small("lost", 7);
    proxy.set(Mode::LoseAnswers);
    let answer = store.commit(batch.clone()).await;
    assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{answer:?}");
    assert_eq!(commits_at(&server), 1, "the commit was executed");
    proxy.set(Mode::Cut);
    proxy.set(Mode::Pass);
    assert_eq!(commit_at_last(&store, &batch).await, committed(&batch));
    assert_committed(&store, &[batch]).await;
}

/// A node with a frozen clock takes the id for a young one.
#[tokio::test(flavor = "multi_thread")]
async fn an_id_whose_outcome_may_be_forgotten_is_not_aborted() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    let late_before = 1_700_000_000_000_000_000_u64;
    let id = |seed, made| IdSource::new(seed).first_attempt(made).transaction_id();
    let (known, old) = (id(1, late_before - 1_000_000), id(2, late_before - 1_000_000));
    assert_eq!(store.settle_aborted(&known).await, Ok(Outcome::Aborted));
    server.sql(&format!("UPDATE aft.store SET late_before = {late_before}"));
    let answer = store.settle_aborted(&old).await;
    assert!(matches!(answer, Err(StorageError::Forgotten(_))), "{answer:?}");
    assert_eq!(store.outcome(&old).await, Ok(None));
    for id in [known, id(3, late_before)] {
        assert_eq!(store.settle_aborted(&id).await, Ok(Outcome::Aborted));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_was_not_sent_is_refused() {
    let mut server = PostgresServer::start(&[]);
    let options =
        ConnectOptions { timeout: Duration::from_millis(300), ..connect_options(&server.url()) };
    let store = open_with(&options).await.unwrap();
    server.kill();
    until(async || {
        // The connection may not have noticed the end of the server yet.
        matches!(store.commit(small("never", 1)).await, Err(StorageError::Refused(_)))
    })
    .await;
}

/// A trigger gives each kind of error to a commit, while it runs and at its end.
#[tokio::test(flavor = "multi_thread")]
async fn each_error_of_the_server_has_its_meaning() {
    let server = PostgresServer::start(&[]);
    let options =
        ConnectOptions { timeout: Duration::from_millis(500), ..connect_options(&server.url()) };
    let store = open_with(&options).await.unwrap();
    let make = "
        CREATE TABLE code (code text);
        INSERT INTO code VALUES ('');
        CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$
            DECLARE found_code text := (SELECT code FROM code);
            BEGIN
                IF found_code <> '' THEN RAISE EXCEPTION 'on purpose' USING ERRCODE = found_code; END IF;
                RETURN NEW;
            END $$;";
    server.sql(make);
    for trigger in [
        "CREATE TRIGGER fails AFTER INSERT ON aft.versions FOR EACH ROW EXECUTE FUNCTION fail()",
        "CREATE CONSTRAINT TRIGGER fails AFTER INSERT ON aft.versions DEFERRABLE INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION fail()",
    ] {
        server.sql("DROP TRIGGER IF EXISTS fails ON aft.versions");
        server.sql(trigger);
        for (code, expected) in [
            ("40001", StorageError::Refused(String::new())),
            ("53100", StorageError::Refused(String::new())),
            ("25006", StorageError::Refused(String::new())),
            ("23514", StorageError::Refused(String::new())),
            ("42501", StorageError::Refused(String::new())),
            ("54000", StorageError::Unsuitable(String::new())),
            ("LATE1", StorageError::Forgotten(String::new())),
            ("XX000", StorageError::Unconfirmed(String::new())),
            ("08006", StorageError::Unconfirmed(String::new())),
        ] {
            let batch = small(&format!("with-{code}-{}", trigger.len()), 1);
            server.sql(&format!("UPDATE code SET code = '{code}'"));
            let error = store.commit(batch.clone()).await.expect_err(code);
            let kind = std::mem::discriminant(&error);
            assert_eq!(kind, std::mem::discriminant(&expected), "{code}: {error:?}");
            assert_eq!(
                answered(async || store.outcome(&id_of(&batch)).await).await,
                None,
                "{code}"
            );
            server.sql("UPDATE code SET code = ''");
            assert_eq!(commit_at_last(&store, &batch).await, committed(&batch), "{code}");
        }
    }
}

/// The server waits for a standby that does not exist.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_without_its_standby_is_not_acknowledged() {
    let server = PostgresServer::start(&[]);
    let options =
        ConnectOptions { timeout: Duration::from_millis(500), ..connect_options(&server.url()) };
    let store = open_with(&options).await.unwrap();
    let mut batches = vec![small("before", 1)];
    store.commit(batches[0].clone()).await.unwrap();
    server.sql("ALTER SYSTEM SET synchronous_standby_names = 'missing'");
    server.sql("SELECT pg_reload_conf()");
    let waits = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name = 'aft' LIMIT 1";
    // The server uses its new configuration some time after the reload. Until then it holds no commit.
    let (batch, committing) = loop {
        let batch = small(&format!("commit-{}", batches.len()), 2);
        let committing = tokio::spawn({
            let (store, batch) = (store.clone(), batch.clone());
            async move { store.commit(batch).await }
        });
        until(async || committing.is_finished() || !server.sql(waits).is_empty()).await;
        if !server.sql(waits).is_empty() {
            break (batch, committing);
        }
        committing.await.unwrap().expect("nothing holds this commit");
        batches.push(batch);
    };
    let found = answered(async || store.versions(&versions_of(&batches[0])).await).await;
    assert_eq!(found, [Some(batches[0].values[0].clone())], "reads go on");
    // The operator gives up the wait. Then the server commits without the standby.
    let pid = server.sql(waits);
    server.sql(&format!("SELECT pg_cancel_backend({pid})"));
    for answer in [committing.await.unwrap(), store.commit(batch.clone()).await] {
        assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{answer:?}");
    }
    assert_eq!(commits_at(&server), batches.len() as u64 + 1, "the server has committed");
    server.sql("ALTER SYSTEM RESET synchronous_standby_names");
    server.sql("SELECT pg_reload_conf()");
    assert_eq!(commit_at_last(&store, &batch).await, committed(&batch));
    batches.push(batch);
    assert_committed(&store, &batches).await;
}

/// A node that reads the log from its beginning has no position that would tell the former server.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_during_the_reload_is_noticed() {
    let mut server = PostgresServer::start(&[]);
    let (store, start) = (open_at(&server.url()).await, LogPosition::default());
    for failovers in 0..2 {
        if failovers > 0 {
            server.kill();
            assert!(server.run());
        }
        until(async || store.commits_since(&start, LogScope::All).await.is_ok()).await;
        assert_eq!(store.failovers(), failovers);
    }
}

/// The promoted standby lacks the last commits, and gives their numbers to others.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_that_loses_commits_is_followed() {
    let mut primary = PostgresServer::start(&[]);
    let standby = primary.start_standby(&[]);
    let url = format!(
        "postgres://postgres@127.0.0.1:{},127.0.0.1:{}/postgres",
        standby.port, primary.port
    );
    let (store, reader) = (open_at(&url).await, open_at(&url).await);
    let mut follower = Follower::new(reader.clone());
    let old = batch("old", 1, [("key", Bytes::from_static(b"old"))]);
    store.commit(old.clone()).await.unwrap();
    until(async || standby.try_sql("SELECT count(*) FROM aft.outcomes").0 == "1").await;
    standby.sql("ALTER SYSTEM SET primary_conninfo = ''");
    standby.sql("SELECT pg_reload_conf()");
    until(async || standby.sql("SELECT count(*) FROM pg_stat_wal_receiver") == "0").await;
    let newer = batch("newer", 2, [("key", Bytes::from_static(b"newer"))]);
    for lost in [&newer, &small("lost-1", 3), &small("lost-2", 3)] {
        store.commit(lost.clone()).await.unwrap();
    }
    assert_eq!(follower.news().await, ["old", "newer", "lost-1", "lost-2"]);

    primary.kill();
    standby.sql("SELECT pg_promote()");
    until(async || reader.outcome(&id_of(&newer)).await == Ok(None)).await;
    let after = small("after", 4);
    assert_eq!(commit_at_last(&store, &after).await, committed(&after));
    assert_eq!(follower.news().await, ["old", "after"], "the log is read from the beginning");
    assert_eq!(reader.failovers(), 1);
    // A node still believes that the lost version supersedes the old one.
    let keys = vec![old.commit.keys[0].key.clone()];
    let superseded = Superseded { commit: old.commit.clone(), keys, deletes_record: true };
    store.collect(&Garbage { superseded: vec![superseded], newest: Vec::new() }).await.unwrap();
    assert_committed(&store, &[old, after]).await;
}

/// The server recovers without a restart, and gives the numbers again that were not on its disk.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_misses_no_commit_after_the_crash_of_a_backend() {
    let server = PostgresServer::start(&["wal_writer_delay=10s"]);
    let (writer, reader) = (open_at(&server.url()).await, open_at(&server.url()).await);
    let mut follower = Follower::new(reader.clone());
    let number = |query| server.sql(query).parse::<u64>().unwrap();
    // The server may write its log just before the crash, and then gives no number again.
    for round in 1.. {
        let mut other = server.session();
        other.run(&"SELECT pg_current_xact_id();".repeat(20));
        assert_eq!(follower.news().await, [""; 0]);
        let passed = number("SELECT pg_snapshot_xmax(pg_current_snapshot())");
        server.crash_a_backend();
        let name = format!("after-crash-{round}");
        commit_at_last(&writer, &small(&name, round)).await;
        assert_eq!(follower.news().await, [name]);
        if number("SELECT max(entry) FROM aft.outcomes") < passed {
            break;
        }
    }
}

/// The tables were copied to a server whose transactions have smaller numbers.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_on_another_server_goes_on() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    let batches: Vec<_> = (1..=100).map(|n| small(&format!("copied-{n}"), n)).collect();
    for batch in &batches {
        store.commit(batch.clone()).await.unwrap();
    }
    let other = PostgresServer::start(&[]);
    // As if the first server had run for long.
    server.sql("UPDATE aft.outcomes SET entry = entry + 1000000");
    server.copy_to(&other, "aft");
    let store = open_at(&other.url()).await;
    let mut follower = Follower::new(open_at(&other.url()).await);
    assert_eq!(follower.news().await.len(), 100);
    let new = small("new", 1);
    store.commit(new.clone()).await.unwrap();
    assert_eq!(follower.news().await, ["new"]);
    assert_committed(&store, &[batches, vec![new]].concat()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_keeps_the_store_closed_is_named() {
    let server = PostgresServer::start(&[]);
    let options = ConnectOptions { create: false, ..connect_options(&server.url()) };
    let missing = open_with(&options).await.unwrap_err();
    assert!(matches!(missing, OpenError::Missing { .. }), "{missing}");
    open_at(&server.url()).await;
    server.sql("UPDATE aft.store SET format = 3");
    let newer = open_with(&options).await.unwrap_err().to_string();
    assert!(newer.contains("written by a newer aft (format 3, this aft reads 2)"), "{newer}");
    let address = Address::parse("postgres://postgres@127.0.0.1:1/postgres").unwrap();
    let away = open_with(&ConnectOptions { address, ..options.clone() }).await.unwrap_err();
    assert!(away.may_pass(), "{away}");
    let address = Address::parse(&server.url().replace("/postgres", "/none")).unwrap();
    let refused = open_with(&ConnectOptions { address, ..options }).await.unwrap_err();
    assert!(
        matches!(&refused, OpenError::Refused { why, .. } if why.contains("none")),
        "{refused}"
    );
}

const DOCS: &str = include_str!("../../../docs/stores/postgres.md");

/// The privileges in the docs are enough, and each of them is needed.
#[tokio::test(flavor = "multi_thread")]
async fn the_privileges_in_the_docs_are_those_that_are_needed() {
    let server = PostgresServer::start(&[]);
    open_at(&server.url()).await;
    let begin =
        DOCS.find("CREATE ROLE aft").expect("the privileges are in docs/stores/postgres.md");
    let statements = DOCS[begin..].split("```").next().unwrap();
    server.sql(statements);
    let url = server.url().replace("postgres@", "aft@");
    let options = ConnectOptions { create: false, ..connect_options(&url) };
    conformance::run(open_with(&options).await.unwrap(), random()).await;
    for grant in statements.lines().filter_map(|line| line.strip_prefix("GRANT ")) {
        let (privileges, on) = grant.trim_end_matches(';').split_once(" ON ").unwrap();
        let (on, _) = on.split_once(" TO ").unwrap();
        for privilege in privileges.split(", ") {
            server.sql(&format!("REVOKE {privilege} ON {on} FROM aft"));
            let error = open_with(&options).await.expect_err(grant);
            let OpenError::Privileges { missing, .. } = &error else { panic!("{error}") };
            assert_eq!(*missing, [format!("{privilege} ON {on}")]);
            server.sql(&format!("GRANT {privilege} ON {on} TO aft"));
        }
    }
    open_with(&options).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_beyond_the_limit_is_refused_for_good() {
    let server = PostgresServer::start(&[]);
    let store = open_at(&server.url()).await;
    let value = Bytes::from(vec![b'v'; 90 << 20]);
    let keys = |count| (0..count).map(|n| (format!("key-{n}"), value.clone()));
    let refused = store.commit(batch("too-large", 1, keys(3))).await;
    assert!(matches!(refused, Err(StorageError::Unsuitable(_))), "{refused:?}");
    let largest = batch("largest", 2, keys(2));
    assert_eq!(commit_at_last(&store, &largest).await, committed(&largest));
    let found = store.versions(&versions_of(&largest)).await.unwrap();
    assert!(found == [Some(value.clone()), Some(value)]);
}
