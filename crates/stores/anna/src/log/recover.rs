//! Takes over the logs of earlier incarnations of the same node.
//!
//! A crash can leave behind
//! - commits that are still marked open,
//! - committed values that were not published, and
//! - out-of-line values of commits that never took effect.
//!
//! In addition, each incarnation leaves its log behind. The new incarnation waits for some time after its start, until
//! the writes of the earlier ones have most likely arrived. Then it seals and reads the old logs, copies the live entries into
//! its own log, and deletes the old logs.
//!
//! A write that arrives even later is harmless; at worst it leaves garbage. No client has received its outcome. If a
//! client asks for the outcome later, the commit enters a log at that time.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::garbage::compact::left_before;
use crate::garbage::tombstones::{self, tombstone};
use crate::log::buckets::Chain;
use crate::log::read::{self, ReadBucket, Resolved};
use crate::names::{self, LogName};
use crate::objects::{delete, lww, read_max};
use crate::outcomes::held::{self, Source};
use crate::outcomes::pack::{self, DecodedOutcome};
use crate::outcomes::paxos::ConsensusState;
use crate::{AnnaStore, log::entry, outcomes::paxos, together};
use aft_core::{AttemptId, Commit, Key, TransactionId, Version};
use aft_storage::StorageError;
use aft_wire::{Grave, LogEntry, LogState};

/// Number of commits that are copied before the log is flushed.
const COPIED_AT_ONCE: usize = 256;

/// What the logs of dead incarnations contain.
#[derive(Default)]
pub(crate) struct DeadLogContents {
    /// The commits that took effect, with the states of their entries, and the outcomes that these entries hold.
    pub(crate) live: Vec<(Arc<Commit>, LogState, Option<Bytes>)>,
    /// The outcomes of collected commits that entries hold.
    pub(crate) remains: Vec<Grave>,
    /// The buckets of each log.
    pub(crate) buckets: Vec<(Chain, Vec<u64>)>,
    /// Whether the owner of the log may still be alive.
    pub(crate) is_adopted: bool,
    /// Names of the objects to delete after the takeover.
    pub(crate) objects_to_delete: Vec<String>,
}

impl AnnaStore {
    /// Takes over the logs of all earlier incarnations. Returns the commits that took effect but were still marked open.
    /// After a failure, the call can be repeated.
    pub(crate) async fn take_over_predecessors(
        &self,
        wall_ns: u64,
    ) -> Result<Vec<Arc<Commit>>, StorageError> {
        let mut dead = self.dead.lock().clone();
        if dead.is_empty() {
            return Ok(Vec::new());
        }
        // An incarnation that seems dead may be alive.
        self.check_lease().await?;
        let mut contents = DeadLogContents::default();
        let mut damaged = Vec::new();
        for log in &dead {
            match self.scan_dead_log(log).await {
                Ok(found) => {
                    contents.live.extend(found.live);
                    contents.remains.extend(found.remains);
                    contents.buckets.extend(found.buckets);
                    contents.objects_to_delete.extend(found.objects_to_delete);
                }
                Err(StorageError::Damaged(why)) => {
                    tracing::warn!(
                        event = "log.not_taken_over",
                        "cannot take over a damaged log; the next start tries again: {why}"
                    );
                    damaged.push(log.clone());
                }
                Err(error) => return Err(error),
            }
        }
        dead.retain(|log| !damaged.contains(log));
        let own = self.log();
        self.copy_live_commits(&contents, wall_ns).await?;
        if self.leave_if_retired(&own).await? {
            let why = format!("the log {} was retired before it had the copies", own.name);
            return Err(StorageError::Unconfirmed(why));
        }
        let is_dead = |one: &String| dead.iter().any(|log| log.incarnation == *one);
        self.update_node_logs(|logs| {
            logs.ended.retain(|one| !is_dead(one));
            logs.firsts.retain(|one, _| !is_dead(one));
            for list in [&mut logs.gone, &mut logs.with_tombstones] {
                list.extend(dead.iter().map(|log| log.incarnation.clone()));
                list.sort();
                list.dedup();
            }
        })
        .await?;
        for (chain, numbers) in contents.buckets {
            chain.delete(&*self.kv, numbers).await?;
        }
        delete(&*self.kv, contents.objects_to_delete).await?;
        self.dead.lock().clear();
        self.sweep_plan.lock().owe_comparisons();
        let late = contents.live.into_iter().filter(|(_, state, _)| *state == LogState::Open);
        Ok(late.map(|(commit, ..)| commit).collect())
    }

    /// Copies the live commits into this incarnation's log.
    pub(crate) async fn copy_live_commits(
        &self,
        contents: &DeadLogContents,
        wall_ns: u64,
    ) -> Result<(), StorageError> {
        self.ensure_registered().await?;
        // Some nodes cannot read a commit yet whose timestamp is ahead of the clock. They still need the versions that
        // it supersedes.
        let is_ahead = |commit: &Commit| commit.version.timestamp.0 > wall_ns;
        let mut newest: BTreeMap<&Key, &Version> = BTreeMap::new();
        for (commit, ..) in contents.live.iter().filter(|(commit, ..)| !is_ahead(commit)) {
            for written in &commit.keys {
                let version = newest.entry(&written.key).or_insert(&commit.version);
                *version = (*version).max(&commit.version);
            }
        }
        for (number, (commit, state, held)) in contents.live.iter().enumerate() {
            let is_live = |key: &Key| is_ahead(commit) || newest.get(key) == Some(&&commit.version);
            let has_live_key = commit.keys.iter().any(|written| is_live(&written.key));
            // With garbage collection, superseded commits are copied as well: a sweep finds a version only if its
            // commit is in a log.
            if !has_live_key && !self.options.collects && held.is_none() {
                continue;
            }
            if *state != LogState::Published {
                self.publish_stored(commit, is_live).await?;
            }
            match held.clone() {
                held if contents.is_adopted => self.copy_adopted(commit, held).await?,
                Some(outcome) => {
                    _ = self.log().append_holding(commit, LogState::Published, outcome)
                }
                None => _ = self.log().append(commit, LogState::Published),
            }
            if number % COPIED_AT_ONCE == 0 {
                self.log().flush_all(&*self.kv).await?;
            }
        }
        self.tombstones().note(contents.remains.iter().cloned());
        self.tombstones().flush(&*self.kv).await?;
        self.log().flush_all(&*self.kv).await
    }

    pub(crate) async fn scan_dead_log(
        &self,
        log: &LogName,
    ) -> Result<DeadLogContents, StorageError> {
        held::seal(&*self.kv, log).await?;
        let mut contents = DeadLogContents::default();
        let kv = &self.all_replicas();
        let extent = read::extent(kv, log).await?;
        let mut next = extent.first;
        let mut numbers: Vec<_> = left_before(next).collect();
        while let Some(buckets) = read::next_buckets(kv, &extent, &mut next).await? {
            for (number, read) in buckets {
                self.resolve_bucket(read, &mut contents).await?;
                numbers.push(number);
            }
        }
        if read_max(kv, &log.first()).await? != extent.first {
            // The buckets that it has deleted may have looked like the end of the log.
            return Err(StorageError::Unconfirmed(format!(
                "another node adopts the log {log} now"
            )));
        }
        contents.buckets.push((extent.chain, numbers));
        contents.objects_to_delete.extend([log.first(), log.buckets().rings()]);
        Ok(contents)
    }

    /// Determines the final state of all entries of a bucket.
    pub(crate) async fn resolve_bucket(
        &self,
        ReadBucket { bucket, source, .. }: ReadBucket,
        contents: &mut DeadLogContents,
    ) -> Result<(), StorageError> {
        let resolved =
            together(bucket.entries.iter().map(|e| self.resolve_for_good(e, &source))).await?;
        for (entry, resolved) in bucket.entries.iter().zip(resolved) {
            match resolved {
                Resolved::Committed(commit, held) => {
                    contents.live.push((commit, entry.state(), held))
                }
                // The id may have committed, and a client may have received this outcome. So the takeover fails here
                // and is repeated later.
                Resolved::Contested(id) => return Err(paxos::contested(&id)),
                Resolved::Void
                    if entry::holds_commit(entry) || self.holds_decided_reader(entry).await? =>
                {
                    contents.remains.push(tombstones::remains_of(entry)?);
                }
                Resolved::Void | Resolved::Open => {
                    contents.objects_to_delete.extend(self.orphans(entry).await?);
                }
            }
        }
        Ok(())
    }

    /// Whether an open entry has decided a commit without writes, and so is the only record of that outcome.
    async fn holds_decided_reader(&self, entry: &LogEntry) -> Result<bool, StorageError> {
        let is_reader = !entry.outcome.is_empty() && entry::keys(entry) == 0;
        let Some(id) = TransactionId::parse(&entry.id).ok().filter(|_| is_reader) else {
            return Ok(false);
        };
        Ok(matches!(self.proposer.state_of(&id).await?, ConsensusState::Held { .. }))
    }

    /// Determines the final state of a log entry.
    ///
    /// An open entry is first settled as aborted if the store collects garbage, or if values of the entry would be
    /// deleted. No log would contain an outcome that arrives later, and this outcome must not name deleted values.
    async fn resolve_for_good(
        &self,
        entry: &LogEntry,
        source: &Arc<Source>,
    ) -> Result<Resolved, StorageError> {
        let resolved = read::resolve(&self.proposer, entry, Some(source)).await?;
        let is_open = matches!(resolved, Resolved::Open);
        // A commit from before the switch to isolation levels has no claims, so it must not arrive later.
        let always_settles = self.options.collects || self.isolation.is_some();
        if !is_open || (!always_settles && self.orphans(entry).await?.is_empty()) {
            return Ok(resolved);
        }
        let Ok(writer) = AttemptId::parse(&entry.id) else { return Ok(resolved) };
        let id = writer.transaction_id();
        match self.proposer.propose(&id, &pack::aborted(&id), || ()).await {
            Ok(_) => {}
            Err(undecided) if undecided.is_forgotten => return Ok(Resolved::Void),
            Err(undecided) => return Err(undecided.into()),
        }
        self.tombstones().note(entry::timestamp(entry).map(|at| tombstone(&id, at)));
        read::resolve(&self.proposer, entry, Some(source)).await
    }

    /// Returns the names of the out-of-line values that an attempt without effect has left behind.
    pub(crate) async fn orphans(&self, entry: &LogEntry) -> Result<Vec<String>, StorageError> {
        let Ok(writer) = AttemptId::parse(&entry.id) else {
            return Ok(Vec::new());
        };
        // The same attempt may have two entries in the log: one without effect, and a later one that took effect.
        let id = writer.transaction_id();
        let stored = lww(self.kv.get_newest(&names::outcome(&id)).await?)?;
        let is_its =
            |commit: &Arc<Commit>| commit.version.writer == writer && !commit.keys.is_empty();
        let took_effect =
            match stored.map(|(_, bytes)| DecodedOutcome::decode(&id, bytes)).transpose() {
                Ok(found) => found.is_some_and(|found| found.commit().is_some_and(is_its)),
                Err(StorageError::Damaged(_)) => true,
                Err(error) => return Err(error),
            };
        if took_effect {
            return Ok(Vec::new());
        }
        let names =
            (0..entry::keys(entry)).map(|position| names::out_of_line_value(&writer, position));
        let found = names.map(async |name| Ok(self.kv.get(&name).await?.map(|_| name)));
        Ok(together(found).await?.into_iter().flatten().collect())
    }
}
