//! One run of a batching function for several calls. It has no transaction, so each call keeps its tokens.

use aft_calls::done::Ending;
use aft_calls::{Arguments, Batch, Done, Finished, Run, Task, to_sidecar};
use prost::Message;

use crate::attempt::Progress;
use crate::call::{CallNumber, CallState};
use crate::cluster::ExecutorId;
use crate::locality::has_references;
use crate::orders::{Placement, Work};
use crate::scheduler::Scheduler;

/// The first limit is Cloudburst's. A batch takes no further call once its arguments have reached the second one.
const CALLS_MAX: usize = 20;
const BYTES_MAX: usize = 64 << 20;
/// The scheduler remembers this many functions that use the store.
const UNBATCHED_MAX: usize = 10_000;

/// One step of several calls of a DAG.
pub(crate) struct Members {
    pub(crate) executor: ExecutorId,
    step: usize,
    calls: Vec<CallNumber>,
}

impl Scheduler {
    /// Sends a step that is ready in a batch, if other calls wait for the same one. Returns whether it has.
    pub(crate) fn send_batch(&mut self, first: Placement) -> bool {
        let Placement { step, executor, .. } = first;
        let Some(dag) = self.calls.get(first.call).map(|call| &call.dag) else { return false };
        let code = &dag.steps[step].code;
        if !dag.can_batch(step) || self.unbatched.contains(&code.id) {
            return false;
        }
        let mut task = Task { is_last: dag.steps[step].is_sink, ..dag.steps[step].task() };
        self.cluster.attach_code(executor, code, &mut task);
        let (calls, arguments): (Vec<_>, _) = self.gather(first).into_iter().unzip();
        if calls.len() < 2 || calls[0] != first.call {
            return false;
        }
        task.batch = Some(Batch { calls: arguments });
        let id = self.orders.new_id(executor.sidecar);
        for number in &calls {
            if let Some(attempt) = self.calls.get_mut(*number).and_then(|call| call.attempt()) {
                attempt.steps[step] = Progress::Batched(id.number);
            }
        }
        let run = Run { executor: executor.executor, tasks: vec![task], ..Run::default() };
        let work = Work::Batch(Members { executor, step, calls });
        self.order(id, work, 0, to_sidecar::Message::Run(run));
        true
    }

    /// The calls that can share a run with a step, each with its arguments.
    fn gather(&self, first: Placement) -> Vec<(CallNumber, Arguments)> {
        let code_id = self.calls.get(first.call).map(|call| &call.dag.steps[first.step].code.id);
        let member = |number: CallNumber| {
            let call = self.calls.get(number)?;
            let CallState::Running(attempt) = &call.state else { return None };
            let is_same = call.dag.steps.get(first.step).map(|step| &step.code.id) == code_id;
            let is_fit = is_same && call.dag.can_batch(first.step) && !call.retries.runs_alone;
            (is_fit && matches!(attempt.steps[first.step], Progress::Ready))
                .then(|| (number, Arguments { values: attempt.arguments_of(call, first.step) }))
                // Only the call's own transaction can read a reference.
                .filter(|(_, arguments)| !has_references(&arguments.values))
        };
        let mut members: Vec<(CallNumber, Arguments)> = Vec::new();
        let mut bytes = 0;
        let others = self.ready.calls_at(first.step);
        for (number, arguments) in [first.call].into_iter().chain(others).filter_map(member) {
            bytes += arguments.encoded_len();
            if members.len() == CALLS_MAX || bytes > BYTES_MAX {
                break;
            }
            if members.iter().all(|(other, _)| *other != number) {
                members.push((number, arguments));
            }
        }
        members
    }

    /// Takes the end of a batch. A lost one has no ending.
    pub(crate) fn end_batch(&mut self, order: u64, members: Members, done: Done) {
        let Members { executor, step, calls } = members;
        let mut results = match &done.ending {
            Some(Ending::Batch(batch)) if batch.calls.len() == calls.len() => batch.calls.clone(),
            _ => Vec::new(),
        }
        .into_iter();
        for number in calls {
            let placement = Placement { call: number, step, executor };
            let returned = results.next();
            // The call may have ended meanwhile, or be in its next attempt.
            let attempt = self.calls.get_mut(number).and_then(|call| call.attempt());
            let progress = attempt.and_then(|attempt| attempt.steps.get(step));
            if !matches!(progress, Some(Progress::Batched(own)) if *own == order) {
                continue;
            }
            self.note_run(placement, &done);
            match returned {
                Some(Arguments { values }) => {
                    self.pass_on(placement, Finished { results: values, ..Finished::default() })
                }
                None => self.leave_batch(placement, done.ending.as_ref()),
            }
        }
    }

    /// Lets a step run again whose batch has given no results.
    fn leave_batch(&mut self, placement: Placement, ending: Option<&Ending>) {
        let Some(call) = self.calls.get_mut(placement.call) else { return };
        let code = &call.dag.steps[placement.step].code;
        match ending {
            Some(Ending::Declined(_)) => self.cluster.pass_over(placement.executor),
            Some(Ending::LacksCode(_)) => self.cluster.note_lacking(placement.executor, code),
            Some(Ending::NeedsStore(_)) => {
                if self.unbatched.len() >= UNBATCHED_MAX {
                    self.unbatched.clear();
                }
                self.unbatched.insert(code.id.clone());
            }
            // Only a run of its own can tell which call is at fault.
            _ => call.retries.runs_alone = true,
        }
        self.make_ready(placement.call, placement.step);
    }
}
