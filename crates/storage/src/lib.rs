//! Storage backends: the [`Storage`] trait, one module for each backend, and the [`conformance`] suite that every
//! backend must pass.
//!
//! To add a backend, read `docs/adding-a-store.md`. The worked example is `examples/store_in_a_file.rs`.
//!
//! A backend knows nothing about running transactions. It has three duties:
//!
//! - It makes the versions of a commit and the commit itself durable together.
//! - It keeps the first outcome of each transaction id.
//! - It returns the commits in the order of its log.
#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use aft_core::{Commit, Key, NewerFormat, Outcome, Survey, Timestamp, TransactionId, Version};
pub use codec::{commit_of, record_of};

pub use aft_core::KeyRange;
pub use aft_wire::anna::LatticeType;
pub use garbage::{Garbage, Share, Superseded, Sweep, Swept, Usage};
pub use guard::{Floors, GuardSupport, Guards};
pub use identity::StoreIdentity;
pub use listing::{Direction, KeyPage, LatestPage, PageRequest};
pub use lookups::{LatestVersion, LogEnd, OlderVersion, end_of_long_log};
pub use metric::StoreMetric;
pub use plain::{InitialValue, Overwritten, PlainValue};
pub use profile::Profile;
pub use together::{Together, together};

pub mod claims;
pub mod clock;
pub mod codec;
pub mod collector;
pub mod conformance;
pub mod direct;
pub mod direct_commits;
pub mod excerpts;
pub mod format_watch;
mod garbage;
mod guard;
pub mod hints;
pub mod histories;
pub mod horizon;
mod identity;
pub mod late;
mod listing;
pub mod log_failure;
mod lookups;
pub mod memory;
mod metric;
pub mod original;
pub mod outcome_object;
mod plain;
pub mod position;
mod profile;
pub mod progress;
pub mod queue;
pub mod range_set;
pub mod ready;
pub mod remains;
pub mod runtime;
pub mod server_clock;
pub mod sets;
pub mod sizes;
pub mod snapshot;
mod together;

/// Largest value that any store accepts, in bytes. A message of the wire protocol must stay below 2 GiB.
pub const VALUE_BYTES_MAX: usize = 1 << 30;

/// Number of values that a store reads first if it knows nothing of their sizes.
const FIRST_VALUES: usize = 8;

/// Why a storage operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The operation wrote nothing and will write nothing later. The caller may give the operation up.
    ///
    /// One case stays open: an earlier, identical call that was never confirmed may still take effect.
    #[error("the store refused the operation: {0}")]
    Refused(String),
    /// As for `Refused`, and a retry cannot succeed: the request does not fit the data or the limits of the store.
    #[error("the store cannot accept this operation, and a retry cannot succeed: {0}")]
    Unsuitable(String),
    /// The operation wrote nothing and will write nothing later. The transaction id was used so long ago that the store
    /// has forgotten its outcome, so the store decides no new outcome for this id.
    #[error("the store has forgotten the outcome: {0}")]
    Forgotten(String),
    /// The commit relied on versions that are not the latest ones any more. The commit wrote nothing and will write nothing
    /// later, whether it is sent again or not. Contains the commits that wrote the newer versions, as far as the store knows
    /// them.
    ///
    /// Without any commit, the store may only lack a version that was read. If that version arrives, an earlier call that was
    /// never confirmed may still take effect.
    #[error("other transactions have committed newer versions of keys that this commit relies on")]
    Conflict(Vec<Arc<Commit>>),
    /// The timestamp of the commit is not greater than this one, which a guarded commit has claimed for one of the keys, or
    /// which [one of them has](Storage::commit_as_latest). The commit wrote nothing and will write nothing later. The node sends it
    /// again with a greater timestamp.
    #[error("another transaction has claimed the keys of this commit up to timestamp {}", .0.0)]
    Stale(Timestamp),
    /// The operation may or may not have taken effect. Repeating the identical operation is safe.
    #[error("the store did not confirm the operation: {0}")]
    Unconfirmed(String),
    /// The store returned data that cannot be decoded.
    #[error("the store holds damaged data: {0}")]
    Damaged(String),
    /// The store has lost the latest value of this key. Only a new commit gives the key a value again.
    #[error("the store has lost the value of {}", .0.abbreviated())]
    Lost(Key),
    /// A newer version of aft wrote the store. The operation wrote nothing and will write nothing later.
    #[error(transparent)]
    Newer(#[from] NewerFormat),
}

impl StorageError {
    /// Whether the operation certainly wrote nothing and will write nothing later.
    pub fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::Refused(_)
                | Self::Unsuitable(_)
                | Self::Forgotten(_)
                | Self::Newer(_)
                | Self::Conflict(_)
                | Self::Stale(_)
        )
    }
}

/// One reading of a store's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// Earliest time that the store's clock may show, in nanoseconds since the Unix epoch.
    pub wall_ns: u64,
    /// How far the store's clock may be ahead of `wall_ns`: the reply took time to arrive, or contains whole seconds
    /// only.
    pub slack: Duration,
}

impl ClockReading {
    /// The reading as of a time that is later by `passed`.
    #[must_use]
    pub fn after(self, passed: Duration) -> Self {
        let passed_ns = u64::try_from(passed.as_nanos()).unwrap_or(u64::MAX);
        Self { wall_ns: self.wall_ns.saturating_add(passed_ns), ..self }
    }

    /// Whether a clock that shows `wall_ns` now certainly differs from the store's clock by more than `bound`.
    pub fn differs_by_more(&self, wall_ns: u64, bound: Duration) -> bool {
        let ahead = Duration::from_nanos(wall_ns.saturating_sub(self.wall_ns));
        let behind = Duration::from_nanos(self.wall_ns.saturating_sub(wall_ns));
        ahead > bound + self.slack || behind > bound
    }
}

/// The data that a transaction makes durable when it commits.
#[derive(Debug, Clone)]
pub struct CommitBatch {
    /// The commit record.
    pub commit: Arc<Commit>,
    /// The written values: one for each key of the commit's write set, in the same order.
    pub values: Vec<Bytes>,
    /// Whether this proposal may use the fast ballot. At most one proposal per transaction id may set this flag.
    ///
    /// The process that generated the id holds the right to set the flag, for the first attempt. That process may hand
    /// the right over together with the attempt, to exactly one other process, which may use it once. All other
    /// processes may still commit the id or settle it as aborted.
    ///
    /// A store can use the flag to save steps. Leaving the flag unset is always correct.
    pub fast_ballot: bool,
    /// What must still be true when the commit takes effect. `None` for a read-atomic transaction. Only for stores whose
    /// [profile](Profile::guards) supports it.
    pub guards: Option<Box<Guards>>,
}

/// A position in a store's commit log: the reader has received every commit before this position. Only the backend that
/// made a position can interpret it. The default is the beginning of the log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogPosition(pub Bytes);

/// One page of the commit log.
#[derive(Debug, Clone)]
pub struct LogPage {
    /// Commits in log order.
    pub commits: Vec<Arc<Commit>>,
    /// Position from which to read the next page.
    pub next: LogPosition,
    /// Whether this page reaches the end of the log: no commit follows `next` yet.
    pub end: bool,
    /// Number of log entries on this page that cannot be decoded, or whose commit record is lost. The backend has
    /// logged and skipped each of these entries.
    ///
    /// The skipped commits are on no page. If this number is not 0, the log may therefore lack the latest version of
    /// any key.
    pub damaged: u64,
}

/// What a store knows about its log without a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSignal {
    /// As a rule, this number changes within seconds of each commit of any process.
    pub changes: u64,
    /// Number of reads that a scan costs if it finds nothing.
    pub scan_reads: u64,
}

/// Selects which commits a reader of the commit log receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogScope {
    /// Commits of all processes.
    All,
    /// Commits of other processes. The store may leave out the commits of this process.
    Others,
}

/// A durable store of versions and commits.
///
/// Every operation is safe to repeat. The caller may drop a future at any time; the operation may still take effect.
#[async_trait]
pub trait Storage: Send + Sync + 'static {
    /// What this store can do.
    fn profile(&self) -> Profile {
        Profile::default()
    }

    /// Makes a commit durable and returns the outcome of its transaction id. The commit consists of its versions, its
    /// commit record, its log entry and its outcome. The versions become durable before the record.
    ///
    /// If the id already has an outcome, nothing of the batch becomes visible, and the call returns the existing
    /// outcome.
    ///
    /// If the batch has [guards](Guards) that do not hold, the call returns [`StorageError::Conflict`]. If a guarded commit has
    /// claimed one of the written keys up to a greater timestamp, the call returns [`StorageError::Stale`].
    ///
    /// A batch without keys makes only the outcome durable, in the form that remains of a collected commit. The log may
    /// omit such a commit.
    ///
    /// Every id gets one outcome. This holds
    /// - if several processes commit or settle the id at the same time, and
    /// - if a message of a dead process arrives at any later time.
    ///
    /// As soon as any process has received an outcome, every later call returns the same outcome, until a
    /// [sweep](Self::sweep) forgets it. If the forgotten outcome was ABORTED, the store refuses a late commit of the id
    /// with [`StorageError::Forgotten`].
    async fn commit(&self, batch: CommitBatch) -> Result<Outcome, StorageError>;

    /// Like [`commit`](Self::commit), but returns [`StorageError::Stale`] if a written key has a version whose timestamp is not
    /// below that of the batch. The error has the greatest such timestamp or floor. Only for stores whose
    /// [profile](Profile::checks_latest) supports it.
    ///
    /// The check belongs to the step that decides the commit, and an existing outcome of the id comes first.
    async fn commit_as_latest(&self, _batch: CommitBatch) -> Result<Outcome, StorageError> {
        Err(StorageError::Unsuitable("this store does not compare a commit with its keys".into()))
    }

    /// Returns the outcome of a transaction id, or `None` if the id has no outcome yet. An id without an outcome may
    /// get one at any time, because a commit that was sent earlier may still arrive. Its sender may even be dead by
    /// then.
    async fn outcome(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError>;

    /// Makes `Aborted` the durable outcome of a transaction id, unless the id already has an outcome. Returns the
    /// outcome that the id has afterwards. A store that knows that it may have forgotten an outcome of the id refuses with
    /// [`StorageError::Forgotten`].
    async fn settle_aborted(&self, id: &TransactionId) -> Result<Outcome, StorageError>;

    /// Returns the values of the wanted versions, in the order of `wanted`. The entry is `None` for a version that does
    /// not exist.
    async fn versions(&self, wanted: &[(Key, Version)])
    -> Result<Vec<Option<Bytes>>, StorageError>;

    /// Returns the values of the first wanted versions, as many as fit into `bytes_max`. The list is empty if the first value does
    /// not fit.
    ///
    /// A store that learns a size only by reading the value stops soon after it has exceeded `bytes_max`. The default does so.
    async fn versions_within(
        &self,
        wanted: &[(Key, Version)],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let mut steps = sizes::Steps::new(bytes_max, FIRST_VALUES);
        let (mut found, mut rest) = (Vec::new(), wanted);
        while let Some(count) = steps.count().filter(|_| !rest.is_empty()) {
            let (some, later) = rest.split_at(count.min(rest.len()));
            let values = self.versions(some).await?;
            steps.note(&values);
            steps.grow();
            found.extend(values);
            rest = later;
        }
        Ok(found)
    }

    /// Returns the first keys of a range that have a committed version, at most `max`. Only for stores whose
    /// [profile](Profile::lists_keys) supports it.
    ///
    /// The list has every key that an acknowledged commit wrote before this call began, except keys that a sweep has
    /// forgotten. It may also have other keys.
    async fn keys(&self, _range: &KeyRange, _max: usize) -> Result<KeyPage, StorageError> {
        Err(StorageError::Refused("this store cannot list keys".into()))
    }

    /// Like [`keys`](Self::keys), but returns the greatest keys of a range that are less than `before`, in descending order.
    ///
    /// The default reads the whole range with `keys`. A store that can search backwards should replace it.
    async fn last_keys(
        &self,
        range: &KeyRange,
        before: Option<&Key>,
        max: usize,
    ) -> Result<KeyPage, StorageError> {
        listing::last_keys_by_reading_all(self, range, before, max).await
    }

    /// Lists keys, and may also bring their [latest versions](Self::read_latest). That saves a node which follows no log a round
    /// trip. The default brings none.
    async fn read_page(&self, request: &PageRequest) -> Result<LatestPage, StorageError> {
        listing::page_without_versions(self, request).await
    }

    /// Returns the commits that follow `position` in the log. Their number is bounded. A position is valid only for the
    /// scope with which it was read.
    async fn commits_since(
        &self,
        position: &LogPosition,
        scope: LogScope,
    ) -> Result<LogPage, StorageError>;

    /// [`commits_since`](Self::commits_since), and then [`clock`](Self::clock). A store may do both in one round trip.
    #[doc(hidden)]
    async fn commits_and_clock(
        &self,
        position: &LogPosition,
        scope: LogScope,
    ) -> (Result<LogPage, StorageError>, Option<ClockReading>) {
        let page = self.commits_since(position, scope).await;
        (page, self.clock().await)
    }

    /// The present end of the log. From now on, [`latest_versions`](Self::latest_versions) and
    /// [`older_versions`](Self::older_versions) cover every commit before it. `None` if the store cannot promise that, or not yet:
    /// the node then reads the whole log.
    async fn log_end(&self) -> Result<Option<LogEnd>, StorageError> {
        Ok(None)
    }

    /// How often [`commits_since`](Self::commits_since) has found that the server was restarted or replaced. Such a server
    /// may lack acknowledged commits. When the number changes, the node drops all that it knows of the store, and begins
    /// again as at its start.
    fn failovers(&self) -> u64 {
        0
    }

    /// Names the history in which [`failovers`](Self::failovers) has last found the server. All processes get the same number for
    /// one history, so a token can tell that it is from before a failover. 0 if the store loses no commits in this way.
    fn history(&self) -> u64 {
        0
    }

    /// How often the server has refused a new connection since the store was opened, for a reason that does not pass by itself,
    /// such as an expired password.
    fn refused_logins(&self) -> u64 {
        0
    }

    /// Tells a node that follows no log what a scan of the log would tell beside commits. Reads the store's clock, and brings
    /// [`failovers`](Self::failovers), [`newer_format`](Self::newer_format) and [`commit_refusal`](Self::commit_refusal) up to
    /// date. Only a store whose look-ups cover every acknowledged commit may support this.
    async fn check_in(&self) -> Result<ClockReading, StorageError> {
        Err(StorageError::Unsuitable("this store serves no ephemeral sidecar".into()))
    }

    /// Takes messages from the [ready list](ready) of a group. A shared store whose [index is a cache](Profile::index_is_cache) must
    /// support this; [`LocalLists`](ready::LocalLists) does it for any such store.
    async fn pick(&self, _pick: &ready::Pick) -> Result<ready::Picked, StorageError> {
        Err(StorageError::Unsuitable("this store keeps no ready lists".into()))
    }

    /// Subscribes to the [`hints`] of other processes. Returns when each later commit sends one. After
    /// [`StorageError::Unsuitable`], no hint can arrive, and the caller polls.
    async fn subscribe(&self, _reach: hints::Reach) -> Result<hints::Hints, StorageError> {
        Err(StorageError::Unsuitable("this store sends no hints".into()))
    }

    /// Tells the store that a transaction id is in use. The store may look up in advance what it needs for the id's
    /// commit.
    fn prefetch(&self, _id: &TransactionId) {}

    /// Does regular maintenance. The caller runs this about once per second.
    async fn maintain(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Reads the number of the store's format again if that is due, and fails while the number has risen. The caller runs this
    /// about once per second.
    async fn watch_format(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// The newer format that this store has found since it was opened. The caller then writes nothing.
    fn newer_format(&self) -> Option<NewerFormat> {
        None
    }

    /// Takes over the logs of dead processes and deletes objects that no process needs any more. Returns the commits
    /// that the dead processes left behind and that the log did not contain before.
    ///
    /// The caller runs this after [`write_delay_max`](Profile::write_delay_max) has passed, and repeats the call until it
    /// succeeds. `wall_ns` is the current time in nanoseconds since the Unix epoch. If a commit has a later timestamp,
    /// the store keeps the versions that this commit supersedes.
    async fn recover_dead_logs(&self, _wall_ns: u64) -> Result<Vec<Arc<Commit>>, StorageError> {
        Ok(Vec::new())
    }

    /// Returns the commit that wrote the latest version of each key, in the order of the keys. `None` means that the
    /// store knows no committed version of the key.
    ///
    /// A returned commit is at least as new as every commit that, before this call began,
    /// - was passed to [`set_latest_versions`](Self::set_latest_versions), or
    /// - superseded a version that was [collected](Self::collect).
    ///
    /// If each commit records the latest versions itself, a returned commit is also at least as new as every
    /// acknowledged commit.
    async fn latest_versions(
        &self,
        _keys: &[Key],
    ) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
        Err(StorageError::Refused("this store cannot look up the latest version of a key".into()))
    }

    /// Like [`latest_versions`](Self::latest_versions), but may also bring values, of at most `bytes_max` in all. That saves a
    /// round trip. The default brings none. A large commit may come as an [excerpt](excerpts).
    async fn read_latest(
        &self,
        keys: &[Key],
        _bytes_max: usize,
    ) -> Result<Vec<Option<LatestVersion>>, StorageError> {
        self.latest_versions(keys).await.map(LatestVersion::without_values)
    }

    /// Tells of one moment which of some commits the store had, and the latest versions of keys. The survey may leave out any commit,
    /// and the node then reads its whole record. So only a store that returns [excerpts] needs to replace the default.
    async fn survey(&self, _request: &excerpts::SurveyRequest) -> Result<Survey, StorageError> {
        Ok(Survey::default())
    }

    /// For each key, the newest version with a timestamp before its bound, among all acknowledged commits.
    ///
    /// A node asks this if it has evicted a key, and the latest version does not fit what a transaction has read. With the
    /// default, such a transaction is aborted.
    async fn older_versions(
        &self,
        wanted: &[(Key, Timestamp)],
    ) -> Result<Vec<OlderVersion>, StorageError> {
        Ok(vec![OlderVersion::Collected; wanted.len()])
    }

    /// Makes sure that [`latest_versions`](Self::latest_versions) returns these commits or newer ones. A store does
    /// nothing here if each commit records the latest versions itself.
    async fn set_latest_versions(
        &self,
        _newest: &[(Key, Arc<Commit>)],
    ) -> Result<(), StorageError> {
        Ok(())
    }

    /// Deletes superseded versions that no running transaction can need. If a commit has no versions left, its record
    /// is deleted as well. Deleting a version again is no error. Log positions stay valid.
    async fn collect(&self, _garbage: &Garbage) -> Result<(), StorageError> {
        Ok(())
    }

    /// Continues the sweep: examines the next part of the store and deletes the entries that are old enough. This
    /// instance remembers where the sweep stopped.
    async fn sweep(&self, _sweep: &Sweep) -> Result<Swept, StorageError> {
        Ok(Swept { end: true, ..Swept::default() })
    }

    /// Takes one bounded step of the [collector], unless another process is taking one. Sets [`Swept::end`] if no other step is
    /// due. Only for stores whose [profile](Profile::index_is_cache) supports it.
    async fn follow_log(&self, _sweep: &Sweep, _now: Timestamp) -> Result<Swept, StorageError> {
        Ok(Swept { end: true, ..Swept::default() })
    }

    /// When a sweep of the whole store has last ended, in any process; 0 if none has. `None` if the store does not keep this time.
    /// The first sweep of a node then comes one [interval](Profile::sweep_interval) after its start.
    async fn last_sweep(&self) -> Result<Option<Timestamp>, StorageError> {
        Ok(None)
    }

    /// The stored record of the [`horizon`], which is empty until the first one is stored. `None` if this store keeps no such
    /// record. Deleted keys then stay for ever, if the store is shared.
    async fn horizon_record(&self) -> Result<Option<Bytes>, StorageError> {
        Ok(None)
    }

    /// Stores the record of a horizon if the stored record is `old`. Returns whether it was.
    ///
    /// Before any process can read the new record, a shared store refuses commits and ids below its marks with
    /// [`StorageError::Forgotten`].
    async fn replace_horizon(
        &self,
        _old: &Bytes,
        _new: &horizon::Horizon,
    ) -> Result<bool, StorageError> {
        Err(StorageError::Unsuitable("this store keeps no horizon".into()))
    }

    /// Reads the store's identity, or `None` if it has none. The read must see each replacement that was confirmed before.
    async fn identity(&self) -> Result<Option<StoreIdentity>, StorageError> {
        Ok(None)
    }

    /// Replaces the store's identity. Of concurrent replacements, any one may stay. With the default, the sidecars of this store
    /// cannot tell a peer of another store from their own.
    async fn replace_identity(&self, _new: StoreIdentity) -> Result<(), StorageError> {
        Err(StorageError::Unsuitable("this store keeps no identity".into()))
    }

    /// Counts the keys, versions, log entries and outcomes in the store.
    async fn usage(&self) -> Result<Usage, StorageError> {
        Err(StorageError::Refused("this store cannot count its contents".into()))
    }

    /// Reads the contents of the store as of now, while commits go on. `None` if this store cannot do so. `checkpoint` is
    /// empty, or the last [checkpoint](snapshot::SnapshotItem::Checkpoint) of an earlier snapshot. The call may block.
    fn snapshot(&self, _checkpoint: &str) -> Option<Result<snapshot::Snapshot, StorageError>> {
        None
    }

    /// Notes that this store is a copy of one that has [forgotten](Profile::forgotten_before) outcomes. A store that keeps no
    /// such time does nothing.
    async fn note_forgotten(&self, _before: Timestamp) -> Result<(), StorageError> {
        Ok(())
    }

    /// Publishes a committed value as a plain value, unless the plain key already has a newer value.
    async fn publish(
        &self,
        _key: &Key,
        _version: &Version,
        _value: &Bytes,
    ) -> Result<(), StorageError> {
        Ok(())
    }

    /// Publishes all values of a commit.
    async fn publish_commit(&self, batch: &CommitBatch) -> Result<(), StorageError> {
        for (written, value) in batch.commit.keys.iter().zip(&batch.values) {
            self.publish(&written.key, &batch.commit.version, value).await?;
        }
        Ok(())
    }

    /// Keeps the plain keys up to date: publishes what dead processes have left unpublished, and removes the values that have
    /// expired by `wall_ns`. A sidecar runs this about once per second.
    async fn maintain_plain_keys(&self, _wall_ns: u64) -> Result<(), StorageError> {
        Ok(())
    }

    /// Says what the store is known to hold beside commits, if it cannot list these plain values.
    async fn unlisted_values(&self) -> Result<Option<&'static str>, StorageError> {
        Ok(None)
    }

    /// Lists the keys that are known to have been written directly. For backups.
    async fn direct_keys(&self) -> Result<direct::DirectKeys, StorageError> {
        Ok(direct::DirectKeys::default())
    }

    /// Reads the directly written value of a key. `None` if there is none, or if the key's stored latest version hides it.
    async fn direct_value(
        &self,
        _key: &str,
        _listed_as: direct::Role,
    ) -> Result<Option<direct::DirectWrite>, StorageError> {
        Ok(None)
    }

    /// Restores directly written values without a commit, so that later direct writes of their keys take effect.
    async fn write_direct(&self, _writes: &[direct::DirectWrite]) -> Result<(), StorageError> {
        Err(StorageError::Unsuitable("this store takes no direct writes".into()))
    }

    /// Returns the plain value of each key, in the order of the keys. The entry is `None` if a key has no plain value.
    async fn plain_values(&self, keys: &[Key]) -> Result<Vec<Option<PlainValue>>, StorageError> {
        Ok(vec![None; keys.len()])
    }

    /// Returns what each key held before its first commit, in the order of the keys. The answer covers each publication that
    /// [`plain_values`](Self::plain_values) has shown before.
    async fn initial_values(&self, keys: &[Key]) -> Result<Vec<InitialValue>, StorageError> {
        Ok(vec![InitialValue::default(); keys.len()])
    }

    /// Merges a value into a plain key. The value's lattice type is not last-writer-wins.
    async fn merge(
        &self,
        _key: &Key,
        lattice: LatticeType,
        _payload: &Bytes,
    ) -> Result<(), StorageError> {
        Err(StorageError::Refused(format!(
            "this store does not merge values of lattice type {}",
            lattice.as_str_name()
        )))
    }

    /// Reports to other programs which user keys this node has cached. `wall_ns` is the time of the report in
    /// nanoseconds since the Unix epoch. The report with the greater time replaces the other one.
    async fn report_cached_keys(
        &self,
        _cached: Vec<Key>,
        _wall_ns: u64,
    ) -> Result<(), StorageError> {
        Ok(())
    }

    /// Why the store refuses commits at present, or `None` if it accepts them. A store refuses commits while it could
    /// lose acknowledged commits. Reads continue.
    fn commit_refusal(&self) -> Option<String> {
        None
    }

    /// Like [`commit_refusal`](Self::commit_refusal), but without the reasons that fail only some commits, on all nodes alike.
    fn commit_obstacle(&self) -> Option<String> {
        self.commit_refusal()
    }

    /// Why this store has not been able to read the commits of other nodes for some time, or `None` if it can read
    /// them.
    fn log_read_failure(&self) -> Option<String> {
        None
    }

    /// Tells an idle node when a log scan is worth its cost. [`maintain`](Self::maintain) keeps the signal up to date. `None` if
    /// the store has no such signal, or cannot read it at present.
    fn log_signal(&self) -> Option<LogSignal> {
        None
    }

    /// Returns a reading of the store's own clock. `None` means that the store has no clock, or has not reported its
    /// time yet.
    async fn clock(&self) -> Option<ClockReading> {
        None
    }

    /// Numbers about the connection to the store, for operators.
    fn metrics(&self) -> Vec<StoreMetric> {
        Vec::new()
    }

    /// Ends background work and releases the store. The caller must not use the store afterwards.
    async fn close(&self) {}
}
