//! Deletes garbage: superseded versions, and the records of commits without versions.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;

use super::{Command, RedisStore, Result, Script, Topology};
use aft_core::{Commit, Key};
use aft_storage::{Garbage, Superseded, codec, remains};

/// Largest number of keys that one command deletes.
const NAMES_MAX: usize = 500;
/// Most work in one call of the script that deletes records. A commit counts 1, and 1 more for each 64 of its keys.
const RECORDS_MAX: usize = 200;

impl RedisStore {
    /// Deletes `garbage`. Keeps the versions of the keys in `lost`, because the server has lost the newer versions of
    /// these keys.
    pub(super) async fn delete_garbage(
        &self,
        garbage: &Garbage,
        lost: &BTreeSet<String>,
    ) -> Result<()> {
        let is_superseded = |key: &&Key| !lost.contains(key.as_str());
        let versions = garbage.superseded.iter().flat_map(|gone| {
            let keys = gone.keys.iter().filter(is_superseded);
            keys.map(|key| (key.clone(), gone.commit.version.clone()))
        });
        let versions: Vec<_> = versions.collect();
        self.delete_values(&versions, garbage.superseded_up_to()).await?;
        // If the process dies in between, the records still tell which versions exist.
        let records = garbage.superseded.iter();
        let records = records
            .filter(|gone| gone.deletes_record && gone.keys.iter().all(|k| is_superseded(&k)));
        let records: Vec<_> = records.collect();
        let finished = records.chunks(RECORDS_MAX).map(|some| self.without_values(some));
        let mut finished = try_join_all(finished).await?.concat();
        finished.extend(self.finished_unnoticed(garbage).await?);
        self.forget(&finished).await?;
        if self.only_partition().is_some() {
            // Only the members lead the collector to the records, so they go last.
            self.delete_versions(&versions, garbage.superseded_up_to()).await?;
        }
        Ok(())
    }

    /// The commits that the node takes for needed, and whose other values the collector has deleted. The collector finds a record
    /// only through a version, so it would miss these. A key that has ended may still need the record for its latest version.
    async fn finished_unnoticed<'a>(&self, garbage: &'a Garbage) -> Result<Vec<&'a Commit>> {
        if self.only_partition().is_none() {
            return Ok(Vec::new());
        }
        let kept = garbage.superseded.iter().filter(|gone| !gone.deletes_record);
        let kept = kept.map(|gone| &*gone.commit).filter(|commit| !commit.may_end());
        let (kept, mut finished): (Vec<_>, _) = (kept.collect(), Vec::new());
        for some in kept.chunks(RECORDS_MAX) {
            let left = try_join_all(some.iter().map(|commit| self.has_values(commit))).await?;
            finished.extend(some.iter().zip(left).filter(|(_, left)| !left).map(|one| *one.0));
        }
        Ok(finished)
    }

    /// The commits without values of keys that were collected earlier. The others keep their records until a sweep has looked
    /// at the values. A server that has lost its last writes has also lost deletions, and perhaps the newer version that had
    /// superseded such a value.
    async fn without_values<'a>(&self, some: &[&'a Superseded]) -> Result<Vec<&'a Commit>> {
        let earlier = some.iter().map(|gone| {
            let now: BTreeSet<_> = gone.keys.iter().collect();
            let keys = gone.commit.keys.iter().filter(|written| !now.contains(&written.key));
            keys.map(|written| self.names.version(&written.key, &gone.commit.version)).collect()
        });
        let earlier: Vec<Vec<String>> = earlier.collect();
        // Nearly always no value is left, which one command can tell on a single server.
        let left = match self.server.topology {
            Topology::One if !self.has_any(&earlier.concat()).await? => vec![false; some.len()],
            _ => try_join_all(earlier.iter().map(|names| self.has_any(names))).await?,
        };
        let finished = some.iter().zip(left).filter(|(_, has_values)| !has_values);
        Ok(finished.map(|(gone, _)| &*gone.commit).collect())
    }

    /// Whether one of these Redis keys exists.
    async fn has_any(&self, names: &[String]) -> Result<bool> {
        let most = if self.server.topology == Topology::One { NAMES_MAX } else { 1 };
        let asked = names.chunks(most).map(|names| Command::new("EXISTS").args(names));
        Ok(self.server.ask_each::<u64>(asked).await?.into_iter().any(|count| count > 0))
    }

    /// Deletes these Redis keys. Returns how many of them existed.
    pub(super) async fn delete(&self, names: Vec<String>) -> Result<u64> {
        let commands = names.chunks(NAMES_MAX).map(|names| Command::new("UNLINK").args(names));
        Ok(self.server.ask_each::<u64>(commands).await?.into_iter().sum())
    }

    /// Deletes the records of commits. Returns how many of them were still in the log.
    pub(super) async fn forget(&self, commits: &[&Commit]) -> Result<u64> {
        let (mut calls, mut filling) = (Vec::new(), BTreeMap::new());
        for commit in commits {
            let id = commit.version.writer.transaction_id();
            let partition = self.names.partition_of_id(&id);
            let names = [&partition.outcomes[..], &partition.log];
            let (call, work) = (filling.remove(&partition.log))
                .unwrap_or_else(|| (self.server.call(Script::Forget, &names), 0));
            let remains = self.sign(&codec::encode_outcome(&id, &remains::of(commit)));
            let call = call.arg(id.as_str()).arg(remains).arg(codec::encode_name(&commit.version));
            match work + 1 + commit.keys.len() / 64 {
                RECORDS_MAX.. => calls.push(call),
                work => drop(filling.insert(&partition.log, (call, work))),
            }
        }
        calls.extend(filling.into_values().map(|(call, _)| call));
        let forgotten = self.server.ask_each::<u64>(calls.into_iter()).await?.into_iter().sum();
        self.drop_summaries(commits).await?;
        Ok(forgotten)
    }
}
