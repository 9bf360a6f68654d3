//! All that this node knows of the store belongs to one *history* of the store. A server that was restarted or replaced begins a
//! new one, because it may lack commits that the former server has shown.

use std::time::Duration;

use foldhash::fast::FixedState;

use super::{
    ForgottenKeys, LogScans, Replication, SeenCommits, UnconfirmedCommits, Values, empty_index,
};

impl Replication {
    /// Drops all that this node has learned of the store. The driver reads the log again, as at the start.
    pub(crate) fn begin_history(&mut self, now: Duration, hasher: &FixedState) {
        self.index = empty_index(&self.config, hasher);
        self.values = Values::new(self.config.cache_bytes_max, hasher);
        self.latest_versions.forget_answers(self.config.absent_ttl, hasher);
        self.forgotten_keys = ForgottenKeys::new(hasher);
        self.unconfirmed_commits = UnconfirmedCommits::new(hasher);
        self.seen_commits = SeenCommits::new(self.config.gossip_recent_max, hasher);
        self.superseded = SeenCommits::new(self.config.gossip_recent_max, hasher);
        self.log_scans = LogScans::reloading(now);
        self.horizon.forget_marks();
        self.outdate_early_look_ups();
        self.news.note_gap();
        if self.config.mode().looks_up_each_read() {
            self.forget_index(hasher);
        }
    }
}
