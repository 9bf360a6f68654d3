//! The end of the loop. All ports are served until the scheduler has finished or handed over its calls.

use std::time::Duration;

use super::{Requester, Server};
use crate::commands::{Work, unavailable};

/// For how long the last replies and responses may keep the loop running.
const LAST_REPLIES_MAX: Duration = Duration::from_secs(1);
/// For a moment after a success, a client sends its next call without a ping. That call must get a refusal, or it is in doubt.
const OPEN_AFTER_DONE: Duration = Duration::from_millis(500);
pub(super) const STOPPING: &str = "the scheduler is stopping";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Serving,
    /// The scheduler finishes or hands over its calls.
    Stopping,
    /// It has done so, and the loop ends at this time at the latest.
    Leaving(Duration),
}

impl Server {
    /// Begins to stop. [`Self::run`] returns when that is done.
    pub(crate) fn shut_down(&mut self) {
        self.phase = Phase::Stopping;
        // A call that stayed in its socket would never get a reply.
        self.calls_resume_at = None;
        self.scheduler.shut_down(self.clock.elapsed());
        self.carry_out_outputs();
    }

    pub(super) fn may_end(&mut self) -> bool {
        if self.phase == Phase::Serving || !self.scheduler.has_shut_down() {
            return false;
        }
        let now = self.clock.elapsed();
        if self.phase == Phase::Stopping {
            self.phase = Phase::Leaving(now + LAST_REPLIES_MAX);
        }
        let is_overdue = matches!(self.phase, Phase::Leaving(until) if until <= now);
        let expects_calls = self.last_done_at.is_some_and(|then| now < then + OPEN_AFTER_DONE);
        is_overdue || !(expects_calls || self.owes_replies())
    }

    fn owes_replies(&self) -> bool {
        // A wait for a future may last, and can go on at another scheduler.
        let ends_soon = |requester| !matches!(requester, &Requester::Client(_, Work::Await));
        let has_unsent = self.tickets.has_unsent() || self.sockets.has_unsent();
        self.has_input() || has_unsent || self.requesters.values().any(ends_soon)
    }

    /// Tells the waiting clients, so that they need not find out by a time-out.
    pub(super) fn end(mut self) {
        while let Some((client, _)) = self.lobby.take_oldest() {
            self.answer(client, unavailable(STOPPING));
        }
        for requester in std::mem::take(&mut self.requesters).into_values() {
            if let Requester::Client(client, work) = requester {
                self.answer(client, work.last_reply());
            }
        }
        self.sockets.close();
    }
}
