//! What operators order: cancel a call, drain a machine, and list the executors.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::answering::Answer;
use crate::call::{Call, CallNumber};
use crate::cluster::ExecutorId;
use crate::orders::Work;
use crate::scheduler::{Reply, RequestId, Scheduler};
use crate::views::{Availability, Cancellation, ExecutorView, Fate, Outcome, RunStory, Story};

/// An order to cancel, until the store has the end of its calls.
pub(crate) struct Cancelling {
    request: RequestId,
    open: BTreeSet<CallNumber>,
    stories: Vec<Story>,
    /// One of the calls has not ended by this order.
    is_late: bool,
}

/// The id that a call shares with its duplicates.
fn operation_of(call: &Call) -> &str {
    call.once.as_ref().map_or(&call.id, |once| &once.id)
}

impl Scheduler {
    /// Ends the call with this id, `client_id` or output key, together with its duplicates.
    pub(crate) fn cancel(&mut self, request: RequestId, name: &str) {
        let numbers = match self.calls_of_operation(name) {
            Ok(numbers) => numbers,
            Err(why) => return self.reply(request, Reply::Cancelled(why)),
        };
        let may_commit =
            numbers.iter().filter_map(|number| self.calls.get(*number)).any(Call::may_commit);
        for number in &numbers {
            if let Some(call) = self.calls.get_mut(*number) {
                call.is_cancelled = true;
            }
        }
        if may_commit {
            let stories = numbers.iter().filter_map(|number| self.story_of(*number)).collect();
            return self.reply(request, Reply::Cancelled(Cancellation::MayCommit(stories)));
        }
        let open = numbers.iter().copied().collect();
        self.cancellings.push(Cancelling { request, open, stories: Vec::new(), is_late: false });
        // The youngest goes first, because the end of an older duplicate would start it.
        numbers.into_iter().rev().for_each(|number| self.answer(number, Answer::Cancelled));
    }

    /// The call with this name and its duplicates, the oldest first. A duplicate that stayed would commit what was cancelled.
    fn calls_of_operation(&self, name: &str) -> Result<Vec<CallNumber>, Cancellation> {
        let named = self.calls.unfinished().filter(|(_, call)| call.has_name(name));
        let operations: BTreeSet<_> = named.map(|(_, call)| operation_of(call)).collect();
        match operations.len() {
            0 => return Err(Cancellation::NotFound),
            1 => {}
            count => return Err(Cancellation::Ambiguous(count)),
        }
        let all =
            self.calls.unfinished().filter(|(_, call)| operations.contains(operation_of(call)));
        let mut numbers: Vec<_> = all.map(|(number, _)| number).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Takes the story of a call whose stage has ended, or `None` if the call has turned out to have a result.
    pub(crate) fn note_for_cancellation(&mut self, number: CallNumber, ended: Option<&Story>) {
        let Some(index) = self.cancellings.iter().position(|order| order.open.contains(&number))
        else {
            return;
        };
        let story = ended.cloned().or_else(|| self.story_of(number));
        let order = &mut self.cancellings[index];
        order.open.remove(&number);
        order.is_late |= !ended.is_some_and(|story| {
            matches!(story.state, Fate::Ended { outcome: Outcome::Cancelled, .. })
        });
        order.stories.extend(story);
        if order.open.is_empty() {
            let Cancelling { request, mut stories, is_late, .. } = self.cancellings.remove(index);
            stories.sort_by_key(|story| story.arrived_at);
            let cancellation = match is_late {
                true => Cancellation::MayCommit(stories),
                false => Cancellation::Cancelled(stories),
            };
            self.reply(request, Reply::Cancelled(cancellation));
        }
    }

    /// Ends a call that was cancelled while it waited for the store. Returns whether it is such a call.
    pub(crate) fn end_if_cancelled(&mut self, number: CallNumber) -> bool {
        let call = self.calls.get(number);
        let is_cancelled =
            call.is_some_and(|call| call.is_cancelled && !call.retries.has_committed);
        if is_cancelled {
            self.answer(number, Answer::Cancelled);
        }
        is_cancelled
    }

    /// Avoids the executors with this `ip` until they restart.
    pub fn drain(&mut self, now: Duration, ip: &str) {
        self.now = now;
        self.cluster.drain(ip);
    }

    /// All executors, by name.
    pub fn executors(&self) -> Vec<ExecutorView> {
        let view = |(id, mut view): (ExecutorId, ExecutorView)| {
            view.running = self.oldest_run_on(id);
            // The last function's sidecar also has the commit.
            let has_commit =
                || self.orders.at(id.sidecar).any(|(_, work)| matches!(work, Work::Commit(_)));
            if view.state == Availability::Draining && view.runs == 0 && !has_commit() {
                view.state = Availability::Drained;
            }
            view
        };
        self.cluster.views().into_iter().map(view).collect()
    }

    fn oldest_run_on(&self, executor: ExecutorId) -> Option<(RunStory, String)> {
        self.orders.at(executor.sidecar).find_map(|(order, work)| match work {
            Work::Run(placement) if placement.executor == executor => {
                let call = self.calls.get(placement.call)?;
                let run = self.run_in_progress(order, call, placement.step)?.pop()?;
                Some((run, call.id.clone()))
            }
            _ => None,
        })
    }
}
