//! The commits that came after a read, for a caller whose values hold the work of several commits.

use crate::Node;
use aft_core::{AttemptId, Commit, Key, KeyRange, Version};

/// The version that a key was read at. `None` for a missing key or a foreign value, which are older than all versions.
pub type ReadAt = (Key, Option<Version>);

/// The reads of an attempt.
#[derive(Debug, Default)]
pub struct VersionsRead {
    /// The keys that were read from the store.
    pub keys: Vec<ReadAt>,
    /// The listed ranges.
    pub ranges: Vec<KeyRange>,
    /// Whether the attempt has written a key of a user.
    pub is_writing: bool,
}

impl Node {
    /// What an attempt has read, if it runs here and has found a version of a key of this kind.
    pub fn versions_read(
        &self,
        attempt: &AttemptId,
        is_of_kind: fn(&Key) -> bool,
    ) -> Option<VersionsRead> {
        let attempt = self.parts.transactions.attempts.get(attempt)?;
        let pins = attempt.reads.pins();
        if !pins.iter().any(|(key, _)| is_of_kind(key)) {
            return None;
        }
        let found = pins.into_iter().map(|(key, pinned)| {
            (key.clone(), pinned.commit().map(|commit| commit.version.clone()))
        });
        let missing = attempt.reads.missing().into_iter().map(|key| (key.clone(), None));
        Some(VersionsRead {
            keys: found.chain(missing).collect(),
            ranges: attempt.reads.listed().to_vec(),
            is_writing: attempt.writes.keys().any(Key::is_users),
        })
    }

    /// Whether a commit that fits `is_wanted` may have written a key after the version that was read. The node must have read the
    /// log since that commit. If it has forgotten some versions, any of them may be the one.
    pub fn may_have_passed(&self, read: &ReadAt, is_wanted: impl Fn(&Commit) -> bool) -> bool {
        let (key, seen) = read;
        let index = self.parts.transactions.replication.index();
        let versions = index.known(key).versions.iter();
        let mut later = versions.filter(|commit| Some(&commit.version) > seen.as_ref());
        !index.has_all_after(key, seen.as_ref()) || later.any(|commit| is_wanted(commit))
    }
}
