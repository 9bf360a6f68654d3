//! Guarded commits on a single server.
//!
//! The script of a guarded commit first raises the latest versions of all keys in new commits of the log, as a listing does.
//! Then it compares the latest versions with what the transaction has read. The same script decides the commit, so no other
//! commit comes in between.
//!
//! A commit that has drawn an older timestamp may still arrive later. So the script notes a floor for each checked key, and the
//! scripts of all commits respect the floors. The store has no floors until the first guarded commit. Until then, the other
//! commits only look whether there are any.
//!
//! A listed range is unchanged if all its keys are checked keys, or have no value. The latest ranges have floors of their
//! own, so a commit that is under way needs a new timestamp only if it writes a key in the range. `lua/floors.lua` has the layout.
//!
//! In a cluster, the log and the latest versions lie on several servers, where no script reaches both. See `claims`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Command, Fault, FaultKind, RedisStore, Result, listing, names};
use aft_core::{Commit, Key, KeyRange, Timestamp};
use aft_storage::{GuardSupport, Guards, StorageError};

/// Largest number of floors. With more, the greatest one counts for all keys.
const FLOORS_MAX: u64 = 65_536;
/// Number of keys that are examined at once in the search for the new keys of a range.
const PAGE_KEYS: usize = 1_000;

/// Adds the arguments that only guarded commits have.
pub(super) fn arguments(call: Command, guards: &Guards) -> Command {
    let call = call.number(listing::INDEXED_AT_ONCE).number(FLOORS_MAX);
    let call = call.number(guards.ranges.len() as u64);
    let call = call.args(guards.ranges.iter().flat_map(listing::bounds));
    guards.keys.iter().fold(call, |call, (key, read)| {
        call.arg(key.as_str()).arg(read.as_ref().map(names::latest_version).unwrap_or_default())
    })
}

impl RedisStore {
    pub(super) fn guard_support(&self) -> GuardSupport {
        match (self.names.partitions(), &self.claimant) {
            ([_], _) => GuardSupport::KeysAndRanges,
            (_, Some(_)) => GuardSupport::Keys,
            (_, None) => GuardSupport::Nothing(
                "its store in a Redis cluster was not created with --redis-isolation",
            ),
        }
    }

    /// What to tell the node about a commit that was not made.
    pub(super) async fn not_made(
        &self,
        commit: &Commit,
        guards: Option<&Guards>,
        fault: Fault,
    ) -> StorageError {
        if !matches!(fault.kind, FaultKind::Stale | FaultKind::Conflict) {
            return fault.into();
        }
        // The node sends another commit, whose versions have other names.
        self.delete_versions_of(commit).await;
        match guards.filter(|_| fault.kind == FaultKind::Conflict) {
            Some(guards) => self
                .conflict(guards, commit.version.timestamp)
                .await
                .unwrap_or_else(StorageError::from),
            None => fault.into(),
        }
    }

    /// The newer versions of the checked keys, and the versions of new keys in the checked ranges, as an error.
    async fn conflict(&self, guards: &Guards, at: Timestamp) -> Result<StorageError> {
        let keys: Vec<Key> = guards.keys.iter().map(|(key, _)| key.clone()).collect();
        let latest = self.latest_commits(&keys).await?.into_iter().zip(&guards.keys);
        let mut newer: Vec<_> = latest
            .filter_map(|(latest, (_, read))| latest.filter(|l| Some(&l.version) > read.as_ref()))
            .collect();
        for range in &guards.ranges {
            newer.extend(self.new_in_range(range, guards, at).await?);
        }
        let newer: BTreeMap<_, _> =
            newer.into_iter().map(|commit| (commit.version.clone(), commit)).collect();
        Ok(StorageError::Conflict(newer.into_values().collect()))
    }

    /// The commits of the first keys in a range that a transaction with the place `at` has missed.
    async fn new_in_range(
        &self,
        range: &KeyRange,
        guards: &Guards,
        at: Timestamp,
    ) -> Result<Vec<Arc<Commit>>> {
        let mut rest = range.clone();
        loop {
            let mut page = self.page_of_keys(&rest, PAGE_KEYS).await?;
            rest.after = page.keys.last().cloned();
            page.keys.retain(|key| guards.expected(key).is_none());
            let latest = self.latest_commits(&page.keys).await?.into_iter().zip(&page.keys);
            let new = latest.filter_map(|(latest, key)| latest.filter(|l| l.is_news(key, at)));
            let new: Vec<_> = new.collect();
            if page.end || !new.is_empty() {
                return Ok(new);
            }
        }
    }
}
