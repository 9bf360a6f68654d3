//! What one watch has not reported yet: the rest of its listing, the keys that have changed, and those that will expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aft_core::{Key, Timestamp};
use aft_node::{ReadValue, ValueSource};

/// The most memory of one backlog. Expiries may take half of it.
const BYTES_MAX: usize = 32 << 20;
/// About the memory of a key in a backlog, beside its text.
const ENTRY_BYTES: usize = 96;
/// Of a commit with more keys, the watches share one list until each of them reads.
const COPIED_KEYS_MAX: usize = 16;

/// The keys that one commit has written for a watch.
pub(super) struct Written {
    keys: Vec<Key>,
    at: Timestamp,
    bytes: usize,
}

impl Written {
    pub(super) fn new(keys: Vec<Key>, at: Timestamp) -> Self {
        Self { bytes: keys.iter().map(bytes_of).sum(), keys, at }
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }
}

/// How far the keys were listed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Listing {
    #[default]
    NotBegun,
    After(Key),
    Done,
}

/// Changed keys. Each has the timestamp of its newest commit whose keys were all noted.
pub(super) type Changes = BTreeMap<Key, Timestamp>;

#[derive(Default)]
pub(super) struct Backlog {
    pub(super) listing: Listing,
    /// The client has results that make no whole state yet.
    pub(super) is_partial: bool,
    changed: Changes,
    /// Large commits whose keys are not in `changed` yet.
    shared: Vec<Arc<Written>>,
    /// For each key, the end of its value and the timestamp of its version.
    expiries: BTreeMap<Key, (Timestamp, Timestamp)>,
    by_time: BTreeSet<(Timestamp, Key)>,
    /// The earliest expiry for which there was no room. Then all keys are listed again.
    horizon: Option<Timestamp>,
    bytes: usize,
}

pub(super) fn bytes_of(key: &Key) -> usize {
    ENTRY_BYTES + key.as_str().len()
}

/// The timestamp of the version that was read. 0 if there is none.
pub(super) fn timestamp_of(read: &ReadValue) -> Timestamp {
    match &read.source {
        ValueSource::Committed(version) => version.timestamp,
        _ => Timestamp(0),
    }
}

impl Backlog {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    pub(super) fn has_work(&self) -> bool {
        self.listing != Listing::Done || self.is_partial || self.has_changes()
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changed.is_empty() || !self.shared.is_empty()
    }

    pub(super) fn changed(&self) -> usize {
        self.changed.len()
    }

    pub(super) fn note_commit(&mut self, written: &Arc<Written>) {
        if written.len() <= COPIED_KEYS_MAX {
            return self.copy(written);
        }
        self.bytes += written.bytes;
        self.shared.push(written.clone());
    }

    /// Turns the large commits into changes.
    pub(super) fn unshare(&mut self) {
        for written in std::mem::take(&mut self.shared) {
            self.bytes -= written.bytes;
            self.copy(&written);
        }
    }

    fn copy(&mut self, written: &Written) {
        written.keys.iter().for_each(|key| self.note_change(key, written.at));
    }

    pub(super) fn note_change(&mut self, key: &Key, written: Timestamp) {
        let newest = self.changed.entry(key.clone()).or_insert_with(|| {
            self.bytes += bytes_of(key);
            written
        });
        *newest = written.max(*newest);
    }

    pub(super) fn take_changes(&mut self, max: usize) -> Changes {
        let taken: Changes = std::iter::from_fn(|| self.changed.pop_first()).take(max).collect();
        self.bytes -= taken.keys().map(bytes_of).sum::<usize>();
        taken
    }

    /// Notes when the value ends that the client gets for a key. `has_room`: all backlogs together may grow.
    pub(super) fn note_expiry(&mut self, key: &Key, read: &ReadValue, has_room: bool) {
        self.forget_expiry(key);
        let expires = read.expires;
        if expires == Timestamp::NEVER {
            return;
        }
        self.expiries.insert(key.clone(), (expires, timestamp_of(read)));
        self.by_time.insert((expires, key.clone()));
        self.bytes += bytes_of(key);
        if (!has_room || self.bytes > BYTES_MAX / 2)
            && let Some((last, key)) = self.by_time.last().cloned()
        {
            self.forget_expiry(&key);
            self.horizon = Some(self.horizon.map_or(last, |horizon| horizon.min(last)));
        }
    }

    /// Returns the timestamp of the version that would have expired.
    fn forget_expiry(&mut self, key: &Key) -> Option<Timestamp> {
        let (expires, written) = self.expiries.remove(key)?;
        self.by_time.remove(&(expires, key.clone()));
        self.bytes -= bytes_of(key);
        Some(written)
    }

    pub(super) fn next_expiry(&self) -> Timestamp {
        let first = self.by_time.first().map(|(expires, _)| *expires);
        first.into_iter().chain(self.horizon).min().unwrap_or(Timestamp::NEVER)
    }

    /// Turns the expiries up to `time` into changes.
    pub(super) fn expire(&mut self, time: Timestamp) {
        // A new listing must wait for the end of this state, or a prefix with many short lives would never have one.
        if !self.is_partial && self.horizon.is_some_and(|horizon| horizon <= time) {
            *self = Self::default();
        }
        while let Some((_, key)) = self.by_time.first().filter(|(at, _)| *at <= time).cloned() {
            let written = self.forget_expiry(&key).unwrap_or_default();
            self.note_change(&key, written);
        }
    }
}
