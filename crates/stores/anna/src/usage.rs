//! Counts the contents of the store by reading all logs and the outcomes of their entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::objects::read_max;
use crate::log::buckets::Chain;
use crate::log::read::{Extent, Resolved};
use crate::outcomes::held::Source;
use crate::outcomes::pack::DecodedOutcome;
use crate::{AnnaStore, garbage::tombstones, log::entry, log::read, together};
use aft_core::{AttemptId, Commit, Key, TransactionId};
use aft_storage::{StorageError, Usage};
use aft_wire::{LogEntry, LogState};

/// The numbers counted so far.
#[derive(Default)]
struct Count {
    usage: Usage,
    /// The commits that were found. A later entry replaces an earlier one, from which it was copied.
    commits: BTreeMap<TransactionId, Measured>,
}

/// What is left of one commit.
struct Measured {
    commit: Arc<Commit>,
    /// The keys whose versions exist.
    keys: Vec<Key>,
    bytes: usize,
}

impl AnnaStore {
    /// Counts the contents of the store. Objects that no log leads to are not counted.
    pub(super) async fn count(&self) -> Result<Usage, StorageError> {
        let mut count = Count::default();
        let (extents, lists) = read::logs_and_lists(&*self.kv).await?;
        for extent in &extents {
            self.count_log(extent, &mut count).await?;
        }
        for log in lists {
            let chain = Chain::load(&*self.kv, log.tombstones()).await?;
            let mut number = read_max(&*self.kv, &log.first_tombstones()).await?;
            while let Some(bucket) = tombstones::bucket(&*self.kv, &chain, number).await? {
                let of_ids = bucket.graves.iter().filter(|grave| grave.copy.is_empty());
                count.usage.remains += of_ids.count() as u64;
                number += 1;
            }
        }
        let mut usage = count.usage;
        let mut keys = BTreeSet::new();
        for one in count.commits.values() {
            let is_remains = one.commit.keys.is_empty();
            usage.remains += u64::from(is_remains);
            usage.outcomes += u64::from(!is_remains);
            usage.versions += one.keys.len() as u64;
            usage.bytes += one.bytes as u64;
            keys.extend(&one.keys);
        }
        usage.keys = keys.len() as u64;
        usage.superseded = usage.versions.saturating_sub(usage.keys);
        usage.outcomes += usage.remains;
        Ok(usage)
    }

    async fn count_log(&self, extent: &Extent, count: &mut Count) -> Result<(), StorageError> {
        let mut next = extent.first;
        while let Some(buckets) = read::next_buckets(&*self.kv, extent, &mut next).await? {
            for (_, read) in buckets {
                let entries = &read.bucket.entries;
                let found =
                    together(entries.iter().map(|one| self.found(one, &read.source))).await?;
                entries.iter().zip(found).for_each(|(entry, found)| count.add(entry, found));
            }
        }
        Ok(())
    }

    async fn found(
        &self,
        entry: &LogEntry,
        source: &Arc<Source>,
    ) -> Result<Option<DecodedOutcome>, StorageError> {
        let Ok(writer) = AttemptId::parse(&entry.id) else { return Ok(None) };
        let id = writer.transaction_id();
        let held = match entry.state() {
            LogState::Void => return Ok(None),
            _ if entry.outcome.is_empty() => None,
            LogState::Open => match read::resolve(&self.proposer, entry, Some(source)).await? {
                Resolved::Committed(_, held) => held,
                Resolved::Void | Resolved::Open | Resolved::Contested(_) => return Ok(None),
            },
            LogState::Committed | LogState::Published => Some(entry.outcome.clone()),
        };
        match held {
            Some(outcome) => DecodedOutcome::decode(&id, outcome).map(Some),
            None => self.read_pack(&id).await,
        }
    }
}

impl Count {
    fn add(&mut self, entry: &LogEntry, found: Option<DecodedOutcome>) {
        self.usage.log_entries += 1;
        let commit = found.as_ref().and_then(|found| found.commit().cloned());
        let (Some(found), Some(commit)) = (found, commit) else {
            if entry.state() == LogState::Open {
                self.usage.uncommitted += u64::from(entry::keys(entry));
            }
            return;
        };
        let id = commit.version.writer.transaction_id();
        // The remains in an object of their own have a tombstone already.
        if commit.keys.is_empty() && entry.outcome.is_empty() {
            return;
        }
        let existing = commit.keys.iter().enumerate().filter(|(place, _)| found.has(*place));
        let keys = existing.map(|(_, written)| written.key.clone()).collect();
        self.commits.insert(id, Measured { commit, keys, bytes: found.bytes() });
    }
}
