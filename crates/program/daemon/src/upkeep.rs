//! Lets an ephemeral sidecar finish its upkeep of the store before it is frozen again.
//!
//! A platform freezes a function as soon as it has its answer. A step of the collector takes several round trips, and the call
//! may take one. So the step would fail with its connection, and its lease would keep all other sidecars from the work. After a
//! pause, the first answers of the store therefore wait for the upkeep that is under way. Most often there is none.

use std::time::Duration;

use tokio::sync::watch;

/// Longest time for which answers wait.
pub(super) const HOLD_MAX: Duration = Duration::from_millis(250);

/// The upkeep that is under way. Copies share it.
#[derive(Clone, Default)]
pub(super) struct Upkeep {
    holds: Count,
    steps: Count,
}

impl Upkeep {
    /// Makes answers wait until the result is dropped.
    pub(super) fn hold_answers(&self) -> Counted {
        self.holds.add()
    }

    /// Counts a step of the collector as running until the result is dropped.
    pub(super) fn begin_step(&self) -> Counted {
        self.steps.add()
    }

    pub(super) fn holds_answers(&self) -> bool {
        *self.holds.0.borrow() > 0
    }

    pub(super) async fn answers_may_go(&self) {
        self.holds.until_none().await;
    }

    pub(super) async fn steps_ended(&self) {
        self.steps.until_none().await;
    }
}

#[derive(Clone, Default)]
struct Count(watch::Sender<usize>);

impl Count {
    fn add(&self) -> Counted {
        self.0.send_modify(|count| *count += 1);
        Counted(self.clone())
    }

    async fn until_none(&self) {
        // The channel cannot close, because this is a sender.
        let _ = self.0.subscribe().wait_for(|count| *count == 0).await;
    }
}

/// One unit of a count.
pub(super) struct Counted(Count);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}
