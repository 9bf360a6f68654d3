//! What this process has learned of large commits. With its summary, a look-up returns an [excerpt](aft_storage::excerpts) and does
//! not read the record again.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use aft_core::{Commit, Key, Timestamp, Version};
use aft_storage::excerpts::{self, FoundCommit, OmittedKeys};

/// Most memory of all summaries, in bytes. A single one may exceed it.
const BYTES_MAX: usize = 32 << 20;

/// The summaries of a store.
#[derive(Debug)]
pub(super) struct Summaries(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    of_commits: BTreeMap<Version, Summary>,
    bytes: usize,
    /// Number of summaries that were ever added.
    added: u64,
    /// A commit with a larger write set gets a summary.
    whole_bytes_max: usize,
}

#[derive(Debug)]
struct Summary {
    /// The commit with only those keys whose values end.
    ending: Arc<Commit>,
    record_bytes: usize,
    number: u64,
}

impl Default for Summaries {
    fn default() -> Self {
        Self(Mutex::new(Known { whole_bytes_max: excerpts::WHOLE_BYTES_MAX, ..Known::default() }))
    }
}

impl Summaries {
    pub fn set_whole_bytes_max(&self, bytes: usize) {
        self.0.lock().whole_bytes_max = bytes;
    }

    /// Number of summaries that were ever added.
    pub fn added(&self) -> u64 {
        self.0.lock().added
    }

    /// What a summary says about a version, if it is among the first `added` ones.
    pub fn find(&self, key: &Key, version: &Version, added: u64) -> Option<FoundCommit> {
        let known = self.0.lock();
        let summary = known.of_commits.get(version).filter(|summary| summary.number < added)?;
        let expires = summary.ending.written(key).map_or(Timestamp::NEVER, |one| one.expires);
        let omitted = Some(OmittedKeys { record_bytes: summary.record_bytes, expires });
        Some(FoundCommit { commit: summary.ending.clone(), omitted })
    }

    /// Adds the summary of a stored commit, if the commit is large.
    pub fn note(&self, commit: &Commit) {
        let record_bytes = commit.record_bytes();
        if record_bytes <= self.0.lock().whole_bytes_max {
            return;
        }
        let ending = commit.keys.iter().filter(|written| written.expires != Timestamp::NEVER);
        let ending = ending.cloned().collect();
        let ending = Arc::new(Commit::new(commit.version.clone(), ending, commit.replica.clone()));
        let mut known = self.0.lock();
        if known.bytes + ending.memory_bytes() > BYTES_MAX {
            known.of_commits.clear();
            known.bytes = 0;
        }
        known.bytes += ending.memory_bytes();
        let summary = Summary { ending, record_bytes, number: known.added };
        known.of_commits.insert(commit.version.clone(), summary);
        known.added += 1;
    }
}
