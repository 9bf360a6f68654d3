//! Positions: how far a reader has read each log.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use aft_storage::range_set::RangeSet;

/// How far a reader has read all logs. Logs without segments are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    pub marks: BTreeMap<String, LogProgress>,
}

/// How far a reader has read one log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogProgress {
    /// Highest low-water mark that the reader has found in a segment of this log. All entries before this number are
    /// settled.
    pub low: u64,
    /// No more entries will appear before this number.
    pub done: u64,
    /// Entries from `done` on that the reader need not look at again.
    pub seen: RangeSet,
    /// For numbers that the reader must look at again, the attempts whose commits the reader has already returned.
    pub told: BTreeMap<u64, BTreeSet<String>>,
    /// The registration under which the reader has read the log to its end, and after which the log cannot have grown
    /// unnoticed (see `registry.rs`).
    #[serde(default)]
    pub idle_at: Option<String>,
}

impl LogProgress {
    pub fn is_seen(&self, number: u64) -> bool {
        number < self.done || self.seen.has(number)
    }

    pub fn has_told(&self, number: u64, attempt: &str) -> bool {
        self.told.get(&number).is_some_and(|told| told.contains(attempt))
    }

    /// The first number that the reader must look at.
    pub fn first_unseen(&self) -> u64 {
        self.seen.first_missing(self.done)
    }

    /// Whether the reader need not look at any number from `first` to `last` again.
    pub fn has_seen_all(&self, first: u64, last: u64) -> bool {
        last < self.done || self.seen.has_all(first.max(self.done), last)
    }

    /// Notes that the reader need not look at the numbers from `first` to `last` again, except for those in `except`.
    pub fn see_all(&mut self, first: u64, last: u64, except: &BTreeSet<u64>) {
        let mut from = first;
        for &number in except {
            self.see_range(from, number);
            from = number.saturating_add(1);
        }
        self.see_range(from, last.saturating_add(1));
    }

    fn see_range(&mut self, from: u64, end: u64) {
        self.seen.insert_all(from.max(self.done), end);
        self.told.retain(|number, _| !(from..end).contains(number));
    }

    /// Notes that the reader need not look at any number before `number` again.
    pub fn see_before(&mut self, number: u64) {
        self.done = self.done.max(number);
        self.seen.drop_before(self.done);
        self.told = self.told.split_off(&self.done);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::log_position;

    #[test]
    fn a_position_comes_back() {
        let mut position = Position::default();
        let mark = position.marks.entry("log".into()).or_default();
        mark.see_before(7);
        mark.see_all(9, 9, &BTreeSet::new());
        mark.told.entry(8).or_default().insert("a".into());
        assert!(mark.is_seen(6) && !mark.is_seen(8) && mark.is_seen(9) && mark.has_told(8, "a"));
        let encoded = log_position::encode(&position).unwrap();
        assert_eq!(log_position::decode(&encoded), Ok(position));
    }

    #[test]
    fn what_is_before_all_that_was_seen_is_forgotten() {
        let mut mark = LogProgress::default();
        mark.told.entry(1).or_default().insert("a".into());
        mark.told.entry(5).or_default().insert("b".into());
        mark.see_all(2, 3, &BTreeSet::from([2]));
        mark.see_before(4);
        assert_eq!((mark.told.len(), mark.seen.has(3)), (1, false));
        mark.see_all(3, 6, &BTreeSet::from([4]));
        assert!(mark.told.is_empty() && mark.is_seen(5) && !mark.is_seen(4));
        assert!(mark.has_seen_all(5, 6) && mark.has_seen_all(0, 3) && !mark.has_seen_all(3, 5));
    }
}
