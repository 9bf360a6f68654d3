//! The order of the versions of each key, and the versions that can explain an observation.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::history::{DurableCommit, History, Observation};
use aft_core::{Key, Timestamp};

/// A store keeps a key without a value for longer than this time.
const KEPT_FOR: Duration = Duration::from_secs(4);

/// The position of a commit in the order of all commits.
pub(super) type Rank = usize;

/// A state of a key: the commit that wrote it, or `None` for the state before all commits.
pub(super) type Source = Option<Rank>;

/// All commits, in the order of their versions.
pub(super) struct Versions<'a> {
    history: &'a History,
    commits: Vec<&'a DurableCommit>,
    writers: BTreeMap<&'a Key, Vec<Rank>>,
}

impl<'a> Versions<'a> {
    pub(super) fn new(history: &'a History) -> Self {
        let mut commits: Vec<_> = history.landed.iter().collect();
        commits.sort_by_key(|landed| &landed.commit.version);
        let mut writers: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (rank, landed) in commits.iter().enumerate() {
            for written in &landed.commit.keys {
                writers.entry(&written.key).or_default().push(rank);
            }
        }
        Self { history, commits, writers }
    }

    /// Number of commits.
    pub(super) fn count(&self) -> usize {
        self.commits.len()
    }

    pub(super) fn rank_of(&self, landed: &DurableCommit) -> Option<Rank> {
        let version = &landed.commit.version;
        self.commits.binary_search_by(|other| other.commit.version.cmp(version)).ok()
    }

    pub(super) fn writes(&self, rank: Rank, key: &Key) -> bool {
        self.commits[rank].commit.written(key).is_some()
    }

    /// Each pair of commits in which the second one replaces a version of the first one.
    pub(super) fn successions(&self) -> impl Iterator<Item = (Rank, Rank)> {
        self.writers.iter().flat_map(move |(key, ranks)| {
            ranks.iter().filter_map(move |rank| Some((*rank, self.next(key, Some(*rank))?)))
        })
    }

    /// The commit that wrote the observed value.
    pub(super) fn writer(&self, Observation { key, value }: &Observation) -> Option<Rank> {
        let value = (*value).filter(|_| !self.is_lost(key, *value))?;
        self.writers_of(key).find(|rank| self.commits[*rank].value_of(key) == Some(value))
    }

    /// The states of the key that can explain an observation of the commit `reader`, or of a transaction without writes.
    /// `None` if the store has lost the order that is needed to tell.
    ///
    /// "No value" has many explanations: the state before all commits, each deletion, and each value that expires.
    pub(super) fn sources(
        &self,
        observation: &Observation,
        reader: Option<Rank>,
    ) -> Option<Vec<Source>> {
        let Observation { key, value } = observation;
        let first = match value {
            // A commit that one server has kept cannot rest on a deletion that the server has lost.
            None if self.is_lost(key, None)
                && (reader.is_none() || self.history.has_lost_parts) =>
            {
                return None;
            }
            None => None,
            Some(value) if self.history.foreign.contains_key(value) => return Some(vec![None]),
            Some(_) => Some(self.writer(observation)?),
        };
        if first.is_some_and(|rank| !may_end(self.commits[rank], key)) {
            return Some(vec![first]);
        }
        // A store that has forgotten a key cannot tell whether the observed value expired or was deleted.
        let ends = self.ends_of(key).filter(|end| Some(*end) > first && Some(*end) != reader);
        if ends.clone().any(|end| self.may_be_forgotten_before(end, reader)) {
            return None;
        }
        Some([first].into_iter().chain(ends.map(Some)).collect())
    }

    /// The first commit that surely replaced a state of the key.
    ///
    /// A store forgets a deleted key with all its versions. A version that lands afterwards is the latest one, even if its
    /// timestamp is lower than theirs.
    pub(super) fn next(&self, key: &Key, source: Source) -> Option<Rank> {
        let Some(source) = source else { return self.writers_of(key).next() };
        let landed_before = |rank: &Rank| self.commits[*rank].at < self.commits[source].at;
        let mut later = self.writers_of(key).filter(|rank| *rank > source);
        later.find(|rank| {
            !landed_before(rank)
                || !self.ends_of(key).any(|end| end >= *rank && landed_before(&end))
        })
    }

    fn writers_of(&self, key: &Key) -> impl Iterator<Item = Rank> + Clone {
        self.writers.get(key).map(Vec::as_slice).unwrap_or_default().iter().copied()
    }

    /// The commits that deleted the key, or wrote a value that expires.
    fn ends_of(&self, key: &Key) -> impl Iterator<Item = Rank> + Clone {
        self.writers_of(key).filter(move |rank| may_end(self.commits[*rank], key))
    }

    /// Whether a commit that the store has lost can explain this result of a read.
    fn is_lost(&self, key: &Key, value: Option<u64>) -> bool {
        self.history.lost.iter().any(|lost| match value {
            Some(_) => lost.value_of(key) == value,
            None => may_end(lost, key),
        })
    }

    /// Whether the commit `end` may have been forgotten before a commit with a lower timestamp landed, as after a clock was
    /// set back. Only the reader's own commit matters, if the reader has one.
    fn may_be_forgotten_before(&self, end: Rank, reader: Option<Rank>) -> bool {
        let gone = self.commits[end];
        let lands_far_behind = |rank: Rank| {
            let late = self.commits[rank];
            let behind = gone.commit.version.timestamp.0 - late.commit.version.timestamp.0;
            late.at >= gone.at && late.at - gone.at + Duration::from_nanos(behind) > KEPT_FOR
        };
        (0..end).filter(|rank| reader.is_none_or(|reader| reader == *rank)).any(lands_far_behind)
    }
}

/// Whether the commit deleted the key, or wrote a value that expires.
fn may_end(landed: &DurableCommit, key: &Key) -> bool {
    landed.commit.written(key).is_some_and(|written| written.expires != Timestamp::NEVER)
}
