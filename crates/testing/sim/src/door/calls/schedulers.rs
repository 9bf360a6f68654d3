//! Drives each scheduler. Its process is killed, paused or cut off between any two of its outputs.

use std::net::SocketAddr;
use std::time::Duration;

use aft_calls::{SCHEDULER_PORT, ToScheduler};
use aft_scheduler::{Config, Link, Output, Reply, RequestId, Scheduler};

use super::CallEvent;
use super::coverage::Cause;
use super::links::weight_of_order;
use super::record::{DEADLINE, Timed, request_at};
use crate::door::line::Ticket;
use crate::world::{EPOCH_NS, World};

// The event around it is boxed.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub(crate) enum Input {
    Start,
    /// Only the timer with the latest number counts.
    Timer(u64),
    /// The request with this number in the record.
    Request(usize),
    Message(Link, ToScheduler),
}

#[derive(Default)]
pub(super) struct SchedulerProcess {
    pub(super) scheduler: Option<Scheduler>,
    pub(super) paused_until: Duration,
    pub(super) is_stopping: bool,
    /// How often it has come back at another address, where it does not know its own journals.
    pub(super) moves: u32,
    timer: u64,
    pub(super) timer_at: Option<Duration>,
}

pub(super) fn address_of(scheduler: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 1, u8::try_from(scheduler).unwrap_or(u8::MAX)], SCHEDULER_PORT))
}

impl World<'_> {
    pub(super) fn start_scheduler(&mut self, number: usize) {
        let has_rivals = self.record_calls(|calls| calls.has_rivals);
        let calls = &mut self.doors.calls;
        let own = format!("{number}.{}", calls.schedulers[number].moves);
        let config = Config {
            deadline: DEADLINE,
            epoch: Duration::from_nanos(EPOCH_NS),
            stores_calls: calls.stores_calls,
            address: if has_rivals { String::new() } else { own },
            ..Config::default()
        };
        let scheduler = Scheduler::new(config, self.elapsed, calls.rng.u64(..));
        calls.schedulers[number].scheduler = Some(scheduler);
        self.run_scheduler(number);
    }

    /// Sends the request with this number in the record. Its reply ends the wait with the ticket.
    pub(in crate::door) fn send_request(&mut self, request: usize, ticket: Ticket) {
        let scheduler = self.record_calls(|calls| {
            calls.requests[request].ticket = Some(ticket);
            calls.requests[request].scheduler
        });
        let delay = self.doors.calls.latency();
        self.schedule_call_event(delay, CallEvent::Scheduler(scheduler, Input::Request(request)));
    }

    pub(super) fn at_scheduler(&mut self, number: usize, input: Input) {
        let now = self.elapsed;
        let Some(process) = self.doors.calls.schedulers.get(number) else { return };
        if now < process.paused_until {
            let rest = process.paused_until - now;
            return self.schedule_call_event(rest, CallEvent::Scheduler(number, input));
        }
        // A pause may have left outputs behind.
        self.run_scheduler(number);
        self.note(number, 0, &format_args!("scheduler: {input:?}"));
        let is_timer = matches!(input, Input::Timer(_));
        self.doors.calls.cause = if is_timer { Cause::Timer } else { Cause::Other };
        match input {
            Input::Start => return self.start_scheduler(number),
            Input::Timer(timer) => self.tick_scheduler(number, timer),
            Input::Request(request) => self.take_request(number, request),
            Input::Message(on, message) => {
                self.count_report(&message);
                if let Some(scheduler) = &mut self.doors.calls.schedulers[number].scheduler {
                    scheduler.message(now, on, message);
                }
            }
        }
        self.run_scheduler(number);
    }

    fn tick_scheduler(&mut self, number: usize, timer: u64) {
        let process = &mut self.doors.calls.schedulers[number];
        if let Some(scheduler) = process.scheduler.as_mut().filter(|_| timer == process.timer) {
            process.timer_at = None;
            scheduler.tick(self.elapsed);
        }
    }

    fn take_request(&mut self, number: usize, request: usize) {
        let asked = self.record_calls(|calls| calls.requests[request].request.clone());
        let Some(scheduler) = &mut self.doors.calls.schedulers[number].scheduler else {
            return self.wake_client(request);
        };
        scheduler.request(self.elapsed, RequestId(request as u64), asked);
        self.record_calls(|calls| calls.requests[request].has_living_scheduler = true);
    }

    /// Carries out the outputs of a scheduler, until it has none or its process stops.
    fn run_scheduler(&mut self, number: usize) {
        loop {
            let process = &mut self.doors.calls.schedulers[number];
            let Some(scheduler) = &mut process.scheduler else { return };
            let deadline = scheduler.next_deadline();
            if process.timer_at.is_none_or(|at| deadline < at) {
                process.timer += 1;
                process.timer_at = Some(deadline);
                let event = CallEvent::Scheduler(number, Input::Timer(process.timer));
                self.schedule_call_event(deadline.saturating_sub(self.elapsed), event);
                continue;
            }
            if self.elapsed < process.paused_until {
                return;
            }
            let Some(output) = scheduler.next_output() else {
                if scheduler.has_shut_down() {
                    self.end_scheduler(number);
                }
                return;
            };
            let weight = match &output {
                Output::Send { message, .. } => weight_of_order(message),
                Output::Reply { .. } | Output::Respond { .. } | Output::Ended { .. } => 1.0,
            };
            let has_value = matches!(output, Output::Reply { reply: Reply::Entry(Some(_)), .. });
            let has_id = matches!(&output, Output::Reply { reply: Reply::Generic(reply), .. }
                if reply.success && !reply.response_id.is_empty());
            self.carry_out(number, output);
            let calls = &mut self.doors.calls;
            if has_value && calls.chance(calls.faults.kill_after_value) {
                self.kill_scheduler(number);
            } else if has_id && calls.chance(calls.faults.rival) {
                self.start_rival_of(number);
            } else {
                self.disturb_scheduler(number, weight);
            }
        }
    }

    fn carry_out(&mut self, number: usize, output: Output) {
        self.note(number, 0, &format_args!("scheduler says: {output:?}"));
        let at = self.elapsed;
        match output {
            Output::Send { on, message } => {
                self.count_order(&message);
                self.send_to_sidecar(number, on, message);
            }
            Output::Reply { to, reply } => {
                let request = usize::try_from(to.0).unwrap_or(usize::MAX);
                let reply = Timed { at, value: reply };
                self.record_calls(|calls| calls.requests[request].replies.push(reply));
                self.wake_client(request);
            }
            Output::Respond { address, response } => {
                let response = Timed { at, value: response };
                let request = request_at(&address);
                self.record_calls(|calls| calls.requests[request].responses.push(response));
            }
            Output::Ended { .. } => {}
        }
    }

    fn wake_client(&mut self, request: usize) {
        let delay = self.doors.calls.latency();
        if let Some(ticket) = self.record_calls(|calls| calls.requests[request].ticket) {
            self.wake_after(delay, ticket, None);
        }
    }

    /// A scheduler that keeps something of a request, or that has not restarted yet.
    pub(super) fn busy_scheduler(&self) -> Option<usize> {
        self.doors.calls.schedulers.iter().position(|process| {
            self.elapsed <= process.paused_until + Duration::from_secs(1)
                || process.is_stopping
                || !process.scheduler.as_ref().is_some_and(Scheduler::is_idle)
        })
    }
}
