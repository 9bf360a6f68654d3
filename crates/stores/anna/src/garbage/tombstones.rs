//! Tombstones: the ids whose outcome has no write set any more, or never had one.
//!
//! Anna cannot list old objects. So each incarnation keeps a list of these ids, in buckets like those of its log. The
//! sweep forgets the outcomes when the ids are too old to be retried.
//!
//! If a log has held the outcome, the tombstone holds the remains: it is written before the entry leaves the log.
//!
//! Otherwise an id enters the list before its outcome is reduced to its remains. If the collecting node dies between the two
//! steps, the outcome of a listed id is still complete. Such an outcome stays, and the id enters the list again when
//! the commit is collected.
//!
//! The list also names the copies of overwritten foreign values (`plain/initial.rs`), which the sweep deletes at the same age.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Mutex as AsyncMutex;

use crate::AnnaStore;
use crate::kv::KeyValue;
use crate::log::buckets::{Chain, OwnChain};
use crate::names::LogName;
use crate::objects::{read_max, write_max};
use crate::outcomes::pack::DecodedOutcome;
use crate::together;
use aft_core::{Timestamp, TransactionId};
use aft_storage::{StorageError, outcome_object, remains};
use aft_wire::{Grave, GraveBucket, LogEntry, TransactionRecord, TransactionStatus};

/// Number of tombstones at which a bucket is closed.
const BUCKET_TOMBSTONES_MAX: usize = 256;
/// Number of names in the first ring of buckets.
pub(crate) const FIRST_RING: u64 = 16;

/// The tombstones of one incarnation.
pub(crate) struct TombstoneList {
    name: LogName,
    pub(crate) chain: OwnChain,
    state: Mutex<State>,
    writing: AsyncMutex<()>,
}

#[derive(Default)]
struct State {
    /// The closed buckets that have tombstones, by their numbers.
    closed: BTreeMap<u64, Closed>,
    /// Number of the bucket that receives new tombstones.
    current: u64,
    /// Tombstones that are not yet in a closed bucket.
    open: Vec<Grave>,
    /// Whether `open` contains tombstones that are not written yet.
    is_changed: bool,
    /// Number of writes of the current bucket so far.
    generation: u64,
    /// Number of tombstones in the last write of the current bucket, and whether that write has closed the bucket.
    sent: (usize, bool),
    /// Number of the first bucket that is not deleted.
    first: u64,
}

struct Closed {
    /// Lowest timestamp in the bucket.
    oldest: u64,
    /// Number of writes of the bucket so far.
    generation: u64,
}

/// Creates the tombstone of an id. `at` is the time when its outcome was recorded.
pub(crate) fn tombstone(id: &TransactionId, at: Timestamp) -> Grave {
    let timestamp = remains::dated(id, at).0.cast_signed();
    Grave { id: id.as_str().to_owned(), timestamp, ..Grave::default() }
}

/// Creates the tombstone of the copy of a foreign value. `at` is the time when that value was overwritten.
pub(crate) fn of_copy(name: String, at: Timestamp) -> Grave {
    Grave { copy: name, timestamp: at.0.cast_signed(), ..Grave::default() }
}

/// Creates the tombstone that holds the remains of the commit in a log entry.
pub(crate) fn remains_of(entry: &LogEntry) -> Result<Grave, StorageError> {
    let damaged =
        || StorageError::Damaged(format!("the log entry of {} holds no commit", entry.id));
    let id = TransactionId::parse(&entry.id).map_err(|_| damaged())?;
    let found = DecodedOutcome::decode(&id, entry.outcome.clone())?;
    let commit = found.commit().ok_or_else(damaged)?;
    Ok(Grave {
        id: entry.id.clone(),
        committed_ns: commit.version.timestamp.0.cast_signed(),
        replica: commit.replica.to_string(),
        ..tombstone(&id, commit.version.timestamp)
    })
}

/// Whether a tombstone is all that is left of its outcome.
pub(crate) fn holds_outcome(grave: &Grave) -> bool {
    grave.committed_ns != 0
}

/// The outcome that a tombstone holds.
pub(crate) fn outcome_of(grave: &Grave) -> Bytes {
    outcome_object::encode_record(TransactionRecord {
        id: grave.id.clone(),
        timestamp: grave.committed_ns,
        status: TransactionStatus::Committed.into(),
        replica_id: grave.replica.clone(),
        ..TransactionRecord::default()
    })
}

impl TombstoneList {
    pub(crate) fn new(name: LogName) -> Self {
        let chain = OwnChain::new(name.tombstones(), FIRST_RING);
        Self { name, chain, state: Mutex::default(), writing: AsyncMutex::default() }
    }

    /// Adds tombstones, in memory; the next flush writes them. If the process crashes before the flush, the store keeps
    /// the outcomes of these ids.
    pub(crate) fn note(&self, graves: impl IntoIterator<Item = Grave>) {
        let state = &mut *self.state.lock();
        let before = state.open.len();
        state.open.extend(graves);
        state.is_changed |= state.open.len() > before;
    }

    /// Writes all tombstones that were added so far.
    pub(crate) async fn flush(&self, kv: &dyn KeyValue) -> Result<(), StorageError> {
        let _turn = self.writing.lock().await;
        while let Some((number, generation, bucket)) = self.next_write() {
            self.write(kv, number, generation, &bucket).await?;
            self.written(&bucket);
        }
        Ok(())
    }

    /// Returns the next bucket to write, with its number and its generation. `None` if everything is written.
    fn next_write(&self) -> Option<(u64, u64, GraveBucket)> {
        let state = &mut *self.state.lock();
        if !state.is_changed {
            return None;
        }
        state.generation += 1;
        // The stretch can change between two writes. A bucket must lose no tombstone, and a closed one must get none.
        let limit = match state.sent {
            (count, true) => count,
            (count, false) => count.max(BUCKET_TOMBSTONES_MAX * self.chain.stretch()),
        };
        let count = state.open.len().min(limit);
        let closed = count == limit;
        state.sent = (count, closed);
        let graves = state.open.get(..count).unwrap_or_default().to_vec();
        Some((state.current, state.generation, GraveBucket { closed, graves }))
    }

    fn written(&self, bucket: &GraveBucket) {
        let state = &mut *self.state.lock();
        if bucket.closed {
            state.close_current(&bucket.graves);
            state.open.drain(..bucket.graves.len());
            state.is_changed = !state.open.is_empty();
        } else {
            state.is_changed = state.open.len() > bucket.graves.len();
        }
    }

    async fn write(
        &self,
        kv: &dyn KeyValue,
        number: u64,
        generation: u64,
        bucket: &GraveBucket,
    ) -> Result<(), StorageError> {
        let value = bucket.encode_to_vec().into();
        let (name, object) = self.chain.object(kv, number, generation, value).await?;
        // The log entries that have held these outcomes are deleted next.
        kv.put_everywhere(&name, object).await
    }

    /// Lets readers find the later buckets after the store has lost data. They take a missing bucket for the end.
    pub(crate) async fn mend(&self, kv: &dyn KeyValue) -> Result<(), StorageError> {
        let _turn = self.writing.lock().await;
        let closed = {
            let state = &mut *self.state.lock();
            state.is_changed = !state.open.is_empty();
            state.first..state.current
        };
        self.chain.store_rings(kv).await?;
        write_max(kv, &self.name.first_tombstones(), closed.start).await?;
        // A bucket that the store still has is of a later generation.
        let empty = GraveBucket { graves: Vec::new(), closed: true };
        together(closed.map(|number| self.write(kv, number, 0, &empty))).await.map(drop)
    }

    /// Returns the numbers of the closed buckets with tombstones from before the time `before`. If the current bucket
    /// contains such tombstones, it is closed first.
    pub(crate) async fn due(
        &self,
        kv: &dyn KeyValue,
        before: Timestamp,
    ) -> Result<Vec<u64>, StorageError> {
        self.flush(kv).await?;
        let _turn = self.writing.lock().await;
        let state = &mut *self.state.lock();
        let is_old = |tombstone: &Grave| tombstone.timestamp < before.0.cast_signed();
        if !state.is_changed && state.open.iter().any(is_old) {
            let graves = std::mem::take(&mut state.open);
            state.close_current(&graves);
        }
        let due = state.closed.iter().filter(|(_, closed)| closed.oldest < before.0);
        Ok(due.map(|(number, _)| *number).collect())
    }

    pub(crate) async fn read(
        &self,
        kv: &dyn KeyValue,
        number: u64,
    ) -> Result<Vec<Grave>, StorageError> {
        Ok(bucket(kv, &self.chain.view(), number).await?.unwrap_or_default().graves)
    }

    /// Replaces the contents of a closed bucket by `left`. Deletes the buckets at the start of the list that are empty
    /// now.
    pub(crate) async fn keep(
        &self,
        kv: &dyn KeyValue,
        number: u64,
        left: Vec<Grave>,
    ) -> Result<(), StorageError> {
        let _turn = self.writing.lock().await;
        let generation = {
            let state = &mut *self.state.lock();
            let Some(closed) = state.closed.get_mut(&number) else { return Ok(()) };
            closed.generation += 1;
            closed.generation
        };
        let left = GraveBucket { graves: left, closed: true };
        self.write(kv, number, generation, &left).await?;
        let gone = {
            let state = &mut *self.state.lock();
            state.closed.remove(&number);
            if !left.graves.is_empty() {
                state.close(number, generation, &left.graves);
            }
            let first = state.closed.keys().next().copied().unwrap_or(state.current);
            state.first..first
        };
        if gone.is_empty() {
            return Ok(());
        }
        write_max(kv, &self.name.first_tombstones(), gone.end).await?;
        self.chain.view().delete(kv, gone.clone()).await?;
        self.chain.free_before(gone.end);
        self.state.lock().first = gone.end;
        Ok(())
    }
}

impl State {
    fn close_current(&mut self, graves: &[Grave]) {
        self.close(self.current, self.generation, graves);
        self.current += 1;
        self.generation = 0;
        self.sent = (0, false);
    }

    fn close(&mut self, number: u64, generation: u64, graves: &[Grave]) {
        let oldest = graves.iter().map(|tombstone| tombstone.timestamp).min().unwrap_or_default();
        let oldest = u64::try_from(oldest).unwrap_or_default();
        self.closed.insert(number, Closed { oldest, generation });
    }
}

impl AnnaStore {
    /// Stores tombstones of another list in this incarnation's list. After a success, their originals may be deleted.
    pub(crate) async fn copy_tombstones(&self, graves: Vec<Grave>) -> Result<(), StorageError> {
        let own = self.incarnation();
        own.tombstones.note(graves);
        own.tombstones.flush(&*self.kv).await?;
        self.ensure_copies_count(&own.log).await
    }

    /// Takes over the tombstones of another node's incarnation, bucket by bucket. With `keeps_last`, the last bucket stays,
    /// because its owner may still write to the bucket.
    pub(crate) async fn take_over_tombstones(
        &self,
        log: &LogName,
        keeps_last: bool,
    ) -> Result<(), StorageError> {
        let kv = &*self.kv;
        let mut number = read_max(kv, &log.first_tombstones()).await?;
        let chain = Chain::load(kv, log.tombstones()).await?;
        // Each bucket was written before the next one was started, so the first missing bucket is the end.
        while let Some(found) = bucket(kv, &chain, number).await? {
            // An open bucket may have grown since it was read.
            if keeps_last && (!found.closed || bucket(kv, &chain, number + 1).await?.is_none()) {
                return Ok(());
            }
            self.copy_tombstones(found.graves).await?;
            number += 1;
            write_max(kv, &log.first_tombstones(), number).await?;
            chain.delete(kv, [number - 1]).await?;
        }
        Ok(())
    }
}

/// Reads one bucket of tombstones. Returns `None` if the bucket is missing.
pub(crate) async fn bucket(
    kv: &dyn KeyValue,
    chain: &Chain,
    number: u64,
) -> Result<Option<GraveBucket>, StorageError> {
    Ok(chain.read(kv, number).await?.map(|stored| stored.bucket))
}
