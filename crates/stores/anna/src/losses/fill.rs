//! Reads each name that the sidecars know of. With a connection that repairs what it reads, this fills a returned replica.
//!
//! The walk also reads names without a value that commits will need. A returned node asks another one before it serves a name
//! for the first time, and that one may be the next to restart.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::kv::KeyValue;
use crate::log::buckets::Chain;
use crate::log::read::{self, Extent};
use crate::names::{self, LogName};
use crate::objects::{lww, read_max, string_set};
use crate::outcomes::pack::DecodedOutcome;
use crate::{
    format, garbage::single_use, garbage::tombstones, isolation, losses::witnesses, plain,
    plain::foreign, plain::original, plain::used_names,
};
use aft_core::{Key, TransactionId};
use aft_storage::outcome_object::ValueLocation;
use aft_storage::{StorageError, together};
use aft_wire::{LogEntry, LogState};

/// Most reads that run at once. A value can have many megabytes.
const READS_AT_ONCE: usize = 16;
/// Most walks through the logs. Another walk follows if entries have moved between logs meanwhile.
const WALKS_MAX: usize = 10;

/// One walk through the store.
struct Walk<'a> {
    kv: &'a dyn KeyValue,
    has_claims: bool,
    /// The user keys that were read.
    keys: BTreeSet<Key>,
    /// For each log, the number of the last bucket that was read.
    read_up_to: BTreeMap<LogName, u64>,
}

/// Reads all objects of the sidecars, the plain keys that they have used, Cloudburst's registrations, and the names in `others`.
/// Returns those of `others` that no replica has.
///
/// # Errors
/// If Anna does not answer, if a newer version of aft wrote the store, or if an object that leads to others is damaged.
pub fn read_all_names<'a>(
    kv: &'a dyn KeyValue,
    wall_ns: u64,
    others: &'a [String],
) -> BoxFuture<'a, Result<Vec<String>, StorageError>> {
    Box::pin(async move {
        let has_claims = format::has_claims(kv).await?;
        let mut walk = Walk { kv, has_claims, keys: BTreeSet::new(), read_up_to: BTreeMap::new() };
        walk.shared_objects(wall_ns).await?;
        walk.nodes().await?;
        walk.logs().await?;
        for log in read::logs_and_lists(kv).await?.1 {
            walk.tombstones(&log).await?;
        }
        walk.foreign_values().await?;
        walk.missing_among(others).await
    })
}

impl Walk<'_> {
    async fn names(&self, names: impl IntoIterator<Item = String>) -> Result<(), StorageError> {
        let reads = names.into_iter().map(async |name| self.kv.get_newest(&name).await.map(drop));
        together(READS_AT_ONCE, reads).await.map(drop)
    }

    async fn missing_among(&self, names: &[String]) -> Result<Vec<String>, StorageError> {
        let reads = names
            .iter()
            .map(async |name| Ok(self.kv.get_newest(name).await?.is_none().then(|| name.clone())));
        Ok(together(READS_AT_ONCE, reads).await?.into_iter().flatten().collect())
    }

    async fn shared_objects(&self, wall_ns: u64) -> Result<(), StorageError> {
        let period = names::period(wall_ns);
        let periods = period.saturating_sub(1)..=period + 1;
        self.names([names::HORIZON, names::FOREIGN, names::CHANGES].map(str::to_owned)).await?;
        self.names([names::IDENTITY.to_owned()]).await?;
        if self.has_claims {
            self.names([names::PROPOSERS, names::REPLICAS].map(str::to_owned)).await?;
        }
        self.names((0..witnesses::WITNESSES).map(names::witness)).await?;
        self.names(periods.flat_map(names::watermarks)).await
    }

    async fn nodes(&self) -> Result<(), StorageError> {
        let mut used = BTreeSet::new();
        for node in string_set(self.kv.get_newest(names::NODES).await?)? {
            self.names([names::lease(&node)]).await?;
            for incarnation in string_set(self.kv.get_newest(&names::incarnations(&node)).await?)? {
                let log = LogName { node: node.clone(), incarnation };
                // An incarnation that counts as gone may still run, and only its seal stops it.
                self.names([log.seal(), log.may_be_retired()]).await?;
                self.used_names(&log, &mut used).await?;
            }
        }
        Ok(())
    }

    /// Reads the names that an incarnation has listed, but for those that are `done`.
    async fn used_names(
        &self,
        log: &LogName,
        done: &mut BTreeSet<String>,
    ) -> Result<(), StorageError> {
        let mut listed = used_names::read(self.kv, log).await?;
        listed.retain(|name| done.insert(name.clone()));
        self.names(listed).await
    }

    async fn logs(&mut self) -> Result<(), StorageError> {
        let mut before = read::logs(self.kv).await?;
        for _ in 0..WALKS_MAX {
            for extent in &before {
                self.log(extent).await?;
            }
            let after = read::logs(self.kv).await?;
            let is_read = |(old, new): (&Extent, &Extent)| {
                old.chain == new.chain
                    && Some(&new.first) <= self.read_up_to.get(&new.chain.name.log)
            };
            if before.len() == after.len() && before.iter().zip(&after).all(is_read) {
                return Ok(());
            }
            before = after;
        }
        Err(StorageError::Unconfirmed("the commit logs have moved during each walk".into()))
    }

    async fn log(&mut self, extent: &Extent) -> Result<(), StorageError> {
        let log = &extent.chain.name.log;
        let mut last = extent.first.max(self.read_up_to.get(log).copied().unwrap_or_default());
        let mut next = last;
        while let Some(buckets) = read::next_buckets(self.kv, extent, &mut next).await? {
            for (number, read) in buckets {
                self.entries(&read.bucket.entries).await?;
                last = number;
            }
        }
        self.read_up_to.insert(log.clone(), last);
        self.names(extent.chain.names_of_last_ring()).await
    }

    async fn entries(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        let outcomes = together(READS_AT_ONCE, entries.iter().map(|one| self.outcome(one))).await?;
        let mut wanted = Vec::new();
        for outcome in outcomes.iter().flatten() {
            for written in outcome.commit().iter().flat_map(|commit| commit.keys.iter()) {
                let key = &written.key;
                if let ValueLocation::OutOfLine(name) = outcome.location(key) {
                    wanted.push(name);
                }
                if self.keys.insert(key.clone()) {
                    wanted.extend(plain::may_be_written(key).then(|| key.as_str().to_owned()));
                    wanted.extend((!single_use::ends(written)).then(|| names::head(key)));
                    if self.has_claims && isolation::is_always_claimed(key) {
                        wanted.extend([names::claims(key), names::claims_promise(key)]);
                    }
                }
            }
        }
        self.names(wanted).await
    }

    /// The outcome of an entry. `None` if it is missing or damaged, which log scans report.
    async fn outcome(&self, entry: &LogEntry) -> Result<Option<DecodedOutcome>, StorageError> {
        let Ok(id) = TransactionId::parse(&entry.id) else { return Ok(None) };
        let stored = match entry.outcome.is_empty() {
            true if entry.state() == LogState::Void => None,
            true => self.consensus(&id).await?,
            false => Some(entry.outcome.clone()),
        };
        Ok(stored.and_then(|stored| DecodedOutcome::decode(&id, stored).ok()))
    }

    /// Reads the two objects of an id, and returns the outcome.
    async fn consensus(&self, id: &TransactionId) -> Result<Option<Bytes>, StorageError> {
        self.kv.get_newest(&names::promise(id)).await?;
        Ok(lww(self.kv.get_newest(&names::outcome(id)).await?)?.map(|(_, outcome)| outcome))
    }

    async fn tombstones(&self, log: &LogName) -> Result<(), StorageError> {
        let chain = Chain::load(self.kv, log.tombstones()).await?;
        let mut number = 0;
        loop {
            let Some(bucket) = tombstones::bucket(self.kv, &chain, number).await? else {
                // A sweep may have deleted the bucket.
                let first = read_max(self.kv, &log.first_tombstones()).await?;
                if first <= number {
                    return self.names(chain.names_of_last_ring()).await;
                }
                number = first;
                continue;
            };
            let apart = bucket.graves.iter().filter(|grave| !tombstones::holds_outcome(grave));
            let ids: Vec<_> = apart.filter_map(|one| TransactionId::parse(&one.id).ok()).collect();
            together(READS_AT_ONCE, ids.iter().map(|id| self.consensus(id))).await?;
            number += 1;
        }
    }

    /// Reads the values that Cloudburst's lists and the records of the original AFT name.
    async fn foreign_values(&self) -> Result<(), StorageError> {
        for list in [foreign::FUNCTIONS, foreign::DAGS] {
            self.names(string_set(self.kv.get_newest(list).await?).unwrap_or_default()).await?;
        }
        self.names(original::names_of_values(self.kv).await?).await
    }
}
