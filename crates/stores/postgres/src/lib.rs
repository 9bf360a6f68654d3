//! A store in PostgreSQL: tables and functions in one schema of a database.
//!
//! `schema.sql` has the tables. A commit is one call of the function `decide_single`, which runs in a database transaction of
//! its own. Commits that wait together share a call of `decide_together` instead. The promises of [`Storage`] rest on that:
//!
//! - **One outcome.** The outcomes have the transaction id as their primary key. Of two insertions of the same id, the
//!   later one waits for the end of the first one, and then finds its outcome.
//! - **All or nothing.** The versions, the commit record and the log entry become visible together. So the tables never
//!   hold a version without a commit.
//! - **The latest version** of a key is the last one in the primary key of the versions. No table repeats it.
//! - **The log** is explained in [`log`].
//! - **Synchronous standbys** have each outcome before the store reports it. A decision waits for them in the server, and
//!   `standbys` explains how a read does.
//! - **Garbage.** The function `collect` deletes a version only if a newer one is stored. A commit whose last version is
//!   deleted leaves the log in the same step. A sweep deletes versions that have ended in the same way.
//! - **Guards.** The first guarded commit of a store sets a mark. From then on, each commit locks its keys in the function
//!   `find_refusal`, and compares its timestamp with the floors of these keys. Without the mark, no commit does that.
//! - **Ready lists** are the tables and functions of `ready.sql`, `ready_entries.sql` and `pick.sql`.
//! - **No lock waits for a client.** The server sends an answer before it commits, unless the answer fits into its buffer of 8 KiB.
//!   So a statement that takes locks has a short answer, or commits first, as `pick.sql` does.
//!
//! # Layout
//!
//! [`call`] is the border between the store and a server. Below it, `client` speaks to PostgreSQL (feature `client`).
//! In the simulator, [`model`] takes the place of the client. Above the border, this module implements [`Storage`],
//! `repeat` repeats calls, `gather` and `groups` send several at once, `chains` keeps their order,
//! `guards` has what guarded commits need, and `sweep` walks through the versions.
#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;

use aft_core::{
    Commit, Key, KeyRange, NewerFormat, Outcome, Survey, Timestamp, TransactionId, Version,
    WrittenKey, refuse_newer,
};
use aft_storage::collector::{Collector, SWEEP_INTERVAL};
use aft_storage::excerpts::SurveyRequest;
use aft_storage::format_watch::FormatWatch;
use aft_storage::hints::{Hints, Reach};
use aft_storage::histories::Histories;
use aft_storage::horizon::Horizon;
use aft_storage::ready::{Pick, Picked};
use aft_storage::runtime::Runtime;
use aft_storage::{
    ClockReading, CommitBatch, Garbage, GuardSupport, KeyPage, LatestPage, LogEnd, LogPage,
    LogPosition, LogScope, OlderVersion, PageRequest, Profile, Storage, StorageError,
    StoreIdentity, StoreMetric, Sweep, Swept, Usage, codec, remains, sizes,
};
use aft_wire::TransactionRecord;

pub mod call;
mod chains;
mod check_in;
#[cfg(feature = "client")]
pub mod client;
mod collector;
mod gather;
mod groups;
mod guards;
mod listing;
pub mod log;
mod lookups;
pub mod model;
pub mod names;
mod ready;
mod repeat;
mod standbys;
mod sweep;

use call::{Call, Decision, Failure, NewCommit, NewValue, Reply, Server, Status, StoredGuards};
use gather::Gathering;
use groups::{Decider, Lookups};
use log::LogMark;
use names::{StoredVersion, TextRange};
use repeat::{RepeatingServer, mismatch};
use standbys::Standbys;

/// Number of the format that this code reads and writes.
pub(crate) const FORMAT: i32 = 2;
/// Largest commit, in bytes of its keys and values. The server needs several times this memory for a commit.
const COMMIT_BYTES_MAX: usize = 256 << 20;
/// Largest number of versions in one call.
const VERSIONS_AT_ONCE: usize = 500;
/// Largest number of commits on a page of the log, apart from late ones.
const PAGE_COMMITS_MAX: i64 = 1024;

/// Options of a [`PostgresStore`].
#[derive(Debug, Clone)]
pub struct PostgresOptions {
    /// Time limit for sending a call with all repetitions, and again for its answer. Large commits get more time.
    pub timeout: Duration,
    /// Number that identifies this incarnation of the process. Each commit is stored with the number of its writer.
    pub instance: u64,
}

/// A [`Storage`] in PostgreSQL; see the [module documentation](self).
#[derive(Debug)]
pub struct PostgresStore {
    server: RepeatingServer,
    decider: Decider,
    lookups: Arc<Gathering<Lookups>>,
    standbys: Arc<Standbys>,
    writer: i64,
    /// The last known state of the server.
    status: Mutex<Status>,
    format: FormatWatch,
    walk: tokio::sync::Mutex<sweep::Walk>,
    collector: Collector,
    histories: Histories,
    local_lists: ready::Fallback,
}

impl PostgresStore {
    /// A store on a server that has the tables.
    pub fn new(
        server: Arc<dyn Server>,
        runtime: Arc<dyn Runtime>,
        options: &PostgresOptions,
    ) -> Self {
        let server = RepeatingServer { server, runtime, timeout: options.timeout };
        Self {
            decider: Decider::new(server.clone()),
            lookups: Gathering::new(Lookups(server.clone()), server.runtime.clone()),
            standbys: Arc::new(Standbys::new(server.clone())),
            server,
            writer: options.instance.cast_signed(),
            status: Mutex::default(),
            format: FormatWatch::default(),
            walk: tokio::sync::Mutex::default(),
            collector: Collector::default(),
            histories: Histories::default(),
            local_lists: ready::Fallback::default(),
        }
    }

    async fn decide_commit(
        &self,
        batch: CommitBatch,
        is_latest: bool,
    ) -> Result<Outcome, StorageError> {
        codec::check(&batch)?;
        check_size(&batch)?;
        let CommitBatch { commit, values, guards, .. } = batch;
        let (record, write_set) = split_record(&commit);
        let new = NewCommit {
            timestamp: commit.version.timestamp.0.cast_signed(),
            attempt: commit.version.writer.clone(),
            writer: self.writer,
            write_set,
            values: commit
                .keys
                .iter()
                .zip(values)
                .map(|(key, value)| new_value(key, value))
                .collect(),
            guards: guards.as_deref().map(StoredGuards::of),
            is_latest,
        };
        let id = commit.version.writer.transaction_id();
        self.decide(Decision { id, record, commit: Some(new) }, Outcome::Committed(commit)).await
    }

    /// Proposes an outcome. Returns the outcome that the id has afterwards.
    async fn decide(&self, decision: Decision, outcome: Outcome) -> Result<Outcome, StorageError> {
        let decision = Arc::new(decision);
        let mut answer = self.decider.ask(decision.clone()).await?;
        if answer == Reply::NoGuards {
            self.server.ask(Call::EnableGuards).await?;
            answer = self.server.ask(Call::Decide(decision.clone())).await?;
        }
        match answer {
            Reply::Outcome(None) => Ok(outcome),
            Reply::Outcome(Some(stored)) => codec::decode_outcome(&decision.id, stored),
            Reply::Stale(floor) => Err(StorageError::Stale(Timestamp(floor.cast_unsigned()))),
            Reply::Overtaken(keys) => Err(self.conflict(keys).await?),
            _ => Err(mismatch()),
        }
    }

    async fn find(&self, call: Call) -> Result<Vec<Option<Bytes>>, StorageError> {
        match self.server.ask(call).await? {
            Reply::Found(found) => Ok(found),
            _ => Err(mismatch()),
        }
    }

    /// Deletes those of these versions that a newer version supersedes. Returns the numbers of deleted versions, and of
    /// commits that left the log. No newer version than one at `up_to` is the reason.
    async fn delete(
        &self,
        versions: Vec<StoredVersion>,
        up_to: Timestamp,
    ) -> Result<(u64, u64), StorageError> {
        let mut deleted = (0, 0);
        for some in versions.chunks(VERSIONS_AT_ONCE) {
            match self.server.ask(Call::Collect(some.into(), sweep::signed(up_to))).await? {
                Reply::Deleted { versions, records } => {
                    deleted = (deleted.0 + versions, deleted.1 + records);
                }
                _ => return Err(mismatch()),
            }
        }
        Ok(deleted)
    }

    async fn read_log(&self, after: LogMark, scope: LogScope) -> Result<LogPage, StorageError> {
        let except = (scope == LogScope::Others).then_some(self.writer);
        let ask =
            |after| self.server.ask(Call::Log { after, except, commits_max: PAGE_COMMITS_MAX });
        let history = after.history;
        let mut answer = ask(after).await?;
        let is_replaced = history != LogMark::default().history
            && matches!(&answer, Reply::Log { now, .. } if now.history != history);
        if is_replaced {
            answer = ask(LogMark::default()).await?;
        }
        let Reply::Log { now, last_entry, primary, rows, is_cut } = answer else {
            return Err(mismatch());
        };
        if self.histories.note(now.history) {
            tracing::info!(
                event = "log.read_from_start",
                "PostgreSQL was restarted or replaced; reading its commit log again"
            );
        }
        // After a crash, the server may give the numbers behind the last commit again.
        let durable = now.up_to(last_entry.unwrap_or(-1));
        self.standbys.confirm_page(primary, &durable, &rows).await?;
        let next = match rows.last() {
            Some(last) if is_cut => durable.up_to(last.entry),
            _ => durable,
        };
        let (mut commits, mut damaged) = (Vec::with_capacity(rows.len()), 0);
        for row in rows {
            match codec::decode_commit(row.record) {
                Ok(commit) => commits.push(commit),
                // A damaged record does not block the other records of the page.
                Err(why) => {
                    damaged += 1;
                    tracing::error!(
                        event = "log.entry_damaged",
                        entry = row.entry,
                        "skipping an entry of the commit log: {why}"
                    );
                }
            }
        }
        log::order_commits_from_sql(&mut commits);
        Ok(LogPage { commits, next: next.encode(), end: !is_cut, damaged })
    }

    fn note_status(&self, status: Status) {
        let is_volatile = status.is_volatile;
        let before = std::mem::replace(&mut *self.status.lock(), status);
        if is_volatile && !before.is_volatile {
            tracing::warn!(
                event = "store.not_durable",
                "PostgreSQL runs with fsync=off: a crash of its machine can destroy the database"
            );
        }
    }

    async fn ask_status(&self) -> Result<Status, StorageError> {
        match self.server.ask(Call::Status).await? {
            Reply::Status(status) => Ok(status),
            _ => Err(mismatch()),
        }
    }
}

/// The record of a commit in two parts, which are the whole record one behind the other: the outcome that remains of a
/// collected commit, and the write set.
fn split_record(commit: &Commit) -> (Bytes, Bytes) {
    let whole = codec::record_of(commit);
    let write_set = TransactionRecord {
        write_set: whole.write_set,
        fresh: whole.fresh,
        expiries: whole.expiries,
        ..Default::default()
    };
    let outcome = codec::encode_commit(&remains::of_commit(commit));
    (outcome.into(), write_set.encode_to_vec().into())
}

/// A written value, as the tables name it.
fn new_value(written: &WrittenKey, value: Bytes) -> NewValue {
    let ends = written.expires != Timestamp::NEVER;
    NewValue {
        key: names::key(&written.key),
        long_key: names::is_long(&written.key)
            .then(|| Bytes::copy_from_slice(written.key.as_str().as_bytes())),
        value,
        expires: ends.then(|| i64::try_from(written.expires.0).unwrap_or(i64::MAX)),
    }
}

fn check_size(batch: &CommitBatch) -> Result<(), StorageError> {
    let keys: usize = batch.commit.keys.iter().map(|written| written.key.as_str().len()).sum();
    let bytes = keys + batch.values.iter().map(Bytes::len).sum::<usize>();
    if bytes <= COMMIT_BYTES_MAX {
        return Ok(());
    }
    let why = format!("a commit has {bytes} bytes; the limit in PostgreSQL is {COMMIT_BYTES_MAX}");
    Err(StorageError::Unsuitable(why))
}

#[async_trait]
impl Storage for PostgresStore {
    fn profile(&self) -> Profile {
        Profile {
            is_shared: true,
            collects_garbage: true,
            lists_keys: true,
            guards: GuardSupport::KeysAndRanges,
            chains_commits: true,
            checks_latest: self.server.server.checks_latest(),
            index_is_cache: true,
            sweep_interval: SWEEP_INTERVAL,
            ..Profile::default()
        }
    }

    async fn commit(&self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        self.decide_commit(batch, false).await
    }

    async fn commit_as_latest(&self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        self.decide_commit(batch, true).await
    }

    async fn outcome(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        let (Some(found), primary) = self.lookups.ask(id.clone()).await? else { return Ok(None) };
        if let Some(primary) = primary {
            self.standbys.confirm_outcome(primary, found.entry).await?;
        }
        codec::decode_outcome(id, found.record).map(Some)
    }

    async fn settle_aborted(&self, id: &TransactionId) -> Result<Outcome, StorageError> {
        let record = codec::encode_outcome(id, &Outcome::Aborted).into();
        self.decide(Decision { id: id.clone(), record, commit: None }, Outcome::Aborted).await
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
        let (mut found, mut room) = (Vec::new(), bytes_max);
        for some in wanted.chunks(VERSIONS_AT_ONCE) {
            let named = some.iter().map(|(key, version)| StoredVersion::of(key, version));
            let call = Call::Versions(named.collect(), i64::try_from(room).unwrap_or(i64::MAX));
            let values = self.find(call).await?;
            let is_cut = values.len() < some.len();
            room = room.saturating_sub(sizes::total(&values));
            found.extend(values);
            if is_cut {
                break;
            }
        }
        Ok(found)
    }

    async fn keys(&self, range: &KeyRange, max: usize) -> Result<KeyPage, StorageError> {
        self.page_of_keys(TextRange::of(range), false, max).await
    }

    async fn last_keys(
        &self,
        range: &KeyRange,
        before: Option<&Key>,
        max: usize,
    ) -> Result<KeyPage, StorageError> {
        self.page_of_keys(TextRange::of(range).below(before), true, max).await
    }

    async fn read_page(&self, request: &PageRequest) -> Result<LatestPage, StorageError> {
        self.page_with_versions(request).await
    }

    async fn commits_since(
        &self,
        position: &LogPosition,
        scope: LogScope,
    ) -> Result<LogPage, StorageError> {
        self.read_log(LogMark::decode(position)?, scope).await
    }

    async fn log_end(&self) -> Result<Option<LogEnd>, StorageError> {
        let behind_all = LogMark { end: i64::MAX, ..LogMark::default() };
        let empty = self.read_log(behind_all, LogScope::All).await?;
        Ok(Some(LogEnd { position: empty.next, newest: None }))
    }

    fn failovers(&self) -> u64 {
        self.histories.changes()
    }

    fn history(&self) -> u64 {
        self.histories.present()
    }

    fn refused_logins(&self) -> u64 {
        self.server.server.refused_logins()
    }

    async fn maintain(&self) -> Result<(), StorageError> {
        self.note_status(self.ask_status().await?);
        Ok(())
    }

    async fn check_in(&self) -> Result<ClockReading, StorageError> {
        self.read_status().await
    }

    async fn pick(&self, pick: &Pick) -> Result<Picked, StorageError> {
        self.pick_from_list(pick).await
    }

    async fn subscribe(&self, reach: Reach) -> Result<Hints, StorageError> {
        self.listen(reach).await
    }

    async fn watch_format(&self) -> Result<(), StorageError> {
        let check = async {
            let found = self.ask_status().await?.format;
            Ok(refuse_newer(found, FORMAT.unsigned_abs().into(), || "PostgreSQL".to_owned())?)
        };
        self.format.look(self.server.runtime.since_boot(), check).await
    }

    fn newer_format(&self) -> Option<NewerFormat> {
        self.format.newer()
    }

    async fn latest_versions(
        &self,
        keys: &[Key],
    ) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
        let mut found = Vec::with_capacity(keys.len());
        for some in keys.chunks(VERSIONS_AT_ONCE) {
            let named: Arc<[Bytes]> = some.iter().map(names::key).collect();
            let commits = lookups::decode(self.latest_records(named).await?)?;
            found.extend(commits.into_iter().map(|found| Some(found?.commit)));
        }
        Ok(found)
    }

    async fn read_latest(
        &self,
        keys: &[Key],
        bytes_max: usize,
    ) -> Result<Vec<Option<aft_storage::LatestVersion>>, StorageError> {
        self.latest_with_values(keys, bytes_max).await
    }

    async fn survey(&self, request: &SurveyRequest) -> Result<Survey, StorageError> {
        self.take_survey(request).await
    }

    async fn older_versions(
        &self,
        wanted: &[(Key, Timestamp)],
    ) -> Result<Vec<OlderVersion>, StorageError> {
        self.older_commits(wanted).await
    }

    async fn collect(&self, garbage: &Garbage) -> Result<(), StorageError> {
        let versions = garbage.superseded.iter().flat_map(|gone| {
            // With the record, all values of the commit are deleted, also those that were collected earlier.
            let all = gone.commit.keys.iter().map(|written| &written.key);
            let keys: Vec<_> =
                if gone.deletes_record { all.collect() } else { gone.keys.iter().collect() };
            keys.into_iter().map(|key| StoredVersion::of(key, &gone.commit.version))
        });
        self.delete(versions.collect(), garbage.superseded_up_to()).await.map(drop)
    }

    async fn sweep(&self, sweep: &Sweep) -> Result<Swept, StorageError> {
        let swept = self.walk.lock().await.go_on(self, sweep).await?;
        self.collector.note_sweep(sweep, &swept);
        Ok(swept)
    }

    async fn follow_log(&self, sweep: &Sweep, now: Timestamp) -> Result<Swept, StorageError> {
        self.collector.step(self, sweep, now).await
    }

    async fn last_sweep(&self) -> Result<Option<Timestamp>, StorageError> {
        self.collector.last_sweep(self).await.map(Some)
    }

    async fn horizon_record(&self) -> Result<Option<Bytes>, StorageError> {
        Ok(Some(self.find(Call::Horizon).await?.pop().flatten().unwrap_or_default()))
    }

    async fn replace_horizon(&self, old: &Bytes, new: &Horizon) -> Result<bool, StorageError> {
        let call = Call::ReplaceHorizon { old: old.clone(), new: Box::new(*new) };
        // New commits stand in line behind this call while it waits for running ones. So it is not repeated at once.
        match self.server.send(call, self.server.runtime.since_boot()).await? {
            Ok(reply) => Ok(reply == Reply::Done),
            Err(Failure::Unknown(why)) => Err(StorageError::Unconfirmed(why)),
            Err(failure) => Err(StorageError::Refused(failure.text().to_owned())),
        }
    }

    async fn identity(&self) -> Result<Option<StoreIdentity>, StorageError> {
        let stored = self.find(Call::Identity).await?.pop().flatten();
        Ok(stored.and_then(|stored| StoreIdentity::decode(&stored)))
    }

    async fn replace_identity(&self, new: StoreIdentity) -> Result<(), StorageError> {
        self.server.ask(Call::ReplaceIdentity(new)).await.map(drop)
    }

    async fn usage(&self) -> Result<Usage, StorageError> {
        match self.server.ask(Call::Usage).await? {
            Reply::Usage(usage) => Ok(usage),
            _ => Err(mismatch()),
        }
    }

    fn commit_refusal(&self) -> Option<String> {
        if let Some(newer) = self.newer_format() {
            return Some(newer.to_string());
        }
        let status = self.status.lock();
        if status.is_standby {
            return Some("the PostgreSQL server is a standby and takes no writes".to_owned());
        }
        let why = "the PostgreSQL server takes no writes: default_transaction_read_only is on, perhaps because its disk is full";
        status.is_read_only.then(|| why.to_owned())
    }

    async fn clock(&self) -> Option<ClockReading> {
        let asked = self.server.runtime.since_boot();
        let wall_ns = self.ask_status().await.ok()?.wall_ns;
        let slack = self.server.runtime.since_boot().saturating_sub(asked);
        Some(ClockReading { wall_ns, slack })
    }

    fn metrics(&self) -> Vec<StoreMetric> {
        let status = self.status.lock();
        vec![
            StoreMetric::gauge(
                "postgres_is_read_only",
                "1 if the PostgreSQL server takes no writes, else 0",
                (status.is_read_only || status.is_standby).into(),
            ),
            StoreMetric::gauge(
                "postgres_is_volatile",
                "1 if the PostgreSQL server does not wait for its disk (fsync=off), else 0",
                status.is_volatile.into(),
            ),
        ]
    }
}
