//! Which commits of one origin have arrived by gossip.

use std::collections::BTreeMap;
use std::time::Duration;

use super::thinned::Thinned;

/// Most number ranges that are remembered after a gap in one origin's numbers. Commits beyond them are requested again.
const RANGES_MAX: usize = 1_024;

/// What this node knows of the commits of one origin.
#[derive(Debug, Default)]
pub(super) struct OriginProgress {
    /// The commits up to this number have arrived, or are in the store's log.
    pub(super) prefix: u64,
    /// When the first message arrived, if it came too late for some commits. Only the store's log has these commits.
    pub(super) left_to_log: Option<Duration>,
    pub(super) thinned: Thinned,
    /// Number ranges that arrived after a gap: first number to last number.
    pub(super) beyond: BTreeMap<u64, u64>,
    /// The greatest commit number of the origin that this node knows of.
    pub(super) last: u64,
    /// When the gap was noticed or its commits were last requested; none without a gap.
    pub(super) asked: Option<Duration>,
    /// When the last message arrived.
    pub(super) at: Duration,
    /// Wall clock of the origin in its last message, in nanoseconds since the Unix epoch; 0 if the message had none.
    pub(super) wall_ns: u64,
    /// See [`OriginStatus::lag_ms`](super::OriginStatus::lag_ms).
    pub(super) lag_ms: u64,
}

impl OriginProgress {
    pub(super) fn add(&mut self, first: u64, last: u64) {
        self.last = self.last.max(last);
        if first <= last {
            let end = self.beyond.entry(first).or_insert(last);
            *end = (*end).max(last);
        }
        if self.beyond.len() > RANGES_MAX {
            self.beyond.pop_last();
        }
        while let Some((&first, &last)) = self.beyond.first_key_value() {
            if first > self.prefix.saturating_add(1) {
                break;
            }
            self.prefix = self.prefix.max(last);
            self.beyond.pop_first();
        }
    }

    /// The least number whose commit has not arrived, or may have been left out.
    pub(super) fn first_lacking(&self) -> u64 {
        self.thinned.first().min(self.prefix + 1)
    }

    /// The first and the last number of the first gap.
    pub(super) fn gap(&self) -> Option<(u64, u64)> {
        if self.prefix >= self.last {
            return None;
        }
        let end =
            self.beyond.first_key_value().map_or(self.last, |(first, _)| first.saturating_sub(1));
        Some((self.prefix + 1, end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_found_and_closed() {
        let mut heard = OriginProgress::default();
        heard.add(1, 3);
        assert_eq!((heard.prefix, heard.gap()), (3, None));
        heard.add(7, 9);
        heard.add(12, 12);
        assert_eq!((heard.prefix, heard.gap()), (3, Some((4, 6))));
        // A heartbeat names the last number that exists.
        heard.add(21, 20);
        heard.add(2, 8);
        assert_eq!((heard.prefix, heard.gap()), (9, Some((10, 11))));
        heard.add(10, 11);
        assert_eq!((heard.prefix, heard.gap()), (12, Some((13, 20))));
        heard.add(13, 20);
        assert_eq!((heard.prefix, heard.gap()), (20, None));
    }
}
