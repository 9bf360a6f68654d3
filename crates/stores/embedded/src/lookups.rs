//! Finds versions for a node whose version index is only a cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::engine::Engine;
use super::machine::Table;
use super::names;
use super::summaries::Summaries;
use aft_core::{Commit, Key, Outcome, Survey, Timestamp, Version};
use aft_storage::excerpts::{self, FoundCommit, SurveyRequest};
use aft_storage::{OlderVersion, StorageError};

/// The look-ups of one call. Keys of one commit share its record.
pub(super) struct Lookups<'a> {
    engine: &'a Engine,
    records: BTreeMap<Version, Arc<Commit>>,
    summaries: &'a Summaries,
    /// Number of summaries when the call began. The store had their commits during the whole call.
    summaries_before: u64,
}

impl<'a> Lookups<'a> {
    pub fn new(engine: &'a Engine, summaries: &'a Summaries) -> Self {
        Self { engine, records: BTreeMap::new(), summaries, summaries_before: summaries.added() }
    }

    /// The commits that wrote the latest versions of keys. Large ones may be excerpts.
    pub fn latest_excerpts(
        &mut self,
        keys: &[Key],
    ) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
        let mut found = Vec::with_capacity(keys.len());
        for key in keys {
            let version = self.engine.latest_version(key)?;
            found.push(match version.as_ref().and_then(|version| self.summary(key, version)) {
                None => {
                    self.writer(key, version)?.map(|commit| FoundCommit { commit, omitted: None })
                }
                summary => summary,
            });
        }
        Ok(excerpts::of_one_moment(keys, found))
    }

    fn summary(&self, key: &Key, version: &Version) -> Option<FoundCommit> {
        self.summaries.find(key, version, self.summaries_before)
    }

    /// The commit that wrote the latest version of a key.
    pub fn latest(&mut self, key: &Key) -> Result<Option<Arc<Commit>>, StorageError> {
        self.writer(key, self.engine.latest_version(key)?)
    }

    fn writer(
        &mut self,
        key: &Key,
        latest: Option<Version>,
    ) -> Result<Option<Arc<Commit>>, StorageError> {
        let Some(version) = latest else { return Ok(None) };
        match self.record(version)? {
            Some(commit) => Ok(Some(commit)),
            // The version was collected a moment ago, or the store is damaged.
            None => self.engine.head(key),
        }
    }

    /// The newest version of a key that the store has before `bound`. The caller checks whether a newer one was deleted.
    pub fn older(&mut self, key: &Key, bound: Timestamp) -> Result<OlderVersion, StorageError> {
        let from = names::versions_of(key);
        let before = [&from[..], &bound.0.to_be_bytes()[..]].concat();
        let found = self.engine.tables().last_key_between(Table::Versions, &from, &before)?;
        let Some(name) = found else { return Ok(OlderVersion::Never) };
        let (_, version) = names::parse_version(&name)?;
        let commit = match self.summary(key, &version) {
            Some(summary) => Some(summary.for_key(key)),
            None => self.record(version)?,
        };
        Ok(commit.map_or(OlderVersion::Collected, OlderVersion::Committed))
    }

    fn record(&mut self, version: Version) -> Result<Option<Arc<Commit>>, StorageError> {
        if let Some(known) = self.records.get(&version) {
            return Ok(Some(known.clone()));
        }
        match self.engine.outcome(&version.writer.transaction_id())? {
            Some(Outcome::Committed(commit)) if !commit.keys.is_empty() => {
                self.summaries.note(&commit);
                self.records.insert(version, commit.clone());
                Ok(Some(commit))
            }
            _ => Ok(None),
        }
    }
}

/// See [`Storage::survey`](aft_storage::Storage::survey). A running process loses no commit that it has shown, so the store has
/// all commits of the request.
pub(super) fn survey(engine: &Engine, request: SurveyRequest) -> Result<Survey, StorageError> {
    let SurveyRequest { commits, mut keys, ranges, listed_max } = request;
    for range in &ranges {
        let page = engine.keys(range, listed_max)?;
        if !page.end {
            return Ok(Survey::default());
        }
        keys.extend(page.keys);
    }
    let mut survey = Survey { commits: commits.into_iter().collect(), ranges, ..Survey::default() };
    for key in keys {
        let latest = engine.latest_version(&key)?.map(|version| version.timestamp);
        survey.latest.insert(key, latest);
    }
    Ok(survey)
}
