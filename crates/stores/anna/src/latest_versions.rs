//! Stores the latest version of each key in an object of its own. With this object, a node finds the latest version of
//! a key that it has evicted from its version index.
//!
//! Commits do not write these objects. A node writes them in two cases:
//!
//! - Before it evicts a key, it writes the newest version that it knows.
//! - Before it deletes a version, it writes the version that supersedes the deleted one.
//!
//! So a reader never gets an older version than a node has known, and never a deleted version. The object's timestamp
//! is that of the commit, so the newest version stays.
//!
//! If two commits have the same timestamp, the object that is written last stays, and this object may name a deleted
//! version. Therefore an incarnation repeats no timestamp, and those of two incarnations can only be equal if both have the
//! same tag (see `HybridClock`).

use std::sync::Arc;

use prost::Message;

use super::kv::KeyValue;
use super::objects::read_message;
use crate::{AnnaStore, garbage::single_use, names, together};
use aft_core::{AttemptId, Commit, Key, Timestamp, Version};
use aft_storage::{StorageError, codec};
use aft_wire::StoredHead;
use aft_wire::lattice::Lattice;

/// Maximum size of a commit record that is stored in latest-version objects, in bytes. There is one such object for
/// each key of the commit. A larger record is read from the outcome.
const RECORD_BYTES_MAX: usize = 2 * 1024;
/// Maximum number of reads of a latest-version object while it names a commit that was collected in the meantime.
const TRIES: usize = 5;

/// The contents of a key's latest-version object.
pub(super) struct Head {
    pub(super) version: Version,
    /// The commit that wrote the version. `None` if the record is too large: then the caller reads it from the outcome.
    pub(super) commit: Option<Arc<Commit>>,
}

/// Writes latest-version objects to every live replica, because the node forgets these versions afterwards. Newer
/// objects stay.
pub(super) async fn set(
    kv: &dyn KeyValue,
    newest: &[(Key, Arc<Commit>)],
) -> Result<(), StorageError> {
    together(newest.iter().map(|(key, commit)| put(kv, key, commit))).await.map(drop)
}

async fn put(kv: &dyn KeyValue, key: &Key, commit: &Commit) -> Result<(), StorageError> {
    let record = codec::record_of(commit);
    let head = StoredHead {
        key: key.as_str().to_owned(),
        id: record.id.clone(),
        timestamp: record.timestamp,
        record: (record.encoded_len() <= RECORD_BYTES_MAX).then_some(record),
    };
    let timestamp = commit.version.timestamp.0;
    let head = Lattice::Lww { timestamp, value: head.encode_to_vec().into() };
    kv.put_everywhere(&names::head(key), head).await
}

/// Reads the latest-version object of a key, if there is one.
pub(super) async fn get(kv: &dyn KeyValue, key: &Key) -> Result<Option<Head>, StorageError> {
    let damaged = |why: &dyn std::fmt::Display| {
        StorageError::Damaged(format!("the stored latest version of key {:?}: {why}", key.as_str()))
    };
    let found = read_message::<StoredHead>(kv, &names::head(key)).await?;
    let Some((_, head)) = found else { return Ok(None) };
    if head.key != key.as_str() {
        return Err(damaged(&format!("it belongs to key {:?}, which has the same hash", head.key)));
    }
    let timestamp = u64::try_from(head.timestamp).map_err(|error| damaged(&error))?;
    let writer = AttemptId::parse(&head.id).map_err(|error| damaged(&error))?;
    let version = Version { timestamp: Timestamp(timestamp), writer };
    let commit = head.record.as_ref().map(codec::commit_of).transpose()?;
    Ok(Some(Head { version, commit }))
}

impl AnnaStore {
    /// Returns the commit that wrote the latest version of a key, also after a loss of data.
    pub(super) async fn latest_version(
        &self,
        key: &Key,
    ) -> Result<Option<Arc<Commit>>, StorageError> {
        self.latest_beyond(key, self.head(key).await?).await
    }

    /// Returns the commit that wrote the latest version of a key, according to the latest-version object.
    pub(super) async fn head(&self, key: &Key) -> Result<Option<Arc<Commit>>, StorageError> {
        for _ in 0..TRIES {
            let Some(head) = get(&*self.kv, key).await? else { return Ok(None) };
            if head.commit.is_some() {
                return Ok(head.commit);
            }
            let found = self.recall_packs([&head.version].into()).await?.remove(&head.version);
            let commit = found.and_then(|found| found.commit().cloned());
            if let Some(commit) = commit.filter(|commit| commit.written(key).is_some()) {
                return Ok(Some(commit));
            }
            // The commit was superseded and collected after the object was read, so there is a newer object.
        }
        // An expired future leaves the log without a successor.
        if single_use::covers(key) {
            return Ok(None);
        }
        Err(StorageError::Damaged(format!(
            "the stored latest version of key {key} names a commit that does not exist"
        )))
    }
}
