//! The PostgreSQL backend reports nothing that a failover to the synchronous standby can lose.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use super::{DOCS, answered, connect_options, open_at, until};
use crate::common::commits::{
    Follower, batch, commit_at_last, committed, id_of, small, versions_of,
};
use crate::common::postgres::PostgresServer;
use aft_core::{Commit, Outcome, TransactionId};
use aft_storage::runtime::TokioRuntime;
use aft_storage::{CommitBatch, Guards, LogPosition, LogScope, Storage, StorageError};
use aft_store_postgres::call::{Call, Failure, Reply, Server};
use aft_store_postgres::client::open;
use aft_store_postgres::model::Tables;
use aft_store_postgres::{PostgresOptions, PostgresStore};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
/// Time after which a store stops waiting for the standby.
const TIMEOUT: Duration = Duration::from_millis(500);

fn store_on(server: Arc<dyn Server>, instance: u64) -> Arc<PostgresStore> {
    let options = PostgresOptions { timeout: TIMEOUT, instance };
    Arc::new(PostgresStore::new(server, Arc::new(TokioRuntime), &options))
}

async fn impatient_store(url: &str, instance: u64) -> Arc<PostgresStore> {
    store_on(Arc::new(open(&connect_options(url)).await.expect("the store opens")), instance)
}

#[track_caller]
fn assert_unconfirmed<T: std::fmt::Debug>(what: &str, answer: Result<T, StorageError>) {
    let is_open = matches!(answer, Err(StorageError::Unconfirmed(_) | StorageError::Refused(_)));
    assert!(is_open, "{what}: {answer:?}");
}

async fn latest(
    store: &PostgresStore,
    batch: &CommitBatch,
) -> Result<Option<Arc<Commit>>, StorageError> {
    Ok(store.latest_versions(&[batch.commit.keys[0].key.clone()]).await?.remove(0))
}

/// Reads the log to its end, and repeats the read until it is answered.
async fn follow(store: &PostgresStore, position: &mut LogPosition) -> Vec<Arc<Commit>> {
    let page = answered(async || store.commits_since(position, LogScope::Others).await).await;
    assert!(page.end);
    *position = page.next;
    page.commits
}

/// A primary with the store's tables, and its only synchronous standby.
struct Pair {
    primary: PostgresServer,
    standby: PostgresServer,
}

impl Pair {
    async fn start() -> Self {
        let primary = PostgresServer::start(&["synchronous_standby_names=*", "wal_keep_size=64MB"]);
        let standby = primary.start_standby(&[]);
        open_at(&primary.url()).await;
        Self { primary, standby }
    }

    async fn stop_standby(&mut self) {
        self.standby.kill();
        until(async || self.primary.sql("SELECT count(*) FROM pg_stat_replication") == "0").await;
    }

    /// Cancels each wait for the standby, as an operator does, until the primary shows the outcome of `id`. Returns the
    /// answer of the task that decides the id.
    async fn cancel_waits<T>(&self, id: &TransactionId, deciding: JoinHandle<T>) -> T {
        let visible = format!("SELECT count(*) FROM aft.outcomes WHERE id = '{id}'");
        until(async || {
            self.primary.sql(&format!("SELECT pg_cancel_backend(pid) {WAITING}"));
            deciding.is_finished() && self.primary.sql(&visible) == "1"
        })
        .await;
        deciding.await.expect("the task ends")
    }
}

/// Repeats a request in a task while it is refused, as it is when a busy machine does not send it in time.
fn sending<F>(ask: impl Fn() -> F + Send + 'static) -> JoinHandle<Result<Outcome, StorageError>>
where
    F: Future<Output = Result<Outcome, StorageError>> + Send,
{
    tokio::spawn(async move {
        loop {
            match ask().await {
                Err(StorageError::Refused(_)) => {}
                answer => return answer,
            }
        }
    })
}

fn committing(
    store: &Arc<PostgresStore>,
    batch: &CommitBatch,
) -> JoinHandle<Result<Outcome, StorageError>> {
    let (store, batch) = (store.clone(), batch.clone());
    sending(move || {
        let (store, batch) = (store.clone(), batch.clone());
        async move { store.commit(batch).await }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn no_setting_acknowledges_a_commit_without_the_standby() {
    let mut pair = Pair::start().await;
    let settings = [
        "client_min_messages = error",
        "synchronous_commit = local",
        "synchronous_commit = off",
        "synchronous_commit = remote_apply",
    ];
    let mut stores = Vec::new();
    for (number, setting) in settings.into_iter().enumerate() {
        let role = format!("role_{number}");
        pair.primary
            .sql(&format!("CREATE ROLE {role} SUPERUSER LOGIN; ALTER ROLE {role} SET {setting}"));
        let url = pair.primary.url().replace("postgres@", &format!("{role}@"));
        stores.push((setting, impatient_store(&url, 1).await));
    }
    let url = format!("{}?options=-c%20client_min_messages%3Derror", pair.primary.url());
    stores.push(("an option in the URL", impatient_store(&url, 1).await));
    pair.stop_standby().await;
    for (number, (setting, store)) in stores.into_iter().enumerate() {
        let batch = small(&format!("commit-{number}"), 1);
        let id = id_of(&batch);
        assert_unconfirmed(setting, pair.cancel_waits(&id, committing(&store, &batch)).await);
        assert_unconfirmed(setting, pair.cancel_waits(&id, committing(&store, &batch)).await);
        let reading = tokio::spawn(async move { store.outcome(&id_of(&batch)).await });
        assert_unconfirmed(setting, pair.cancel_waits(&id, reading).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_only_the_primary_has_is_reported_when_the_standby_is_back() {
    let mut pair = Pair::start().await;
    let url = pair.primary.url();
    let (writer, reader) = (impatient_store(&url, 1).await, impatient_store(&url, 2).await);
    let (old, new) = (small("old", 1), small("new", 2));
    let mut position = LogPosition::default();
    follow(&reader, &mut position).await;
    let guards = |batch: &CommitBatch| {
        let keys = vec![(batch.commit.keys[0].key.clone(), None)];
        Some(Box::new(Guards { keys, ..Guards::default() }))
    };
    commit_at_last(&writer, &CommitBatch { guards: guards(&old), ..old.clone() }).await;
    assert_eq!(follow(&reader, &mut position).await, std::slice::from_ref(&old.commit));
    pair.stop_standby().await;

    assert_unconfirmed("commit", pair.cancel_waits(&id_of(&new), committing(&writer, &new)).await);
    let aborted = TransactionId::parse("aborted").unwrap();
    let id = aborted.clone();
    let settling = sending(move || {
        let (writer, id) = (writer.clone(), id.clone());
        async move { writer.settle_aborted(&id).await }
    });
    assert_unconfirmed("settlement", pair.cancel_waits(&aborted, settling).await);

    assert_unconfirmed("COMMITTED", reader.outcome(&id_of(&new)).await);
    assert_unconfirmed("ABORTED", reader.outcome(&aborted).await);
    assert_unconfirmed("log", reader.commits_since(&position, LogScope::Others).await);
    assert_unconfirmed("latest version", latest(&reader, &new).await);
    let rival = CommitBatch { guards: guards(&new), ..small("rival", 3) };
    assert_unconfirmed("conflict", reader.commit(rival).await);
    let waiting: u32 = pair.primary.sql(&format!("SELECT count(*) {WAITING}")).parse().unwrap();
    // The writer may have repeated its settlement behind the last cancellation.
    assert!(waiting <= 3 + 1, "{waiting} sessions wait for the standby");

    // What the standby has confirmed stays readable.
    assert_eq!(answered(async || reader.outcome(&id_of(&old)).await).await, Some(committed(&old)));
    assert_eq!(answered(async || latest(&reader, &old).await).await, Some(old.commit.clone()));
    let unused = TransactionId::parse("unused").unwrap();
    assert_eq!(answered(async || reader.outcome(&unused).await).await, None);

    assert!(pair.standby.run(), "the standby starts again");
    assert_eq!(answered(async || reader.outcome(&id_of(&new)).await).await, Some(committed(&new)));
    assert_eq!(answered(async || reader.outcome(&aborted).await).await, Some(Outcome::Aborted));
    assert_eq!(follow(&reader, &mut position).await, [new.commit]);
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_without_a_log_read_while_the_standby_is_away() {
    let mut pair = Pair::start().await;
    let url = pair.primary.url();
    let (first, second) = (small("first", 1), small("second", 2));
    let (writer, early) = (open_at(&url).await, open_at(&url).await);
    commit_at_last(&writer, &first).await;
    commit_at_last(&writer, &second).await;
    early.check_in().await.unwrap();
    assert_eq!(latest(&early, &first).await, Ok(Some(first.commit.clone())));
    pair.stop_standby().await;

    // One confirmation has covered all commits.
    assert_eq!(latest(&early, &second).await, Ok(Some(second.commit.clone())));
    for instance in 1..=6 {
        let late = impatient_store(&url, instance).await;
        answered(async || late.check_in().await).await;
        assert_eq!(
            answered(async || latest(&late, &first).await).await,
            Some(first.commit.clone())
        );
    }
    let waiting: u32 = pair.primary.sql(&format!("SELECT count(*) {WAITING}")).parse().unwrap();
    assert!(waiting <= 3, "{waiting} sessions wait for the standby");
}

/// Recovery makes a commit visible whose wait for the standby has never ended.
#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_commit_waits_for_the_standby() {
    let mut pair = Pair::start().await;
    let url = pair.primary.url();
    let (writer, reader) = (impatient_store(&url, 1).await, impatient_store(&url, 2).await);
    let mut position = LogPosition::default();
    follow(&reader, &mut position).await;
    pair.stop_standby().await;
    let batch = small("recovered", 1);
    let commit = committing(&writer, &batch);
    until(async || pair.primary.sql(&format!("SELECT count(*) {WAITING}")) != "0").await;
    pair.primary.crash_a_backend();
    assert_unconfirmed("commit", commit.await.unwrap());
    for restarts in [false, true] {
        if restarts {
            pair.primary.kill();
            assert!(pair.primary.run(), "the primary starts again");
        }
        let values = answered(async || reader.versions(&versions_of(&batch)).await).await;
        assert_eq!(values, [Some(batch.values[0].clone())], "the primary has the commit");
        assert_unconfirmed("outcome", reader.outcome(&id_of(&batch)).await);
        assert_unconfirmed("log", reader.commits_since(&position, LogScope::Others).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_starts_without_the_standby_reads_values_and_reports_no_outcome() {
    let mut pair = Pair::start().await;
    let stored = small("stored", 1);
    commit_at_last(&open_at(&pair.primary.url()).await, &stored).await;
    pair.stop_standby().await;
    let store = impatient_store(&pair.primary.url(), 1).await;
    for _ in 0..2 {
        let commits = follow(&store, &mut LogPosition::default()).await;
        assert_eq!(commits, std::slice::from_ref(&stored.commit));
    }
    assert_eq!(answered(async || latest(&store, &stored).await).await, Some(stored.commit.clone()));
    assert_unconfirmed("outcome", store.outcome(&id_of(&stored)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restricted_role_reads_outcomes_from_a_server_that_takes_no_writes() {
    let pair = Pair::start().await;
    let stored = small("stored", 1);
    commit_at_last(&open_at(&pair.primary.url()).await, &stored).await;
    let privileges = DOCS[DOCS.find("CREATE ROLE aft").unwrap()..].split("```").next().unwrap();
    pair.primary.sql(privileges);
    let store = open_at(&pair.primary.url().replace("postgres@", "aft@")).await;
    pair.primary.sql("ALTER ROLE aft SET default_transaction_read_only = on");
    pair.primary
        .sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'aft'");
    until(async || store.maintain().await.is_ok() && store.commit_refusal().is_some()).await;
    assert_eq!(store.outcome(&id_of(&stored)).await, Ok(Some(committed(&stored))));
}

/// The model of the tables as a server that counts confirmations.
#[derive(Debug)]
struct Modeled {
    tables: Mutex<Tables>,
    confirmations: AtomicUsize,
    /// Whether an empty standby takes over just before the next confirmation.
    fails_over: AtomicBool,
}

impl Modeled {
    fn new(has_standby: bool) -> Arc<Self> {
        let mut tables = Tables::new(0);
        if has_standby {
            tables.require_standby();
        }
        let (confirmations, fails_over) = Default::default();
        Arc::new(Self { tables: Mutex::new(tables), confirmations, fails_over })
    }

    fn confirmations(&self) -> usize {
        self.confirmations.load(Ordering::Relaxed)
    }
}

#[async_trait]
impl Server for Modeled {
    async fn run(&self, call: Call, _: Duration) -> Result<Reply, Failure> {
        if matches!(call, Call::Confirm) {
            self.confirmations.fetch_add(1, Ordering::Relaxed);
            // Other reads arrive while the standby is asked.
            tokio::task::yield_now().await;
            if self.fails_over.swap(false, Ordering::Relaxed) {
                let mut promoted = Tables::new(0);
                promoted.promote();
                *self.tables.lock() = promoted;
            }
        }
        self.tables.lock().run(&call, 1, 0)
    }
}

#[tokio::test]
async fn a_server_without_standbys_is_asked_for_no_confirmation() {
    let server = Modeled::new(false);
    let (writer, reader) = (store_on(server.clone(), 1), store_on(server.clone(), 2));
    let stored = small("stored", 1);
    writer.commit(stored.clone()).await.unwrap();
    assert_eq!(reader.outcome(&id_of(&stored)).await, Ok(Some(committed(&stored))));
    assert_eq!(latest(&reader, &stored).await, Ok(Some(stored.commit.clone())));
    assert_eq!(Follower::new(reader).news().await, ["stored"]);
    tokio::task::yield_now().await;
    assert_eq!(server.confirmations(), 0);
}

#[tokio::test]
async fn reads_share_confirmations() {
    let server = Modeled::new(true);
    let (writer, reader) = (store_on(server.clone(), 1), store_on(server.clone(), 2));
    let stored = small("stored", 1);
    let id = id_of(&stored);
    writer.commit(stored.clone()).await.unwrap();
    let answers = futures_util::future::join_all((0..20).map(|_| reader.outcome(&id))).await;
    assert_eq!(answers, vec![Ok(Some(committed(&stored))); 20]);
    assert_eq!(server.confirmations(), 2, "one for the first read, one for those behind it");

    // The writer's own commit is on none of its pages.
    assert_eq!(Follower::new(writer.clone()).news().await, [""; 0]);
    until(async || server.confirmations() == 3).await;
    assert_eq!(writer.outcome(&id).await, Ok(Some(committed(&stored))));
    let before = server.confirmations();
    assert_eq!(latest(&writer, &stored).await, Ok(Some(stored.commit.clone())));
    assert_eq!(server.confirmations(), before, "the confirmed snapshot has the commit");
}

#[tokio::test]
async fn a_confirmation_of_another_server_does_not_count() {
    let server = Modeled::new(true);
    let store = store_on(server.clone(), 1);
    let lost = batch("lost", 1, [("key", Bytes::from_static(b"value"))]);
    store.commit(lost.clone()).await.unwrap();
    server.fails_over.store(true, Ordering::Relaxed);
    assert_unconfirmed("outcome", store.outcome(&id_of(&lost)).await);
    assert_eq!(store.outcome(&id_of(&lost)).await, Ok(None));
}
