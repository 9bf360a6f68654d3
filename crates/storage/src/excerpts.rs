//! Excerpts of large commits, so that a look-up costs the same whichever commit has written the key.
//!
//! [`read_latest`](Storage::read_latest), [`read_page`](Storage::read_page), [`older_versions`](Storage::older_versions) and
//! [`pick`](Storage::pick) may return [excerpts](Commit::excerpt). A node that must know more of such a commit asks a [`Question`].

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::stream::{self, StreamExt, TryStreamExt};

use crate::{Storage, StorageError};
use aft_core::{Commit, Key, KeyRange, Outcome, Survey, Timestamp, Version, WrittenKey};

/// A write set of at most this many bytes comes whole. That costs less than the surveys which an excerpt may need.
pub const WHOLE_BYTES_MAX: usize = 4_096;
/// Most whole records that are requested at the same time.
const RECORDS_AT_ONCE: usize = 16;

/// What a store has sent of the commit that wrote one key.
#[derive(Debug, Clone)]
pub struct FoundCommit {
    /// The record. Its write set counts only without `omitted`.
    pub commit: Arc<Commit>,
    /// What the store has sent in place of a large write set.
    pub omitted: Option<OmittedKeys>,
}

/// Stands for the write set of a large commit in the look-up of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OmittedKeys {
    /// Size of the write set in bytes.
    pub record_bytes: usize,
    /// The [end](WrittenKey::expires) of the key's value.
    pub expires: Timestamp,
}

impl FoundCommit {
    /// The whole record, or the excerpt for `key`.
    pub fn for_key(self, key: &Key) -> Arc<Commit> {
        let Some(omitted) = self.omitted else { return self.commit };
        excerpt(&self.commit, omitted.record_bytes, vec![omitted.entry_of(key)], None)
    }
}

impl OmittedKeys {
    fn entry_of(self, key: &Key) -> WrittenKey {
        WrittenKey { key: key.clone(), fresh: false, expires: self.expires }
    }
}

fn excerpt(
    of: &Commit,
    record_bytes: usize,
    keys: Vec<WrittenKey>,
    survey: Option<(Arc<Survey>, usize)>,
) -> Arc<Commit> {
    Arc::new(Commit::excerpt(of.version.clone(), keys, of.replica.clone(), record_bytes, survey))
}

/// The commit of each key's latest version. The store must have found all of these at one moment. The keys of one large commit share
/// an excerpt, which has the survey of that moment.
pub fn of_one_moment(keys: &[Key], found: Vec<Option<FoundCommit>>) -> Vec<Option<Arc<Commit>>> {
    let mut large = BTreeMap::new();
    for (key, found) in keys.iter().zip(&found) {
        if let Some(FoundCommit { commit, omitted: Some(omitted) }) = found {
            let first = || (commit.clone(), omitted.record_bytes, Vec::new());
            large.entry(commit.version.clone()).or_insert_with(first).2.push(omitted.entry_of(key));
        }
    }
    if large.is_empty() {
        return found.into_iter().map(|found| Some(found?.commit)).collect();
    }
    let timestamps = found.iter().map(|found| Some(found.as_ref()?.commit.version.timestamp));
    let survey = Arc::new(Survey {
        commits: large.keys().cloned().collect(),
        latest: keys.iter().cloned().zip(timestamps).collect(),
        ranges: Vec::new(),
    });
    let share = survey.memory_bytes() / large.len();
    let excerpts = large.into_iter().map(|(version, (commit, record_bytes, keys))| {
        (version, excerpt(&commit, record_bytes, keys, Some((survey.clone(), share))))
    });
    let excerpts: BTreeMap<_, _> = excerpts.collect();
    let commit_of = |found: FoundCommit| match found.omitted {
        Some(_) => excerpts.get(&found.commit.version).cloned(),
        None => Some(found.commit),
    };
    found.into_iter().map(|found| found.and_then(commit_of)).collect()
}

/// A request for a [survey](Storage::survey).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SurveyRequest {
    /// The commits of interest.
    pub commits: Vec<Version>,
    /// The keys whose latest versions are wanted.
    pub keys: Vec<Key>,
    /// The ranges whose keys are wanted in the same way.
    pub ranges: Vec<KeyRange>,
    /// The store gives up if one range has more keys than this.
    pub listed_max: usize,
}

/// What a node must know of commits that it has only as excerpts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Question {
    /// The survey that may be enough.
    pub survey: SurveyRequest,
    /// The commits for which no survey is enough.
    pub whole: Vec<Version>,
}

/// The answer to a [`Question`]. Each commit of the question is in the survey, or among the records.
#[derive(Debug, Clone, Default)]
pub struct Answer {
    /// The survey. It is empty if none was wanted, or if the store has given up.
    pub survey: Arc<Survey>,
    /// The whole records. `None` if the store has collected or lost the commit.
    pub records: Vec<(Version, Option<Arc<Commit>>)>,
}

impl Question {
    /// Asks a store.
    pub async fn ask(self, store: &dyn Storage) -> Result<Answer, StorageError> {
        let Self { survey: request, mut whole } = self;
        let survey = if request.commits.is_empty() {
            Survey::default()
        } else {
            store.survey(&request).await?
        };
        whole.extend(request.commits.into_iter().filter(|one| !survey.commits.contains(one)));
        let records: Vec<_> = whole.into_iter().map(|version| record_of(store, version)).collect();
        let records = stream::iter(records).buffered(RECORDS_AT_ONCE).try_collect().await?;
        Ok(Answer { survey: Arc::new(survey), records })
    }
}

async fn record_of(
    store: &dyn Storage,
    version: Version,
) -> Result<(Version, Option<Arc<Commit>>), StorageError> {
    let record = match store.outcome(&version.writer.transaction_id()).await? {
        Some(Outcome::Committed(commit)) => Some(commit),
        Some(Outcome::Aborted) | None => None,
    };
    let record = record.filter(|commit| commit.version == version && !commit.keys.is_empty());
    Ok((version, record))
}
