//! Timers for state machines that have no clock of their own. The node and the Anna client use them.

use std::collections::BTreeMap;
use std::time::Duration;

/// Identifies a timer, so that it can be cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimerId(Duration, u64);

impl TimerId {
    /// When the timer is due.
    pub fn at(self) -> Duration {
        self.0
    }
}

/// A queue of timers, ordered by due time. Timers with the same due time keep the order in which they were set.
#[derive(Debug)]
pub struct Timers<T> {
    queue: BTreeMap<TimerId, T>,
    set: u64,
}

impl<T> Default for Timers<T> {
    fn default() -> Self {
        Self { queue: BTreeMap::new(), set: 0 }
    }
}

impl<T> Timers<T> {
    /// Sets a timer that is due at `at`.
    pub fn set(&mut self, at: Duration, timer: T) -> TimerId {
        self.set += 1;
        let id = TimerId(at, self.set);
        self.queue.insert(id, timer);
        id
    }

    /// Cancels a timer. Does nothing if the timer was already taken out.
    pub fn cancel(&mut self, id: TimerId) {
        self.queue.remove(&id);
    }

    /// Number of timers in the queue.
    pub fn pending(&self) -> usize {
        self.queue.len()
    }

    /// When the next timer is due.
    pub fn next_at(&self) -> Option<Duration> {
        self.queue.first_key_value().map(|(id, _)| id.0)
    }

    /// Takes out the next timer if it is due at `now`.
    pub fn pop_due(&mut self, now: Duration) -> Option<T> {
        let due = self.queue.first_entry().filter(|entry| entry.key().0 <= now)?;
        Some(due.remove())
    }
}
