//! The samples of the last hour, in bounded memory: the newest ones singly, the older ones joined.

use std::collections::VecDeque;

use super::overview::Sample;

/// Number of the newest samples, of one second each.
const RECENT_MAX: usize = 300;
/// Number of samples that one older sample joins.
const JOINED: usize = 15;
/// Number of older samples. With the recent ones they cover an hour.
const OLDER_MAX: usize = (3_600 - RECENT_MAX) / JOINED + 1;

/// See the [module's page](self).
#[derive(Default)]
pub(super) struct History {
    older: VecDeque<Sample>,
    /// Number of samples in the last entry of `older`, or 0 if that entry is complete.
    joined: usize,
    recent: VecDeque<Sample>,
}

impl History {
    pub(super) fn push(&mut self, sample: Sample) {
        self.recent.push_back(sample);
        if self.recent.len() <= RECENT_MAX {
            return;
        }
        let Some(old) = self.recent.pop_front() else { return };
        match self.older.back_mut().filter(|_| self.joined > 0) {
            Some(last) => last.extend(&old),
            None => self.older.push_back(old),
        }
        self.joined = (self.joined + 1) % JOINED;
        if self.older.len() > OLDER_MAX {
            self.older.pop_front();
        }
    }

    /// All samples, oldest first.
    pub(super) fn samples(&self) -> Vec<&Sample> {
        self.older.iter().chain(&self.recent).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_leaves_the_last_hour_without_a_gap() {
        let mut history = History::default();
        for second in 1..=86_407 {
            let (at_ms, requests) = (second * 1_000, vec![0, 2]);
            history.push(Sample { at_ms, ms: 1_000, commits: 3, requests, ..Sample::default() });
        }
        let samples = history.samples();
        assert!(samples.len() < 600);
        let seconds = samples.iter().map(|sample| sample.ms).sum::<u64>() / 1_000;
        assert!((3_600..3_630).contains(&seconds), "{seconds}");
        for pair in samples.windows(2) {
            assert_eq!(pair[0].at_ms + pair[1].ms, pair[1].at_ms);
            let seconds = pair[1].ms / 1_000;
            assert_eq!((pair[1].commits, pair[1].requests[1]), (3 * seconds, 2 * seconds));
        }
    }
}
