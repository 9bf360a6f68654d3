//! Sweeps: a sweep walks through the whole store step by step, and deletes garbage that no node collected.

use std::sync::Arc;
use std::time::Duration;

use super::garbage::PART_PAUSE;
use crate::NodeConfig;
use aft_core::Timestamp;
use aft_storage::Swept;

/// Pause of the sweep after a failed step. The pause doubles with each further failure, up to `FAILURE_PAUSE_MAX`. The
/// sweep then continues where it stopped.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(300);
/// Sweep duty cycle: after each step the sweep pauses for this multiple of the step's duration, at most for
/// `collect_each`. With a fixed pause, a busy store could grow faster than the sweep examines it.
const SWEEP_PAUSES: u32 = 9;

/// When the steps of the sweep are due.
#[derive(Debug)]
pub(super) struct Sweeps {
    config: Arc<NodeConfig>,
    /// Start time of the running step; none if no step runs.
    asked: Option<Duration>,
    next: Option<Duration>,
    /// Number of steps that have failed since the last successful one.
    failures: u32,
    /// The latest step was allowed to delete outcomes older than this time.
    outcomes_before: Timestamp,
}

impl Sweeps {
    pub(super) fn new(config: Arc<NodeConfig>) -> Self {
        let outcomes_before = Timestamp::default();
        Self { config, asked: None, next: None, failures: 0, outcomes_before }
    }

    /// Schedules the first step.
    pub(super) fn start(&mut self, now: Duration) {
        self.next = Some(now + self.config.sweep_each);
    }

    /// Makes the next step due now.
    pub(super) fn hurry(&mut self, now: Duration) {
        self.next = self.next.map(|next| next.min(now));
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.asked.is_none() && self.next.is_some_and(|next| now >= next)
    }

    /// Notes the start of a step that may delete outcomes older than `outcomes_before`.
    pub(super) fn step_started(&mut self, now: Duration, outcomes_before: Timestamp) {
        (self.asked, self.outcomes_before) = (Some(now), outcomes_before);
    }

    /// Handles the end of a step and schedules the next one. `swept` is none if the step failed or could not start.
    /// Returns the time of the next step if the sweep goes on after a short pause.
    pub(super) fn step_ended(&mut self, now: Duration, swept: Option<Swept>) -> Option<Duration> {
        let took = self.asked.take().map_or(Duration::ZERO, |at| now.saturating_sub(at));
        let Some(swept) = swept else {
            let pause = FAILURE_PAUSE * 2_u32.saturating_pow(self.failures);
            self.failures += 1;
            self.next = Some(now + pause.min(FAILURE_PAUSE_MAX).min(self.config.sweep_each));
            return None;
        };
        self.failures = 0;
        if swept.end {
            self.next = Some(now + self.config.sweep_each);
            return None;
        }
        let pause = (took * SWEEP_PAUSES).max(PART_PAUSE).min(self.config.collect_each);
        self.next = Some(now + pause);
        self.next
    }

    /// Outcomes older than this time may have been deleted by the latest step. `None` if the step has deleted none.
    pub(super) fn may_have_deleted(&self, swept: Option<Swept>) -> Option<Timestamp> {
        // A failed step may have deleted outcomes.
        swept.is_none_or(|swept| swept.outcomes > 0).then_some(self.outcomes_before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_step_pauses_the_sweep_for_longer_each_time() {
        let mut sweeps = Sweeps::new(Arc::new(NodeConfig::default()));
        let seconds = Duration::from_secs;
        sweeps.start(Duration::ZERO);
        sweeps.hurry(Duration::ZERO);
        let mut now = Duration::ZERO;
        for pause in [1, 2, 4, 8] {
            assert!(sweeps.is_due(now));
            sweeps.step_started(now, Timestamp(0));
            assert!(!sweeps.is_due(now + seconds(999)), "one step runs at a time");
            sweeps.step_ended(now, None);
            now += seconds(pause);
            assert!(!sweeps.is_due(now - Duration::from_millis(1)));
        }
        assert!(sweeps.is_due(now));
    }
}
