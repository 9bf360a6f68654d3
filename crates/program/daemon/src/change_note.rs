//! A file in the socket directory whose bytes change before any client can learn of a new version from this sidecar.
//!
//! While the bytes stay the same, a get would give the same answer again. So an executor of Cloudburst can spare the request.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

const NOTE_FILE: &str = ".aft.changes";

/// The file exists from the first request with a view on, so other sidecars pay nothing for it.
#[derive(Default)]
pub(super) enum ChangeNote {
    #[default]
    Never,
    Unused(PathBuf),
    Kept {
        path: PathBuf,
        file: File,
        learned: u64,
    },
}

impl ChangeNote {
    /// For a directory that this process has locked. The file of an earlier process would never change.
    pub(super) fn in_directory(directory: &Path, may_keep: bool) -> Self {
        let path = directory.join(NOTE_FILE);
        // Usually there is no file. One that cannot be removed fails its creation, which is logged.
        let _ = fs::remove_file(&path);
        if may_keep { Self::Unused(path) } else { Self::Never }
    }

    /// Creates the file, unless that was tried before.
    pub(super) fn begin(&mut self, learned: u64) {
        let Self::Unused(path) = self else { return };
        let path = path.clone();
        match create(&path, learned) {
            Ok(file) => *self = Self::Kept { path, file, learned },
            Err(why) => self.give_up(&why),
        }
    }

    /// Creates the file again if it was removed. Returns whether it was.
    pub(super) fn restore(&mut self) -> bool {
        let Self::Kept { path, learned, .. } = self else { return false };
        if path.exists() {
            return false;
        }
        let learned = *learned;
        // This empties the removed file, so the executors that have it open stop using it.
        *self = Self::Unused(path.clone());
        self.begin(learned);
        true
    }

    /// Writes the node's count of learned versions, if it has changed.
    pub(super) fn follow(&mut self, now_learned: u64) {
        let Self::Kept { file, learned, .. } = self else { return };
        if std::mem::replace(learned, now_learned) != now_learned
            && let Err(why) = file.write_all_at(&now_learned.to_le_bytes(), 0)
        {
            self.give_up(&why);
        }
    }

    fn give_up(&mut self, why: &io::Error) {
        tracing::warn!(
            event = "changes.not_noted",
            "executors of Cloudburst send a request for each get, because {NOTE_FILE} cannot be written: {why}"
        );
        *self = Self::Never;
    }
}

impl Drop for ChangeNote {
    fn drop(&mut self) {
        if let Self::Kept { path, file, .. } = self {
            // An executor may have the file open. After a failure, its copies still end within their short life.
            let _ = file.set_len(0);
            let _ = fs::remove_file(path);
        }
    }
}

/// Follows no link that a client has put in the place of the file.
fn create(path: &Path, learned: u64) -> io::Result<File> {
    let file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    file.write_all_at(&learned.to_le_bytes(), 0)?;
    Ok(file)
}
