//! Timers: what the node does because time has passed.

use super::{Attempts, Phase};
use crate::event::RequestId;
use crate::{AttemptEnd, Refusal, Timer, Turn};
use aft_core::AttemptId;

impl Attempts {
    /// Aborts an attempt that has run for too long, before a request uses the attempt again. If this process has stood
    /// still, the id may have been settled meanwhile, and its outcome forgotten.
    pub(crate) fn end_overdue(&mut self, turn: &mut Turn<'_>, id: &AttemptId) {
        let lifetime_max = self.config.lifetime_max;
        let is_overdue = self.running.get(id).is_some_and(|attempt| {
            let is_running = matches!(attempt.phase, Phase::Running { .. });
            is_running && turn.now.elapsed >= attempt.begun + lifetime_max
        });
        if is_overdue {
            self.end_aborted(turn, id, Refusal::Lifetime(lifetime_max));
        }
    }

    /// Whether an attempt has moved on to another node, and has been idle here for as long as an attempt may be.
    pub(crate) fn has_departed(&self, turn: &Turn<'_>, id: &AttemptId) -> bool {
        self.running.get(id).is_some_and(|attempt| {
            let is_idle = turn.now.elapsed >= attempt.touched + self.config.idle_max;
            is_idle && !attempt.branch_clock.ahead.is_empty()
        })
    }

    /// Aborts an attempt that was idle, or has run, for too long.
    pub(crate) fn look_after(&mut self, turn: &mut Turn<'_>, id: &AttemptId) {
        let (idle_max, lifetime_max) = (self.config.idle_max, self.config.lifetime_max);
        let Some(attempt) = self.running.get_mut(id) else {
            return;
        };
        let is_handed_out = matches!(attempt.phase, Phase::HandedOut { .. });
        let (Phase::Running { timer } | Phase::HandedOut { timer, .. }) = &mut attempt.phase else {
            return;
        };
        let life_end = attempt.begun + lifetime_max;
        // An attempt that has migrated may work on another node for a long time. Here only its lifetime is limited.
        let is_waiting = !is_handed_out && !attempt.branch_clock.ahead.is_empty();
        let now = turn.now.elapsed;
        let idle_end = if is_waiting { now + idle_max } else { attempt.touched + idle_max };
        if now < idle_end.min(life_end) {
            *timer = turn.timers.set(idle_end.min(life_end), Timer::Attempt(id.clone()));
            return;
        }
        let why =
            if now < life_end { Refusal::Idle(idle_max) } else { Refusal::Lifetime(lifetime_max) };
        if is_handed_out {
            // Requests for the outcome of this attempt are answered by the store.
            self.forget_attempt(turn, id);
            self.outcomes.note_aborted(id.clone(), why, true);
            turn.ended(id, AttemptEnd::Elsewhere);
            return;
        }
        self.end_aborted(turn, id, why);
    }

    /// Tells a waiting request that the outcome is not known yet. The commit goes on.
    pub(crate) fn stop_waiting(
        &mut self,
        turn: &mut Turn<'_>,
        id: &AttemptId,
        request_id: RequestId,
    ) {
        let Some(attempt) = self.running.get_mut(id) else {
            return;
        };
        let Some(waiters) = attempt.phase.waiters() else { return };
        // Most requests wait equally long, so this request is one of the first in the queue.
        let place = waiters.iter().position(|waiter| waiter.request_id == request_id);
        let Some(waiter) = place.and_then(|place| waiters.remove(place)) else { return };
        let why = attempt.unconfirmed.clone().map_or(Refusal::Undecided, Refusal::Unconfirmed);
        turn.reply(request_id, waiter.wants.undecided(why));
    }
}
