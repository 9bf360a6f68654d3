//! Counts the contents of the store by reading all logs and the outcomes of their entries.

use std::collections::{BTreeMap, BTreeSet};

use super::kv::KeyValue;
use super::names::LogName;
use super::objects::read_max;
use super::pack::DecodedOutcome;
use super::read::Extent;
use super::{AnnaStore, log, read, together, tombstones};
use aft_core::{AttemptId, Key, TransactionId, Version};
use aft_storage::{StorageError, Usage};
use aft_wire::{LogEntry, LogState};

/// The numbers counted so far.
#[derive(Default)]
struct Count {
    usage: Usage,
    seen: BTreeSet<TransactionId>,
    /// Newest version of each key that was found so far.
    newest: BTreeMap<Key, Version>,
}

impl<K: KeyValue> AnnaStore<K> {
    /// Counts the contents of the store. Objects that no log leads to are not counted.
    pub(super) async fn count(&self) -> Result<Usage, StorageError> {
        let mut count = Count::default();
        for (log, extent) in read::logs(&*self.kv).await? {
            self.count_log(&log, &extent, &mut count).await?;
            let mut number = read_max(&*self.kv, &log.first_tombstones()).await?;
            while let Some(bucket) = tombstones::bucket(&*self.kv, &log, number).await? {
                count.usage.remains += bucket.graves.len() as u64;
                number += 1;
            }
        }
        let mut usage = count.usage;
        usage.keys = count.newest.len() as u64;
        usage.superseded = usage.versions.saturating_sub(usage.keys);
        usage.outcomes += usage.remains;
        Ok(usage)
    }

    async fn count_log(
        &self,
        log: &LogName,
        extent: &Extent,
        count: &mut Count,
    ) -> Result<(), StorageError> {
        let mut next = extent.first;
        while let Some(buckets) = read::next_buckets(&*self.kv, log, extent, &mut next).await? {
            for (_, bucket) in buckets {
                let found = together(bucket.entries.iter().map(|entry| self.found(entry))).await?;
                bucket.entries.iter().zip(found).for_each(|(entry, found)| count.add(entry, found));
            }
        }
        Ok(())
    }

    async fn found(&self, entry: &LogEntry) -> Result<Option<DecodedOutcome>, StorageError> {
        match AttemptId::parse(&entry.id) {
            Ok(writer) if entry.state() != LogState::Void => {
                self.read_pack(&writer.transaction_id()).await
            }
            _ => Ok(None),
        }
    }
}

impl Count {
    fn add(&mut self, entry: &LogEntry, found: Option<DecodedOutcome>) {
        self.usage.log_entries += 1;
        let commit = found.as_ref().and_then(|found| found.commit().cloned());
        let (Some(found), Some(commit)) = (found, commit) else {
            if entry.state() == LogState::Open {
                self.usage.uncommitted += u64::from(log::keys(entry));
            }
            return;
        };
        let id = commit.version.writer.transaction_id();
        if commit.keys.is_empty() || !self.seen.insert(id) {
            return;
        }
        let (versions, bytes) = found.measure();
        self.usage.outcomes += 1;
        self.usage.versions += versions as u64;
        self.usage.bytes += bytes as u64;
        for (_, written) in commit.keys.iter().enumerate().filter(|(place, _)| found.has(*place)) {
            let newest = self.newest.entry(written.key.clone());
            let newest = newest.or_insert_with(|| commit.version.clone());
            *newest = newest.clone().max(commit.version.clone());
        }
    }
}
