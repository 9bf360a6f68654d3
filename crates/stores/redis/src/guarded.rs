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
//! A range may have more deleted keys than a script can examine in a few milliseconds. Then the sidecar examines the range page by
//! page, and the script looks only at the commits that have arrived since.
//!
//! In a cluster, the log and the latest versions lie on several servers, where no script reaches both. See `claims`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::{Command, Fault, FaultKind, RedisStore, Result, listing, names, outcomes};
use aft_core::{Commit, Key, KeyRange, Timestamp};
use aft_storage::queue::needs_floor;
use aft_storage::{GuardSupport, Guards, LogScope, StorageError, codec};

/// Largest number of floors. With more, the greatest one counts for all keys.
const FLOORS_MAX: u64 = 65_536;
/// Number of keys that are examined at once in the search for the new keys of a range.
const PAGE_KEYS: usize = 1_000;

/// Most keys of a commit that its own script indexes. The next script indexes a larger commit in steps.
const INDEXED_AT_COMMIT_MAX: usize = 100;

/// What the script of a guarded commit checks.
#[derive(Clone)]
pub(super) struct Checks<'a> {
    pub guards: &'a Guards,
    /// The commit must be above the latest versions of the keys that it writes.
    is_latest: bool,
    /// The ranges are unchanged up to the log entry with this number, in this history of the server.
    examined: Option<(u64, u64)>,
    /// A key that the sidecar has found new in a range. The script reports the conflict, unless the id has an outcome.
    new_key: Option<Key>,
}

impl<'a> Checks<'a> {
    /// `None` if there is nothing to check.
    pub fn of(guards: &'a Guards) -> Option<Self> {
        let has_any = !guards.keys.is_empty() || !guards.ranges.is_empty();
        has_any.then_some(Self { guards, is_latest: false, examined: None, new_key: None })
    }

    /// The checks of [`commit_as_latest`](aft_storage::Storage::commit_as_latest).
    pub fn as_latest(guards: &'a Guards) -> Self {
        Self { guards, is_latest: true, examined: None, new_key: None }
    }

    /// Adds the arguments that only guarded commits have.
    pub fn arguments(&self, call: Command, commit: &Commit) -> Command {
        let Guards { keys, ranges, is_exact } = self.guards;
        let is_small = commit.keys.len() <= INDEXED_AT_COMMIT_MAX;
        let written = if is_small { &commit.keys[..] } else { &[] };
        let call = call.number(listing::INDEXED_AT_ONCE).number(FLOORS_MAX);
        let call = call.arg(self.examined.map(|(entry, _)| entry.to_string()).unwrap_or_default());
        let call = call.arg(names::latest_version(&commit.version));
        let call = call.number(written.len() as u64).number(ranges.len() as u64);
        let call = call.number(u64::from(*is_exact) + 2 * u64::from(self.is_latest));
        let (floored, others): (Vec<_>, Vec<_>) = keys.iter().partition(|(key, _)| {
            needs_floor(key.as_str().as_bytes(), commit.written(key).is_some())
        });
        let call = call.number(others.len() as u64);
        let call = call.args(written.iter().map(|written| written.key.as_str()));
        let call = call.args(ranges.iter().flat_map(listing::bounds));
        let call = call.args(self.new_key.iter().flat_map(|key| [key.as_str(), ""]));
        floored.into_iter().chain(others).fold(call, |call, (key, read)| {
            call.arg(key.as_str()).arg(read.as_ref().map(names::latest_version).unwrap_or_default())
        })
    }

    /// A key in the ranges that a transaction with the place `at` has missed, if this commit has written one.
    fn missed_in(&self, commit: &Commit, at: Timestamp) -> Option<Key> {
        let is_missed = |key: &&Key| {
            self.guards.ranges.iter().any(|range| range.contains(key))
                && self.guards.expected(key).is_none()
                && commit.is_news(key, at)
        };
        commit.keys.iter().map(|written| &written.key).find(is_missed).cloned()
    }
}

impl RedisStore {
    pub(super) fn guard_support(&self) -> GuardSupport {
        match (self.names.partitions(), &self.claimant) {
            ([_], _) => GuardSupport::KeysAndRanges,
            (_, Some(_)) => GuardSupport::Keys,
            (_, None) => GuardSupport::Nothing(
                "its store in a Redis cluster was created without isolation levels (--redis-isolation)",
            ),
        }
    }

    /// Examines ranges that are too wide for the script: all their keys at first, and then the commits since.
    pub(super) async fn examine(&self, checks: &mut Checks<'_>, at: Timestamp) -> Result<()> {
        let (history, of) = (self.history().await?, &self.names.partitions()[0]);
        let mut entry = match checks.examined.take() {
            Some((entry, known)) if known == history => entry,
            _ => {
                let last = Command::new("MGET").arg(&of.sequence);
                let [last] = self.server.ask::<[Option<u64>; 1]>(last).await?;
                for range in &checks.guards.ranges {
                    let new = self.new_in_range(range, checks.guards, at).await?;
                    checks.new_key = new.into_iter().next().map(|(key, _)| key);
                    if checks.new_key.is_some() {
                        return Ok(());
                    }
                }
                last.unwrap_or(0)
            }
        };
        loop {
            let ([last, more, _], stored) = self.part(of, entry, LogScope::All).await?;
            for stored in stored {
                let commit = codec::decode_commit(outcomes::record(&stored)?)?;
                checks.new_key = checks.missed_in(&commit, at);
                if checks.new_key.is_some() {
                    return Ok(());
                }
            }
            entry = last;
            if more == 0 {
                checks.examined = Some((entry, history));
                return Ok(());
            }
        }
    }

    /// What to tell the node about a commit that was not made.
    pub(super) async fn not_made(
        &self,
        commit: &Commit,
        values: &[Bytes],
        guards: Option<&Guards>,
        fault: Fault,
    ) -> StorageError {
        if !matches!(fault.kind, FaultKind::Stale | FaultKind::Conflict) {
            return fault.into();
        }
        // The node sends another commit, whose versions have other names.
        self.delete_versions_of(commit, values).await;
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
            let new = self.new_in_range(range, guards, at).await?;
            newer.extend(new.into_iter().map(|(_, commit)| commit));
        }
        let newer: BTreeMap<_, _> =
            newer.into_iter().map(|commit| (commit.version.clone(), commit)).collect();
        Ok(StorageError::Conflict(newer.into_values().collect()))
    }

    /// The first keys in a range that a transaction with the place `at` has missed, with their commits.
    async fn new_in_range(
        &self,
        range: &KeyRange,
        guards: &Guards,
        at: Timestamp,
    ) -> Result<Vec<(Key, Arc<Commit>)>> {
        let mut rest = range.clone();
        loop {
            let mut page =
                self.page_of_keys(super::listing::Walk::upwards(&rest), PAGE_KEYS).await?;
            rest.after = page.keys.last().cloned();
            page.keys.retain(|key| guards.expected(key).is_none());
            let latest = self.latest_commits(&page.keys).await?.into_iter().zip(&page.keys);
            let new = latest.filter_map(|(latest, key)| {
                Some((key.clone(), latest.filter(|latest| latest.is_news(key, at))?))
            });
            let new: Vec<_> = new.collect();
            if page.end || !new.is_empty() {
                return Ok(new);
            }
        }
    }
}
