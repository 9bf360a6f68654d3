//! Chooses the socket directory of a child, and removes the directories that no child uses any more.
//!
//! They are below one private directory of the user, which stays. So no other user can take a name between two sidecars.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use crate::sidecar::SidecarError;
use aft_ops::clock::random_seed;
use aft_ops::startup::system;
use aft_store_open::{StorageKind, Store, StoreError};
use aft_unix_zeromq::{DirectoryError, SocketDirectory};

/// Most directories of killed children that one child examines at its end.
const EXAMINED_MAX: usize = 16;

/// A new directory, or the one that belongs to an embedded store.
pub(super) fn choose(store: &Store) -> Result<PathBuf, SidecarError> {
    let number = if store.kind == StorageKind::Embedded {
        let path = store.data_dir.display();
        let failed = |why| StoreError::Unusable(format!("cannot use {path} for the store: {why}"));
        identity(&store.data_dir).map_err(failed)?
    } else {
        random_seed().map_err(system("random bytes"))?
    };
    Ok(private_directory()?.join(format!("{number:016x}")))
}

/// Whether a child has chosen this directory, and not the user.
pub(super) fn is_chosen(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_private = path.parent().is_some_and(|parent| parent.ends_with(private_name()));
    is_private && name.len() == 16 && u64::from_str_radix(name, 16).is_ok()
}

/// Creates the directory of a store if necessary. Returns a number that is the same for all paths of that directory.
fn identity(data_dir: &Path) -> io::Result<u64> {
    let data_dir = std::path::absolute(data_dir)?;
    let missing = data_dir.ancestors().take_while(|path| !path.exists()).count();
    fs::create_dir_all(&data_dir)?;
    // A crash of the machine must not take the new names away.
    for parent in data_dir.ancestors().skip(1).take(missing) {
        File::open(parent)?.sync_all()?;
    }
    let found = fs::metadata(&data_dir)?;
    Ok(xxh3_64(&[found.dev().to_le_bytes(), found.ino().to_le_bytes()].concat()))
}

fn private_name() -> String {
    format!("aft-{}", rustix::process::geteuid().as_raw())
}

/// Prefers /tmp, because two processes with the same store may have different values of `TMPDIR`.
fn private_directory() -> Result<PathBuf, DirectoryError> {
    let make_in = |parent: PathBuf| {
        let path = parent.join(private_name());
        match make_private(&path) {
            Ok(()) => Ok(path),
            Err(source) => Err(DirectoryError::Io { path, source }),
        }
    };
    make_in("/tmp".into()).or_else(|_| make_in(std::env::temp_dir()))
}

fn make_private(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => return created,
    }
    let found = fs::symlink_metadata(path)?;
    if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::Error::other("it is no directory of this user"));
    }
    Ok(rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?)
}

/// Removes the directory of a child that has ended, and some directories of killed children. Leaves a directory alone that the
/// user has named.
pub(super) fn tidy_up(own: &Path) {
    let Some(private) = own.parent().filter(|parent| parent.ends_with(private_name())) else {
        return;
    };
    remove_if_unused(own);
    let others = fs::read_dir(private).into_iter().flatten().flatten();
    others.take(EXAMINED_MAX).for_each(|other| remove_if_unused(&other.path()));
}

/// A client whose directory is gone starts a child, which creates the directory again. So a failure does no harm.
fn remove_if_unused(path: &Path) {
    // The lock would create a directory again that its own child has just removed.
    if is_chosen(path)
        && path.exists()
        && let Ok(locked) = SocketDirectory::lock(path)
    {
        // One step, so that a child that starts now keeps the files that it makes.
        let removed = path.with_extension("removed");
        let _ = fs::rename(path, &removed).and_then(|()| fs::remove_dir_all(&removed));
        drop(locked);
    }
}
