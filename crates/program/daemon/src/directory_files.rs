//! The files that a sidecar keeps in its socket directory beside the clients' sockets and the lock.
//!
//! Programs that clean up /tmp remove these files, so the worker creates them again when it restores the sockets.

use std::io;
use std::path::PathBuf;

use crate::admin_note;
use aft_ops::logging::LogOnChange;

/// Creates one file again if that is necessary. Returns whether it was.
type Restore = Box<dyn FnMut() -> io::Result<bool>>;

/// See the [module's page](self).
pub(super) struct DirectoryFiles {
    files: Vec<Restore>,
    error_log: LogOnChange<io::Error>,
}

impl Default for DirectoryFiles {
    fn default() -> Self {
        let error_log = LogOnChange::new("cannot create a file of the socket directory again");
        Self { files: Vec::new(), error_log }
    }
}

impl DirectoryFiles {
    pub(super) fn keep(&mut self, restore: impl FnMut() -> io::Result<bool> + 'static) {
        self.files.push(Box::new(restore));
    }

    /// Keeps a file whose text never changes.
    pub(super) fn keep_text(&mut self, path: PathBuf, text: String) {
        self.keep(move || match path.try_exists()? {
            true => Ok(false),
            false => admin_note::replace(&path, &text).map(|()| true),
        });
    }

    /// Returns the number of files that were created again. This process must hold the directory's lock.
    pub(super) fn restore(&mut self) -> usize {
        // One failure must not keep the other files away.
        let results: Vec<_> = self.files.iter_mut().map(|restore| restore()).collect();
        let restored = results.iter().filter(|result| matches!(result, Ok(true))).count();
        self.error_log.note(results.into_iter().try_for_each(|result| result.map(drop)));
        restored
    }
}
