//! Checks that the newer version exists before a superseded version is deleted.
//!
//! In a cluster, the latest version of a key, its commit record and its value lie on several masters. Each master can
//! lose its last writes in a failover, so one of the three can exist without the others. On any server, an id whose
//! outcome was lost may have another outcome since.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;

use super::{Command, Pending, RedisStore, Result, Topology};
use aft_core::{Key, Version};

/// A version of a key, and the newer version of the same key that supersedes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SupersededVersion {
    pub key: Key,
    pub version: Version,
    pub by: Version,
}

/// Which parts of a committed version still exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Left {
    /// The value exists, and so does the record that names it.
    All,
    /// The record exists, but its value does not, or the record cannot be decoded.
    Record,
    /// No record names the version.
    Nothing,
}

impl RedisStore {
    /// Splits the latest versions of keys. Returns the versions that still exist, and the keys without any existing newer
    /// version.
    pub(super) async fn existing(&self, newest: Pending) -> Result<(Pending, BTreeSet<String>)> {
        let (newest, missing) = self.split(newest).await?;
        // Another node may have superseded and collected a commit meanwhile.
        let keys: Vec<_> = missing.keys().cloned().collect();
        let stored = self.stored_latest_versions(&keys).await?;
        let stored = missing.iter().zip(stored).filter_map(|((key, version), stored)| {
            let stored = self.readable(stored).flatten()?;
            (stored > *version).then(|| (key.clone(), stored))
        });
        let (newer, _) = self.split(stored.collect()).await?;
        let lost = keys.iter().filter(|key| !newer.contains_key(*key));
        Ok((newest, lost.map(|key| key.as_str().to_owned()).collect()))
    }

    /// Splits versions into those that exist completely and all others.
    pub(super) async fn split(&self, versions: Pending) -> Result<(Pending, Pending)> {
        let left = self.left(versions.iter()).await?;
        let (all, others): (Vec<_>, Vec<_>) =
            versions.into_iter().zip(left).partition(|(_, left)| *left == Left::All);
        let versions = |of: Vec<(_, _)>| of.into_iter().map(|(version, _)| version).collect();
        Ok((versions(all), versions(others)))
    }

    /// Returns the superseded versions whose newer version exists. If a stored latest version has no commit record,
    /// replaces it by the newest version that it would have superseded.
    pub(super) async fn confirm(
        &self,
        superseded: Vec<SupersededVersion>,
    ) -> Result<Vec<SupersededVersion>> {
        let left = self.left(superseded.iter().map(|gone| (&gone.key, &gone.by))).await?;
        let mut lost: BTreeMap<&Key, &SupersededVersion> = BTreeMap::new();
        for (stays, _) in superseded.iter().zip(&left).filter(|(_, left)| **left == Left::Nothing) {
            let newest = lost.entry(&stays.key).or_insert(stays);
            if newest.version < stays.version {
                *newest = stays;
            }
        }
        let lowered = lost.into_values();
        let lowered =
            lowered.map(|stays| self.lower_to(&stays.key, &stays.by, Some(&stays.version)));
        try_join_all(lowered).await?;
        let confirmed = superseded.into_iter().zip(left).filter(|(_, left)| *left == Left::All);
        Ok(confirmed.map(|(gone, _)| gone).collect())
    }

    /// Finds out which parts of each version still exist. The result has the order of `versions`.
    async fn left<'a>(
        &self,
        versions: impl Iterator<Item = (&'a Key, &'a Version)> + Clone,
    ) -> Result<Vec<Left>> {
        let outcomes = self.outcomes(versions.clone().map(|(_, version)| version)).await?;
        let mut left: Vec<_> = versions
            .clone()
            .map(|(key, version)| match self.readable(outcomes.writer(key, version)) {
                Some(Some(_)) => Left::All,
                Some(None) => Left::Nothing,
                None => Left::Record,
            })
            .collect();
        // A single server stores values before their record, and can only lose its last writes. So if the record exists,
        // the values exist too.
        if self.server.topology == Topology::Cluster {
            let found = left.iter_mut().zip(versions).filter(|(left, _)| **left == Left::All);
            let (found, names): (Vec<_>, Vec<_>) = found
                .map(|(left, (key, version))| (left, self.names.version(key, version)))
                .unzip();
            let asked = names.iter().map(|name| Command::new("EXISTS").arg(name));
            for (left, count) in found.into_iter().zip(self.server.ask_each::<u64>(asked).await?) {
                if count == 0 {
                    *left = Left::Record;
                }
            }
        }
        Ok(left)
    }
}
