//! The layout of the data in the tables. The tables are opened and closed as a whole.
//!
//! | table      | key                                             | value                          |
//! | ---------- | ----------------------------------------------- | ------------------------------ |
//! | `versions` | see `names.rs` | the version, a `KeyValuePair`  |
//! | `outcomes` | the transaction id                              | see `outcome_record.rs` |
//! | `log`      | the entry's number from 0, 8 bytes big endian   | the commit's `TransactionRecord` |
//! | `state`    | `batch` and the store's id                      | a [`BatchHeader`]              |
//! | `state`    | `forgotten`                                     | see [`Engine::forgotten_before`]; 8 bytes big endian |
//! | `state`    | `newest`                                        | see [`Newest`]; twice 8 bytes big endian |
//! | `state`    | `collector`                                     | a `CollectorState` |
//! | `state`    | `horizon`                                       | the record of `aft_storage::horizon`, without marks |
//! | `state`    | `guarded`                                       | see [`Engine::guarded_up_to`]; 8 bytes big endian |
//!
//! When a commit is collected, the store deletes its log entry and keeps its outcome unchanged. The last log
//! entry is never deleted, because the store compares it with the journal when it opens.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;

use super::fjall_tables::{SEPARATE_FROM_BYTES, panic_text};
use super::journal::BatchHeader;
use super::machine::{Entries, Machine, Table, TableBatch, Tables, WriteError};
use super::outcome_record::{self, OutcomeRecord};
use super::{OpenError, listing, names};
use aft_core::{Commit, Key, KeyRange, Outcome, Timestamp, TransactionId, Version};
use aft_storage::codec::{self, VersionEncoder};
use aft_storage::{Garbage, KeyPage, LogPage, StorageError, Superseded, position};

/// Key in `state` of the time before which outcomes may have been forgotten.
const FORGOTTEN: &[u8] = b"forgotten";
/// Key in `state` of the greatest timestamp of a guarded commit.
const GUARDED: &[u8] = b"guarded";
/// Key in `state` of the greatest timestamp of a commit.
const NEWEST: &[u8] = b"newest";
/// Key in `state` of the state of the collector.
const COLLECTOR: &[u8] = b"collector";
/// Key in `state` of the record of the horizon.
const HORIZON: &[u8] = b"horizon";
/// Number of deletions at which a part is full. Commits in the same batch wait for the deletions.
const DELETIONS_AT_ONCE: usize = 128;
const PAGE_COMMITS_MAX: usize = 1024;
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Holds the open engine. Empty while the engine is closed or reopening.
#[derive(Clone, Default)]
pub(super) struct EngineSlot(Arc<RwLock<Option<Arc<Engine>>>>);

impl EngineSlot {
    pub fn get(&self) -> Option<Arc<Engine>> {
        self.0.read().clone()
    }

    pub fn fill(&self, engine: Engine) {
        *self.0.write() = Some(Arc::new(engine));
    }

    /// Removes the engine and closes it as soon as no reader uses it any more. Returns whether the engine's
    /// threads have certainly stopped writing.
    pub fn close(&self) -> bool {
        let Some(mut engine) = self.0.write().take() else {
            return false;
        };
        loop {
            match Arc::try_unwrap(engine) {
                Ok(alone) => return alone.close(),
                Err(shared) => engine = shared,
            }
            // Readers have no way to tell that they are done.
            #[allow(clippy::disallowed_methods)]
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// The greatest timestamp in a beginning of the log. Older versions of aft append to the log, and do not raise the timestamp.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Newest {
    pub timestamp: Timestamp,
    /// The number of the first log entry that the timestamp does not cover.
    pub next_entry: u64,
}

/// The open tables of a store.
pub(super) struct Engine {
    tables: Box<dyn Tables>,
    header_key: [u8; 21],
}

impl Engine {
    /// Opens the tables of an existing store. Returns the engine and the header of its last batch. `acknowledged` is the
    /// number of a batch that the tables must have.
    pub fn open(
        machine: &dyn Machine,
        acknowledged: u64,
    ) -> Result<(Self, BatchHeader), OpenError> {
        let header_key = BatchHeader::key(machine.store_id());
        let engine = Self { tables: machine.open_tables()?, header_key };
        let header = catch_unwind(AssertUnwindSafe(|| engine.header()))
            .unwrap_or_else(|panic| Err(StorageError::Damaged(panic_text(&*panic))));
        let error = match header {
            Ok(last) if last.batch < acknowledged => StorageError::Damaged(format!(
                "it ends with batch {}, but batch {acknowledged} was acknowledged",
                last.batch
            )),
            Ok(last) => return Ok((engine, last)),
            Err(error) => error,
        };
        engine.close();
        Err(OpenError::of_read(machine.root().join("db"), error))
    }

    /// An engine that only reads, beside the one that writes.
    pub fn inspected(tables: Box<dyn Tables>) -> Self {
        Self { tables, header_key: [0; 21] }
    }

    pub fn tables(&self) -> &dyn Tables {
        &*self.tables
    }

    /// Closes the tables. Returns whether the engine's threads have certainly stopped writing.
    pub fn close(self) -> bool {
        self.tables.close()
    }

    /// The header of the last batch, after a check against the end of the log.
    fn header(&self) -> Result<BatchHeader, StorageError> {
        let damaged = |what: &str| StorageError::Damaged(what.to_owned());
        let header = match self.tables.get(Table::State, &self.header_key)? {
            None => BatchHeader::default(),
            Some(stored) => BatchHeader::decode(&stored)
                .ok_or_else(|| damaged("the store's state cannot be read"))?,
        };
        let last = self.tables.last_key(Table::Log, &[])?;
        let expected = header.next_entry.checked_sub(1).map(u64::to_be_bytes);
        if last.as_deref() == expected.as_ref().map(|key| &key[..]) {
            Ok(header)
        } else {
            Err(damaged(&format!("the commit log does not end with entry {expected:?}")))
        }
    }

    pub fn outcome(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        let Some(stored) = self.tables.get(Table::Outcomes, id.as_str().as_bytes())? else {
            return Ok(None);
        };
        let outcome_record = OutcomeRecord::read(stored);
        let record = match outcome_record.entry {
            Some(entry) => self.tables.get(Table::Log, &entry.to_be_bytes())?,
            None => None,
        };
        // Without a log entry, the id was aborted, its commit had no keys, or its commit was collected.
        let record = record.unwrap_or(outcome_record.record);
        codec::decode_outcome(id, record).map(Some)
    }

    /// The number that a commit's log entry has or had. `None` if the id has no outcome, or an outcome
    /// without a log entry.
    pub fn entry_of(&self, commit: &Commit) -> Result<Option<u64>, StorageError> {
        let id = commit.version.writer.transaction_id();
        let stored = self.tables.get(Table::Outcomes, id.as_str().as_bytes())?;
        Ok(stored.and_then(|stored| OutcomeRecord::read(stored).entry))
    }

    pub fn versions(&self, wanted: &[(Key, Version)]) -> Result<Vec<Option<Bytes>>, StorageError> {
        self.versions_within(wanted, usize::MAX)
    }

    /// The values of the first versions. The last one may exceed `bytes_max`: to learn its size costs as much as to read it.
    pub fn versions_within(
        &self,
        wanted: &[(Key, Version)],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for (key, version) in wanted {
            let stored = self.tables.get(Table::Versions, &names::version(key, version))?;
            let decode = |stored| codec::decode_version(key, version, detached(stored));
            let value = stored.map(decode).transpose()?;
            bytes += value.as_ref().map_or(0, Bytes::len);
            found.push(value);
            if bytes > bytes_max {
                break;
            }
        }
        Ok(found)
    }

    /// The latest version of a key. Every stored version is committed.
    pub fn latest_version(&self, key: &Key) -> Result<Option<Version>, StorageError> {
        let name = self.tables.last_key(Table::Versions, &names::versions_of(key))?;
        name.map(|name| names::parse_version(&name).map(|(_, version)| version)).transpose()
    }

    /// The commit that wrote the latest version of a key.
    pub fn head(&self, key: &Key) -> Result<Option<Arc<Commit>>, StorageError> {
        loop {
            let versions = names::versions_of(key);
            let Some(name) = self.tables.last_key(Table::Versions, &versions)? else {
                return Ok(None);
            };
            let (_, version) = names::parse_version(&name)?;
            match self.outcome(&version.writer.transaction_id())? {
                Some(Outcome::Committed(commit)) if !commit.keys.is_empty() => {
                    return Ok(Some(commit));
                }
                // Since the lookup, a newer version was committed and this one was collected, so the loop
                // looks again.
                _ if !self.tables.has(Table::Versions, &name)? => {}
                _ => {
                    let what =
                        format!("the record of {version:?}, the newest of {key:?}, is missing");
                    return Err(StorageError::Damaged(what));
                }
            }
        }
    }

    /// The deletions for this garbage, in parts that are written one after the other.
    pub fn deletions(&self, garbage: &Garbage) -> Result<Vec<Deletions>, StorageError> {
        let mut parts = vec![Deletions::default()];
        for Superseded { commit, keys, deletes_record } in &garbage.superseded {
            let names = keys.iter().map(|key| names::version(key, &commit.version));
            let entry = if *deletes_record { self.entry_of(commit)? } else { None };
            if parts.last().is_none_or(Deletions::is_full) {
                parts.push(Deletions::default());
            }
            if let Some(part) = parts.last_mut() {
                // The versions of a commit and its record are deleted in the same part, so no version ever
                // exists without its record.
                part.versions.extend(names);
                part.entries.extend(entry);
            }
        }
        Ok(parts)
    }

    /// The names of all versions from the name `from` on.
    pub fn version_names(&self, from: &[u8]) -> Entries<'_, Vec<u8>> {
        self.tables.keys(Table::Versions, from)
    }

    /// The last name of a version from `from` on that is less than `before`.
    pub fn last_version_name(
        &self,
        from: &[u8],
        before: &[u8],
    ) -> Result<Option<Vec<u8>>, StorageError> {
        if from >= before {
            return Ok(None);
        }
        self.tables.last_key_between(Table::Versions, from, before)
    }

    /// All log entries from the number `from` on, with their numbers.
    pub fn log_entries(
        &self,
        from: u64,
    ) -> impl Iterator<Item = Result<(u64, Arc<Commit>), StorageError>> {
        self.tables.entries(Table::Log, &from.to_be_bytes()).map(|entry| {
            let (key, stored) = entry?;
            let number = entry_number(&key)?;
            Ok((number, codec::decode_commit(stored)?))
        })
    }

    /// All outcomes from the id `from` on, with their ids.
    pub fn outcome_records(
        &self,
        from: &str,
    ) -> impl Iterator<Item = Result<(String, OutcomeRecord), StorageError>> {
        self.tables.entries(Table::Outcomes, from.as_bytes()).map(|entry| {
            let (id, stored) = entry?;
            let id = String::from_utf8_lossy(&id).into_owned();
            Ok((id, OutcomeRecord::read(stored)))
        })
    }

    /// The outcomes of ids that were made before this time may have been forgotten.
    pub fn forgotten_before(&self) -> Result<Timestamp, StorageError> {
        self.stored_time(FORGOTTEN)
    }

    /// The greatest timestamp of a guarded commit; 0 if there was none.
    pub fn guarded_up_to(&self) -> Result<Timestamp, StorageError> {
        self.stored_time(GUARDED)
    }

    /// The greatest timestamp of a commit, as far as it is stored.
    pub fn stored_newest(&self) -> Result<Newest, StorageError> {
        let stored = self.tables.get(Table::State, NEWEST)?.unwrap_or_default();
        let ([timestamp, next_entry], []) = stored.as_chunks::<8>() else {
            return Ok(Newest::default());
        };
        let timestamp = Timestamp(u64::from_be_bytes(*timestamp));
        Ok(Newest { timestamp, next_entry: u64::from_be_bytes(*next_entry) })
    }

    /// The state of the collector. Empty if there is none.
    pub fn collector_state(&self) -> Result<Bytes, StorageError> {
        Ok(self.tables.get(Table::State, COLLECTOR)?.unwrap_or_default())
    }

    /// The record of the horizon. Empty if there is none.
    pub fn horizon_record(&self) -> Result<Bytes, StorageError> {
        Ok(self.tables.get(Table::State, HORIZON)?.unwrap_or_default())
    }

    /// Extends `newest` to the whole log.
    pub fn newest_from(&self, mut newest: Newest) -> Result<Newest, StorageError> {
        for entry in self.log_entries(newest.next_entry) {
            let (number, commit) = entry?;
            newest.timestamp = newest.timestamp.max(commit.version.timestamp);
            newest.next_entry = number + 1;
        }
        Ok(newest)
    }

    fn stored_time(&self, name: &[u8]) -> Result<Timestamp, StorageError> {
        let stored = self.tables.get(Table::State, name)?;
        let time = stored.as_deref().and_then(|stored| stored.first_chunk().copied());
        Ok(Timestamp(time.map_or(0, u64::from_be_bytes)))
    }

    /// The first `max` keys of a range.
    pub fn keys(&self, range: &KeyRange, max: usize) -> Result<KeyPage, StorageError> {
        listing::page(self, range, max)
    }

    /// Whether the log entry with this number exists.
    pub fn has_entry(&self, entry: u64) -> Result<bool, StorageError> {
        self.tables.has(Table::Log, &entry.to_be_bytes())
    }

    /// Whether at least one version of a commit still exists.
    pub fn has_values_of(&self, commit: &Commit) -> Result<bool, StorageError> {
        for written in &commit.keys {
            let name = names::version(&written.key, &commit.version);
            if self.tables.has(Table::Versions, &name)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The names of the versions to delete because a commit wrote the latest version of their key, and the key has had no
    /// value since before `before`.
    ///
    /// Older versions come first. If the newest one went first, an older one would be read again.
    pub fn ended(&self, commit: &Commit, before: Timestamp) -> Result<Vec<Vec<u8>>, StorageError> {
        let mut found = Vec::new();
        for written in commit.keys.iter().filter(|written| written.expires < before) {
            let versions = names::versions_of(&written.key);
            let own = names::version(&written.key, &commit.version);
            if self.tables.last_key(Table::Versions, &versions)?.as_ref() != Some(&own) {
                continue;
            }
            for name in self.version_names(&versions) {
                let name = name?;
                let is_last = name == own;
                found.push(name);
                if is_last {
                    break;
                }
            }
        }
        Ok(found)
    }

    pub fn log_page(&self, from: u64) -> Result<LogPage, StorageError> {
        let (mut commits, mut next, mut bytes) = (Vec::new(), from, 0);
        for entry in self.tables.entries(Table::Log, &from.to_be_bytes()) {
            if commits.len() == PAGE_COMMITS_MAX || bytes >= PAGE_BYTES_MAX {
                return Ok(page(commits, next, false));
            }
            let (key, stored) = entry?;
            let number = entry_number(&key)?;
            bytes += stored.len();
            commits.push(codec::decode_commit(stored)?);
            next = number + 1;
        }
        Ok(page(commits, next, true))
    }

    /// Waits until the engine can take another batch without the risk of blocking forever.
    pub fn wait_for_background(&self) -> Result<(), WriteError> {
        self.tables.wait_for_background()
    }

    /// Writes all data that only the journal holds into data files. Stops after `limit`. Returns whether all data is in
    /// data files.
    pub fn flush_within(&self, limit: Duration) -> Result<bool, WriteError> {
        self.tables.flush_within(limit)
    }

    /// Number of bytes that are in the journal but not yet in data files.
    pub fn unflushed_bytes(&self) -> u64 {
        self.tables.unflushed_bytes()
    }

    /// Number of bytes that the engine's files use on the disk.
    pub fn bytes(&self) -> Result<u64, StorageError> {
        self.tables.bytes()
    }

    /// Begins a batch. Sets the engine's sequence number in `header`.
    pub fn batch(&self, mut header: BatchHeader) -> Batch<'_> {
        header.engine_sequence = self.tables.sequence();
        let mut writes = self.tables.batch();
        writes.insert(Table::State, &self.header_key, &header.encode());
        Batch(writes)
    }
}

/// Returns a version that callers may keep for a long time. A small version is part of a block with many
/// others, and would keep the whole block in memory. So small versions are copied.
fn detached(stored: Bytes) -> Bytes {
    if stored.len() < SEPARATE_FROM_BYTES as usize {
        Bytes::copy_from_slice(&stored)
    } else {
        stored
    }
}

/// Decodes the number of a log entry from its key.
pub(super) fn entry_number(stored: &[u8]) -> Result<u64, StorageError> {
    let invalid = |_| StorageError::Damaged("a log entry has an invalid number".into());
    stored.try_into().map(u64::from_be_bytes).map_err(invalid)
}

fn page(commits: Vec<Arc<Commit>>, next: u64, end: bool) -> LogPage {
    LogPage { commits, next: position::encode(next), end, damaged: 0 }
}

/// Data to delete.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// The names of the versions to delete.
    pub versions: Vec<Vec<u8>>,
    /// The numbers of the log entries to delete.
    pub entries: Vec<u64>,
    /// The ids whose outcomes to delete.
    pub outcomes: Vec<TransactionId>,
    /// The time that is stored together with the deletion of `outcomes`: outcomes of ids that were made
    /// before it may have been forgotten.
    pub forgotten_before: Timestamp,
    /// What a read of the log has found, for a writer that does not know the greatest timestamp.
    pub newest: Option<Newest>,
    /// The new state of the collector.
    pub collector_state: Option<Bytes>,
    /// The new record of the horizon.
    pub horizon_record: Option<Bytes>,
}

impl Deletions {
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.entries.is_empty() && self.outcomes.is_empty()
    }

    /// Whether this part has enough deletions. With more, commits in the same batch would wait noticeably.
    fn is_full(&self) -> bool {
        self.versions.len() + self.entries.len() + self.outcomes.len() >= DELETIONS_AT_ONCE
    }

    /// Splits the deletions into parts that are written one after the other.
    pub fn split(self) -> Vec<Self> {
        let mut parts = Vec::new();
        let part = |versions: &[Vec<u8>]| Self { versions: versions.to_vec(), ..Self::default() };
        parts.extend(self.versions.chunks(DELETIONS_AT_ONCE).map(part));
        let part = |entries: &[u64]| Self { entries: entries.to_vec(), ..Self::default() };
        parts.extend(self.entries.chunks(DELETIONS_AT_ONCE).map(part));
        let forgotten_before = self.forgotten_before;
        let part = |outcomes: &[TransactionId]| Self {
            outcomes: outcomes.to_vec(),
            forgotten_before,
            ..Self::default()
        };
        parts.extend(self.outcomes.chunks(DELETIONS_AT_ONCE).map(part));
        parts
    }
}

/// Writes that become durable together. Readers may see them one by one, in the order of insertion.
pub(super) struct Batch<'a>(Box<dyn TableBatch + 'a>);

impl Batch<'_> {
    pub fn versions(&mut self, commit: &Commit, values: &[Bytes]) {
        let mut encoder = VersionEncoder::new(&commit.version);
        for (written, value) in commit.keys.iter().zip(values) {
            let name = names::version(&written.key, &commit.version);
            self.0.insert(Table::Versions, &name, encoder.encode(&written.key, value));
        }
    }

    /// Adds the commit record as log entry number `entry`, and the outcome, which refers to that entry.
    /// `wall_ns` is the current time in nanoseconds since the Unix epoch. The outcome contains it, so that a
    /// sweep can forget old outcomes.
    pub fn record(&mut self, entry: u64, commit: &Commit, wall_ns: u64) {
        self.0.insert(Table::Log, &entry.to_be_bytes(), &codec::encode_commit(commit));
        let id = commit.version.writer.transaction_id();
        self.outcome(&id, &outcome_record::committed(entry, commit, wall_ns));
    }

    /// Adds the outcome ABORTED. For `wall_ns` see [`record`](Self::record).
    pub fn aborted(&mut self, id: &TransactionId, wall_ns: u64) {
        self.outcome(id, &codec::encode_aborted(id, wall_ns));
    }

    /// Adds the outcome of a commit without keys, which gets no log entry. For `wall_ns` see
    /// [`record`](Self::record).
    pub fn read_only(&mut self, commit: &Commit, wall_ns: u64) {
        let id = commit.version.writer.transaction_id();
        self.outcome(&id, &codec::encode_commit_at(commit, wall_ns));
    }

    fn outcome(&mut self, id: &TransactionId, stored: &[u8]) {
        self.0.insert(Table::Outcomes, id.as_str().as_bytes(), stored);
    }

    /// Deletes a version by its name; see [`names`].
    pub fn delete_version(&mut self, name: &[u8]) {
        self.0.remove(Table::Versions, name);
    }

    pub fn delete_entry(&mut self, entry: u64) {
        self.0.remove(Table::Log, &entry.to_be_bytes());
    }

    pub fn delete_outcome(&mut self, id: &TransactionId) {
        self.0.remove(Table::Outcomes, id.as_str().as_bytes());
    }

    /// Stores that the outcomes of ids that were made before this time may have been forgotten.
    pub fn forgets(&mut self, before: Timestamp) {
        self.0.insert(Table::State, FORGOTTEN, &before.0.to_be_bytes());
    }

    /// Stores the greatest timestamp of a guarded commit.
    pub fn guarded_up_to(&mut self, newest: Timestamp) {
        self.0.insert(Table::State, GUARDED, &newest.0.to_be_bytes());
    }

    /// Stores the greatest timestamp of a commit.
    pub fn newest(&mut self, newest: Newest) {
        let stored = [newest.timestamp.0.to_be_bytes(), newest.next_entry.to_be_bytes()].concat();
        self.0.insert(Table::State, NEWEST, &stored);
    }

    pub fn collector_state(&mut self, state: &[u8]) {
        self.0.insert(Table::State, COLLECTOR, state);
    }

    pub fn horizon_record(&mut self, record: &[u8]) {
        self.0.insert(Table::State, HORIZON, record);
    }

    /// Writes the batch. Returns when it is on the disk.
    pub fn write(self) -> Result<(), WriteError> {
        self.0.write()
    }
}
