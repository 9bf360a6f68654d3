//! The consecutive functions of one run, which pass their results on without a token and without the scheduler.

use std::collections::VecDeque;
use std::time::Duration;

use aft_calls::{Arguments, LINK_BYTES_MAX, Task};
use prost::Message;

/// A crash repeats the whole run. So a run ends with the function that brings its time to this, and the scheduler keeps its result.
const REPEATED_MAX: Duration = Duration::from_millis(100);
/// Large results take long to travel, so a run may take a microsecond longer for each of this many bytes.
const TRAVELLING_BYTES_PER_US: usize = 10;

#[derive(Default)]
pub(crate) struct Sequence {
    /// The tasks that the executor has not got.
    ahead: VecDeque<Task>,
    /// The times of the tasks that have passed their results on.
    passed: Vec<Duration>,
}

impl Sequence {
    /// Returns the first task, too.
    pub(crate) fn of(tasks: Vec<Task>) -> (Self, Task) {
        let mut ahead = VecDeque::from(tasks);
        let first = ahead.pop_front().unwrap_or_default();
        (Self { ahead, passed: Vec::new() }, first)
    }

    pub(crate) fn has_tasks_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    pub(crate) fn passed_us(&self) -> Vec<u64> {
        self.passed.iter().copied().map(micros_of).collect()
    }

    /// The next task, which takes the results of one that has run for this time. `None` if the run ends here.
    pub(crate) fn pass(&mut self, results: &mut Arguments, took: Duration) -> Option<Task> {
        let next_bytes = self.ahead.front()?.encoded_len();
        let bytes = results.encoded_len();
        let travel = Duration::from_micros((bytes / TRAVELLING_BYTES_PER_US) as u64);
        let is_long = self.passed.iter().sum::<Duration>() + took >= REPEATED_MAX + travel;
        // The limit on results must not depend on where the next function runs.
        if is_long || bytes + next_bytes > LINK_BYTES_MAX {
            return None;
        }
        let mut task = self.ahead.pop_front()?;
        task.arguments.append(&mut results.values);
        self.passed.push(took);
        Some(task)
    }
}

pub(crate) fn micros_of(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
