//! The tables of a store in fjall. Each table is a keyspace.

// fjall offers no way to wait for its threads, so this module polls their state with pauses.
#![allow(clippy::disallowed_methods)]

use std::any::Any;
use std::collections::HashSet;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fjall::config::CompressionPolicy;
use fjall::{
    AbstractTree, CompressionType, Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions,
    OwnedWriteBatch, PersistMode, Readable, Snapshot,
};
use parking_lot::Mutex;
use rustix::io::Errno;

use super::directory::Directory;
use super::machine::{Entries, Moment, Table, TableBatch, TableView, Tables, WriteError};
use super::{EmbeddedOptions, OpenError};
use aft_storage::StorageError;

/// Values from this size in bytes lie in separate files, so that merges of the tree do not write them again.
/// Smaller values stay in the tree. The engine deletes garbage from such a file only when one merge covers
/// all parts of the tree that refer to the file. That is the case while all names fit into one level of the
/// tree: 256 MiB of names, or 40 GB of values of this size.
pub(super) const SEPARATE_FROM_BYTES: u32 = 16 << 10;
/// Fraction of a separate file that may be garbage.
const GARBAGE_MAX: f32 = 0.5;
/// Largest size of a memtable in bytes. With smaller memtables, a start after a kill is faster, because more
/// of the journal is in data files. But merges then write more bytes per commit.
const VERSIONS_MEMTABLE_BYTES: u64 = 16 << 20;
const RECORDS_MEMTABLE_BYTES: u64 = 4 << 20;
/// Limit in bytes for all finished journals. Above it, fjall writes to data files what only the oldest
/// journal holds. fjall accepts no smaller limit, and finishes a journal when it holds 64 MB.
const JOURNALS_BYTES_MAX: u64 = 64 << 20;
const WORKER_THREADS: usize = 2;
/// fjall blocks a commit forever if both are true: there are four memtables to flush or 30 runs to merge, and
/// the thread for that work has failed. The store waits at these lower limits, and so never reaches fjall's.
const UNFLUSHED_MEMTABLES_MAX: usize = 1;
const UNMERGED_RUNS_MAX: usize = 24;
/// Number of runs at which fjall begins a merge.
const RUNS_TO_MERGE: usize = 4;
const FILES_MIN: usize = 16;
const FILES_MAX: usize = 900;

/// An open fjall database.
pub(super) struct FjallTables {
    path: PathBuf,
    db: Database,
    /// In the order of [`Table::ALL`].
    keyspaces: [Keyspace; 4],
    /// Held while a batch is written. A merge that ends meanwhile raises fjall's visible sequence number, so a snapshot that
    /// began at this time could show a part of the batch.
    writing: Mutex<()>,
}

impl FjallTables {
    /// Creates the files of a new store.
    pub fn create(directory: &Directory) -> Result<(), OpenError> {
        guarded(directory.db(), || {
            let db = database(&directory.held_db(), &EmbeddedOptions::default(), WORKER_THREADS)?;
            for table in Table::ALL {
                db.keyspace(table.name(), || keyspace_options(table))?;
            }
            db.persist(PersistMode::SyncAll)?;
            Ok(())
        })?;
        wait_until_closed(&directory.held_db());
        Ok(())
    }

    /// Opens the files of an existing store.
    pub fn open(directory: &Directory, options: &EmbeddedOptions) -> Result<Self, OpenError> {
        Self::open_at(&directory.held_db(), directory.db(), options, WORKER_THREADS)
    }

    /// Opens the files without the threads that flush and merge. So no data file is written, and no batch may be written.
    pub fn open_to_read(db: &Path, options: &EmbeddedOptions) -> Result<Self, OpenError> {
        Self::open_at(db, db.to_owned(), options, 0)
    }

    /// `shown` is the path for errors.
    fn open_at(
        path: &Path,
        shown: PathBuf,
        options: &EmbeddedOptions,
        threads: usize,
    ) -> Result<Self, OpenError> {
        let tables = guarded(shown.clone(), || {
            let db = database(path, options, threads)?;
            // A missing keyspace means that its data is lost, so the engine must not create an empty one.
            if let Some(missing) = Table::ALL.iter().find(|table| !db.keyspace_exists(table.name()))
            {
                return Ok(Err(format!("the keyspace {:?} is missing", missing.name())));
            }
            let keyspace = |table: Table| db.keyspace(table.name(), || keyspace_options(table));
            let [versions, outcomes, log, state] = Table::ALL.map(keyspace);
            let keyspaces = [versions?, outcomes?, log?, state?];
            Ok(Ok(Self { path: path.to_owned(), keyspaces, db, writing: Mutex::default() }))
        })?;
        tables.map_err(|what| OpenError::Damaged { path: shown, what })
    }

    fn keyspace(&self, table: Table) -> &Keyspace {
        &self.keyspaces[table as usize]
    }

    fn wait_while(&self, busy: impl Fn(&Keyspace) -> bool) -> Result<(), WriteError> {
        while self.keyspaces.iter().any(&busy) {
            // This call fails if a background thread has failed. fjall offers no other way to find that out.
            self.db.persist(PersistMode::Buffer).map_err(write_error)?;
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

impl Tables for FjallTables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let stored = self.keyspace(table).get(key).map_err(read_error)?;
        Ok(stored.map(Bytes::from_owner))
    }

    fn has(&self, table: Table, key: &[u8]) -> Result<bool, StorageError> {
        self.keyspace(table).contains_key(key).map_err(read_error)
    }

    fn keys(&self, table: Table, from: &[u8]) -> Entries<'_, Vec<u8>> {
        Box::new(self.keyspace(table).range(from..).map(key_of))
    }

    fn entries(&self, table: Table, from: &[u8]) -> Entries<'_, (Vec<u8>, Bytes)> {
        Box::new(self.keyspace(table).range(from..).map(entry_of))
    }

    fn last_key(&self, table: Table, prefix: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.keyspace(table).prefix(prefix).next_back().map(key_of).transpose()
    }

    fn last_key_between(
        &self,
        table: Table,
        from: &[u8],
        before: &[u8],
    ) -> Result<Option<Vec<u8>>, StorageError> {
        self.keyspace(table).range(from..before).next_back().map(key_of).transpose()
    }

    fn moment(&self) -> Option<Moment> {
        let _between_batches = self.writing.lock();
        Some(Box::new(self.db.snapshot()))
    }

    fn at<'a>(&'a self, moment: &'a Moment) -> Option<Box<dyn TableView + 'a>> {
        Some(Box::new(FjallView { tables: self, snapshot: moment.downcast_ref()? }))
    }

    fn sequence(&self) -> u64 {
        self.db.seqno()
    }

    fn batch(&self) -> Box<dyn TableBatch + '_> {
        let writes = self.db.batch().durability(Some(PersistMode::SyncData));
        Box::new(FjallBatch { tables: self, writes })
    }

    fn unflushed_bytes(&self) -> u64 {
        self.db.write_buffer_size()
    }

    fn bytes(&self) -> Result<u64, StorageError> {
        self.db.disk_space().map_err(read_error)
    }

    fn wait_for_background(&self) -> Result<(), WriteError> {
        // fjall keeps the limits with which a store was created, and those of older releases are twice as large.
        for (table, keyspace) in Table::ALL.into_iter().zip(&self.keyspaces) {
            if keyspace.tree.active_memtable().size() > memtable_bytes(table) / 8 * 9 {
                keyspace.rotate_memtable().map_err(write_error)?;
            }
        }
        self.wait_while(|keyspace| {
            keyspace.sealed_memtable_count() > UNFLUSHED_MEMTABLES_MAX
                || keyspace.tree.l0_run_count() > UNMERGED_RUNS_MAX
        })
    }

    /// Also waits for due merges, which the next start would otherwise begin with.
    fn flush_within(&self, limit: Duration) -> Result<bool, WriteError> {
        let until = Instant::now() + limit;
        for keyspace in &self.keyspaces {
            keyspace.rotate_memtable().map_err(write_error)?;
        }
        self.wait_while(|keyspace| {
            let is_due = keyspace.sealed_memtable_count() > 0
                || keyspace.tree.l0_run_count() >= RUNS_TO_MERGE;
            is_due && Instant::now() < until
        })?;
        Ok(self.keyspaces.iter().all(|keyspace| keyspace.sealed_memtable_count() == 0))
    }

    fn close(self: Box<Self>) -> bool {
        let path = self.path.clone();
        drop(self);
        wait_until_closed(&path)
    }
}

fn key_of(entry: fjall::Guard) -> Result<Vec<u8>, StorageError> {
    entry.key().map(|key| key.to_vec()).map_err(read_error)
}

fn entry_of(entry: fjall::Guard) -> Result<(Vec<u8>, Bytes), StorageError> {
    let (key, value) = entry.into_inner().map_err(read_error)?;
    Ok((key.to_vec(), Bytes::from_owner(value)))
}

struct FjallView<'a> {
    tables: &'a FjallTables,
    snapshot: &'a Snapshot,
}

impl TableView for FjallView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let stored = self.snapshot.get(self.tables.keyspace(table), key).map_err(read_error)?;
        Ok(stored.map(Bytes::from_owner))
    }

    fn keys(&self, table: Table, from: &[u8]) -> Entries<'_, Vec<u8>> {
        Box::new(self.snapshot.range(self.tables.keyspace(table), from..).map(key_of))
    }

    fn entries(&self, table: Table, from: &[u8]) -> Entries<'_, (Vec<u8>, Bytes)> {
        Box::new(self.snapshot.range(self.tables.keyspace(table), from..).map(entry_of))
    }

    fn last_key(&self, table: Table, prefix: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        let last = self.snapshot.prefix(self.tables.keyspace(table), prefix).next_back();
        last.map(key_of).transpose()
    }
}

struct FjallBatch<'a> {
    tables: &'a FjallTables,
    writes: OwnedWriteBatch,
}

impl TableBatch for FjallBatch<'_> {
    fn insert(&mut self, table: Table, key: &[u8], value: &[u8]) {
        self.writes.insert(self.tables.keyspace(table), key, value);
    }

    fn remove(&mut self, table: Table, key: &[u8]) {
        self.writes.remove(self.tables.keyspace(table), key);
    }

    fn write(self: Box<Self>) -> Result<(), WriteError> {
        let _writing = self.tables.writing.lock();
        self.writes.commit().map_err(write_error)
    }
}

/// Waits until fjall's threads have closed the journal and the lock file. They close them a moment after the database
/// is dropped, and first write the rest of the journal's buffer. The store must not open these files again before that.
/// Returns `false` if the system does not show which files are open.
fn wait_until_closed(db: &Path) -> bool {
    let file = |path: PathBuf| std::fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let is_held =
        |path: &PathBuf| path.ends_with("lock") || path.extension().is_some_and(|e| e == "jnl");
    let Ok(files) = std::fs::read_dir(db) else { return false };
    let held = files.filter_map(|entry| Some(entry.ok()?.path())).filter(is_held);
    // Compares device and inode, because the directory may have been renamed.
    let held: HashSet<_> = held.filter_map(file).collect();
    let holds_any = || {
        let open = std::fs::read_dir("/proc/self/fd").ok()?;
        let mut open = open.filter_map(|fd| file(fd.ok()?.path()));
        Some(open.any(|open| held.contains(&open)))
    };
    loop {
        match holds_any() {
            Some(true) => std::thread::sleep(Duration::from_millis(1)),
            seen => return seen.is_some(),
        }
    }
}

fn write_error(error: fjall::Error) -> WriteError {
    match error {
        fjall::Error::Poisoned => WriteError::Poisoned,
        error => WriteError::Unknown(error.to_string()),
    }
}

fn read_error(error: fjall::Error) -> StorageError {
    match error {
        fjall::Error::Io(io) | fjall::Error::Storage(fjall::LsmError::Io(io))
            if is_environment(&io) =>
        {
            StorageError::Unconfirmed(format!("a file of the store cannot be read: {io}"))
        }
        error => StorageError::Damaged(error.to_string()),
    }
}

/// Whether the error comes from the machine, for example from a full disk. Damaged files can cause failing
/// system calls as well, because a damaged file may contain a wrong offset or name. So only certain errors
/// count.
pub(super) fn is_environment(io: &std::io::Error) -> bool {
    // EAGAIN: the system cannot start another thread.
    let by_number = [
        Errno::IO,
        Errno::MFILE,
        Errno::NFILE,
        Errno::NOLCK,
        Errno::AGAIN,
        Errno::NXIO,
        Errno::NODEV,
    ];
    let by_number = by_number.map(Errno::raw_os_error);
    let by_kind = [
        ErrorKind::StorageFull,
        ErrorKind::QuotaExceeded,
        ErrorKind::PermissionDenied,
        ErrorKind::ReadOnlyFilesystem,
        ErrorKind::OutOfMemory,
        ErrorKind::FileTooLarge,
        ErrorKind::Interrupted,
        ErrorKind::ResourceBusy,
        ErrorKind::Unsupported,
        // A file system on the network has these errors while its server is away.
        ErrorKind::StaleNetworkFileHandle,
        ErrorKind::NotConnected,
        ErrorKind::TimedOut,
    ];
    by_kind.contains(&io.kind()) || io.raw_os_error().is_some_and(|n| by_number.contains(&n))
}

fn database(path: &Path, options: &EmbeddedOptions, threads: usize) -> fjall::Result<Database> {
    Database::builder(path)
        .cache_size(options.block_cache_bytes)
        .journal_compression(CompressionType::None)
        .max_journaling_size(JOURNALS_BYTES_MAX)
        .worker_threads_unchecked(threads)
        .max_cached_files(Some(files_max()))
        .manual_journal_persist(true)
        .open()
}

fn memtable_bytes(table: Table) -> u64 {
    if table == Table::Versions { VERSIONS_MEMTABLE_BYTES } else { RECORDS_MEMTABLE_BYTES }
}

fn keyspace_options(table: Table) -> KeyspaceCreateOptions {
    let options = KeyspaceCreateOptions::default().manual_journal_persist(true);
    let options = options.max_memtable_size(memtable_bytes(table));
    if table == Table::Versions {
        // Clients often compress values themselves.
        let values = KvSeparationOptions::default()
            .compression(CompressionType::None)
            .separation_threshold(SEPARATE_FROM_BYTES)
            .staleness_threshold(GARBAGE_MAX)
            // Considers all separate files for cleaning, not only the oldest.
            .age_cutoff(1.0);
        options
            .data_block_compression_policy(CompressionPolicy::disabled())
            .with_kv_separation(Some(values))
    } else {
        options
    }
}

/// Number of data files that the engine keeps open: one eighth of the files that this process may open.
/// Client connections need most of the others.
fn files_max() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let part = limit.and_then(|limit| usize::try_from(limit / 8).ok());
    part.unwrap_or(FILES_MAX).clamp(FILES_MIN, FILES_MAX)
}

/// Runs a call of fjall that reads files which may be damaged. Errors and panics become errors that name the
/// directory.
fn guarded<T>(path: PathBuf, open: impl FnOnce() -> fjall::Result<T>) -> Result<T, OpenError> {
    leave_deleted_directory().map_err(|source| OpenError::Io { path: path.clone(), source })?;
    let open = std::panic::AssertUnwindSafe(open);
    match catch_unwind(open) {
        Ok(Ok(opened)) => Ok(opened),
        Ok(Err(fjall::Error::Locked)) => Err(OpenError::InUse(path)),
        Ok(Err(fjall::Error::Io(source) | fjall::Error::Storage(fjall::LsmError::Io(source))))
            if is_environment(&source) =>
        {
            Err(OpenError::Io { path, source })
        }
        Ok(Err(error)) => Err(OpenError::Damaged { path, what: error.to_string() }),
        Err(panic) => {
            let what = panic_text(&*panic);
            // A panic can also be an error of the machine that fjall does not expect.
            match system_error_in(&what).filter(is_environment).or(std::env::current_dir().err()) {
                Some(source) => Err(OpenError::Io { path, source }),
                None => Err(OpenError::Damaged { path, what }),
            }
        }
    }
}

/// fjall panics without a working directory, although it uses only absolute paths.
fn leave_deleted_directory() -> std::io::Result<()> {
    // As in a deleted directory, no relative path can create a file in /proc.
    let leave = |why| {
        let failed = |_| std::io::Error::other(format!("the working directory is gone: {why}"));
        std::env::set_current_dir("/proc").map_err(failed)
    };
    std::env::current_dir().map(drop).or_else(leave)
}

/// The error of the operating system that the text of a panic quotes.
fn system_error_in(panic: &str) -> Option<std::io::Error> {
    let (_, rest) = panic.split_once("Os { code: ")?;
    Some(std::io::Error::from_raw_os_error(rest.split(',').next()?.parse().ok()?))
}

/// Describes a panic in an error message.
pub(super) fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied());
    format!("reading it failed with {:?}", text.unwrap_or("a panic"))
}
