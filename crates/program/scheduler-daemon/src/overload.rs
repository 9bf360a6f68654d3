//! Tells the operator when callers wait, and when responses are lost.

use std::time::Duration;

use aft_transport::DropCounts;

/// A full scheduler has room for a moment after each call. So it counts as full until it has had room for this time.
const RECOVERED_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct OverloadLog {
    last_full_at: Option<Duration>,
    drops: DropCounts,
}

impl OverloadLog {
    /// Notes that the scheduler takes no calls now.
    pub(crate) fn note_full(&mut self, now: Duration) {
        let last_full_at = self.last_full_at.replace(now);
        if last_full_at.is_none_or(|then| now >= then + RECOVERED_AFTER) {
            tracing::warn!(
                event = "scheduler.callers_wait",
                "new callers wait, because the backlog is full (--backlog-calls, --backlog-mib) or too many requests \
                 wait for the store"
            );
        }
    }

    /// Takes the numbers of responses that were dropped since the start.
    pub(crate) fn note_drops(&mut self, drops: DropCounts) {
        if std::mem::replace(&mut self.drops, drops) != drops {
            tracing::warn!(
                event = "scheduler.response_dropped",
                kind = "response",
                dropped = drops.full + drops.stalled + drops.unreachable,
                "a response is lost, because its client has ended, cannot be reached at its address, or reads too slowly"
            );
        }
    }
}
