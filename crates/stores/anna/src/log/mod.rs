//! The commit log of one incarnation: a chain of buckets. Each bucket is one last-writer-wins object.
//!
//! To append an entry, the node writes the current bucket again with one more entry. This takes one write and no read,
//! and all waiting commits share the write. A full bucket is closed and the next bucket begins, so the size of a write
//! does not grow with the log.
//!
//! No other process writes these objects. The number of a write is therefore its last-writer-wins timestamp, and an
//! older write that arrives late changes nothing. (An Anna set would allow appends that send only the new element. But
//! elements can never be removed from an Anna set.)
//!
//! An entry enters the log as *open*. It *holds* the outcome (`outcomes/held.rs`), or the outcome is written at the same time. The next write of the bucket marks
//! the entry with its final state. Only a crash leaves open entries behind. A reader that finds an open entry reads the
//! outcome.
//!
//! When less than half of the log's entries are live, compaction (`garbage/compact.rs`) starts. It copies the live entries of
//! the oldest buckets to the end of the log and removes these buckets. So the length of the log stays proportional to
//! the number of live entries. Readers keep their positions, and a bucket never loses an entry.

pub(crate) mod adopt;
pub(crate) mod all_replicas;
pub(crate) mod buckets;
pub(crate) mod entry;
pub(crate) mod lease;
pub(crate) mod listing;
pub(crate) mod own_log;
pub(crate) mod read;
pub(crate) mod recent_buckets;
pub(crate) mod recover;
pub(crate) mod registration;
pub(crate) mod retire;
pub(crate) mod retired_futures;
pub(crate) mod signal;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Semaphore;
use xxhash_rust::xxh3::xxh3_64;

use super::kv::KeyValue;
use super::names::LogName;
use crate::log::buckets::OwnChain;
use crate::log::entry::{holding_entry, holds_commit, new_entry};
use crate::log::recent_buckets::RecentBuckets;
use crate::outcomes::catalog::Catalog;
use aft_core::{AttemptId, Commit};
use aft_storage::StorageError;
use aft_wire::{LogBucket, LogEntry, LogState};

/// Size in bytes at which a bucket is closed. A bucket is also closed when it has `AnnaOptions::bucket_entries`
/// entries.
const BUCKET_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of concurrent writes of one log. Each write of a bucket contains all entries of the earlier writes of
/// this bucket.
const WRITERS: usize = 2;
/// A bucket is written only after the bucket this many positions before it is stored as closed. Readers look further
/// ahead than this ([`READ_AHEAD`]) before they take a missing bucket for the end of the log.
pub(super) const BUCKETS_OPEN_MAX: u64 = 4;
/// Number of consecutive missing buckets that mark the end of a log.
pub(super) const READ_AHEAD: u64 = 2 * BUCKETS_OPEN_MAX;
/// Maximum number of buckets in memory. When there are more, the oldest buckets keep the states that their entries have
/// in the store.
const BUCKETS_KEPT_MAX: usize = 1024;
/// Compaction starts when the log has more dead than live entries. The difference must exceed this number of full
/// buckets.
const SPARSE_BUCKETS_MIN: usize = 4;
/// Number of finished buckets whose marks are stored together, so that most commits run beside no such write.
const MARKED_AT_ONCE: usize = 4;
/// Maximum number of buckets that one step of a compaction removes.
pub(super) const BUCKETS_AT_ONCE: usize = 16;

/// The writer of one incarnation's log.
pub(super) struct Log {
    pub(super) name: LogName,
    pub(super) chain: OwnChain,
    catalog: Arc<Catalog>,
    bucket_entries: usize,
    state: Mutex<State>,
    writers: Semaphore,
}

#[derive(Default)]
struct State {
    /// Buckets that may still change, by number.
    buckets: BTreeMap<u64, Bucket>,
    recent: RecentBuckets,
    /// Number of the bucket that receives new entries.
    current: u64,
    /// Positions of the entries that may still change, by attempt id.
    positions: HashMap<AttemptId, EntryPosition>,
    /// Where each live entry is, by the hash of its attempt id. An entry is live until its commit is superseded
    /// and collected.
    alive: HashMap<u64, Alive>,
    /// Number of the first bucket of the log.
    first: u64,
    /// Number of entries in each closed bucket, starting with the bucket `first`.
    sizes: VecDeque<usize>,
    /// Total number of entries in the closed buckets: the sum of `sizes`.
    closed_entries: usize,
}

#[derive(Default)]
struct Bucket {
    entries: Vec<LogEntry>,
    bytes: usize,
    /// The generation with which the bucket was closed. Later generations only change the states of entries. `None`
    /// while the bucket is open.
    closed_at: Option<u64>,
    /// Number of changes to this bucket so far.
    generation: u64,
    /// Newest generation of this bucket that the store has confirmed.
    durable: u64,
    /// Whether the bucket contains copied entries. The originals of these entries are deleted.
    has_copies: bool,
    /// The generations whose writes are under way.
    sending: Vec<u64>,
    /// Newest generation that the store may have, of the writes that have ended.
    maybe_stored: u64,
}

/// The size at which a bucket is closed.
#[derive(Clone, Copy)]
struct Limits {
    entries: usize,
    bytes: usize,
}

impl Limits {
    fn are_reached_by(self, bucket: &Bucket) -> bool {
        bucket.entries.len() >= self.entries || bucket.bytes >= self.bytes
    }
}

#[derive(Debug, Clone, Copy)]
struct Alive {
    bucket: u64,
    /// Whether the entry holds its outcome.
    holds: bool,
}

/// The entries that a compaction leaves behind.
#[derive(Default)]
pub(super) struct LeftBehind {
    /// The entries that took no effect.
    pub(super) void: Vec<LogEntry>,
    /// The entries that hold the outcome of a collected commit.
    pub(super) collected: Vec<LogEntry>,
}

#[derive(Debug, Clone, Copy)]
struct EntryPosition {
    flush_point: FlushPoint,
    index: usize,
    /// Number of keys of the commit that are not yet published as plain values.
    unpublished: usize,
}

/// Says when an entry is durable: the store must have confirmed this generation of this bucket, or a later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FlushPoint {
    bucket: u64,
    generation: u64,
}

impl Log {
    pub(super) fn new(name: LogName, bucket_entries: usize, catalog: Arc<Catalog>) -> Self {
        let writers = Semaphore::new(WRITERS);
        // The small buckets of tests get small rings.
        let chain = OwnChain::new(name.buckets(), 2 * bucket_entries as u64);
        Self { name, chain, catalog, bucket_entries, state: Mutex::default(), writers }
    }

    fn limits(&self) -> Limits {
        let stretch = self.chain.stretch();
        Limits { entries: self.bucket_entries * stretch, bytes: BUCKET_BYTES_MAX * stretch }
    }

    /// Closes the current bucket if it has grown beyond today's limits. No compaction would remove its entries otherwise.
    pub(super) fn close_if_full(&self) {
        let limits = self.limits();
        let state = &mut *self.state.lock();
        let current = state.buckets.get_mut(&state.current);
        if let Some(bucket) = current.filter(|bucket| limits.are_reached_by(bucket)) {
            bucket.generation += 1;
            state.close_current();
        }
    }

    /// Adds a commit to the log in memory. Adding the same commit again changes nothing.
    pub(super) fn append(&self, commit: &Commit, log_state: LogState) -> FlushPoint {
        let state = &mut *self.state.lock();
        let known = state.flush_point_of(&commit.version.writer);
        known.unwrap_or_else(|| state.enter(commit, new_entry(commit, log_state), self.limits()))
    }

    /// Like [`Self::append`], for an entry that holds its outcome. It replaces an entry of the commit that holds none.
    pub(super) fn append_holding(
        &self,
        commit: &Commit,
        log_state: LogState,
        outcome: Bytes,
    ) -> FlushPoint {
        let state = &mut *self.state.lock();
        let writer = &commit.version.writer;
        let known = state.flush_point_of(writer).filter(|_| state.holder(writer).is_some());
        let entry = || holding_entry(commit, log_state, outcome);
        known.unwrap_or_else(|| state.enter(commit, entry(), self.limits()))
    }

    /// Adds a published commit, also if the log seems to have it. Another node may have adopted that entry.
    pub(super) fn append_again(&self, commit: &Commit, outcome: Option<Bytes>) {
        let entry = match outcome {
            Some(outcome) => holding_entry(commit, LogState::Published, outcome),
            None => new_entry(commit, LogState::Published),
        };
        self.state.lock().enter(commit, entry, self.limits());
    }

    /// Voids an open entry unless a write with this entry may have reached the store. Returns whether it did.
    pub(super) fn withdraw(&self, writer: &AttemptId, appended: FlushPoint) -> bool {
        let state = &mut *self.state.lock();
        let Some(position) = state.positions.get(writer).copied() else { return false };
        let is_unsent = state.buckets.get(&appended.bucket).is_some_and(|bucket| {
            let mut sent = bucket.sending.iter().chain([&bucket.maybe_stored]);
            sent.all(|generation| *generation < appended.generation)
        });
        let is_withdrawn = is_unsent && position.flush_point == appended;
        if is_withdrawn {
            state.alive.remove(&hash(writer.as_str()));
            state.mark(writer, position, LogState::Void);
        }
        is_withdrawn
    }

    /// Takes the outcome out of an open entry, because the id's own object has decided this commit.
    pub(super) fn let_go(&self, commit: &Commit) {
        let state = &mut *self.state.lock();
        let writer = &commit.version.writer;
        let Some(position) = state.positions.get(writer) else { return };
        let number = position.flush_point.bucket;
        let Some(bucket) = state.buckets.get_mut(&number) else { return };
        let Some(entry) = bucket.entries.get_mut(position.index) else { return };
        *entry = new_entry(commit, LogState::Committed);
        bucket.generation += 1;
        // After an adoption, the live entry is a later copy, which keeps its outcome.
        if let Some(alive) = state.alive.get_mut(&hash(writer.as_str()))
            && alive.bucket == number
        {
            alive.holds = false;
        }
    }

    /// The number of the bucket whose live entry holds the outcome of this attempt.
    pub(super) fn holder(&self, writer: &AttemptId) -> Option<u64> {
        self.state.lock().holder(writer)
    }

    /// Whether the log has a live entry of this attempt.
    pub(super) fn has(&self, writer: &AttemptId) -> bool {
        self.state.lock().alive.contains_key(&hash(writer.as_str()))
    }

    /// The outcome of this attempt, if a bucket in memory holds it.
    pub(super) fn held_in_memory(&self, writer: &AttemptId) -> Option<Bytes> {
        let state = self.state.lock();
        let entries = &state.buckets.get(&state.holder(writer)?)?.entries;
        let is_its = |entry: &&LogEntry| entry.id == writer.as_str() && !entry.outcome.is_empty();
        entries.iter().rfind(is_its).map(|entry| entry.outcome.clone())
    }

    /// Takes a closed bucket back into memory, as it is in the store. The caller must hold the lock of compactions.
    pub(super) fn restore(&self, number: u64, generation: u64, entries: Vec<LogEntry>) {
        self.state.lock().buckets.entry(number).or_insert_with(|| Bucket {
            entries,
            closed_at: Some(generation),
            generation,
            durable: generation,
            maybe_stored: generation,
            ..Bucket::default()
        });
    }

    /// Takes the generation and the entries of a finished bucket, if this log still has a copy.
    pub(super) fn take_recent(&self, number: u64) -> Option<(u64, Vec<LogEntry>)> {
        self.state.lock().recent.take(number)
    }

    /// Replaces outcomes that a bucket holds by what `reduce` leaves of them. `reduce` also says whether the entry is dead
    /// then. Returns `None` if the bucket is not in memory.
    pub(super) fn reduce(
        &self,
        number: u64,
        mut reduce: impl FnMut(&LogEntry) -> Option<(Bytes, bool)>,
    ) -> Option<FlushPoint> {
        let state = &mut *self.state.lock();
        let bucket = state.buckets.get_mut(&number)?;
        let unchanged = bucket.generation;
        for entry in bucket.entries.iter_mut().filter(|entry| holds_commit(entry)) {
            let Some((left, is_dead)) = reduce(entry) else { continue };
            entry.outcome = left;
            bucket.generation = unchanged + 1;
            if is_dead {
                state.alive.remove(&hash(&entry.id));
            }
        }
        let generation = bucket.generation;
        // Otherwise the write takes a restored bucket out of memory again.
        state.retire_if_finished(number);
        Some(FlushPoint { bucket: number, generation })
    }

    /// Forgets an entry whose bucket another node has adopted, or the store has lost.
    pub(super) fn forget(&self, writer: &AttemptId, number: u64) {
        let state = &mut *self.state.lock();
        if state.holder(writer) == Some(number) {
            state.alive.remove(&hash(writer.as_str()));
        }
    }

    /// Writes the log until the entry with this flush point is durable.
    pub(super) async fn flush(
        &self,
        kv: &dyn KeyValue,
        flush_point: FlushPoint,
    ) -> Result<(), StorageError> {
        while let Some(behind) = self.too_far_behind(flush_point.bucket) {
            self.flush_bucket(kv, behind).await?;
        }
        self.flush_bucket(kv, flush_point).await
    }

    async fn flush_bucket(
        &self,
        kv: &dyn KeyValue,
        flush_point: FlushPoint,
    ) -> Result<(), StorageError> {
        // `acquire` cannot fail, because the semaphore is never closed. After the wait, another task may already have
        // written the entry.
        let _permit = self.writers.acquire().await;
        let Some((generation, bucket, has_copies)) = self.snapshot(flush_point) else {
            return Ok(());
        };
        let number = flush_point.bucket;
        let bytes = bucket.encode_to_vec().into();
        let (written, may_be_stored) = match self.chain.object(kv, number, generation, bytes).await
        {
            Ok((name, object)) => {
                // The originals of copied entries are deleted. So every live replica must have the copies, or the death
                // of a single replica could lose them.
                let written = match has_copies {
                    true => kv.put_everywhere(&name, object).await,
                    false => kv.put(&name, object).await,
                };
                let is_refused = written.as_ref().is_err_and(StorageError::is_refusal);
                (written, !is_refused)
            }
            Err(error) => (Err(error), false),
        };
        self.sent(number, generation, may_be_stored);
        written?;
        if bucket.closed {
            self.catalog.observe(&self.chain.view(), number, &bucket);
        }
        self.confirmed(number, generation);
        Ok(())
    }

    /// Marks the entry of a commit whose id is decided. The next write of the bucket stores the mark.
    pub(super) fn mark_decided(&self, writer: &AttemptId, took_effect: bool) {
        let state = &mut *self.state.lock();
        let Some(position) = state.positions.get(writer).copied() else {
            return;
        };
        let mark = match (took_effect, position.unpublished) {
            (false, _) => LogState::Void,
            (true, 0) => LogState::Published,
            (true, _) => LogState::Committed,
        };
        if !took_effect {
            state.alive.remove(&hash(writer.as_str()));
        }
        state.mark(writer, position, mark);
    }

    /// Records that this many keys of a commit are published as plain values. If this was the last change to a closed bucket,
    /// returns the flush point of the bucket; the caller should then flush it.
    pub(super) fn published(&self, writer: &AttemptId, keys: usize) -> Option<FlushPoint> {
        let state = &mut *self.state.lock();
        let position = state.positions.get_mut(writer)?;
        position.unpublished = position.unpublished.saturating_sub(keys);
        let position = *position;
        if position.unpublished > 0 {
            return None;
        }
        state.mark(writer, position, LogState::Published);
        let bucket = state.buckets.get(&position.flush_point.bucket)?;
        let flush_point =
            FlushPoint { bucket: position.flush_point.bucket, generation: bucket.generation };
        bucket.is_final().then_some(flush_point)
    }

    /// Whether the log has a live entry of a commit that waits for no publication.
    pub(super) fn is_published(&self, writer: &AttemptId) -> bool {
        let state = self.state.lock();
        !state.positions.contains_key(writer) && state.alive.contains_key(&hash(writer.as_str()))
    }

    /// Marks the log entry of a commit as dead whose own object is collected. An entry that holds its outcome stays.
    pub(super) fn mark_dead(&self, writer: &AttemptId) {
        let state = &mut *self.state.lock();
        if state.holder(writer).is_none() {
            state.alive.remove(&hash(writer.as_str()));
        }
    }

    /// Returns the live entries of a bucket.
    pub(super) fn alive(&self, number: u64, entries: Vec<LogEntry>) -> Vec<LogEntry> {
        let state = self.state.lock();
        entries.into_iter().filter(|entry| state.is_alive(number, entry)).collect()
    }

    /// Returns the entries of a bucket, if the bucket is in memory.
    pub(super) fn in_memory(&self, number: u64) -> Option<Vec<LogEntry>> {
        let state = self.state.lock();
        state.buckets.get(&number).map(|bucket| bucket.entries.clone())
    }

    /// Number of the first bucket of the log.
    pub(super) fn first(&self) -> u64 {
        self.state.lock().first
    }

    /// Numbers of the oldest buckets that a compaction should remove. Empty if most entries of the log are live.
    pub(super) fn buckets_to_compact(&self) -> Vec<u64> {
        let state = self.state.lock();
        let least = SPARSE_BUCKETS_MIN * self.bucket_entries;
        if state.closed_entries <= state.alive.len() * 2 + least {
            return Vec::new();
        }
        (state.first..state.current).take(BUCKETS_AT_ONCE).collect()
    }

    /// Writes a closed bucket until the store has confirmed it as closed.
    pub(super) async fn flush_closed(
        &self,
        kv: &dyn KeyValue,
        number: u64,
    ) -> Result<(), StorageError> {
        let closed_at = self.state.lock().buckets.get(&number).and_then(|bucket| bucket.closed_at);
        match closed_at {
            Some(generation) => self.flush(kv, FlushPoint { bucket: number, generation }).await,
            None => Ok(()),
        }
    }

    /// Copies the live entries of a closed bucket to the end of the log, in memory. Repeating the call changes nothing.
    ///
    /// `stored` contains the entries of the bucket in the store. It is only needed if the bucket is not in memory.
    /// Returns the entries that need more work, or `None` if the bucket is neither in memory nor in `stored`.
    pub(super) fn copy(&self, number: u64, stored: Option<Vec<LogEntry>>) -> Option<LeftBehind> {
        let state = &mut *self.state.lock();
        let entries = match state.buckets.get(&number) {
            Some(bucket) => bucket.entries.clone(),
            None => stored?,
        };
        let mut left = LeftBehind::default();
        for entry in entries {
            if !state.is_alive(number, &entry) {
                if entry.state() == LogState::Void {
                    left.void.push(entry);
                } else if holds_commit(&entry) && !state.holds(&entry.id) {
                    left.collected.push(entry);
                }
                continue;
            }
            let writer = AttemptId::parse(&entry.id).ok();
            let (flush_point, index) = state.append(entry, self.limits(), true);
            if let Some(position) = writer.and_then(|writer| state.positions.get_mut(&writer)) {
                (position.flush_point, position.index) = (flush_point, index);
            }
        }
        Some(left)
    }

    /// Removes the buckets before `first` from memory, because the store has deleted them.
    pub(super) fn truncate_before(&self, first: u64) {
        let state = &mut *self.state.lock();
        while state.first < first {
            state.closed_entries -= state.sizes.pop_front().unwrap_or_default();
            state.buckets.remove(&state.first);
            state.recent.take(state.first);
            state.first += 1;
        }
        self.chain.free_before(first);
    }

    /// Number of the bucket that receives new entries.
    pub(super) fn current(&self) -> u64 {
        self.state.lock().current
    }

    /// Writes all buckets that have changed since they were last written.
    pub(super) async fn flush_all(&self, kv: &dyn KeyValue) -> Result<(), StorageError> {
        let flush_point =
            |(number, b): (&u64, &Bucket)| FlushPoint { bucket: *number, generation: b.generation };
        let all: Vec<_> = self.state.lock().buckets.iter().map(flush_point).collect();
        for flush_point in all {
            self.flush(kv, flush_point).await?;
        }
        Ok(())
    }

    /// Stores the marks of the finished buckets, if several wait for that. A reader writes a bucket with open entries again.
    pub(super) async fn flush_marks(&self, kv: &dyn KeyValue) -> Result<(), StorageError> {
        let finished: Vec<_> = {
            let state = self.state.lock();
            let newest = state.buckets.iter().rev().take(2 * MARKED_AT_ONCE);
            let finished = newest.filter(|(_, one)| one.is_final() && one.sending.is_empty());
            finished
                .map(|(at, one)| FlushPoint { bucket: *at, generation: one.generation })
                .collect()
        };
        if finished.len() >= MARKED_AT_ONCE {
            for flush_point in finished {
                self.flush(kv, flush_point).await?;
            }
        }
        Ok(())
    }

    /// The oldest bucket that the store must confirm as closed before bucket `number` may be written, if there is one.
    fn too_far_behind(&self, number: u64) -> Option<FlushPoint> {
        let state = self.state.lock();
        let behind = number.checked_sub(BUCKETS_OPEN_MAX)?;
        let mut older = state.buckets.range(..=behind);
        older.find_map(|(number, bucket)| {
            let generation = bucket.closed_at.filter(|closed_at| bucket.durable < *closed_at)?;
            Some(FlushPoint { bucket: *number, generation })
        })
    }

    /// The current generation and contents of a bucket, and whether it has copied entries. `None` if the bucket needs
    /// no write.
    fn snapshot(&self, flush_point: FlushPoint) -> Option<(u64, LogBucket, bool)> {
        let state = &mut *self.state.lock();
        let bucket = state.buckets.get_mut(&flush_point.bucket)?;
        if bucket.durable >= flush_point.generation {
            return None;
        }
        bucket.sending.push(bucket.generation);
        let object =
            LogBucket { entries: bucket.entries.clone(), closed: bucket.closed_at.is_some() };
        Some((bucket.generation, object, bucket.has_copies))
    }

    /// Notes that a write of a bucket has ended.
    fn sent(&self, number: u64, generation: u64, may_be_stored: bool) {
        let state = &mut *self.state.lock();
        let Some(bucket) = state.buckets.get_mut(&number) else { return };
        if let Some(place) = bucket.sending.iter().position(|one| *one == generation) {
            bucket.sending.swap_remove(place);
        }
        if may_be_stored {
            bucket.maybe_stored = bucket.maybe_stored.max(generation);
        }
    }

    fn confirmed(&self, number: u64, generation: u64) {
        let state = &mut *self.state.lock();
        let Some(bucket) = state.buckets.get_mut(&number) else {
            return;
        };
        bucket.durable = bucket.durable.max(generation);
        state.retire_if_finished(number);
    }
}

impl State {
    /// Whether an entry is live. A commit that was refused and then sent again has two entries: a void one, and the one
    /// that counts.
    fn is_alive(&self, number: u64, entry: &LogEntry) -> bool {
        let is_here = self
            .alive
            .get(&hash(&entry.id))
            .is_some_and(|alive| alive.bucket == number && alive.holds != entry.outcome.is_empty());
        is_here && entry.state() != LogState::Void
    }

    fn holder(&self, writer: &AttemptId) -> Option<u64> {
        self.alive.get(&hash(writer.as_str())).filter(|alive| alive.holds).map(|alive| alive.bucket)
    }

    fn holds(&self, attempt: &str) -> bool {
        self.alive.get(&hash(attempt)).is_some_and(|alive| alive.holds)
    }

    /// When the live entry of an attempt is durable, if there is one.
    fn flush_point_of(&self, writer: &AttemptId) -> Option<FlushPoint> {
        if let Some(position) = self.positions.get(writer) {
            return Some(position.flush_point);
        }
        let bucket = self.alive.get(&hash(writer.as_str()))?.bucket;
        // The generation that added the entry is no longer known, but it is not later than the current one.
        let generation = self.buckets.get(&bucket).map_or(0, |bucket| bucket.generation);
        Some(FlushPoint { bucket, generation })
    }

    /// Adds the entry of a commit. A published entry is a copy, and does not change any more.
    fn enter(&mut self, commit: &Commit, entry: LogEntry, limits: Limits) -> FlushPoint {
        let is_copy = entry.state() == LogState::Published;
        let (flush_point, index) = self.append(entry, limits, is_copy);
        if !is_copy {
            let position = EntryPosition { flush_point, index, unpublished: commit.keys.len() };
            self.positions.insert(commit.version.writer.clone(), position);
        }
        self.evict_oldest();
        flush_point
    }

    /// Adds an entry to the current bucket. Returns its flush point and its index in the bucket.
    fn append(&mut self, entry: LogEntry, limits: Limits, is_copy: bool) -> (FlushPoint, usize) {
        let number = self.current;
        let bucket = self.buckets.entry(number).or_default();
        let alive = Alive { bucket: number, holds: !entry.outcome.is_empty() };
        self.alive.insert(hash(&entry.id), alive);
        bucket.bytes += entry.encoded_len();
        bucket.entries.push(entry);
        bucket.generation += 1;
        bucket.has_copies |= is_copy;
        let flush_point = FlushPoint { bucket: number, generation: bucket.generation };
        let index = bucket.entries.len() - 1;
        if limits.are_reached_by(bucket) {
            self.close_current();
        }
        (flush_point, index)
    }

    /// Takes a bucket out of those that may change, if the store has its final form.
    fn retire_if_finished(&mut self, number: u64) {
        if let Entry::Occupied(kept) = self.buckets.entry(number)
            && kept.get().is_final()
            && kept.get().durable == kept.get().generation
        {
            let bucket = kept.remove();
            self.recent.keep(number, bucket.generation, bucket.entries);
        }
    }

    fn close_current(&mut self) {
        let Some(bucket) = self.buckets.get_mut(&self.current) else { return };
        bucket.closed_at = Some(bucket.generation);
        self.sizes.push_back(bucket.entries.len());
        self.closed_entries += bucket.entries.len();
        self.current += 1;
    }

    fn mark(&mut self, writer: &AttemptId, position: EntryPosition, mark: LogState) {
        if matches!(mark, LogState::Void | LogState::Published) {
            self.positions.remove(writer);
        }
        let Some(bucket) = self.buckets.get_mut(&position.flush_point.bucket) else {
            return;
        };
        if let Some(entry) = bucket.entries.get_mut(position.index) {
            match mark {
                // A commit that is repeated after its collection finds only the remains, which this entry holds.
                LogState::Void if holds_commit(entry) => entry.set_state(LogState::Published),
                LogState::Void => {
                    entry.set_state(mark);
                    entry.outcome = Bytes::new();
                }
                _ => entry.set_state(mark),
            }
            bucket.generation += 1;
        }
    }

    /// Evicts old buckets whose entries still wait for their final states. Buckets that the store has not confirmed
    /// stay.
    fn evict_oldest(&mut self) {
        while self.buckets.len() > BUCKETS_KEPT_MAX {
            let Some(oldest) = self.buckets.first_entry() else { return };
            if oldest.get().closed_at.is_none() || oldest.get().durable < oldest.get().generation {
                return;
            }
            for entry in oldest.remove().entries {
                if let Ok(writer) = AttemptId::parse(&entry.id) {
                    self.positions.remove(&writer);
                }
            }
        }
    }
}

impl Bucket {
    /// Whether the bucket is closed and all its entries have their final states.
    fn is_final(&self) -> bool {
        let is_settled = |e: &LogEntry| matches!(e.state(), LogState::Void | LogState::Published);
        self.closed_at.is_some() && self.entries.iter().all(is_settled)
    }
}

fn hash(writer: &str) -> u64 {
    xxh3_64(writer.as_bytes())
}
