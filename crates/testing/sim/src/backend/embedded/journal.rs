//! The journals of the simulated engine, in fjall's format.

use std::io::{Error, ErrorKind, Result};

use aft_store_embedded::fjall_format::{
    END, ITEM, START, TRAILER, item_content, journal_name, journal_number,
};
use aft_store_embedded::machine::Table;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::data_file;
use super::drive::{Drive, in_folder};
use super::engine::DB;
use crate::disk::FileId;

/// Length at which the engine begins a new journal. So small that a run has many of them.
const JOURNAL_BYTES: u64 = 16 << 10;
/// Length that a new journal gets at once.
const ALLOCATED_BYTES: u64 = 2 * JOURNAL_BYTES;

/// A write to a table. `None` removes the key.
pub(super) struct Write {
    pub table: Table,
    pub key: Vec<u8>,
    pub value: Option<Bytes>,
}

/// A batch, with its sequence number.
type Batch = (u64, Vec<Write>);

/// All journals, oldest first. The engine writes to the last one.
#[derive(Default)]
pub(super) struct Journals {
    journals: Vec<Journal>,
    /// The end of a batch that the disk did not take. It stays in the engine's buffer.
    rest: Vec<u8>,
}

struct Journal {
    number: u64,
    file: FileId,
    /// Offset of the next batch.
    end: u64,
    /// The last batch that writes to each table.
    last: [u64; 4],
}

impl Journal {
    fn path(number: u64) -> String {
        in_folder(DB, &journal_name(number))
    }

    fn create(drive: &Drive, number: u64) -> Result<Self> {
        let file = drive.change(|disk| disk.create(&Self::path(number)))?;
        drive.change(|disk| disk.set_len(file, ALLOCATED_BYTES))?;
        drive.sync(file)?;
        drive.sync_folder(DB)?;
        Ok(Self { number, file, end: 0, last: [0; 4] })
    }

    /// Reads all batches. Truncates the file behind them.
    fn open(drive: &Drive, number: u64) -> Result<(Self, Vec<Batch>)> {
        let path = Self::path(number);
        let file = drive.look(|disk| disk.find(&path).ok_or(ErrorKind::NotFound.into()))?;
        let bytes = data_file::read(drive, &path)?;
        let (mut rest, mut batches) = (&bytes[..], Vec::new());
        let mut journal = Self { number, file, end: 0, last: [0; 4] };
        while let Some(batch) = decode(&mut rest)? {
            journal.note(batch.0, &batch.1);
            batches.push(batch);
            journal.end = (bytes.len() - rest.len()) as u64;
        }
        if journal.end < bytes.len() as u64 {
            drive.change(|disk| disk.set_len(file, journal.end))?;
            drive.sync(file)?;
        }
        Ok((journal, batches))
    }

    fn note(&mut self, sequence: u64, writes: &[Write]) {
        writes.iter().for_each(|write| self.last[write.table as usize] = sequence);
    }
}

impl Journals {
    pub fn create(drive: &Drive) -> Result<Self> {
        Ok(Self { journals: vec![Journal::create(drive, 0)?], rest: Vec::new() })
    }

    pub fn open(drive: &Drive) -> Result<(Self, Vec<Batch>)> {
        let names = drive.look(|disk| disk.names(DB))?;
        let numbers = names.iter().filter_map(|(name, _)| journal_number(name)?.parse().ok());
        let mut numbers: Vec<u64> = numbers.collect();
        numbers.sort_unstable();
        let (mut opened, mut batches) = (Self::default(), Vec::new());
        for number in numbers {
            let (journal, found) = Journal::open(drive, number)?;
            opened.journals.push(journal);
            batches.extend(found);
        }
        Ok((opened, batches))
    }

    /// Number of bytes in all journals.
    pub fn bytes(&self) -> u64 {
        self.journals.iter().map(|journal| journal.end).sum()
    }

    /// Writes a batch and syncs it.
    pub fn append(&mut self, drive: &Drive, sequence: u64, writes: &[Write]) -> Result<()> {
        let bytes = encode(sequence, writes);
        let journal = self.journals.last_mut().ok_or(ErrorKind::NotFound)?;
        // The engine's buffer is smaller than some batches, so it makes several writes.
        let middle = drive.random(bytes.len());
        self.rest = bytes;
        for count in [middle, self.rest.len() - middle] {
            drive.write(journal.file, journal.end, &self.rest[..count])?;
            journal.end += count as u64;
            self.rest.drain(..count);
        }
        journal.note(sequence, writes);
        drive.sync_commit(journal.file)
    }

    /// Writes what is left in the buffer, as fjall does when it closes. Nothing learns of a failure.
    pub fn close(&mut self, drive: &Drive) {
        if let Some(journal) = self.journals.last() {
            let _ = drive.write(journal.file, journal.end, &std::mem::take(&mut self.rest));
            let _ = drive.sync(journal.file);
        }
    }

    pub fn rotate_if_long(&mut self, drive: &Drive) -> Result<()> {
        if let Some(last) = self.journals.last()
            && last.end > JOURNAL_BYTES
        {
            drive.sync(last.file)?;
            let next = Journal::create(drive, last.number + 1)?;
            self.journals.push(next);
        }
        Ok(())
    }

    /// Deletes the oldest journals, if the data files have their content.
    pub fn remove_flushed(&mut self, drive: &Drive, flushed: &[u64; 4]) -> Result<()> {
        while let [oldest, _, ..] = &self.journals[..]
            && oldest.last.iter().zip(flushed).all(|(last, flushed)| last <= flushed)
        {
            drive.change(|disk| disk.remove(&Journal::path(oldest.number)))?;
            self.journals.remove(0);
        }
        Ok(())
    }
}

fn encode(sequence: u64, writes: &[Write]) -> Vec<u8> {
    let mut items = Vec::new();
    for Write { table, key, value } in writes {
        let value_bytes = value.as_deref().unwrap_or_default();
        let (key_len, value_len) = (key.len() as u16, value_bytes.len() as u32);
        items.extend([ITEM, u8::from(value.is_none()), 0]);
        items.extend((*table as u64 + 1).to_le_bytes());
        items.extend(key_len.to_le_bytes());
        items.extend([value_len.to_le_bytes(), value_len.to_le_bytes()].concat());
        items.extend(key);
        items.extend(value_bytes);
    }
    let mut batch = vec![START];
    batch.extend((writes.len() as u32).to_le_bytes());
    batch.extend(sequence.to_le_bytes());
    batch.extend(&items);
    batch.push(END);
    batch.extend(xxh3_64(&items).to_le_bytes());
    batch.extend(TRAILER);
    batch
}

/// Takes the next batch. Returns `None` at the first bytes that are no batch.
///
/// # Errors
///
/// The checksum of a complete batch is wrong.
fn decode(bytes: &mut &[u8]) -> Result<Option<Batch>> {
    let mut rest = *bytes;
    let Some((sequence, items, checksum)) = split(&mut rest) else { return Ok(None) };
    if xxh3_64(items) != checksum {
        return Err(Error::new(ErrorKind::InvalidData, "a batch has a wrong checksum"));
    }
    *bytes = rest;
    let (mut items, mut writes) = (items, Vec::new());
    while let Some(write) = take_item(&mut items) {
        writes.push(write);
    }
    Ok(Some((sequence, writes)))
}

/// The sequence number of a batch, its items, and their checksum.
fn split<'a>(rest: &mut &'a [u8]) -> Option<(u64, &'a [u8], u64)> {
    let [START] = take(rest)? else { return None };
    let count = u32::from_le_bytes(take(rest)?);
    let sequence = u64::from_le_bytes(take(rest)?);
    let begin = *rest;
    for _ in 0..count {
        take_item(rest)?;
    }
    let items = &begin[..begin.len() - rest.len()];
    let [END] = take(rest)? else { return None };
    let checksum = u64::from_le_bytes(take(rest)?);
    (take(rest)? == *TRAILER).then_some((sequence, items, checksum))
}

fn take_item(rest: &mut &[u8]) -> Option<Write> {
    let head: [u8; 21] = take(rest)?;
    let (key_len, value_len) = item_content(&head);
    let table = usize::from(head[3]).checked_sub(1).and_then(|n| Table::ALL.get(n).copied());
    let mut part = |length| rest.split_off(..usize::try_from(length).ok()?);
    let (key, value) = (part(key_len)?.to_vec(), Bytes::copy_from_slice(part(value_len)?));
    let is_item = head[0] == ITEM;
    is_item.then_some(Write { table: table?, key, value: (head[1] == 0).then_some(value) })
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}
