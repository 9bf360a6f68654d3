//! Sweeps: a sweep walks through the whole store step by step, and deletes garbage that no node collected. The steps of
//! the [collector](aft_storage::collector) are scheduled in the same way.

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

/// Longest pause between the start of a node and an overdue sweep. Meanwhile the node learns of the others, and so of its share.
const FIRST_PAUSE_MAX: Duration = Duration::from_secs(60);

/// A rest lasts for this part of a transaction's lifetime. Garbage waits for a whole one anyway.
const REST_PART: u32 = 5;

/// When the steps of the sweep are due.
#[derive(Debug)]
pub(super) struct Sweeps {
    config: Arc<NodeConfig>,
    /// Pause after a step that has reached the end.
    each: Duration,
    /// Start time of the running step; none if no step runs.
    asked: Option<Duration>,
    next: Option<Duration>,
    /// Time from the start of the node to the first step.
    first_pause: Duration,
    /// From this time on, the node may let outcomes be forgotten.
    may_forget_from: Duration,
    /// Number of steps that have failed since the last successful one.
    failures: u32,
    /// See [`may_rest`](Self::may_rest). Zero unless the last step has left no work.
    rests_until: Duration,
    /// The latest step was allowed to delete outcomes older than this time.
    outcomes_before: Timestamp,
}

impl Sweeps {
    pub(super) fn new(config: Arc<NodeConfig>) -> Self {
        let outcomes_before = Timestamp::default();
        let (first_pause, may_forget_from) = (config.sweep_each, Duration::ZERO);
        Self {
            each: config.sweep_each,
            config,
            asked: None,
            next: None,
            first_pause,
            may_forget_from,
            failures: 0,
            rests_until: Duration::ZERO,
            outcomes_before,
        }
    }

    /// The schedule of the collector, if the store has one.
    pub(super) fn of_collector(config: Arc<NodeConfig>) -> Option<Self> {
        let (each, first_pause) = (config.collector_each?, config.collector_first);
        Some(Self { each, first_pause, ..Self::new(config) })
    }

    /// Notes, before the start, how long ago the last sweep of the store has ended.
    pub(super) fn note_last(&mut self, age: Duration) {
        let shortest = (self.config.sweep_each / 10).min(FIRST_PAUSE_MAX);
        self.first_pause = self.config.sweep_each.saturating_sub(age).max(shortest);
    }

    /// Schedules the first step.
    pub(super) fn start(&mut self, now: Duration) {
        self.next = Some(now + self.first_pause);
        // A collector forgets outcomes without a sweep.
        if self.config.collector_each.is_none() {
            self.may_forget_from = now + self.config.retry_window * 2 + FIRST_PAUSE_MAX;
        }
    }

    /// Makes the next step due now.
    pub(super) fn hurry(&mut self, now: Duration) {
        self.next = self.next.map(|next| next.min(now));
    }

    /// Whether a step that is due can wait for the check-in of a request. That spares the store the calls of idle nodes.
    pub(super) fn may_rest(&self, now: Duration) -> bool {
        now < self.rests_until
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
        self.rests_until = Duration::ZERO;
        let Some(swept) = swept else {
            let pause = FAILURE_PAUSE * 2_u32.saturating_pow(self.failures);
            self.failures += 1;
            self.next = Some(now + pause.min(FAILURE_PAUSE_MAX).min(self.each));
            return None;
        };
        self.failures = 0;
        if swept.end {
            self.rests_until = now + self.config.lifetime_max / REST_PART;
            // A node that is replaced daily may have no other chance to let outcomes be forgotten.
            let early = Some(self.may_forget_from).filter(|from| *from > now);
            self.next = Some((now + self.each).min(early.unwrap_or(Duration::MAX)));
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
    fn the_first_sweep_follows_the_last_one_of_the_store() {
        let hours = |count: u64| Duration::from_secs(3600 * count);
        let config = Arc::new(NodeConfig { sweep_each: hours(24), ..NodeConfig::default() });
        for (age, first) in [(hours(23), hours(1)), (hours(90), FIRST_PAUSE_MAX)] {
            let mut sweeps = Sweeps::new(config.clone());
            sweeps.note_last(age);
            sweeps.start(Duration::ZERO);
            assert_eq!(sweeps.next, Some(first));
            sweeps.step_ended(first, Some(Swept { end: true, ..Swept::default() }));
            assert!(sweeps.is_due(hours(5)), "outcomes may be forgotten after four hours");
        }
    }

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
