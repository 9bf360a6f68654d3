//! What leaves the version index: superseded versions, and keys that are evicted. A commit that the store has not
//! confirmed supersedes nothing, and its keys are not evicted.

use std::sync::Arc;

use super::{Replication, nanos};
use crate::Now;
use aft_core::{Commit, IndexLimits, Key, Timestamp, Version};

impl Replication {
    /// Returns the keys that have superseded versions, each with its newest version.
    pub(crate) fn take_superseded(&mut self) -> Vec<(Key, Arc<Commit>)> {
        self.index.take_superseded()
    }

    /// Lets the cache drop the values that a commit has overwritten before it drops others.
    pub(crate) fn note_overwritten_by(&mut self, commit: &Commit) {
        for key in commit.keys.iter().map(|written| &written.key) {
            if let Some(older) = self.index.before(key, &commit.version) {
                self.values.note_overwritten(key, older);
            }
        }
    }

    /// Drops the versions of a key that are older than `by`, at most `versions_max` of them. Returns the commits of the
    /// dropped versions.
    pub(crate) fn drop_superseded(
        &mut self,
        key: &Key,
        by: &Arc<Commit>,
        versions_max: usize,
    ) -> Vec<Arc<Commit>> {
        if self.unconfirmed_commits.get(&by.version).is_some() {
            self.index.keep_superseded(key.clone(), by.clone());
            return Vec::new();
        }
        // The newer commit may have turned out not to exist.
        if !self.index.has_at(key, &by.version) {
            self.index.look_again(key.clone());
            return Vec::new();
        }
        let older = self.index.drop_older(key, &by.version, versions_max);
        older.iter().for_each(|old| self.values.remove(key, &old.version));
        older.into_vec()
    }

    /// Drops keys that were deleted or have expired so long ago that no transaction can need their versions. Such a key reads
    /// as if it had never been written. Examines at most `max` keys. Returns the number of dropped keys.
    pub(crate) fn drop_ended(&mut self, now: Now, max: usize) -> u64 {
        // The part of the log that was not read yet may have older versions of the keys.
        let unread_ns = nanos(self.log_unread_for(now.elapsed));
        let before = Timestamp(self.keys_forgotten_before(now).0.saturating_sub(unread_ns));
        let (unconfirmed, latest_versions) = (&self.unconfirmed_commits, &self.latest_versions);
        let may_go = |key: &Key, version: &Version| {
            unconfirmed.get(version).is_none() && !latest_versions.is_looked_up(key)
        };
        let dropped = self.index.drop_ended(before, max, may_go);
        for (key, version) in &dropped {
            self.values.remove(key, version);
            self.newest_dropped = self.newest_dropped.max(version.timestamp);
        }
        dropped.len() as u64
    }

    /// Like [`Self::drop_ended`], for a store with plain keys. An old commit may bring such a key back, but only as expired.
    pub(crate) fn drop_single_use(&mut self, now: Now, max: usize) -> u64 {
        if !self.config.collects || self.clock_off(now).is_some() {
            return 0;
        }
        // As in a sweep, a transaction that still runs has begun after this time, and so finds the key expired.
        let before = self.config.superseded_before(self.ids_age_by(now));
        let (unconfirmed, latest_versions) = (&self.unconfirmed_commits, &self.latest_versions);
        let may_go = |key: &Key, version: &Version| {
            unconfirmed.get(version).is_none() && !latest_versions.is_looked_up(key)
        };
        let dropped = self.index.drop_single_use(before, max, may_go);
        for (key, version) in &dropped {
            self.values.remove(key, version);
        }
        dropped.len() as u64
    }

    /// The keys of a commit that the index may have dropped after a newer deletion. A session token or a retry can bring such a
    /// commit back, and the store has its values until the next sweep.
    pub(super) fn keys_maybe_dropped<'a>(&self, commit: &'a Commit) -> Vec<&'a Key> {
        if commit.version.timestamp > self.newest_dropped {
            return Vec::new();
        }
        let keys = commit.keys.iter().map(|written| &written.key);
        keys.filter(|key| self.index.is_new(key)).collect()
    }

    /// Selects keys to evict if the version index has too many. Returns at most `max` keys, each with its only version.
    /// The caller passes each of them to [`evict`](Self::evict) or to [`keep`](Self::keep).
    pub(crate) fn select_for_eviction(&mut self, max: usize) -> Vec<(Key, Arc<Commit>)> {
        if !self.config.collects {
            return Vec::new();
        }
        let limits = IndexLimits {
            keys: self.config.index_keys_max,
            results: self.config.index_results_max,
            bytes: self.config.index_bytes_max,
        };
        if self.config.mode().store_answers_alone() {
            self.index.trim(limits, |version| self.unconfirmed_commits.get(version).is_none());
        }
        // `evict` would keep a key that is looked up, and the caller would select it again at once.
        let must_stay = |(key, only): &(Key, Arc<Commit>)| {
            self.unconfirmed_commits.get(&only.version).is_some()
                || self.latest_versions.is_looked_up(key)
        };
        let found = self.index.to_evict(limits, max).into_iter();
        let (staying, found): (Vec<_>, Vec<_>) = found.partition(must_stay);
        self.keep(&staying);
        found
    }

    /// Keeps keys in the version index that were selected for eviction.
    pub(crate) fn keep(&mut self, selected: &[(Key, Arc<Commit>)]) {
        selected.iter().for_each(|(key, only)| _ = self.index.evict(key, &only.version, false));
    }

    /// Evicts selected keys from the version index, after the store has recorded their latest versions. Returns the
    /// number of evicted keys. A key stays if it was used in the meantime.
    pub(crate) fn evict(&mut self, selected: &[(Key, Arc<Commit>)]) -> u64 {
        let mut evicted = 0;
        for (key, only) in selected {
            let may_go = !self.latest_versions.is_looked_up(key);
            evicted += u64::from(self.index.evict(key, &only.version, may_go));
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use foldhash::fast::FixedState;

    use super::*;
    use crate::NodeConfig;
    use crate::testing::{Turns, commit, deletion, key};

    #[test]
    fn an_announced_commit_supersedes_nothing_until_the_store_confirms_it() {
        let mut turns = Turns::new();
        let config = Arc::new(NodeConfig::default());
        let mut replication = Replication::new(config, &FixedState::with_seed(1));
        let (old, new) = (commit(1, &["k"]), commit(2, &["k"]));
        replication.learn_confirmed(&mut turns.at(0), &old);
        replication.learn_unconfirmed(&mut turns.at(0), &new);
        for dropped in [Vec::new(), vec![old]] {
            for (key, by) in replication.take_superseded() {
                assert_eq!(replication.drop_superseded(&key, &by, 9), dropped);
            }
            replication.learn_confirmed(&mut turns.at(0), &new);
        }
        assert_eq!(replication.index().known(&key("k")).versions, [new]);
    }

    #[test]
    fn an_old_commit_does_not_bring_a_dropped_key_back() {
        const LATER_MS: u64 = 86_400_000;
        let mut turns = Turns::new();
        let config = NodeConfig { collects: true, shares_store: false, ..NodeConfig::default() };
        let mut replication = Replication::new(Arc::new(config), &FixedState::with_seed(1));
        let (old, deletion) = (commit(1, &["a", "k"]), deletion(2, "k", &[]));
        replication.learn_confirmed(&mut turns.at(0), &deletion);
        let later = turns.at(LATER_MS).now;
        assert!(replication.drop_ended(later, 9) > 0);
        replication.learn_confirmed(&mut turns.at(LATER_MS), &old);
        assert!(replication.lacks_latest_version(later.elapsed, &key("k")));
    }

    #[test]
    fn beside_plain_keys_only_a_future_leaves_and_only_after_the_other_keys_of_its_commit() {
        let mut turns = Turns::new();
        let config = NodeConfig { collects: true, plain_keys: true, ..NodeConfig::default() };
        let mut replication = Replication::new(Arc::new(config), &FixedState::with_seed(1));
        let newer = commit(3, &["k"]);
        replication.learn_confirmed(&mut turns.at(0), &deletion(1, "ordinary", &[]));
        replication.learn_confirmed(&mut turns.at(0), &deletion(2, "aft-future-1-a", &["k"]));
        replication.learn_confirmed(&mut turns.at(0), &newer);
        let later = turns.at(86_400_000).now;
        assert_eq!(replication.drop_single_use(later, 9), 0);
        replication.drop_superseded(&key("k"), &newer, 9);
        assert_eq!(replication.drop_single_use(later, 9), 1);
        assert!(replication.index().is_new(&key("aft-future-1-a")));
    }

    #[test]
    fn a_key_that_is_looked_up_is_not_selected_for_eviction() {
        let mut turns = Turns::new();
        let config = NodeConfig { collects: true, index_keys_max: 0, ..NodeConfig::default() };
        let mut replication = Replication::new(Arc::new(config), &FixedState::with_seed(1));
        let only = commit(1, &["k"]);
        replication.learn_confirmed(&mut turns.at(0), &only);
        replication.latest_versions.begin(&[key("k")]);
        for _ in 0..3 {
            assert!(replication.select_for_eviction(9).is_empty());
        }
        replication.latest_versions.end(&[key("k")]);
        assert_eq!(replication.select_for_eviction(9), [(key("k"), only)]);
    }
}
