//! Marks an embedded store that a backup or an import has not filled completely. No sidecar starts on such a store, because it
//! may hold a part of a transaction.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use aft_store_embedded::UNFINISHED;

use super::TransferError;

/// The mark of one directory for one command. The mark's file has a line with the command's name and its last checkpoint.
pub(super) struct Mark {
    directory: PathBuf,
    command: &'static str,
}

impl Mark {
    pub(super) fn of(command: &'static str, directory: &Path) -> Self {
        Self { directory: directory.to_owned(), command }
    }

    /// The checkpoint in the mark. `None` if the directory has no mark of this command.
    pub(super) fn checkpoint(&self) -> Option<String> {
        let text = fs::read_to_string(self.directory.join(UNFINISHED)).ok()?;
        // An empty file is left by a crash before the copy began.
        let Some(line) = text.lines().next() else { return Some(String::new()) };
        Some(line.strip_prefix(self.command)?.trim().to_owned())
    }

    /// Makes the directory and the mark, without a checkpoint or with the given one.
    pub(super) fn set(&self, checkpoint: &str) -> Result<(), TransferError> {
        self.change(|path| {
            // Only the store is private. Its owner must be able to pass through directories that root makes above it.
            self.directory.parent().map_or(Ok(()), make_passable)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            // One short write over the old line, so that a crash leaves the old line or the new one.
            let mut file = File::options().create(true).truncate(false).write(true).open(path)?;
            file.write_all(format!("{} {checkpoint}\n", self.command).as_bytes())?;
            file.sync_all()
        })
    }

    pub(super) fn remove(&self) -> Result<(), TransferError> {
        self.change(|path| fs::remove_file(path))
    }

    fn change(&self, change: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), TransferError> {
        let path = self.directory.join(UNFINISHED);
        let done = change(&path).and_then(|()| File::open(&self.directory)?.sync_all());
        done.map_err(|source| TransferError::File { path, source })
    }
}

/// Makes a directory and those above it, if they are missing. All users may pass through the new ones, despite the process's umask.
fn make_passable(directory: &Path) -> io::Result<()> {
    if directory.as_os_str().is_empty() {
        return Ok(());
    }
    directory.parent().map_or(Ok(()), make_passable)?;
    if directory.exists() {
        return Ok(());
    }
    fs::create_dir_all(directory)?;
    fs::set_permissions(directory, fs::Permissions::from_mode(0o755))
}
