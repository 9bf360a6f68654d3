//! Finds versions for a node whose version index is only a cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use aft_core::{Commit, Key, Outcome, Survey, Timestamp};
use aft_storage::excerpts::{self, FoundCommit, SurveyRequest};
use aft_storage::{LatestVersion, OlderVersion, StorageError, codec, sizes};

use crate::call::{Call, Primary, Reply, StoredRecord, SurveyCall};
use crate::names::TextRange;
use crate::repeat::mismatch;
use crate::sweep::signed;
use crate::{PostgresStore, VERSIONS_AT_ONCE, names};

impl PostgresStore {
    /// The records of the commits that wrote the latest versions of keys, which are named as stored.
    pub(crate) async fn latest_records(
        &self,
        keys: Arc<[Bytes]>,
    ) -> Result<Vec<Option<StoredRecord>>, StorageError> {
        match self.server.ask(Call::LatestVersions(keys)).await? {
            Reply::Records { records, primary } => self.confirmed(records, primary).await,
            _ => Err(mismatch()),
        }
    }

    /// See [`Storage::read_latest`](aft_storage::Storage::read_latest).
    pub(crate) async fn latest_with_values(
        &self,
        keys: &[Key],
        bytes_max: usize,
    ) -> Result<Vec<Option<LatestVersion>>, StorageError> {
        let (mut all, mut room) = (Vec::with_capacity(keys.len()), bytes_max);
        for some in keys.chunks(VERSIONS_AT_ONCE) {
            let named = some.iter().map(names::key).collect();
            let call = Call::ReadLatest(named, i64::try_from(room).unwrap_or(i64::MAX));
            let Reply::Latest { records, primary, values } = self.server.ask(call).await? else {
                return Err(mismatch());
            };
            room = room.saturating_sub(sizes::total(&values));
            all.extend(self.latest_of(some, records, primary, values).await?);
        }
        Ok(all)
    }

    /// The latest versions of keys that one statement has found, when the standbys have them.
    pub(crate) async fn latest_of(
        &self,
        keys: &[Key],
        records: Vec<Option<StoredRecord>>,
        primary: Option<Primary>,
        values: Vec<Option<Bytes>>,
    ) -> Result<Vec<Option<LatestVersion>>, StorageError> {
        let found = decode(self.confirmed(records, primary).await?)?;
        let found = excerpts::of_one_moment(keys, found).into_iter().zip(values);
        Ok(found.map(|(commit, value)| Some(LatestVersion { commit: commit?, value })).collect())
    }

    /// See [`Storage::older_versions`](aft_storage::Storage::older_versions).
    pub(crate) async fn older_commits(
        &self,
        wanted: &[(Key, Timestamp)],
    ) -> Result<Vec<OlderVersion>, StorageError> {
        let mut all = Vec::with_capacity(wanted.len());
        for some in wanted.chunks(VERSIONS_AT_ONCE) {
            let named = some.iter().map(|(key, bound)| (names::key(key), signed(*bound)));
            let call = Call::OlderVersions(named.collect());
            let Reply::Older { records, primary, collected_up_to } = self.server.ask(call).await?
            else {
                return Err(mismatch());
            };
            let collected_up_to = Timestamp(collected_up_to.cast_unsigned());
            let found = decode(self.confirmed(records, primary).await?)?.into_iter().zip(some);
            all.extend(found.map(|(found, (key, bound))| {
                OlderVersion::of(found.map(|found| found.for_key(key)), *bound, collected_up_to)
            }));
        }
        Ok(all)
    }

    /// See [`Storage::survey`](aft_storage::Storage::survey).
    pub(crate) async fn take_survey(
        &self,
        request: &SurveyRequest,
    ) -> Result<Survey, StorageError> {
        let call = SurveyCall {
            ids: request.commits.iter().map(|version| version.writer.transaction_id()).collect(),
            keys: request.keys.iter().map(names::key).collect(),
            ranges: request.ranges.iter().map(TextRange::of).collect(),
            listed_max: i32::try_from(request.listed_max + 1).unwrap_or(i32::MAX),
        };
        let Reply::Surveyed(found) = self.server.ask(Call::Survey(call.into())).await? else {
            return Err(mismatch());
        };
        let mut survey = Survey::default();
        if found.listed.len() > request.listed_max {
            return Ok(survey);
        }
        for record in found.records {
            if let Outcome::Committed(commit) = codec::decode_any_outcome(record)? {
                survey.commits.insert(commit.version.clone());
            }
        }
        let timestamp = |stored: i64| Timestamp(stored.cast_unsigned());
        let named: BTreeMap<_, _> = found.named.into_iter().collect();
        for key in &request.keys {
            survey.latest.insert(key.clone(), named.get(&names::key(key)).copied().map(timestamp));
        }
        for (key, latest) in found.listed {
            survey.latest.insert(names::parse(key)?, Some(timestamp(latest)));
        }
        survey.ranges.clone_from(&request.ranges);
        Ok(survey)
    }

    /// Returns records when the standbys have them.
    async fn confirmed(
        &self,
        records: Vec<Option<StoredRecord>>,
        primary: Option<Primary>,
    ) -> Result<Vec<Option<StoredRecord>>, StorageError> {
        if let Some(primary) = primary {
            let entries: Vec<_> =
                records.iter().flatten().filter_map(|found| found.entry).collect();
            self.standbys.confirm_commits(primary, &entries).await?;
        }
        Ok(records)
    }
}

/// Decodes records. Keys of one commit share it.
pub(crate) fn decode(
    records: Vec<Option<StoredRecord>>,
) -> Result<Vec<Option<FoundCommit>>, StorageError> {
    let mut of_entry: BTreeMap<i64, Arc<Commit>> = BTreeMap::new();
    let mut decode = |StoredRecord { record, entry, omitted }| {
        if let Some(known) = entry.and_then(|entry| of_entry.get(&entry)) {
            return Ok(FoundCommit { commit: known.clone(), omitted });
        }
        let commit = codec::decode_commit(record)?;
        of_entry.extend(entry.map(|entry| (entry, commit.clone())));
        Ok(FoundCommit { commit, omitted })
    };
    records.into_iter().map(|found| found.map(&mut decode).transpose()).collect()
}
