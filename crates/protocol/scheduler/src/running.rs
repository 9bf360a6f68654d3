//! Starts attempts, sends their functions to executors, and takes the results.

use std::collections::BTreeSet;
use std::time::Duration;

use aft_calls::done::Ending;
use aft_calls::{Done, Finished, LINK_BYTES_MAX, Run, to_sidecar};
use prost::Message;

use crate::answering::Answer;
use crate::attempt::{Attempt, Progress};
use crate::call::{CallNumber, CallState};
use crate::cluster::{ExecutorId, Wishes};
use crate::config::Config;
use crate::dag::PROLOGUE;
use crate::orders::{OrderId, Placement, Work};
use crate::scheduler::{Scheduler, Timer};

/// A retry keeps its keys for this time more than twice its longest attempt.
const RESERVATION_MARGIN: Duration = Duration::from_secs(1);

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
}

/// One queue for each of [`Config::places`], and a last one for the functions that run anywhere.
pub(crate) struct ReadyFunctions(Vec<BTreeSet<Ready>>);

impl ReadyFunctions {
    pub(crate) fn new(config: &Config) -> Self {
        Self(vec![BTreeSet::new(); config.places.len() + 1])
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
        let is_retry = call.retries.attempts > 1;
        if is_retry && self.line.has(number) {
            let until = self.now + RESERVATION_MARGIN + 2 * call.retries.longest_attempt;
            self.timers.set(until, Timer::Reservation(number, call.retries.attempts));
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

    fn queue(&mut self, ready: Ready) {
        let Some(call) = self.calls.get(ready.call) else { return };
        let function = &call.dag.steps[ready.step].function;
        let places = &self.config.places;
        let place = places.iter().position(|place| place.function == *function);
        self.ready.0[place.unwrap_or(places.len())].insert(ready);
    }

    pub(crate) fn dispatch_functions(&mut self) {
        for place in 0..self.ready.0.len() {
            while let Some(ready) = self.ready.0[place].pop_first() {
                // The attempt may have ended meanwhile.
                let Some(wishes) = self.wishes_of(ready, place) else { continue };
                let Some(executor) = self.cluster.choose_executor(&wishes) else {
                    self.ready.0[place].insert(ready);
                    break;
                };
                self.send_run(Placement { call: ready.call, step: ready.step, executor });
            }
        }
    }

    /// `None` if the step is not ready any more.
    fn wishes_of(&self, ready: Ready, place: usize) -> Option<Wishes<'_>> {
        let call = self.calls.get(ready.call)?;
        let CallState::Running(attempt) = &call.state else { return None };
        matches!(attempt.steps[ready.step], Progress::Ready).then(|| Wishes {
            machine: self.config.places.get(place).map(|place| place.machine.as_str()),
            avoided: call.retries.avoided,
            preferred: attempt.last_executor,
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
        let mut run = attempt.run_of(call, placement.step);
        run.executor = placement.executor.executor;
        let code = &call.dag.steps[placement.step].code;
        let is_loaded = self.cluster.executor(placement.executor)?.loaded.contains(&code.id);
        if placement.step != PROLOGUE && !is_loaded {
            run.task.as_mut()?.code = Some(code.body.clone());
        }
        // A token takes what the call must see to the later functions.
        if run.tokens.is_empty() {
            let after = self.session.tokens(self.now).filter(|_| !call.retries.has_unknown_rival());
            run.fresh = after.is_none();
            run.after = after.unwrap_or_default();
        }
        Some(run)
    }

    pub(crate) fn end_run(&mut self, order: OrderId, placement: Placement, done: Done) {
        let Placement { call: number, step, executor } = placement;
        let Some(call) = self.calls.get_mut(number) else { return };
        let dag = call.dag.clone();
        let Some(attempt) = call.attempt() else { return };
        attempt.keys.add(&done.read, &done.written);
        let function = &dag.steps[step].function;
        match done.ending {
            Some(Ending::Finished(finished)) => self.finish_step(order, placement, finished),
            Some(Ending::Raised(raised)) => self.confirm_error(number, function, raised),
            Some(Ending::Stopped(response)) => {
                self.session.add(self.now, &response.token);
                self.note_replay(number, &response);
                match response.error {
                    Some(failure) => self.fail_attempt(number, order.sidecar, &failure),
                    None => self.replay(number, response.result.unwrap_or_default()),
                }
            }
            Some(Ending::Missing(keys)) => self.wait_for_keys(number, keys),
            Some(Ending::Crashed(_)) => self.count_crash(placement, function),
            Some(Ending::LacksCode(_)) => {
                if let Some(executor) = self.cluster.executor(executor) {
                    executor.loaded.remove(&dag.steps[step].code.id);
                }
                self.make_ready(number, step);
            }
            Some(Ending::Declined(_)) | None => {
                self.pass_over(executor);
                self.make_ready(number, step);
            }
        }
    }

    /// Sends an executor nothing until the next status of its sidecar.
    fn pass_over(&mut self, executor: ExecutorId) {
        if let Some(executor) = self.cluster.executor(executor) {
            executor.is_busy = true;
        }
    }

    fn finish_step(&mut self, order: OrderId, placement: Placement, finished: Finished) {
        let Placement { call: number, step, executor } = placement;
        let Some(call) = self.calls.get_mut(number) else { return };
        let dag = call.dag.clone();
        if let Some(executor) = self.cluster.executor(executor) {
            executor.note_loaded(&dag.steps[step].code.id);
        }
        if step == dag.last {
            return self.commit(number, order, finished);
        }
        if let Some(once) = call.once.as_mut().filter(|_| step == PROLOGUE) {
            once.fingerprint = finished.fingerprint;
        }
        let plan = dag.plan(call.retries.is_sequential);
        let Some(attempt) = call.attempt() else { return };
        attempt.last_executor = Some(executor);
        for later in attempt.finish((&dag, plan), step, finished.results, finished.token) {
            self.make_ready(number, later);
        }
    }

    /// Ends what a call is doing, and gives it another state. Returns the old one.
    pub(crate) fn stop(&mut self, number: CallNumber, state: CallState) -> Option<CallState> {
        let old = self.calls.set_state(number, state)?;
        match &old {
            CallState::Running(attempt) => {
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
