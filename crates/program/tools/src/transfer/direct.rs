//! Carries the values that were written to a store directly: out of it as records, and back into it as direct writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;

use super::{CopyOptions, Item, Required, TransferError};
use crate::offline::{OpenStore, patiently};
use aft_storage::clock::since_boot;
use aft_storage::direct::{DirectKeys, DirectWrite, Role};
use aft_storage::direct_commits::Conversion;
use aft_storage::snapshot::SnapshotItem;
use aft_storage::{Storage, StorageError};

/// A sidecar lists a key about a second after it has used it. So a copy reads the lists no earlier than this after its start.
const LISTING_DELAY: Duration = Duration::from_secs(2);
/// Number of values that are read or written at the same time. One value can be a model of many megabytes.
const VALUES_AT_ONCE: usize = 16;

/// The numbers of directly written values in a copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct DirectTotals {
    /// Number of registered functions.
    pub functions: u64,
    /// Number of registered DAGs.
    pub dags: u64,
    /// Number of sets and ordered sets.
    pub sets: u64,
    /// Number of other values.
    pub values: u64,
}

impl DirectTotals {
    /// Whether the copy has no directly written value.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn add(&mut self, role: Role) {
        match role {
            Role::Function => self.functions += 1,
            Role::Dag => self.dags += 1,
            Role::Set => self.sets += 1,
            // Cloudburst and the adapter keep these lists for themselves.
            Role::Index => {}
            _ => self.values += 1,
        }
    }
}

/// The directly written values that a copy lacks, as far as they are known.
#[derive(Debug, Default, Serialize)]
pub struct Gaps {
    /// The keys without a value that the operator has named, or that a list of functions, DAGs and sets has.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// The keys, and the lists of keys, for which the store has not responded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<String>,
}

/// Reads the directly written values of a store, a few at a time.
pub(super) struct DirectWalk {
    began: Duration,
    named: BTreeSet<String>,
    /// Whether the walk continues without the keys for which the store does not respond.
    skips_unread: bool,
    /// The keys that were not read yet. `None` until they are listed.
    remaining: Option<BTreeMap<String, Role>>,
    pub(super) gaps: Gaps,
}

impl DirectWalk {
    pub(super) fn new(options: &CopyOptions) -> Self {
        Self {
            began: since_boot(),
            named: options.keys.iter().cloned().collect(),
            skips_unread: options.required == Required::Commits,
            remaining: None,
            gaps: Gaps::default(),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.remaining.as_ref().is_some_and(BTreeMap::is_empty)
    }

    /// Returns the records of the next keys. The keys that have a commit are in the copy already, and are skipped.
    pub(super) async fn step(
        &mut self,
        store: &dyn Storage,
        has_commit: impl Fn(&str) -> bool,
    ) -> Result<Vec<Item>, StorageError> {
        if self.remaining.is_none() {
            // If the listing fails, the walk has ended.
            self.remaining = Some(BTreeMap::new());
            self.remaining = Some(self.list(store).await?);
        }
        let remaining = std::iter::from_fn(|| self.remaining.as_mut()?.pop_first());
        let some: Vec<_> =
            remaining.filter(|(key, _)| !has_commit(key)).take(VALUES_AT_ONCE).collect();
        let found = join_all(some.iter().map(|(key, role)| self.read(store, key, *role))).await;
        let mut items = Vec::new();
        for ((key, role), found) in some.into_iter().zip(found) {
            // A key that a call has merely used may have been a future, or may have been deleted since.
            let is_expected = role != Role::Value || self.named.contains(&key);
            match found {
                Ok(Some(write)) => items.push(Ok(SnapshotItem::Commit(write.to_record()?))),
                Ok(None) if is_expected => self.gaps.missing.push(key),
                Ok(None) => {}
                Err(StorageError::Unconfirmed(_)) if self.skips_unread => {
                    self.gaps.unread.push(key)
                }
                Err(error) => return Err(error),
            }
        }
        Ok(items)
    }

    async fn list(&mut self, store: &dyn Storage) -> Result<BTreeMap<String, Role>, StorageError> {
        tokio::time::sleep((self.began + LISTING_DELAY).saturating_sub(since_boot())).await;
        let listing = patiently(|| async {
            let listed = store.direct_keys().await?;
            match listed.unread_lists.first() {
                Some(list) if !self.skips_unread => Err(unanswered(list)),
                _ => Ok(listed),
            }
        });
        let DirectKeys { mut keys, unread_lists } = listing.await?;
        self.gaps.unread = unread_lists;
        for key in &self.named {
            keys.entry(key.clone()).or_insert(Role::Value);
        }
        Ok(keys)
    }

    async fn read(
        &self,
        store: &dyn Storage,
        key: &str,
        role: Role,
    ) -> Result<Option<DirectWrite>, StorageError> {
        // Beside a dead node, many keys get no response, and a minute of retries for each would take too long.
        if self.skips_unread {
            return store.direct_value(key, role).await;
        }
        patiently(|| store.direct_value(key, role)).await.map_err(|error| match error {
            StorageError::Unconfirmed(_) => unanswered(key),
            other => other,
        })
    }
}

fn unanswered(key: &str) -> StorageError {
    StorageError::Unconfirmed(format!(
        "Anna does not respond for the key {key:?}, so one of its storage nodes may be down; restart that node, or use \
         --commits-only to copy without the directly written values that cannot be read"
    ))
}

/// Unwraps the records among the items of an import: into direct writes if the new store takes them, and otherwise into commits.
/// An embedded store keeps the records, because it may be a backup that goes back into Anna.
pub(super) struct Restorer<'a> {
    store: &'a OpenStore,
    waiting: Vec<DirectWrite>,
    conversion: Conversion,
}

impl<'a> Restorer<'a> {
    pub(super) fn new(store: &'a OpenStore) -> Self {
        Self { store, waiting: Vec::new(), conversion: Conversion::default() }
    }

    /// Gives the item that the store gets now. `None` if this restorer keeps it for later.
    pub(super) fn take(
        &mut self,
        item: SnapshotItem,
    ) -> Result<Option<SnapshotItem>, TransferError> {
        let profile = self.store.storage.profile();
        let batch = match item {
            SnapshotItem::Commit(batch) if profile.is_shared => batch,
            other => return Ok(Some(other)),
        };
        if !profile.has_plain_keys {
            let converted = self.conversion.convert(batch).map_err(TransferError::of_source)?;
            return Ok(converted.map(SnapshotItem::Commit));
        }
        let write = DirectWrite::from_record(&batch).map_err(TransferError::of_source)?;
        let is_record = write.is_some();
        self.waiting.extend(write);
        Ok((!is_record).then_some(SnapshotItem::Commit(batch)))
    }

    /// Gives the commits of the sets, after the last item.
    pub(super) fn sets(self) -> impl Iterator<Item = Item> {
        let commits = self.conversion.finish();
        commits.map(|batch| batch.map(SnapshotItem::Commit).map_err(TransferError::of_source))
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= VALUES_AT_ONCE
    }

    pub(super) fn flush(&mut self) -> Result<(), TransferError> {
        for writes in std::mem::take(&mut self.waiting).chunks(VALUES_AT_ONCE) {
            let written = patiently(|| self.store.storage.write_direct(writes));
            self.store.block_on(written).map_err(TransferError::Destination)?;
        }
        Ok(())
    }
}
