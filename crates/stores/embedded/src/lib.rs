//! A durable store in a local directory.
//!
//! The store uses fjall, a log-structured storage engine. A commit is one atomic batch of the engine. The
//! journal holds all of the commit's versions, its outcome and its log entry, or none of them. The store
//! syncs the journal to the disk before it acknowledges the commit.
//!
//! - `writer`: does all writes. All requests that are waiting become one batch with one sync. So
//!   many concurrent commits share the cost of a sync, and a single commit does not wait for others.
//! - `engine`, `names`, `outcome_record`: the layout of the data in the engine's tables.
//! - `memtables`: says when an idle store frees memory.
//! - `lookups`: finds the latest version of a key, or an older one.
//! - `sweep`: finds garbage that was not collected.
//! - `snapshot`: reads the whole store as of one moment, for backups.
//! - `directory`: makes sure that the directory belongs to one process, and that it holds a store of aft or
//!   nothing. `owner` keeps the files with their user while root writes.
//! - `scratch`: opens a store for a command that only reads.
//! - `journal`, `manifest`, `ack_watermark`: checks before fjall opens the files. fjall treats unreadable
//!   data as an incomplete last write and removes it, so it would "repair" damage by deleting commits.
//! - `resync`: writes data again that the disk may lack, before the store returns that data.
//! - [`machine`]: the seam to everything below the store. `local`, `threads` and `fjall_tables` are the real machine. The
//!   simulator has another one, and runs all other modules on a disk that fails.
//!
//! # How long a start takes
//!
//! When the store closes, it writes all data that only the journal holds to data files. Then it empties the
//! journal. So the next start has no journal to read, however many commits there are. The store also waits
//! for merges that are due, because otherwise they would slow down the next start.
//!
//! After a kill, or if closing takes the disk more than two seconds, the next start reads the journal twice.
//! The store checks the journal first. Then fjall loads the data that is not in data files yet. fjall begins
//! a new journal when the current one holds 64 MB, the next time that it writes a memtable to a data file.
//! Neither can be configured. fjall deletes the old journal when its content is in data files. So there is
//! one journal of up to 64 MB plus the content of a memtable, and for a short time also the journal before
//! it. If the loaded data takes much memory, the start writes it to data files and opens the engine once more.
//!
//! # Which damage the store detects
//!
//! When the store opens, it detects the following damage. It then refuses to open and changes nothing, with
//! the exception described below.
//!
//! - Any change in the part of the journal that holds batches, and a truncated or missing journal.
//! - Any change in the files that describe the store (`format`, `db/version`, and the file `current` and the
//!   manifest of each keyspace), and the loss of such a file.
//! - After a kill: the loss of the last acknowledged batch. After a power failure this check is weaker,
//!   because the ack watermark may be as old as the data that the kernel had not written back (typically some
//!   seconds). The store then takes a damaged *last* batch for an incomplete one, and removes it.
//!
//! When the store opens, or later when it reads the data ([`StorageError::Damaged`]), it detects:
//!
//! - changed blocks and values in data files, because each has a checksum,
//! - missing data files,
//! - missing records of versions that exist.
//!
//! fjall finds this second kind of damage while it opens one keyspace after the other. By then it has cleaned
//! up the keyspaces that it opened before. It has deleted manifests that `current` does not name, and data
//! files that the valid manifest does not list. Merges and crashes leave such files behind, and the store
//! does not need them.
//!
//! The store does not detect:
//!
//! - the replacement of all files by an older copy of the whole store,
//! - after a power failure, damage to the very beginning of a journal that holds at most two batches. (If the
//!   journal holds only one batch and the ack watermark names it, the store refuses to open, but fjall has
//!   truncated the journal.)
#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;

use self::ack_watermark::{ACKNOWLEDGED, AckWatermark};
use self::engine::{Deletions, Engine, EngineSlot};
use self::fjall_tables::panic_text;
use self::local::LocalMachine;
use self::lookups::Lookups;
use self::machine::{Machine, Workers};
use self::scratch::ScratchMachine;
use self::snapshot::EmbeddedSnapshot;
use self::space::DiskSpace;
use self::threads::Threads;
use self::writer::{Proposal, WriteReply, WriteRequest, WriterHandle};
use aft_core::{
    Commit, Key, KeyRange, NewerFormat, Outcome, Survey, Timestamp, TransactionId, Version,
};
use aft_storage::collector::{Collector, SWEEP_INTERVAL};
use aft_storage::excerpts::SurveyRequest;
use aft_storage::horizon::Horizon;
use aft_storage::late::{self, LateCommitFence};
use aft_storage::runtime::{Runtime, TokioRuntime};
use aft_storage::snapshot::Snapshot;
use aft_storage::{
    CommitBatch, Garbage, GuardSupport, KeyPage, LatestVersion, LogEnd, LogPage, LogPosition,
    LogScope, OlderVersion, Profile, Storage, StorageError, Sweep, Swept, Usage, codec, position,
};

mod ack_watermark;
mod collector;
mod directory;
mod engine;
pub mod fjall_format;
mod fjall_tables;
mod guards;
pub mod inspect;
mod journal;
mod listing;
mod local;
mod lookups;
pub mod machine;
mod manifest;
mod memtables;
mod names;
mod outcome_record;
mod owner;
mod resync;
mod scratch;
mod snapshot;
mod space;
mod summaries;
mod sweep;
/// Parses `bytes` as each kind of stored data: an outcome, the name of a version and a journal. For
/// the fuzzers.
pub fn parse(bytes: &[u8]) {
    outcome_record::OutcomeRecord::read(Bytes::copy_from_slice(bytes)).at();
    drop(names::parse_version(bytes));
    journal::parse(bytes);
}

#[cfg(test)]
mod tests;
mod threads;
mod usage;
mod writer;

pub use directory::{UNFINISHED, check, fingerprint};
pub use owner::Owner;
pub use writer::Writer;

/// Options of an embedded store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EmbeddedOptions {
    /// Size in bytes of the cache for blocks of data files.
    pub block_cache_bytes: u64,
    /// Free space in bytes that commits must leave on the file system. The store refuses commits that would
    /// use it, because background work and a restart need space too.
    pub disk_reserve_bytes: u64,
}

impl Default for EmbeddedOptions {
    fn default() -> Self {
        Self { block_cache_bytes: 12 << 20, disk_reserve_bytes: 16 << 20 }
    }
}

/// Why a store was not opened. The attempt has not deleted any data of the store.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory is in use by another process, or by another store of this process.
    #[error("{path}: in use by another process; give each node its own data directory", path = .0.display())]
    InUse(PathBuf),
    /// The directory holds files that do not belong to a store.
    #[error(
        "{path} is not a store and not empty (it contains {found:?}); name another directory",
        path = .path.display()
    )]
    Foreign {
        /// The path of the directory.
        path: PathBuf,
        /// The name of one entry of the directory.
        found: String,
    },
    /// A newer version of aft wrote the store.
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    /// An incompatible version of aft made the store.
    #[error(
        "{path}: this version of aft cannot read the format {found:?}; open the store with the \
         version that made it, or move the directory away to start with an empty store",
        path = .path.display()
    )]
    Format {
        /// The path of the file that names the format.
        path: PathBuf,
        /// The beginning of that file.
        found: String,
    },
    /// The store is damaged. Opening it would lose acknowledged commits or return wrong data.
    #[error(
        "{path} is damaged: {what}; restore a backup of the whole store, or move its directory \
         away to start with an empty store",
        path = .path.display()
    )]
    Damaged {
        /// The path of the damaged file or directory.
        path: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// The operating system reported an error.
    #[error("{path}: {source}{}", remedy(.source), path = .path.display())]
    Io {
        /// The path of the file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// A command that only reads cannot write its temporary files.
    #[error(
        "cannot write the temporary file {path}: {source}; set TMPDIR to a directory with room for the store's journals",
        path = .path.display()
    )]
    Scratch {
        /// The path of the file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
}

impl OpenError {
    /// The error for a read that has failed while the store was opened.
    fn of_read(path: PathBuf, error: StorageError) -> Self {
        match error {
            StorageError::Unconfirmed(what) => {
                Self::Io { path, source: std::io::Error::other(what) }
            }
            StorageError::Damaged(what) => Self::Damaged { path, what },
            error => Self::Damaged { path, what: error.to_string() },
        }
    }
}

fn remedy(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => {
            "; all files of a store must belong to the user who opens it: act as that user, or use chown -R"
        }
        _ => "",
    }
}

/// A [`Storage`] in a local directory.
///
/// Any executor can poll its futures. Dropping the store waits for all submitted commits, and then closes the
/// store as `close` does.
pub struct EmbeddedStore {
    writer: RwLock<Option<WriterHandle>>,
    workers: RwLock<Option<Arc<dyn Workers>>>,
    /// Resolves when the writer has ended.
    ended: Mutex<Option<oneshot::Receiver<()>>>,
    sweep: Mutex<sweep::Cursor>,
    collector: Collector,
    summaries: Arc<summaries::Summaries>,
    late: LateCommitFence,
    /// The outcomes of ids that were made before this time may have been forgotten before this process
    /// started. See [`Storage::forgotten_before`].
    forgotten_before: Timestamp,
    /// Like `forgotten_before`, but including the outcomes that this process has forgotten. In nanoseconds
    /// since the Unix epoch.
    forgets_before: AtomicU64,
    /// See [`OlderVersion::of`]. Earlier processes may have collected anything, so the time begins at the start of this one.
    collected_up_to: AtomicU64,
    engine: EngineSlot,
    runtime: Arc<dyn Runtime>,
    /// The writer owns the machine, so the directory is free as soon as the writer has ended.
    machine: Weak<dyn Machine>,
    disk_reserve_bytes: u64,
    /// Owns the machine of a store without a writer. The last field, so that the engine is closed first.
    _scratch: Option<Arc<dyn Machine>>,
}

impl EmbeddedStore {
    /// Opens the store in a directory. Creates the directory if it does not exist. After a kill, this call
    /// blocks while it reads the journal (at most about 64 MB).
    ///
    /// # Errors
    ///
    /// The error names the path and what to do. The caller can then open the same directory again.
    pub fn open(path: impl Into<PathBuf>, options: EmbeddedOptions) -> Result<Self, OpenError> {
        let path = path.into();
        let machine = Arc::new(LocalMachine::open(&path, options.clone())?);
        let threads = Threads::start().map_err(directory::at(&path))?;
        // The store uses nothing but the clocks of this runtime.
        Self::open_on(machine, Arc::new(TokioRuntime), Arc::new(threads), &options)
    }

    /// Opens an existing store, and changes nothing in its directory. The store refuses all writes. No other process can
    /// write to the directory meanwhile.
    ///
    /// # Errors
    ///
    /// As for [`open`](Self::open).
    pub fn open_to_read(path: &Path, options: EmbeddedOptions) -> Result<Self, OpenError> {
        let scratch = ScratchMachine::open(path, options)?;
        let engine = scratch.open_engine()?;
        let forgotten_before =
            engine.forgotten_before().map_err(|error| OpenError::of_read(path.into(), error))?;
        let workers = Threads::start().map_err(directory::at(path))?;
        let machine: Arc<dyn Machine> = Arc::new(scratch);
        let slot = EngineSlot::default();
        slot.fill(engine);
        Ok(Self {
            writer: RwLock::default(),
            workers: RwLock::new(Some(Arc::new(workers))),
            ended: Mutex::default(),
            sweep: Mutex::default(),
            collector: Collector::default(),
            summaries: Arc::default(),
            collected_up_to: AtomicU64::new(TokioRuntime.wall_ns()),
            late: LateCommitFence::default(),
            forgotten_before,
            forgets_before: AtomicU64::new(forgotten_before.0),
            engine: slot,
            runtime: Arc::new(TokioRuntime),
            machine: Arc::downgrade(&machine),
            disk_reserve_bytes: 0,
            _scratch: Some(machine),
        })
    }

    /// Sets the size of a write set above which look-ups may return an excerpt.
    pub fn omit_write_sets_above(&self, bytes: usize) {
        self.summaries.set_whole_bytes_max(bytes);
    }

    async fn look_up<T: Send + 'static>(
        &self,
        find: impl FnOnce(&mut Lookups<'_>) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let summaries = self.summaries.clone();
        self.read(move |engine| find(&mut Lookups::new(engine, &summaries))).await
    }

    /// Creates the store's own files beside the empty tables of a machine.
    ///
    /// # Errors
    ///
    /// The machine cannot write the files.
    pub fn create_on(machine: &dyn Machine) -> Result<(), OpenError> {
        let path = machine.root().join(ACKNOWLEDGED);
        AckWatermark::create(machine.files(), &path, machine.store_id()).map(drop)
    }

    /// Opens a store on another machine than the real one.
    ///
    /// # Errors
    ///
    /// As for [`open`](Self::open).
    pub fn open_on(
        machine: Arc<dyn Machine>,
        runtime: Arc<dyn Runtime>,
        workers: Arc<dyn Workers>,
        options: &EmbeddedOptions,
    ) -> Result<Self, OpenError> {
        let (path, engine) = (machine.root().to_owned(), EngineSlot::default());
        let disk_reserve_bytes = options.disk_reserve_bytes;
        let weak = Arc::downgrade(&machine);
        let (writer, submit, ended) =
            Writer::open(machine, runtime.clone(), disk_reserve_bytes, engine.clone())?;
        let forgotten = engine.get().map(|engine| engine.forgotten_before()).transpose();
        let forgotten = forgotten.map_err(|error| OpenError::of_read(path.clone(), error))?;
        workers.start(writer).map_err(directory::at(&path))?;
        Ok(Self {
            writer: RwLock::new(Some(submit)),
            workers: RwLock::new(Some(workers)),
            ended: Mutex::new(Some(ended)),
            sweep: Mutex::default(),
            collector: Collector::default(),
            summaries: Arc::default(),
            late: LateCommitFence::default(),
            forgotten_before: forgotten.unwrap_or_default(),
            forgets_before: AtomicU64::new(forgotten.unwrap_or_default().0),
            collected_up_to: AtomicU64::new(runtime.wall_ns()),
            engine,
            runtime,
            machine: weak,
            disk_reserve_bytes,
            _scratch: None,
        })
    }

    async fn decide(&self, proposal: Proposal, bytes: u64) -> Result<Outcome, StorageError> {
        match self.write(WriteRequest::Decide(proposal), bytes).await? {
            WriteReply::Decided(outcome) => Ok(outcome),
            WriteReply::Deleted => Err(StorageError::Unconfirmed("unexpected reply type".into())),
        }
    }

    /// Deletes one part after the other. Each part is written in one batch with the commits that are waiting.
    async fn delete(&self, parts: Vec<Deletions>) -> Result<(), StorageError> {
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            self.write(WriteRequest::Delete(part), 0).await?;
        }
        Ok(())
    }

    async fn write(&self, request: WriteRequest, bytes: u64) -> Result<WriteReply, StorageError> {
        let answer = match &*self.writer.read() {
            Some(writer) => writer.submit(request, bytes)?,
            None => return Err(closed()),
        };
        if let Some(workers) = &*self.workers.read() {
            workers.wake_writer();
        }
        answer.await.unwrap_or_else(|_| {
            let what = "the thread that writes to the store has ended";
            Err(StorageError::Unconfirmed(what.into()))
        })
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Engine) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let (reply, answer) = oneshot::channel();
        let engine = self.engine.clone();
        let job = Box::new(move || {
            // The caller may have dropped its future, before the read or during it.
            if !reply.is_closed() {
                let _ = reply.send(read_from(&engine, read));
            }
        });
        match &*self.workers.read() {
            Some(workers) => workers.read(job)?,
            None => return Err(closed()),
        }
        answer.await.unwrap_or_else(|_| Err(closed()))
    }

    /// Tells the writer to end after all submitted requests, and ends the other threads.
    fn stop(&self) -> Option<Arc<dyn Workers>> {
        self.writer.write().take();
        let workers = self.workers.write().take()?;
        workers.wake_writer();
        Some(workers)
    }
}

/// Runs a read on the open engine.
fn read_from<T>(
    slot: &EngineSlot,
    read: impl FnOnce(&Engine) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let engine = slot.get().ok_or_else(|| {
        StorageError::Unconfirmed("the store is reopening after a failure; try again later".into())
    })?;
    // Catching a panic is safe: a read changes no data of the store, and the engine protects what its threads
    // share.
    catch_unwind(AssertUnwindSafe(|| read(&engine)))
        .unwrap_or_else(|panic| Err(StorageError::Damaged(panic_text(&*panic))))
}

fn closed() -> StorageError {
    StorageError::Refused("the store is closed".into())
}

impl Drop for EmbeddedStore {
    fn drop(&mut self) {
        if let Some(workers) = self.stop() {
            workers.join();
        }
    }
}

#[async_trait]
impl Storage for EmbeddedStore {
    fn profile(&self) -> Profile {
        Profile {
            collects_garbage: true,
            forgotten_before: self.forgotten_before,
            lists_keys: true,
            guards: GuardSupport::KeysAndRanges,
            chains_commits: true,
            index_is_cache: true,
            sweep_interval: SWEEP_INTERVAL,
            ..Profile::default()
        }
    }

    async fn commit(&self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        codec::check(&batch)?;
        if self.late.is_late(&batch.commit) {
            let found = self.outcome(&batch.commit.version.writer.transaction_id()).await?;
            return found.ok_or_else(|| late::too_late(&batch.commit));
        }
        let bytes = writer::size(&batch);
        self.decide(Proposal::Commit(batch), bytes).await
    }

    async fn outcome(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        let id = id.clone();
        self.read(move |engine| engine.outcome(&id)).await
    }

    async fn settle_aborted(&self, id: &TransactionId) -> Result<Outcome, StorageError> {
        self.decide(Proposal::Abort(id.clone()), 0).await
    }

    async fn versions(
        &self,
        wanted: &[(Key, Version)],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let wanted = wanted.to_vec();
        self.read(move |engine| engine.versions(&wanted)).await
    }

    async fn versions_within(
        &self,
        wanted: &[(Key, Version)],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let wanted = wanted.to_vec();
        self.read(move |engine| engine.versions_within(&wanted, bytes_max)).await
    }

    async fn commits_since(
        &self,
        position: &LogPosition,
        _scope: LogScope,
    ) -> Result<LogPage, StorageError> {
        let from = position::decode(position)?;
        self.read(move |engine| engine.log_page(from)).await
    }

    async fn log_end(&self) -> Result<Option<LogEnd>, StorageError> {
        let stored = self.read(Engine::stored_newest).await?;
        let newest = self.read(move |engine| engine.newest_from(stored)).await?;
        if newest != stored {
            // An older version of aft has written the log. If the disk is full, the next start reads that part again.
            let found = Deletions { newest: Some(newest), ..Deletions::default() };
            let _ = self.write(WriteRequest::Delete(found), 0).await;
        }
        self.collected_up_to.fetch_max(newest.timestamp.0, Ordering::SeqCst);
        let position = position::encode(newest.next_entry);
        Ok(Some(LogEnd { position, newest: Some(newest.timestamp) }))
    }

    fn commit_refusal(&self) -> Option<String> {
        let machine = self.machine.upgrade()?;
        if !machine.has_store() {
            return Some(writer::MOVED.to_owned());
        }
        let unflushed = self.engine.get().map_or(0, |engine| engine.unflushed_bytes());
        let space = DiskSpace { machine, reserve_bytes: self.disk_reserve_bytes };
        let free = space.free_for_commits(unflushed);
        (free < writer::COMMIT_BYTES_MIN).then(|| writer::DISK_FULL.to_owned())
    }

    async fn latest_versions(
        &self,
        keys: &[Key],
    ) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
        let keys = keys.to_vec();
        self.look_up(move |lookups| keys.iter().map(|key| lookups.latest(key)).collect()).await
    }

    async fn read_latest(
        &self,
        keys: &[Key],
        _bytes_max: usize,
    ) -> Result<Vec<Option<LatestVersion>>, StorageError> {
        let keys = keys.to_vec();
        let found = self.look_up(move |lookups| lookups.latest_excerpts(&keys)).await?;
        Ok(LatestVersion::without_values(found))
    }

    async fn survey(&self, request: &SurveyRequest) -> Result<Survey, StorageError> {
        let request = request.clone();
        self.read(move |engine| lookups::survey(engine, request)).await
    }

    async fn older_versions(
        &self,
        wanted: &[(Key, Timestamp)],
    ) -> Result<Vec<OlderVersion>, StorageError> {
        let asked = wanted.to_vec();
        let found = self.look_up(move |lookups| {
            asked.iter().map(|(key, bound)| lookups.older(key, *bound)).collect()
        });
        let mut found: Vec<OlderVersion> = found.await?;
        // Each deletion raises this time first, so it is read last.
        let collected_up_to = Timestamp(self.collected_up_to.load(Ordering::SeqCst));
        for (found, (_, bound)) in found.iter_mut().zip(wanted) {
            if collected_up_to >= *bound {
                *found = OlderVersion::Collected;
            }
        }
        Ok(found)
    }

    async fn keys(&self, range: &KeyRange, max: usize) -> Result<KeyPage, StorageError> {
        let range = range.clone();
        self.read(move |engine| engine.keys(&range, max)).await
    }

    async fn last_keys(
        &self,
        range: &KeyRange,
        before: Option<&Key>,
        max: usize,
    ) -> Result<KeyPage, StorageError> {
        let range = range.clone();
        let before = before.cloned();
        self.read(move |engine| listing::last_page(engine, &range, before.as_ref(), max)).await
    }

    async fn collect(&self, garbage: &Garbage) -> Result<(), StorageError> {
        self.collected_up_to.fetch_max(garbage.superseded_up_to().0, Ordering::SeqCst);
        let garbage = garbage.clone();
        let parts = self.read(move |engine| engine.deletions(&garbage)).await?;
        self.delete(parts).await
    }

    async fn sweep(&self, sweep: &Sweep) -> Result<Swept, StorageError> {
        let cursor = self.sweep.lock().clone();
        let (swept, next) = self.sweep_from(cursor, sweep).await?;
        *self.sweep.lock() = next;
        self.collector.note_sweep(sweep, &swept);
        Ok(swept)
    }

    async fn follow_log(&self, sweep: &Sweep, now: Timestamp) -> Result<Swept, StorageError> {
        self.late.follow(sweep);
        self.collector.step(self, sweep, now).await
    }

    async fn last_sweep(&self) -> Result<Option<Timestamp>, StorageError> {
        self.collector.last_sweep(self).await.map(Some)
    }

    async fn horizon_record(&self) -> Result<Option<Bytes>, StorageError> {
        self.read(Engine::horizon_record).await.map(Some)
    }

    /// Only this process writes to the store, and one of its tasks keeps the record.
    async fn replace_horizon(&self, old: &Bytes, new: &Horizon) -> Result<bool, StorageError> {
        if self.read(Engine::horizon_record).await? != *old {
            return Ok(false);
        }
        let record = Deletions { horizon_record: Some(new.encode()), ..Deletions::default() };
        self.write(WriteRequest::Delete(record), 0).await.map(|_| true)
    }

    async fn usage(&self) -> Result<Usage, StorageError> {
        self.read(usage::count).await
    }

    fn snapshot(&self, checkpoint: &str) -> Option<Result<Snapshot, StorageError>> {
        let (Some(engine), Some(machine)) = (self.engine.get(), self.machine.upgrade()) else {
            return Some(Err(closed()));
        };
        let now = Timestamp(self.runtime.wall_ns());
        let begun = EmbeddedSnapshot::new(&engine, machine.store_id(), now, checkpoint)?;
        Some(begun.map(|snapshot| Box::new(snapshot) as Snapshot))
    }

    async fn note_forgotten(&self, before: Timestamp) -> Result<(), StorageError> {
        let latest = self.forgets_before.fetch_max(before.0, Ordering::SeqCst).max(before.0);
        let nothing = Deletions { forgotten_before: Timestamp(latest), ..Deletions::default() };
        self.write(WriteRequest::Delete(nothing), 0).await.map(drop)
    }

    async fn close(&self) {
        if let Some(workers) = self.stop() {
            let ended = self.ended.lock().take();
            if let Some(ended) = ended {
                // The writer drops the sender, and sends nothing.
                let _ = ended.await;
            }
            workers.join();
        }
    }
}
