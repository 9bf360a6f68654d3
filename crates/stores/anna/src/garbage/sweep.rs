//! Finds the garbage that no node collected.
//!
//! Every live version is in the log of a live incarnation, and each incarnation sweeps its own log. So the nodes share
//! the work. The sweep compares each log entry with the latest-version object of its keys:
//!
//! - If the latest version is newer than the entry, the entry's version is garbage.
//! - If the entry is newer, the sweep writes the entry's version as the latest version, for later sweeps of any node.
//!
//! A latest version may still be too young to count as superseding. It then hides older versions that do supersede
//! others. So for keys with such a latest version, the sweep remembers from one pass to the next which other versions
//! it has seen.
//!
//! Most passes leave this comparison out, and only delete what has expired (`garbage/sweep_plan.rs`).

use std::collections::HashMap;
use std::sync::Arc;

use crate::garbage::sweep_plan::Filling;
use crate::log::read::{self, Resolved};
use crate::objects::delete;
use crate::outcomes::pack::DecodedOutcome;
use crate::{AnnaStore, garbage::single_use, garbage::tombstones, latest_versions, together};
use aft_core::{Commit, Key, Timestamp, TransactionId, Version, WrittenKey};
use aft_storage::outcome_object::ValueLocation;
use aft_storage::{Garbage, StorageError, Superseded, Sweep, Swept, remains};
use aft_wire::{Grave, LogEntry, LogState};

/// Maximum number of keys whose versions are remembered. The sweep handles other keys in a later pass.
const KEYS_MAX: usize = 100_000;
/// Maximum length of these keys together, in bytes.
const KEYS_BYTES_MAX: usize = 8 << 20;

/// The progress of the current pass.
#[derive(Debug, Default)]
pub(crate) struct SweepCursor {
    /// Number of the next log bucket to examine.
    next: u64,
    /// Versions seen in the current pass, for each key with a superseded version.
    seen: HashMap<Key, Seen>,
    /// Length of the keys in `seen` together, in bytes.
    seen_bytes: usize,
    /// Versions seen in the previous pass, for each key with a superseded version.
    before: HashMap<Key, Seen>,
}

/// The versions that the sweep has seen of one key.
#[derive(Debug, Clone, Default)]
struct Seen {
    /// The newest version that is old enough to supersede others.
    old: Option<Version>,
    /// A version that is still too young to supersede others.
    young: Option<Version>,
}

impl SweepCursor {
    /// Prepares the next pass. Only a pass that has compared has seen versions.
    fn rewind(&mut self, has_compared: bool) {
        let before = std::mem::take(if has_compared { &mut self.seen } else { &mut self.before });
        *self = Self { before, ..Self::default() };
    }

    /// Remembers a version and the latest version `head` that supersedes it. Returns whether the version is garbage.
    /// Versions with a timestamp before `old` are old enough to supersede others.
    fn is_garbage(&mut self, key: &Key, version: &Version, head: Version, old: Timestamp) -> bool {
        if !self.seen.contains_key(key) {
            if self.seen.len() >= KEYS_MAX || self.seen_bytes >= KEYS_BYTES_MAX {
                return head.timestamp < old;
            }
            self.seen_bytes += key.as_str().len();
        }
        let seen = self.seen.entry(key.clone());
        let seen = seen.or_insert_with(|| self.before.get(key).cloned().unwrap_or_default());
        let mut known = vec![version.clone(), head];
        known.extend(seen.young.take());
        for one in known {
            if one.timestamp < old {
                seen.old = seen.old.take().max(Some(one));
            } else {
                seen.young = Some(one);
            }
        }
        seen.old.as_ref() > Some(version)
    }
}

/// Logs damaged data and skips it, so that the sweep continues with the rest.
pub(crate) fn pass_over_damage(done: Result<(), StorageError>) -> Result<(), StorageError> {
    if let Err(StorageError::Damaged(why)) = &done {
        tracing::error!(event = "store.object_damaged", "the sweep skips damaged data: {why}");
        return Ok(());
    }
    done
}

impl AnnaStore {
    /// Examines the next part of this incarnation's log. At the end of the log, the sweep also compacts the log, takes
    /// over logs of dead nodes, and forgets old outcomes.
    pub(crate) async fn sweep_own(&self, sweep: &Sweep) -> Result<Swept, StorageError> {
        let mut swept = Swept::default();
        let entries_max = u64::try_from(sweep.entries_max).unwrap_or(u64::MAX);
        let log = self.log();
        let compares = self.sweep_plan.lock().pass(&log.name, log.first(), sweep.superseded_before);
        loop {
            let next = self.sweep_cursor.lock().next.max(self.log().first());
            if next > self.log().current() {
                break;
            }
            if swept.looked_at >= entries_max {
                return Ok(swept);
            }
            pass_over_damage(self.sweep_bucket(next, compares, sweep, &mut swept).await)?;
            self.sweep_cursor.lock().next = next + 1;
        }
        self.sweep_cursor.lock().rewind(compares);
        self.sweep_plan.lock().end_pass();
        // If the write of a reduced bucket has failed, its entries are dead in memory, and no deletion comes back to them.
        self.log().flush_all(&*self.kv).await?;
        pass_over_damage(self.compact().await)?;
        pass_over_damage(self.adopt(sweep).await)?;
        swept.outcomes = self.forget_old(sweep.outcomes_before).await?;
        let inherited = self.forget_inherited(sweep.outcomes_before).await;
        pass_over_damage(inherited.map(|count| swept.outcomes += count))?;
        swept.end = true;
        Ok(swept)
    }

    async fn sweep_bucket(
        &self,
        number: u64,
        compares: bool,
        sweep: &Sweep,
        swept: &mut Swept,
    ) -> Result<(), StorageError> {
        let log = self.log();
        let before = sweep.superseded_before;
        let filling = match number < log.current() {
            true => Filling::Closed,
            false => Filling::Open(log.in_memory(number).map_or(0, |entries| entries.len())),
        };
        if !self.sweep_plan.lock().is_due(number, filling, before) {
            return Ok(());
        }
        let entries = match log.in_memory(number) {
            Some(entries) => entries,
            None => {
                let bucket = read::bucket(&*self.kv, &log.chain.view(), number).await?;
                bucket.map(|read| read.bucket.entries).unwrap_or_default()
            }
        };
        swept.looked_at += entries.len() as u64;
        let entries = log.alive(number, entries);
        let commits = together(entries.iter().map(|entry| self.committed(entry))).await?;
        let old = commits.iter().flatten().filter(|commit| commit.version.timestamp < before);
        let old: Vec<_> = old.cloned().collect();
        self.sweep_commits(&old, compares, before, swept).await?;
        self.sweep_plan.lock().note_swept((number, filling), &commits, before);
        Ok(())
    }

    /// Deletes the garbage among commits from before the time `before`.
    async fn sweep_commits(
        &self,
        old: &[Arc<Commit>],
        compares: bool,
        before: Timestamp,
        swept: &mut Swept,
    ) -> Result<(), StorageError> {
        let superseded =
            together(old.iter().map(|commit| self.superseded(commit, compares, before))).await?;
        let mut garbage = Garbage::default();
        for (commit, (keys, newest)) in old.iter().zip(superseded) {
            garbage.newest.extend(newest.into_iter().map(|key| (key, commit.clone())));
            if !keys.is_empty() || commit.keys.is_empty() {
                let deletes_record = keys.len() == commit.keys.len();
                garbage.superseded.push(Superseded {
                    commit: commit.clone(),
                    keys,
                    deletes_record,
                });
            }
        }
        let deleted = self.delete(&garbage).await?;
        swept.versions += deleted.versions;
        swept.records += deleted.records;
        together(old.iter().map(|commit| self.delete_expired_values(commit, before)))
            .await
            .map(drop)
    }

    /// Deletes the large values of a commit that expired before a time. Their versions stay, so that no older value returns.
    async fn delete_expired_values(
        &self,
        commit: &Commit,
        before: Timestamp,
    ) -> Result<(), StorageError> {
        let writer = &commit.version.writer;
        let expired =
            commit.keys.iter().filter(|written| (Timestamp(1)..before).contains(&written.expires));
        let expired: Vec<_> = expired.collect();
        // An entry that holds its outcome has only small values.
        let may_have_large = self.log().has(writer) && self.log().holder(writer).is_none();
        if expired.is_empty() || !may_have_large {
            return Ok(());
        }
        let found = self.read_pack(&writer.transaction_id()).await?;
        let Some(found) = found.filter(|found| found.is_of(&commit.version)) else { return Ok(()) };
        let mut names = Vec::new();
        for written in expired {
            if let ValueLocation::OutOfLine(name) = found.location(&written.key) {
                names.push(name);
            }
        }
        delete(&*self.kv, names).await
    }

    /// Returns the commit of a log entry, if the commit took effect.
    async fn committed(&self, entry: &LogEntry) -> Result<Option<Arc<Commit>>, StorageError> {
        if matches!(entry.state(), LogState::Open | LogState::Void) {
            // The commit of an open entry is still in progress.
            return Ok(None);
        }
        match read::resolve(&self.proposer, entry, None).await? {
            Resolved::Committed(commit, _) => Ok(Some(commit)),
            Resolved::Void | Resolved::Open | Resolved::Contested(_) => Ok(None),
        }
    }

    /// Returns two lists of keys of a commit: the keys whose version was superseded before the time `before`, and the
    /// keys whose latest-version object is older than the commit or missing. A pass that does not compare finds only expired keys.
    async fn superseded(
        &self,
        commit: &Commit,
        compares: bool,
        before: Timestamp,
    ) -> Result<(Vec<Key>, Vec<Key>), StorageError> {
        let mut superseded = self.retire_single_use(commit, before).await?;
        // Only one call writes a future or another single-use key, so that key needs no latest version.
        let has_one_writer =
            |written: &WrittenKey| single_use::ends(written) || written.key.is_future();
        let others: Vec<_> =
            commit.keys.iter().filter(|written| compares && !has_one_writer(written)).collect();
        let found = others.iter().map(|written| latest_versions::get(&*self.kv, &written.key));
        let found = together(found).await?;
        let mut newest = Vec::new();
        for (written, head) in others.into_iter().zip(found) {
            let key = &written.key;
            match head.map(|head| head.version) {
                Some(head) if head > commit.version => {
                    if self.sweep_cursor.lock().is_garbage(key, &commit.version, head, before) {
                        superseded.push(key.clone());
                    }
                }
                Some(head) if head == commit.version => {}
                _ => newest.push(key.clone()),
            }
        }
        Ok((superseded, newest))
    }

    /// Forgets the outcomes of ids that are too old to be retried. Returns the number of forgotten outcomes.
    async fn forget_old(&self, before: Timestamp) -> Result<u64, StorageError> {
        let list = self.tombstones();
        let mut count = 0;
        for number in list.due(&*self.kv, before).await? {
            let mut graves = list.read(&*self.kv, number).await?;
            if graves.is_empty() {
                graves = list.read(&self.all_replicas(), number).await?;
            }
            let (forgotten, young) = self.forget_graves(graves, before).await?;
            count += forgotten;
            list.keep(&*self.kv, number, young).await?;
        }
        Ok(count)
    }

    /// Forgets the outcomes of the tombstones from before a time. Returns their number, and the other tombstones.
    pub(crate) async fn forget_graves(
        &self,
        graves: Vec<Grave>,
        before: Timestamp,
    ) -> Result<(u64, Vec<Grave>), StorageError> {
        let is_old = |tombstone: &Grave| tombstone.timestamp < before.0.cast_signed();
        let (old, young): (Vec<_>, Vec<_>) = graves.into_iter().partition(is_old);
        let forgotten = together(old.iter().map(|tombstone| self.forget(tombstone))).await?;
        Ok((forgotten.into_iter().filter(|was_there| *was_there).count() as u64, young))
    }

    /// Forgets the outcome of an id if the outcome has no write set. Returns whether there was such an outcome.
    async fn forget(&self, tombstone: &Grave) -> Result<bool, StorageError> {
        if !tombstone.copy.is_empty() {
            delete(&*self.kv, [tombstone.copy.clone()]).await?;
            return Ok(false);
        }
        let Ok(id) = TransactionId::parse(&tombstone.id) else { return Ok(false) };
        if tombstones::holds_outcome(tombstone) {
            self.ids.forget(&id);
            return Ok(true);
        }
        let found: Option<DecodedOutcome> = self.read_pack(&id).await?;
        if found.is_none_or(|found| !remains::is_only(&found.outcome)) {
            return Ok(false);
        }
        self.proposer.forget(&id).await?;
        self.ids.forget(&id);
        Ok(true)
    }
}
