//! The commits of one origin that count as arrived, although its batches have left some of them out.
//!
//! A batch leaves a commit out if it has newer versions of all its keys. These may not fit the earlier reads of a transaction,
//! which would then read a version from before the commit that was left out. So a cumulative token waits until such commits
//! have come after all: from their origin, or by a log scan.

use std::collections::VecDeque;
use std::time::Duration;

/// Most ranges that are kept apart.
const RANGES_MAX: usize = 64;

#[derive(Debug)]
struct Range {
    first: u64,
    last: u64,
    arrived: Duration,
}

/// Ranges of commit numbers, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct Thinned(VecDeque<Range>);

impl Thinned {
    /// Notes that some commits with these numbers were left out.
    pub(super) fn add(&mut self, first: u64, last: u64, arrived: Duration) {
        let is_full = self.0.len() >= RANGES_MAX;
        match self.0.back_mut() {
            _ if first > last => {}
            Some(old) if is_full => {
                *old = Range { first: first.min(old.first), last: last.max(old.last), arrived };
            }
            _ => self.0.push_back(Range { first, last, arrived }),
        }
    }

    /// Notes that each commit with these numbers has arrived.
    pub(super) fn fill(&mut self, first: u64, last: u64) {
        for range in self.0.iter_mut().filter(|range| (first..=last).contains(&range.first)) {
            range.first = last + 1;
        }
        self.0.retain(|range| range.first <= range.last);
    }

    /// Notes that a log scan has ended, which has brought all commits from before `began`.
    pub(super) fn scanned(&mut self, began: Duration) {
        self.0.retain(|range| range.arrived > began);
    }

    /// The least number whose commit may be unknown.
    pub(super) fn first(&self) -> u64 {
        self.0.iter().map(|range| range.first).min().unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_stays_until_its_commits_or_a_later_scan_have_come() {
        let (mut thinned, at) = (Thinned::default(), Duration::from_secs);
        thinned.add(3, 6, at(1));
        thinned.add(9, 12, at(3));
        thinned.fill(5, 6);
        assert_eq!(thinned.first(), 3);
        thinned.fill(1, 4);
        assert_eq!(thinned.first(), 5);
        thinned.scanned(at(2));
        assert_eq!(thinned.first(), 9);
        thinned.fill(9, 12);
        assert_eq!(thinned.first(), u64::MAX);
    }
}
