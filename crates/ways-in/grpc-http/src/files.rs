//! Files that are read again when they change: certificates, tokens and the cluster key.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

/// The largest file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The permission bits that let all users read or write a file.
const OPEN_TO_ALL: u32 = 0o006;

/// A value that is read from files, and stays current.
pub struct FromFiles<T> {
    paths: Vec<PathBuf>,
    /// Whether a file counts as invalid while it is open to all users.
    is_private: bool,
    parse: fn(&[Vec<u8>]) -> Result<T, String>,
    state: Mutex<State<T>>,
}

struct State<T> {
    value: Arc<T>,
    /// The contents that were parsed last, or that were refused.
    contents: Vec<Vec<u8>>,
    /// Whether a file was empty at the last look.
    was_empty: bool,
}

impl<T> FromFiles<T> {
    /// Reads the files. The error names the path.
    pub fn open(
        paths: Vec<PathBuf>,
        parse: fn(&[Vec<u8>]) -> Result<T, String>,
    ) -> Result<Self, String> {
        Self::open_files(paths, false, parse)
    }

    /// Reads a file with a secret. Now and after each change, the file must pass [`check_private`].
    pub fn open_private(
        path: PathBuf,
        parse: fn(&[Vec<u8>]) -> Result<T, String>,
    ) -> Result<Self, String> {
        Self::open_files(vec![path], true, parse)
    }

    fn open_files(
        paths: Vec<PathBuf>,
        is_private: bool,
        parse: fn(&[Vec<u8>]) -> Result<T, String>,
    ) -> Result<Self, String> {
        let contents = read(&paths, is_private)?;
        let value = parse(&contents).map_err(|why| format!("{}: {why}", shown(&paths)))?;
        let state = State { value: Arc::new(value), contents, was_empty: false };
        Ok(Self { paths, is_private, parse, state: Mutex::new(state) })
    }

    /// The value of the newest valid files.
    pub fn get(&self) -> Arc<T> {
        self.state.lock().value.clone()
    }

    /// Reads the files again. If they cannot be used, the value stays, and the log says why, once for each change.
    pub fn refresh(&self) {
        let contents = read(&self.paths, self.is_private);
        // A program that writes a file empties it first. So an empty file counts only if it stays empty.
        let is_empty = contents.as_ref().is_ok_and(|contents| contents.iter().any(Vec::is_empty));
        if !std::mem::replace(&mut self.state.lock().was_empty, is_empty) && is_empty {
            return;
        }
        let (contents, parsed) = match contents {
            Ok(contents) if contents == self.state.lock().contents => return,
            Ok(contents) => {
                let parsed = (self.parse)(&contents);
                (contents, parsed)
            }
            Err(_) if self.state.lock().contents.is_empty() => return,
            Err(why) => (Vec::new(), Err(why)),
        };
        let files = shown(&self.paths);
        let mut state = self.state.lock();
        state.contents = contents;
        match parsed {
            Ok(value) => {
                state.value = Arc::new(value);
                tracing::info!(event = "file.reloaded", "{files}: the new content is in use");
            }
            Err(why) => {
                tracing::error!(
                    event = "file.invalid",
                    "{files}: the old content stays in use, as the new one is not valid: {why}"
                );
            }
        }
    }
}

fn shown(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// Refuses a file that all users may read or write. Its group may, because that is how Kubernetes and systemd hand a
/// secret to a service. A file that cannot be examined passes, so that reading it gives the error.
pub fn check_private(path: &Path) -> Result<(), String> {
    let file = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file);
    let mode = file.map_or(0, |found| found.permissions().mode() & 0o777);
    if mode & OPEN_TO_ALL == 0 {
        return Ok(());
    }
    let path = path.display();
    Err(format!(
        "{path} holds a secret, but its mode {mode:04o} opens it to all users of this machine; run chmod o-rw {path}, \
         or mount it with the mode 0440"
    ))
}

fn read(paths: &[PathBuf], is_private: bool) -> Result<Vec<Vec<u8>>, String> {
    if is_private {
        paths.iter().try_for_each(|path| check_private(path))?;
    }
    let read = |path: &Path| {
        let found = std::fs::metadata(path)?;
        if !found.is_file() || found.len() > FILE_BYTES_MAX {
            let why = format!("it is not a file of at most {} MiB", FILE_BYTES_MAX >> 20);
            return Err(std::io::Error::other(why));
        }
        std::fs::read(path).map(|content| crate::text_file::normalized(&content))
    };
    let named =
        |path: &PathBuf| read(path).map_err(|why| format!("cannot read {}: {why}", path.display()));
    paths.iter().map(named).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(contents: &[Vec<u8>]) -> Result<u32, String> {
        let text = String::from_utf8_lossy(&contents[0]);
        text.trim().parse().map_err(|why| format!("{text:?} is no number: {why}"))
    }

    #[test]
    fn the_last_valid_content_counts() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("number");
        assert!(FromFiles::open(vec![path.clone()], number).err().unwrap().contains("number"));
        std::fs::write(&path, "7").unwrap();
        let file = FromFiles::open(vec![path.clone()], number).unwrap();
        for (text, value) in [("8", 8), ("nine", 8), ("9", 9)] {
            std::fs::write(&path, text).unwrap();
            file.refresh();
            assert_eq!(*file.get(), value);
        }
        std::fs::remove_file(&path).unwrap();
        file.refresh();
        assert_eq!(*file.get(), 9);
        std::fs::write(&path, "10").unwrap();
        file.refresh();
        assert_eq!(*file.get(), 10);
    }

    #[test]
    fn a_secret_counts_only_while_it_is_closed_to_other_users() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("number");
        let write = |text: &str, mode: u32| {
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        };
        write("7", 0o644);
        let refusal = FromFiles::open_private(path.clone(), number).err().unwrap();
        assert!(refusal.contains("0644"), "{refusal}");
        write("7", 0o640);
        let file = FromFiles::open_private(path.clone(), number).unwrap();
        for (mode, value) in [(0o604, 7), (0o602, 7), (0o600, 8)] {
            write("8", mode);
            file.refresh();
            assert_eq!(*file.get(), value);
        }
    }
}
