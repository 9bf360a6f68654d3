//! What an attempt has taken over from the tokens of earlier functions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::{Attempt, Attempts};
use crate::Refusal;
use aft_core::reserved::TOKENS;
use aft_core::{AttemptId, Commit, Key, KeyRange, Timestamp, Write};

/// The state that only an attempt after tokens has.
#[derive(Debug, Default)]
pub(crate) struct Inherited {
    /// The keys in the write buffer that earlier functions have written, and this one has not.
    pub(crate) unchanged: BTreeSet<Key>,
    /// `None` if the attempt reads the newest versions.
    pub(crate) moment: Option<Moment>,
    /// The keys for which the moment does not count.
    pub(crate) newest: BTreeSet<Key>,
    /// The keys whose newer version a read has passed over because of the moment.
    pub(crate) passed_over: BTreeSet<Key>,
    pub(crate) shown: Shown,
}

/// What one later function has read. The read set does not tell that, because earlier functions may have read the same.
#[derive(Debug, Clone, Default)]
pub struct Shown {
    /// The keys that gets have read from the store.
    pub stored: BTreeSet<Key>,
    /// The keys whose value an earlier function has written.
    pub inherited: BTreeSet<Key>,
    /// The ranges that were listed.
    pub listed: Vec<KeyRange>,
}

impl Inherited {
    /// Notes a get. A function learns nothing from its own write.
    pub(super) fn note_read(&mut self, key: &Key, is_written: bool) {
        if !is_written {
            self.shown.stored.insert(key.clone());
        } else if self.unchanged.contains(key) {
            self.shown.inherited.insert(key.clone());
        }
    }

    pub(super) fn note_listed(&mut self, range: &KeyRange) {
        let listed = &mut self.shown.listed;
        let ends_at_its_start = |last: &&mut KeyRange| {
            last.prefix == range.prefix && range.after.is_some() && last.up_to == range.after
        };
        if let Some(last) = listed.last_mut().filter(ends_at_its_start) {
            last.up_to.clone_from(&range.up_to);
        } else if !listed.contains(range) {
            listed.push(range.clone());
        }
    }
}

/// The time up to which parallel functions prefer versions, so that their reads fit together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) at: Timestamp,
    /// About the same time, as [`Now::elapsed`](crate::Now::elapsed).
    pub(crate) elapsed: Duration,
    /// See [`Unpacking::hides_later_keys`](crate::Unpacking::hides_later_keys).
    pub(crate) hides_later_keys: bool,
}

impl Moment {
    /// The first timestamp after the moment.
    pub(crate) fn bound(self) -> Timestamp {
        Timestamp(self.at.0.saturating_add(1))
    }
}

impl Attempt {
    pub(crate) fn moment(&self) -> Option<Moment> {
        self.inherited.as_ref()?.moment
    }

    /// The writes of this function, without those that it has inherited.
    pub(crate) fn own_writes(&self) -> Vec<(Key, Write)> {
        let is_own =
            |key: &&Key| self.inherited.as_ref().is_none_or(|one| !one.unchanged.contains(*key));
        let own = self.writes.keys().filter(is_own);
        own.filter_map(|key| Some((key.clone(), self.writes.get(key)?.clone()))).collect()
    }

    /// Takes a key that only serves tokens as read, if it has got in the way of a listed range. Returns whether it does so.
    /// Otherwise a transaction that lists all keys would always conflict with its own staged writes.
    pub(crate) fn pass_over_token_key(&mut self, key: &Key, commit: &Arc<Commit>) -> bool {
        let is_listed = self.reads.listed().iter().any(|range| range.contains(key));
        let read = self.reads.pinned(key).and_then(|pinned| pinned.commit());
        let is_new = read.is_none_or(|read| read.version < commit.version);
        let passes = key.as_str().starts_with(TOKENS) && is_listed && is_new;
        if passes {
            self.reads.pin_committed(key.clone(), commit.clone());
        }
        passes
    }
}

impl Attempts {
    /// Buffers the writes of earlier functions. Unless they `replace` the attempt's own writes, those stay.
    pub(crate) fn inherit(
        &mut self,
        txn: &AttemptId,
        writes: Vec<(Key, Write)>,
        replace: bool,
    ) -> Result<(), Refusal> {
        for (key, write) in writes {
            let attempt = self.running.get(txn).ok_or_else(|| self.why_gone(txn))?;
            if !replace && attempt.writes.get(&key).is_some() {
                continue;
            }
            self.has_room(txn, &key, &write.value)?;
            self.running.write(txn, |buffer| buffer.put(key.clone(), write));
            if let Some(attempt) = self.running.get_mut(txn) {
                attempt.inherited.get_or_insert_default().unchanged.insert(key);
            }
        }
        Ok(())
    }
}
