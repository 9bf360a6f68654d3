//! Reads fjall's journal before fjall does, to distinguish a batch that a crash cut short from damage.
//!
//! When fjall cannot read a part of the journal, it assumes an incomplete last batch and truncates the
//! journal there. So one changed bit in the middle would silently delete all later commits. This module can
//! tell the two cases apart, because the writer syncs each batch before it begins the next. Only the very
//! last batch can be incomplete, and only if it was not acknowledged.
//!
//! `fjall_format.rs` describes the files.
//!
//! The store puts a [`BatchHeader`] into the first item of each batch. This header numbers the batches.
//!
//! When the store closes, it writes the whole content of the journal to data files and empties the journal.
//! Otherwise fjall would read the journal again and find that the data files have everything. An empty
//! journal has no last batch. So the store checks after fjall has opened the data files whether they hold the
//! last acknowledged batch.

use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use uuid::Uuid;
use xxhash_rust::xxh3::Xxh3;

use super::OpenError;
use super::directory::at;
use super::fjall_format::{
    END, FIRST_KEY, ITEM, START, TRAILER, item_content, journal_name, journal_number,
};
use super::machine::{Access, FileReader, Files};
use super::resync;

/// Zeros to compare with, and the size in bytes of one read. Most journals end with many more zeros.
const ZEROS: [u8; 1 << 14] = [0; 1 << 14];
/// How far the engine's sequence number may advance between the creation of a header and the start of its
/// batch.
const ENGINE_SEQUENCE_SLACK: u64 = 1 << 16;

/// The header that the store puts into each batch. The engine also keeps the latest header in the keyspace
/// `state`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct BatchHeader {
    /// The number of the batch. The first batch has the number 1.
    pub batch: u64,
    /// The number of the next log entry after this batch.
    pub next_entry: u64,
    /// A lower bound for the engine's sequence number of the batch.
    pub engine_sequence: u64,
}

impl BatchHeader {
    pub const BYTES: usize = 24;

    /// The key of the header. It contains the random id of the store, which clients do not know. So no value
    /// of a client can look like a batch.
    pub fn key(store: Uuid) -> [u8; 21] {
        let mut key = *b"batch................";
        key[5..].copy_from_slice(store.as_bytes());
        key
    }

    pub fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let fields = [self.batch, self.next_entry, self.engine_sequence];
        for (field, bytes) in fields.into_iter().zip(bytes.as_chunks_mut().0) {
            *bytes = field.to_be_bytes();
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let field = |n: usize| bytes.get(n * 8..)?.first_chunk().copied().map(u64::from_be_bytes);
        (bytes.len() == Self::BYTES).then_some(Self {
            batch: field(0)?,
            next_entry: field(1)?,
            engine_sequence: field(2)?,
        })
    }
}

/// Checks the journals. Refuses damaged ones, and removes a batch that a crash left incomplete. If the
/// journals hold a batch that was not acknowledged, writes them again, because the disk may lack that batch.
pub(super) fn check(
    files: &dyn Files,
    db: &Path,
    store: Uuid,
    acknowledged: u64,
) -> Result<(), OpenError> {
    let journals = list(files, db)?;
    let mut last = None;
    refuse_damage(files, db, &journals, store, acknowledged, &mut last)?;
    if last.is_some_and(|last| last.batch > acknowledged) {
        journals.iter().try_for_each(|journal| resync::file(files, journal))?;
    }
    Ok(())
}

/// Checks copies of the journals as [`check`] does. A copy need not reach the disk, so nothing is written again.
pub(super) fn check_copies(
    files: &dyn Files,
    db: &Path,
    store: Uuid,
    acknowledged: u64,
) -> Result<(), OpenError> {
    refuse_damage(files, db, &list(files, db)?, store, acknowledged, &mut None)
}

fn refuse_damage(
    files: &dyn Files,
    db: &Path,
    journals: &[PathBuf],
    store: Uuid,
    acknowledged: u64,
    last: &mut Option<BatchHeader>,
) -> Result<(), OpenError> {
    for (n, journal) in journals.iter().enumerate() {
        let broken_at = match scan(files, journal, store, last)? {
            Scan::Whole => continue,
            Scan::Broken(offset) => offset,
        };
        // The header of the broken batch itself may be incomplete, too. So its place tells that it is the batch's own.
        let first_key = broken_at + FIRST_KEY;
        let own = header_at(files, journal, first_key, store)?;
        let mut behind = headers_behind(files, journal, first_key + 1, store)?;
        for later in &journals[n + 1..] {
            behind.extend(headers_behind(files, later, 0, store)?);
        }
        let torn = last.map(|last| last.batch + 1).or(own);
        return cut(files, journal, broken_at, torn, &behind, acknowledged);
    }
    match last {
        Some(last) if last.batch < acknowledged => damaged(
            journals.last().map_or(db, |path| path),
            format!("it ends with batch {}, but batch {acknowledged} was acknowledged", last.batch),
        ),
        _ => Ok(()),
    }
}

/// Decides about the bytes from `offset` on, which do not form complete batches. `torn` is the number of the batch that
/// begins there, if it is known. `behind` are the numbers of all batches whose headers are found behind it.
fn cut(
    files: &dyn Files,
    journal: &Path,
    offset: u64,
    torn: Option<u64>,
    behind: &[u64],
    acknowledged: u64,
) -> Result<(), OpenError> {
    if !behind.is_empty() {
        let what = format!("the batch at byte {offset} cannot be read, and others follow it");
        return damaged(journal, what);
    }
    match torn {
        Some(torn) if torn <= acknowledged => damaged(
            journal,
            format!("batch {torn}, at byte {offset}, was acknowledged and cannot be read"),
        ),
        // If the journals hold neither a complete batch nor a header, only the engine knows the last batch.
        None => Ok(()),
        Some(torn) => {
            let path = journal.display();
            tracing::info!(event = "embedded.torn_batch_removed", %path, offset, torn, "removing an incomplete batch that was never acknowledged");
            cut_at(files, journal, offset)
        }
    }
}

fn cut_at(files: &dyn Files, journal: &Path, offset: u64) -> Result<(), OpenError> {
    let cut = || {
        let file = files.open(journal, Access::Write)?;
        file.set_len(offset)?;
        file.sync()
    };
    cut().map_err(at(journal))
}

/// Empties the journal of a closed engine. Must only be called when the data files hold its whole content.
pub(super) fn clear(files: &dyn Files, db: &Path) -> Result<(), OpenError> {
    // fjall has removed all older journals, unless it still needs them.
    let [journal] = &list(files, db)?[..] else {
        return Ok(());
    };
    // Makes the names of the data files durable, and the deletion of older journals. If one came back after a
    // power failure, it would look like the last journal.
    resync::sync_folders(files, db)?;
    cut_at(files, journal, 0)
}

/// The paths of the journals, oldest first.
fn list(files: &dyn Files, db: &Path) -> Result<Vec<PathBuf>, OpenError> {
    let mut numbers = Vec::new();
    for found in files.list(db).map_err(at(db))? {
        let name = found.path.file_name().and_then(|name| name.to_str());
        let Some(number) = name.and_then(journal_number) else {
            continue;
        };
        match number.parse::<u64>() {
            Ok(number) => numbers.push(number),
            Err(_) => return damaged(&found.path, "this is not the name of a journal".into()),
        }
    }
    numbers.sort_unstable();
    let path = |number: u64| db.join(journal_name(number));
    if numbers.is_empty() {
        return damaged(db, "its journal is missing".into());
    }
    for pair in numbers.windows(2) {
        if pair[1] != pair[0] + 1 {
            return damaged(&path(pair[0] + 1), "this journal is missing".into());
        }
    }
    Ok(numbers.into_iter().map(path).collect())
}

enum Scan {
    Whole,
    /// The bytes from this offset on do not form complete batches.
    Broken(u64),
}

/// Reads all batches of a journal. `last` is the last batch before this journal, and afterwards the last
/// batch that was read.
fn scan(
    files: &dyn Files,
    path: &Path,
    store: Uuid,
    last: &mut Option<BatchHeader>,
) -> Result<Scan, OpenError> {
    let file = files.open(path, Access::Read).map_err(at(path))?;
    let reader = Reader {
        left: file.len().map_err(at(path))?,
        file: BufReader::with_capacity(1 << 16, FileReader::new(&*file)),
        offset: 0,
        key: BatchHeader::key(store),
    };
    scan_all(reader, last).map_err(at(path))
}

fn scan_all(
    mut reader: Reader<impl Read + Seek>,
    last: &mut Option<BatchHeader>,
) -> io::Result<Scan> {
    loop {
        let begin = reader.offset;
        match reader.batch() {
            Ok(Some((header, engine_sequence))) if last.is_none_or(|last| header.follows(last)) => {
                *last = Some(BatchHeader { engine_sequence, ..header });
            }
            Ok(None) => return Ok(Scan::Whole),
            Ok(Some(_)) => return Ok(Scan::Broken(begin)),
            Err(Unreadable::Broken) => {
                let zeros = reader.only_zeros_from(begin)?;
                return Ok(if zeros { Scan::Whole } else { Scan::Broken(begin) });
            }
            Err(Unreadable::Io(error)) => return Err(error),
        }
    }
}

impl BatchHeader {
    /// Whether this header can follow `last`. No checksum covers the sequence number of `last`, so this check
    /// is the only one that notices a change of that number.
    fn follows(&self, last: Self) -> bool {
        self.batch == last.batch + 1 && self.engine_sequence > last.engine_sequence
    }
}

enum Unreadable {
    Broken,
    Io(io::Error),
}

impl From<io::Error> for Unreadable {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::UnexpectedEof => Self::Broken,
            _ => Self::Io(error),
        }
    }
}

struct Reader<R> {
    file: R,
    offset: u64,
    /// Number of bytes from `offset` to the end of the file.
    left: u64,
    key: [u8; 21],
}

impl<R: Read + Seek> Reader<R> {
    /// Reads the next batch. Returns its header and the engine's sequence number, or `None` at the end of the
    /// file.
    fn batch(&mut self) -> Result<Option<(BatchHeader, u64)>, Unreadable> {
        if self.left == 0 {
            return Ok(None);
        }
        let [START] = self.take()? else {
            return Err(Unreadable::Broken);
        };
        let count = u32::from_le_bytes(self.take()?);
        let engine_sequence = u64::from_le_bytes(self.take()?);
        let mut hash = Xxh3::new();
        let mut header = None;
        for n in 0..count {
            let found = self.item(&mut hash)?;
            if n == 0 {
                header = found;
            }
        }
        let [END] = self.take()? else {
            return Err(Unreadable::Broken);
        };
        let checksum = u64::from_le_bytes(self.take()?);
        let trailer = self.take()?;
        let header = header.ok_or(Unreadable::Broken)?;
        let expected =
            header.engine_sequence..header.engine_sequence.saturating_add(ENGINE_SEQUENCE_SLACK);
        let is_whole =
            checksum == hash.digest() && trailer == *TRAILER && expected.contains(&engine_sequence);
        if is_whole { Ok(Some((header, engine_sequence))) } else { Err(Unreadable::Broken) }
    }

    /// Reads an item and adds it to the checksum. Returns the header if the item holds one.
    fn item(&mut self, hash: &mut Xxh3) -> Result<Option<BatchHeader>, Unreadable> {
        let fields: [u8; 21] = self.take()?;
        let [ITEM, ..] = fields else {
            return Err(Unreadable::Broken);
        };
        hash.update(&fields);
        let (key_bytes, stored_bytes) = item_content(&fields);
        let bytes = key_bytes + stored_bytes;
        if bytes > self.left {
            return Err(Unreadable::Broken);
        }
        if bytes == (self.key.len() + BatchHeader::BYTES) as u64 {
            let content: [u8; 21 + BatchHeader::BYTES] = self.take()?;
            hash.update(&content);
            let (key, value) = content.split_at(self.key.len());
            let header = BatchHeader::decode(value).filter(|_| key == self.key);
            return Ok(header);
        }
        self.skip(bytes, |part| hash.update(part))?;
        Ok(None)
    }

    fn take<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.file.read_exact(&mut bytes)?;
        self.advance(N as u64);
        Ok(bytes)
    }

    fn skip(&mut self, mut bytes: u64, mut show: impl FnMut(&[u8])) -> io::Result<()> {
        let mut buffer = ZEROS;
        while bytes > 0 {
            let part = bytes.min(buffer.len() as u64);
            let part = &mut buffer[..part as usize];
            self.file.read_exact(part)?;
            show(part);
            bytes -= part.len() as u64;
            self.advance(part.len() as u64);
        }
        Ok(())
    }

    fn advance(&mut self, bytes: u64) {
        self.offset += bytes;
        self.left = self.left.saturating_sub(bytes);
    }

    fn only_zeros_from(&mut self, offset: u64) -> io::Result<bool> {
        let end = self.offset + self.left;
        self.file.seek(SeekFrom::Start(offset))?;
        let mut zeros = true;
        self.skip(end - offset, |part| zeros &= *part == ZEROS[..part.len()])?;
        Ok(zeros)
    }
}

/// The number in the header whose key begins at `offset`. `None` if there is no header, or if its number is missing.
fn header_at(
    files: &dyn Files,
    path: &Path,
    offset: u64,
    store: Uuid,
) -> Result<Option<u64>, OpenError> {
    let key = BatchHeader::key(store);
    let read = || {
        let file = files.open(path, Access::Read)?;
        let mut file = FileReader::new(&*file);
        file.seek(SeekFrom::Start(offset))?;
        let mut found = Vec::new();
        file.take((key.len() + BatchHeader::BYTES) as u64).read_to_end(&mut found)?;
        Ok(found)
    };
    let found: Vec<u8> = read().map_err(at(path))?;
    let header = found.strip_prefix(&key).and_then(BatchHeader::decode);
    // The first batch has the number 1.
    Ok(header.map(|header| header.batch).filter(|batch| *batch > 0))
}

/// The numbers of all batches whose headers are found from `offset` on.
fn headers_behind(
    files: &dyn Files,
    path: &Path,
    offset: u64,
    store: Uuid,
) -> Result<Vec<u64>, OpenError> {
    const CHUNK_BYTES: usize = 1 << 20;
    let key = BatchHeader::key(store);
    let needed = key.len() + BatchHeader::BYTES;
    let search = || {
        let file = files.open(path, Access::Read)?;
        let mut file = FileReader::new(&*file);
        file.seek(SeekFrom::Start(offset))?;
        let (mut batches, mut window) = (Vec::new(), Vec::new());
        loop {
            let read = (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut window)?;
            batches.extend(window.windows(needed).filter_map(|candidate| {
                let value = candidate.strip_prefix(&key)?;
                BatchHeader::decode(value).map(|header| header.batch)
            }));
            if read == 0 {
                return Ok(batches);
            }
            // A header that begins in the last bytes is only complete after the next read.
            window.drain(..window.len().saturating_sub(needed - 1));
        }
    };
    search().map_err(at(path))
}

fn damaged<T>(path: &Path, what: String) -> Result<T, OpenError> {
    Err(OpenError::Damaged { path: path.to_owned(), what })
}

/// Reads `bytes` as a journal of a store with the id 0. For the fuzzers.
pub(super) fn parse(bytes: &[u8]) {
    let reader = Reader {
        file: io::Cursor::new(bytes),
        offset: 0,
        left: bytes.len() as u64,
        key: BatchHeader::key(Uuid::nil()),
    };
    drop(scan_all(reader, &mut None));
}
