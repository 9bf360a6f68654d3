//! Decides what a pass of the sweep reads, so that an idle store costs Anna no accesses for its keys.
//!
//! A pass that *compares* reads the whole log, and the latest version of each live key. Only a write can make a version
//! superseded, so such passes wait until the writes have paid for them. Other passes read only the buckets that are new, or in
//! which something has expired. The plan only delays deletions, and daily comparisons bound that delay.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::names::LogName;
use aft_core::{Commit, Timestamp};

const DAY_NS: u64 = 24 * 3_600 * 1_000_000_000;
/// The first pass stores the latest versions, by which the second pass of each node finds its garbage.
const COMPARISONS_IN_A_ROW: u8 = 2;
/// A log with at most this many live keys is so cheap to compare that each pass does it.
const ALWAYS_COMPARED_KEYS: u64 = 64;

/// A bucket, as far as its owner knows it without a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Filling {
    /// The bucket has this number of entries, and may get more.
    Open(usize),
    Closed,
}

/// What the passes so far have found out.
#[derive(Debug, Default)]
pub(crate) struct SweepPlan {
    /// Whether the running pass compares. `None` between two passes.
    compares: Option<bool>,
    /// The limit for superseded versions at the beginning of the last comparison.
    compared_before: Timestamp,
    /// Number of comparisons that are due because a day has passed without one.
    daily_left: u8,
    /// Number of live keys that the last comparison has met.
    compared_keys: u64,
    /// Number of keys in the commits of all nodes, since comparisons became due last.
    written_keys: u64,
    /// The greatest timestamp of these commits, and of earlier ones.
    newest: Timestamp,
    /// Number of comparisons that are due.
    owed: u8,
    /// They wait until the commits up to this time are old enough to supersede others.
    owed_for: Timestamp,
    /// The log to which `buckets` belong. Its owner begins a new one after a retirement.
    log: Option<LogName>,
    /// For each examined bucket: how it was filled then, and the time up to which nothing in it ends.
    buckets: BTreeMap<u64, (Filling, Timestamp)>,
    /// For each retired log whose futures stay in place: its first bucket, and the time up to which they stay.
    retired: BTreeMap<LogName, (u64, Timestamp)>,
}

impl SweepPlan {
    pub(crate) fn note_written<'a>(&mut self, commits: impl IntoIterator<Item = &'a Arc<Commit>>) {
        for commit in commits {
            self.written_keys += commit.keys.len() as u64;
            self.newest = self.newest.max(commit.version.timestamp);
        }
    }

    /// Makes comparisons due. After a takeover, the log has garbage that its dead owner has not collected.
    pub(crate) fn owe_comparisons(&mut self) {
        self.owed = COMPARISONS_IN_A_ROW;
        self.owed_for = self.newest;
        self.written_keys = 0;
    }

    /// Begins a pass, unless one is running. Returns whether that pass compares.
    pub(crate) fn pass(&mut self, log: &LogName, first: u64, before: Timestamp) -> bool {
        if self.log.as_ref() != Some(log) {
            self.log = Some(log.clone());
            self.buckets.clear();
        }
        self.buckets = self.buckets.split_off(&first);
        let compares = self.compares.unwrap_or_else(|| self.begin(before));
        self.compares = Some(compares);
        compares
    }

    fn begin(&mut self, before: Timestamp) -> bool {
        let was_owed = self.is_owed(before);
        // Steady writes must not postpone a comparison that waits for earlier ones to get old.
        let is_waiting = self.owed > 0 && !was_owed;
        if !is_waiting && self.written_keys >= self.compared_keys {
            self.owe_comparisons();
        }
        let is_owed = self.is_owed(before);
        self.owed -= u8::from(is_owed);
        if before.0.abs_diff(self.compared_before.0) >= DAY_NS {
            self.daily_left = COMPARISONS_IN_A_ROW;
        }
        let is_daily = self.daily_left > 0;
        self.daily_left -= u8::from(is_daily);
        let is_cheap = self.compared_keys <= ALWAYS_COMPARED_KEYS;
        let compares = was_owed || is_owed || is_daily || is_cheap;
        if compares {
            self.compared_before = before;
            self.compared_keys = 0;
        }
        compares
    }

    fn is_owed(&self, before: Timestamp) -> bool {
        self.owed > 0 && before > self.owed_for
    }

    pub(crate) fn end_pass(&mut self) {
        self.compares = None;
    }

    /// Whether the running pass has to read a bucket.
    pub(crate) fn is_due(&self, number: u64, filling: Filling, before: Timestamp) -> bool {
        let rests = |(was, until): &(Filling, Timestamp)| *was == filling && before <= *until;
        self.compares == Some(true) || !self.buckets.get(&number).is_some_and(rests)
    }

    /// Takes note of the live entries of a bucket that was swept. `None` stands for a commit that is still in progress.
    pub(crate) fn note_swept(
        &mut self,
        (number, filling): (u64, Filling),
        commits: &[Option<Arc<Commit>>],
        before: Timestamp,
    ) {
        let ends = commits.iter().map(|commit| match commit {
            Some(commit) => next_end(commit, before),
            None => Timestamp(0),
        });
        self.buckets.insert(number, (filling, ends.min().unwrap_or(Timestamp::NEVER)));
        if self.compares == Some(true) {
            let keys = commits.iter().flatten().map(|commit| commit.keys.len() as u64);
            self.compared_keys += keys.sum::<u64>();
        }
    }

    /// Whether a retired log would stay as it is, because none of its futures has expired since it was read.
    pub(crate) fn is_left_in_place(&self, log: &LogName, first: u64, before: Timestamp) -> bool {
        self.retired.get(log).is_some_and(|(was, until)| *was == first && before <= *until)
    }

    /// Notes that a retired log stays from its bucket `first` on, until a future `expires`.
    pub(crate) fn leave_in_place(
        &mut self,
        (log, first): (&LogName, u64),
        expires: Timestamp,
        before: Timestamp,
    ) {
        self.retired.retain(|_, (_, until)| before <= *until);
        // A slow owner may still add an entry, which needs settling.
        let until = expires.min(Timestamp(before.0.saturating_add(DAY_NS)));
        self.retired.insert(log.clone(), (first, until));
    }
}

/// The time after which a sweep can delete more of a commit without a comparison, if it has swept up to `before`.
fn next_end(commit: &Commit, before: Timestamp) -> Timestamp {
    let at = commit.version.timestamp;
    if commit.keys.is_empty() {
        return if at < before { Timestamp::NEVER } else { at };
    }
    let expiries = commit.keys.iter().map(|written| written.expires);
    let ends = expiries.filter(|expires| *expires != Timestamp(0)).map(|expires| expires.max(at));
    ends.filter(|end| *end >= before).min().unwrap_or(Timestamp::NEVER)
}
