//! Guarded commits: the guards as the tables name them, and the commits that are in the way.

use std::collections::BTreeMap;

use bytes::Bytes;

use aft_storage::{Guards, StorageError, codec};

use crate::PostgresStore;
use crate::call::StoredGuards;
use crate::names::{self, StoredVersion, TextRange};

impl StoredGuards {
    /// The same guards, as the tables name them.
    pub(crate) fn of(guards: &Guards) -> Self {
        let reads = guards.keys.iter().map(|(key, read)| {
            let read = read.as_ref().map(|version| StoredVersion::of(key, version));
            (names::key(key), read.map(|version| (version.timestamp, version.attempt)))
        });
        let ranges = guards.ranges.iter().map(TextRange::of).collect();
        Self { reads: reads.collect(), ranges, is_exact: guards.is_exact }
    }
}

impl PostgresStore {
    /// The error for a commit that newer versions of these keys are in the way of.
    pub(crate) async fn conflict(&self, keys: Vec<Bytes>) -> Result<StorageError, StorageError> {
        if keys.is_empty() {
            return Ok(StorageError::Conflict(Vec::new()));
        }
        let records = self.latest_records(keys.into()).await?;
        // A damaged record has no commit to report. The conflict remains.
        let commits = records
            .into_iter()
            .flatten()
            .filter_map(|stored| codec::decode_commit(stored.record).ok());
        let commits: BTreeMap<_, _> =
            commits.map(|commit| (commit.version.clone(), commit)).collect();
        Ok(StorageError::Conflict(commits.into_values().collect()))
    }
}
