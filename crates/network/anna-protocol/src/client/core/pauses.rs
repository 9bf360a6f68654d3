//! Measures how long the storage threads pause.
//!
//! Every 15 s, a thread of Anna stops serving while it computes its statistics, and that pause grows with each access. A client
//! sees it as the time in which the thread owes an answer and sends none. The latency of requests would not do as a measure,
//! because it also includes the wait behind other requests.

use std::time::Duration;

/// Twice the interval of Anna's statistics, so that each period contains a pause of each thread.
const PERIOD: Duration = Duration::from_secs(30);

/// The longest pauses of the current period and of the one before.
#[derive(Default)]
pub(super) struct Pauses {
    period: u64,
    current: Duration,
    previous: Duration,
}

impl Pauses {
    /// Notes an answer from a thread that has owed it, and has sent nothing, since `silent_since`.
    pub(super) fn note(&mut self, now: Duration, silent_since: Duration) {
        let period = now.as_secs() / PERIOD.as_secs();
        if period != self.period {
            let ended = std::mem::take(&mut self.current);
            self.previous = if period == self.period + 1 { ended } else { Duration::ZERO };
            self.period = period;
        }
        self.current = self.current.max(now.saturating_sub(silent_since));
    }

    /// The longest pause in the 30 to 60 s before the latest answer.
    pub(super) fn longest(&self) -> Duration {
        self.current.max(self.previous)
    }
}
