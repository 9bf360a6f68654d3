//! The directory of a store: its lock, its access rights and its format. Only the user of the store may read
//! it.
//!
//! ```text
//! lock          held by the process that has the store open
//! format        the title, the format and the id of the store
//! acknowledged  see `ack_watermark`
//! unsynced      present after the engine has failed; see `resync`
//! db/           the engine's files
//! creating      present while a new store is being created
//! unfinished    present while a backup or an import fills the store
//! ```

use std::fs::{self, DirBuilder, File, Metadata, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use uuid::Uuid;

use super::OpenError;
use super::ack_watermark::ACKNOWLEDGED;
use super::owner::{Owner, OwnerKeeper};
use aft_core::refuse_newer;

const TITLE: &str = "aft embedded store";
/// The number of the format that this module writes and reads.
const FORMAT: u64 = 4;
/// Format 3 has no deleted keys and no values that expire. Everything else is the same.
const WITHOUT_LIFETIMES: u64 = 3;

const MODE: u32 = 0o700;
/// Permission bits of the group and of all other users.
const OTHERS: u32 = 0o077;

/// Files that may exist in a directory that becomes a store. An earlier attempt that failed leaves `lock`.
/// The root of a new file system contains `lost+found`.
const HARMLESS: [&str; 3] = ["lock", "lost+found", UNFINISHED];

/// The name of the file that marks a store as an incomplete copy. The program that makes the copy writes and removes the file.
pub const UNFINISHED: &str = "unfinished";

/// The directory of a store, locked by this process.
#[derive(Debug)]
pub(super) struct Directory {
    root: PathBuf,
    /// The identity that the directory had when the store was opened.
    identity: Identity,
    id: Uuid,
    /// The engine's directory. `None` while the store is being created, or if the directory is missing.
    db: Option<HeldFile>,
    /// The file of the ack watermark, if the store had one when it was opened.
    watermark: Option<HeldFile>,
    /// When the file `format` was last changed before the store was opened.
    format_changed: Option<(i64, i64)>,
    lock: Lock,
}

/// The directory of a store that this process only reads. Other readers may have it at the same time, but no writer.
#[derive(Debug)]
pub(super) struct ReadLock {
    root: PathBuf,
    id: Uuid,
    _locked: Vec<File>,
}

/// The identity of a file or directory: its device and its inode.
type Identity = (u64, u64);

/// An open file with its identity. The handle keeps its inode from being reused.
#[derive(Debug)]
struct HeldFile {
    file: File,
    identity: Identity,
}

impl HeldFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        Ok(Self { identity: identity(&file.metadata()?), file })
    }
}

fn last_change(path: &Path) -> Option<(i64, i64)> {
    fs::metadata(path).ok().map(|found| (found.ctime(), found.ctime_nsec()))
}

fn identity(found: &Metadata) -> Identity {
    (found.dev(), found.ino())
}

/// The lock of a store. It ends when this value is dropped, or with the process.
#[derive(Debug)]
struct Lock {
    file: File,
    /// The directory, which is locked as well, because somebody may delete the lock file.
    root: File,
    /// `None` unless root uses the store of another user.
    keeper: Option<OwnerKeeper>,
}

/// Checks that a directory holds a store that this version reads, or that the directory could hold a new store. Changes
/// and locks nothing. The directory need not exist.
pub fn check(root: &Path) -> Result<(), OpenError> {
    if !root.try_exists().map_err(at(root))? {
        return Ok(());
    }
    refuse_foreign(root)?;
    read_format(root).map(drop)
}

impl ReadLock {
    /// Locks an existing store, and changes nothing.
    pub fn take(root: &Path) -> Result<Self, OpenError> {
        let root = root.canonicalize().map_err(at(root))?;
        let mut locked = Vec::new();
        for path in [root.join("lock"), root.clone()] {
            let file = match File::open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened.map_err(at(&path))?,
            };
            // No writer can use a file system that has no locks.
            if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
                return Err(OpenError::InUse(root));
            }
            locked.push(file);
        }
        let missing = || at(&root.join("format"))(io::ErrorKind::NotFound.into());
        let (_, id) = read_format(&root)?.ok_or_else(missing)?;
        Ok(Self { root, id, _locked: locked })
    }

    /// The absolute path of the directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The random id of the store.
    pub fn id(&self) -> Uuid {
        self.id
    }
}

impl Directory {
    /// Locks a directory and opens the store in it. If there is no store, creates one; `make` then creates
    /// the engine's files.
    pub fn open(
        root: &Path,
        make: impl FnOnce(&Self) -> Result<(), OpenError>,
    ) -> Result<Self, OpenError> {
        DirBuilder::new().recursive(true).mode(MODE).create(root).map_err(at(root))?;
        let root = &root.canonicalize().map_err(at(root))?;
        refuse_foreign(root)?;
        // Before the file `lock` is made, which says who the owner is.
        let owner = Owner::other_than_root(root);
        let mut lock = lock(root)?;
        let keeper = owner.map(|owner| OwnerKeeper::start(owner, root));
        lock.keeper = keeper.transpose().map_err(at(root))?;
        keep_private(root);
        let Some((found, id)) = read_format(root)? else { return create(root, lock, make) };
        if found != FORMAT {
            // From now on, an older version would take a deleted key for an empty value. It must not open the store.
            write_format(root, id)?;
            sync(root)?;
        }
        let identity = lock.identity().map_err(at(root))?;
        created(root)?;
        Self::without_files(root, identity, id, lock).hold_files()
    }

    fn without_files(root: &Path, identity: Identity, id: Uuid, lock: Lock) -> Self {
        let (db, watermark, format_changed) = Default::default();
        Self { root: root.to_owned(), identity, id, db, watermark, format_changed, lock }
    }

    /// Opens the files by which a replaced store is recognized.
    fn hold_files(self) -> Result<Self, OpenError> {
        let open = |path: PathBuf| match HeldFile::open(&path) {
            // The checks of the store's files say what a missing one means.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some).map_err(at(&path)),
        };
        let db = open(self.db())?;
        let watermark = open(self.root.join(ACKNOWLEDGED))?;
        let format_changed = last_change(&self.root.join("format"));
        Ok(Self { db, watermark, format_changed, ..self })
    }

    /// The path of this directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The engine's directory, by its path.
    pub fn db(&self) -> PathBuf {
        self.root.join("db")
    }

    /// A path to the engine's directory that stays valid while the store is open. A backup may be restored in its place,
    /// and must not get the files of this engine.
    pub fn held_db(&self) -> PathBuf {
        self.db
            .as_ref()
            .and_then(|db| held(&db.file))
            .unwrap_or_else(|| self.held_root().join("db"))
    }

    /// A path to this directory that stays valid while the store is open, even if the directory is renamed.
    /// Another store may then use the old path, and must not get the files of this one.
    pub fn held_root(&self) -> PathBuf {
        held(&self.lock.root).unwrap_or_else(|| self.root.clone())
    }

    /// Whether the store is still at the path where it was opened.
    pub fn is_in_place(&self) -> bool {
        let is_same = |found: Metadata| identity(&found) == self.identity;
        let is_own_db = |found: Metadata| !is_other(self.db.as_ref(), &found);
        fs::metadata(&self.root).is_ok_and(is_same)
            && fs::metadata(self.db()).is_ok_and(is_own_db)
            && !self.is_overwritten()
    }

    /// Whether the files of another store have been copied into the folders of this one, as by a restore. Each batch asks.
    fn is_overwritten(&self) -> bool {
        // `rsync` replaces each file.
        let watermark = fs::metadata(self.root.join(ACKNOWLEDGED));
        if watermark.is_ok_and(|found| is_other(self.watermark.as_ref(), &found)) {
            return true;
        }
        // `cp` over the old files keeps their inodes.
        last_change(&self.root.join("format")) != self.format_changed
            && matches!(read_format(&self.root), Ok(Some((_, id))) if id != self.id)
    }

    /// The random id of this store. It marks the batches of this store in the journal.
    pub fn id(&self) -> Uuid {
        self.id
    }
}

impl Lock {
    fn identity(&self) -> io::Result<Identity> {
        self.root.metadata().map(|found| identity(&found))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // The owner's sidecar may start as soon as the lock ends.
        self.keeper.take();
        // Closing is not enough: a child process that another thread starts at this moment has the files open, too.
        // The directory is first, so that who gets the file also gets the directory.
        let _ = self.root.unlock();
        let _ = self.file.unlock();
    }
}

/// Returns a function that adds a path to an I/O error.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> OpenError {
    let path = path.to_owned();
    move |source| OpenError::Io { path: path.clone(), source }
}

/// Removes the permissions of other users from the directory, because it holds values. If the system refuses
/// that (for example on a volume that belongs to root), removes them from the entries of the directory.
fn keep_private(root: &Path) {
    if take_rights_away(root) {
        return;
    }
    let inside: Vec<_> = fs::read_dir(root).into_iter().flatten().flatten().collect();
    if !inside.iter().all(|entry| take_rights_away(&entry.path())) {
        let directory = root.display();
        tracing::warn!(
            event = "embedded.readable_by_others",
            "other users of this machine may be able to read the values in {directory}"
        );
    }
}

/// Removes the permissions of other users from a file or directory. Returns whether they have none now. Does
/// not change symbolic links.
fn take_rights_away(path: &Path) -> bool {
    let Ok(found) = fs::symlink_metadata(path) else { return false };
    let mode = found.mode() & 0o7777;
    if found.is_symlink() || mode & OTHERS == 0 {
        return true;
    }
    tracing::info!(event = "embedded.made_private", path = %path.display(), mode = format!("{mode:o}"), "removing the permissions of other users");
    fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)).is_ok()
}

fn refuse_foreign(root: &Path) -> Result<(), OpenError> {
    let has = |name: &str| root.join(name).try_exists().map_err(at(root));
    if has("format")? || has("creating")? {
        return Ok(());
    }
    for entry in fs::read_dir(root).map_err(at(root))? {
        let name = entry.map_err(at(root))?.file_name();
        let found = name.to_string_lossy();
        if !HARMLESS.contains(&&*found) {
            return Err(OpenError::Foreign { path: root.to_owned(), found: found.into_owned() });
        }
    }
    Ok(())
}

fn lock(root: &Path) -> Result<Lock, OpenError> {
    let path = root.join("lock");
    let file =
        File::options().create(true).truncate(false).write(true).open(&path).map_err(at(&path))?;
    let directory = File::open(root).map_err(at(root))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => return Err(OpenError::InUse(root.to_owned())),
        Err(TryLockError::Error(error)) => return Err(at(&path)(error)),
        Ok(()) => {}
    }
    // If two processes start at once, only the one that has locked the file gets here.
    let lock = Lock { file, root: directory, keeper: None };
    match lock.root.try_lock() {
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse(root.to_owned())),
        // Some file systems cannot lock directories.
        _ => Ok(lock),
    }
}

/// Creates a store. A crash on the way leaves either a complete store, or a store that the next start creates
/// again.
fn create(
    root: &Path,
    lock: Lock,
    make: impl FnOnce(&Directory) -> Result<(), OpenError>,
) -> Result<Directory, OpenError> {
    let creating = root.join("creating");
    write_synced(&creating, b"")?;
    sync(root)?;
    let id = random_id().map_err(at(root))?;
    let identity = lock.identity().map_err(at(root))?;
    let directory = Directory::without_files(root, identity, id, lock);
    let db = directory.db();
    match fs::remove_dir_all(&db) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(&db)(error)),
        _ => make(&directory)?,
    }
    write_format(root, id)?;
    created(root)?;
    directory.hold_files()
}

fn is_other(own: Option<&HeldFile>, found: &Metadata) -> bool {
    own.is_some_and(|own| own.identity != identity(found))
}

/// A path to an open file or directory. `None` without /proc.
fn held(file: &File) -> Option<PathBuf> {
    Some(PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))).filter(|path| path.exists())
}

/// Tells the store in a directory from one that takes its place there, such as a restored backup. `None` if there is no
/// store. The text is only valid while a process has the store open, because the system reuses inodes.
pub fn fingerprint(root: &Path) -> Option<String> {
    let identity_of = |name| fs::metadata(root.join(name)).ok().map(|found| identity(&found));
    let (_, id) = read_format(root).ok()??;
    Some(format!("{id} {:?} {:?}", identity_of("db")?, identity_of(ACKNOWLEDGED)))
}

/// Writes the file `format` in one step.
fn write_format(root: &Path, id: Uuid) -> Result<(), OpenError> {
    let (draft, format) = (root.join("format.new"), root.join("format"));
    let text = format!("{TITLE}\nformat {FORMAT}\nid {id}\n");
    write_synced(&draft, text.as_bytes())?;
    fs::rename(&draft, &format).map_err(at(&format))
}

/// Removes the file `creating`, if it exists. If it stayed and `format` were lost later, the next start would
/// replace the store by an empty one.
fn created(root: &Path) -> Result<(), OpenError> {
    let creating = root.join("creating");
    match fs::remove_file(&creating) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(at(&creating)).and_then(|()| sync(root)),
    }
}

fn random_id() -> io::Result<Uuid> {
    let mut bytes = [0; 16];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(uuid::Builder::from_random_bytes(bytes).into_uuid())
}

fn write_synced(path: &Path, content: &[u8]) -> Result<(), OpenError> {
    let write = || {
        let mut file = File::create(path)?;
        file.write_all(content)?;
        file.sync_all()
    };
    write().map_err(at(path))
}

fn sync(directory: &Path) -> Result<(), OpenError> {
    sync_folder(directory).map_err(at(directory))
}

/// Syncs a directory, so that all created, renamed and deleted entries are durable.
pub(super) fn sync_folder(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Reads the file `format`. `None` if the directory has no such file.
fn read_format(root: &Path) -> Result<Option<(u64, Uuid)>, OpenError> {
    let path = root.join("format");
    match fs::read_to_string(&path) {
        Ok(text) => parse_format(&path, &text).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Err(OpenError::Format { path, found: "bytes that are not text".into() })
        }
        Err(error) => Err(at(&path)(error)),
    }
}

/// The number of the format and the id of the store.
fn parse_format(path: &Path, text: &str) -> Result<(u64, Uuid), OpenError> {
    let lines: Vec<&str> = text.split('\n').collect();
    let number = |line: &str| line.strip_prefix("format ").and_then(|number| number.parse().ok());
    if let [TITLE, format, ..] = lines[..]
        && let Some(found) = number(format)
    {
        let directory = path.parent().unwrap_or(path);
        refuse_newer(found, FORMAT, || directory.display().to_string())?;
    }
    let parts = match lines[..] {
        [TITLE, format, id, ""] => number(format).zip(id.strip_prefix("id ")),
        _ => None,
    };
    let parts = parts.filter(|(format, _)| (WITHOUT_LIFETIMES..=FORMAT).contains(format));
    let known = parts.and_then(|(format, id)| Some((format, Uuid::try_parse(id).ok()?)));
    known.ok_or_else(|| OpenError::Format {
        path: path.to_owned(),
        found: text.chars().take(80).collect(),
    })
}
