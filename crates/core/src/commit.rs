//! Commits: the versions that a transaction wrote, and the outcome of its id.

use std::sync::Arc;

use super::{AttemptId, Key, Survey, Timestamp};

/// Identifies a version by the commit that wrote it. Of two versions of a key, the greater one supersedes the other.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Version {
    /// Timestamp of the commit.
    pub timestamp: Timestamp,
    /// The attempt that wrote the version. It orders versions with equal timestamps.
    pub writer: AttemptId,
}

/// A key in the write set of a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenKey {
    /// The written key.
    pub key: Key,
    /// Whether the committing node knew no earlier version of the key. If so, a reader that must not see this version
    /// may treat the key as missing.
    pub fresh: bool,
    /// From this time on, the version has no value, and the key reads as missing. [`Timestamp::NEVER`] if the value
    /// stays. 0 if the commit deleted the key.
    pub expires: Timestamp,
}

impl WrittenKey {
    /// A key whose value does not expire.
    pub fn new(key: Key, fresh: bool) -> Self {
        Self { key, fresh, expires: Timestamp::NEVER }
    }
}

/// A transaction that took effect: one attempt, its timestamp and its write set.
///
/// A look-up returns a large commit as an *excerpt*, which has only a part of the write set. An excerpt serves reads. It must not be
/// stored, or sent as if it were [whole](Self::is_whole).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// Identifies every version that this commit wrote.
    pub version: Version,
    /// The write set, sorted by key. Each key occurs once.
    pub keys: Vec<WrittenKey>,
    /// Address of the node that made the commit.
    pub replica: Arc<str>,
    /// Whether that node copies a foreign value before a publication overwrites it. Only then does the lack of a copy prove that
    /// a key had no value.
    pub copies_foreign: bool,
    /// Whether any value expires. Most reads then need not look for the key in the write set.
    has_expiry: bool,
    /// `None` if `keys` is the whole write set.
    omitted: Option<Box<Omitted>>,
}

/// What an excerpt knows of the keys that it lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Omitted {
    record_bytes: usize,
    survey: Option<Arc<Survey>>,
    /// This excerpt's share of the survey's memory.
    survey_bytes: usize,
}

/// Memory of a commit without its id and its keys, in bytes.
const COMMIT_MEMORY_BYTES: usize = 192;
/// Memory of a key in a commit without the key's text, in bytes.
const KEY_MEMORY_BYTES: usize = 48;

impl Commit {
    /// Creates a commit. Sorts the write set and removes duplicate keys.
    pub fn new(version: Version, mut keys: Vec<WrittenKey>, replica: Arc<str>) -> Self {
        keys.sort_by(|a, b| a.key.cmp(&b.key));
        keys.dedup_by(|a, b| a.key == b.key);
        keys.shrink_to_fit();
        let has_expiry = keys.iter().any(|written| written.expires != Timestamp::NEVER);
        Self { version, keys, replica, copies_foreign: false, has_expiry, omitted: None }
    }

    /// Creates an excerpt of a commit whose record has about `record_bytes`. `keys` must not be empty. `survey` is that of the
    /// look-up which has found the commit, with this excerpt's share of its memory.
    pub fn excerpt(
        version: Version,
        keys: Vec<WrittenKey>,
        replica: Arc<str>,
        record_bytes: usize,
        survey: Option<(Arc<Survey>, usize)>,
    ) -> Self {
        let (survey, survey_bytes) = survey.unzip();
        let omitted = Omitted { record_bytes, survey, survey_bytes: survey_bytes.unwrap_or(0) };
        Self { omitted: Some(Box::new(omitted)), ..Self::new(version, keys, replica) }
    }

    /// Whether the function `aft.emit` of PostgreSQL has made the commit. No node announces such a commit, and its writer reads no key.
    pub fn is_from_sql(&self) -> bool {
        &*self.replica == "sql"
    }

    /// Whether `keys` is the whole write set, and no excerpt.
    pub fn is_whole(&self) -> bool {
        self.omitted.is_none()
    }

    /// Approximate size of the whole write set in a store, in bytes.
    pub fn record_bytes(&self) -> usize {
        let of_keys = || self.keys.iter().map(|written| written.key.as_str().len() + 2).sum();
        self.omitted.as_ref().map_or_else(of_keys, |omitted| omitted.record_bytes)
    }

    /// The survey that has come with an excerpt.
    pub fn survey(&self) -> Option<&Arc<Survey>> {
        self.omitted.as_ref()?.survey.as_ref()
    }

    /// Whether the commit deleted a key, or wrote a value that expires.
    pub fn may_end(&self) -> bool {
        self.has_expiry
    }

    /// Approximate memory of the commit in bytes.
    pub fn memory_bytes(&self) -> usize {
        let keys = self.keys.iter().map(|written| written.key.as_str().len() + KEY_MEMORY_BYTES);
        let survey = self.omitted.as_ref().map_or(0, |omitted| omitted.survey_bytes);
        COMMIT_MEMORY_BYTES + self.version.writer.as_str().len() + keys.sum::<usize>() + survey
    }

    /// Whether this commit's version of `key` has a value at the time `at`: the commit did not delete the key, and the
    /// value has not expired.
    pub fn has_value(&self, key: &Key, at: Timestamp) -> bool {
        !self.has_expiry || self.written(key).is_none_or(|written| at < written.expires)
    }

    /// The time from which this commit's version of `key` is old and without a value. `None` if the version keeps its value.
    pub fn end_of(&self, key: &Key) -> Option<Timestamp> {
        let expires = self.has_expiry.then(|| self.written(key))??.expires;
        (expires != Timestamp::NEVER).then(|| expires.max(self.version.timestamp))
    }

    /// The time at which the first record of the commit's id expires, such as its result. [`Timestamp::NEVER`] if the commit
    /// has stored no such record. `None` if that is unknown, because this is an excerpt or the remains of a collected commit.
    pub fn end_of_records(&self) -> Option<Timestamp> {
        if self.keys.is_empty() || !self.is_whole() {
            return None;
        }
        if !self.has_expiry {
            return Some(Timestamp::NEVER);
        }
        let records = self.keys.iter().filter(|written| written.key.is_record_of_id());
        // A deletion stores no record.
        let ends = records.map(|written| written.expires).filter(|end| *end != Timestamp(0));
        Some(ends.min().unwrap_or(Timestamp::NEVER))
    }

    /// Whether a listing by a transaction with the place `at` should have this latest version of `key`, or may lack an older
    /// one because of it: the version has a value at that time, or is newer.
    pub fn is_news(&self, key: &Key, at: Timestamp) -> bool {
        self.version.timestamp >= at || self.has_value(key, at)
    }

    /// The entry of `key` in the write set; none if the commit did not write `key`, or if an excerpt lacks the key.
    pub fn written(&self, key: &Key) -> Option<&WrittenKey> {
        let found = self.keys.binary_search_by(|written| written.key.cmp(key)).ok()?;
        self.keys.get(found)
    }
}

/// The outcome of a transaction id. The first outcome that is stored for an id is final.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// This commit took effect.
    Committed(Arc<Commit>),
    /// No attempt of the id took effect, and none ever will.
    Aborted,
}
