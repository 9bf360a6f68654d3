//! Scans of the store's log, which contains the commits of all nodes. The driver reads the log.

use std::time::Duration;

use super::Replication;
use crate::Turn;

/// A longer time between two log scans is a gap. Other nodes may delete a version before this one has seen it.
const GAP_MIN: Duration = Duration::from_secs(2);

/// Start times of the log scans.
#[derive(Debug, Default)]
pub(super) struct LogScans {
    /// Start time of the last completed log scan. `None` before the first one has ended.
    completed: Option<Duration>,
    /// Start time of the running log scan, if one runs.
    running: Option<Duration>,
    /// When the last [gap](GAP_MIN) has ended.
    gap_ended: Duration,
    /// Whether a client waits for the next log scan, and the driver does not know that yet.
    is_wanted: bool,
    /// Whether the store has begun a new history, whose log was not read to its end yet.
    is_reloading: bool,
}

impl LogScans {
    /// The state at the beginning of a new history. The running scan starts again.
    pub(super) fn reloading(now: Duration) -> Self {
        Self { running: Some(now), is_wanted: true, is_reloading: true, ..Self::default() }
    }
}

impl Replication {
    pub(crate) fn log_scan_started(&mut self, now: Duration) {
        self.log_scans.running = Some(now);
    }

    /// Handles the end of a log scan. The driver has handed in all commits that the scan found.
    pub(crate) fn log_scan_finished(&mut self, turn: &mut Turn<'_>) {
        if let Some(began) = self.log_scans.running.take() {
            if self.horizon.take_has_passed() {
                self.index.mark_known_incomplete();
                self.news.note_gap();
            }
            if self.log_unread_for(turn.now.elapsed) > GAP_MIN {
                self.log_scans.gap_ended = turn.now.elapsed;
            }
            self.log_scans.completed = Some(began);
            self.log_scans.is_reloading = false;
            self.gossip.scanned(began);
            self.doubt_before(turn, began);
            if self.config.mode().checks_in() {
                self.checked_in(turn.now);
            }
        }
    }

    pub(super) fn is_scanning_log(&self) -> bool {
        self.log_scans.running.is_some()
    }

    /// Whether the version index may lack any commit, because the node reads the log of a new history.
    pub(crate) fn is_reloading(&self) -> bool {
        self.log_scans.is_reloading
    }

    /// How long the store may have changed without this node's knowledge. Nothing else changes a store that is not shared.
    pub(crate) fn log_unread_for(&self, now: Duration) -> Duration {
        match self.log_scans.completed {
            _ if !self.config.shares_store => Duration::ZERO,
            Some(began) => now.saturating_sub(began),
            None => Duration::MAX,
        }
    }

    /// Whether the node has had no [gap](GAP_MIN) between its log scans since `time`.
    pub(super) fn has_followed_log_since(&self, now: Duration, time: Duration) -> bool {
        now <= time || (self.log_scans.gap_ended <= time && self.log_unread_for(now) <= GAP_MIN)
    }

    /// Notes that a client waits for the next log scan.
    pub(crate) fn want_log_scan(&mut self) {
        self.log_scans.is_wanted = true;
    }

    pub(crate) fn take_log_scan_wish(&mut self) -> bool {
        std::mem::take(&mut self.log_scans.is_wanted)
    }

    /// Whether a log scan has ended that began at `time` or later.
    pub(crate) fn has_read_log_since(&self, time: Duration) -> bool {
        self.log_scans.completed.is_some_and(|began| began >= time)
    }
}
