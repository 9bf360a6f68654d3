//! Latest versions: the node looks up the latest version of a key in the store if it has evicted the key, or may not
//! know the key's newest commits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::Replication;
use super::absent::Absent;
use crate::Turn;
use aft_core::{Commit, Key, Map, Timestamp, Version};
use aft_storage::LatestVersion;

/// Most entries of [`LatestVersions::collected`]. Without its entry, a deleted key costs one more aborted transaction.
const COLLECTED_MAX: usize = 65_536;

/// What this node knows about latest versions in the store.
#[derive(Debug)]
pub(crate) struct LatestVersions {
    /// Keys that are being looked up, each with the number of lookups. These keys are not evicted in the meantime,
    /// because the store's answer may be older than what this node knows by then.
    open: Map<Key, usize>,
    /// Number of keys that this node has looked up since it started.
    looked_up: u64,
    /// Keys that had no version in the store a moment ago.
    pub(super) absent: Absent,
    /// Versions that the store has deleted, by key. An entry stays until the store returns the
    /// key's current latest version.
    collected: Map<Key, Collected>,
    /// Keys without a value in the store, by version, until the store tells whether it has the commit.
    values_missing: Map<Version, Vec<Key>>,
}

/// A version whose value the store has deleted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Collected {
    version: Version,
    /// The store has forgotten the outcome, too. Its log may still name the commit.
    is_forgotten: bool,
}

impl LatestVersions {
    pub(super) fn new(keep: Duration, hasher: &FixedState) -> Self {
        Self {
            open: Map::with_hasher(hasher.clone()),
            looked_up: 0,
            absent: Absent::new(keep, hasher),
            collected: Map::with_hasher(hasher.clone()),
            values_missing: Map::with_hasher(hasher.clone()),
        }
    }

    /// Drops what the store has answered. The open lookups stay.
    pub(super) fn forget_answers(&mut self, keep: Duration, hasher: &FixedState) {
        self.absent = Absent::new(keep, hasher);
        self.collected.clear();
        self.values_missing.clear();
    }

    /// Begins a lookup of keys in the store.
    pub(crate) fn begin(&mut self, keys: &[Key]) {
        self.looked_up += keys.len() as u64;
        keys.iter().for_each(|key| *self.open.entry(key.clone()).or_default() += 1);
    }

    /// Ends a lookup that was answered or given up.
    pub(crate) fn end(&mut self, keys: &[Key]) {
        for key in keys {
            if let Some(count) = self.open.get_mut(key) {
                *count -= 1;
                if *count == 0 {
                    self.open.remove(key);
                }
            }
        }
    }

    /// Number of keys that this node has looked up since it started.
    pub(crate) fn looked_up(&self) -> u64 {
        self.looked_up
    }

    /// Number of keys that are being looked up.
    pub(crate) fn open(&self) -> usize {
        self.open.len()
    }

    pub(super) fn is_looked_up(&self, key: &Key) -> bool {
        self.open.contains_key(key)
    }

    /// Notes that the store has no value for this version of a key. The node asks the store about the commit next.
    pub(crate) fn value_missing(&mut self, key: &Key, version: &Version) {
        self.values_missing.entry(version.clone()).or_default().push(key.clone());
    }

    /// Handles the answer about a commit whose values were missing. If the store has the commit, it has deleted these
    /// values.
    pub(super) fn commit_looked_up(&mut self, version: &Version, is_stored: bool) {
        let Some(keys) = self.values_missing.remove(version).filter(|_| is_stored) else { return };
        keys.into_iter().for_each(|key| self.note_collected(key, version, false));
    }

    pub(super) fn note_collected(&mut self, key: Key, version: &Version, is_forgotten: bool) {
        if self.collected.len() > COLLECTED_MAX {
            self.collected.clear();
        }
        let collected = Collected { version: version.clone(), is_forgotten };
        if self.collected.get(&key) < Some(&collected) {
            self.collected.insert(key, collected);
        }
    }

    /// Notes that the keys of a commit have a version now.
    pub(super) fn appeared(&mut self, commit: &Commit) {
        if !self.absent.is_empty() {
            commit.keys.iter().for_each(|written| self.absent.forget(&written.key));
        }
    }
}

impl Replication {
    /// Whether the latest version of a key must be looked up in the store.
    pub(crate) fn lacks_latest_version(&self, now: Duration, key: &Key) -> bool {
        self.config.collects
            && (self.index.is_partial(key) || self.is_reloading())
            && !self.latest_versions.absent.contains(key, now)
    }

    /// The newest known version of a key that the store has confirmed.
    pub(crate) fn newest_confirmed(&self, key: &Key) -> Option<Arc<Commit>> {
        let mut known = self.index.known(key).versions.iter().rev();
        known.find(|commit| self.unconfirmed_commits.get(&commit.version).is_none()).cloned()
    }

    /// Caches the values that have come with a look-up of keys. Returns the commits.
    pub(crate) fn cache_values(
        &mut self,
        keys: &[Key],
        found: Vec<Option<LatestVersion>>,
    ) -> Vec<Option<Arc<Commit>>> {
        let commits = keys.iter().zip(found).map(|(key, latest)| {
            let LatestVersion { commit, value } = latest?;
            if let Some(value) = value {
                self.values.insert(key.clone(), commit.version.clone(), &value);
            }
            Some(commit)
        });
        commits.collect()
    }

    /// Handles the latest version of a key in the store.
    pub(crate) fn latest_version_found(
        &mut self,
        turn: &mut Turn<'_>,
        key: &Key,
        mut head: Option<&Arc<Commit>>,
    ) {
        // A store with plain keys never forgets a deleted key. If it has no version, it has lost them.
        let collected = self.latest_versions.collected.remove(key);
        let collected = collected.filter(|_| head.is_some() || !self.config.plain_keys);
        if let Some(Collected { version: collected, is_forgotten }) = collected {
            // If the store has no newer version, the key itself was deleted since. The store may still name an older version,
            // which reached its log after the deletion had left it.
            let may_be_forgotten = self.config.forgets_keys()
                && collected.timestamp < self.deletions_may_be_gone_before(turn.now);
            head = head.filter(|head| !(may_be_forgotten && head.version < collected));
            head = head.filter(|head| !(is_forgotten && head.version == collected));
            self.index.forget_up_to(key, &collected);
            if head.is_none() {
                self.forgotten_keys.note(key, &collected);
                let after = Timestamp(collected.timestamp.0.saturating_add(1));
                self.forgotten_before = self.forgotten_before.max(after);
            }
        }
        self.index.install_latest_version(key, head);
        if let Some(commit) = head {
            self.learned += 1;
            self.confirm_commit(commit);
            self.follow_clock(turn.now, commit.version.timestamp);
        } else if self.index.known(key).versions.is_empty() {
            self.latest_versions.absent.note(key.clone(), turn.now.elapsed);
        } else if self.maybe_deleted(turn.now, key).is_some() {
            // Reads ask again, until one of them has the proof.
            self.index.mark_incomplete(key);
        }
        if self.config.mode().looks_up_each_read() {
            // The answer serves only the request that has asked.
            self.index.mark_incomplete(key);
        }
    }

    /// Corrects the keys that were just `asked` for by the commits of all keys of one `read`.
    ///
    /// An old commit may reach the store after a newer deletion has left it. The store then has an outdated version or value of
    /// that key for good. A read that took it could not read the other keys of the newer commits.
    pub(crate) fn compare_latest_versions(
        &mut self,
        turn: &mut Turn<'_>,
        asked: &[Key],
        read: &[Key],
    ) {
        if read.len() < 2 || !self.config.forgets_keys() {
            return;
        }
        let newest = read.iter().filter_map(|key| self.newest_confirmed(key));
        let old = newest.filter(|commit| self.may_have_forgotten_keys(turn.now, commit));
        let old: BTreeMap<_, _> = old.map(|commit| (commit.version.clone(), commit)).collect();
        let asked: BTreeSet<_> = asked.iter().collect();
        for commit in old.values() {
            // Each of the two lists may be very long.
            let keys: Vec<_> = match commit.keys.len() < asked.len() {
                true => {
                    commit.keys.iter().map(|w| &w.key).filter(|key| asked.contains(key)).collect()
                }
                false => {
                    asked.iter().copied().filter(|key| commit.written(key).is_some()).collect()
                }
            };
            for key in keys {
                match self
                    .index
                    .known(key)
                    .versions
                    .last()
                    .map(|known| known.version < commit.version)
                {
                    Some(true) => self.latest_version_found(turn, key, Some(commit)),
                    None if !commit.has_value(key, Timestamp(0)) => {
                        self.forgotten_keys.note(key, &commit.version);
                    }
                    Some(false) | None => {}
                }
            }
        }
    }

    /// Handles an entry of the store's log that could not be read. The node looks up each key in the store before the
    /// next read. Otherwise a read could miss the entry's versions.
    pub(crate) fn distrust_log(&mut self) {
        self.news.note_gap();
        if self.config.collects {
            self.index.mark_all_incomplete();
            self.latest_versions.absent.keep_for(self.config.absent_ttl);
        } else {
            // There are no latest versions to look up. The store can still refuse a version that a lost commit has superseded.
            self.values.clear();
        }
    }

    /// Like [`is_gone`](Self::is_gone), unless this node knows a newer version that explains the deletion. A look-up would raise
    /// the floor of the key, and so take the older versions from other transactions, too.
    pub(crate) fn version_is_gone(&mut self, key: &Key, version: &Version) {
        if self.newest_confirmed(key).is_none_or(|newest| newest.version <= *version) {
            self.is_gone(key);
        }
    }

    /// Notes that the store has deleted a version of `key`. So the store has a newer version that this node does not
    /// know.
    pub(crate) fn is_gone(&mut self, key: &Key) {
        if self.config.collects {
            self.index.mark_incomplete(key);
        }
    }
}
