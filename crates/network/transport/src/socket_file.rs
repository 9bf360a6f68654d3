//! The file of a Unix socket, from its creation to its removal.
//!
//! A socket is created under another name, opened to its group, and then renamed. So clients see either no socket or a
//! usable one. Symbolic links are not followed.
//!
//! At the end, the file is removed only if it is still this socket. A cleanup job may have removed the file, and
//! another process may have put its own socket there since.

use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::OFlags;

use super::TransportError;

const MODE: u32 = 0o770;

/// A socket file that this process has created. The [module's page](self) describes its life.
#[derive(Debug)]
pub(super) struct SocketFile {
    path: PathBuf,
    state: Mutex<FileState>,
}

#[derive(Debug, Clone, Copy)]
struct FileState {
    identity: Identity,
    is_hidden: bool,
}

/// Identifies a file on this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Identity {
    device: u64,
    inode: u64,
}

impl Identity {
    fn of(found: &Metadata) -> Self {
        Self { device: found.dev(), inode: found.ino() }
    }
}

impl SocketFile {
    /// Lets `bind` create a socket at a temporary path, and renames the socket to `path`. An old socket of this user is
    /// replaced. Fails if another kind of file, or another user's socket, is in the way.
    pub(super) fn publish<T>(
        path: &Path,
        bind: impl FnOnce(&Path) -> Result<T, TransportError>,
    ) -> Result<(Self, T), TransportError> {
        let (identity, bound) = make(path, bind)?;
        let state = Mutex::new(FileState { identity, is_hidden: false });
        Ok((Self { path: path.to_owned(), state }, bound))
    }

    /// Creates the socket again if somebody has removed the file. Returns `None` if the file is still there.
    pub(super) fn restore<T>(
        &self,
        bind: impl FnOnce(&Path) -> Result<T, TransportError>,
    ) -> Result<Option<T>, TransportError> {
        let mut state = self.state.lock();
        if self.is_there(*state) {
            return Ok(None);
        }
        let (identity, bound) = make(&self.path, bind)?;
        *state = FileState { identity, is_hidden: false };
        Ok(Some(bound))
    }

    /// Renames the socket to a name that clients do not use, or back to its own name.
    pub(super) fn hide(&self, is_hidden: bool) {
        let mut state = self.state.lock();
        let wanted = FileState { is_hidden, ..*state };
        if self.is_there(*state) && fs::rename(self.name(*state), self.name(wanted)).is_ok() {
            *state = wanted;
        }
    }

    fn name(&self, state: FileState) -> PathBuf {
        if state.is_hidden { hidden(&self.path) } else { self.path.clone() }
    }

    fn is_there(&self, state: FileState) -> bool {
        let found = fs::symlink_metadata(self.name(state));
        found.is_ok_and(|found| Identity::of(&found) == state.identity)
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let state = *self.state.lock();
        if self.is_there(state) {
            let _ = fs::remove_file(self.name(state));
        }
    }
}

fn make<T>(
    path: &Path,
    bind: impl FnOnce(&Path) -> Result<T, TransportError>,
) -> Result<(Identity, T), TransportError> {
    let failed = |source| TransportError::Listen { path: path.to_owned(), source };
    let draft = draft_of(path);
    // A hidden socket is left behind if a process was killed while it had too many connections.
    for name in [path, &draft, &hidden(path)] {
        refuse_others(name)?;
    }
    for name in [&draft, &hidden(path)] {
        match fs::remove_file(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
    }
    let bound = bind(&draft)?;
    let identity = open_to_group(&draft).map_err(failed)?;
    fs::rename(&draft, path).map_err(failed)?;
    Ok((identity, bound))
}

fn hidden(path: &Path) -> PathBuf {
    let mut name = draft_of(path).into_os_string();
    name.push(".full");
    name.into()
}

/// The temporary path where a socket is created before it is renamed to `path`.
fn draft_of(path: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    path.with_file_name(name)
}

/// Fails if the file at `path` is not a socket of this user.
fn refuse_others(path: &Path) -> Result<(), TransportError> {
    let found = match fs::symlink_metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(source) => return Err(TransportError::Listen { path: path.to_owned(), source }),
    };
    if is_own_socket(&found) {
        return Ok(());
    }
    let what = if found.file_type().is_socket() {
        format!("a socket of the user {}", found.uid())
    } else {
        "not a socket".to_owned()
    };
    Err(TransportError::PathOccupied { path: path.to_owned(), what })
}

fn is_own_socket(found: &Metadata) -> bool {
    found.file_type().is_socket() && found.uid() == rustix::process::geteuid().as_raw()
}

/// Lets the group connect to the new socket.
fn open_to_group(path: &Path) -> io::Result<Identity> {
    let flags = (OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC).bits();
    let socket: File = OpenOptions::new()
        .read(true)
        .custom_flags(i32::try_from(flags).unwrap_or_default())
        .open(path)?;
    let found = socket.metadata()?;
    if !is_own_socket(&found) {
        return Err(io::Error::other("another file has replaced the new socket"));
    }
    // Uses the descriptor, because the name may refer to another file by now.
    let itself = format!("/proc/self/fd/{}", socket.as_raw_fd());
    fs::set_permissions(itself, Permissions::from_mode(MODE))?;
    Ok(Identity::of(&found))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    fn listen(path: &Path) -> Result<(SocketFile, UnixListener), TransportError> {
        SocketFile::publish(path, |draft| {
            UnixListener::bind(draft)
                .map_err(|source| TransportError::Listen { path: draft.to_owned(), source })
        })
    }

    #[test]
    fn a_socket_is_opened_to_its_group_and_removed_at_the_end() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("get");
        let (file, _listener) = listen(&path).unwrap();
        assert_eq!(fs::symlink_metadata(&path).unwrap().mode() & 0o777, 0o770);
        UnixStream::connect(&path).unwrap();
        assert_eq!(fs::read_dir(place.path()).unwrap().count(), 1);
        drop(file);
        assert_eq!(fs::read_dir(place.path()).unwrap().count(), 0);
    }

    #[test]
    fn the_socket_of_a_successor_stays() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("get");
        let (first, _listener) = listen(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let (second, _other) = listen(&path).unwrap();
        drop(first);
        assert!(second.restore(|_| -> Result<(), _> { panic!("file exists") }).unwrap().is_none());
        UnixStream::connect(&path).unwrap();
    }

    #[test]
    fn a_hidden_socket_keeps_its_connections_and_comes_back() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("get");
        let (file, listener) = listen(&path).unwrap();
        let _connected = UnixStream::connect(&path).unwrap();
        file.hide(true);
        file.hide(true);
        assert!(UnixStream::connect(&path).is_err());
        assert!(
            file.restore(|_| -> Result<(), _> { panic!("the file is hidden") }).unwrap().is_none()
        );
        listener.accept().unwrap();
        file.hide(false);
        UnixStream::connect(&path).unwrap();
        file.hide(true);
        drop(file);
        assert_eq!(fs::read_dir(place.path()).unwrap().count(), 0);
    }

    #[test]
    fn what_is_no_socket_is_left_alone() {
        let place = tempfile::tempdir().unwrap();
        let precious = place.path().join("precious");
        fs::write(&precious, "precious").unwrap();
        for name in ["get", ".get"] {
            let path = place.path().join(name);
            for make in [
                |at: &Path, to: &Path| symlink(to, at).unwrap(),
                |at: &Path, _: &Path| {
                    fs::write(at, "precious").unwrap();
                },
            ] {
                make(&path, &precious);
                let error = listen(&place.path().join("get")).err().unwrap().to_string();
                assert!(error.contains(&format!("rm -r {}", path.display())), "{error}");
                fs::remove_file(&path).unwrap();
            }
        }
        assert_eq!(fs::read_to_string(&precious).unwrap(), "precious");
        assert_eq!(fs::read_dir(place.path()).unwrap().count(), 1);
    }
}
