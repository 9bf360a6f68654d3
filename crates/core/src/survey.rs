//! Surveys: what one moment of the store says about the keys of large commits.
//!
//! A store that has a commit has a version at least as new of each key that the commit wrote. So an older latest version proves
//! that the commit did not write the key. That fact never changes, so a survey is never outdated.

use std::collections::BTreeSet;

use super::{Key, KeyRange, Map, Timestamp, Version};

/// Memory of an entry of a survey without its text, in bytes.
const ENTRY_BYTES: usize = 48;

/// Commits and latest versions that a store had at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    /// Commits that the store had.
    pub commits: BTreeSet<Version>,
    /// Keys with the timestamps of their latest versions. `None` for a key without a version.
    pub latest: Map<Key, Option<Timestamp>>,
    /// Ranges in which only the keys of `latest` had a version.
    pub ranges: Vec<KeyRange>,
}

impl Survey {
    /// Whether a commit of this survey may have written `key`. `None` if the survey does not cover the key.
    pub fn may_have_written(&self, commit: &Version, key: &Key) -> Option<bool> {
        match self.latest.get(key) {
            Some(latest) => Some(*latest >= Some(commit.timestamp)),
            None => self.ranges.iter().any(|range| range.contains(key)).then_some(false),
        }
    }

    /// The keys of a range that a commit of this survey may have written. `None` if the survey does not cover the range.
    pub fn candidates_in<'a>(
        &'a self,
        commit: &'a Version,
        range: &'a KeyRange,
    ) -> Option<impl Iterator<Item = &'a Key>> {
        let recent = self.latest.iter().filter(|(_, latest)| **latest >= Some(commit.timestamp));
        self.ranges
            .contains(range)
            .then(|| recent.map(|(key, _)| key).filter(|key| range.shows(key)))
    }

    /// Approximate memory of the survey in bytes.
    pub fn memory_bytes(&self) -> usize {
        let keys = self.latest.keys().map(|key| key.as_str().len() + ENTRY_BYTES);
        keys.sum::<usize>() + self.commits.len() * ENTRY_BYTES
    }
}
