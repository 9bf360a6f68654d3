//! The calls that wait for room, before their first attempt or after a pause.

use std::collections::VecDeque;

use aft_calls::FaultKind;

use crate::answering::Answer;
use crate::call::{CallNumber, CallState};
use crate::dag::{Dag, Step};
use crate::line::{Keys, Use};
use crate::scheduler::Scheduler;

/// The most calls that run or commit, for each executor. More would only widen the time in which they can conflict.
const ACTIVE_PER_EXECUTOR: usize = 16;

/// Each has its own queues and its own limit, so that calls which wait for a few executors hold up no others.
#[derive(Clone, Copy)]
pub(crate) enum Lane {
    Anywhere,
    /// A function of the call needs a GPU, or has a place.
    Restricted,
}

#[derive(Default)]
struct Queues {
    direct: VecDeque<CallNumber>,
    futures: VecDeque<CallNumber>,
    was_direct: bool,
}

#[derive(Default)]
pub(crate) struct Backlog {
    lanes: [Queues; 2],
    /// The log has said that work waits for executors.
    has_warned: bool,
}

/// Where a call enters the backlog.
#[derive(Clone, Copy)]
pub(crate) enum End {
    Front,
    Back,
}

impl Queues {
    /// The two kinds take turns, so that a direct call does not wait for a large batch.
    fn pop(&mut self, takes_futures: bool) -> Option<CallNumber> {
        let has_future = takes_futures && !self.futures.is_empty();
        self.was_direct = !has_future || !(self.was_direct || self.direct.is_empty());
        if self.was_direct { &mut self.direct } else { &mut self.futures }.pop_front()
    }

    fn is_empty(&self) -> bool {
        self.direct.is_empty() && self.futures.is_empty()
    }
}

impl Scheduler {
    pub(crate) fn enter_backlog(&mut self, number: CallNumber, end: End) {
        let Some(call) = self.calls.get(number) else { return };
        let lane = &mut self.backlog.lanes[call.lane as usize];
        let queue = if call.is_direct() { &mut lane.direct } else { &mut lane.futures };
        match end {
            End::Front => queue.push_front(number),
            End::Back => queue.push_back(number),
        }
        self.calls.set_state(number, CallState::Backlog);
    }

    /// Lets a call go on after a pause. One that has been cancelled meanwhile has left its timer behind.
    pub(crate) fn end_pause(&mut self, number: CallNumber, end: End) {
        if self.calls.get(number).is_some_and(|call| matches!(call.state, CallState::Pausing)) {
            self.enter_backlog(number, end);
        }
    }

    pub(crate) fn lane_of(&self, dag: &Dag) -> Lane {
        let has_place =
            |step: &Step| self.config.places.iter().any(|place| *place.function == *step.function);
        let is_restricted = dag.functions().any(|step| step.needs_gpu || has_place(step));
        if is_restricted { Lane::Restricted } else { Lane::Anywhere }
    }

    pub(crate) fn admit_calls(&mut self) {
        for lane in [Lane::Anywhere, Lane::Restricted] {
            if !self.backlog.lanes[lane as usize].is_empty() {
                self.admit_from(lane);
            }
        }
    }

    fn admit_from(&mut self, lane: Lane) {
        let active_max = ACTIVE_PER_EXECUTOR * self.cluster.executors();
        // An outage of the store must not start the deadlines of a whole batch.
        let takes_futures = self.cluster.has_ready_executor() && !self.hands_over_futures();
        while self.calls.active(lane) < active_max
            && let Some(number) = self.backlog.lanes[lane as usize].pop(takes_futures)
        {
            let call = self.calls.get(number);
            let Some(call) = call.filter(|call| matches!(call.state, CallState::Backlog)) else {
                continue;
            };
            // Duplicates wait for each other as calls on a hot key do.
            if let Some(digest) = call.id_digest() {
                let mut keys = Keys::default();
                keys.add(&[digest], Use::Writes);
                self.line.join(number, &keys);
            }
            self.wait_for_turn(number);
        }
    }

    /// Says once why callers wait. Without executors, a scheduler may also have no sidecar that leads to the store.
    pub(crate) fn warn_without_executors(&mut self) {
        let has_work = self.calls.len() + self.waiting() > 0;
        let is_stalled = has_work && self.cluster.executors() == 0;
        if !std::mem::replace(&mut self.backlog.has_warned, is_stalled) && is_stalled {
            tracing::warn!(
                event = "scheduler.no_executor",
                "callers wait, because no executor reports to this scheduler; start one that has it in scheduler_ips"
            );
        }
    }

    /// Fails the direct calls that have had no executor until their deadline. A future can wait for as long as it takes.
    pub(crate) fn check_for_executors(&mut self) {
        let deadline = self.config.deadline;
        if self.now < self.cluster.had_executors_at() + deadline {
            return;
        }
        let overdue = self
            .calls
            .direct()
            .filter(|(_, call)| !call.is_ending() && self.now >= call.arrived_at + deadline);
        for number in overdue.map(|(number, _)| number).collect::<Vec<_>>() {
            let why = format!("gave up after {deadline:?}, because the scheduler has no executor");
            self.answer(number, Answer::Failed(FaultKind::Unavailable, why));
        }
        for lane in &mut self.backlog.lanes {
            lane.direct.retain(|number| self.calls.get(*number).is_some());
        }
    }
}
