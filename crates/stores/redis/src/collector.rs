//! What the [collector](aft_storage::collector) needs of a single server. The [set of versions](super::version_set) names the
//! versions of a key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Buf, Bytes};
use futures_util::future::try_join_all;

use super::ended::EndedKeys;
use super::scan::scan_hash;
use super::sweep::{OUTCOMES_AT_ONCE, is_forgettable, read_outcome};
use super::{Command, Partition, Pending, RedisStore, Result, Script, latest_versions, outcomes};
use aft_core::{Commit, Key, Timestamp, Version};
use aft_storage::collector::Collectable;
use aft_storage::{LogPage, LogPosition, LogScope, StorageError, Sweep, Swept, codec};

/// The field of the state in its hash.
const STATE: &str = "state";
/// A step makes this many calls that index new commits. With more to index, the next step goes on.
const CATCH_UPS_MAX: u64 = 20;
/// Fewest and most versions of one key that a request lists.
const LISTED: (usize, usize) = (8, 500);
/// Most commit records that are in memory at once.
const RECORDS_AT_ONCE: usize = 64;
/// Most values of a commit whose existence one command checks.
const CHECKED_AT_ONCE: usize = 128;

#[async_trait]
impl Collectable for RedisStore {
    async fn state(&self) -> Result<Bytes, StorageError> {
        let read = Command::new("HGET").arg(&self.first_partition().collector).arg(STATE);
        Ok(self.server.ask::<Option<Bytes>>(read).await?.unwrap_or_default())
    }

    async fn replace_state(&self, old: &Bytes, new: &Bytes) -> Result<bool, StorageError> {
        let call = self.server.call(Script::Replace, &[&self.first_partition().collector]);
        Ok(self.server.ask::<u64>(call.arg(STATE).arg(old).arg(new)).await? > 0)
    }

    async fn log_page(&self, position: &LogPosition) -> Result<LogPage, StorageError> {
        let behind = position.0.clone().try_get_u64().unwrap_or_default();
        let ([last, more, _], stored) =
            self.part(self.first_partition(), behind, LogScope::All).await?;
        let decode = |stored| Ok(codec::decode_commit(outcomes::record(stored)?)?);
        let commits: Vec<_> = stored.iter().filter_map(|one| self.readable(decode(one))).collect();
        let damaged = (stored.len() - commits.len()) as u64;
        let next = LogPosition(Bytes::copy_from_slice(&last.to_be_bytes()));
        Ok(LogPage { commits, next, end: more == 0, damaged })
    }

    async fn delete_superseded(&self, keys: &[Key], sweep: &Sweep) -> Result<Swept, StorageError> {
        // Only the server that has shown the newer versions may delete the older ones.
        Ok(self.server.on_one_server(self.delete_superseded_of(keys, sweep)).await?)
    }

    async fn delete_ended(
        &self,
        commits: &[Arc<Commit>],
        sweep: &Sweep,
    ) -> Result<Swept, StorageError> {
        // Older values of a key that the original AFT wrote would come back without the deletion.
        if self.options.original {
            return Ok(Swept::default());
        }
        Ok(self.server.on_one_server(self.delete_ended_of(commits, sweep.ended_before)).await?)
    }

    async fn forget_outcomes(
        &self,
        position: &Bytes,
        sweep: &Sweep,
    ) -> Result<(Swept, Bytes), StorageError> {
        let only = self.first_partition();
        let mut cursor = position.clone().try_get_u64().unwrap_or_default();
        let mut swept = Swept::default();
        loop {
            let count = OUTCOMES_AT_ONCE.min(sweep.entries_max.max(1));
            let (next, found) = scan_hash(&self.server, &only.outcomes, cursor, count).await?;
            swept.looked_at += found.len().max(1) as u64;
            let old = found.into_iter().filter_map(|(id, stored)| {
                let (id, outcome, at) = self.readable(read_outcome(&id, &stored))?;
                is_forgettable(&id, &outcome, at, sweep).then_some((id, stored))
            });
            let old: Vec<_> = old.collect();
            swept.outcomes += self.expire(only, &old, sweep).await?;
            cursor = next;
            if cursor == 0 {
                return Ok((swept, Bytes::new()));
            }
            if swept.looked_at >= sweep.entries_max as u64 {
                return Ok((swept, Bytes::copy_from_slice(&cursor.to_be_bytes())));
            }
        }
    }
}

impl RedisStore {
    pub(super) fn first_partition(&self) -> &Partition {
        &self.names.partitions()[0]
    }

    async fn delete_superseded_of(&self, keys: &[Key], sweep: &Sweep) -> Result<Swept> {
        let mut swept = Swept::default();
        if !self.catch_up(CATCH_UPS_MAX).await? {
            return Ok(swept);
        }
        let (mut open, mut removed) = (keys.to_vec(), 0);
        while !open.is_empty() && removed < sweep.entries_max.max(1) {
            let each = (sweep.entries_max / open.len()).clamp(LISTED.0, LISTED.1);
            let lists = self.versions_before(&open, sweep.superseded_before, each).await?;
            let mut lists: BTreeMap<_, _> = std::iter::zip(open, lists).collect();
            self.keep_superseded(&mut lists).await?;
            let gone = lists.iter().flat_map(|(key, list)| {
                list.iter().skip(1).map(|version| (key.clone(), version.clone()))
            });
            let gone: Vec<_> = gone.collect();
            removed += gone.len();
            // Only the members lead to the records, so they go last. Ephemeral sidecars have no sweep that would find a record.
            swept.versions += self.delete_values(&gone, sweep.superseded_before).await?;
            swept.records += self.forget_finished(&gone).await?;
            self.delete_versions(&gone, sweep.superseded_before).await?;
            open =
                lists.into_iter().filter(|(_, list)| list.len() == each).map(|one| one.0).collect();
        }
        Ok(Swept { end: open.is_empty(), ..swept })
    }

    /// Keeps the lists of versions whose first version exists and supersedes others. Stores it as the latest one, at least.
    async fn keep_superseded(&self, lists: &mut BTreeMap<Key, Vec<Version>>) -> Result<()> {
        lists.retain(|_, list| list.len() > 1);
        let first = lists.iter().map(|(key, list)| (key.clone(), list[0].clone()));
        let (existing, _) = self.split(first.collect()).await?;
        let not_raised = self.raise(&existing).await?;
        lists.retain(|key, _| {
            existing.contains_key(key)
                && !not_raised.lost.contains(key.as_str())
                && !not_raised.forgotten.contains(key.as_str())
        });
        Ok(())
    }

    async fn delete_ended_of(&self, commits: &[Arc<Commit>], before: Timestamp) -> Result<Swept> {
        self.catch_up(u64::MAX).await?;
        let ended = commits.iter().flat_map(|commit| {
            let ended = commit.keys.iter().filter(|written| written.expires < before);
            ended.map(|written| (written.key.clone(), commit.version.clone()))
        });
        let ended: Vec<_> = ended.collect();
        let keys: Vec<_> = ended.iter().map(|(key, _)| key.clone()).collect();
        let lists = self.versions_before(&keys, Timestamp::NEVER, 2).await?;
        let exist = self.exist(&ended).await?;
        let mut gone = Vec::new();
        for ((ended, list), exists) in ended.into_iter().zip(lists).zip(exist) {
            // Without the latest version, an older one would become the latest again.
            let is_alone = list == std::slice::from_ref(&ended.1);
            // A step that was interrupted may have deleted the value, and left the latest version or the record.
            let is_half_gone = !exists && list.iter().all(|other| *other > ended.1);
            if is_alone || is_half_gone {
                gone.push(ended);
            }
        }
        let mut latest = Pending::new();
        latest_versions::add(&mut latest, gone.iter().map(|(key, version)| (key, version)));
        let versions = EndedKeys::of(latest).forget(self).await?;
        Ok(Swept { versions, records: self.forget_finished(&gone).await?, ..Swept::default() })
    }

    /// Deletes the records of the commits that wrote these deleted versions, if they have no other value. Returns their number.
    async fn forget_finished(&self, gone: &[(Key, Version)]) -> Result<u64> {
        let writers: BTreeMap<_, _> = gone.iter().map(|(key, version)| (version, key)).collect();
        let writers = Vec::from_iter(writers);
        let mut records = 0;
        for some in writers.chunks(RECORDS_AT_ONCE) {
            let versions: BTreeSet<_> = some.iter().map(|(version, _)| *version).collect();
            let outcomes = self.outcomes(versions.into_iter()).await?;
            let writer = |(version, key): &(&Version, &Key)| {
                self.readable(outcomes.writer(key, version)).flatten().cloned()
            };
            let commits: Vec<_> = some.iter().filter_map(writer).collect();
            let checks: Vec<_> = commits.iter().map(|commit| self.has_values(commit)).collect();
            let left = commits.iter().zip(try_join_all(checks).await?);
            let finished = left.filter(|(_, has_values)| !has_values).map(|(commit, _)| &**commit);
            let finished: Vec<_> = finished.collect();
            records += self.forget(&finished).await?;
        }
        Ok(records)
    }

    pub(super) async fn has_values(&self, commit: &Commit) -> Result<bool> {
        for names in self.names.versions_of(commit).chunks(CHECKED_AT_ONCE) {
            if self.server.ask::<u64>(Command::new("EXISTS").args(names)).await? > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
