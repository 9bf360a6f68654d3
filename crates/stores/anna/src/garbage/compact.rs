//! Deletes collected versions, and removes old buckets of this incarnation's log when few of their entries are live.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::garbage::tombstones::{remains_of, tombstone};
use crate::log::{BUCKETS_AT_ONCE, Log};
use crate::objects::{delete, lww, write_max};
use crate::outcomes::ids::KnownOutcome;
use crate::outcomes::pack::{CompactedOutcome, DecodedOutcome};
use crate::{AnnaStore, latest_versions, names, together};
use aft_core::{AttemptId, Commit, Outcome, Version};
use aft_storage::{Garbage, StorageError, Superseded, remains};
use aft_wire::LogEntry;

/// Maximum number of outcomes that are written concurrently.
const WRITES_AT_ONCE: usize = 64;

/// Number of objects that one deletion removed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Deleted {
    pub(crate) versions: u64,
    pub(crate) records: u64,
}

/// A commit that loses some or all of its versions.
struct Going {
    commit: Arc<Commit>,
    /// What is left of the commit afterwards. `None` if there is nothing to delete.
    left: Option<CompactedOutcome>,
    /// Whether the commit has no versions left, so that its log entry is dead.
    is_over: bool,
}

impl AnnaStore {
    /// Deletes superseded versions.
    ///
    /// The order of the steps allows a repetition after a crash at any point. It also ensures that the stored latest
    /// versions never name a deleted version.
    pub(crate) async fn delete(&self, garbage: &Garbage) -> Result<Deleted, StorageError> {
        latest_versions::set(&*self.kv, &garbage.newest).await?;
        for gone in &garbage.superseded {
            self.recent_outcomes.lock().forget(&gone.commit.version);
        }
        let (held, in_own_log) = self.delete_held(&garbage.superseded).await?;
        let mut apart = Vec::new();
        for gone in
            garbage.superseded.iter().filter(|gone| !in_own_log.contains(&gone.commit.version))
        {
            if self.may_have_own_object(&gone.commit.version.writer) {
                apart.push(self.look_at(gone));
            }
        }
        let going = together(apart).await?;
        let left = || going.iter().filter_map(|one| Some((one, one.left.as_ref()?)));
        let buried = left().filter(|(_, left)| left.is_remains);
        self.tombstones().note(buried.map(|(one, _)| {
            let version = &one.commit.version;
            tombstone(&version.writer.transaction_id(), version.timestamp)
        }));
        self.tombstones().flush(&*self.kv).await?;
        delete(&*self.kv, left().flat_map(|(_, left)| left.apart.iter().cloned())).await?;
        let writes = left().map(|(one, left)| self.write_compacted(&one.commit, left));
        aft_storage::together(WRITES_AT_ONCE, writes).await?;
        for one in going.iter().filter(|one| one.is_over) {
            let writer = &one.commit.version.writer;
            self.log().mark_dead(writer);
            self.ids
                .note(&writer.transaction_id(), KnownOutcome::Decided(remains::of(&one.commit)));
        }
        Ok(Deleted {
            versions: held.versions + left().map(|(_, left)| left.versions as u64).sum::<u64>(),
            records: held.records + left().filter(|(_, left)| left.is_remains).count() as u64,
        })
    }

    /// Whether to look for the outcome of a commit under its own name. The look would leave that name in Anna. If the log
    /// of another node has the commit, the sweep of that node finds it.
    fn may_have_own_object(&self, writer: &AttemptId) -> bool {
        !self.may_be_held(writer)
            || self.log().has(writer)
            || self.proposer.catalog.has_seen(&writer.transaction_id(), false)
    }

    /// Deletes the superseded versions that this incarnation's log holds. Also returns the commits that it holds.
    async fn delete_held(
        &self,
        superseded: &[Superseded],
    ) -> Result<(Deleted, BTreeSet<Version>), StorageError> {
        let log = &self.log();
        let mut deleted = Deleted::default();
        let is_held = |gone: &Superseded| log.holder(&gone.commit.version.writer).is_some();
        if !superseded.iter().any(is_held) {
            return Ok((deleted, BTreeSet::new()));
        }
        // No entry moves meanwhile.
        let _turn = self.compacting.lock().await;
        let mut buckets: BTreeMap<u64, Vec<&Superseded>> = BTreeMap::new();
        for gone in superseded {
            if let Some(number) = log.holder(&gone.commit.version.writer) {
                buckets.entry(number).or_default().push(gone);
            }
        }
        let mut reductions = Vec::new();
        for (number, going) in &buckets {
            reductions.push(self.reduce_bucket(log, *number, going));
        }
        for one in aft_storage::together(WRITES_AT_ONCE, reductions).await? {
            deleted.versions += one.versions;
            deleted.records += one.records;
        }
        Ok((deleted, buckets.values().flatten().map(|gone| gone.commit.version.clone()).collect()))
    }

    async fn reduce_bucket(
        &self,
        log: &Log,
        number: u64,
        going: &[&Superseded],
    ) -> Result<Deleted, StorageError> {
        let mut deleted = Deleted::default();
        loop {
            let reduced = log.reduce(number, |entry| self.reduced(entry, going, &mut deleted));
            if let Some(flush_point) = reduced {
                log.flush(&*self.kv, flush_point).await?;
                return Ok(deleted);
            }
            if let Some((generation, entries)) = log.take_recent(number) {
                log.restore(number, generation, entries);
                continue;
            }
            let Some(read) = self.own_bucket(log, number).await? else {
                going.iter().for_each(|gone| log.forget(&gone.commit.version.writer, number));
                return Ok(deleted);
            };
            log.restore(number, read.generation, read.bucket.entries);
        }
    }

    /// What is left of the outcome in an entry, and whether that is only its remains. `None` if nothing changes.
    fn reduced(
        &self,
        entry: &LogEntry,
        going: &[&Superseded],
        deleted: &mut Deleted,
    ) -> Option<(Bytes, bool)> {
        let gone = going.iter().find(|gone| gone.commit.version.writer.as_str() == entry.id)?;
        let id = gone.commit.version.writer.transaction_id();
        // Log scans and reads report a damaged entry.
        let found = DecodedOutcome::decode(&id, entry.outcome.clone()).ok()?;
        let left = found.without(&gone.keys, gone.deletes_record)?;
        deleted.versions += left.versions as u64;
        deleted.records += u64::from(left.is_remains);
        if left.is_remains {
            self.ids.note(&id, KnownOutcome::Decided(remains::of(&gone.commit)));
        }
        Some((left.outcome, left.is_remains))
    }

    async fn look_at(&self, gone: &Superseded) -> Result<Going, StorageError> {
        let commit = gone.commit.clone();
        let id = commit.version.writer.transaction_id();
        let stored = lww(self.kv.get_newest(&names::outcome(&id)).await?)?;
        let Some((_, stored)) = stored else {
            // The store has already forgotten the outcome.
            self.log().mark_dead(&commit.version.writer);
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
    pub(crate) async fn compact(&self) -> Result<(), StorageError> {
        // Another task compacts the log already.
        let Ok(_turn) = self.compacting.try_lock() else { return Ok(()) };
        let log = &self.log();
        loop {
            let numbers = log.buckets_to_compact();
            let Some(last) = numbers.last() else { return Ok(()) };
            let first = last + 1;
            together(numbers.iter().map(|number| log.flush_closed(&*self.kv, *number))).await?;
            let chain = log.chain.view();
            let stored = numbers.iter().map(async |number| {
                if log.in_memory(*number).is_some() {
                    return Ok(None);
                }
                let bucket = self.own_bucket(log, *number).await?;
                Ok(Some(bucket.map(|read| read.bucket.entries).unwrap_or_default()))
            });
            let stored = together(stored).await?;
            let mut void = Vec::new();
            let mut collected = Vec::new();
            for (number, stored) in numbers.iter().zip(stored) {
                // The bucket has been evicted from memory in the meantime. A later compaction retries it.
                let Some(left) = log.copy(*number, stored) else { return Ok(()) };
                void.extend(left.void);
                collected.extend(left.collected);
            }
            // The copies must be durable before their originals are deleted.
            log.flush_all(&*self.kv).await?;
            self.tombstones()
                .note(collected.iter().map(remains_of).collect::<Result<Vec<_>, _>>()?);
            self.tombstones().flush(&*self.kv).await?;
            // Readers may have finished a retired log before the copies arrived. Sweeps empty that log anyway.
            if self.leave_if_retired(log).await? {
                return Ok(());
            }
            for entry in &void {
                delete(&*self.kv, self.orphans(entry).await?).await?;
            }
            // Readers must learn the new start of the log before any bucket is missing.
            write_max(&*self.kv, &log.name.first(), first).await?;
            chain.delete(&*self.kv, numbers.clone()).await?;
            log.truncate_before(first);
        }
    }
}

/// Numbers of the buckets before the start of a log that may still exist, because the process that deleted them may
/// have died.
pub(crate) fn left_before(first: u64) -> std::ops::Range<u64> {
    first.saturating_sub(BUCKETS_AT_ONCE as u64)..first
}
