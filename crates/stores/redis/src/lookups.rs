//! Reads the latest versions of keys together with their records and small values, in one round trip to a single server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::listing::INDEXED_AT_ONCE;
use super::{NAMES_MAX, Partition, RedisStore, Result, Script, names, outcomes};
use aft_core::reserved::MESSAGES;
use aft_core::{Commit, Key, Outcome, Version};
use aft_storage::{LatestVersion, codec};

/// What `look_up.lua` returns for one key.
pub(super) type Stored = [Option<Bytes>; 3];

impl RedisStore {
    /// From now on, each look-up covers every acknowledged commit, for a node that follows no log. Otherwise the stored latest
    /// versions are about a second late. Has no effect in a cluster.
    pub fn answer_without_log(&self) {
        self.answers_without_log.store(true, Ordering::Relaxed);
    }

    /// See [`Storage::read_latest`](aft_storage::Storage::read_latest).
    pub(super) async fn look_up(
        &self,
        keys: &[Key],
        bytes_max: usize,
    ) -> Result<Vec<Option<LatestVersion>>> {
        // A node that follows the log asks for a hinted message before its scan has found the commit.
        let is_message =
            matches!(keys, [key] if bytes_max > 0 && key.as_str().starts_with(MESSAGES));
        let must_index = is_message || self.answers_without_log.load(Ordering::Relaxed);
        // The server serves no other request during a script.
        let is_small = (1..=NAMES_MAX).contains(&keys.len());
        match self.only_partition() {
            Some(only) if is_small && (must_index || bytes_max > 0) => {
                let stored = self.stored_latest(only, keys, bytes_max, must_index).await?;
                if let Some(found) = decode(keys, stored) {
                    return Ok(found);
                }
            }
            Some(_) if must_index => self.index_log().await?,
            None if self.keeps_versions.load(Ordering::Relaxed) => {
                return Ok(LatestVersion::without_values(self.repaired_commits(keys).await?));
            }
            _ => {}
        }
        // This way also names what is damaged, and starts its repair.
        Ok(LatestVersion::without_values(self.latest_commits(keys).await?))
    }

    async fn stored_latest(
        &self,
        of: &Partition,
        keys: &[Key],
        bytes_max: usize,
        must_index: bool,
    ) -> Result<Vec<Stored>> {
        let versions = self.names.versions();
        let names = [&of.outcomes, &of.log, &of.latest_versions, &of.keys, &of.indexed, &versions];
        let call = self.server.call(Script::Latest, &names.map(String::as_str));
        let call = call.number(if must_index { INDEXED_AT_ONCE } else { 0 });
        let call = call.number(bytes_max as u64).args(keys.iter().map(Key::as_str));
        loop {
            if let (0, found) = self.server.ask::<(u64, Vec<Stored>)>(call.clone()).await? {
                return Ok(found);
            }
        }
    }
}

/// `None` if a latest version or its record is damaged or missing.
pub(super) fn decode(keys: &[Key], stored: Vec<Stored>) -> Option<Vec<Option<LatestVersion>>> {
    let mut commits: BTreeMap<Version, Arc<Commit>> = BTreeMap::new();
    let mut found = Vec::with_capacity(keys.len());
    for (key, [head, outcome, value]) in keys.iter().zip(stored) {
        let Some(head) = head else {
            found.push(None);
            continue;
        };
        let version = names::parse_latest_version(&head)?;
        if let Some(outcome) = outcome
            && let Ok(Outcome::Committed(commit)) =
                outcomes::decode(&version.writer.transaction_id(), &outcome)
        {
            commits.insert(commit.version.clone(), commit);
        }
        let commit = commits.get(&version).filter(|commit| commit.written(key).is_some())?.clone();
        // The read of a value on its own reports its damage.
        let value = value.and_then(|value| codec::decode_version(key, &version, value).ok());
        found.push(Some(LatestVersion { commit, value }));
    }
    Some(found).filter(|found| found.len() == keys.len())
}
