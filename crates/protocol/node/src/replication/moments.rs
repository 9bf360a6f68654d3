//! The times and the history that a token names, and what this node knows of the versions up to a token's moment.

use std::time::Duration;

use super::{Replication, nanos};
use crate::Now;
use crate::attempts::Moment;
use aft_core::{Key, Timestamp};

/// A key whose newest known version is at most this much older than a moment probably has further ones.
const BUSY_WITHIN: Duration = Duration::from_secs(5);
/// No version that was the newest one at a moment is deleted this soon after it, because the function before lingers.
const KEPT_FOR: Duration = Duration::from_secs(1);

impl Replication {
    /// The store's time if this node knows it, and otherwise its own, in nanoseconds since the Unix epoch.
    pub(crate) fn best_time(&self, now: Now) -> u64 {
        self.corrected(now)
    }

    /// Enough of the store's history to tell two apart. 0 if it is not known.
    pub(crate) fn short_history(&self) -> u32 {
        let [a, b, c, d, e, f, g, h] = self.history.to_be_bytes();
        u32::from_be_bytes([a ^ e, b ^ f, c ^ g, d ^ h])
    }

    /// A timestamp that covers the commits which a read on this node would show now.
    pub(crate) fn draw_moment(&mut self, now: Now) -> Timestamp {
        let by_clock = Timestamp(self.draw_time(now)).max(self.latest_time(now));
        // The clock does not follow a commit that is further ahead than the clock bound, but a read shows that commit.
        self.newest_commit().map_or(by_clock, |newest| newest.max(by_clock))
    }

    /// `None` if the index has only an upper bound. A moment in the future would keep no branches together.
    fn newest_commit(&self) -> Option<Timestamp> {
        let newest = self.index.newest();
        let is_bound =
            self.config.mode().looks_up_each_read() || self.guessed_newest == Some(newest);
        (!is_bound).then_some(newest)
    }

    /// No commit so far has a later timestamp, unless it was dated ahead of the clocks.
    pub(crate) fn latest_time(&self, now: Now) -> Timestamp {
        let mut latest_ns = self.corrected(now);
        // This node has not seen the commits that it would show, so it takes the latest time that the store's clock may have.
        if self.config.mode().looks_up_each_read() {
            let votes = self.votes(now);
            let most = votes.iter().map(|vote| vote.wall_ns.saturating_add(vote.slack_ns)).max();
            let near = latest_ns.saturating_add(self.clock_bound_ns());
            latest_ns = latest_ns.max(most.filter(|most| *most <= near).unwrap_or_default());
        }
        Timestamp(latest_ns)
    }

    /// Whether the index has each version that was the newest one at a moment, or will have it after the next log scan.
    pub(crate) fn has_seen_moment(&self, now: Now, moment: Moment) -> bool {
        self.config.mode().looks_up_each_read()
            || self.has_followed_log_since(now.elapsed, moment.elapsed + KEPT_FOR)
    }

    /// Whether a log scan may bring a version of these keys from before a moment. `None` stands for any key.
    pub(crate) fn may_lack_versions_at(&self, moment: Moment, keys: Option<&[Key]>) -> bool {
        let follows_log = self.config.shares_store && self.config.mode().hears_of_commits();
        let is_busy = |key: &Key| {
            self.index.newest_of(key).0.saturating_add(nanos(BUSY_WITHIN)) > moment.at.0
        };
        follows_log
            && !self.has_read_log_since(moment.elapsed)
            && keys.is_none_or(|keys| keys.iter().any(is_busy))
    }
}
