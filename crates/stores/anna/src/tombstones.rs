//! Tombstones: the ids whose outcome has no write set any more, or never had one.
//!
//! Anna cannot list old objects. So each incarnation keeps a list of these ids, in buckets like those of its log. The
//! sweep forgets the outcomes when the ids are too old to be retried.
//!
//! An id enters the list before its outcome is reduced to its remains. If the collecting node dies between the two
//! steps, the outcome of a listed id is still complete. Such an outcome stays, and the id enters the list again when
//! the commit is collected.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Mutex as AsyncMutex;

use super::AnnaStore;
use super::kv::KeyValue;
use super::names::LogName;
use super::objects::{delete, read_max, read_message, write_max};
use aft_core::{Timestamp, TransactionId};
use aft_storage::{StorageError, remains};
use aft_wire::lattice::Lattice;
use aft_wire::{Grave, GraveBucket};

/// Number of tombstones at which a bucket is closed.
const BUCKET_TOMBSTONES_MAX: usize = 256;

/// The tombstones of one incarnation.
pub(super) struct TombstoneList {
    name: LogName,
    state: Mutex<State>,
    writing: AsyncMutex<()>,
}

#[derive(Default)]
struct State {
    /// Closed buckets: bucket number → lowest timestamp in the bucket.
    closed: BTreeMap<u64, u64>,
    /// Number of the bucket that receives new tombstones.
    current: u64,
    /// Tombstones that are not yet in a closed bucket.
    open: Vec<Grave>,
    /// Whether `open` contains tombstones that are not written yet.
    is_changed: bool,
    /// Number of writes so far. It is the last-writer-wins timestamp of the next object.
    generation: u64,
    /// Number of the first bucket that is not deleted.
    first: u64,
}

/// Creates the tombstone of an id. `at` is the time when its outcome was recorded.
pub(super) fn tombstone(id: &TransactionId, at: Timestamp) -> Grave {
    Grave { id: id.as_str().to_owned(), timestamp: remains::dated(id, at).0.cast_signed() }
}

impl TombstoneList {
    pub(super) fn new(name: LogName) -> Self {
        Self { name, state: Mutex::default(), writing: AsyncMutex::default() }
    }

    /// Adds tombstones, in memory; the next flush writes them. If the process crashes before the flush, the store keeps
    /// the outcomes of these ids.
    pub(super) fn note(&self, graves: impl IntoIterator<Item = Grave>) {
        let state = &mut *self.state.lock();
        let before = state.open.len();
        state.open.extend(graves);
        state.is_changed |= state.open.len() > before;
    }

    /// Writes all tombstones that were added so far.
    pub(super) async fn flush(&self, kv: &impl KeyValue) -> Result<(), StorageError> {
        let _turn = self.writing.lock().await;
        while let Some((number, timestamp, bucket)) = self.next_write() {
            self.write(kv, number, timestamp, &bucket).await?;
            self.written(number, &bucket);
        }
        Ok(())
    }

    /// Returns the next bucket to write, with its number and its timestamp. `None` if everything is written.
    fn next_write(&self) -> Option<(u64, u64, GraveBucket)> {
        let state = &mut *self.state.lock();
        if !state.is_changed {
            return None;
        }
        state.generation += 1;
        let count = state.open.len().min(BUCKET_TOMBSTONES_MAX);
        let graves = state.open.get(..count).unwrap_or_default().to_vec();
        Some((
            state.current,
            state.generation,
            GraveBucket { closed: count == BUCKET_TOMBSTONES_MAX, graves },
        ))
    }

    fn written(&self, number: u64, bucket: &GraveBucket) {
        let state = &mut *self.state.lock();
        if bucket.closed {
            state.close(number, &bucket.graves);
            state.open.drain(..bucket.graves.len());
            state.is_changed = !state.open.is_empty();
        } else {
            state.is_changed = state.open.len() > bucket.graves.len();
        }
    }

    async fn write(
        &self,
        kv: &impl KeyValue,
        number: u64,
        timestamp: u64,
        bucket: &GraveBucket,
    ) -> Result<(), StorageError> {
        let value = bucket.encode_to_vec().into();
        kv.put(&self.name.tombstones(number), Lattice::Lww { timestamp, value }).await
    }

    /// Returns the numbers of the closed buckets with tombstones from before the time `before`. If the current bucket
    /// contains such tombstones, it is closed first.
    pub(super) async fn due(
        &self,
        kv: &impl KeyValue,
        before: Timestamp,
    ) -> Result<Vec<u64>, StorageError> {
        self.flush(kv).await?;
        let _turn = self.writing.lock().await;
        let state = &mut *self.state.lock();
        let is_old = |tombstone: &Grave| tombstone.timestamp < before.0.cast_signed();
        if !state.is_changed && state.open.iter().any(is_old) {
            let graves = std::mem::take(&mut state.open);
            state.close(state.current, &graves);
        }
        let due = state.closed.iter().filter(|(_, oldest)| **oldest < before.0);
        Ok(due.map(|(number, _)| *number).collect())
    }

    pub(super) async fn read(
        &self,
        kv: &impl KeyValue,
        number: u64,
    ) -> Result<Vec<Grave>, StorageError> {
        Ok(bucket(kv, &self.name, number).await?.unwrap_or_default().graves)
    }

    /// Replaces the contents of a closed bucket by `left`. Deletes the buckets at the start of the list that are empty
    /// now.
    pub(super) async fn keep(
        &self,
        kv: &impl KeyValue,
        number: u64,
        left: Vec<Grave>,
    ) -> Result<(), StorageError> {
        let _turn = self.writing.lock().await;
        let timestamp = {
            let state = &mut *self.state.lock();
            state.generation += 1;
            state.generation
        };
        let left = GraveBucket { graves: left, closed: true };
        self.write(kv, number, timestamp, &left).await?;
        let gone = {
            let state = &mut *self.state.lock();
            state.closed.remove(&number);
            if !left.graves.is_empty() {
                state.close(number, &left.graves);
            }
            let first = state.closed.keys().next().copied().unwrap_or(state.current);
            state.first..first
        };
        if gone.is_empty() {
            return Ok(());
        }
        write_max(kv, &self.name.first_tombstones(), gone.end).await?;
        delete(kv, gone.clone().map(|number| self.name.tombstones(number))).await?;
        self.state.lock().first = gone.end;
        Ok(())
    }
}

impl State {
    fn close(&mut self, number: u64, graves: &[Grave]) {
        let oldest = graves.iter().map(|tombstone| tombstone.timestamp).min().unwrap_or_default();
        self.closed.insert(number, u64::try_from(oldest).unwrap_or_default());
        self.current = self.current.max(number + 1);
    }
}

impl<K: KeyValue> AnnaStore<K> {
    /// Takes over the tombstones of another incarnation, bucket by bucket. With `keeps_last`, the last bucket stays,
    /// because its owner may still write to the bucket.
    pub(super) async fn take_over_tombstones(
        &self,
        log: &LogName,
        keeps_last: bool,
    ) -> Result<(), StorageError> {
        let kv = &*self.kv;
        let mut number = read_max(kv, &log.first_tombstones()).await?;
        // Each bucket was written before the next one was started, so the first missing bucket is the end.
        while let Some(found) = bucket(kv, log, number).await? {
            if keeps_last && bucket(kv, log, number + 1).await?.is_none() {
                return Ok(());
            }
            self.tombstones.note(found.graves);
            self.tombstones.flush(kv).await?;
            number += 1;
            write_max(kv, &log.first_tombstones(), number).await?;
            delete(kv, [log.tombstones(number - 1)]).await?;
        }
        if number > 0 && !keeps_last {
            delete(kv, [log.first_tombstones()]).await?;
        }
        Ok(())
    }
}

/// Reads one bucket of tombstones. Returns `None` if the bucket is missing.
pub(super) async fn bucket(
    kv: &impl KeyValue,
    name: &LogName,
    number: u64,
) -> Result<Option<GraveBucket>, StorageError> {
    Ok(read_message(kv, &name.tombstones(number)).await?.map(|(_, bucket)| bucket))
}
