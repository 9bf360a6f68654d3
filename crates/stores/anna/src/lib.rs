//! The storage backend for Anna, the key-value store of Cloudburst.
//!
//! Anna merges and replicates single objects. It has no conditional write, no listing, no deletion, and no write of two
//! objects at once. The backend therefore implements the guarantees of [`Storage`] as follows:
//!
//! - **A commit is one object.** This object contains the commit record and the values (`outcomes/pack.rs`). It is proposed as
//!   the outcome of the transaction id. At the same time, the commit enters the log of this incarnation as *open*
//!   (`log/mod.rs`). The client gets its reply when the commit is decided and the log entry is durable. Values that are too
//!   large for the object are written before, each under its own name.
//! - **One outcome per id.** The outcome object and a second object, with promises, form a consensus (`outcomes/paxos.rs`). It
//!   includes every process that ever commits or settles the id, dead or alive.
//! - **Most commits use no new name**, because Anna keeps each name for ever. The log entry of a first attempt at a generated
//!   id holds that object (`outcomes/held.rs`), a search finds it by its id (`outcomes/catalog.rs`), and buckets take turns with their names
//!   (`log/buckets.rs`). Sidecars of the format 1 knew none of this (`upgrade.rs`).
//! - **Logs replace listing.** A set names the nodes. A set for each node names its incarnations. The log of each
//!   incarnation is a chain of numbered buckets (`log/read.rs`).
//! - **Deletion** writes an empty value with a greater timestamp. Anna treats an empty value as no value.
//! - **Garbage collection** (`garbage/compact.rs`) writes a tombstone before it reduces an outcome (`garbage/tombstones.rs`), because
//!   Anna cannot list old objects. A sweep of this incarnation's log finds garbage that was not collected (`garbage/sweep.rs`).
//! - **Plain keys** (`plain/mod.rs`) contain the newest committed value of each key, for other programs (`plain/publish.rs`), or
//!   values of these programs (`plain/foreign.rs`), which a publication copies (`plain/initial.rs`) and overwrites (`plain/overwritten.rs`).
//!
//! A later incarnation takes over the logs of the earlier ones (`log/recover.rs`), and looks after their tombstones
//! (`garbage/inherited.rs`). Other nodes find the nodes that do not come back (`log/adopt.rs`), and retire their logs (`log/retire.rs`), so that
//! each costs a scan one read (`log/listing.rs`). An owner that was only slow continues in a new log (`log/own_log.rs`).
//! If Anna loses a part of the logs, the published values take the place of the lost commits (`losses/salvage.rs`), and
//! a commit that has outlived its log entry must not hide them (`losses/unlogged.rs`).
//! Names are looked up before commits need them (`look_ahead.rs`), and a walk through all names fills a replica (`losses/fill.rs`).
//! That walk finds foreign values in lists of their names (`plain/used_names.rs`), and so does a backup (`plain/direct.rs`). With isolation levels, commits claim their keys (`isolation`).
//! The backend reads the data of the original AFT where it is (`plain/original.rs`), and tells Cloudburst what this machine has cached (`plain/cache_report.rs`).
//!
//! | name | object |
//! | --- | --- |
//! | `aft~o~<id>` | the outcome of a transaction id, with the values of its commit (`StoredOutcome`) |
//! | `aft~b~<id>` | the highest promised ballot (the object's timestamp); lower ballots decide nothing any more |
//! | `aft~w~<period>~<share>` | a watermark: generated ids of its timestamp or later have no promise |
//! | `aft~v~<attempt>~<position>` | an out-of-line value (`KeyValuePair`) |
//! | `aft~h~k~<key>`, `aft~h~x~<hash of a long key>` | the latest version of a key (`StoredHead`) |
//! | `aft~c~…`, `aft~q~…`, with the key as above | the claims on a key (`KeyClaims`), and the highest ballot promised for them |
//! | `aft~i~…`, with the key as above | the foreign value that the key's first publication has overwritten |
//! | `aft~proposers` | the numbers in the ballots for claims, each with its incarnation (a set) |
//! | `aft~u~<node>~<incarnation>~<page>` | names that calls have used, and that no log leads to (a set) |
//! | `aft~l~<node>~<incarnation>~<index>` | a bucket of a log (`LogBucket`) |
//! | `aft~r~l~<node>~<incarnation>`, `aft~r~d~…` | which bucket of a log, or of tombstones, has which index (`Rings`) |
//! | `aft~s~<node>~<incarnation>` | exists if the log is sealed. Its timestamp is 2 if the log is retired, and 3 if it is also emptied |
//! | `aft~y~<node>~<incarnation>` | exists if the owner of the log survives its retirement |
//! | `aft~f~<node>~<incarnation>` | the number of the log's first bucket (the object's timestamp) |
//! | `aft~d~<node>~<incarnation>~<index>` | a bucket of tombstones (`GraveBucket`) |
//! | `aft~e~<node>~<incarnation>` | the number of the first tombstone bucket (the object's timestamp) |
//! | `aft~n~<node>` | the incarnations of a node (a set) |
//! | `aft~g~<node>` | the state of the logs of these incarnations (`NodeLogs`) |
//! | `aft~nodes` | the nodes (a set) |
//! | `aft~a~<node>` | the lease: which incarnation of a node is alive |
//! | `aft~horizon` | the longest times that any sidecar has asked for |
//! | `aft~format` | the number of this format (the object's timestamp) |
//! | `aft~replicas` | the greatest number of replicas that a sidecar with a quorum has seen (the object's timestamp) |
//! | `aft~changes` | a counter that each writer raises, for idle sidecars (`log/signal.rs`) |
//! | `aft~x~<number>` | a witness, whose absence shows a loss of data (`losses/witnesses.rs`) |
//! | `aft~foreign` | exists if a sidecar has met a value of another program |
//! | a user key | the newest committed value of the key ([`PublishedForm`]), or a value of another program |
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod connection;
mod durability;
mod format;
mod garbage;
mod identity;
mod inspect;
mod isolation;
mod kv;
mod latest_versions;
mod log;
mod look_ahead;
mod losses;
mod names;
mod objects;
mod outage;
mod outcomes;
mod plain;
mod upgrade;
mod usage;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::future::join4;
use parking_lot::Mutex;

pub use connection::Connection;
pub use durability::{Durability, DurabilityChoice};
pub use format::{WithoutLevels, check_format, check_options};
pub use inspect::{
    RetirementStep, ids_in, published_value, retirement_step, stored_outcome, stored_values,
};
pub use kv::KeyValue;
pub use losses::fill::read_all_names;
pub use names::{
    RESERVED, is_claims, is_head, is_initial_value, is_promise, is_witness, lease_holder,
    outcome_id,
};
pub use plain::foreign::known_foreign;
pub use plain::{Publication, PublishedForm};

use aft_core::{Commit, Key, Outcome, Timestamp, TransactionId, Version};
use aft_storage::direct::{DirectKeys, DirectWrite, Role};
use aft_storage::horizon::Horizon;
use aft_storage::runtime::Runtime;
use aft_storage::{
    CommitBatch, Garbage, GuardSupport, InitialValue, LatticeType, LogPage, LogPosition, LogScope,
    LogSignal, PlainValue, Profile, Storage, StorageError, StoreIdentity, StoreMetric, Sweep,
    Swept, Together, Usage,
};
use aft_wire::lattice::Lattice;
use garbage::inherited::Inherited;
use garbage::sweep::SweepCursor;
use isolation::Isolation;
use log::adopt::Sightings;
use log::own_log::{Incarnation, OwnLog};
use log::registration::Registration;
use log::signal::Signal;
use look_ahead::LookAhead;
use losses::salvage::Losses;
use losses::unlogged::Unlogged;
use losses::witnesses::Witnesses;
use names::LogName;
use outage::Outage;
use outcomes::ids::Ids;
use outcomes::paxos::Proposer;
use plain::cache_report::CacheReport;
use plain::foreign::Foreign;
use plain::original::Original;
use plain::publish::Duties;
use plain::used_names::UsedNames;
use upgrade::Upgrade;

/// Maximum number of concurrent requests to Anna for one request of the node.
const REQUESTS_AT_ONCE: usize = 256;

/// Runs requests to Anna concurrently. Returns their results in the order of the requests.
fn together<T, F>(requests: impl IntoIterator<Item = F>) -> Together<T, F>
where
    F: Future<Output = Result<T, StorageError>>,
{
    aft_storage::together(REQUESTS_AT_ONCE, requests)
}

/// Options of a store in Anna.
#[derive(Debug, Clone)]
pub struct AnnaOptions {
    /// Name of this node. Each node on the same store needs its own name.
    pub node: String,
    /// Address of this machine. Cloudburst uses the address to look up which keys are cached on the machine.
    pub host: String,
    /// Name of this incarnation of the node. A node must never use the same name twice.
    pub incarnation: String,
    /// Selects the user keys whose values are published as plain values.
    pub publication: Publication,
    /// Maximum time that a write is expected to need to arrive after its sender has died.
    pub write_delay_max: Duration,
    /// Whether the store collects garbage. Default: `true`.
    pub collects: bool,
    /// Maximum number of commits in one bucket of a log. Default: 64.
    pub bucket_entries: usize,
    /// Most bytes of large foreign values that stay in memory until [`Storage::maintain_plain_keys`] runs. Default: 0.
    pub foreign_bytes_max: usize,
    /// Whether the store refuses reads and commits once it has found that Anna has lost data. Default: `false`.
    pub refuses_after_loss: bool,
    /// Time of the start, in nanoseconds since the Unix epoch. The names of the first commits depend on it. Default: 0.
    pub started_ns: u64,
    /// Gives the store isolation levels, for good. Their claims need the time and pauses. Default: `None`.
    pub isolation: Option<Arc<dyn Runtime>>,
    /// What `isolation` does to a store that sidecars have used without isolation levels. Default: [`WithoutLevels::Switch`].
    pub without_levels: WithoutLevels,
}

impl Default for AnnaOptions {
    fn default() -> Self {
        Self {
            node: String::new(),
            host: String::new(),
            incarnation: String::new(),
            publication: Publication::default(),
            write_delay_max: Duration::ZERO,
            collects: true,
            bucket_entries: 64,
            foreign_bytes_max: 0,
            refuses_after_loss: false,
            started_ns: 0,
            isolation: None,
            without_levels: WithoutLevels::Switch,
        }
    }
}

/// A [`Storage`] in Anna.
pub struct AnnaStore {
    kv: Arc<dyn KeyValue>,
    options: AnnaOptions,
    proposer: Proposer,
    /// The node and the first incarnation of this process. Unlike the name of its log, this name never changes.
    name: LogName,
    own_log: OwnLog,
    moved: log::retire::Moved,
    registration: Registration,
    ids: Ids,
    /// `None` if commits claim no keys.
    isolation: Option<Isolation>,
    /// Whether the store has got isolation levels while this incarnation ran without them.
    ignores_claims: AtomicBool,
    used_names: UsedNames,
    original: Original,
    foreign: Mutex<Foreign>,
    /// The plain keys that other programs have emptied, with the timestamps of these writes.
    emptied_by_others: Mutex<BTreeSet<(Key, u64)>>,
    published_keys: Mutex<plain::initial::PublishedKeys>,
    look_ahead: LookAhead,
    /// Held while names are looked up ahead.
    looking_ahead: tokio::sync::Mutex<()>,
    /// `None` if the store is only read.
    duties: Option<Mutex<Duties>>,
    outage: Mutex<Outage>,
    losses: Losses,
    unlogged: Unlogged,
    witnesses: Mutex<Witnesses>,
    signal: Signal,
    upgrade: Mutex<Upgrade>,
    inherited: Mutex<Inherited>,
    /// Held while closed buckets of the log are compacted or reduced.
    compacting: tokio::sync::Mutex<()>,
    sweep_cursor: Mutex<SweepCursor>,
    sweep_plan: Mutex<garbage::sweep_plan::SweepPlan>,
    recent_outcomes: Mutex<outcomes::recent_outcomes::RecentOutcomes>,
    last_scan: log::read::LastScan,
    /// Number of complete scans of all logs so far.
    followed: AtomicU64,
    /// Whether a part of the commit log cannot be read. This part may contain the latest version of any key.
    lacks_commits: AtomicBool,
    /// The lease counters of the other nodes at the end of the previous sweep.
    sightings: Mutex<Sightings>,
    /// Logs of earlier incarnations of this node that this incarnation still has to take over.
    dead: Mutex<Vec<LogName>>,
    /// Whether one of the earlier incarnations did not shut down cleanly. Writes of its log may then still arrive.
    after_crash: bool,
    /// Whether the store's format was checked.
    is_readable: AtomicBool,
    cache_report: Mutex<CacheReport>,
}

impl AnnaStore {
    /// Opens the store and registers the log of a new incarnation.
    ///
    /// # Errors
    /// If Anna does not answer, if a newer version of aft wrote the store, or if the sidecar's objects in Anna cannot be
    /// decoded. [`StorageError::Unsuitable`] if sidecars with and without isolation levels would meet.
    pub fn open(
        kv: Arc<dyn KeyValue>,
        options: AnnaOptions,
    ) -> BoxFuture<'static, Result<Self, StorageError>> {
        Box::pin(Self::open_and_register(kv, options))
    }

    async fn open_and_register(
        kv: Arc<dyn KeyValue>,
        mut options: AnnaOptions,
    ) -> Result<Self, StorageError> {
        format::follow_store(&*kv, &mut options).await?;
        if options.isolation.is_some() {
            options.incarnation.push_str(isolation::CLAIMING_SUFFIX);
        }
        let (mut dead, about) = log::read::logs_of(&*kv, &options.node).await?;
        // An earlier try to open the store may have registered this incarnation. It must not take over its own log.
        dead.retain(|log| log.incarnation != options.incarnation);
        let after_crash = dead.iter().any(|log| !about.ended.contains(&log.incarnation));
        let store = Self {
            dead: Mutex::new(dead),
            after_crash,
            duties: Some(Mutex::default()),
            is_readable: AtomicBool::new(true),
            ..Self::open_to_read(kv, options)
        };
        if let Some(isolation) = &store.isolation {
            store.switch_on(isolation).await?;
        }
        match store.register().await {
            // Reads may work while some replicas cannot be written. The first commit then waits for the registration.
            Err(StorageError::Unconfirmed(why)) => {
                tracing::warn!(
                    event = "log.not_registered",
                    code = "STORE_UNAVAILABLE",
                    "commits wait until Anna confirms the registration of the commit log: {why}"
                );
            }
            registered => registered?,
        }
        // After an error, the maintenance runs read the signal.
        let _ = store.signal.refresh(&*store.kv).await;
        store.begin_upgrade().await;
        store.prepare_first_commits().await;
        Ok(store)
    }

    /// Opens the store for reading only. No other process knows this instance, so the caller must neither write to the
    /// store nor close it.
    pub fn open_to_read(kv: Arc<dyn KeyValue>, options: AnnaOptions) -> Self {
        let log = LogName { node: options.node.clone(), incarnation: options.incarnation.clone() };
        let proposer = Proposer::new(kv.clone(), &log);
        let first = Incarnation::new(log.clone(), options.bucket_entries, proposer.catalog.clone());
        Self {
            isolation: options.isolation.clone().map(|runtime| Isolation::new(runtime, &log)),
            ignores_claims: AtomicBool::new(false),
            used_names: UsedNames::default(),
            inherited: Mutex::default(),
            own_log: OwnLog::new(first),
            name: log,
            moved: log::retire::Moved::default(),
            proposer,
            registration: Registration::default(),
            ids: Ids::default(),
            original: Original::default(),
            foreign: Mutex::default(),
            emptied_by_others: Mutex::default(),
            published_keys: Mutex::default(),
            look_ahead: LookAhead::default(),
            looking_ahead: tokio::sync::Mutex::default(),
            duties: None,
            outage: Mutex::default(),
            losses: Losses::new(options.refuses_after_loss),
            unlogged: Unlogged::default(),
            witnesses: Mutex::default(),
            signal: Signal::default(),
            upgrade: Mutex::default(),
            compacting: tokio::sync::Mutex::default(),
            sweep_cursor: Mutex::default(),
            sweep_plan: Mutex::default(),
            recent_outcomes: Mutex::default(),
            last_scan: log::read::LastScan::default(),
            followed: AtomicU64::new(0),
            lacks_commits: AtomicBool::new(false),
            sightings: Mutex::default(),
            dead: Mutex::default(),
            after_crash: false,
            is_readable: AtomicBool::new(false),
            cache_report: Mutex::default(),
            kv,
            options,
        }
    }
}

#[async_trait]
impl Storage for AnnaStore {
    fn profile(&self) -> Profile {
        Profile {
            is_shared: true,
            // Compaction copies live entries of old buckets to the end of the log.
            log_is_in_order: false,
            // Compaction repeats live entries. Dead entries stay until their bucket is removed.
            log_repeats_commits: true,
            collects_garbage: self.options.collects,
            has_plain_keys: true,
            guards: match self.isolation {
                Some(_) => GuardSupport::Keys,
                None => GuardSupport::Nothing(
                    "its store in Anna has no isolation levels; to add them, stop all sidecars and start them with \
                     --anna-isolation, or for a local cluster run aft cluster up --anna-isolation",
                ),
            },
            write_delay_max: self.after_crash.then_some(self.options.write_delay_max),
            ..Profile::default()
        }
    }

    async fn commit(&self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        self.ensure_no_loss()?;
        self.signal.announce(&*self.kv);
        let outcome = match &self.isolation {
            Some(isolation) => Box::pin(self.claim_and_commit(isolation, batch)).await?,
            None => self.commit_batch(batch).await?,
        };
        if let Outcome::Committed(commit) = &outcome {
            self.remember_ending(commit);
            self.sweep_plan.lock().note_written([commit]);
        }
        Ok(outcome)
    }

    fn commit_refusal(&self) -> Option<String> {
        let refusal = self.losses.refusal().or_else(|| self.exclusion());
        refusal.or_else(|| self.outage_cause()).or_else(|| self.unregistered_log())
    }

    fn commit_obstacle(&self) -> Option<String> {
        self.exclusion().or_else(|| self.missing_majority()).or_else(|| self.unregistered_log())
    }

    async fn outcome(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        self.ensure_readable().await?;
        let _turn = self.ids.lock(id).await;
        let outcome = self.decided(id).await;
        self.ensure_no_loss().and(outcome)
    }

    async fn settle_aborted(&self, id: &TransactionId) -> Result<Outcome, StorageError> {
        self.ensure_no_loss()?;
        self.abort(id).await
    }

    async fn versions(
        &self,
        wanted: &[(Key, Version)],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let values = self.read_unless_lost(wanted).await;
        self.ensure_no_loss().and(values)
    }

    async fn commits_since(
        &self,
        position: &LogPosition,
        scope: LogScope,
    ) -> Result<LogPage, StorageError> {
        self.unlogged.is_following.fetch_or(scope == LogScope::Others, Ordering::Relaxed);
        self.ensure_readable().await?;
        let own = self.log();
        let skip = (scope == LogScope::Others).then_some(&own.name);
        let log::read::Found { mut page, is_whole, unpublished, lost_buckets, idle_reads } =
            log::read::commits_since(&self.proposer, &self.last_scan, position, skip).await?;
        self.watch(&page.commits, unpublished);
        self.lacks_commits.store(!is_whole, Ordering::Relaxed);
        self.followed.fetch_add(u64::from(page.end), Ordering::Relaxed);
        self.signal.note_scan(idle_reads + losses::witnesses::READ_PER_SCAN);
        if page.end {
            self.witnesses.lock().note_scan();
        }
        if lost_buckets > 0 {
            self.losses
                .note_lost_commits(&format!("{lost_buckets} parts of the commit logs are gone"));
        }
        self.salvage_in_scan(&mut page, scope).await;
        if scope == LogScope::Others {
            let moved = self.moved.take();
            self.watch(&moved, Vec::new());
            page.commits.extend(moved);
        }
        self.sweep_plan.lock().note_written(&page.commits);
        Ok(page)
    }

    fn log_signal(&self) -> Option<LogSignal> {
        self.signal.current()
    }

    async fn latest_versions(
        &self,
        keys: &[Key],
    ) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
        self.ensure_no_loss()?;
        if self.lacks_commits.load(Ordering::Relaxed) {
            // Some latest versions are only in the log and have no latest-version object yet.
            let why = "a part of the commit log cannot be read, so the latest version is unknown";
            return Err(StorageError::Unconfirmed(why.into()));
        }
        let found = together(keys.iter().map(|key| self.latest_version(key))).await?;
        self.admit_looked_up(found.iter().flatten().cloned().collect()).await?;
        for commit in found.iter().flatten() {
            self.mend_latest_versions(commit).await?;
        }
        self.ensure_no_loss().map(|()| found)
    }

    async fn set_latest_versions(&self, newest: &[(Key, Arc<Commit>)]) -> Result<(), StorageError> {
        latest_versions::set(&*self.kv, newest).await
    }

    async fn collect(&self, garbage: &Garbage) -> Result<(), StorageError> {
        // The next grace period of this node needs a log scan of each other one.
        self.signal.announce(&*self.kv);
        self.delete(garbage).await?;
        match self.compact().await {
            // The garbage is deleted nevertheless. The log keeps its length until the next start.
            Err(StorageError::Damaged(why)) => {
                tracing::debug!("cannot compact the commit log: {why}");
                Ok(())
            }
            compacted => compacted,
        }
    }

    async fn sweep(&self, sweep: &Sweep) -> Result<Swept, StorageError> {
        if let Some(isolation) = &self.isolation {
            isolation.forget_before(sweep.outcomes_before);
        }
        self.sweep_own(sweep).await
    }

    async fn horizon_record(&self) -> Result<Option<Bytes>, StorageError> {
        Ok(Some(garbage::horizon::read(&*self.kv).await?.1))
    }

    async fn replace_horizon(&self, old: &Bytes, new: &Horizon) -> Result<bool, StorageError> {
        garbage::horizon::replace(&*self.kv, old, new).await
    }

    async fn identity(&self) -> Result<Option<StoreIdentity>, StorageError> {
        identity::read(&*self.kv).await
    }

    async fn replace_identity(&self, new: StoreIdentity) -> Result<(), StorageError> {
        identity::replace(&*self.kv, new).await
    }

    async fn usage(&self) -> Result<Usage, StorageError> {
        self.ensure_readable().await?;
        self.count().await
    }

    async fn publish(
        &self,
        key: &Key,
        version: &Version,
        value: &Bytes,
    ) -> Result<(), StorageError> {
        plain::publish::unless_unsuitable(key, self.put_plain(key, version, value).await)?;
        let log = self.log();
        match log.published(&version.writer, 1) {
            Some(flush_point) => log.flush(&*self.kv, flush_point).await,
            None => Ok(()),
        }
    }

    async fn publish_commit(&self, batch: &CommitBatch) -> Result<(), StorageError> {
        if !plain::publish::is_urgent(batch)
            || !self.log().is_published(&batch.commit.version.writer)
        {
            self.publish_own(batch).await?;
        }
        // No client waits for this call.
        self.look_ahead_unless_stalled().await;
        // After a failure, the next maintenance run stores the marks.
        let _ = self.log().flush_marks(&*self.kv).await;
        Ok(())
    }

    async fn maintain_plain_keys(&self, wall_ns: u64) -> Result<(), StorageError> {
        self.foreign.lock().forget_values();
        self.prepare_watermarks(wall_ns);
        // The marks in this log tell other nodes that they need not publish its commits.
        let (marks, others, expired, foreign) = join4(
            self.log().flush_all(&*self.kv),
            self.publish_for_others(),
            self.empty_expired(Timestamp(wall_ns)),
            self.mark_foreign(),
        )
        .await;
        marks.and(others).and(expired).and(foreign)
    }

    async fn unlisted_values(&self) -> Result<Option<&'static str>, StorageError> {
        known_foreign(&*self.kv).await
    }

    async fn direct_keys(&self) -> Result<DirectKeys, StorageError> {
        self.list_direct().await
    }

    async fn direct_value(
        &self,
        key: &str,
        role: Role,
    ) -> Result<Option<DirectWrite>, StorageError> {
        self.read_direct(key, role).await
    }

    async fn write_direct(&self, writes: &[DirectWrite]) -> Result<(), StorageError> {
        self.restore_direct(writes).await
    }

    async fn plain_values(&self, keys: &[Key]) -> Result<Vec<Option<PlainValue>>, StorageError> {
        let found = together(keys.iter().map(|key| self.read_plain(key))).await?;
        let commits = found.iter().flatten().filter_map(|plain| plain.commit.clone());
        self.admit_looked_up(commits.collect()).await?;
        self.ensure_no_loss().map(|()| found)
    }

    async fn initial_values(&self, keys: &[Key]) -> Result<Vec<InitialValue>, StorageError> {
        let values = together(keys.iter().map(|key| self.initial_value(key))).await;
        self.ensure_no_loss().and(values)
    }

    async fn report_cached_keys(&self, cached: Vec<Key>, wall_ns: u64) -> Result<(), StorageError> {
        self.report_cache(cached, wall_ns).await
    }

    fn metrics(&self) -> Vec<StoreMetric> {
        let mut metrics = self.kv.metrics();
        metrics.push(StoreMetric::gauge(
            "logs_to_take_over",
            "Number of commit logs of dead processes that this process still has to take over",
            self.dead.lock().len() as u64,
        ));
        metrics.extend(self.losses.metrics());
        metrics
    }

    fn prefetch(&self, id: &TransactionId) {
        if id.is_generated() {
            // The read would leave the names in Anna, and the commit hardly needs them.
            return;
        }
        self.kv.warm_up(&names::outcome(id));
        self.kv.warm_up(&names::promise(id));
    }

    async fn maintain(&self) -> Result<(), StorageError> {
        self.look_ahead_for_others();
        self.recent_outcomes.lock().age();
        let signal = async {
            let refreshed = self.signal.refresh(&*self.kv).await;
            refreshed.and(self.ask_witnesses().await)
        };
        let (registered, signalled, (), ()) =
            join4(self.keep_registered(), signal, self.probe_new_names(), self.look_ahead()).await;
        registered?;
        self.tombstones().flush(&*self.kv).await.and(signalled)
    }

    async fn recover_dead_logs(&self, wall_ns: u64) -> Result<Vec<Arc<Commit>>, StorageError> {
        self.take_over_predecessors(wall_ns).await
    }

    async fn merge(
        &self,
        key: &Key,
        lattice: LatticeType,
        payload: &Bytes,
    ) -> Result<(), StorageError> {
        if !plain::may_be_written(key) {
            return Err(StorageError::Refused(format!(
                "the key {key:?} is reserved and cannot be written as a plain key"
            )));
        }
        let value = Lattice::from_payload(lattice, payload.clone());
        let value = value.map_err(|error| StorageError::Refused(error.to_string()))?;
        self.foreign.lock().meet();
        match key.is_future() {
            true => self.used_names.note_new(key.as_str()),
            false => self.used_names.note(key.as_str()),
        }
        match key.is_future() {
            // The caller may read any replica.
            true => self.kv.put_everywhere(key.as_str(), value).await,
            false => self.kv.put(key.as_str(), value).await,
        }
    }

    async fn close(&self) {
        // If this write fails, the next sidecar that meets a foreign value leaves the mark.
        let _ = self.mark_foreign().await;
        let log = self.log();
        if log.flush_all(&*self.kv).await.is_ok() && !self.ids.anything_sent() {
            let own = log.name.incarnation.clone();
            // If this write fails, the next incarnation only waits longer before it takes over the log.
            let _ = self.update_node_logs(|logs| logs.ended.push(own)).await;
        }
        // If this write fails, idle sidecars find the last commits with their next scan.
        let _ = self.signal.raise(&*self.kv).await;
        // If this write fails, Anna keeps the updates for the next incarnation.
        let _ = self.withdraw_cache_report().await;
    }
}

#[cfg(test)]
mod tests;
