//! Ends a scheduler in an orderly way: it finishes what it has begun, and hands its stored calls over.

use std::time::Duration;

use aft_calls::FaultKind;

use crate::answering::Answer;
use crate::call::Call;
use crate::scheduler::Scheduler;

const FINISH_WITHIN: Duration = Duration::from_secs(10);
const RELEASE_WITHIN: Duration = Duration::from_secs(2);

/// Each phase has the time at which it ends at the latest.
#[derive(Clone, Copy)]
pub(crate) enum Phase {
    Serving,
    /// New calls are only stored, and those that have begun may end.
    Finishing(Duration),
    /// The journals are marked, so that another scheduler takes them over at once.
    Releasing(Duration),
    Stopped,
}

impl Scheduler {
    /// Begins to stop. The driver goes on as before, until [`Self::has_shut_down`].
    pub fn shut_down(&mut self, now: Duration) {
        self.now = now;
        if !self.is_stopping() {
            self.phase = Phase::Finishing(now + FINISH_WITHIN);
            self.check_stop();
            self.advance();
        }
    }

    /// Whether the process may end, once it has carried out the outputs.
    pub fn has_shut_down(&self) -> bool {
        matches!(self.phase, Phase::Stopped)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        !matches!(self.phase, Phase::Serving)
    }

    pub(crate) fn is_releasing(&self) -> bool {
        matches!(self.phase, Phase::Releasing(_) | Phase::Stopped)
    }

    pub(crate) fn hands_over_futures(&self) -> bool {
        self.is_stopping() && self.config.stores_calls
    }

    /// Whether a new call is refused. One that is stored needs only its record from this process.
    pub(crate) fn is_closed_to(&self, is_stored: bool) -> bool {
        if is_stored { self.is_releasing() } else { self.is_stopping() }
    }

    pub(crate) fn check_stop(&mut self) {
        // Records that were on their way have left calls behind.
        if self.is_releasing() {
            self.forget_stored_calls(|_| true);
        }
        // Nothing can end without a sidecar.
        let is_over = |until| self.now >= until || self.cluster.choose_sidecar().is_none();
        match self.phase {
            Phase::Finishing(until) if is_over(until) || !self.has_begun_work() => {
                self.release_calls()
            }
            Phase::Releasing(until) if is_over(until) || self.has_released() => self.end_service(),
            _ => {}
        }
    }

    /// Records that are being written do not count, or a steady stream of calls would hold the scheduler up.
    fn has_begun_work(&self) -> bool {
        let has_begun = |call: &Call| call.record.is_none() || call.state.is_active();
        self.calls.all().any(|(_, call)| has_begun(call))
    }

    fn has_released(&self) -> bool {
        self.calls.len() + self.waiting() == 0
            && self.journal.is_released()
            && self.takeovers.is_empty()
    }

    fn release_calls(&mut self) {
        self.phase = Phase::Releasing(self.now + RELEASE_WITHIN);
        self.fail_calls(|call| call.record.is_none() && !call.is_ending(), FaultKind::Unavailable);
        self.check_stop();
    }

    fn end_service(&mut self) {
        self.phase = Phase::Stopped;
        self.fail_calls(Call::is_direct, FaultKind::InDoubt);
    }

    fn fail_calls(&mut self, is_meant: impl Fn(&Call) -> bool, kind: FaultKind) {
        let meant = self.calls.unfinished().filter(|(_, call)| is_meant(call));
        let mut numbers: Vec<_> = meant.map(|(number, _)| number).collect();
        // The youngest goes first, because the end of an older call in the line would start it.
        numbers.sort_unstable();
        for number in numbers.into_iter().rev() {
            self.answer(number, Answer::Failed(kind, "the scheduler has stopped".to_owned()));
        }
    }
}
