//! Files that have a password, and files that must survive a power failure.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

const OWNER_ONLY: u32 = 0o600;

/// Writes a file that only this user can read.
pub(super) fn write_private(path: &Path, contents: &[u8]) -> io::Result<()> {
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(OWNER_ONLY).open(path)?;
    // An existing file has kept its mode.
    file.set_permissions(Permissions::from_mode(OWNER_ONLY))?;
    file.write_all(contents)
}

/// Waits until the disk has a directory, and all directories and regular files in it.
pub(super) fn sync_tree(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            sync_tree(&entry.path())?;
        } else if kind.is_file() {
            File::open(entry.path())?.sync_all()?;
        }
    }
    File::open(directory)?.sync_all()
}
