//! Appends a commit whose writer died before its log entry landed.
//!
//! No collection and no sweep has seen such a commit. Its keys may have been deleted in the meantime, and nodes or the store may
//! have forgotten that. The commit loses its values of these keys, as it would have in a log.

use std::collections::BTreeSet;

use crate::Engine;
use crate::names;
use crate::outcome_record::{OutcomeRecord, ValueLocation};
use crate::service::Tag;
use aft_core::{Commit, Key, Version};
use aft_storage::{StorageError, Superseded};

impl Engine {
    /// Appends a commit that has been in no log. Returns `false` if the outcome has changed, and must be read again.
    pub async fn append_unlogged(
        &self,
        found: &OutcomeRecord,
        tag: Tag,
    ) -> Result<bool, StorageError> {
        let Some(commit) = found.commit() else { return Ok(true) };
        // A sweep writes the mark before it removes the deletion. So in this order, one of the two is found.
        let mut keys = self.ended_after(commit).await?;
        keys.extend(self.deletion_marks(std::slice::from_ref(commit)).await?.after(commit));
        keys.extend(self.superseded_by_collected(commit).await?);
        keys.retain(|key| !matches!(found.value(key), ValueLocation::Missing));
        if keys.is_empty() {
            return self.append_again(found, tag).await;
        }
        let superseded = Superseded { commit: commit.clone(), keys, deletes_record: false };
        self.collect_all(vec![superseded]).await.map(|_| false)
    }

    /// The keys of a commit whose latest version is newer, and deletes the key or expires. Nodes forget such a version before
    /// the store does.
    async fn ended_after(&self, commit: &Commit) -> Result<Vec<Key>, StorageError> {
        let keys: Vec<_> = commit.keys.iter().map(|written| written.key.clone()).collect();
        let named = self.newest_named(&keys).await?;
        let ended = keys.into_iter().zip(named).filter_map(|(key, latest)| {
            let latest = latest.filter(|latest| *latest.version() > commit.version)?;
            latest.ends(&key).then_some(key)
        });
        Ok(ended.collect())
    }

    /// The keys of a commit whose stored latest version is newer, and is collected itself. So no read needs an older version.
    async fn superseded_by_collected(&self, commit: &Commit) -> Result<Vec<Key>, StorageError> {
        let newer = self.stored_newer_than(commit).await?;
        let ids: BTreeSet<_> = newer.iter().map(|(_, at)| at.writer.transaction_id()).collect();
        let outcomes = self.find_outcomes(ids.into_iter().collect()).await?;
        let is_collected = |(key, version): &(Key, Version)| {
            let outcome = outcomes.get(&version.writer.transaction_id());
            outcome.is_none() || self.is_collected(key, version, outcome)
        };
        Ok(newer.into_iter().filter(is_collected).map(|(key, _)| key).collect())
    }

    /// The stored latest versions of a commit's keys that are newer than the commit.
    async fn stored_newer_than(
        &self,
        commit: &Commit,
    ) -> Result<Vec<(Key, Version)>, StorageError> {
        let keys = || commit.keys.iter().map(|written| &written.key);
        let mut objects = self.objects.get_all(keys().map(names::latest_version).collect()).await?;
        let mut newer = Vec::new();
        for key in keys() {
            if let Some(object) = objects.remove(&names::latest_version(key))
                && let Some((stored, _)) = self.decode_latest_version(Some(key), object).await?
                && stored.version > commit.version
            {
                newer.push((key.clone(), stored.version.clone()));
            }
        }
        Ok(newer)
    }
}
