//! The directory that holds the sockets. It is created, checked, and locked against a second sidecar.
//!
//! The directory must belong to the sidecar's user or to root, and only its owner and its group may write to it. The lock
//! is a file in the directory, which is opened without following links. Other users may be able to remove the directory
//! or the lock. [`SocketDirectory::reacquire`] creates them again.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io::{ErrorKind, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use rustix::fs::OFlags;

use super::UNIX_SOCKET_NAME;

const LOCK_FILE: &str = ".aft.lock";
const MODE: u32 = 0o770;
/// The permission bit that lets all users write.
const WRITTEN_BY_OTHERS: u32 = 0o002;
/// The longest path of a Unix socket, in bytes, without the closing NUL.
const SOCKET_PATH_BYTES_MAX: usize = 107;
/// The longest name, in bytes, that clients can use for their reply sockets in the directory.
const REPLY_NAME_BYTES_MAX: usize = 32;
/// The longest path of a directory, in bytes, that leaves room for the reply sockets of clients.
const DIRECTORY_BYTES_MAX: usize = SOCKET_PATH_BYTES_MAX - REPLY_NAME_BYTES_MAX - 1;
/// How long connecting to an existing socket may take. After that, a process is assumed to listen.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// How often locking is tried if the lock file is removed each time.
const LOCK_TRIES: usize = 10;

/// Why the directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// Another sidecar uses the directory.
    #[error(
        "another sidecar{} serves {}; stop it, or choose another --ipc-dir",
        pid.as_ref().map(|pid| format!(" (process {pid})")).unwrap_or_default(),
        path.display()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process id of the other sidecar, if it is known.
        pid: Option<u32>,
    },
    /// The paths of sockets in the directory would be too long for the kernel.
    #[error(
        "the path {} is too long for the sockets in it: the full path may have at most {DIRECTORY_BYTES_MAX} bytes; choose a shorter --ipc-dir",
        .0.display()
    )]
    TooLong(PathBuf),
    /// The path is not UTF-8, so it cannot be a part of an endpoint.
    #[error("{} is not UTF-8; choose another --ipc-dir", .0.display())]
    NotUtf8(PathBuf),
    /// The directory belongs to another user, who could replace the sockets.
    #[error(
        "{0} belongs to the user {owner}, not to the sidecar's user ({user}) or to root; repair it with: \
         chown {user} {0}",
        path.display()
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The user id of the directory's owner.
        owner: u32,
        /// The user id of this process.
        user: u32,
    },
    /// Every user may write to the directory, and so could take the name of a socket.
    #[error(
        "{0} has the mode {mode:04o}, so every user of this machine could put a socket in the place of the sidecar's or \
         a client's; choose a new directory such as {0}/aft as --ipc-dir, or if only aft uses this one, run: chmod o-w {0}",
        path.display()
    )]
    OpenToAll {
        /// The directory.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// A file at the path of the lock is not a lock file of the sidecar's user.
    #[error("{} is {what}, but must be a lock file of the sidecar's user; remove it with: rm -r {}", path.display(), path.display())]
    NotALock {
        /// The path of the lock file.
        path: PathBuf,
        /// A description of that file, such as `a symbolic link`.
        what: String,
    },
    /// The file system returned an error.
    #[error("cannot use {} for sockets: {source}; create it for this user, or choose another --ipc-dir", path.display())]
    Io {
        /// The directory or a file in it.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
}

/// A directory that this process has locked, until the value is dropped.
#[derive(Debug)]
pub struct SocketDirectory {
    /// The absolute path as configured, and the path without links. Clients may use either.
    spellings: Vec<String>,
    path: PathBuf,
    /// The open directory, with a shared lock. Programs that clean up temporary files leave a locked directory alone.
    open: File,
    lock: File,
}

impl SocketDirectory {
    /// Creates the directory if necessary, and locks it. The lock of a dead sidecar does not matter.
    pub fn lock(path: &Path) -> Result<Self, DirectoryError> {
        let directory = Self::acquire(path)?;
        if is_served(&directory.path_of(UNIX_SOCKET_NAME)) {
            // Another sidecar still runs, but somebody has removed its lock file.
            return Err(DirectoryError::InUse { path: directory.path.clone(), pid: None });
        }
        Ok(directory)
    }

    /// Checks the path, the owner and the mode of a directory, and changes nothing. The directory need not exist.
    pub fn check(path: &Path) -> Result<(), DirectoryError> {
        let io = |source| DirectoryError::Io { path: path.to_owned(), source };
        let absolute = std::path::absolute(path).map_err(io)?;
        let text = absolute.to_str().ok_or_else(|| DirectoryError::NotUtf8(path.to_owned()))?;
        if text.trim_end_matches('/').len() > DIRECTORY_BYTES_MAX {
            return Err(DirectoryError::TooLong(path.to_owned()));
        }
        match fs::metadata(&absolute) {
            Ok(found) => check_owner(path, &found).and_then(|()| check_mode(path, &found)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(io(error)),
        }
    }

    fn acquire(path: &Path) -> Result<Self, DirectoryError> {
        let io = |source| DirectoryError::Io { path: path.to_owned(), source };
        let (open, is_new) = open_directory(path).map_err(io)?;
        let found = open.metadata().map_err(io)?;
        check_owner(path, &found)?;
        if let Ok(link) = fs::symlink_metadata(path) {
            check_owner(path, &link)?;
        }
        if is_new {
            // The umask may have removed permissions when the directory was created.
            open.set_permissions(Permissions::from_mode(MODE)).map_err(io)?;
        } else {
            check_mode(path, &found)?;
        }
        let canonical = path.canonicalize().map_err(io)?;
        let absolute = std::path::absolute(path).map_err(io)?;
        let mut spellings = Vec::new();
        for spelling in [&absolute, &canonical] {
            let not_utf8 = || DirectoryError::NotUtf8(path.to_owned());
            let text = spelling.to_str().ok_or_else(not_utf8)?.trim_end_matches('/').to_owned();
            if !spellings.contains(&text) {
                spellings.push(text);
            }
        }
        if spellings.iter().any(|spelling| spelling.len() > DIRECTORY_BYTES_MAX) {
            return Err(DirectoryError::TooLong(path.to_owned()));
        }
        // Cleanup programs try to take an exclusive lock. If another process holds the exclusive lock, the sidecar
        // works without the shared one.
        let _ = open.try_lock_shared();
        let lock = take_lock(&absolute)?;
        Ok(Self { spellings, path: absolute, open, lock })
    }

    /// Creates and locks the directory and its lock file again if somebody has removed them.
    pub fn reacquire(&mut self) -> Result<(), DirectoryError> {
        if is_at(&self.open, &self.path) && is_at(&self.lock, &self.path.join(LOCK_FILE)) {
            return Ok(());
        }
        let again = Self::acquire(&self.path)?;
        (self.open, self.lock) = (again.open, again.lock);
        Ok(())
    }

    /// The path of a socket with this name in the directory.
    pub fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// The paths under which clients may know the directory, without a slash at the end.
    pub fn spellings(&self) -> &[String] {
        &self.spellings
    }
}

/// Opens the directory. Creates it if it does not exist, and returns whether it was created.
fn open_directory(path: &Path) -> std::io::Result<(File, bool)> {
    let open = || OpenOptions::new().read(true).custom_flags(flags(OFlags::DIRECTORY)).open(path);
    match open() {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        opened => return Ok((opened?, false)),
    }
    let above = path
        .ancestors()
        .skip(1)
        .take_while(|above| !above.as_os_str().is_empty() && !above.exists());
    let above: Vec<_> = above.collect();
    DirBuilder::new().recursive(true).mode(MODE).create(path)?;
    for above in above {
        // The umask of this process removes the permissions of the group, but clients of the group must reach the
        // sockets.
        fs::set_permissions(above, Permissions::from_mode(MODE))?;
    }
    Ok((open()?, true))
}

fn flags(flags: OFlags) -> i32 {
    i32::try_from(flags.bits()).unwrap_or_default()
}

/// Whether an open file is still the one at this path.
fn is_at(file: &File, path: &Path) -> bool {
    let identity = |found: Metadata| (found.dev(), found.ino());
    match (file.metadata(), fs::metadata(path)) {
        (Ok(open), Ok(named)) => identity(open) == identity(named),
        _ => false,
    }
}

fn check_owner(path: &Path, found: &Metadata) -> Result<(), DirectoryError> {
    let (owner, user) = (found.uid(), rustix::process::geteuid().as_raw());
    if owner == user || owner == 0 {
        return Ok(());
    }
    Err(DirectoryError::Foreign { path: path.to_owned(), owner, user })
}

/// The sticky bit is not enough, because another user could still take a name before its socket exists.
fn check_mode(path: &Path, found: &Metadata) -> Result<(), DirectoryError> {
    let mode = found.mode() & 0o7777;
    if mode & WRITTEN_BY_OTHERS == 0 {
        return Ok(());
    }
    Err(DirectoryError::OpenToAll { path: path.to_owned(), mode })
}

/// Whether a process listens at a socket. A process that does not accept the connection in time counts as listening.
fn is_served(path: &Path) -> bool {
    let (path, (tell, told)) = (path.to_owned(), mpsc::channel());
    let ask = move || tell.send(UnixStream::connect(path).is_ok());
    if std::thread::Builder::new().name("aft-probe".into()).spawn(ask).is_err() {
        return false;
    }
    told.recv_timeout(ANSWER_MAX).unwrap_or(true)
}

/// Takes the lock and writes this process id into the file. The kernel releases the lock when the process dies.
fn take_lock(directory: &Path) -> Result<File, DirectoryError> {
    let path = directory.join(LOCK_FILE);
    let io = |source| DirectoryError::Io { path: path.clone(), source };
    for _ in 0..LOCK_TRIES {
        let mut file = open_lock(&path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => {
                let mut text = String::new();
                let pid =
                    file.read_to_string(&mut text).ok().and_then(|_| text.trim().parse().ok());
                return Err(DirectoryError::InUse { path: directory.to_owned(), pid });
            }
            Err(fs::TryLockError::Error(source)) => return Err(io(source)),
        }
        // Somebody may have removed the file between opening and locking.
        if is_at(&file, &path) {
            file.set_len(0).map_err(io)?;
            file.rewind().map_err(io)?;
            writeln!(file, "{}", std::process::id()).map_err(io)?;
            return Ok(file);
        }
    }
    Err(io(std::io::Error::other("the lock file is removed again and again")))
}

/// Opens the lock file without following a link. Fails if the file is not a lock file of this user.
fn open_lock(path: &Path) -> Result<File, DirectoryError> {
    let not_a_lock = |what: String| DirectoryError::NotALock { path: path.to_owned(), what };
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_symlink() => return Err(not_a_lock("a symbolic link".into())),
        Ok(found) if !found.is_file() => return Err(not_a_lock("not a regular file".into())),
        _ => {}
    }
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(flags(OFlags::NOFOLLOW | OFlags::NONBLOCK))
        .open(path)
        .map_err(|source| DirectoryError::Io { path: path.to_owned(), source })?;
    let found =
        file.metadata().map_err(|source| DirectoryError::Io { path: path.to_owned(), source })?;
    let user = rustix::process::geteuid().as_raw();
    if !found.is_file() {
        return Err(not_a_lock("not a regular file".into()));
    }
    if found.uid() != user {
        return Err(not_a_lock(format!("a file of the user {}", found.uid())));
    }
    if found.nlink() > 1 {
        return Err(not_a_lock("a file with several hard links".into()));
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_directory_has_room_for_the_sockets_of_clients() {
        let place = tempfile::tempdir().unwrap();
        let of_length = |bytes: usize| {
            let room = bytes - place.path().as_os_str().len() - 1;
            place.path().join("d".repeat(room))
        };
        assert!(SocketDirectory::lock(&of_length(DIRECTORY_BYTES_MAX)).is_ok());
        let long = of_length(DIRECTORY_BYTES_MAX + 1);
        assert!(matches!(SocketDirectory::lock(&long), Err(DirectoryError::TooLong(_))));
        // A short link to a long directory does not help, because clients may use the long path.
        let link = place.path().join("link");
        symlink(&long, &link).unwrap();
        assert!(matches!(SocketDirectory::lock(&link), Err(DirectoryError::TooLong(_))));
    }

    #[test]
    fn a_lock_that_is_a_link_is_refused() {
        let place = tempfile::tempdir().unwrap();
        let (precious, lock) = (place.path().join("precious"), place.path().join(LOCK_FILE));
        fs::write(&precious, "precious").unwrap();
        for make in [
            |to: &Path, at: &Path| symlink(to, at).unwrap(),
            |to: &Path, at: &Path| fs::hard_link(to, at).unwrap(),
            |_: &Path, at: &Path| symlink("nowhere", at).unwrap(),
            |_: &Path, at: &Path| drop(UnixListener::bind(at).unwrap()),
        ] {
            make(&precious, &lock);
            let Err(error) = SocketDirectory::lock(place.path()) else { panic!("accepted") };
            let error = error.to_string();
            assert!(error.contains(&format!("rm -r {}", lock.display())), "{error}");
            fs::remove_file(&lock).unwrap();
        }
        fs::create_dir(&lock).unwrap();
        assert!(matches!(
            SocketDirectory::lock(place.path()),
            Err(DirectoryError::NotALock { .. })
        ));
        fs::remove_dir(&lock).unwrap();
        assert_eq!(fs::read_to_string(&precious).unwrap(), "precious");
        assert!(!place.path().join("nowhere").exists());
        SocketDirectory::lock(place.path()).unwrap();
        assert_eq!(fs::metadata(&lock).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn what_was_removed_is_taken_again() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("ipc");
        let mut directory = SocketDirectory::lock(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, MODE);
        fs::remove_file(path.join(LOCK_FILE)).unwrap();
        directory.reacquire().unwrap();
        assert!(matches!(SocketDirectory::lock(&path), Err(DirectoryError::InUse { .. })));
        fs::remove_dir_all(&path).unwrap();
        directory.reacquire().unwrap();
        assert!(matches!(SocketDirectory::lock(&path), Err(DirectoryError::InUse { .. })));
        // Another sidecar took the lock first.
        fs::remove_file(path.join(LOCK_FILE)).unwrap();
        let other = SocketDirectory::lock(&path).unwrap();
        assert!(matches!(directory.reacquire(), Err(DirectoryError::InUse { .. })));
        drop(other);
        directory.reacquire().unwrap();
    }

    #[test]
    fn a_sidecar_whose_lock_was_removed_is_alive() {
        let place = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(place.path().join(UNIX_SOCKET_NAME)).unwrap();
        assert!(matches!(
            SocketDirectory::lock(place.path()),
            Err(DirectoryError::InUse { pid: None, .. })
        ));
        drop(listener);
        SocketDirectory::lock(place.path()).unwrap();
    }
}
