//! Starts attempts, sends their functions to executors, and takes the results.

use std::collections::BTreeSet;
use std::time::Duration;

use aft_calls::done::Ending;
use aft_calls::{Done, Finished, LINK_BYTES_MAX, Run, Task, to_sidecar};
use prost::Message;

use crate::answering::Answer;
use crate::attempt::{Attempt, Progress};
use crate::call::{Call, CallNumber, CallState};
use crate::cluster::Wishes;
use crate::dag::{Dag, PROLOGUE, Step};
use crate::deploying::NO_GPU;
use crate::line::Use;
use crate::orders::{OrderId, Placement, Work};
use crate::scheduler::{Scheduler, Timer};
use crate::views::CallError;

/// A retry keeps its keys for this time more than twice its longest attempt.
const RESERVATION_MARGIN: Duration = Duration::from_secs(1);
/// The limits on the tasks that follow the first one of a run. If the run ends early, they have been sent in vain.
const FOLLOWERS_MAX: usize = 15;
const FOLLOWER_BYTES_MAX: usize = 1 << 20;

/// A function whose inputs are ready. The order of the fields is that in which such functions get executors.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ready {
    urgency: Urgency,
    call: CallNumber,
    step: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// The call has read keys, or others wait for it in the line.
    Begun,
    Direct,
    Future,
    /// The call only looks whether a reference has a value by now. Many such looks must not keep its writer from running.
    Look,
}

/// The executors on which a function can run. Each kind has a queue, so that no function waits behind one of another kind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    /// The index in [`Config::places`](crate::Config::places).
    place: Option<usize>,
    needs_gpu: bool,
}

#[derive(Default)]
pub(crate) struct ReadyFunctions(Vec<(Kind, BTreeSet<Ready>)>);

impl ReadyFunctions {
    fn insert(&mut self, kind: Kind, ready: Ready) {
        match self.0.iter_mut().find(|(known, _)| *known == kind) {
            Some((_, queue)) => _ = queue.insert(ready),
            None => self.0.push((kind, [ready].into())),
        }
    }

    /// The calls whose step with this number has become ready.
    pub(crate) fn calls_at(&self, step: usize) -> impl Iterator<Item = CallNumber> {
        let all = self.0.iter().flat_map(|(_, queue)| queue);
        all.filter(move |ready| ready.step == step).map(|ready| ready.call)
    }
}

impl Scheduler {
    /// Starts the next attempt of a call as soon as the line allows that.
    pub(crate) fn wait_for_turn(&mut self, number: CallNumber) {
        self.calls.set_state(number, CallState::Waiting);
        self.start_each([number]);
    }

    /// Starts those of the calls that wait, and whose turn has come.
    pub(crate) fn start_each(&mut self, numbers: impl IntoIterator<Item = CallNumber>) {
        for number in numbers {
            let state = self.calls.get(number).map(|call| &call.state);
            if matches!(state, Some(CallState::Waiting)) && self.line.may_start(number) {
                self.start(number);
            }
        }
    }

    fn start(&mut self, number: CallNumber) {
        let Some(call) = self.calls.get_mut(number) else { return };
        let (attempt, step) = Attempt::begin(call, self.now);
        call.retries.attempts += 1;
        call.note_attempt(self.now);
        let is_retry = call.retries.attempts > 1;
        if is_retry && self.line.has(number) {
            let until = self.now + RESERVATION_MARGIN + 2 * call.retries.longest_attempt;
            self.timers.set(until, Timer::Reservation(number, call.retries.attempts));
            if self.has_peers && call.retries.has_unknown_rival() {
                self.announcements.reserve(number);
            }
        }
        let urgency = match (is_retry, call.is_direct()) {
            (true, _) => Urgency::Begun,
            (false, true) => Urgency::Direct,
            (false, false) => Urgency::Future,
        };
        self.calls.set_state(number, CallState::Running(Box::new(attempt)));
        self.queue(Ready { urgency, call: number, step });
    }

    /// Lets younger calls pass a retry that takes unusually long, because it may be waiting for one of them.
    pub(crate) fn end_reservation(&mut self, number: CallNumber, attempt: u32) {
        let Some(call) = self.calls.get(number) else { return };
        if call.retries.attempts == attempt && matches!(call.state, CallState::Running(_)) {
            self.give_up_keys(number);
        }
    }

    /// Takes a call's keys out of the line. Its duplicates still wait.
    pub(crate) fn give_up_keys(&mut self, number: CallNumber) {
        self.announcements.end_reservation(number);
        let kept = self.calls.get(number).and_then(|call| call.id_digest());
        let next = self.line.leave(number, kept);
        self.start_each(next);
    }

    /// Lets a step of a running attempt wait for an executor.
    pub(crate) fn make_ready(&mut self, call: CallNumber, step: usize) {
        if let Some(attempt) = self.calls.get_mut(call).and_then(|call| call.attempt()) {
            attempt.steps[step] = Progress::Ready;
            self.queue(Ready { urgency: Urgency::Begun, call, step });
        }
    }

    fn queue(&mut self, mut ready: Ready) {
        if self.references.key_of(ready.call).is_some() {
            ready.urgency = Urgency::Look;
        }
        let Some(call) = self.calls.get(ready.call) else { return };
        self.ready.insert(self.kind_of(&call.dag.steps[ready.step]), ready);
    }

    fn kind_of(&self, step: &Step) -> Kind {
        let place = self.config.places.iter().position(|place| *place.function == *step.function);
        Kind { place, needs_gpu: step.needs_gpu }
    }

    pub(crate) fn dispatch_functions(&mut self) {
        for index in 0..self.ready.0.len() {
            let kind = self.ready.0[index].0;
            while let Some(ready) = self.ready.0[index].1.pop_first() {
                if !self.dispatch(ready, kind) {
                    self.ready.insert(kind, ready);
                    break;
                }
            }
        }
    }

    /// Returns `false` if the function has to wait for an executor.
    fn dispatch(&mut self, ready: Ready, kind: Kind) -> bool {
        // The attempt may have ended meanwhile.
        let Some(wishes) = self.wishes_of(ready, kind) else { return true };
        if let Some(executor) = self.cluster.choose_executor(&wishes) {
            let placement = Placement { call: ready.call, step: ready.step, executor };
            if !self.send_batch(placement) {
                self.send_run(placement);
            }
            return true;
        }
        // Such calls must not keep all others in the backlog.
        let is_in_vain = kind.needs_gpu && self.cluster.lacks_gpu();
        if is_in_vain {
            self.back_off(ready.call, NO_GPU);
        }
        is_in_vain
    }

    /// `None` if the step is not ready any more.
    fn wishes_of(&self, ready: Ready, kind: Kind) -> Option<Wishes<'_>> {
        let call = self.calls.get(ready.call)?;
        let CallState::Running(attempt) = &call.state else { return None };
        matches!(attempt.steps.get(ready.step), Some(Progress::Ready)).then(|| Wishes {
            needs_gpu: kind.needs_gpu,
            machine: kind.place.map(|place| self.config.places[place].machine.as_str()),
            avoided: call.retries.avoided,
            preferred: self
                .locality
                .executor_for(call.given_to(ready.step))
                .or(attempt.last_executor),
        })
    }

    fn send_run(&mut self, placement: Placement) {
        let Some(run) = self.run_of(placement) else { return };
        if run.encoded_len() > LINK_BYTES_MAX {
            let why = format!("the arguments of a function have more than {LINK_BYTES_MAX} bytes");
            return self.answer(placement.call, Answer::Error(why));
        }
        let Some(call) = self.calls.get_mut(placement.call) else { return };
        let losses = call.retries.losses_of(placement.step);
        let Some(attempt) = call.attempt() else { return };
        let id = self.orders.new_id(placement.executor.sidecar);
        attempt.steps[placement.step] = Progress::Sent(id.number);
        self.order(id, Work::Run(placement), losses, to_sidecar::Message::Run(run));
    }

    fn run_of(&mut self, placement: Placement) -> Option<Run> {
        let call = self.calls.get(placement.call)?;
        let CallState::Running(attempt) = &call.state else { return None };
        let (steps, tasks): (Vec<_>, _) =
            self.tasks_of(call, attempt, placement).into_iter().unzip();
        let mut run = attempt.run_of(call, placement.step, *steps.last()?);
        run.executor = placement.executor.executor;
        run.tasks = tasks;
        // After a conflict, the branches keep to the same versions, or a frequent writer would part them again.
        if !run.branch.is_empty() && !call.retries.has_had_conflict() {
            run.began_ns = self.unix_ms(attempt.began_at).saturating_mul(1_000_000);
        }
        for step in steps.into_iter().filter(|_| self.config.prefers_locality) {
            self.locality.note(call.given_to(step), placement.executor);
        }
        // A token takes what the call must see to the later functions.
        if run.tokens.is_empty() {
            let after = self.session.tokens(self.now).filter(|_| !call.retries.has_unknown_rival());
            run.fresh = after.is_none();
            run.after = after.unwrap_or_default();
        }
        Some(run)
    }

    /// The task of a step that is ready, and those of the next steps that suit the same executor.
    fn tasks_of(&self, call: &Call, attempt: &Attempt, first: Placement) -> Vec<(usize, Task)> {
        let steps = &call.dag.steps;
        let task_of = |step: usize| {
            let mut task = attempt.task_of(call, step);
            self.cluster.attach_code(first.executor, &steps[step].code, &mut task);
            // The functions of a DAG have one source.
            task.source.take_if(|_| step != first.step);
            (step, task)
        };
        let suits = |step: &usize| {
            let preferred = self.locality.executor_for(call.given_to(*step));
            self.kind_of(&steps[*step]) == self.kind_of(&steps[first.step])
                && preferred.is_none_or(|preferred| preferred == first.executor)
        };
        let mut bytes = 0;
        let fits = |(_, task): &(usize, Task)| {
            bytes += task.encoded_len();
            bytes <= FOLLOWER_BYTES_MAX
        };
        let later = call.dag.sequence_from(call.plan(), first.step).skip(1).take(FOLLOWERS_MAX);
        let followers = later.take_while(suits).map(task_of).take_while(fits);
        std::iter::once(task_of(first.step)).chain(followers).collect()
    }

    /// Takes the end of a run that has begun with `first`. Only a result saves its earlier functions from running again.
    pub(crate) fn end_run(&mut self, order: OrderId, first: Placement, done: Done) {
        self.note_run(first, &done);
        let Placement { call: number, executor, .. } = first;
        let Some(call) = self.calls.get_mut(number) else { return };
        let dag = call.dag.clone();
        let step = call.step_after(first.step, done.passed_us.len());
        let placement = Placement { step, ..first };
        let Some(attempt) = call.attempt() else { return };
        attempt.keys.add(&done.read, Use::Reads);
        attempt.keys.add(&done.added, Use::Adds);
        attempt.keys.add(&done.written, Use::Writes);
        let function = &dag.steps[step].function;
        match done.ending {
            Some(Ending::Finished(finished)) => {
                self.finish_passed(first, step);
                self.finish_step(order, placement, finished)
            }
            Some(Ending::Raised(raised)) => {
                self.reject(placement, Some(CallError::raised_in(function, raised)))
            }
            Some(Ending::Invalid(_)) => {
                self.note_loaded(placement);
                self.reject(placement, None);
            }
            Some(Ending::Stopped(response)) => {
                self.session.add(self.now, &response.token);
                self.note_replay(number, &response);
                match response.error {
                    Some(failure) => self.fail_attempt(number, order.sidecar, &failure),
                    None => self.replay(number, response.result.unwrap_or_default()),
                }
            }
            Some(Ending::Missing(keys)) => self.wait_for_keys(number, keys),
            Some(Ending::Crashed(_)) => self.count_crash(first, step, function),
            Some(Ending::LacksCode(_)) => {
                // A new worker lacks the other functions, too, and each of them would start the run again.
                dag.functions().for_each(|step| self.cluster.note_lacking(executor, &step.code));
                self.make_ready(number, first.step);
            }
            Some(Ending::Declined(_) | Ending::Batch(_) | Ending::NeedsStore(_)) | None => {
                self.cluster.pass_over(executor);
                self.make_ready(number, first.step);
            }
        }
    }

    /// Notes the end of the steps of a run before `last`. Their results have stayed at the sidecar.
    fn finish_passed(&mut self, first: Placement, last: usize) {
        let Some(call) = self.calls.get_mut(first.call) else { return };
        let dag = call.dag.clone();
        let plan = dag.plan(call.retries.is_sequential);
        let Some(attempt) = call.attempt() else { return };
        for step in dag.sequence_from(plan, first.step).take_while(|step| *step != last) {
            self.cluster.note_loaded(first.executor, &dag.steps[step].code);
            attempt.finish((&dag, plan), step, Vec::new(), String::new());
        }
    }

    fn finish_step(&mut self, order: OrderId, placement: Placement, finished: Finished) {
        let Some(call) = self.calls.get(placement.call) else { return };
        let is_last = placement.step == call.dag.last;
        if self.end_if_cancelled(placement.call) {
            return self.release(order);
        }
        if is_last {
            self.note_loaded(placement);
            self.commit(placement.call, order, finished);
        } else {
            self.pass_on(placement, finished);
        }
    }

    fn note_loaded(&mut self, placement: Placement) {
        if let Some(call) = self.calls.get(placement.call) {
            self.cluster.note_loaded(placement.executor, &call.dag.steps[placement.step].code);
        }
    }

    /// Hands the results and the token of a step to its successors.
    pub(crate) fn pass_on(&mut self, placement: Placement, finished: Finished) {
        self.note_loaded(placement);
        let Placement { call: number, step, executor } = placement;
        let Some(call) = self.calls.get_mut(number) else { return };
        let dag = call.dag.clone();
        if let Some(once) = call.once.as_mut().filter(|_| step == PROLOGUE) {
            once.fingerprint = finished.fingerprint;
        }
        let plan = dag.plan(call.retries.is_sequential);
        let Some(attempt) = call.attempt() else { return };
        attempt.last_executor = Some(executor);
        attempt.has_merged_output |= finished.has_merged_output;
        attempt.has_waited |= finished.has_waited;
        let ready = attempt.finish((&dag, plan), step, finished.results, finished.token);
        self.go_on(number, &dag, ready);
    }

    /// Ends the branch of a run with an invalid result, or with this error. Only conditional functions can go on without it.
    fn reject(&mut self, placement: Placement, error: Option<Box<CallError>>) {
        let Some(call) = self.calls.get_mut(placement.call) else { return };
        let dag = call.dag.clone();
        let is_branch = dag.has_conditions && !dag.steps[placement.step].function.is_empty();
        let Some(attempt) = call.attempt() else { return };
        match error {
            Some(error) if !is_branch => self.confirm_error(placement.call, error),
            error => {
                let ready = attempt.reject((&dag, dag.plan(false)), placement.step, error);
                self.go_on(placement.call, &dag, ready);
            }
        }
    }

    /// Lets the steps that have become ready run, unless the call can no longer succeed.
    fn go_on(&mut self, number: CallNumber, dag: &Dag, ready: Vec<usize>) {
        let Some(attempt) = self.calls.get_mut(number).and_then(|call| call.attempt()) else {
            return;
        };
        let hopeless = || CallError {
            text: "no branch has a valid result".to_owned(),
            ..CallError::default()
        };
        match attempt.error(dag).cloned().or_else(|| attempt.is_hopeless(dag).then(hopeless)) {
            Some(error) => self.confirm_error(number, Box::new(error)),
            None => ready.into_iter().for_each(|step| self.make_ready(number, step)),
        }
    }

    /// Ends what a call is doing, and gives it another state. Returns the old one.
    pub(crate) fn stop(&mut self, number: CallNumber, state: CallState) -> Option<CallState> {
        let goes_on = state.is_active();
        let old = self.calls.set_state(number, state)?;
        if old.is_active() && !goes_on {
            self.announcements.end_reservation(number);
            if let Some(attempt) = self.calls.get_mut(number)?.attempts.last_mut() {
                attempt.ended_at = Some(self.now);
            }
        }
        match &old {
            CallState::Running(attempt) => {
                self.note_passed(number, attempt);
                attempt.orders().for_each(|order| self.withdraw(order));
                let retries = &mut self.calls.get_mut(number)?.retries;
                retries.longest_attempt = retries.longest_attempt.max(self.now - attempt.began_at);
            }
            CallState::Committing(commit) => {
                let next = self.line.end_commit(&commit.keys);
                self.start_each(next);
                commit.keys.written().for_each(|digest| self.wake_for_key(digest));
            }
            _ => {}
        }
        Some(old)
    }
}
