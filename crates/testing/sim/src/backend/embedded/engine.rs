//! A small storage engine in the place of fjall, on the simulated disk.
//!
//! It has what the store relies on: the format and the order of the journal's batches, data files that are written in the
//! background, and a refusal of all writes after a failure. It takes an unreadable end of the journal for a batch that a
//! crash cut short, as fjall does. Each table has one data file, which is also its manifest.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{Error, ErrorKind, Result};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use aft_core::TransactionId;
use aft_storage::StorageError;
use aft_store_embedded::OpenError;
use aft_store_embedded::fjall_format::{CURRENT, DATABASE_VERSION, KEYSPACES, manifest};
use aft_store_embedded::machine::{Entries, Table, TableBatch, Tables, WriteError};
use bytes::Bytes;
use parking_lot::Mutex;

use super::data_file;
use super::drive::{Drive, in_folder};
use super::journal::{Journals, Write};

/// Folder of the engine's files.
pub(super) const DB: &str = "db";
/// One of this number of batches is followed by work in the background.
const WORKS_EACH: usize = 12;

type Rows = BTreeMap<Vec<u8>, Bytes>;

/// The open tables. All copies of this value are the same tables.
#[derive(Clone)]
pub(super) struct SimTables(Arc<Mutex<State>>);

struct State {
    drive: Drive,
    /// In the order of [`Table::ALL`], as all other arrays.
    tables: [TableState; 4],
    journals: Journals,
    /// The sequence number of the next batch.
    sequence: u64,
    /// Whether the engine has failed. It then refuses all writes.
    is_poisoned: bool,
}

#[derive(Default)]
struct TableState {
    rows: Rows,
    /// The number of the valid data file.
    file: u64,
    /// The last batch whose writes are in the data file.
    flushed: u64,
}

/// The folder of a table.
fn folder(table: usize) -> String {
    in_folder(&in_folder(DB, KEYSPACES), &(table + 1).to_string())
}

impl fmt::Debug for SimTables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimTables")
    }
}

impl SimTables {
    /// Creates the files of a new store.
    pub fn create(drive: &Drive) -> Result<()> {
        for path in [DB.to_owned(), in_folder(DB, KEYSPACES)].into_iter().chain((0..4).map(folder))
        {
            drive.change(|disk| disk.create_folder(&path))?;
        }
        drive.change(|disk| disk.create(&in_folder(DB, DATABASE_VERSION)))?;
        let mut state = State::new(drive, Journals::create(drive)?);
        (0..4).try_for_each(|table| state.flush(table))?;
        (0..4).try_for_each(|table| drive.sync_folder(&folder(table)))?;
        [&in_folder(DB, KEYSPACES), DB, ""].into_iter().try_for_each(|path| drive.sync_folder(path))
    }

    /// Reads the data files and the journals.
    pub fn open(drive: &Drive) -> std::result::Result<Self, OpenError> {
        Self::try_open(drive).map_err(|error| match error.kind() {
            ErrorKind::InvalidData | ErrorKind::NotFound => {
                OpenError::Damaged { path: DB.into(), what: error.to_string() }
            }
            _ => OpenError::Io { path: DB.into(), source: error },
        })
    }

    fn try_open(drive: &Drive) -> Result<Self> {
        let mut state = State::new(drive, Journals::default());
        for table in 0..4 {
            state.tables[table] = TableState::read(drive, &folder(table))?;
            state.sequence = state.sequence.max(state.tables[table].flushed + 1);
        }
        let (journals, batches) = Journals::open(drive)?;
        state.journals = journals;
        for (sequence, writes) in batches {
            state.note_decided(&writes);
            for write in writes {
                let table = &mut state.tables[write.table as usize];
                if sequence > table.flushed {
                    table.apply(write);
                }
            }
            state.sequence = state.sequence.max(sequence + 1);
        }
        Ok(Self(Arc::new(Mutex::new(state))))
    }
}

impl TableState {
    fn read(drive: &Drive, folder: &str) -> Result<Self> {
        let invalid = || Error::from(ErrorKind::InvalidData);
        let current = data_file::read(drive, &in_folder(folder, CURRENT))?;
        let (name, _) = manifest(&current).ok_or_else(invalid)?;
        let file = name[1..].parse().map_err(|_| invalid())?;
        let (flushed, rows) =
            data_file::decode(&data_file::read(drive, &in_folder(folder, &name))?)
                .ok_or_else(invalid)?;
        // Crashes leave files behind that `current` does not name.
        for (other, _) in drive.look(|disk| disk.names(folder))? {
            if other != name && other != CURRENT {
                drive.change(|disk| disk.remove(&in_folder(folder, &other)))?;
            }
        }
        Ok(Self { rows, file, flushed })
    }

    fn apply(&mut self, write: Write) {
        match write.value {
            Some(value) => drop(self.rows.insert(write.key, value)),
            None => drop(self.rows.remove(&write.key)),
        }
    }
}

impl State {
    fn new(drive: &Drive, journals: Journals) -> Self {
        let tables = Default::default();
        Self { drive: drive.clone(), tables, journals, sequence: 1, is_poisoned: false }
    }

    fn write(&mut self, writes: Vec<Write>) -> Result<()> {
        let sequence = self.sequence;
        self.sequence += 1;
        self.journals.append(&self.drive, sequence, &writes)?;
        self.note_decided(&writes);
        writes.into_iter().for_each(|write| self.tables[write.table as usize].apply(write));
        Ok(())
    }

    fn note_decided(&self, writes: &[Write]) {
        let outcomes = writes.iter().filter(|w| w.table == Table::Outcomes && w.value.is_some());
        let ids = outcomes.filter_map(|write| std::str::from_utf8(&write.key).ok());
        self.drive.note_decided(ids.filter_map(|id| TransactionId::parse(id).ok()));
    }

    /// What the engine's threads do: a data file gets new content, and journals that are not needed any more are deleted.
    fn work(&mut self) -> Result<()> {
        let table = self.drive.random(4);
        self.journals.rotate_if_long(&self.drive)?;
        self.flush(table)?;
        self.journals.remove_flushed(&self.drive, &self.flushed())
    }

    fn flushed(&self) -> [u64; 4] {
        std::array::from_fn(|table| self.tables[table].flushed)
    }

    /// Writes a new data file for a table.
    fn flush(&mut self, table: usize) -> Result<()> {
        let (folder, state) = (folder(table), &mut self.tables[table]);
        let flushed = self.sequence - 1;
        self.sequence += 1;
        let old = in_folder(&folder, &format!("v{}", state.file));
        state.file += 1;
        data_file::write(
            &self.drive,
            &folder,
            state.file,
            &data_file::encode(flushed, &state.rows),
        )?;
        state.flushed = flushed;
        self.drive.change(|disk| if disk.find(&old).is_some() { disk.remove(&old) } else { Ok(()) })
    }

    fn flush_all(&mut self) -> Result<()> {
        self.journals.rotate_if_long(&self.drive)?;
        (0..4).try_for_each(|table| self.flush(table))?;
        self.journals.remove_flushed(&self.drive, &self.flushed())
    }

    /// Runs a part of the engine. Its failure makes the engine refuse all writes.
    fn attempt<T>(
        &mut self,
        part: impl FnOnce(&mut Self) -> Result<T>,
    ) -> std::result::Result<T, WriteError> {
        if self.is_poisoned {
            return Err(WriteError::Poisoned);
        }
        let done = part(self);
        self.is_poisoned = done.is_err();
        done.map_err(|error| WriteError::Unknown(error.to_string()))
    }
}

/// The rows of a table from a key on.
struct From<'a> {
    tables: &'a SimTables,
    table: Table,
    from: Bound<Vec<u8>>,
}

impl Iterator for From<'_> {
    type Item = std::result::Result<(Vec<u8>, Bytes), StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        let state = self.tables.0.lock();
        let rows = &state.tables[self.table as usize].rows;
        let (key, value) = rows.range((self.from.clone(), Bound::Unbounded)).next()?;
        self.from = Bound::Excluded(key.clone());
        Some(Ok((key.clone(), value.clone())))
    }
}

impl Tables for SimTables {
    fn get(&self, table: Table, key: &[u8]) -> std::result::Result<Option<Bytes>, StorageError> {
        Ok(self.0.lock().tables[table as usize].rows.get(key).cloned())
    }

    fn has(&self, table: Table, key: &[u8]) -> std::result::Result<bool, StorageError> {
        self.get(table, key).map(|found| found.is_some())
    }

    fn keys(&self, table: Table, from: &[u8]) -> Entries<'_, Vec<u8>> {
        Box::new(self.entries(table, from).map(|entry| entry.map(|(key, _)| key)))
    }

    fn entries(&self, table: Table, from: &[u8]) -> Entries<'_, (Vec<u8>, Bytes)> {
        Box::new(From { tables: self, table, from: Bound::Included(from.to_vec()) })
    }

    fn last_key(
        &self,
        table: Table,
        prefix: &[u8],
    ) -> std::result::Result<Option<Vec<u8>>, StorageError> {
        let state = self.0.lock();
        let rows = &state.tables[table as usize].rows;
        let from = rows.range(prefix.to_vec()..).map(|(key, _)| key);
        Ok(from.take_while(|key| key.starts_with(prefix)).last().cloned())
    }

    fn last_key_between(
        &self,
        table: Table,
        from: &[u8],
        before: &[u8],
    ) -> std::result::Result<Option<Vec<u8>>, StorageError> {
        let state = self.0.lock();
        let last = state.tables[table as usize].rows.range(..before.to_vec()).next_back();
        Ok(last.map(|(key, _)| key.clone()).filter(|key| &key[..] >= from))
    }

    fn sequence(&self) -> u64 {
        self.0.lock().sequence
    }

    fn batch(&self) -> Box<dyn TableBatch + '_> {
        Box::new(SimBatch { tables: self, writes: Vec::new() })
    }

    fn unflushed_bytes(&self) -> u64 {
        self.0.lock().journals.bytes()
    }

    fn bytes(&self) -> std::result::Result<u64, StorageError> {
        let used = self.0.lock().drive.look(|disk| Ok(disk.used_bytes()));
        used.map_err(|error| StorageError::Unconfirmed(error.to_string()))
    }

    fn wait_for_background(&self) -> std::result::Result<(), WriteError> {
        let state = &mut *self.0.lock();
        if state.drive.random(WORKS_EACH) > 0 {
            return state.attempt(|_| Ok(()));
        }
        state.attempt(State::work)
    }

    fn flush_within(&self, _limit: Duration) -> std::result::Result<bool, WriteError> {
        self.0.lock().attempt(State::flush_all).map(|()| true)
    }

    fn close(self: Box<Self>) -> bool {
        let state = &mut *self.0.lock();
        state.journals.close(&state.drive);
        true
    }
}

struct SimBatch<'a> {
    tables: &'a SimTables,
    writes: Vec<Write>,
}

impl TableBatch for SimBatch<'_> {
    fn insert(&mut self, table: Table, key: &[u8], value: &[u8]) {
        let value = Some(Bytes::copy_from_slice(value));
        self.writes.push(Write { table, key: key.to_vec(), value });
    }

    fn remove(&mut self, table: Table, key: &[u8]) {
        self.writes.push(Write { table, key: key.to_vec(), value: None });
    }

    fn write(self: Box<Self>) -> std::result::Result<(), WriteError> {
        self.tables.0.lock().attempt(|state| state.write(self.writes))
    }
}
