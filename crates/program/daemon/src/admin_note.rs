//! A file in the socket directory that names the sidecar's admin endpoint. With the file, the commands of operators reach
//! the same sidecar as the clients of that directory.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

const NOTE_FILE: &str = ".aft.admin";
/// Each sidecar writes this file at its start, also a sidecar of a release that writes no note.
const LOCK_FILE: &str = ".aft.lock";
const NONE: &str = "none";

/// What a socket directory says of the admin endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdminNote {
    /// The sidecar's endpoint has this address.
    At(SocketAddr),
    /// The sidecar has no endpoint.
    Missing,
    /// No sidecar serves the directory, or its sidecar has left no note that this user can read.
    Unknown,
}

/// Reads the note of the sidecar that serves a directory now.
pub fn read(directory: &Path) -> AdminNote {
    let is_current =
        is_as_new_as_lock(directory) && UnixStream::connect(directory.join("call")).is_ok();
    match fs::read_to_string(directory.join(NOTE_FILE)).ok().filter(|_| is_current) {
        Some(text) if text.trim() == NONE => AdminNote::Missing,
        Some(text) => text.trim().parse().map_or(AdminNote::Unknown, AdminNote::At),
        None => AdminNote::Unknown,
    }
}

fn is_as_new_as_lock(directory: &Path) -> bool {
    let changed = |name| fs::metadata(directory.join(name)).and_then(|found| found.modified()).ok();
    changed(NOTE_FILE) >= changed(LOCK_FILE)
}

fn text_of(admin: Option<SocketAddr>) -> String {
    admin.map_or(NONE.to_owned(), |address| address.to_string())
}

/// Writes the note again if it was removed, or if a restored lock makes it look outdated. Returns whether it did.
pub(super) fn restore(directory: &Path, admin: Option<SocketAddr>) -> io::Result<bool> {
    if is_as_new_as_lock(directory) {
        return Ok(false);
    }
    replace(&directory.join(NOTE_FILE), &text_of(admin)).map(|()| true)
}

/// Writes the note into a directory that this process has locked. The sidecar also works without a note.
pub(super) fn write(directory: &Path, admin: Option<SocketAddr>) {
    if let Err(why) = replace(&directory.join(NOTE_FILE), &text_of(admin)) {
        tracing::warn!(
            event = "admin.not_noted",
            "commands cannot find the admin endpoint by --ipc-dir: {why}"
        );
    }
}

/// Creates the file anew, because a client may have put a link in its place.
pub(super) fn replace(path: &Path, text: &str) -> io::Result<()> {
    let _ = fs::remove_file(path);
    let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.set_permissions(Permissions::from_mode(0o640))?;
    writeln!(file, "{text}")
}
