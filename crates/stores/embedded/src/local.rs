//! A store on the file system of this machine, with fjall as its engine and threads of its own.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::ack_watermark::{ACKNOWLEDGED, AckWatermark};
use super::directory::{self, Directory};
use super::fjall_tables::FjallTables;
use super::machine::{Access, FileInfo, Files, Machine, Space, StoredFile, Tables};
use super::{EmbeddedOptions, OpenError, resync};

/// A locked directory of this machine.
#[derive(Debug)]
pub(super) struct LocalMachine {
    directory: Directory,
    options: EmbeddedOptions,
}

impl LocalMachine {
    /// Locks the directory. If it holds no store, creates one.
    pub fn open(path: &Path, options: EmbeddedOptions) -> Result<Self, OpenError> {
        let directory = Directory::open(path, |new| {
            FjallTables::create(new)?;
            resync::sync_folders(&LocalFiles, &new.db())?;
            AckWatermark::create(&LocalFiles, &new.root().join(ACKNOWLEDGED), new.id()).map(drop)
        })?;
        Ok(Self { directory, options })
    }
}

impl Machine for LocalMachine {
    fn store_id(&self) -> Uuid {
        self.directory.id()
    }

    fn root(&self) -> &Path {
        self.directory.root()
    }

    fn held_root(&self) -> PathBuf {
        self.directory.held_root()
    }

    fn held_db(&self) -> PathBuf {
        self.directory.held_db()
    }

    fn has_store(&self) -> bool {
        self.directory.is_in_place()
    }

    fn space(&self) -> Option<Space> {
        let stat = rustix::fs::statvfs(self.directory.db()).ok()?;
        Some(Space {
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }

    fn files(&self) -> &dyn Files {
        &LocalFiles
    }

    fn open_tables(&self) -> Result<Box<dyn Tables>, OpenError> {
        Ok(Box::new(FjallTables::open(&self.directory, &self.options)?))
    }
}

/// The files of this machine.
#[derive(Debug)]
pub(super) struct LocalFiles;

impl Files for LocalFiles {
    fn list(&self, folder: &Path) -> io::Result<Vec<FileInfo>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            let found = fs::symlink_metadata(&path)?;
            let (is_folder, changed) = (found.is_dir(), found.modified().ok());
            if is_folder || found.is_file() {
                entries.push(FileInfo { path, is_folder, len: found.len(), changed });
            }
        }
        Ok(entries)
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn StoredFile>> {
        let mut options = File::options();
        options.read(true).write(access != Access::Read).create(access == Access::Create);
        Ok(Box::new(options.truncate(false).open(path)?))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        directory::sync_folder(folder)
    }
}

impl StoredFile for File {
    fn len(&self) -> io::Result<u64> {
        self.metadata().map(|found| found.len())
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self, bytes, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        FileExt::write_all_at(self, bytes, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        File::set_len(self, len)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_all()
    }
}
