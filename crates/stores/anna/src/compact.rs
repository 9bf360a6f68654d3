//! Deletes collected versions, and removes old buckets of this incarnation's log when few of their entries are live.

use std::sync::Arc;

use super::ids::KnownOutcome;
use super::kv::KeyValue;
use super::log::BUCKETS_AT_ONCE;
use super::objects::{delete, lww, write_max};
use super::pack::{CompactedOutcome, DecodedOutcome};
use super::tombstones::tombstone;
use super::{AnnaStore, latest_versions, names, read, together};
use aft_core::{Commit, Outcome};
use aft_storage::{Garbage, StorageError, Superseded, remains};

/// Maximum number of outcomes that are written concurrently.
const WRITES_AT_ONCE: usize = 64;

/// Number of objects that one deletion removed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Deleted {
    pub(super) versions: u64,
    pub(super) records: u64,
}

/// A commit that loses some or all of its versions.
struct Going {
    commit: Arc<Commit>,
    /// What is left of the commit afterwards. `None` if there is nothing to delete.
    left: Option<CompactedOutcome>,
    /// Whether the commit has no versions left, so that its log entry is dead.
    is_over: bool,
}

impl<K: KeyValue> AnnaStore<K> {
    /// Deletes superseded versions.
    ///
    /// The order of the steps allows a repetition after a crash at any point. It also ensures that the stored latest
    /// versions never name a deleted version.
    pub(super) async fn delete(&self, garbage: &Garbage) -> Result<Deleted, StorageError> {
        latest_versions::set(&*self.kv, &garbage.newest).await?;
        let going = together(garbage.superseded.iter().map(|gone| self.look_at(gone))).await?;
        let left = || going.iter().filter_map(|one| Some((one, one.left.as_ref()?)));
        let buried = left().filter(|(_, left)| left.is_remains);
        self.tombstones.note(buried.map(|(one, _)| {
            let version = &one.commit.version;
            tombstone(&version.writer.transaction_id(), version.timestamp)
        }));
        self.tombstones.flush(&*self.kv).await?;
        delete(&*self.kv, left().flat_map(|(_, left)| left.apart.iter().cloned())).await?;
        let writes = left().map(|(one, left)| self.write_compacted(&one.commit, left));
        aft_storage::together(WRITES_AT_ONCE, writes).await?;
        for one in going.iter().filter(|one| one.is_over) {
            let writer = &one.commit.version.writer;
            self.log.mark_dead(writer);
            self.ids
                .note(&writer.transaction_id(), KnownOutcome::Decided(remains::of(&one.commit)));
        }
        Ok(Deleted {
            versions: left().map(|(_, left)| left.versions as u64).sum(),
            records: left().filter(|(_, left)| left.is_remains).count() as u64,
        })
    }

    async fn look_at(&self, gone: &Superseded) -> Result<Going, StorageError> {
        let commit = gone.commit.clone();
        let id = commit.version.writer.transaction_id();
        let stored = lww(self.kv.get_newest(&names::outcome(&id)).await?)?;
        let Some((_, stored)) = stored else {
            // The store has already forgotten the outcome.
            self.log.mark_dead(&commit.version.writer);
            return Ok(Going { commit, left: None, is_over: false });
        };
        let found = DecodedOutcome::decode(&id, stored)?;
        let of_it =
            |found: &&DecodedOutcome| found.commit().is_some_and(|c| c.version == commit.version);
        let Some(found) = Some(&found).filter(of_it) else {
            return Ok(Going { commit, left: None, is_over: false });
        };
        let left = found.without(&gone.keys, gone.deletes_record);
        let was_over = matches!(&found.outcome, Outcome::Committed(c) if c.keys.is_empty());
        let is_over = was_over || left.as_ref().is_some_and(|left| left.is_remains);
        Ok(Going { commit, left, is_over })
    }

    async fn write_compacted(
        &self,
        commit: &Commit,
        left: &CompactedOutcome,
    ) -> Result<(), StorageError> {
        let id = commit.version.writer.transaction_id();
        self.proposer.overwrite_decided(&id, left.outcome.clone(), left.worth).await
    }

    /// Removes the oldest buckets of the log while less than half of the log's entries are live.
    pub(super) async fn compact(&self) -> Result<(), StorageError> {
        // Another task compacts the log already.
        let Ok(_turn) = self.compacting.try_lock() else { return Ok(()) };
        loop {
            let numbers = self.log.buckets_to_compact();
            let Some(last) = numbers.last() else { return Ok(()) };
            let first = last + 1;
            let log = &self.log.name;
            together(numbers.iter().map(|number| self.log.flush_closed(&*self.kv, *number)))
                .await?;
            let stored = numbers.iter().map(async |number| {
                if self.log.in_memory(*number).is_some() {
                    return Ok(None);
                }
                let bucket = read::bucket(&*self.kv, log, *number).await?;
                Ok(Some(bucket.unwrap_or_default().entries))
            });
            let stored = together(stored).await?;
            let mut void = Vec::new();
            for (number, stored) in numbers.iter().zip(stored) {
                // The bucket has been evicted from memory in the meantime. A later compaction retries it.
                let Some(some) = self.log.copy(*number, stored) else { return Ok(()) };
                void.extend(some);
            }
            // The copies must be durable before their originals are deleted.
            self.log.flush_all(&*self.kv).await?;
            for entry in &void {
                delete(&*self.kv, self.orphans(entry).await?).await?;
            }
            // Readers must learn the new start of the log before any bucket is missing.
            write_max(&*self.kv, &log.first(), first).await?;
            delete(&*self.kv, numbers.iter().map(|number| log.bucket(*number))).await?;
            self.log.truncate_before(first);
        }
    }
}

/// Numbers of the buckets before the start of a log that may still exist, because the process that deleted them may
/// have died.
pub(super) fn left_before(first: u64) -> std::ops::Range<u64> {
    first.saturating_sub(BUCKETS_AT_ONCE as u64)..first
}
