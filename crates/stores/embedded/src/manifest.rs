//! Checks fjall's manifests. fjall writes them with a checksum, but does not verify it.
//!
//! fjall would delete a keyspace without a file `current`. `fjall_format.rs` describes the files.

use std::io;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_128;

use super::OpenError;
use super::directory::at;
use super::fjall_format::{self, CURRENT, DATABASE_VERSION, KEYSPACES};
use super::fjall_tables::is_environment;
use super::machine::Files;

/// Refuses a store with a changed or missing manifest.
pub(super) fn check(files: &dyn Files, db: &Path) -> Result<(), OpenError> {
    let version = db.join(DATABASE_VERSION);
    if !files.exists(&version).map_err(at(&version))? {
        return damaged(&version, "it is missing".into());
    }
    let keyspaces = db.join(KEYSPACES);
    let found = files.list(&keyspaces).map_err(at(&keyspaces))?;
    let mut folders = found.iter().filter(|found| found.is_folder);
    folders.try_for_each(|folder| check_keyspace(files, &folder.path))
}

fn check_keyspace(files: &dyn Files, folder: &Path) -> Result<(), OpenError> {
    let path = folder.join(CURRENT);
    let current = match files.read(&path) {
        Ok(current) => current,
        Err(error) => return unreadable(&path, error),
    };
    let Some((name, checksum)) = fjall_format::manifest(&current) else {
        return damaged(&path, "it does not name a manifest".into());
    };
    let path = folder.join(name);
    match files.read(&path) {
        Ok(manifest) if xxh3_128(&manifest) == checksum => Ok(()),
        Ok(_) => damaged(&path, "its checksum is wrong".into()),
        Err(error) => unreadable(&path, error),
    }
}

fn unreadable(path: &Path, error: io::Error) -> Result<(), OpenError> {
    if is_environment(&error) { Err(at(path)(error)) } else { damaged(path, error.to_string()) }
}

fn damaged<T>(path: &Path, what: String) -> Result<T, OpenError> {
    Err(OpenError::Damaged { path: path.to_owned(), what })
}
