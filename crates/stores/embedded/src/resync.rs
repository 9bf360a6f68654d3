//! Writes files again that may exist only in the kernel's memory.
//!
//! After a failed sync, the kernel marks the data that it could not write as written. Programs can still read
//! this data, and another sync succeeds without writing anything. But the data is lost in the next power
//! failure. So the store does not rely on data whose sync may have failed until it has written each byte
//! again, in its place, and synced the file. The store writes the bytes that it has read. So a crash on the
//! way leaves each part of the file either as it was or as it should be.
//!
//! Two signs show that data may not be synced:
//!
//! - A journal holds a batch after the last acknowledged one (see `ack_watermark`). This also covers a
//!   process that was killed before its sync ended.
//! - The file `unsynced` exists. It covers all other files. The store creates it when the engine fails or cannot
//!   be opened, and deletes it when all files are written again. It need not survive a power failure, because the unsynced
//!   data does not survive one either.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::OpenError;
use super::directory::at;
use super::machine::{Access, FileInfo, Files};

/// Number of bytes that one read returns at most.
const BYTES_AT_ONCE: usize = 1 << 20;
/// Size in bytes of the pieces that are written. A piece that holds only zeros is skipped.
const PIECE_BYTES: usize = 64 << 10;

/// Files that are safely on the disk, with their length and the time of their last change.
pub(super) type Synced = HashMap<PathBuf, (u64, Option<SystemTime>)>;

/// Lists the files of a store. All of these files are known to be on the disk.
pub(super) fn synced(files: &dyn Files, db: &Path) -> Result<Synced, OpenError> {
    let mut synced = Synced::new();
    visit(files, db, &mut |found| {
        synced.insert(found.path.clone(), shape(found));
        Ok(())
    })?;
    Ok(synced)
}

/// Writes all files below a directory again, except those that have not changed since they were `synced`.
pub(super) fn all(files: &dyn Files, db: &Path, synced: &Synced) -> Result<(), OpenError> {
    visit(files, db, &mut |found| match synced.get(&found.path) {
        Some(before) if *before == shape(found) => Ok(()),
        _ => file(files, &found.path),
    })
}

/// Syncs a folder and all folders below it. The engine does not sync each folder in which it creates files, and POSIX does not
/// promise that a file that was synced keeps its name.
pub(super) fn sync_folders(files: &dyn Files, folder: &Path) -> Result<(), OpenError> {
    let found = files.list(folder).map_err(at(folder))?;
    let mut folders = found.iter().filter(|found| found.is_folder);
    folders.try_for_each(|found| sync_folders(files, &found.path))?;
    files.sync_folder(folder).map_err(at(folder))
}

/// Writes a file again, except pieces that hold only zeros. Such pieces were never written, because the files
/// of the store only grow. Writing them could take more space than the disk has; the test
/// `writing_a_file_again_takes_no_more_room` checks that.
pub(super) fn file(files: &dyn Files, path: &Path) -> Result<(), OpenError> {
    tracing::warn!(event = "embedded.file_rewritten", path = %path.display(), "writing a file again, as the disk may lack some of it");
    let write = || {
        let file = files.open(path, Access::Write)?;
        let (mut offset, mut bytes) = (0, vec![0; BYTES_AT_ONCE]);
        loop {
            let count = match file.read_at(&mut bytes, offset) {
                Ok(0) => return file.sync(),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            for piece in bytes[..count].chunks(PIECE_BYTES) {
                if piece.iter().any(|byte| *byte != 0) {
                    file.write_all_at(piece, offset)?;
                }
                offset += piece.len() as u64;
            }
        }
    };
    write().map_err(at(path))
}

fn shape(found: &FileInfo) -> (u64, Option<SystemTime>) {
    (found.len, found.changed)
}

fn visit(
    files: &dyn Files,
    folder: &Path,
    what: &mut dyn FnMut(&FileInfo) -> Result<(), OpenError>,
) -> Result<(), OpenError> {
    for found in files.list(folder).map_err(at(folder))? {
        if found.is_folder { visit(files, &found.path, what)? } else { what(&found)? }
    }
    Ok(())
}
