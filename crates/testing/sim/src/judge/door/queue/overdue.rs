//! Jobs that still run after their time-outs: what may run beside them, and what must.

use crate::clock::EXACT_TO;
use crate::door::queue::record::{HANGING_KEYS, HANGING_PAUSE, HANGING_TIMEOUT, Job};
use crate::judge::door::Judge;

impl Judge<'_> {
    pub(super) fn overdue_jobs(&mut self) {
        let hanging = &self.record.queue.hanging;
        hanging.jobs.iter().for_each(|job| self.may_begin(job));
        if !self.circumstances.has_exact_clocks || !hanging.has_ended || hanging.has_failed_request
        {
            return;
        }
        if hanging.lacks_dead_letter {
            self.broken(
                "a message whose copies hang becomes a dead letter",
                format!("{hanging:?}"),
            );
        }
        if let Some(hang_end) = hanging.hang_end {
            // Nobody takes the dead letter, and a job that begins after this time succeeds.
            let runs_again = |job: &Job| job.message == 0 && job.ran.from >= hang_end;
            if !hanging.jobs.iter().any(runs_again) {
                self.broken("a message gets its blocked attempts back", format!("{hanging:?}"));
            }
        }
        if (1..HANGING_KEYS.len())
            .any(|number| hanging.jobs.iter().all(|job| job.message != number))
        {
            self.broken("the messages behind an overdue job come", format!("{hanging:?}"));
        }
    }

    /// Checks the jobs that run at the beginning of this one.
    fn may_begin(&mut self, job: &Job) {
        let hanging = &self.record.queue.hanging;
        let now = job.ran.from;
        let running =
            hanging.jobs.iter().filter(|other| (other.ran.from..other.ran.until).contains(&now));
        let (copies, others): (Vec<_>, Vec<_>) =
            running.partition(|other| other.message == job.message);
        let has_same_key = |other: &&Job| HANGING_KEYS[other.message] == HANGING_KEYS[job.message];
        let is_in_pause = |copy: &&Job| {
            // Replies can overtake each other, so either of the two may have been delivered first.
            let earliest = copy.asked.min(job.asked) + HANGING_TIMEOUT + HANGING_PAUSE;
            copy.ran.from < now && now + EXACT_TO < earliest
        };
        let checks = [
            (copies.len() > 2, "at most two copies of a message run"),
            (others.iter().any(has_same_key), "a key waits for its overdue job"),
            (
                (1..copies.len() + others.len()).contains(&(hanging.limit as usize)),
                "an overdue job keeps its place",
            ),
            (
                self.circumstances.has_exact_clocks && copies.iter().any(is_in_pause),
                "a time-out pauses its message",
            ),
        ];
        for (_, promise) in checks.into_iter().filter(|(is_broken, _)| *is_broken) {
            self.broken(promise, format!("{job:?} in {hanging:?}"));
        }
    }
}
