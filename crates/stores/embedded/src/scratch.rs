//! Opens a store without a change to its directory.
//!
//! fjall cannot open files only for reading: it cuts journals, and deletes files that it no longer needs. So a reader opens a
//! scratch directory. That directory has links to the data files, which never change, and copies of the few other files.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use uuid::Uuid;

use super::ack_watermark::{ACKNOWLEDGED, AckWatermark};
use super::directory::{ReadLock, at};
use super::engine::Engine;
use super::fjall_format::DATA_FOLDERS;
use super::fjall_tables::FjallTables;
use super::local::LocalFiles;
use super::machine::{Files, Machine, Space, Tables};
use super::{EmbeddedOptions, OpenError, journal, manifest};

/// The name of each scratch directory begins with this text.
const PREFIX: &str = "aft-reader-";
/// A container with a read-only root still has this directory.
const SHARED_MEMORY: &str = "/dev/shm";
const PIECE_BYTES: u64 = 64 << 10;

/// A store that no process writes, as seen through a scratch directory. Dropping this value removes that directory.
#[derive(Debug)]
pub(super) struct ScratchMachine {
    scratch: TempDir,
    /// The scratch directory, locked while its reader lives.
    _in_use: File,
    store: ReadLock,
    options: EmbeddedOptions,
}

impl ScratchMachine {
    /// Keeps writers away from the store, and makes the scratch directory.
    pub fn open(path: &Path, options: EmbeddedOptions) -> Result<Self, OpenError> {
        let store = ReadLock::take(path)?;
        let temporary = std::env::temp_dir();
        let made = make_in(&temporary);
        let made = made.or_else(|error| make_in(Path::new(SHARED_MEMORY)).map_err(|_| error));
        let (scratch, _in_use) = made.map_err(no_scratch(&temporary))?;
        // `AckWatermark` and the checks say what a missing file means.
        for name in [ACKNOWLEDGED, "db"] {
            let original = store.root().join(name);
            if original.try_exists().map_err(at(&original))? {
                mirror(&original, &scratch.path().join(name))?;
            }
        }
        Ok(Self { scratch, _in_use, store, options })
    }

    /// Checks the files as the start of a sidecar does, and opens the engine. Errors name the store's own files.
    pub fn open_engine(&self) -> Result<Engine, OpenError> {
        let (files, root, id) = (self.files(), self.root(), self.store_id());
        let open = || {
            let acknowledged =
                AckWatermark::open(files, &root.join(ACKNOWLEDGED), id)?.acknowledged();
            manifest::check(files, &root.join("db"))?;
            journal::check_copies(files, &root.join("db"), id, acknowledged)?;
            Engine::open(self, acknowledged).map(|(engine, _)| engine)
        };
        open().map_err(|mut error| {
            if let OpenError::Damaged { path, .. } | OpenError::Io { path, .. } = &mut error
                && let Ok(inside) = path.strip_prefix(root)
            {
                *path = self.store.root().join(inside);
            }
            error
        })
    }
}

impl Machine for ScratchMachine {
    fn store_id(&self) -> Uuid {
        self.store.id()
    }

    fn root(&self) -> &Path {
        self.scratch.path()
    }

    fn space(&self) -> Option<Space> {
        None
    }

    fn files(&self) -> &dyn Files {
        &LocalFiles
    }

    fn open_tables(&self) -> Result<Box<dyn Tables>, OpenError> {
        Ok(Box::new(FjallTables::open_to_read(&self.root().join("db"), &self.options)?))
    }
}

/// Makes a scratch directory, and locks it.
fn make_in(parent: &Path) -> io::Result<(TempDir, File)> {
    remove_abandoned(parent);
    let scratch = tempfile::Builder::new().prefix(PREFIX).tempdir_in(parent)?;
    let lock = File::open(scratch.path())?;
    // A file system that cannot lock directories also keeps `remove_abandoned` away.
    let _ = lock.lock();
    Ok((scratch, lock))
}

/// Removes what killed readers have left, because a journal is large and holds values.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let path = entry.path();
        // A reader locks its directory before it makes `db`.
        let is_scratch =
            entry.file_name().to_string_lossy().starts_with(PREFIX) && path.join("db").is_dir();
        if is_scratch && File::open(&path).is_ok_and(|directory| directory.try_lock().is_ok()) {
            // The directory may belong to another user.
            let _ = fs::remove_dir_all(&path);
        }
    }
}

/// Makes `to` look like the file or folder `from`.
fn mirror(from: &Path, to: &Path) -> Result<(), OpenError> {
    if fs::metadata(from).map_err(at(from))?.is_dir() {
        fs::create_dir(to).map_err(no_scratch(to))?;
        for entry in fs::read_dir(from).map_err(at(from))? {
            let name = entry.map_err(at(from))?.file_name();
            mirror(&from.join(&name), &to.join(&name))?;
        }
        return Ok(());
    }
    // fjall's errors do not name the file that it cannot open.
    let original = File::open(from).map_err(at(from))?;
    let is_data = |folder: &Path| DATA_FOLDERS.iter().any(|name| folder.ends_with(name));
    match from.parent().is_some_and(is_data) {
        true => symlink(from, to).map_err(no_scratch(to)),
        false => copy(&original, from, to),
    }
}

/// Copies a file without its zeros. Most of a journal is zeros that take no space.
fn copy(original: &File, from: &Path, to: &Path) -> Result<(), OpenError> {
    let copy = File::create_new(to).map_err(no_scratch(to))?;
    let zeros = vec![0; PIECE_BYTES as usize];
    let (mut offset, mut piece) = (0, Vec::new());
    loop {
        piece.clear();
        let count = original.take(PIECE_BYTES).read_to_end(&mut piece).map_err(at(from))?;
        if count == 0 {
            return copy.set_len(offset).map_err(no_scratch(to));
        }
        if piece != zeros[..count] {
            copy.write_all_at(&piece, offset).map_err(no_scratch(to))?;
        }
        offset += count as u64;
    }
}

fn no_scratch(path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let path = PathBuf::from(path);
    move |source| OpenError::Scratch { path, source }
}
