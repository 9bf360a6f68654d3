//! Values in a directory, so that a restarted server still has them.
//!
//! One fjall keyspace holds all values. Each entry consists of one byte for the lattice type, followed by the payload.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use super::value::Value;
use aft_core::{NewerFormat, refuse_newer};
use aft_wire::anna::LatticeType;

/// Name of the file that marks a directory as one of this server.
const MARK: &str = "anna-server";
const MARK_TITLE: &str = "values of aft anna-server, format ";
/// Number of the format that this server writes and reads.
const FORMAT: u64 = 1;

/// Why values could not be read from the disk or written to it.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// A newer version of aft wrote the values.
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    /// The directory is not empty and was not made by this server.
    #[error("{path} is not empty and holds no values of an anna-server; choose another --data-dir",
        path = .0.display())]
    Foreign(PathBuf),
    /// Another process uses the directory.
    #[error("{path} is in use by another process; give each server its own --data-dir",
        path = .0.display())]
    InUse(PathBuf),
    /// A stored value cannot be decoded.
    #[error("{path} is damaged: the value of {key:?} cannot be read", path = .path.display())]
    Damaged {
        /// The data directory.
        path: PathBuf,
        /// Key of the damaged value.
        key: String,
    },
    /// The operating system returned an error.
    #[error("{path}: {source}", path = .path.display())]
    Io {
        /// The data directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The storage engine returned an error.
    #[error("{path}: {source}", path = .path.display())]
    Engine {
        /// The data directory.
        path: PathBuf,
        /// The storage engine's error.
        source: fjall::Error,
    },
}

/// An open data directory.
pub(super) struct Disk {
    path: PathBuf,
    db: Database,
    values: Keyspace,
    persist: PersistMode,
}

impl Disk {
    /// Opens or creates the directory, and reads all values. With `sync`, writes are on the disk when
    /// [`write`](Self::write) returns. Without `sync`, only the operating system has them by then.
    pub fn open(path: &Path, sync: bool) -> Result<(Self, HashMap<String, Value>), DiskError> {
        claim(path)?;
        let failed = |source| match source {
            fjall::Error::Locked => DiskError::InUse(path.to_owned()),
            source => DiskError::Engine { path: path.to_owned(), source },
        };
        let db = Database::builder(path.join("db")).open().map_err(failed)?;
        let keyspace = db.keyspace("values", KeyspaceCreateOptions::default).map_err(failed)?;
        let persist = if sync { PersistMode::SyncData } else { PersistMode::Buffer };
        let mut values = HashMap::new();
        for entry in keyspace.iter() {
            let (key, stored) = entry.into_inner().map_err(failed)?;
            let (key, value) = decode(&key, &stored).ok_or_else(|| DiskError::Damaged {
                path: path.to_owned(),
                key: String::from_utf8_lossy(&key).into_owned(),
            })?;
            values.insert(key, value);
        }
        Ok((Self { path: path.to_owned(), db, values: keyspace, persist }, values))
    }

    /// Writes all given values or none of them. Removes each key without a value.
    pub fn write<'a>(
        &self,
        values: impl Iterator<Item = (String, Option<&'a Value>)>,
    ) -> Result<(), DiskError> {
        let mut values = values.peekable();
        if values.peek().is_none() {
            return Ok(());
        }
        let mut batch = self.db.batch().durability(Some(self.persist));
        for (key, value) in values {
            match value {
                Some(value) => batch.insert(&self.values, key.as_str(), encode(value)),
                None => batch.remove(&self.values, key.as_str()),
            }
        }
        let failed = |source| DiskError::Engine { path: self.path.clone(), source };
        batch.commit().map_err(failed)
    }
}

/// Marks a new or empty directory as one of this server. Refuses a directory with other contents or a newer format.
fn claim(path: &Path) -> Result<(), DiskError> {
    let failed = |source| DiskError::Io { path: path.to_owned(), source };
    fs::create_dir_all(path).map_err(failed)?;
    let mark = path.join(MARK);
    let text =
        if mark.exists() { fs::read_to_string(&mark).map_err(failed)? } else { String::new() };
    if !text.is_empty() {
        let number = text.strip_prefix(MARK_TITLE).and_then(|number| number.trim().parse().ok());
        let found = number.ok_or_else(|| DiskError::Foreign(path.to_owned()))?;
        return Ok(refuse_newer(found, FORMAT, || path.display().to_string())?);
    }
    // A crash during the creation leaves an empty mark.
    if !mark.exists() && fs::read_dir(path).map_err(failed)?.next().is_some() {
        return Err(DiskError::Foreign(path.to_owned()));
    }
    let write = || {
        let mut file = File::create(&mark)?;
        // In one write, so that a crash leaves either an empty mark or a whole one.
        file.write_all(format!("{MARK_TITLE}{FORMAT}\n").as_bytes())?;
        file.sync_all()?;
        File::open(path)?.sync_all()
    };
    write().map_err(failed)
}

fn encode(value: &Value) -> Vec<u8> {
    // The lattice type fits into a byte, because there are only seven types.
    [&[value.kind() as u8][..], &value.encode()].concat()
}

fn decode(key: &[u8], stored: &[u8]) -> Option<(String, Value)> {
    let (kind, payload) = stored.split_first()?;
    let kind = LatticeType::try_from(i32::from(*kind)).ok()?;
    let value = Value::decode(kind, Bytes::copy_from_slice(payload)).ok()??;
    Some((String::from_utf8(key.to_vec()).ok()?, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(element: &'static str) -> Value {
        Value::Set([Bytes::from(element)].into())
    }

    #[test]
    fn values_are_there_when_it_is_opened_again() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("new/values");
        let (disk, empty) = Disk::open(&path, true).unwrap();
        assert!(empty.is_empty());
        let (a, b) = (set("a"), set("b"));
        let write = |a, b| disk.write([("a".to_owned(), a), ("b".to_owned(), b)].into_iter());
        write(Some(&a), Some(&a)).unwrap();
        write(None, Some(&b)).unwrap();
        assert!(matches!(Disk::open(&path, true), Err(DiskError::InUse(_))));
        drop(disk);
        let (_, values) = Disk::open(&path, true).unwrap();
        assert_eq!(values, HashMap::from([("b".to_owned(), b)]));
    }

    #[test]
    fn values_of_a_newer_format_are_refused() {
        let place = tempfile::tempdir().unwrap();
        drop(Disk::open(place.path(), true).unwrap());
        let mark = place.path().join(MARK);
        fs::write(&mark, format!("{MARK_TITLE}{}\n", FORMAT + 1)).unwrap();
        let refused = Disk::open(place.path(), true).err().unwrap();
        assert!(refused.to_string().ends_with("upgrade this aft"), "{refused}");
        fs::write(&mark, "").unwrap();
        drop(Disk::open(place.path(), true).unwrap());
        assert_eq!(fs::read_to_string(&mark).unwrap(), format!("{MARK_TITLE}{FORMAT}\n"));
    }

    #[test]
    fn a_directory_of_something_else_is_left_alone() {
        let place = tempfile::tempdir().unwrap();
        fs::write(place.path().join("letter"), "Dear").unwrap();
        assert!(matches!(Disk::open(place.path(), true), Err(DiskError::Foreign(_))));
        assert_eq!(fs::read_dir(place.path()).unwrap().count(), 1);
    }
}
