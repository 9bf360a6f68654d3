//! Reads the latest versions of keys together with their records and small values, in one round trip to a single server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::listing::INDEXED_AT_ONCE;
use super::summaries::Summary;
use super::{NAMES_MAX, Partition, RedisStore, Result, Script, names, outcomes};
use aft_core::reserved::MESSAGES;
use aft_core::{Commit, Key, Outcome, Version};
use aft_storage::excerpts::{self, FoundCommit};
use aft_storage::{LatestVersion, codec};

/// Most concurrent script calls of one look-up.
const CALLS_AT_ONCE: usize = 64;

/// What `look_up.lua` returns for one key.
pub(super) type Stored = Vec<Option<Bytes>>;

type Found = Vec<Option<LatestVersion>>;

/// The form in which a look-up returns large commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Records {
    Whole,
    Excerpts,
}

/// What each script call of one look-up asks for.
#[derive(Clone, Copy)]
struct Wanted {
    records: Records,
    bytes_max: usize,
    must_index: bool,
}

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
        records: Records,
    ) -> Result<Found> {
        // A node that follows the log asks for a hinted message before its scan has found the commit.
        let is_message =
            matches!(keys, [key] if bytes_max > 0 && key.as_str().starts_with(MESSAGES));
        let must_index = is_message || self.answers_without_log.load(Ordering::Relaxed);
        let is_small = keys.len() <= NAMES_MAX;
        match self.only_partition() {
            Some(only) if records == Records::Excerpts || (is_small && must_index) => {
                let bytes_max = if is_small { bytes_max } else { 0 };
                let wanted = Wanted { records, bytes_max, must_index };
                if let Some(found) = self.look_up_in_parts(only, keys, wanted).await? {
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

    /// The server serves no other request during a script, so each call has few keys.
    async fn look_up_in_parts(
        &self,
        of: &Partition,
        keys: &[Key],
        wanted: Wanted,
    ) -> Result<Option<Found>> {
        let calls = keys.chunks(NAMES_MAX).map(|some| self.look_up_part(of, some, wanted));
        let calls: Vec<_> = calls.collect();
        let parts: Vec<_> = stream::iter(calls).buffered(CALLS_AT_ONCE).try_collect().await?;
        Ok(parts.into_iter().collect::<Option<Vec<_>>>().map(|parts| parts.concat()))
    }

    async fn look_up_part(
        &self,
        of: &Partition,
        keys: &[Key],
        Wanted { records, bytes_max, must_index }: Wanted,
    ) -> Result<Option<Found>> {
        let versions = self.names.versions();
        let mut names: Vec<&str> =
            vec![&of.outcomes, &of.log, &of.latest_versions, &of.keys, &of.indexed, &versions];
        names.extend((records == Records::Excerpts).then_some(of.summaries.as_str()));
        let call = self.server.call(Script::Latest, &names);
        let call = call.number(if must_index { INDEXED_AT_ONCE } else { 0 });
        let call = call.number(bytes_max as u64).args(keys.iter().map(Key::as_str));
        loop {
            if let (0, stored) = self.server.ask::<(u64, Vec<Stored>)>(call.clone()).await? {
                return Ok(match records {
                    Records::Whole => Decoder::default().decode(keys, stored),
                    Records::Excerpts => self.decode_look_up(keys, stored),
                });
            }
        }
    }

    /// Decodes a look-up that has asked for excerpts. `None` if a latest version or its record is damaged or missing.
    pub(super) fn decode_look_up(&self, keys: &[Key], stored: Vec<Stored>) -> Option<Found> {
        let mut decoder = Decoder::default();
        let found = decoder.decode(keys, stored)?;
        self.summarize_found(decoder.whole.values());
        Some(found)
    }
}

/// The records of one look-up. Only the first key of a commit has the record.
#[derive(Default)]
struct Decoder {
    whole: BTreeMap<Version, Arc<Commit>>,
    summaries: BTreeMap<Version, Summary>,
}

impl Decoder {
    fn decode(&mut self, keys: &[Key], stored: Vec<Stored>) -> Option<Found> {
        let (mut commits, mut values) = (Vec::new(), Vec::new());
        for (key, stored) in keys.iter().zip(stored) {
            let [Some(head), record, value, end @ ..] = &stored[..] else {
                commits.push(None);
                values.push(None);
                continue;
            };
            let version = names::parse_latest_version(head)?;
            commits.push(Some(match end {
                [Some(end)] => self.summary(&version, record.as_ref())?.with_end(end)?,
                _ => self.whole_record(key, &version, record.as_ref())?,
            }));
            // The read of a value on its own reports its damage.
            values
                .push(value.clone().and_then(|one| codec::decode_version(key, &version, one).ok()));
        }
        let found = excerpts::of_one_moment(keys, commits).into_iter().zip(values);
        let found = found.map(|(commit, value)| Some(LatestVersion { commit: commit?, value }));
        Some(found.collect::<Found>()).filter(|found| found.len() == keys.len())
    }

    fn summary(&mut self, version: &Version, stored: Option<&Bytes>) -> Option<&Summary> {
        if let Some(stored) = stored {
            self.summaries.insert(version.clone(), Summary::decode(version, stored)?);
        }
        self.summaries.get(version)
    }

    fn whole_record(
        &mut self,
        key: &Key,
        version: &Version,
        stored: Option<&Bytes>,
    ) -> Option<FoundCommit> {
        if let Some(stored) = stored
            && let Ok(Outcome::Committed(commit)) =
                outcomes::decode(&version.writer.transaction_id(), stored)
        {
            self.whole.insert(commit.version.clone(), commit);
        }
        let commit = self.whole.get(version).filter(|commit| commit.written(key).is_some())?;
        Some(FoundCommit { commit: commit.clone(), omitted: None })
    }
}
