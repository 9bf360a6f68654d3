//! The engine of stores that write single objects under conditions, such as Amazon S3 and DynamoDB.
//!
//! The service creates an object only if none exists, replaces an object only if it is unchanged since it was read, and
//! lists names. Each later read and listing sees every confirmed write. `service.rs` says exactly what the engine needs,
//! and `names.rs` lists the names of all objects. Any number of sidecars share a store.
//!
//! # A commit
//!
//! The sidecar writes two objects at the same time:
//!
//! - the *outcome* of the transaction id. The service creates the outcome only if the id has none. The outcome holds the
//!   commit record, all small values (`outcome_record.rs`), and the number of the log entry.
//! - a *segment* of the commit log of this process. The segment holds the commit record as an *entry*. Commits that
//!   arrive while other segments are being written share the next segment (`log/writer.rs`).
//!
//! The sidecar acknowledges the commit when both writes are confirmed. A commit therefore takes one round trip.
//! Values that are too large for the outcome are written before it.
//!
//! The first outcome of an id wins, because the service creates an object only once. The outcome of an aborted id says
//! that the id is aborted. If an outcome already exists, the writer reads it. So the writer also notices that its own
//! earlier request, whose answer was lost, has created the outcome.
//!
//! **A log entry counts if the outcome of its transaction id names the entry.** So no reader mistakes an entry for a
//! commit, whichever of the two objects lands first, and however late the other one lands:
//!
//! | landed | meaning |
//! | --- | --- |
//! | the entry only | Nothing is decided, until the outcome lands or another outcome is created (`settle_aborted`, by any sidecar that asks). |
//! | the outcome only | The transaction is committed, but no client was told. A sidecar that reads the outcome waits a moment for the entry. Then it appends the commit to its own log, and names the new entry in the outcome, on the condition that the outcome is unchanged. Only then does the sidecar answer. |
//! | both | The transaction is committed. |
//!
//! The second row makes it safe to write both objects at once. Every commit that a client was told of is in a log,
//! even if its writer died in the middle. If the first entry lands after all, it does not count any more. None of
//! this declares a process dead, or waits for one.
//!
//! One log for all processes would need conditional writes of one name, one after the other. The outcomes themselves
//! cannot serve as a log: their names come from transaction ids, so a reader that lists names after the last one it
//! has seen would miss outcomes that land later under a smaller name. So each process writes its own log.
//!
//! # Reading the logs
//!
//! A reader lists the segments of all logs, and reads the segments that it has not seen (`log/reader.rs`). The reader
//! compares all names and does not continue after the last one, so it does not miss a segment that lands late. On services
//! that list each log by itself, a reader skips logs that cannot have grown (`log/registry.rs`).
//!
//! An entry is *settled* when its commit has taken effect, or when the entry was removed. The *low-water mark* of a
//! log is the smallest number that is not settled. The writer stores the low-water mark in each segment. A reader
//! need not read the outcomes of settled entries. So only the last segments of a log cost extra reads, once for each
//! reader. A low-water mark applies only to segments that are read after the mark.
//!
//! Entries are deleted with their commits, and segments with their entries. Where names are listed one by one, small
//! neighbours are merged (`log/compaction.rs`). So the cost of reading depends on the live commits and not on all commits
//! that ever were.
//!
//! # What is deleted
//!
//! To delete a version, the sidecar writes the outcome again without the value, on the condition that the outcome is
//! unchanged. With the last version, the outcome is reduced to its remains: the id was committed, and when.
//!
//! Services do not remember deleted names. So a write that is still on its way can create a deleted object again:
//!
//! - An outcome cannot come back, because its remains are kept far longer than a signed request is valid (15
//!   minutes).
//! - A segment that comes back holds superseded commits. Nodes notice this and collect the commits again, and sweeps
//!   delete the segment.
//! - An entry that never counted could come back below the low-water mark, where readers would take it for a commit.
//!   So its segment stays, even without entries, until the write can no longer arrive (`log/segment.rs`).
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod claims;
mod client;
mod collect;
mod commit;
mod deletion_marks;
mod forget;
mod format;
mod horizon;
pub mod inspect;
mod lanes;
mod latest_versions;
mod leftovers;
mod log;
pub mod memory;
mod names;
mod outcome_record;
mod outcomes;
mod probe;
mod resolve;
pub mod service;
#[cfg(test)]
mod start_tests;
mod sweep;
mod sweep_progress;
#[cfg(test)]
mod tests;
mod unlogged;
mod usage;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::client::ObjectClient;
use crate::format::FormatCheck;
pub use crate::format::FormatSource;
use crate::lanes::{Lane, Work};
use crate::latest_versions::LatestVersions;
use crate::leftovers::{ENDED_KEYS_MAX, Leftovers};
use crate::log::compaction::Compactions;
use crate::log::registry::Registry;
use crate::log::repair::DamagedSegments;
use crate::log::writer::LogWriter;
pub use crate::probe::ProbeError;
use crate::service::ObjectService;
use crate::sweep::SweepCursor;
use aft_core::{Commit, Key, NewerFormat, Outcome, Timestamp, TransactionId, Version};
use aft_storage::claims::Claimant;
use aft_storage::horizon::Horizon;
use aft_storage::late::LateCommitFence;
use aft_storage::log_failure::LogReadFailure;
use aft_storage::runtime::{Runtime, to_the_end, while_awaited, within};
use aft_storage::{
    ClockReading, CommitBatch, Garbage, GuardSupport, LogPage, LogPosition, LogScope, PlainValue,
    Profile, Storage, StorageError, StoreIdentity, StoreMetric, Sweep, Swept, Usage,
};

/// Longest time that any process takes to list all logs. All processes that share a store rely on it.
pub const LISTING_MAX: Duration = Duration::from_secs(30);
/// Time for a read without large objects. A get has the same time.
const READ_TIME: Duration = Duration::from_secs(4);
/// Time for a commit, without the time for the transfer of its values.
const COMMIT_TIME: Duration = Duration::from_secs(8);
/// Lowest expected transfer rate, in bytes a second.
const BYTES_A_SECOND: u64 = 2 << 20;
/// Time for the last work on the log when the store is closed.
const CLOSE_TIME: Duration = Duration::from_secs(2);
/// The sidecar is not ready when its log could not be read for this time.
const UNREADABLE_MAX: Duration = Duration::from_secs(10);

/// Values that another program left in the store, and that are older than all versions of this project.
#[async_trait]
pub trait PlainSource: std::fmt::Debug + Send + Sync + 'static {
    /// Returns the plain value of each key, in the order of the keys.
    async fn values(&self, keys: &[Key]) -> Result<Vec<Option<PlainValue>>, StorageError>;
}

/// Reads objects that this project did not write, with the same repetitions and limits as the engine.
#[derive(Debug)]
pub struct ObjectReader(ObjectClient);

impl ObjectReader {
    /// A reader of all objects of a service.
    pub fn new(service: Arc<dyn ObjectService>, runtime: Arc<dyn Runtime>) -> Self {
        Self(ObjectClient::new(service, runtime, 0))
    }

    /// Reads an object. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Returns the reason why the object cannot be read.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, StorageError> {
        Ok(self.0.get(name).await?.map(|object| object.bytes))
    }

    /// Lists a page of names that begin with `prefix`. Returns the position of the next page, too, if there is one.
    ///
    /// # Errors
    /// Returns the reason why the names cannot be listed.
    pub async fn list(
        &self,
        prefix: &str,
        after: Option<String>,
    ) -> Result<(Vec<String>, Option<String>), StorageError> {
        let page = self.0.list(prefix, after, aft_storage::Share::ALL).await?;
        Ok((page.objects.into_iter().map(|object| object.name).collect(), page.next))
    }
}

/// A [`Storage`] on an [`ObjectService`].
#[derive(Debug)]
pub struct ObjectStore {
    engine: Arc<Engine>,
    plain: Option<Arc<dyn PlainSource>>,
    /// What the store checks at a commit. If it checks anything, every commit claims its keys.
    guards: GuardSupport,
    log_read_failure: LogReadFailure,
    format_check: OnceLock<FormatCheck>,
}

/// The state that all calls share.
#[derive(Debug)]
struct Engine {
    runtime: Arc<dyn Runtime>,
    objects: ObjectClient,
    log: LogWriter,
    registry: Registry,
    latest_versions: LatestVersions,
    leftovers: Leftovers,
    damaged_segments: DamagedSegments,
    /// Commits of other processes that were appended to this process's log, and that its node has not read yet.
    appended_again: Mutex<Vec<Arc<Commit>>>,
    compactions: Compactions,
    cursor: tokio::sync::Mutex<SweepCursor>,
    late: LateCommitFence,
    /// The horizon as this process has last read or written it.
    horizon: Mutex<Horizon>,
    claims: Claimant,
}

impl ObjectStore {
    /// Opens a store. `incarnation` is the number of this run of the process: no other process has or had the same number.
    /// `node` is the address of this node. The names of its log show it to people; no code reads it.
    pub fn new(
        service: Arc<dyn ObjectService>,
        runtime: Arc<dyn Runtime>,
        incarnation: u64,
        node: &str,
    ) -> Self {
        let record_max = service.profile().logged_record_max;
        let engine = Engine {
            objects: ObjectClient::new(service, runtime.clone(), incarnation),
            log: LogWriter::new(names::log(incarnation, node), runtime.clone(), record_max),
            registry: Registry::new(incarnation, runtime.clone()),
            claims: Claimant::new(runtime.clone()),
            runtime,
            latest_versions: LatestVersions::default(),
            leftovers: Leftovers::default(),
            damaged_segments: DamagedSegments::default(),
            appended_again: Mutex::default(),
            compactions: Compactions::default(),
            cursor: tokio::sync::Mutex::default(),
            late: LateCommitFence::default(),
            horizon: Mutex::default(),
        };
        let log_read_failure = LogReadFailure::default();
        let guards = GuardSupport::Nothing("this store has no claims on keys");
        let format_check = OnceLock::new();
        Self { engine: Arc::new(engine), plain: None, guards, log_read_failure, format_check }
    }

    /// Sets what the store checks at a commit: [`GuardSupport::Keys`], or why it checks nothing. All processes that have ever
    /// used the store must agree on that. Checks need a service that deletes an object only in a given state.
    pub fn with_guards(self, guards: GuardSupport) -> Self {
        Self { guards, ..self }
    }

    /// Adds plain values that another program left in the store.
    pub fn with_plain_values(self, plain: Option<Arc<dyn PlainSource>>) -> Self {
        Self { plain, ..self }
    }

    /// Sets where the store reads the number of its format while it runs, if no object has the number.
    pub fn with_format_source(self, source: Arc<dyn FormatSource>) -> Self {
        Self { format_check: FormatCheck::Elsewhere(source).into(), ..self }
    }

    /// Refuses a store of a newer format than `format`. `place` describes the store in the error.
    ///
    /// # Errors
    /// [`StorageError::Newer`], or the reason why the number of the format cannot be read.
    pub async fn check_format(&self, format: u64, place: &str) -> Result<(), StorageError> {
        format::check(&self.engine.objects, format, place).await.map(drop)
    }

    /// Does the same as [`check_format`](Self::check_format), and stores the number of the format if the store has none.
    ///
    /// # Errors
    /// As for [`check_format`](Self::check_format), or the reason why the number cannot be stored.
    pub async fn claim_format(&self, format: u64, place: &str) -> Result<(), StorageError> {
        self.format_check.get_or_init(|| FormatCheck::Object { format, place: place.to_owned() });
        format::claim(&self.engine.objects, format, place).await
    }

    /// Makes a commit durable that comes from a store of another format. A value is `None` if its version is deleted
    /// already, because a newer one supersedes it. The commit then is as if [`Storage::collect`] had deleted the version.
    ///
    /// # Errors
    /// As for [`Storage::commit`].
    pub async fn restore(
        &self,
        commit: Arc<Commit>,
        values: Vec<Option<Bytes>>,
    ) -> Result<Outcome, StorageError> {
        let missing = (0..).zip(&values).filter(|(_, value)| value.is_none());
        let gone = missing.map(|(position, _)| position).collect();
        let values = values.into_iter().map(Option::unwrap_or_default).collect();
        self.commit_without(CommitBatch { commit, values, fast_ballot: false, guards: None }, gone)
            .await
    }

    async fn commit_without(
        &self,
        batch: CommitBatch,
        gone: BTreeSet<u32>,
    ) -> Result<Outcome, StorageError> {
        let bytes = batch.values.iter().map(|value| value.len() as u64).sum::<u64>();
        let time = COMMIT_TIME + Duration::from_secs(bytes / BYTES_A_SECOND);
        match self.guards {
            GuardSupport::Nothing(_) => {
                self.run(Lane::Commit, Some(time), |engine| engine.commit(batch, gone)).await
            }
            _ => {
                let task = |engine: Arc<Engine>| engine.claim_and_commit(batch, gone);
                self.run(Lane::Commit, Some(time), task).await
            }
        }
    }

    /// Runs a task that ends in any case, even if the caller stops waiting. `time` is the time for all its requests. `None`:
    /// each request has a time of its own.
    async fn run<T, F>(
        &self,
        lane: Lane,
        time: Option<Duration>,
        task: impl FnOnce(Arc<Engine>) -> F,
    ) -> Result<T, StorageError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, StorageError>> + Send + 'static,
    {
        let runtime = &self.engine.runtime;
        let work = Work { lane, deadline: time.map(|time| runtime.since_boot() + time) };
        to_the_end(runtime, work.run(task(self.engine.clone()))).await
    }
}

#[async_trait]
impl Storage for ObjectStore {
    fn profile(&self) -> Profile {
        Profile {
            is_shared: true,
            // A commit that was appended to a second log is in both logs for a while.
            log_repeats_commits: true,
            collects_garbage: true,
            has_plain_keys: self.plain.is_some(),
            // Each sweep lists, and pays for, the whole store.
            sweep_interval: Duration::from_secs(24 * 3600),
            guards: self.guards,
            ..Profile::default()
        }
    }

    async fn commit(&self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        self.commit_without(batch, BTreeSet::new()).await
    }

    async fn outcome(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        let id = id.clone();
        let task = |engine: Arc<Engine>| async move { engine.outcome(&id).await };
        self.run(Lane::Commit, Some(COMMIT_TIME), task).await
    }

    async fn settle_aborted(&self, id: &TransactionId) -> Result<Outcome, StorageError> {
        let id = id.clone();
        let task = |engine: Arc<Engine>| async move { engine.abort_unless_forgotten(&id).await };
        self.run(Lane::Commit, Some(COMMIT_TIME), task).await
    }

    async fn versions(
        &self,
        wanted: &[(Key, Version)],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        self.versions_within(wanted, usize::MAX).await
    }

    async fn versions_within(
        &self,
        wanted: &[(Key, Version)],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let (engine, wanted) = (self.engine.clone(), wanted.to_vec());
        let deadline = Some(engine.runtime.since_boot() + READ_TIME);
        let read = async move { engine.versions_within(&wanted, bytes_max).await };
        let read = Work { lane: Lane::Read, deadline }.run(read);
        while_awaited(&self.engine.runtime, read).await
    }

    async fn commits_since(
        &self,
        position: &LogPosition,
        scope: LogScope,
    ) -> Result<LogPage, StorageError> {
        let position = position.clone();
        let task =
            move |engine: Arc<Engine>| async move { engine.commits_since(&position, scope).await };
        let began = self.engine.runtime.since_boot();
        let page = self.run(Lane::Upkeep, None, task).await;
        self.log_read_failure.note(began, &page);
        page
    }

    fn log_read_failure(&self) -> Option<String> {
        self.log_read_failure.for_long(self.engine.runtime.since_boot(), UNREADABLE_MAX)
    }

    async fn maintain(&self) -> Result<(), StorageError> {
        self.run(Lane::Upkeep, None, |engine| async move { engine.maintain().await }).await
    }

    async fn watch_format(&self) -> Result<(), StorageError> {
        let Some(check) = self.format_check.get().cloned() else { return Ok(()) };
        let task = |engine: Arc<Engine>| async move { check.run(&engine.objects).await };
        let check = self.run(Lane::Upkeep, Some(READ_TIME), task);
        self.engine.objects.format.look(self.engine.runtime.since_boot(), check).await
    }

    fn newer_format(&self) -> Option<NewerFormat> {
        self.engine.objects.format.newer()
    }

    fn commit_refusal(&self) -> Option<String> {
        self.newer_format().map(|newer| newer.to_string())
    }

    async fn latest_versions(
        &self,
        keys: &[Key],
    ) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
        let keys = keys.to_vec();
        let task = |engine: Arc<Engine>| async move { engine.latest_versions(&keys).await };
        self.run(Lane::Upkeep, None, task).await
    }

    async fn set_latest_versions(&self, newest: &[(Key, Arc<Commit>)]) -> Result<(), StorageError> {
        let newest = newest.to_vec();
        let task = |engine: Arc<Engine>| async move { engine.set_latest_versions(&newest).await };
        self.run(Lane::Background, None, task).await
    }

    async fn collect(&self, garbage: &Garbage) -> Result<(), StorageError> {
        let garbage = garbage.clone();
        let task = |engine: Arc<Engine>| async move { engine.collect(&garbage).await };
        self.run(Lane::Background, None, task).await
    }

    async fn sweep(&self, sweep: &Sweep) -> Result<Swept, StorageError> {
        let sweep = *sweep;
        self.engine.late.follow(&sweep);
        let task = move |engine: Arc<Engine>| async move { engine.sweep(&sweep).await };
        self.run(Lane::Background, None, task).await
    }

    async fn last_sweep(&self) -> Result<Option<Timestamp>, StorageError> {
        let task = |engine: Arc<Engine>| async move { engine.last_sweep().await };
        self.run(Lane::Upkeep, Some(READ_TIME), task).await.map(Some)
    }

    async fn horizon_record(&self) -> Result<Option<Bytes>, StorageError> {
        let task = |engine: Arc<Engine>| async move { engine.horizon_record().await };
        self.run(Lane::Upkeep, Some(READ_TIME), task).await.map(Some)
    }

    async fn replace_horizon(&self, old: &Bytes, new: &Horizon) -> Result<bool, StorageError> {
        let (old, new) = (old.clone(), *new);
        let task = |engine: Arc<Engine>| async move { engine.replace_horizon(&old, &new).await };
        self.run(Lane::Upkeep, Some(READ_TIME), task).await
    }

    async fn identity(&self) -> Result<Option<StoreIdentity>, StorageError> {
        let task = |engine: Arc<Engine>| async move { engine.objects.get(names::IDENTITY).await };
        let stored = self.run(Lane::Upkeep, Some(READ_TIME), task).await?;
        Ok(stored.and_then(|object| StoreIdentity::decode(&object.bytes)))
    }

    async fn replace_identity(&self, new: StoreIdentity) -> Result<(), StorageError> {
        let task = move |engine: Arc<Engine>| async move {
            engine.objects.write(names::IDENTITY, new.encode()).await
        };
        self.run(Lane::Upkeep, Some(READ_TIME), task).await
    }

    async fn usage(&self) -> Result<Usage, StorageError> {
        self.run(Lane::Background, None, |engine| async move { engine.usage().await }).await
    }

    async fn plain_values(&self, keys: &[Key]) -> Result<Vec<Option<PlainValue>>, StorageError> {
        match &self.plain {
            Some(plain) => plain.values(keys).await,
            None => Ok(vec![None; keys.len()]),
        }
    }

    async fn clock(&self) -> Option<ClockReading> {
        self.engine.objects.clock()
    }

    fn metrics(&self) -> Vec<StoreMetric> {
        self.engine.objects.metrics()
    }

    async fn close(&self) {
        let task = |engine: Arc<Engine>| async move {
            engine.clone().maintain().await?;
            engine.registry.close(&engine.objects, &engine.log).await
        };
        let closed = self.run(Lane::Upkeep, None, task);
        let closed = within(&*self.engine.runtime, CLOSE_TIME, closed).await;
        if let Some(Err(error)) = closed {
            // A commit that is missing in the log is appended by the next sidecar that reads its outcome.
            tracing::info!(
                event = "log.left_incomplete",
                "the commit log could not be completed; other sidecars complete it: {error}"
            );
        }
    }
}

impl Engine {
    async fn maintain(self: Arc<Self>) -> Result<(), StorageError> {
        self.restore_late();
        self.log.flush_all(&self.objects).await?;
        self.registry.renew(&self.objects, &self.log).await?;
        self.resolve_in_doubt().await?;
        self.log.drop_lost(&self.objects).await?;
        self.claims.forget_late(|timestamp| self.late.refuses(timestamp));
        self.compact_own_log().await?;
        self.drop_swept_keys().await?;
        self.store_ended_beyond(ENDED_KEYS_MAX).await
    }
}

/// Runs the parsers of stored objects and names on `bytes`. For the fuzzers.
pub fn parse(bytes: &[u8]) {
    let stored = Bytes::copy_from_slice(bytes);
    if let Ok(id) = TransactionId::of("id")
        && let Ok(found) = outcome_record::OutcomeRecord::decode(&id, stored.clone())
    {
        drop((found.all_out_of_line(), found.without(&found.positions().take(1).collect())));
    }
    drop(log::segment::Segment::decode("segment", stored.clone()));
    drop(log::log_position::decode::<log::position::Position>(&LogPosition(stored)));
    names::parse_segment(&String::from_utf8_lossy(bytes));
}
