//! Counts the kinds of messages on the links, which show that the rarer rules are at work. The judge sees none of them.

use aft_api::v1::transact_request::End;
use aft_api::v1::{State, TransactResponse};
use aft_calls::done::Ending;
use aft_calls::{BROKEN_PREMISE, ToScheduler, ToSidecar, to_scheduler, to_sidecar};

use crate::world::World;

/// What the last input of a scheduler says about the cause of a release that follows it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Cause {
    /// Only the loss of an order makes a timer release it.
    Timer,
    /// A sidecar holds the attempt of this order, which is open.
    Held(u64),
    #[default]
    Other,
}

impl World<'_> {
    pub(super) fn count_order(&mut self, message: &ToSidecar) {
        let calls = &mut self.doors.calls;
        let kind = match &message.message {
            Some(to_sidecar::Message::Run(run)) => {
                calls.open_runs.insert(message.order);
                match (run.fresh, run.after.is_empty()) {
                    (true, _) => "run: begins with a fresh read",
                    (false, false) => "run: begins with session tokens",
                    (false, true) => return,
                }
            }
            Some(to_sidecar::Message::Ask(request)) => match request.end {
                Some(End::Outcome(asked)) if asked.keep_open => "error: is confirmed",
                Some(End::Outcome(_)) => "commit: is settled",
                _ => return,
            },
            Some(to_sidecar::Message::Conclude(_)) => "call: ends without a function",
            Some(to_sidecar::Message::Commit(_)) => {
                calls.open_runs.remove(&message.order);
                "commit: is ordered"
            }
            Some(to_sidecar::Message::Release(_)) if calls.open_runs.remove(&message.order) => {
                match calls.cause {
                    Cause::Timer => "run: is lost",
                    Cause::Held(order) if order == message.order => "commit: yields to the line",
                    Cause::Held(_) | Cause::Other => "run: is withdrawn",
                }
            }
            Some(
                to_sidecar::Message::Release(_)
                | to_sidecar::Message::Needs(_)
                | to_sidecar::Message::Mail(_),
            )
            | None => return,
        };
        self.report.counts.note(kind);
    }

    pub(super) fn count_report(&mut self, message: &ToScheduler) {
        if let Some(to_scheduler::Message::Done(done)) = &message.message
            && !done.passed_us.is_empty()
        {
            self.report.counts.note(match &done.ending {
                Some(Ending::Finished(finished)) if finished.token.is_empty() => {
                    "run: has several functions"
                }
                Some(Ending::Finished(_)) => "run: seals after several functions",
                _ => "run: fails in a later function",
            });
        }
        let kind = match &message.message {
            Some(to_scheduler::Message::Done(done)) => match &done.ending {
                Some(Ending::Finished(finished)) if !finished.held_id.is_empty() => {
                    self.doors.calls.cause = Cause::Held(message.order);
                    return;
                }
                Some(Ending::Stopped(response)) => kind_of(response),
                Some(Ending::Declined(_)) => Some("run: is declined"),
                Some(Ending::Crashed(_)) => Some("run: loses its executor"),
                Some(Ending::LacksCode(_)) => Some("run: lacks its code"),
                _ => None,
            },
            Some(to_scheduler::Message::Response(response)) => kind_of(response),
            Some(
                to_scheduler::Message::Status(_)
                | to_scheduler::Message::Mail(_)
                | to_scheduler::Message::Committed(_),
            )
            | None => return,
        };
        self.doors.calls.open_runs.remove(&message.order);
        kind.into_iter().for_each(|kind| self.report.counts.note(kind));
    }
}

fn kind_of(response: &TransactResponse) -> Option<&'static str> {
    match response.error.as_ref().map(|failure| failure.reason.as_str()) {
        Some("conflict") => Some("attempt: has a conflict"),
        Some("fractured") => Some("attempt: joins branches that disagree"),
        Some("parallel_writes") => Some("attempt: joins branches that overlap"),
        Some("not_held") => Some("commit: comes too late"),
        Some(BROKEN_PREMISE) => Some("commit: has a broken premise"),
        None if response.replayed => Some("attempt: finds a replay"),
        None if response.state() == State::Aborted => Some("commit: turns out to be aborted"),
        _ => None,
    }
}
