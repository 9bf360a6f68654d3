//! A start at the end of the log: the version index is a cache from the beginning.

use std::time::Duration;

use super::Replication;
use crate::Now;
use aft_core::Timestamp;

/// How long the node relies on the answer that a key has no version. It hears of a new version in the log, as for any cached key.
const MISSING_FOR: Duration = Duration::from_secs(1);

impl Replication {
    /// Notes that the node has not read the log. `newest` is the greatest timestamp in it, if the store knows that.
    pub(crate) fn skip_log(&mut self, now: Now, newest: Option<Timestamp>) {
        if let Some(newest) = newest {
            self.follow_clock(now, newest);
        }
        // A commit may be one bound ahead of most clocks, and these may be one bound ahead of this node's. Until that time has
        // come, commits look up the keys that they write.
        let latest = Timestamp(now.wall_ns.saturating_add(self.clock_bound_ns().saturating_mul(2)));
        self.guessed_newest = newest.is_none().then_some(latest);
        self.index.note_unread_log(newest.unwrap_or(latest));
        self.latest_versions.absent.keep_for(MISSING_FOR);
        self.news.note_gap();
    }
}
