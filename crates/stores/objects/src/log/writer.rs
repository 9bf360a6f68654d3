//! Writes the log of this process: collects commits into segments, and tracks which entries are settled.
//!
//! Commits that arrive while other segments are being written share the next segment. The number of a commit's entry
//! is known before the segment is sent, so the outcome can be sent at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::segment::{self, Entries, Entry, Removal, Segment};
use crate::client::ObjectClient;
use crate::names;
use crate::outcome_record::EntryRef;
use aft_core::{AttemptId, Commit};
use aft_storage::StorageError;
use aft_storage::runtime::Runtime;

/// Number of segments that are written at the same time. A smaller number makes more commits share a segment under
/// load.
const WRITERS: usize = 2;
/// A segment takes no more commits when their records have this size in bytes.
const SEGMENT_BYTES_MAX: usize = 256 << 10;

/// The log of this process.
#[derive(Debug)]
pub(crate) struct LogWriter {
    pub name: String,
    runtime: Arc<dyn Runtime>,
    /// Size of the largest commit record in the log, in bytes.
    record_max: usize,
    state: Mutex<State>,
    writers: Semaphore,
}

#[derive(Debug, Default)]
struct State {
    /// Number of the segment to which new commits are added.
    next: u64,
    /// Segments that are not confirmed, by number.
    unwritten: BTreeMap<u64, Unwritten>,
    /// Entries that are not settled, by their attempts.
    unsettled: BTreeMap<AttemptId, Unsettled>,
    /// Entries to remove, because their commits lost.
    lost: BTreeSet<(u64, AttemptId)>,
    /// For each number that is not settled, how many events are missing: the write of the segment, and the end of
    /// each entry.
    open: BTreeMap<u64, usize>,
    /// Number of segments written since [`LogWriter::take_many_written`] last returned `true`.
    written: usize,
    /// Time since boot at which a segment was last written.
    written_at: Duration,
}

/// A segment that takes new commits, or was sent and is not confirmed.
#[derive(Debug, Clone, Default)]
struct Unwritten {
    entries: Vec<Entry>,
    /// Approximate size of the records in bytes.
    size: usize,
    /// The encoded segment, set when it is first sent. It never changes after that.
    sent: Option<Bytes>,
    /// Lock for writing the segment.
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Clone, Copy)]
struct Unsettled {
    number: u64,
    /// The outcome was sent, but it is unknown whether the outcome was created.
    in_doubt: bool,
    /// Time at which the attempt was last tried.
    since: Duration,
}

impl LogWriter {
    pub fn new(name: String, runtime: Arc<dyn Runtime>, record_max: usize) -> Self {
        let (state, writers) = (Mutex::default(), Semaphore::new(WRITERS));
        Self { name, runtime, record_max, state, writers }
    }

    pub fn entry_ref(&self, number: u64) -> EntryRef {
        EntryRef { log: self.name.clone(), number }
    }

    /// Adds a commit to the next segment, in memory, and returns the number of its entry. A second call for the same
    /// commit changes nothing.
    pub fn append(&self, commit: &Arc<Commit>) -> u64 {
        let state = &mut *self.state.lock();
        let writer = &commit.version.writer;
        if let Some(known) = state.unsettled.get(writer) {
            return known.number;
        }
        if state.lost.contains(&(state.next, writer.clone())) {
            // An entry of the same attempt is to be removed from this number. The new entry needs another number, or
            // it would be removed, too.
            state.next += 1;
        }
        let number = state.next;
        let segment = state.unwritten.entry(number).or_default();
        if segment.entries.is_empty() {
            state.open.insert(number, 1);
        }
        let entry = Entry::new(number, commit, self.record_max);
        segment.size += segment::record_size(&entry.commit);
        segment.entries.push(entry);
        if segment.size >= SEGMENT_BYTES_MAX {
            state.next += 1;
        }
        *state.open.entry(number).or_default() += 1;
        let unsettled = Unsettled { number, in_doubt: false, since: self.runtime.since_boot() };
        state.unsettled.insert(writer.clone(), unsettled);
        number
    }

    /// Waits until the segment of this number is written.
    pub async fn flush(&self, objects: &ObjectClient, number: u64) -> Result<(), StorageError> {
        let Some(turn) = self.turn(number) else { return Ok(()) };
        let _turn = turn.lock().await;
        // The semaphore is never closed.
        let _permit = self.writers.acquire().await;
        let Some(bytes) = self.take(number) else { return Ok(()) };
        let name = names::segment(&self.name, number, number);
        segment::create(objects, &name, &bytes).await?;
        self.confirmed(number);
        Ok(())
    }

    fn turn(&self, number: u64) -> Option<Arc<tokio::sync::Mutex<()>>> {
        self.state.lock().unwritten.get(&number).map(|segment| segment.turn.clone())
    }

    /// Encodes the segment of this number. From now on the segment takes no more commits.
    fn take(&self, number: u64) -> Option<Bytes> {
        let state = &mut *self.state.lock();
        let low = state.low_water_mark();
        let segment = state.unwritten.get_mut(&number)?;
        if segment.sent.is_none() {
            let entries = std::mem::take(&mut segment.entries);
            let whole = Segment { low_water_mark: low, entries, ..Segment::default() };
            segment.sent = Some(whole.encode(&names::segment(&self.name, number, number)));
            state.next = state.next.max(number + 1);
        }
        segment.sent.clone()
    }

    fn confirmed(&self, number: u64) {
        let state = &mut *self.state.lock();
        if state.unwritten.remove(&number).is_some() {
            state.written += 1;
            state.written_at = self.runtime.since_boot();
            state.close_one(number);
        }
    }

    /// Returns `true` if at least `many` segments were written since the last call that returned `true`.
    pub fn take_many_written(&self, many: usize) -> bool {
        let state = &mut *self.state.lock();
        let is_many = state.written >= many;
        if is_many {
            state.written = 0;
        }
        is_many
    }

    /// Time since boot at which a segment was last written. 0: never.
    pub fn written_at(&self) -> Duration {
        self.state.lock().written_at
    }

    /// All entries before this number are settled.
    pub fn low_water_mark(&self) -> u64 {
        self.state.lock().low_water_mark()
    }

    /// Marks an entry as settled: its commit took effect, or the entry was removed.
    pub fn settle(&self, writer: &AttemptId) {
        let state = &mut *self.state.lock();
        if let Some(known) = state.unsettled.remove(writer) {
            state.close_one(known.number);
        }
    }

    /// Notes that an attempt is tried again.
    pub fn touch(&self, writer: &AttemptId) {
        if let Some(known) = self.state.lock().unsettled.get_mut(writer) {
            known.since = self.runtime.since_boot();
        }
    }

    /// Notes that the outcome was sent, but that it is unknown whether the outcome was created.
    pub fn mark_in_doubt(&self, writer: &AttemptId) {
        if let Some(known) = self.state.lock().unsettled.get_mut(writer) {
            known.in_doubt = true;
        }
    }

    /// Marks an entry as lost, because its outcome will not be sent again. Does nothing if an earlier try may have
    /// created the outcome.
    pub fn give_up(&self, writer: &AttemptId) {
        let state = &mut *self.state.lock();
        if state.unsettled.get(writer).is_some_and(|known| !known.in_doubt) {
            state.lose(writer);
        }
    }

    /// Marks an entry as lost, because another outcome of its transaction id won.
    pub fn lose(&self, writer: &AttemptId) {
        self.state.lock().lose(writer);
    }

    /// Entries for which it is unknown whether the outcome was created. Each one comes with its number, and the time
    /// of the last try.
    pub fn in_doubt_entries(&self) -> Vec<(AttemptId, u64, Duration)> {
        let state = self.state.lock();
        let doubtful = state.unsettled.iter().filter(|(_, known)| known.in_doubt);
        doubtful.map(|(writer, known)| (writer.clone(), known.number, known.since)).collect()
    }

    /// Removes lost entries from the log.
    pub async fn drop_lost(&self, objects: &ObjectClient) -> Result<(), StorageError> {
        let mut lost: BTreeMap<u64, BTreeSet<AttemptId>> = BTreeMap::new();
        for (number, writer) in &self.state.lock().lost {
            lost.entry(*number).or_default().insert(writer.clone());
        }
        for (number, attempts) in lost {
            self.flush(objects, number).await?;
            let gone = Entries::from([(number, attempts.clone())]);
            segment::remove(objects, &self.name, &gone, Removal::Void).await?;
            let state = &mut *self.state.lock();
            for writer in attempts {
                // Another task may have just removed the entry, too.
                if state.lost.remove(&(number, writer)) {
                    state.close_one(number);
                }
            }
        }
        Ok(())
    }

    /// Writes all segments that are not confirmed.
    pub async fn flush_all(&self, objects: &ObjectClient) -> Result<(), StorageError> {
        let numbers: Vec<_> = self.state.lock().unwritten.keys().copied().collect();
        for number in numbers {
            self.flush(objects, number).await?;
        }
        Ok(())
    }
}

impl State {
    fn low_water_mark(&self) -> u64 {
        self.open.keys().next().copied().unwrap_or(self.next)
    }

    fn lose(&mut self, writer: &AttemptId) {
        if let Some(known) = self.unsettled.remove(writer) {
            self.lost.insert((known.number, writer.clone()));
        }
    }

    fn close_one(&mut self, number: u64) {
        if let Some(count) = self.open.get_mut(&number) {
            *count -= 1;
            if *count == 0 {
                self.open.remove(&number);
            }
        }
    }
}
