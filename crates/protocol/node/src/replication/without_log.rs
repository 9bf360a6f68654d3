//! A node that [follows no log](crate::Mode::NoLog). It cannot know that an entry of its version index is still
//! the latest, so every entry stays partial, and each read looks its keys up. Values stay cached, because a version never changes.
//!
//! Two things that a log scan would tell are still needed: the store's clock, and whether the store has begun a new history. A
//! *check-in* brings both. Requests wait for one if the node may have been frozen since the last.

use std::collections::BTreeSet;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::{Replication, empty_index, nanos};
use crate::Now;
use aft_core::{Key, Timestamp};

/// A check-in counts for this time, on either clock.
const COUNTS_FOR: Duration = Duration::from_secs(1);
/// A request asks for the next check-in this early, so that the requests of a busy node never wait for one.
const RENEWED_AFTER: Duration = Duration::from_millis(500);
/// A node that only polls checks in so often. That is how it learns of a failover, and of a pause that no clock of its own shows.
const IDLE_RENEWED_AFTER: Duration = Duration::from_secs(120);
/// A check-in that took longer does not count. The node may have been frozen between the store's answer and the event.
const TAKES_MAX: Duration = Duration::from_secs(10);
/// Neither does one during which the two clocks have moved this far apart. That shows a shorter freeze, after which the store's time
/// in the answer would let new leases end early.
const APART_MAX: Duration = Duration::from_millis(100);
/// After this number of events, the index is emptied as soon as no read is open.
const EVENTS_MAX: u32 = 4_096;
/// The same for this number of versions in the index.
const VERSIONS_MAX: usize = 8_192;
/// At this multiple of either number, open reads do not matter. They keep their own copy of what they have looked up.
const OVERDUE: u32 = 4;
/// Most entries of [`WithoutLog::new_keys`]. A commit looks further ones up.
const NEW_KEYS_MAX: usize = 1_024;

/// The state of a node that follows no log.
#[derive(Debug, Default)]
pub(super) struct WithoutLog {
    /// When the last check-in has ended.
    checked_in: Option<Now>,
    /// When the running check-in has begun.
    began: Option<Now>,
    /// Number of events since the index was empty.
    events: u32,
    /// Keys that the door has made from random bits, until a commit writes them.
    new_keys: BTreeSet<Key>,
}

impl WithoutLog {
    /// Whether the last check-in is younger than `age`.
    fn has_checked_in_within(&self, now: Now, age: Duration) -> bool {
        self.checked_in.is_some_and(|then| is_younger(then, now, age))
    }
}

/// A freeze may show on only one of the two clocks.
pub(super) fn is_younger(then: Now, now: Now, age: Duration) -> bool {
    now.elapsed < then.elapsed + age && now.wall_ns.abs_diff(then.wall_ns) < nanos(age)
}

fn have_clocks_agreed(then: Now, now: Now) -> bool {
    let elapsed_ns = nanos(now.elapsed.saturating_sub(then.elapsed));
    now.wall_ns.saturating_sub(then.wall_ns) < elapsed_ns.saturating_add(nanos(APART_MAX))
}

impl Replication {
    /// Empties the version index of a node that follows no log.
    pub(super) fn forget_index(&mut self, hasher: &FixedState) {
        self.index = empty_index(&self.config, hasher);
        // The store may have any timestamp, so commits always look up the keys that they write.
        self.index.note_unread_log(Timestamp::LAST);
        self.latest_versions.absent.keep_for(Duration::ZERO);
        self.without_log.events = 0;
        self.without_log.new_keys.clear();
    }

    /// See [`Node::note_new_key`](crate::Node::note_new_key).
    pub(crate) fn note_new_key(&mut self, key: Key) {
        let keys = &mut self.without_log.new_keys;
        if self.config.mode().looks_up_each_read() && keys.len() < NEW_KEYS_MAX {
            keys.insert(key);
        }
    }

    /// Whether no commit can have written a key.
    pub(crate) fn is_new_key(&self, key: &Key) -> bool {
        self.without_log.new_keys.contains(key)
    }

    /// Notes that a commit of a key is on its way to the store.
    pub(crate) fn note_sent(&mut self, key: &Key) {
        self.without_log.new_keys.remove(key);
    }

    /// Counts an event, and keeps the version index small. Nothing else removes its entries.
    pub(crate) fn limit_index(&mut self, has_open_reads: bool, hasher: &FixedState) {
        self.without_log.events += 1;
        let factor = if has_open_reads { OVERDUE } else { 1 };
        if self.without_log.events > EVENTS_MAX * factor
            || self.index.version_count() > VERSIONS_MAX * factor as usize
        {
            self.forget_index(hasher);
        }
    }

    /// Begins a look-up of keys in the store, for a read or a commit.
    pub(crate) fn begin_look_up(&mut self, keys: &[Key]) {
        if self.config.mode().looks_up_each_read() {
            // The store's answer alone counts, even if it has lost a version. The door asks about results after it has read them.
            for key in keys.iter().filter(|key| !key.is_result()) {
                if let Some(newest) = self.index.known(key).versions.last().cloned() {
                    self.index.forget_up_to(key, &newest.version);
                }
            }
        }
        self.latest_versions.begin(keys);
    }

    /// Whether requests must wait for a check-in.
    pub(crate) fn lacks_check_in(&self, now: Now) -> bool {
        self.config.mode().checks_in() && !self.without_log.has_checked_in_within(now, COUNTS_FOR)
    }

    /// Asks the driver for a check-in if one is due.
    pub(crate) fn renew_check_in(&mut self, now: Now) {
        if !self.without_log.has_checked_in_within(now, RENEWED_AFTER) && !self.is_scanning_log() {
            self.want_log_scan();
        }
    }

    /// Asks for the check-in that reads after an errand will need.
    pub(crate) fn expect_reads(&mut self, now: Now, is_idle: bool) {
        let can_wait = is_idle && self.without_log.has_checked_in_within(now, IDLE_RENEWED_AFTER);
        if self.config.mode().checks_in() && !can_wait {
            self.renew_check_in(now);
        }
    }

    pub(crate) fn check_in_started(&mut self, now: Now) {
        self.without_log.began = Some(now);
    }

    /// Handles the end of a check-in.
    pub(super) fn checked_in(&mut self, now: Now) {
        let counts = |began| is_younger(began, now, TAKES_MAX) && have_clocks_agreed(began, now);
        if self.without_log.began.take().is_some_and(counts) {
            self.without_log.checked_in = Some(now);
        } else {
            self.without_log.checked_in = None;
            self.want_log_scan();
        }
    }

    /// Gives the timestamps of later commits other low bits.
    pub(crate) fn retag_clock(&mut self, node_tag: u64) {
        self.clock.retag(node_tag);
    }
}
