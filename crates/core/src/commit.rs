//! Commits: the versions that a transaction wrote, and the outcome of its id.

use std::sync::Arc;

use super::{AttemptId, Key, Timestamp};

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
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// Identifies every version that this commit wrote.
    pub version: Version,
    /// The write set, sorted by key. Each key occurs once.
    pub keys: Vec<WrittenKey>,
    /// Address of the node that made the commit.
    pub replica: Arc<str>,
    /// Whether any value expires. Most reads then need not look for the key in the write set.
    has_expiry: bool,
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
        Self { version, keys, replica, has_expiry }
    }

    /// Whether the commit deleted a key, or wrote a value that expires.
    pub fn may_end(&self) -> bool {
        self.has_expiry
    }

    /// Approximate memory of the commit in bytes.
    pub fn memory_bytes(&self) -> usize {
        let keys = self.keys.iter().map(|written| written.key.as_str().len() + KEY_MEMORY_BYTES);
        COMMIT_MEMORY_BYTES + self.version.writer.as_str().len() + keys.sum::<usize>()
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

    /// Whether a listing by a transaction with the place `at` should have this latest version of `key`, or may lack an older
    /// one because of it: the version has a value at that time, or is newer.
    pub fn is_news(&self, key: &Key, at: Timestamp) -> bool {
        self.version.timestamp >= at || self.has_value(key, at)
    }

    /// The entry of `key` in the write set; none if the commit did not write `key`.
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
