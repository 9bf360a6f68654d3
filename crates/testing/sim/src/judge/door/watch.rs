//! Judges the states of watchers.
//!
//! A value names its write. A missing key does not, so the judge looks for a *cause*: no write at all, or one that has deleted
//! the key or let it expire. A state is right if some cause fits.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::{self, State};

use super::Judge;
use crate::Counts;
use crate::clock::EXACT_TO;
use crate::door::record::{Exchange, Record};
use crate::door::watch::{Held, LAST_KEY, Shown, View, Write};

const WRITTEN: &str = "a watcher sees only commits";
const ATOMIC: &str = "each state is read-atomic";
const WHOLE: &str = "an ephemeral watcher holds no half of an overwritten commit";
const FORWARD: &str = "a watch never goes back";
const LAST: &str = "a watch arrives at the last state";
const WAKES: &str = "a commit wakes its watchers";
const EXPIRES: &str = "an expiry is a change";
const OUTLASTS: &str = "a watch outlasts faults";

/// Without faults, a node hears of a commit at its next scan of the log at the latest.
const WAKES_WITHIN: Duration = Duration::from_secs(10);
/// A write without a reply may take effect at any time before this one.
const LONG_AFTER: Duration = Duration::from_secs(1_000_000);

/// The oldest version that a watcher may still show of a key.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Floor {
    timestamp: u64,
    /// The value of this version has ended.
    is_gone: bool,
}

type Floors<'a> = BTreeMap<&'a str, Floor>;

/// A write with what replies have told of it.
struct Known<'a> {
    write: &'a Write,
    /// `None` if no reply has named it, or if a failover may have lost the write.
    timestamp: Option<u64>,
    is_aborted: bool,
}

impl Known<'_> {
    fn change_of(&self, key: &str) -> Option<&v1::Change> {
        self.write.changes.iter().find(|change| change.key == key)
    }

    /// Whether a state has no older value for any key of this write.
    fn is_whole_in(&self, held: &Held) -> bool {
        let mut shown = self.write.changes.iter().filter_map(|change| held.get(&change.key));
        shown.all(|(_, timestamp)| Some(*timestamp) >= self.timestamp)
    }
}

fn acknowledged(exchange: &Exchange) -> Option<(Duration, u64)> {
    Some((exchange.reply.as_ref()?.at, exchange.success()?.timestamp_ns))
}

impl<'a> Judge<'a> {
    pub(super) fn watches(&mut self) {
        let writes = self.known_writes();
        for (number, view) in self.record.watching.views.iter().enumerate() {
            let mut floors = Floors::new();
            for shown in &view.states {
                if let Err((promise, what)) = self.state(&writes, view, shown, &mut floors) {
                    let (at, held) = (shown.at, &shown.held);
                    self.broken(promise, format!("watcher {number} at {at:?}: {what} in {held:?}"));
                    break;
                }
            }
            if let Err((promise, what)) = self.end_of(view) {
                self.broken(promise, format!("watcher {number} {what}"));
            }
        }
    }

    fn known_writes(&self) -> Vec<Known<'a>> {
        let watching = &self.record.watching;
        let states = watching.views.iter().flat_map(|view| &view.states);
        let seen: BTreeMap<_, _> = states.flat_map(|shown| shown.held.values().copied()).collect();
        let known = |(number, write): (usize, &'a Write)| {
            let (until, told) = write.exchange.as_ref().and_then(acknowledged).unzip();
            let may_be_lost = self.may_be_lost(write.sent, until.unwrap_or(LONG_AFTER));
            let timestamp = told.or(seen.get(&number).copied());
            Known {
                write,
                timestamp: timestamp.filter(|_| !may_be_lost),
                is_aborted: write
                    .exchange
                    .as_ref()
                    .is_some_and(|one| one.state() == State::Aborted),
            }
        };
        watching.writes.iter().enumerate().map(known).collect()
    }

    /// Checks one state, and raises the `floors` for the next ones.
    fn state(
        &self,
        writes: &[Known<'_>],
        view: &'a View,
        shown: &Shown,
        floors: &mut Floors<'a>,
    ) -> Result<(), (&'static str, String)> {
        let mut bounds = BTreeMap::new();
        for (key, (number, timestamp)) in &shown.held {
            let known = writes.get(*number).filter(|_| view.keys.contains(key));
            let known = known.filter(|one| one.timestamp.is_none_or(|told| told == *timestamp));
            let known = known.ok_or((WRITTEN, format!("no write has made {key}")))?;
            self.value(known, key, shown)?;
            if !known.is_whole_in(&shown.held) {
                return Err((ATOMIC, format!("a part of write {number}")));
            }
            for change in &known.write.changes {
                let bound = bounds.entry(change.key.as_str()).or_default();
                *bound = known.timestamp.unwrap_or(0).max(*bound);
            }
        }
        if shown.site >= self.circumstances.first_ephemeral {
            self.earlier_writes(writes, view, shown)?;
        }
        for key in &view.keys {
            let floor = floors.entry(key).or_default();
            *floor = match shown.held.get(key) {
                Some(&(number, timestamp)) => match (Floor { timestamp, is_gone: false }) {
                    new if new < *floor => return Err((FORWARD, format!("an older {key}"))),
                    new => writes[number].timestamp.map_or(*floor, |_| new),
                },
                None => {
                    let bound = bounds.get(key.as_str()).copied().unwrap_or(0);
                    self.absence(writes, key, shown, (*floor, bound))?
                }
            };
        }
        Ok(())
    }

    /// An ephemeral node shows one moment of the store. So a state has each write that was acknowledged before one of its
    /// values was sent, also if no value names that write any more.
    fn earlier_writes(
        &self,
        writes: &[Known<'_>],
        view: &View,
        shown: &Shown,
    ) -> Result<(), (&'static str, String)> {
        let sent = shown.held.values().map(|(number, _)| writes[*number].write.sent);
        let last_sent = sent.max().unwrap_or_default();
        for (number, known) in writes.iter().enumerate() {
            let told = known.write.exchange.as_ref().and_then(acknowledged);
            let is_earlier = told.is_some_and(|(at, _)| at < last_sent);
            let Some(timestamp) = known.timestamp.filter(|_| is_earlier) else { continue };
            let has_ended = |key: &str| {
                let mut later =
                    writes.iter().filter(|one| one.timestamp.is_none_or(|at| at >= timestamp));
                later.any(|one| self.may_have_ended(one, key, shown.at))
            };
            let is_lacking = |key: &&String| match shown.held.get(*key) {
                Some((_, held)) => *held < timestamp,
                None => view.keys.contains(key) && !has_ended(key),
            };
            if let Some(key) = known.write.changes.iter().map(|change| &change.key).find(is_lacking)
            {
                return Err((WHOLE, format!("{key} lacks write {number}")));
            }
        }
        Ok(())
    }

    fn value(
        &self,
        known: &Known<'_>,
        key: &str,
        shown: &Shown,
    ) -> Result<(), (&'static str, String)> {
        let change = known.change_of(key).filter(|change| !change.deletes && !known.is_aborted);
        let change = change.ok_or((WRITTEN, format!("no commit has written this {key}")))?;
        let told = known.write.exchange.as_ref().and_then(acknowledged);
        let end = told.map(|(at, _)| at + Duration::from_millis(change.ttl_ms) + EXACT_TO);
        let is_timed = self.circumstances.has_exact_clocks && change.ttl_ms > 0;
        match is_timed && end.is_some_and(|end| end < shown.asked) {
            true => Err((EXPIRES, format!("{key} has outlived its lifetime"))),
            false => Ok(()),
        }
    }

    /// Finds the oldest cause of a missing key, and returns the key's next floor. The state's values set the `bound`.
    fn absence(
        &self,
        writes: &[Known<'_>],
        key: &str,
        shown: &Shown,
        (floor, bound): (Floor, u64),
    ) -> Result<Floor, (&'static str, String)> {
        if floor.timestamp.max(bound) == 0 {
            return Ok(floor);
        }
        let is_from = |known: &Known<'_>, least| known.timestamp.is_none_or(|one| one >= least);
        let causes = writes.iter().filter(|known| self.may_have_ended(known, key, shown.at));
        let causes: Vec<_> = causes.filter(|known| is_from(known, floor.timestamp)).collect();
        if causes.is_empty() && floor.timestamp > 0 {
            return Err((FORWARD, format!("{key} is gone without a cause")));
        }
        let next_floor = |known: &Known<'_>| {
            // A value that has expired by a wrong clock returns when the clock is corrected.
            let may_return = self.circumstances.had_wrong_clock
                && known.change_of(key).is_some_and(|change| !change.deletes);
            known
                .timestamp
                .map_or(floor, |timestamp| floor.max(Floor { timestamp, is_gone: !may_return }))
        };
        let fits = |known: &&Known<'_>| is_from(known, bound) && known.is_whole_in(&shown.held);
        let floors = causes.into_iter().filter(fits).map(next_floor);
        floors.min().ok_or((ATOMIC, format!("{key} is missing beside a part of a write")))
    }

    /// Whether a write may have left a key without a value by this time.
    fn may_have_ended(&self, known: &Known<'_>, key: &str, at: Duration) -> bool {
        let Some(change) = known.change_of(key) else { return false };
        let end = known.write.sent + Duration::from_millis(change.ttl_ms);
        let is_over = !self.circumstances.has_exact_clocks || end <= at + EXACT_TO;
        !known.is_aborted
            && known.write.sent <= at
            && (change.deletes || change.ttl_ms > 0 && is_over)
    }

    /// Checks what a watcher has done after the faults.
    fn end_of(&self, view: &View) -> Result<(), (&'static str, String)> {
        match (&view.end, &view.difference) {
            _ if self.circumstances.is_unreadable => return Ok(()),
            // Neither the store nor the node can list keys.
            (Some(end), _) if end.error_code() == ErrorCode::Unsupported && view.is_of_prefix => {
                return Ok(());
            }
            (Some(end), _) => return Err((OUTLASTS, format!("has ended with {end:?}"))),
            (None, Some(difference)) => return Err((LAST, difference.clone())),
            (None, None) => {}
        }
        let Some((told, _)) = self.record.watching.last_write.as_ref().and_then(acknowledged)
        else {
            return Ok(());
        };
        let woken = view.states.iter().find(|shown| shown.held.contains_key(LAST_KEY));
        match woken.is_some_and(|shown| shown.at <= told + WAKES_WITHIN) {
            true => Ok(()),
            false => Err((WAKES, format!("has slept through the commit at {told:?}"))),
        }
    }
}

pub(super) fn count(record: &Record, counts: &mut Counts) {
    let writes = &record.watching.writes;
    for view in &record.watching.views {
        for (before, shown) in view.states.iter().zip(view.states.iter().skip(1)) {
            let is_new = before.held != shown.held;
            let gone = || before.held.iter().filter(|(key, _)| !shown.held.contains_key(*key));
            let has_lifetime = |(key, (number, _)): (&String, &(usize, u64))| {
                let mut changes = writes.get(*number).into_iter().flat_map(|write| &write.changes);
                changes.any(|change| change.key == *key && change.ttl_ms > 0)
            };
            let is_unlisted = view.is_of_prefix && shown.was_reset && gone().next().is_some();
            let has_last = |shown: &Shown| shown.held.contains_key(LAST_KEY);
            let kinds = [
                (is_new && !view.is_of_prefix, "watcher: has a new state of keys"),
                (is_new && view.is_of_prefix, "watcher: has a new state of a prefix"),
                (is_new && shown.parts > 1, "watcher: has a state in parts"),
                (is_new && shown.site != before.site, "watcher: goes on at another node"),
                (gone().any(has_lifetime), "watcher: loses a value with a lifetime"),
                (is_unlisted, "watcher: learns of a deletion from a new listing"),
                (has_last(shown) && !has_last(before), "watcher: wakes for the last commit"),
            ];
            kinds.into_iter().filter(|(is, _)| *is).for_each(|(_, kind)| counts.note(kind));
        }
    }
}
