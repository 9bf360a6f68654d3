//! The writer does all writes of a store.
//!
//! The writer takes all waiting requests and decides which request is first for each transaction id. It
//! writes all new data as one batch with one sync, and then answers all requests. New requests queue up
//! during the sync and form the next batch.
//!
//! When the engine fails, the writer closes it and opens it again. That settles whether the last batch was
//! written. The writer then processes the same requests again: it either finds their outcomes, or writes them
//! again.
//!
//! The daemon runs the writer on a thread of its own, with [`Writer::run`]. The simulator calls [`Writer::turn`]
//! instead, because it has one thread for everything.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam::channel::{self, Receiver, RecvTimeoutError, Sender, TryRecvError, TrySendError};
use tokio::sync::oneshot;

use super::ack_watermark::{ACKNOWLEDGED, AckWatermark};
use super::directory::at;
use super::engine::{Deletions, Engine, EngineSlot, Newest};
use super::fjall_tables::panic_text;
use super::guards::GuardCheck;
use super::journal::{self, BatchHeader};
use super::machine::{Access, Machine, WriteError};
use super::memtables::Memtables;
use super::resync::{self, Synced};
use super::space::DiskSpace;
use super::{OpenError, manifest};
use aft_core::{Outcome, Timestamp, TransactionId};
use aft_storage::runtime::Runtime;
use aft_storage::{CommitBatch, Floors, StorageError};

/// The file that exists while the disk may lack data that can be read; see `resync`.
const UNSYNCED: &str = "unsynced";
const WAITING_MAX: usize = 4096;
const WAITING_BYTES_MAX: u64 = 512 << 20;
const BATCH_REQUESTS_MAX: usize = 1024;
const BATCH_BYTES_MAX: u64 = 32 << 20;
/// Upper limit for the bytes that each key of a commit takes on the disk, in addition to keys and values.
const OVERHEAD_BYTES: u64 = 512;
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// A reopened engine takes a batch before its background writes fail again. So only a later batch shows that it works.
const PROBATION: Duration = Duration::from_secs(1);
/// Longest time for flushing when the store closes. A service manager kills a process that does not end soon.
/// The next start reads unflushed data from the journal.
const FLUSH_AT_END_MAX: Duration = Duration::from_secs(2);
/// A start flushes what it has read from the journal, if that takes more memory than this.
const RECOVERED_BYTES_MAX: u64 = 16 << 20;

type WriteResult = Result<WriteReply, StorageError>;

/// A request to the writer.
pub(super) enum WriteRequest {
    Decide(Proposal),
    Delete(Deletions),
}

/// An outcome that the writer stores if the id has no outcome yet.
pub(super) enum Proposal {
    /// Of a commit without keys, only the outcome is stored.
    Commit(CommitBatch),
    Abort(TransactionId),
}

/// The writer's reply to a request.
#[derive(Clone)]
pub(super) enum WriteReply {
    /// The outcome of the id, which an earlier proposal may have decided.
    Decided(Outcome),
    Deleted,
}

impl Proposal {
    fn id(&self) -> TransactionId {
        match self {
            Self::Commit(batch) => batch.commit.version.writer.transaction_id(),
            Self::Abort(id) => id.clone(),
        }
    }

    fn writes_keys(&self) -> bool {
        matches!(self, Self::Commit(batch) if !batch.commit.keys.is_empty())
    }

    fn bytes(&self) -> u64 {
        match self {
            Self::Commit(batch) => size(batch),
            Self::Abort(_) => OVERHEAD_BYTES,
        }
    }
}

/// Why the store refuses a commit when the disk is full.
pub(super) const DISK_FULL: &str =
    "the disk is full; make room on the file system of the data directory";
/// Why the store refuses a commit that the next start would not find.
pub(super) const MOVED: &str = "the data directory was moved or deleted while the store was open; put it back, or \
     start the sidecar again to use what is there now";
/// The store refuses deletions if fewer bytes are free, because a deletion needs space as well.
const DELETION_BYTES_MIN: u64 = 1 << 20;
/// The store refuses all commits if fewer bytes are available. Each byte of a commit is written twice.
pub(super) const COMMIT_BYTES_MIN: u64 = 4 * OVERHEAD_BYTES;

/// The approximate number of bytes that a commit takes on the disk.
pub(super) fn size(batch: &CommitBatch) -> u64 {
    let values: usize = batch.values.iter().map(|value| value.len()).sum();
    // Each key is stored four times: twice in its version, and once in each of the two records.
    let keys: usize =
        (batch.commit.keys.iter()).map(|written| written.key.as_str().len() * 4).sum();
    (values + keys) as u64 + OVERHEAD_BYTES * (batch.commit.keys.len() as u64 + 1)
}

struct QueuedRequest {
    request: WriteRequest,
    bytes: u64,
    reply: oneshot::Sender<WriteResult>,
}

/// Passes requests to the writer. When this value is dropped, the writer ends after all submitted requests.
pub(super) struct WriterHandle {
    queue: Sender<QueuedRequest>,
    waiting_bytes: Arc<AtomicU64>,
}

impl WriterHandle {
    pub fn submit(
        &self,
        request: WriteRequest,
        bytes: u64,
    ) -> Result<oneshot::Receiver<WriteResult>, StorageError> {
        let (reply, answer) = oneshot::channel();
        let before = self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        let give_up = || self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        if before > 0 && before + bytes > WAITING_BYTES_MAX {
            give_up();
            return Err(StorageError::Refused(format!(
                "{before} bytes are already waiting to be written; try again later"
            )));
        }
        let waiting = QueuedRequest { request, bytes, reply };
        self.queue.try_send(waiting).map_err(|error| {
            give_up();
            match error {
                TrySendError::Full(_) => StorageError::Refused(format!(
                    "{WAITING_MAX} requests are already waiting to be written; try again later"
                )),
                TrySendError::Disconnected(_) => super::closed(),
            }
        })?;
        Ok(answer)
    }
}

/// Writes to a store. The store has one writer, which does all writes in order.
pub struct Writer {
    queue: Receiver<QueuedRequest>,
    waiting_bytes: Arc<AtomicU64>,
    engine: EngineSlot,
    space: DiskSpace,
    ack_watermark: AckWatermark,
    /// The header of the last batch in the engine. Only valid while the engine is open.
    last: BatchHeader,
    /// What guarded commits have checked since this process opened the store.
    floors: Floors,
    /// The greatest timestamp of a guarded commit. The store has it, too: after a restart it is the floor of all keys.
    guarded_up_to: Timestamp,
    /// The greatest timestamp of a commit, as it is stored. It may not cover the whole log.
    newest: Newest,
    /// The files that were safely on the disk when the engine was opened. If the engine has failed since,
    /// every changed or new file is in doubt.
    synced: Synced,
    /// Whether the engine has failed. The disk may then lack data that can be read.
    suspect: bool,
    /// Number of failures since the engine last worked.
    failures: u32,
    /// Time since the machine started from which a successful batch shows that the engine works.
    probation_until: Duration,
    /// Time since the machine started at which the writer may open the engine again.
    retry_at: Duration,
    runtime: Arc<dyn Runtime>,
    /// Dropped when the writer has ended.
    _ended: oneshot::Sender<()>,
    // The last field, so that the directory is unlocked after everything else is closed.
    machine: Arc<dyn Machine>,
}

impl Writer {
    /// Opens the store and puts the engine into the slot `engine`. The receiver learns when the writer has ended.
    pub(super) fn open(
        machine: Arc<dyn Machine>,
        runtime: Arc<dyn Runtime>,
        disk_reserve_bytes: u64,
        engine: EngineSlot,
    ) -> Result<(Self, WriterHandle, oneshot::Receiver<()>), OpenError> {
        let (queue, incoming) = channel::bounded(WAITING_MAX);
        let waiting_bytes = Arc::<AtomicU64>::default();
        let (files, root) = (machine.files(), machine.root());
        let unsynced = machine.held_root().join(UNSYNCED);
        let (_ended, ended) = oneshot::channel();
        let mut writer = Self {
            queue: incoming,
            waiting_bytes: waiting_bytes.clone(),
            engine,
            space: DiskSpace { machine: machine.clone(), reserve_bytes: disk_reserve_bytes },
            ack_watermark: AckWatermark::open(files, &root.join(ACKNOWLEDGED), machine.store_id())?,
            last: BatchHeader::default(),
            floors: Floors::default(),
            guarded_up_to: Timestamp::default(),
            newest: Newest::default(),
            synced: Synced::new(),
            suspect: files.exists(&unsynced).map_err(at(&unsynced))?,
            failures: 0,
            probation_until: Duration::ZERO,
            retry_at: Duration::ZERO,
            runtime,
            _ended,
            machine,
        };
        writer.open_engine()?;
        // Only a closed engine lets go of what the journal has brought. The version index is loaded next, and needs the memory.
        if writer.engine.get().is_some_and(|engine| engine.unflushed_bytes() > RECOVERED_BYTES_MAX)
        {
            writer.end();
            writer.open_engine()?;
        }
        Ok((writer, WriterHandle { queue, waiting_bytes }, ended))
    }

    fn unsynced(&self) -> PathBuf {
        self.machine.held_root().join(UNSYNCED)
    }

    fn open_engine(&mut self) -> Result<(), OpenError> {
        let machine = self.machine.clone();
        let (files, db) = (machine.files(), machine.root().join("db"));
        let acknowledged = self.ack_watermark.acknowledged();
        if self.suspect {
            resync::all(files, &db, &self.synced)?;
        }
        // The last process may have ended before it synced the name of a data file. The engine will trust that file, and delete its journal.
        resync::sync_folders(files, &db)?;
        manifest::check(files, &db)?;
        journal::check(files, &db, machine.store_id(), acknowledged)?;
        // Must run before the engine changes any file.
        self.synced = resync::synced(files, &db)?;
        let opened = Engine::open(&*machine, acknowledged);
        if matches!(opened, Err(OpenError::Io { .. })) {
            // The engine writes files while it opens. One of its syncs may have failed.
            self.suspect();
        }
        let (engine, last) = opened?;
        if last.batch > acknowledged {
            // `journal::check` has written the journal again, so the batch is on the disk now.
            self.ack_watermark.advance(last.batch);
        }
        if std::mem::take(&mut self.suspect) {
            let path = self.unsynced();
            match files.remove(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(at(&path)(error)),
                _ => {}
            }
        }
        let guarded_up_to = match engine.guarded_up_to() {
            Ok(newest) => newest,
            Err(error) => {
                engine.close();
                return Err(OpenError::of_read(db, error));
            }
        };
        // A guarded commit may be stored whose floors are not known: it is from an earlier process, or its batch failed.
        // It need not have raised the stored timestamp, since an earlier commit can have a greater one.
        self.floors.raise_all(guarded_up_to);
        self.guarded_up_to = self.guarded_up_to.max(guarded_up_to);
        // If the timestamp cannot be read, a start finds it in the log.
        self.newest = engine.stored_newest().unwrap_or_default();
        self.last = last;
        self.engine.fill(engine);
        Ok(())
    }

    /// Serves requests until the store is closed. Blocks the thread.
    pub fn run(mut self) {
        self.serve_all();
        self.end();
    }

    pub(super) fn serve_all(&mut self) {
        let mut memtables = Memtables::default();
        loop {
            let unflushed = self.engine.get().map(|engine| engine.unflushed_bytes());
            let now = self.runtime.since_boot();
            if unflushed.is_some_and(|bytes| memtables.is_flush_due(bytes, now)) {
                self.free_memtables();
            }
            let until = if unflushed.is_some() { memtables.look_at() } else { Some(self.retry_at) };
            let first = match until {
                Some(until) => self.queue.recv_timeout(until.saturating_sub(now)),
                None => self.queue.recv().map_err(RecvTimeoutError::from),
            };
            match first {
                Ok(first) => self.serve(first),
                Err(RecvTimeoutError::Timeout) => drop(self.engine_or_retry()),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Begins a flush. An empty batch comes first, because fjall does nothing for memtables without content.
    fn free_memtables(&mut self) {
        let (request, (reply, _)) =
            (WriteRequest::Delete(Deletions::default()), oneshot::channel());
        // `answers` logs a failure of the engine.
        self.answers(&[QueuedRequest { request, bytes: 0, reply }]);
        self.flush(Duration::ZERO);
        // This thread has allocated the memtables, and no other thread can return their pages.
        aft_allocator::return_all();
    }

    /// Serves the requests that are waiting, as one batch, and never waits for a request. Breaks when the store was closed.
    pub fn turn(&mut self) -> ControlFlow<()> {
        match self.queue.try_recv() {
            Ok(first) => self.serve(first),
            Err(TryRecvError::Empty) => drop(self.engine_or_retry()),
            Err(TryRecvError::Disconnected) => {
                self.end();
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    /// Closes the store and empties the journal, so that the next start has no journal to read. Emptying the
    /// journal is the last step. So a process that is killed on the way loses nothing.
    fn end(&mut self) {
        let is_flushed = self.flush(FLUSH_AT_END_MAX);
        let is_closed = self.engine.close();
        self.ack_watermark.sync();
        if is_flushed
            && is_closed
            && let Err(error) = journal::clear(self.machine.files(), &self.machine.held_db())
        {
            tracing::warn!(event = "embedded.journal_not_emptied", %error, "cannot empty the journal, so the next start reads it again");
        }
    }

    /// Writes the memtables to data files. Returns whether that is done within `limit`.
    fn flush(&self, limit: Duration) -> bool {
        // A restore may have filled the engine's folders with the files of another store.
        let Some(engine) = self.engine.get().filter(|_| self.machine.has_store()) else {
            return false;
        };
        match engine.flush_within(limit) {
            Ok(is_flushed) => is_flushed,
            Err(error) => {
                tracing::warn!(event = "embedded.not_flushed", %error, "cannot flush all data, so the next start reads the journal");
                false
            }
        }
    }

    /// Takes all waiting requests from the queue, up to a limit.
    fn gather(&self, first: QueuedRequest) -> Vec<QueuedRequest> {
        let mut bytes = first.bytes;
        let mut gathered = vec![first];
        while gathered.len() < BATCH_REQUESTS_MAX && bytes < BATCH_BYTES_MAX {
            match self.queue.try_recv() {
                Ok(waiting) => {
                    bytes += waiting.bytes;
                    gathered.push(waiting);
                }
                Err(_) => break,
            }
        }
        gathered
    }

    fn serve(&mut self, first: QueuedRequest) {
        let waiting = self.gather(first);
        let answers = self.answers(&waiting);
        let bytes = waiting.iter().map(|waiting| waiting.bytes).sum();
        self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        for (waiting, answer) in waiting.into_iter().zip(answers) {
            // The caller may have dropped its future.
            let _ = waiting.reply.send(answer);
        }
    }

    fn answers(&mut self, waiting: &[QueuedRequest]) -> Vec<WriteResult> {
        loop {
            let engine = match self.engine_or_retry() {
                Ok(engine) => engine,
                Err(why) => return vec![Err(StorageError::Unconfirmed(why)); waiting.len()],
            };
            let is_proof = self.failures > 0 && self.runtime.since_boot() >= self.probation_until;
            let attempt = AssertUnwindSafe(|| self.attempt(&engine, waiting));
            let failure = match catch_unwind(attempt) {
                Ok(Ok(answers)) => {
                    if is_proof {
                        self.failures = 0;
                    }
                    return answers;
                }
                Ok(Err(failure)) => failure,
                Err(panic) => WriteError::Unknown(panic_text(&*panic)),
            };
            drop(engine);
            self.fail(&failure);
        }
    }

    /// Closes the engine after a failure. The writer can reopen the engine at once after the first failure,
    /// and after growing pauses if failures repeat.
    fn fail(&mut self, failure: &WriteError) {
        tracing::error!(
            event = "embedded.failed",
            code = "STORE_UNAVAILABLE",
            failures = self.failures,
            "the store failed and is reopening: {failure}"
        );
        self.suspect();
        self.engine.close();
        self.delay();
    }

    /// Notes that the disk may lack data that can be read, also for the next start.
    fn suspect(&mut self) {
        self.suspect = true;
        let path = self.unsynced();
        if let Err(error) = self.machine.files().open(&path, Access::Create) {
            let path = path.display();
            tracing::warn!(event = "embedded.failure_not_marked", %path, %error, "cannot mark the store as failed for the next start");
        }
    }

    fn delay(&mut self) {
        let delay = match self.failures {
            0 => Duration::ZERO,
            n => RETRY_MIN.saturating_mul(1 << n.min(10)).min(RETRY_MAX),
        };
        self.failures = self.failures.saturating_add(1);
        self.retry_at = self.runtime.since_boot() + delay;
    }

    fn engine_or_retry(&mut self) -> Result<Arc<Engine>, String> {
        if let Some(engine) = self.engine.get() {
            return Ok(engine);
        }
        if self.runtime.since_boot() < self.retry_at {
            return Err("the store failed and is reopening; try again later".into());
        }
        if !self.machine.has_store() {
            self.delay();
            return Err(MOVED.into());
        }
        match self.open_engine() {
            Ok(()) => {
                self.probation_until = self.runtime.since_boot() + PROBATION;
                tracing::info!(event = "embedded.reopened", "the store is open again");
            }
            Err(error) => {
                tracing::error!(event = "embedded.not_reopened", code = "STORE_UNAVAILABLE", %error, "cannot reopen the store yet");
                self.delay();
            }
        }
        self.engine
            .get()
            .ok_or_else(|| "the store failed and cannot be reopened yet; see the log".into())
    }

    fn attempt(
        &mut self,
        engine: &Engine,
        waiting: &[QueuedRequest],
    ) -> Result<Vec<WriteResult>, WriteError> {
        engine.wait_for_background()?;
        let mut plan = Plan {
            engine,
            is_in_place: self.machine.has_store(),
            free_bytes: self.space.free_for_commits(engine.unflushed_bytes()),
            can_delete: waiting.iter().any(is_deletion) && self.space.free() >= DELETION_BYTES_MIN,
            settled: HashMap::new(),
            new: Vec::new(),
            deletions: Vec::new(),
            guards: GuardCheck::new(engine, &self.floors, waiting.iter().any(is_guarded)),
        };
        let answers = waiting.iter().map(|waiting| plan.add(&waiting.request)).collect();
        let Plan { new, deletions, guards, .. } = plan;
        let checked = guards.checked;
        let guarded_up_to =
            checked.iter().map(|(_, at)| *at).fold(self.guarded_up_to, Timestamp::max);
        if !new.is_empty() || !deletions.is_empty() {
            self.write(engine, &new, &deletions, guarded_up_to)?;
        }
        self.guarded_up_to = guarded_up_to;
        checked.into_iter().for_each(|(guards, at)| self.floors.raise(guards, at));
        Ok(answers)
    }

    fn write(
        &mut self,
        engine: &Engine,
        new: &[(&Proposal, Outcome)],
        deletions: &[&Deletions],
        guarded_up_to: Timestamp,
    ) -> Result<(), WriteError> {
        let commits = new.iter().filter(|(proposal, _)| proposal.writes_keys());
        let header = BatchHeader {
            batch: self.last.batch + 1,
            next_entry: self.last.next_entry + commits.count() as u64,
            engine_sequence: 0,
        };
        let mut batch = engine.batch(header);
        let (mut entry, now_ns) = (self.last.next_entry, self.runtime.wall_ns());
        for (proposal, _) in new {
            match proposal {
                Proposal::Commit(commit) if commit.commit.keys.is_empty() => {
                    batch.read_only(&commit.commit, now_ns);
                }
                Proposal::Commit(commit) => {
                    batch.versions(&commit.commit, &commit.values);
                    // Readers see writes in the order of insertion. The record comes after its versions, so a
                    // reader that sees the record also sees the versions.
                    batch.record(entry, &commit.commit, now_ns);
                    entry += 1;
                }
                Proposal::Abort(id) => batch.aborted(id, now_ns),
            }
        }
        for deletions in deletions {
            deletions.versions.iter().for_each(|name| batch.delete_version(name));
            // The last log entry must stay, because the store compares it with the journal when it opens. A
            // later sweep deletes it.
            let entries = deletions.entries.iter().filter(|entry| *entry + 1 != header.next_entry);
            entries.for_each(|entry| batch.delete_entry(*entry));
            deletions.outcomes.iter().for_each(|id| batch.delete_outcome(id));
            deletions.collector_state.iter().for_each(|state| batch.collector_state(state));
            deletions.horizon_record.iter().for_each(|record| batch.horizon_record(record));
            if deletions.forgotten_before.0 > 0 {
                batch.forgets(deletions.forgotten_before);
            }
        }
        if guarded_up_to > self.guarded_up_to {
            batch.guarded_up_to(guarded_up_to);
        }
        let newest = self.newest_after(new, deletions);
        if newest != self.newest {
            batch.newest(newest);
        }
        batch.write()?;
        (self.last, self.newest) = (header, newest);
        self.ack_watermark.advance(header.batch);
        Ok(())
    }

    /// The greatest timestamp with the commits of a batch. It stays as it is while it does not cover the earlier log.
    fn newest_after(&self, new: &[(&Proposal, Outcome)], deletions: &[&Deletions]) -> Newest {
        let found = deletions.iter().filter_map(|deletions| deletions.newest);
        let mut known = found.chain([self.newest]);
        let Some(mut newest) = known.find(|known| known.next_entry == self.last.next_entry) else {
            return self.newest;
        };
        for (proposal, _) in new.iter().filter(|(proposal, _)| proposal.writes_keys()) {
            if let Proposal::Commit(batch) = proposal {
                newest.timestamp = newest.timestamp.max(batch.commit.version.timestamp);
                newest.next_entry += 1;
            }
        }
        newest
    }
}

fn is_deletion(waiting: &QueuedRequest) -> bool {
    matches!(waiting.request, WriteRequest::Delete(_))
}

fn is_guarded(waiting: &QueuedRequest) -> bool {
    matches!(&waiting.request, WriteRequest::Decide(Proposal::Commit(batch)) if batch.guards.is_some())
}

/// The planned content of a batch.
struct Plan<'store, 'a> {
    engine: &'store Engine,
    is_in_place: bool,
    free_bytes: u64,
    can_delete: bool,
    settled: HashMap<TransactionId, Outcome>,
    new: Vec<(&'a Proposal, Outcome)>,
    deletions: Vec<&'a Deletions>,
    guards: GuardCheck<'store, 'a>,
}

impl<'a> Plan<'_, 'a> {
    fn add(&mut self, request: &'a WriteRequest) -> WriteResult {
        match request {
            WriteRequest::Decide(proposal) => self.settle(proposal).map(WriteReply::Decided),
            WriteRequest::Delete(_) if !self.can_delete => {
                Err(StorageError::Refused(DISK_FULL.into()))
            }
            WriteRequest::Delete(deletions) => {
                self.deletions.push(deletions);
                Ok(WriteReply::Deleted)
            }
        }
    }

    /// The outcome of the id. If the id has none, the proposal becomes the outcome.
    fn settle(&mut self, proposal: &'a Proposal) -> Result<Outcome, StorageError> {
        let id = proposal.id();
        if let Some(outcome) = self.settled.get(&id) {
            return Ok(outcome.clone());
        }
        if let Some(outcome) = self.engine.outcome(&id)? {
            self.guards.note_decided(proposal, &outcome);
            return Ok(outcome);
        }
        if !self.is_in_place {
            return Err(StorageError::Refused(MOVED.into()));
        }
        self.guards.check(proposal)?;
        // Each byte is written twice: to the journal, and later to a data file.
        let needed = proposal.bytes().saturating_mul(2);
        let left = self.free_bytes.checked_sub(needed);
        self.free_bytes = left.ok_or_else(|| StorageError::Refused(DISK_FULL.into()))?;
        let outcome = match proposal {
            Proposal::Commit(batch) => Outcome::Committed(batch.commit.clone()),
            Proposal::Abort(_) => Outcome::Aborted,
        };
        self.guards.add(proposal);
        self.settled.insert(id, outcome.clone());
        self.new.push((proposal, outcome.clone()));
        Ok(outcome)
    }
}
