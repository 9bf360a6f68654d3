//! A store in Redis or Valkey: one server, a master that sentinels watch, or a cluster.
//!
//! The module `names` lists all stored keys. Redis runs commands, transactions and scripts one after the
//! other. The promises of [`Storage`] rest on that:
//!
//! - **One outcome.** A script creates the outcome with `HSETNX`, together with its log entry.
//! - **On one server** a commit takes one round trip (see `commit`): one script writes the versions, decides the
//!   outcome and writes the log entry. Only large values are written before. If the transaction id has another
//!   outcome, no record names these values. The store deletes them, or else a sweep does. They are never visible.
//! - **In a cluster** the versions lie in different slots and are written first. Then the script runs on the
//!   server that holds the record. Then the store acknowledges the commit. If the process dies in between,
//!   the outcome is undecided, and a repetition of the commit completes it.
//! - **The latest version** of each key is stored soon after the commit (see `latest_versions`).
//! - **Guards** are checked by the script that decides the commit (see `guarded`). A cluster needs `claims` instead.
//! - **The log** is explained in `log`, the list of all keys in `listing`, and the look-up of a large commit in `summaries`.
//! - **After a failover** in a cluster, the latest versions may not fit the commits that are left; see `repair`.
//! - **An error** that is not known to mean "not done" leaves open whether the commit took effect. The same
//!   holds for every later reply to that commit; see `fault`. The store deletes the versions of a commit only
//!   if the id has another outcome.
//! - **A server that may lose acknowledged data** gets no writes; see `guard`.
//!
//! A server can lose acknowledged data in a power failure. It can also lose data in a failover, because
//! replicas receive writes after the client's acknowledgement. Outcomes can be lost as well, and the ids can
//! then get other outcomes. `docs/stores/redis.md` says which settings prevent that, and what [waiting for
//! replicas](RedisOptions::wait) achieves.
#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};

use aft_core::{
    Commit, Key, KeyRange, NewerFormat, Outcome, Survey, Timestamp, TransactionId, Version,
};
use aft_storage::LatestVersion;
use aft_storage::claims::Claimant;
use aft_storage::collector::{Collector, SWEEP_INTERVAL};
use aft_storage::excerpts::SurveyRequest;
use aft_storage::format_watch::FormatWatch;
use aft_storage::hints::{Hints, Reach};
use aft_storage::histories::Histories;
use aft_storage::horizon::Horizon;
use aft_storage::log_failure::LogReadFailure;
use aft_storage::original::Newest;
use aft_storage::ready::{Pick, Picked};
use aft_storage::runtime::{Runtime, within};
use aft_storage::{
    ClockReading, CommitBatch, Garbage, Guards, KeyPage, LatestPage, LogEnd, LogPage, LogPosition,
    LogScope, OlderVersion, PageRequest, PlainValue, Profile, Storage, StorageError, StoreIdentity,
    StoreMetric, Sweep, Swept, Usage, codec,
};

mod claims;
#[cfg(feature = "client")]
mod client;
mod collector;
mod command;
mod commit;
mod copies;
mod ended;
mod ephemeral;
mod fault;
mod fault_log;
mod full_memory;
mod garbage;
mod guard;
mod guarded;
mod hints;
mod horizon;
mod identity;
mod info;
mod latest_versions;
mod link;
mod listing;
mod log;
mod lookups;
mod names;
mod open;
mod original;
mod outcomes;
mod permissions;
mod ready;
mod repair;
mod scan;
mod scripts;
mod server;
mod servers;
mod successors;
mod summaries;
mod sweep;
mod usage;
mod value_writes;
mod values;
mod version_set;

#[cfg(feature = "client")]
pub use client::{Address, UrlError};
pub use command::{Command, Reply, Route};
pub use fault::{Fault, FaultKind};
pub use open::OpenError;
pub use outcomes::StoredData;
pub use scripts::Script;
pub use servers::{Connection, Purpose, Servers, Target, Topology};

use command::FromReply;
use fault::Result;
use info::Info;
use latest_versions::Pending;
use link::TaskGuard;
use lookups::Records;
use names::{Names, Partition};
use server::Server;

/// Largest value in bytes. Redis accepts strings of up to 512 MiB (`proto-max-bulk-len`), and each value is stored with
/// some metadata.
const VALUE_BYTES_MAX: usize = (512 << 20) - (1 << 17);
/// Largest commit in bytes. Redis closes a connection with more unprocessed data than about this
/// (`client-query-buffer-limit`).
const COMMIT_BYTES_MAX: usize = 900 << 20;
/// Longest time that closing the store may spend on storing pending latest versions.
const CLOSE_MAX: Duration = Duration::from_secs(1);
/// The store reports an unreadable log after this many check intervals.
const CHECKS_MISSED: u32 = 5;
/// Largest number of keys in one request. It limits the size of the reply.
const NAMES_MAX: usize = 128;

/// Options of a store in Redis.
#[derive(Debug, Clone)]
pub struct RedisOptions {
    /// The servers, and the way to reach them.
    pub servers: Arc<dyn Servers>,
    /// Prefix of all Redis keys of this store.
    pub prefix: String,
    /// Time limit for one operation, including its repetitions. Large operations get one more second per 8 MiB.
    pub timeout: Duration,
    /// Number of replicas that must have a commit before the store acknowledges it. 0 means that the store does not wait
    /// for replicas. With `None`, it waits for one if the servers had replicas when it was opened, or have them now.
    pub wait: Option<usize>,
    /// Time limit for the replicas to confirm a commit. Only used if `wait` is not 0.
    pub wait_within: Duration,
    /// Whether to read values from the replicas of a cluster. Values that a replica does not have yet are read from the
    /// master. Has no effect without a cluster.
    pub replica_reads: bool,
    /// Whether to read the data that the original AFT stored on these servers.
    pub original: bool,
    /// Whether a cluster must support all isolation levels. Only a new store can get them, and it keeps them. A single server
    /// always has them. With `None`, a new store gets them, and any other store is used as it is.
    pub isolation: Option<bool>,
    /// Whether to write to servers that may lose commits: servers that evict data, and replicas.
    pub accept_risk: bool,
    /// Whether the store is not opened on a server that has neither an append-only file nor replicas.
    pub refuses_volatile: bool,
    /// Time between two checks whether a server may lose commits.
    pub check_interval: Duration,
    /// Number that identifies this incarnation of the process. Each outcome is stored with the number of its writer.
    pub instance: u64,
    /// The time, pauses and tasks.
    pub runtime: Arc<dyn Runtime>,
}

impl RedisOptions {
    /// Whether each commit waits for replicas, whatever the servers report later.
    fn always_waits(&self) -> bool {
        self.wait.is_some_and(|replicas| replicas > 0)
    }
}

/// A [`Storage`] in Redis or Valkey; see the [module documentation](self).
pub struct RedisStore {
    /// `None` for an ephemeral sidecar, whose check-ins take the place of this task.
    _watch: Option<TaskGuard>,
    _follow_master: TaskGuard,
    options: RedisOptions,
    server: Arc<Server>,
    names: Names,
    /// `None` unless the store is in a cluster whose commits claim their keys.
    claimant: Option<Claimant>,
    pending: Mutex<Pending>,
    walk: tokio::sync::Mutex<sweep::Walk>,
    /// The latest version of each key in the original AFT's data. The store reads the records when it first needs them.
    original: OnceCell<Newest>,
    log_read_failure: LogReadFailure,
    format: FormatWatch,
    histories: Histories,
    repair: repair::Repair,
    summaries: summaries::Summaries,
    /// Whether this process keeps the list of keys up to date: it has listed keys, or the store is large.
    has_listed: AtomicBool,
    /// The same for the set of all versions.
    keeps_versions: AtomicBool,
    answers_without_log: AtomicBool,
    /// The greatest timestamp of a commit that this process has sent. A commit above it is no repetition.
    newest_sent: AtomicU64,
    collector: Collector,
    /// The horizon as this process has last read or written it.
    horizon: Mutex<Horizon>,
}

impl RedisStore {
    /// Connects, checks whether the servers can be trusted with data, and claims the prefix.
    pub fn open(options: RedisOptions) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(Self::connect(options, true))
    }

    /// Opens the store for a command that only reads. Claims no prefix, and leaves an older format as it is.
    pub fn open_to_read(options: RedisOptions) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(Self::connect(options, false))
    }

    async fn connect(options: RedisOptions, may_write: bool) -> Result<Self, OpenError> {
        let failed = |fault| OpenError::of(&*options.servers, fault);
        let (_, topology) = permissions::look(&options, may_write).await?;
        let changed = Arc::new(Notify::new());
        let server = Arc::new(Server::open(&options, topology, &changed).await.map_err(failed)?);
        server.check().await.map_err(failed)?;
        if let Some(why) = server.refusal_at_start() {
            return Err(OpenError::Unsafe { why });
        }
        if may_write && options.wait.is_none() && server.has_replicas() {
            // From now on, commits wait even if the replica is cut off. That needs more connections, and one more permission.
            return Self::open(RedisOptions { wait: Some(1), ..options.clone() }).await;
        }
        let (names, has_claims) = open::claim(&server, &options, may_write).await?;
        let watch = guard::watch(server.clone(), changed);
        let watch = TaskGuard::spawn(&*options.runtime, watch);
        let mut store = Self::on(server, options, names, has_claims);
        store._watch = Some(watch);
        Ok(store)
    }

    fn on(server: Arc<Server>, options: RedisOptions, names: Names, has_claims: bool) -> Self {
        Self {
            _watch: None,
            _follow_master: TaskGuard::spawn(
                &*options.runtime,
                guard::follow_master(server.clone()),
            ),
            claimant: has_claims.then(|| Claimant::new(options.runtime.clone())),
            options,
            server,
            names,
            pending: Mutex::default(),
            walk: Default::default(),
            original: OnceCell::new(),
            log_read_failure: LogReadFailure::default(),
            format: FormatWatch::default(),
            histories: Histories::default(),
            repair: repair::Repair::default(),
            summaries: Default::default(),
            has_listed: AtomicBool::new(false),
            keeps_versions: AtomicBool::new(false),
            answers_without_log: AtomicBool::new(false),
            newest_sent: AtomicU64::new(0),
            collector: Collector::default(),
            horizon: Mutex::default(),
        }
    }

    /// Returns the decoded data, or `None` if the data is damaged; see [`Server::readable`].
    fn readable<T>(&self, read: Result<T>) -> Option<T> {
        self.server.readable(read)
    }

    /// The stored bytes of an id's outcome, or `None` if the id has no outcome.
    async fn stored_outcome(&self, id: &TransactionId) -> Result<Option<Bytes>> {
        let hash = &self.names.partition_of_id(id).outcomes;
        self.server.ask(Command::new("HGET").arg(hash).arg(id.as_str())).await
    }

    async fn find_outcome(&self, id: &TransactionId) -> Result<Option<Outcome>> {
        match self.stored_outcome(id).await? {
            Some(stored) => self.replicated(id, stored).await.map(Some),
            None => Ok(None),
        }
    }

    /// Decodes an outcome that another process or an earlier call stored, and waits until enough replicas have it. An
    /// error is never a refusal, because the outcome may stay.
    async fn replicated(&self, id: &TransactionId, stored: Bytes) -> Result<Outcome> {
        let found = outcomes::decode(id, &stored)?;
        if self.server.replicas_awaited() == 0 {
            return Ok(found);
        }
        // The server that waits reads the outcome again: after a failover, it is not the server that gave `stored`.
        let replicated = self.touch(id).await;
        let lost = || Fault::new(FaultKind::Unanswered, "the master no longer has the outcome");
        let found = replicated.and_then(|stored| outcomes::decode(id, &stored.ok_or_else(lost)?));
        found.map_err(|fault| Fault { kind: FaultKind::Unanswered, ..fault })
    }

    /// Reads the server's clock. Returns nanoseconds since the Unix epoch.
    async fn wall_ns(&self) -> Result<u64> {
        let times = self.server.ask_masters::<(u64, u64)>(Command::new("TIME")).await?;
        let none = || Fault::new(FaultKind::Mismatch, "no master has replied to TIME");
        let (_, time) = times.first().ok_or_else(none)?;
        Ok(time_ns(*time))
    }
}

/// The reply to `TIME` in nanoseconds.
fn time_ns((seconds, micros): (u64, u64)) -> u64 {
    seconds.saturating_mul(1_000_000_000).saturating_add(micros * 1000)
}

/// Asks the servers whether the store could be opened, and changes nothing. Returns what answers.
pub fn probe(options: &RedisOptions) -> BoxFuture<'_, Result<String, OpenError>> {
    Box::pin(async move {
        let failed = |fault| OpenError::of(&*options.servers, fault);
        let (_, topology) = permissions::look(options, true).await?;
        let changed = Arc::new(Notify::new());
        let server = Server::open(options, topology, &changed).await.map_err(failed)?;
        open::check_claim(&server, options).await?;
        server.check().await.map_err(failed)?;
        if let Some(why) = server.refusal_at_start() {
            return Err(OpenError::Unsafe { why });
        }
        let kind = if topology == Topology::One { "one server" } else { "a cluster" };
        Ok(format!("Redis answers at {}: {kind}", options.servers))
    })
}

#[async_trait]
impl Storage for RedisStore {
    fn profile(&self) -> Profile {
        let (index_is_cache, usual) = (self.only_partition().is_some(), Profile::default());
        Profile {
            is_shared: true,
            log_is_in_order: self.names.partitions().len() == 1,
            collects_garbage: true,
            has_plain_keys: self.options.original,
            lists_keys: self.lists_keys(),
            guards: self.guard_support(),
            // Commits that wait for replicas use several connections, on which they overtake each other.
            chains_commits: self.names.partitions().len() == 1
                && !self.server.options.always_waits(),
            checks_latest: index_is_cache,
            index_is_cache,
            sweep_interval: if index_is_cache { SWEEP_INTERVAL } else { usual.sweep_interval },
            ..usual
        }
    }

    async fn commit(&self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        codec::check(&batch)?;
        check_sizes(&batch)?;
        let Some(claimant) = &self.claimant else {
            return self
                .commit_with(&batch, batch.guards.as_deref().and_then(guarded::Checks::of))
                .await;
        };
        // A server that may lose data gets no claims, as it gets no commits.
        if let Some(why) = self.server.refusal() {
            let id = batch.commit.version.writer.transaction_id();
            return self.find_outcome(&id).await?.ok_or(StorageError::Refused(why));
        }
        if batch.guards.is_some() {
            self.repair_if_due().await.map_err(|fault| StorageError::Unconfirmed(fault.why))?;
        }
        claimant.commit(self, &batch, self.commit_with(&batch, None)).await
    }

    async fn commit_as_latest(&self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        if self.only_partition().is_none() {
            let why = "in a Redis cluster, no script can compare a commit with its keys";
            return Err(StorageError::Unsuitable(why.to_owned()));
        }
        codec::check(&batch)?;
        check_sizes(&batch)?;
        let none = Guards::default();
        let checks = guarded::Checks::as_latest(batch.guards.as_deref().unwrap_or(&none));
        self.commit_with(&batch, Some(checks)).await
    }

    async fn outcome(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        Ok(self.find_outcome(id).await?)
    }

    async fn settle_aborted(&self, id: &TransactionId) -> Result<Outcome, StorageError> {
        Ok(self.abort_unless_forgotten(id).await?)
    }

    async fn versions(
        &self,
        wanted: &[(Key, Version)],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        Ok(self.values(wanted).await?)
    }

    async fn versions_within(
        &self,
        wanted: &[(Key, Version)],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        Ok(self.values_within(wanted, bytes_max).await?)
    }

    async fn keys(&self, range: &KeyRange, max: usize) -> Result<KeyPage, StorageError> {
        Ok(self.page_of_keys(listing::Walk::upwards(range), max).await?)
    }

    async fn last_keys(
        &self,
        range: &KeyRange,
        before: Option<&Key>,
        max: usize,
    ) -> Result<KeyPage, StorageError> {
        let page = self.page_of_keys(listing::Walk::downwards(range, before), max).await;
        Ok(page.map_err(listing::name_permission)?)
    }

    async fn read_page(&self, request: &PageRequest) -> Result<LatestPage, StorageError> {
        Ok(self.page_with_versions(request).await?)
    }

    async fn commits_since(
        &self,
        position: &LogPosition,
        scope: LogScope,
    ) -> Result<LogPage, StorageError> {
        let page = self.page(position, scope).await.map_err(StorageError::from);
        self.log_read_failure.note(self.options.runtime.since_boot(), &page);
        page
    }

    async fn commits_and_clock(
        &self,
        position: &LogPosition,
        scope: LogScope,
    ) -> (Result<LogPage, StorageError>, Option<ClockReading>) {
        let (page, reading) = match self.page_and_clock(position, scope).await {
            Ok((page, reading)) => (Ok(page), reading),
            Err(fault) => (Err(StorageError::from(fault)), None),
        };
        self.log_read_failure.note(self.options.runtime.since_boot(), &page);
        (page, if reading.is_some() { reading } else { self.clock().await })
    }

    async fn log_end(&self) -> Result<Option<LogEnd>, StorageError> {
        Ok(self.end_of_log().await?)
    }

    fn failovers(&self) -> u64 {
        self.histories.changes()
    }

    fn history(&self) -> u64 {
        self.histories.present()
    }

    fn refused_logins(&self) -> u64 {
        self.options.servers.refused_logins()
    }

    async fn maintain(&self) -> Result<(), StorageError> {
        let has_committed = !self.pending.lock().is_empty();
        self.raise_pending().await?;
        self.repair_if_due().await?;
        if has_committed {
            self.notice_size().await?;
        }
        self.index_new_keys().await?;
        if self.keeps_versions.load(Ordering::Relaxed) {
            self.add_versions(u64::MAX).await?;
        }
        Ok(())
    }

    async fn check_in(&self) -> Result<ClockReading, StorageError> {
        self.read_status().await
    }

    async fn pick(&self, pick: &Pick) -> Result<Picked, StorageError> {
        Ok(self.pick_from_list(pick).await?)
    }

    async fn subscribe(&self, reach: Reach) -> Result<Hints, StorageError> {
        self.listen(reach).await
    }

    async fn watch_format(&self) -> Result<(), StorageError> {
        let check = open::check_format_again(&self.server, &self.options);
        self.format.look(self.options.runtime.since_boot(), check).await
    }

    fn newer_format(&self) -> Option<NewerFormat> {
        self.format.newer()
    }

    async fn close(&self) {
        if self.newer_format().is_some() {
            return;
        }
        // The next sweep stores the remaining latest versions, so a time limit loses nothing.
        let _ = within(&*self.options.runtime, CLOSE_MAX, self.maintain()).await;
    }

    async fn latest_versions(
        &self,
        keys: &[Key],
    ) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
        let found = self.look_up(keys, 0, Records::Whole).await?.into_iter();
        Ok(found.map(|latest| Some(latest?.commit)).collect())
    }

    async fn read_latest(
        &self,
        keys: &[Key],
        bytes_max: usize,
    ) -> Result<Vec<Option<LatestVersion>>, StorageError> {
        Ok(self.look_up(keys, bytes_max, Records::Excerpts).await?)
    }

    async fn survey(&self, request: &SurveyRequest) -> Result<Survey, StorageError> {
        Ok(self.take_survey(request).await?)
    }

    async fn older_versions(
        &self,
        wanted: &[(Key, Timestamp)],
    ) -> Result<Vec<OlderVersion>, StorageError> {
        Ok(self.older_commits(wanted).await?)
    }

    async fn set_latest_versions(&self, newest: &[(Key, Arc<Commit>)]) -> Result<(), StorageError> {
        // The node evicts keys, so it may ask for their older versions.
        self.keeps_versions.store(true, Ordering::Relaxed);
        Ok(self.raise(&versions_of(newest)).await.map(drop)?)
    }

    async fn collect(&self, garbage: &Garbage) -> Result<(), StorageError> {
        // Only the server that has shown the newer versions may delete the older ones.
        let collection = async {
            let (newest, mut lost) = self.existing(versions_of(&garbage.newest)).await?;
            lost.extend(self.raise(&newest).await?.lost);
            self.delete_garbage(garbage, &lost).await
        };
        Ok(self.server.on_one_server(collection).await?)
    }

    async fn sweep(&self, sweep: &Sweep) -> Result<Swept, StorageError> {
        if let Some(claimant) = &self.claimant {
            claimant.forget_late(|timestamp| timestamp < sweep.late_before);
        }
        let swept = self.walk.lock().await.go_on(self, sweep).await?;
        self.collector.note_sweep(sweep, &swept);
        Ok(swept)
    }

    async fn follow_log(&self, sweep: &Sweep, now: Timestamp) -> Result<Swept, StorageError> {
        match self.only_partition() {
            Some(_) => self.collector.step(self, sweep, now).await,
            None => Ok(Swept { end: true, ..Swept::default() }),
        }
    }

    async fn last_sweep(&self) -> Result<Option<Timestamp>, StorageError> {
        match self.only_partition() {
            Some(_) => self.collector.last_sweep(self).await.map(Some),
            None => Ok(None),
        }
    }

    async fn horizon_record(&self) -> Result<Option<Bytes>, StorageError> {
        Ok(Some(self.read_horizon().await?))
    }

    async fn replace_horizon(&self, old: &Bytes, new: &Horizon) -> Result<bool, StorageError> {
        Ok(self.write_horizon(old, new).await?)
    }

    async fn plain_values(&self, keys: &[Key]) -> Result<Vec<Option<PlainValue>>, StorageError> {
        if !self.options.original {
            return Ok(vec![None; keys.len()]);
        }
        Ok(self.original_values(keys).await?)
    }

    async fn identity(&self) -> Result<Option<StoreIdentity>, StorageError> {
        Ok(self.read_identity().await?)
    }

    async fn replace_identity(&self, new: StoreIdentity) -> Result<(), StorageError> {
        Ok(self.write_identity(new).await?)
    }

    async fn usage(&self) -> Result<Usage, StorageError> {
        self.maintain().await?;
        Ok(self.count().await?)
    }

    fn commit_refusal(&self) -> Option<String> {
        self.newer_format().map(|newer| newer.to_string()).or_else(|| self.server.refusal())
    }

    fn log_read_failure(&self) -> Option<String> {
        let long = CHECKS_MISSED * self.options.check_interval;
        self.log_read_failure.for_long(self.options.runtime.since_boot(), long)
    }

    async fn clock(&self) -> Option<ClockReading> {
        let asked = self.options.runtime.since_boot();
        let wall_ns = self.wall_ns().await.ok()?;
        let slack = self.options.runtime.since_boot().saturating_sub(asked);
        Some(ClockReading { wall_ns, slack })
    }

    fn metrics(&self) -> Vec<StoreMetric> {
        let mut metrics = self.server.gauges();
        metrics.push(StoreMetric::counter(
            "redis_damaged_entries",
            "Number of times that an entry was read from Redis that cannot be decoded",
            self.server.damaged.load(Ordering::Relaxed),
        ));
        metrics
    }
}

fn versions_of(newest: &[(Key, Arc<Commit>)]) -> Pending {
    let mut versions = Pending::new();
    latest_versions::add(&mut versions, newest.iter().map(|(key, commit)| (key, &commit.version)));
    versions
}

/// Refuses values and commits that are so large that Redis would close the connection.
fn check_sizes(batch: &CommitBatch) -> Result<(), StorageError> {
    let unsuitable = |what: String| Err(StorageError::Unsuitable(what));
    if let Some(value) = batch.values.iter().find(|value| value.len() > VALUE_BYTES_MAX) {
        let bytes = value.len();
        return unsuitable(format!("a value has {bytes} bytes; the limit is {VALUE_BYTES_MAX}"));
    }
    let bytes: usize = batch.values.iter().map(Bytes::len).sum();
    if bytes > COMMIT_BYTES_MAX {
        return unsuitable(format!("a commit has {bytes} bytes; the limit is {COMMIT_BYTES_MAX}"));
    }
    Ok(())
}

/// Parses `bytes` as each kind of stored data: an outcome, a latest version and the name of a version. For
/// the fuzzers.
pub fn parse(bytes: &[u8]) {
    let stored = Bytes::copy_from_slice(bytes);
    if let Ok(id) = TransactionId::of("id") {
        drop(outcomes::decode(&id, &stored));
    }
    names::parse_latest_version(bytes);
    Names::new("aft", 1).parse_version(bytes);
}
