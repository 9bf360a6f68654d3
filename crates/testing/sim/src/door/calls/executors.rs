//! The processes of executors, and their two transports. Each one is killed, paused or cut off between any two of its messages.
//!
//! On the socket `call`, nothing is lost until the connection closes. On ZeroMQ, any message may be lost, and the executor repeats
//! its request until it has a reply. On both, the requests of an executor keep their order.

use std::collections::BTreeSet;
use std::time::Duration;

use aft_agent::Liveness;
use aft_calls::executor_reply::Reply;
use aft_calls::executor_request::Request;
use aft_calls::{ExecutorReply, ExecutorRequest, Hello, Next, PROTOCOL, Report, Task, report};
use bytes::Bytes;
use fastrand::Rng;

use super::functions::{Action, Function, fingerprint_of};
use super::schedulers::address_of;
use super::{CallEvent, sidecars};
use crate::world::World;

const REPEAT_AFTER: Duration = Duration::from_millis(700);

/// Names one wait of an executor: for the reply to a request, or for the end of a sleep.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Route {
    executor: usize,
    wait: u64,
}

// The event around it is boxed.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub(crate) enum Input {
    /// The process starts, or opens a new connection.
    Connect,
    Restart,
    Resume,
    /// These three are for the wait with this number.
    Reply(u64, ExecutorReply),
    Repeat(u64),
    Wake(u64),
}

pub(super) struct Executor {
    site: usize,
    uses_zeromq: bool,
    evicts_code: bool,
    /// Names the process. `None` while it is dead.
    id: Option<u64>,
    loaded: BTreeSet<Bytes>,
    last_task: u64,
    function: Option<Function>,
    wait: u64,
    /// The request that has no reply yet.
    request: Option<Request>,
    paused_until: Duration,
    cut_until: Duration,
    /// When the last message so far reaches the sidecar.
    last_arrival: Duration,
}

impl Executor {
    pub(super) fn draw(rng: &mut Rng, site: usize) -> Self {
        Self {
            site,
            uses_zeromq: rng.bool(),
            evicts_code: rng.u32(..4) == 0,
            id: Some(rng.u64(..)),
            loaded: BTreeSet::new(),
            last_task: 0,
            function: None,
            wait: 0,
            request: None,
            paused_until: Duration::ZERO,
            cut_until: Duration::ZERO,
            last_arrival: Duration::ZERO,
        }
    }

    /// Ends the present wait, so that whatever still comes for it is ignored.
    fn end_wait(&mut self) {
        self.wait += 1;
        self.request = None;
    }
}

impl World<'_> {
    /// Lets the executors of a site find its new sidecar. ZeroMQ does not tell them, so those that have begun only repeat.
    pub(super) fn connect_executors(&mut self, site: usize) {
        for number in 0..self.doors.calls.executors.len() {
            let executor = &self.doors.calls.executors[number];
            if executor.site == site && (!executor.uses_zeromq || executor.wait == 0) {
                let delay = self.doors.calls.latency();
                self.schedule_call_event(delay, CallEvent::Executor(number, Input::Connect));
            }
        }
    }

    pub(super) fn at_executor(&mut self, number: usize, input: Input) {
        let calls = &mut self.doors.calls;
        let executor = &mut calls.executors[number];
        if self.elapsed < executor.paused_until {
            let rest = executor.paused_until - self.elapsed;
            return self.schedule_call_event(rest, CallEvent::Executor(number, input));
        }
        match input {
            Input::Restart => {
                executor.id = Some(calls.rng.u64(..));
                self.ask_for_task(number, None);
            }
            _ if executor.id.is_none() => {}
            Input::Connect => self.ask_for_task(number, None),
            Input::Resume => self.tell_liveness(number, Liveness::Running),
            Input::Reply(wait, _) | Input::Repeat(wait) | Input::Wake(wait)
                if wait != executor.wait => {}
            Input::Reply(_, reply) => self.take_reply(number, reply),
            Input::Repeat(_) => {
                if let Some(Request::Next(next)) = &mut executor.request {
                    next.report = None;
                }
                self.transmit_request(number);
            }
            Input::Wake(_) => self.continue_function(number),
        }
    }

    fn take_reply(&mut self, number: usize, reply: ExecutorReply) {
        let line = self.doors.callers.line();
        let executor = &mut self.doors.calls.executors[number];
        match (reply.reply, &mut executor.function) {
            (Some(Reply::Task(task)), None) => self.begin_task(number, task),
            (Some(Reply::Read(read)), Some(function)) => {
                line.record(|record| function.take_entries(&mut record.calls, read.entries));
                self.continue_function(number);
            }
            (Some(Reply::Ended(_)), Some(_)) => {
                self.report.counts.note("executor: is told to stop its function");
                self.ask_for_task(number, None);
            }
            (Some(Reply::Keep(needed)), None) => {
                executor.loaded.retain(|code| needed.ids.contains(code));
                self.ask_for_task(number, None);
            }
            (reply, _) => self.broken("a reply fits its request", format!("{reply:?}")),
        }
    }

    fn begin_task(&mut self, number: usize, task: Task) {
        let calls = &mut self.doors.calls;
        let executor = &mut calls.executors[number];
        executor.last_task = task.number;
        if executor.evicts_code && calls.rng.u32(..4) == 0 {
            executor.loaded.clear();
        }
        executor.loaded.extend(task.code.is_some().then(|| task.code_id.clone()));
        let ending = if task.function.is_empty() {
            report::Ending::Fingerprint(fingerprint_of(&task))
        } else if !executor.loaded.contains(&task.code_id) {
            report::Ending::LacksCode(Default::default())
        } else {
            let now = self.elapsed;
            let Some(function) = self.record_calls(|calls| Function::begin(calls, &task, now))
            else {
                return self.broken("a function gets its arguments", format!("{task:?}"));
            };
            self.doors.calls.executors[number].function = Some(function);
            return self.continue_function(number);
        };
        self.ask_for_task(number, Some(Report { ending: Some(ending), ..Report::default() }));
    }

    fn continue_function(&mut self, number: usize) {
        let line = self.doors.callers.line();
        let calls = &mut self.doors.calls;
        let executor = &mut calls.executors[number];
        executor.end_wait();
        let Some(function) = &mut executor.function else { return };
        match line.record(|record| function.next_action(&mut record.calls, &mut calls.rng)) {
            Action::Access(access) => self.ask_sidecar(number, Request::Access(access)),
            Action::Report(report) => self.ask_for_task(number, Some(report)),
            Action::Sleep(time) => {
                let event = CallEvent::Executor(number, Input::Wake(executor.wait));
                self.schedule_call_event(time, event);
            }
            Action::Crash => self.kill_executor(number),
        }
    }

    fn ask_for_task(&mut self, number: usize, report: Option<Report>) {
        let count = self.record_calls(|calls| calls.schedulers);
        let executor = &mut self.doors.calls.executors[number];
        executor.function = None;
        let hello = Hello {
            name: format!("{}:{number}", self.sites[executor.site].address),
            schedulers: (0..count).map(|scheduler| address_of(scheduler).to_string()).collect(),
            protocol: PROTOCOL,
            ..Hello::default()
        };
        let next = Next { hello: Some(hello), last_task: executor.last_task, report };
        self.ask_sidecar(number, Request::Next(next));
    }

    fn ask_sidecar(&mut self, number: usize, request: Request) {
        let executor = &mut self.doors.calls.executors[number];
        executor.end_wait();
        executor.request = Some(request);
        self.transmit_request(number);
        self.disturb_executor(number);
    }

    fn transmit_request(&mut self, number: usize) {
        let executor = &self.doors.calls.executors[number];
        let route = Route { executor: number, wait: executor.wait };
        let request = executor.request.clone();
        let id = executor.id.unwrap_or_default();
        let request = ExecutorRequest { sender: id, executor: id, request };
        if executor.uses_zeromq {
            let repeat = CallEvent::Executor(number, Input::Repeat(route.wait));
            self.schedule_call_event(REPEAT_AFTER, repeat);
        }
        if !self.loses_local_message(number) {
            self.tell_sidecar(number, sidecars::Input::Request(route, request));
        }
    }

    pub(super) fn reply_to_executor(&mut self, route: Route, reply: ExecutorReply) {
        if !self.loses_local_message(route.executor) {
            let delay = self.doors.calls.latency();
            let input = Input::Reply(route.wait, reply);
            self.schedule_call_event(delay, CallEvent::Executor(route.executor, input));
        }
    }

    fn loses_local_message(&mut self, number: usize) -> bool {
        let calls = &mut self.doors.calls;
        let Executor { uses_zeromq, cut_until, .. } = calls.executors[number];
        let is_lost =
            uses_zeromq && (self.elapsed < cut_until || calls.chance(calls.faults.lose_local));
        if is_lost {
            self.report.counts.note("executor: message lost");
        }
        is_lost
    }

    fn tell_sidecar(&mut self, number: usize, input: sidecars::Input) {
        let latency = self.doors.calls.latency();
        let executor = &mut self.doors.calls.executors[number];
        executor.last_arrival = executor.last_arrival.max(self.elapsed + latency);
        let delay = executor.last_arrival - self.elapsed;
        let event = CallEvent::Sidecar(executor.site, input);
        self.schedule_call_event(delay, event);
    }

    fn tell_liveness(&mut self, number: usize, liveness: Liveness) {
        if let Some(id) = self.doors.calls.executors[number].id {
            self.tell_sidecar(number, sidecars::Input::Liveness(id, liveness));
        }
    }

    fn disturb_executor(&mut self, number: usize) {
        let calls = &mut self.doors.calls;
        let faults = calls.faults.executor;
        if calls.chance(faults.kill) {
            self.kill_executor(number);
        } else if calls.chance(faults.pause) {
            self.pause_executor(number);
        } else if calls.chance(faults.cut) {
            self.cut_executor_off(number);
        }
    }

    fn kill_executor(&mut self, number: usize) {
        self.report.counts.note("executor: is killed");
        self.tell_liveness(number, Liveness::Gone);
        let delay = self.doors.calls.outage() / 8;
        let executor = &mut self.doors.calls.executors[number];
        executor.end_wait();
        executor.id = None;
        executor.loaded.clear();
        executor.last_task = 0;
        self.schedule_call_event(delay, CallEvent::Executor(number, Input::Restart));
    }

    fn pause_executor(&mut self, number: usize) {
        self.report.counts.note("executor: is paused");
        let time = self.doors.calls.outage();
        self.doors.calls.executors[number].paused_until = self.elapsed + time;
        // A sidecar in another container does not see the process.
        if self.doors.calls.rng.bool() {
            self.tell_liveness(number, Liveness::Paused);
            self.schedule_call_event(time, CallEvent::Executor(number, Input::Resume));
        }
    }

    fn cut_executor_off(&mut self, number: usize) {
        self.report.counts.note("executor: is cut off");
        let time = self.doors.calls.outage();
        let executor = &mut self.doors.calls.executors[number];
        if executor.uses_zeromq {
            executor.cut_until = self.elapsed + time;
        } else {
            executor.end_wait();
            self.tell_liveness(number, Liveness::Gone);
            self.schedule_call_event(time, CallEvent::Executor(number, Input::Connect));
        }
    }
}
