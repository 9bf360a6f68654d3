//! The seam below the store: files, tables in a storage engine, free space and threads.
//!
//! Everything above these traits is the store's own code. It makes no system call itself. So the simulator can run the
//! same code on a disk that loses its power, fails to sync, or is full. `local` has the implementations for a real
//! machine.

use std::any::Any;
use std::fmt::Debug;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use uuid::Uuid;

use super::OpenError;
use super::writer::Writer;
use aft_storage::StorageError;

/// The machine on which a store runs. It holds the store's directory open.
pub trait Machine: Debug + Send + Sync + 'static {
    /// The random id of the store. It marks the batches of this store in the journal.
    fn store_id(&self) -> Uuid;

    /// The store's directory, by the path that the user knows.
    fn root(&self) -> &Path;

    /// Another path to the directory, which stays valid if the directory is renamed.
    fn held_root(&self) -> PathBuf {
        self.root().to_owned()
    }

    /// Another path to the folder `db`, which never leads to a folder that has replaced it.
    fn held_db(&self) -> PathBuf {
        self.held_root().join("db")
    }

    /// Whether the store is still at the path where it was opened. If not, the next start finds another store there, or
    /// none.
    fn has_store(&self) -> bool {
        true
    }

    /// The space on the disk. `None` if the system does not report it.
    fn space(&self) -> Option<Space>;

    /// The files of the store.
    fn files(&self) -> &dyn Files;

    /// Opens the tables in the folder `db`. Replays the journal.
    ///
    /// # Errors
    ///
    /// The files are damaged, or the operating system reports an error. The tables can then be opened again.
    fn open_tables(&self) -> Result<Box<dyn Tables>, OpenError>;
}

/// The space of a file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Bytes that this process may still write.
    pub free: u64,
    /// Size of the file system.
    pub total: u64,
}

/// Access to files for the store's own code. The storage engine uses the same files in its own way.
pub trait Files: Debug + Send + Sync {
    /// The files and folders in a folder, in any order.
    ///
    /// # Errors
    ///
    /// The operating system reports an error.
    fn list(&self, folder: &Path) -> io::Result<Vec<FileInfo>>;

    /// Opens a file.
    ///
    /// # Errors
    ///
    /// The operating system reports an error.
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn StoredFile>>;

    /// Removes a file.
    ///
    /// # Errors
    ///
    /// The operating system reports an error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes all created, renamed and deleted entries of a folder durable.
    ///
    /// # Errors
    ///
    /// The operating system reports an error. The entries may or may not be durable.
    fn sync_folder(&self, folder: &Path) -> io::Result<()>;
}

/// What [`Files::open`] opens a file for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Reading.
    Read,
    /// Reading and writing.
    Write,
    /// Reading and writing. The file is created if it does not exist.
    Create,
}

/// An entry of a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileInfo {
    /// The path of the entry.
    pub path: PathBuf,
    /// Whether the entry is a folder.
    pub is_folder: bool,
    /// Length of a file in bytes.
    pub len: u64,
    /// Time of the last change of a file.
    pub changed: Option<SystemTime>,
}

/// An open file.
pub trait StoredFile: Debug + Send + Sync {
    /// Length in bytes.
    ///
    /// # Errors
    ///
    /// The operating system reports an error.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no content.
    ///
    /// # Errors
    ///
    /// The operating system reports an error.
    fn is_empty(&self) -> io::Result<bool> {
        self.len().map(|len| len == 0)
    }

    /// Reads bytes at an offset. Returns the number of bytes, which is 0 only at the end of the file.
    ///
    /// # Errors
    ///
    /// The operating system reports an error.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all bytes at an offset. The file grows if necessary.
    ///
    /// # Errors
    ///
    /// The operating system reports an error. A part of the bytes may be written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    ///
    /// The operating system reports an error.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes the content and the length durable.
    ///
    /// # Errors
    ///
    /// The operating system reports an error. What was written may or may not be durable, and a later sync may succeed
    /// without writing it.
    fn sync(&self) -> io::Result<()>;
}

impl dyn Files + '_ {
    /// Reads a whole file.
    pub(super) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        FileReader::new(&*self.open(path, Access::Read)?).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Whether a file exists.
    pub(super) fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.open(path, Access::Read) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Reads a file from a position to its end.
pub(super) struct FileReader<'a> {
    file: &'a dyn StoredFile,
    offset: u64,
}

impl<'a> FileReader<'a> {
    pub fn new(file: &'a dyn StoredFile) -> Self {
        Self { file, offset: 0 }
    }
}

impl Read for FileReader<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(bytes, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

impl Seek for FileReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let offset = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(by) => self.offset.checked_add_signed(by),
            SeekFrom::End(by) => self.file.len()?.checked_add_signed(by),
        };
        self.offset = offset.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}

/// The tables of a store. `engine` describes their content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// The values of all versions.
    Versions,
    /// The outcomes of transaction ids.
    Outcomes,
    /// The commit log.
    Log,
    /// What the store knows of itself.
    State,
}

impl Table {
    /// All tables.
    pub const ALL: [Self; 4] = [Self::Versions, Self::Outcomes, Self::Log, Self::State];

    /// The name of the table in the storage engine.
    pub fn name(self) -> &'static str {
        match self {
            Self::Versions => "versions",
            Self::Outcomes => "outcomes",
            Self::Log => "log",
            Self::State => "state",
        }
    }
}

/// An iterator over a table, in the order of the keys.
pub type Entries<'a, T> = Box<dyn Iterator<Item = Result<T, StorageError>> + 'a>;

/// Sorted tables in a storage engine. A batch of writes over all tables is atomic and durable.
pub trait Tables: Send + Sync {
    /// The value of a key.
    ///
    /// # Errors
    ///
    /// The data is damaged, or cannot be read now.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Whether a key exists.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    fn has(&self, table: Table, key: &[u8]) -> Result<bool, StorageError>;

    /// All keys from `from` on. Does not read the values.
    fn keys(&self, table: Table, from: &[u8]) -> Entries<'_, Vec<u8>>;

    /// All keys from `from` on, with their values.
    fn entries(&self, table: Table, from: &[u8]) -> Entries<'_, (Vec<u8>, Bytes)>;

    /// The last key that begins with `prefix`.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    fn last_key(&self, table: Table, prefix: &[u8]) -> Result<Option<Vec<u8>>, StorageError>;

    /// The last key from `from` on that is less than `before`.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    fn last_key_between(
        &self,
        table: Table,
        from: &[u8],
        before: &[u8],
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let is_between = |key: &Result<Vec<u8>, _>| !matches!(key, Ok(key) if &key[..] >= before);
        self.keys(table, from).take_while(is_between).try_fold(None, |_, key| key.map(Some))
    }

    /// Marks the present contents, between two batches. The engine keeps these contents until the mark is dropped. `None` if
    /// the engine cannot do so.
    fn moment(&self) -> Option<Moment> {
        None
    }

    /// The tables as of a moment. `None` if the moment belongs to another kind of engine.
    fn at<'a>(&'a self, _moment: &'a Moment) -> Option<Box<dyn TableView + 'a>> {
        None
    }

    /// A lower bound for the sequence number of the next batch.
    fn sequence(&self) -> u64;

    /// Begins a batch.
    fn batch(&self) -> Box<dyn TableBatch + '_>;

    /// Number of bytes that only the journal holds.
    fn unflushed_bytes(&self) -> u64;

    /// Number of bytes that all files use on the disk.
    ///
    /// # Errors
    ///
    /// The files cannot be read now.
    fn bytes(&self) -> Result<u64, StorageError>;

    /// Waits until another batch can be written without the risk of blocking forever.
    ///
    /// # Errors
    ///
    /// An earlier failure made the engine refuse all writes.
    fn wait_for_background(&self) -> Result<(), WriteError>;

    /// Writes all data that only the journal holds into data files. Stops after `limit`. Returns whether all data is in
    /// data files.
    ///
    /// # Errors
    ///
    /// An earlier failure made the engine refuse all writes.
    fn flush_within(&self, limit: Duration) -> Result<bool, WriteError>;

    /// Closes the tables. Returns whether the engine has certainly stopped writing.
    fn close(self: Box<Self>) -> bool;
}

/// A moment in the life of the tables. Only the engine knows what it holds.
pub type Moment = Box<dyn Any + Send>;

/// The tables as of one [`Moment`]. The methods and their errors are those of [`Tables`].
pub trait TableView {
    /// The value of a key.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StorageError>;
    /// All keys from `from` on.
    fn keys(&self, table: Table, from: &[u8]) -> Entries<'_, Vec<u8>>;
    /// All keys from `from` on, with their values.
    fn entries(&self, table: Table, from: &[u8]) -> Entries<'_, (Vec<u8>, Bytes)>;
    /// The last key that begins with `prefix`.
    fn last_key(&self, table: Table, prefix: &[u8]) -> Result<Option<Vec<u8>>, StorageError>;
}

/// Writes that become durable together. Readers may see them one by one, in the order in which they were added.
pub trait TableBatch {
    /// Adds or replaces a key.
    fn insert(&mut self, table: Table, key: &[u8], value: &[u8]);

    /// Removes a key.
    fn remove(&mut self, table: Table, key: &[u8]);

    /// Writes the batch. Returns when it is on the disk. Readers do not see the batch before that.
    ///
    /// # Errors
    ///
    /// The batch may or may not be on the disk. The tables must be opened again.
    fn write(self: Box<Self>) -> Result<(), WriteError>;
}

/// Why a batch was not written, or may not have been written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// An earlier failure, possibly of a background thread, made the engine refuse all writes.
    #[error("the engine refuses all writes because of an earlier failure")]
    Poisoned,
    /// The batch may or may not be in the journal and on the disk. The text is the engine's error.
    #[error("{0}")]
    Unknown(String),
}

/// A piece of work that may wait for the disk.
pub type Job = Box<dyn FnOnce() + Send>;

/// Runs the reads and writes of a store, so that its callers never wait for the disk.
pub trait Workers: Debug + Send + Sync + 'static {
    /// Runs a read soon, beside the caller.
    ///
    /// # Errors
    ///
    /// Too many reads are waiting.
    fn read(&self, job: Job) -> Result<(), StorageError>;

    /// Runs a writer until the store is closed.
    ///
    /// # Errors
    ///
    /// The operating system cannot start a thread.
    fn start(&self, writer: Writer) -> io::Result<()>;

    /// Tells the writer that a request is waiting, or that the store was closed.
    fn wake_writer(&self) {}

    /// Waits until the writer has ended.
    fn join(&self) {}
}
