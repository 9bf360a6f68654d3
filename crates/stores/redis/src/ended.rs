//! Deleted and expired keys leave the store.
//!
//! A sweep forgets a key when its latest version has had no value for long enough:
//!
//! 1. The walk through the outcomes finds such keys.
//! 2. The walk through the versions finds other committed versions of the same keys. A key with an older version stays: without its
//!    latest version, the older one would become the latest one again. The sweep of another node may have to delete it.
//! 3. After both walks, the sweep deletes the values and the latest versions of the other keys.
//! 4. If a commit has no versions left, the next sweep deletes its record. If a failover brings a latest version back
//!    before that, the record is still there, and the sweep repeats step 3.
//!
//! A commit of a key that arrives meanwhile is safe: step 3 deletes only the version that step 1 has seen.

use std::collections::BTreeMap;

use super::{Pending, RedisStore, Result, Script, names};
use aft_core::{Commit, Key, Timestamp, Version, WrittenKey};

/// Number of ended keys after which the sweep looks at the versions, and then continues with the outcomes.
const KEYS_MAX: usize = 100_000;
/// Largest number of keys in one script call.
const FORGOTTEN_AT_ONCE: usize = 100;

/// The keys that a sweep may forget, with their latest versions.
#[derive(Debug, Default)]
pub(super) struct EndedKeys(Pending);

impl EndedKeys {
    /// The caller has made sure that no key has an older version.
    pub fn of(versions: Pending) -> Self {
        Self(versions)
    }

    pub fn is_full(&self) -> bool {
        self.0.len() >= KEYS_MAX
    }

    /// Adds the keys of a commit that have had no value since before `before`, and have no newer version. `left` are the keys for
    /// which the store still has the commit's version.
    pub fn add(
        &mut self,
        commit: &Commit,
        left: &[&WrittenKey],
        latest: &Pending,
        before: Timestamp,
    ) {
        let version = &commit.version;
        let has_ended = |written: &&&WrittenKey| {
            written.expires < before && latest.get(&written.key) == Some(version)
        };
        if version.timestamp < before {
            self.0.extend(
                left.iter().filter(has_ended).map(|written| (written.key.clone(), version.clone())),
            );
        }
    }

    /// Keeps the keys that have another committed version than their latest one. `found` are versions in the store.
    pub async fn keep(&mut self, store: &RedisStore, found: &[(Key, Version)]) -> Result<()> {
        let is_other = |(key, version): &&(Key, Version)| {
            self.0.get(key).is_some_and(|latest| latest != version)
        };
        let others: Vec<_> = found.iter().filter(is_other).collect();
        let outcomes = store.outcomes(others.iter().map(|(_, version)| version)).await?;
        for (key, version) in others {
            // A value without a commit record is no version of the key.
            if store.readable(outcomes.writer(key, version)) != Some(None) {
                self.0.remove(key);
            }
        }
        Ok(())
    }

    /// Deletes the values and the latest versions of all keys. Returns the number of deleted values.
    pub async fn forget(&mut self, store: &RedisStore) -> Result<u64> {
        let values = self.0.iter().map(|(key, version)| (key.clone(), version.clone()));
        let values: Vec<_> = values.collect();
        // No version supersedes these.
        let deleted = store.delete_versions(&values, Timestamp(0)).await?;
        let mut by_partition: BTreeMap<Vec<&str>, Vec<(&Key, &Version)>> = BTreeMap::new();
        for (key, version) in &self.0 {
            let partition = store.names.partition_of_key(key);
            // In a cluster, a key is listed for as long as it has claims.
            let names = match store.only_partition() {
                Some(_) => vec![&partition.latest_versions[..], &partition.keys, &partition.floors],
                None => vec![&partition.latest_versions[..], &partition.forgotten],
            };
            by_partition.entry(names).or_default().push((key, version));
        }
        for (names, keys) in by_partition {
            for some in keys.chunks(FORGOTTEN_AT_ONCE) {
                let call = store.server.call(Script::ForgetKeys, &names);
                let call = some.iter().fold(call, |call, (key, version)| {
                    call.args([key.as_str(), &names::latest_version(version)])
                });
                store.server.ask::<u64>(call).await?;
            }
        }
        self.0.clear();
        Ok(deleted)
    }
}
