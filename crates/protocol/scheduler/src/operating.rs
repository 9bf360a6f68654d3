//! What operators order: cancel a call, drain a machine, and list the executors.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::answering::Answer;
use crate::call::CallNumber;
use crate::cluster::ExecutorId;
use crate::orders::Work;
use crate::scheduler::{Output, Scheduler};
use crate::views::{Availability, Cancellation, ExecutorView, RunStory};

impl Scheduler {
    /// Ends the call with this id, `client_id` or output key, together with its duplicates.
    pub fn cancel(&mut self, now: Duration, name: &str) -> Cancellation {
        self.now = now;
        let numbers = self.calls_named(name);
        let calls = || numbers.iter().filter_map(|number| self.calls.get(*number));
        let operations: BTreeSet<_> =
            calls().map(|call| call.once.as_ref().map_or(&call.id, |once| &once.id)).collect();
        match operations.len() {
            0 => return Cancellation::NotFound,
            1 => {}
            count => return Cancellation::Ambiguous(count),
        }
        if calls().any(|call| call.may_commit()) {
            return self.cancel_later(&numbers);
        }
        let known = self.outputs.len();
        // The youngest goes first, because the end of an older duplicate would start it.
        numbers.into_iter().rev().for_each(|number| self.answer(number, Answer::Cancelled));
        let stories = self.outputs.range(known..).rev().filter_map(|output| match output {
            Output::Ended(story) => Some(*story.clone()),
            _ => None,
        });
        let cancelled = Cancellation::Cancelled(stories.collect());
        self.advance();
        cancelled
    }

    fn cancel_later(&mut self, numbers: &[CallNumber]) -> Cancellation {
        for number in numbers {
            if let Some(call) = self.calls.get_mut(*number) {
                call.is_cancelled = true;
            }
        }
        Cancellation::MayCommit(
            numbers.iter().filter_map(|number| self.story_of(*number)).collect(),
        )
    }

    /// Ends a call that was cancelled during a commit which has had no effect. Returns whether it is such a call.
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
                let run = self.run_in_progress(order, &call.dag.steps[placement.step].function)?;
                Some((run, call.id.clone()))
            }
            _ => None,
        })
    }
}
