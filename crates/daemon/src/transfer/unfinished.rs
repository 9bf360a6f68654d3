//! Marks an embedded store that a backup or an import has not filled completely. No sidecar starts on such a store, because it
//! may hold a part of a transaction.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use aft_store_embedded::UNFINISHED;

use super::TransferError;

/// The mark of one directory. The mark's file holds the last checkpoint of a backup.
pub(super) struct Mark {
    directory: PathBuf,
}

/// Why the store in a directory must not be used, if the store is unfinished.
pub(crate) fn refusal(directory: &Path) -> Option<String> {
    directory.join(UNFINISHED).exists().then(|| {
        format!(
            "{} is an unfinished copy of a store; run the aft backup or aft import --resume again that began it",
            directory.display()
        )
    })
}

impl Mark {
    pub(super) fn of(directory: &Path) -> Self {
        Self { directory: directory.to_owned() }
    }

    /// The checkpoint in the mark. `None` if the directory has no mark.
    pub(super) fn checkpoint(&self) -> Option<String> {
        let text = fs::read(self.directory.join(UNFINISHED)).ok()?;
        let text = String::from_utf8_lossy(&text);
        // Each checkpoint is a line. A crash may have cut the last one.
        let mut lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        Some(lines.next_back().unwrap_or_default().to_owned())
    }

    /// Makes the directory and the mark, without a checkpoint or with the given one.
    pub(super) fn set(&self, checkpoint: &str) -> Result<(), TransferError> {
        self.change(|path| {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            let mut file = File::create(path)?;
            writeln!(file, "{checkpoint}")?;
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
