//! Early look-ups: latest versions that have come in the round trip of another call, before the attempt that reads them has begun.
//!
//! Such an answer is as good as that of the read's own look-up, if it was asked for after the request had arrived, and if the node has
//! had no reason since to repeat its open look-ups.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Replication;
use super::without_log::is_younger;
use crate::{Now, Turn};
use aft_core::{Key, Timestamp};
use aft_storage::LatestVersion;

/// The store keeps superseded versions for the lifetime of an attempt, so a look-up must not be much older than its attempt.
pub(crate) const EARLY_FOR: Duration = Duration::from_millis(500);

/// When a look-up was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sent {
    at: Now,
    era: u64,
}

/// The answer to an early look-up. It is up to date only for the request that has asked.
#[derive(Debug, Clone)]
pub struct EarlyLookUp {
    sent: Sent,
    latest: BTreeMap<Key, Option<LatestVersion>>,
}

impl EarlyLookUp {
    /// Whether the store was asked for this key, and had no version of it.
    pub fn has_missed(&self, key: &Key) -> bool {
        matches!(self.latest.get(key), Some(None))
    }
}

impl Replication {
    pub(crate) fn sent_at(&self, at: Now) -> Sent {
        Sent { at, era: self.era }
    }

    /// Voids all early look-ups that were sent so far.
    pub(crate) fn outdate_early_look_ups(&mut self) {
        self.era += 1;
    }

    fn still_counts(&self, now: Now, sent: Sent) -> bool {
        sent.era == self.era && is_younger(sent.at, now, EARLY_FOR)
    }

    /// Handles the answer to an early look-up. A node that follows the log takes the commits that it lacks, and keeps nothing else.
    pub(crate) fn looked_up_early(
        &mut self,
        turn: &mut Turn<'_>,
        sent: Sent,
        latest: Vec<(Key, Option<LatestVersion>)>,
    ) -> Option<EarlyLookUp> {
        if latest.is_empty() || !self.still_counts(turn.now, sent) {
            return None;
        }
        if self.config.mode().looks_up_each_read() {
            return Some(EarlyLookUp { sent, latest: latest.into_iter().collect() });
        }
        for (key, latest) in latest {
            let Some(LatestVersion { commit, value }) = latest else { continue };
            let is_new =
                self.newest_confirmed(&key).is_none_or(|known| known.version < commit.version);
            // A commit enters the index at all its keys. The log brings the whole record of an excerpt.
            if is_new && commit.is_whole() {
                self.learn_confirmed(turn, &commit);
            }
            if let Some(value) = value {
                self.values.insert(key, commit.version.clone(), &value);
            }
        }
        None
    }

    /// See [`Node::update_look_up`](crate::Node::update_look_up).
    pub(crate) fn update_look_up(&self, mut early: EarlyLookUp) -> EarlyLookUp {
        for (key, latest) in &mut early.latest {
            if let Some(commit) = self.newest_confirmed(key)
                && latest.as_ref().is_none_or(|old| old.commit.version < commit.version)
            {
                *latest = Some(LatestVersion { commit, value: None });
            }
        }
        early
    }

    /// See [`Node::last_known`](crate::Node::last_known).
    pub(crate) fn last_known(&self, now: Now, keys: Vec<Key>) -> Option<EarlyLookUp> {
        self.config.mode().looks_up_each_read().then(|| {
            let latest = keys.into_iter().map(|key| (key, None)).collect();
            self.update_look_up(EarlyLookUp { sent: self.sent_at(now), latest })
        })
    }

    /// Those of these keys that an early look-up answers, and their latest versions. The read judges lifetimes at `as_of`.
    pub(crate) fn answers_in(
        &self,
        now: Now,
        mut early: EarlyLookUp,
        keys: &[Key],
        as_of: Timestamp,
    ) -> (Vec<Key>, Vec<Option<LatestVersion>>) {
        let keys = if self.still_counts(now, early.sent) { keys } else { &[] };
        // A value that has expired since the look-up may have been renewed in time.
        let sent_at = Timestamp(early.sent.at.wall_ns);
        let has_expired = |key: &Key, LatestVersion { commit, .. }: &LatestVersion| {
            commit.has_value(key, sent_at) && !commit.has_value(key, as_of)
        };
        let answers = keys.iter().filter_map(|key| early.latest.remove_entry(key));
        answers.filter(|(key, one)| !one.as_ref().is_some_and(|one| has_expired(key, one))).unzip()
    }
}
