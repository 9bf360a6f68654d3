//! The part of the model that checks guards: what the function `check_guards` does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use aft_core::AttemptId;
use aft_storage::queue::needs_floor;

use super::Tables;
use crate::call::{Decision, NewCommit, Reply, StoredGuards};
use crate::names::TextRange;

/// Most ranges above a commit that are compared with its keys. With more, all count for each key.
const RANGES_MAX: usize = 256;
/// Most keys in the answer about a conflict.
const REPORTED_MAX: usize = 100;

/// The tables `floors` and `range_floors`. Unlike the server, the model has one floor for each key: only the greatest one
/// counts.
#[derive(Debug, Clone, Default)]
pub(super) struct Floors {
    pub is_enabled: bool,
    keys: BTreeMap<Bytes, i64>,
    ranges: BTreeMap<TextRange, i64>,
}

impl Floors {
    /// The greatest floor of the written keys.
    fn of(&self, commit: &NewCommit) -> Option<i64> {
        let of_keys = commit.values.iter().filter_map(|written| self.keys.get(&written.key));
        let above = self.ranges.values().filter(|floor| **floor >= commit.timestamp);
        let are_many = above.count() > RANGES_MAX;
        let has = |range: &TextRange| {
            commit.values.iter().any(|written| are_many || range.contains(written.whole_key()))
        };
        let of_ranges = self.ranges.iter().filter(|(range, _)| has(range)).map(|(_, floor)| floor);
        of_keys.chain(of_ranges).max().copied()
    }

    pub fn is_above_all_ranges(&self, timestamp: i64) -> bool {
        self.ranges.values().all(|floor| *floor < timestamp)
    }

    pub fn raise(&mut self, guards: &StoredGuards, commit: &NewCommit) {
        let timestamp = commit.timestamp;
        let written: BTreeSet<_> = commit.values.iter().map(|value| &value.key).collect();
        let read = guards.reads.iter().map(|(key, _)| key);
        for key in read.filter(|key| needs_floor(key, written.contains(key))) {
            let floor = self.keys.entry(key.clone()).or_insert(timestamp);
            *floor = timestamp.max(*floor);
        }
        for range in &guards.ranges {
            let floor = self.ranges.entry(range.clone()).or_insert(timestamp);
            *floor = timestamp.max(*floor);
        }
    }

    /// Forgets the floors below a time. Commits below them are too late.
    pub fn forget(&mut self, late_before: i64) {
        self.keys.retain(|_, floor| *floor >= late_before);
        self.ranges.retain(|_, floor| *floor >= late_before);
    }
}

impl Tables {
    /// Checks a commit whose id has no outcome. Returns the reason if the commit cannot take effect.
    pub(super) fn refusal(&self, commit: &NewCommit) -> Option<Reply> {
        if let Some(floor) = self.floors.of(commit).filter(|floor| commit.timestamp <= *floor) {
            return Some(Reply::Stale(floor));
        }
        let guards = commit.guards.as_ref()?;
        let newer = self.newer_keys(guards, commit.timestamp);
        (!newer.is_empty())
            .then(|| Reply::Overtaken(newer.into_iter().take(REPORTED_MAX).collect()))
    }

    /// The greatest timestamp or floor of the written keys, if the commit must be above their versions and is not.
    pub(super) fn later_version(&self, commit: &NewCommit) -> Option<i64> {
        let keys = || commit.values.iter().map(|written| &written.key);
        let latest = keys().filter_map(|key| self.versions.get(key)?.last_key_value());
        let latest = latest.map(|((timestamp, _), _)| *timestamp).max()?;
        let floors = keys().filter_map(|key| self.floors.keys.get(key).copied());
        (commit.is_latest && latest >= commit.timestamp).then(|| floors.fold(latest, i64::max))
    }

    /// Whether a commit relies on a version that neither the tables nor the `earlier` commits of its group have.
    pub(super) fn is_early(&self, decision: &Decision, earlier: &[Arc<Decision>]) -> bool {
        let reads = decision.guards().into_iter().flat_map(|guards| &guards.reads);
        reads.zip(decision.must_exist(earlier)).any(|((key, read), must_exist)| {
            let latest = self.versions.get(key).and_then(BTreeMap::last_key_value);
            must_exist && latest.map(|(place, _)| place) < read.as_ref()
        })
    }

    fn newer_keys(&self, guards: &StoredGuards, at: i64) -> BTreeSet<Bytes> {
        let latest = |key: &Bytes| self.versions.get(key)?.last_key_value();
        let was_read = |key: &Bytes| guards.reads.iter().any(|(read, _)| read == key);
        let is_newer = |(key, read): &&(Bytes, Option<(i64, AttemptId)>)| {
            latest(key).is_some_and(|(place, _)| Some(place) > read.as_ref())
        };
        let overtaken = guards.reads.iter().filter(is_newer).map(|(key, _)| key.clone());
        let is_news = |key: &Bytes| {
            latest(key).is_some_and(|((timestamp, _), stored)| {
                *timestamp >= at || stored.expires.is_none_or(|expires| expires > at)
            })
        };
        let listed = guards.ranges.iter().flat_map(|range| self.keys_in(range));
        let names = listed.map(|(_, name)| name);
        overtaken.chain(names.filter(|key| !was_read(key) && is_news(key))).collect()
    }

    /// The keys of a range in order: the whole key, and its name.
    pub(super) fn keys_in(&self, range: &TextRange) -> BTreeSet<(Bytes, Bytes)> {
        let keys = self.versions.iter().filter_map(|(name, of_key)| {
            let (_, stored) = of_key.last_key_value()?;
            Some((stored.long_key.as_ref().unwrap_or(name).clone(), name.clone()))
        });
        keys.filter(|(whole, _)| range.contains(whole)).collect()
    }
}
