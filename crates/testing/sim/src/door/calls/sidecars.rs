//! Drives the agent of each site. It starts, freezes and dies with its node.

use std::time::Duration;

use aft_agent::{Agent, Config, Liveness, Output};
use aft_api::v1::transact_request::End;
use aft_api::v1::{TransactRequest, TransactResponse};
use aft_calls::{ExecutorRequest, ToSidecar};
use aft_scheduler::Link;

use super::CallEvent;
use super::executors::Route;
use super::links::{Endpoint, weight_of_report};
use super::schedulers::address_of;
use crate::door::DoorEvent;
use crate::door::line::Ticket;
use crate::site::IDLE_MAX;
use crate::world::{SimEvent, World};

/// This bit tells the tickets of an agent from those of clients, among the requests to a door.
pub(in crate::door) const AGENT_BIT: u64 = 1 << 60;

#[derive(Debug)]
pub(crate) enum Input {
    /// Only the timer with the latest number counts.
    Timer(u64),
    Message(Link, ToSidecar),
    Request(Route, ExecutorRequest),
    Liveness(u64, Liveness),
    Response(aft_agent::Ticket, TransactResponse),
    /// A request of the agent with this incarnation has been held up on its way to the door.
    Late(u64, aft_agent::Ticket, Box<TransactRequest>),
}

#[derive(Default)]
pub(super) struct Sidecar {
    agent: Option<Agent<Route>>,
    timer: u64,
    timer_at: Option<Duration>,
}

impl World<'_> {
    /// Starts the agent beside a new node, in a run of calls.
    pub(crate) fn start_agent(&mut self, site: usize) {
        let calls = &mut self.doors.calls;
        let Some(sidecar) = calls.sidecars.get_mut(site) else { return };
        let config = Config { node: self.sites[site].address.to_string(), idle_max: IDLE_MAX };
        sidecar.agent = Some(Agent::new(config, calls.rng.u64(..)));
        sidecar.timer += 1;
        sidecar.timer_at = None;
        self.connect_executors(site);
    }

    pub(in crate::door) fn respond_to_agent(
        &mut self,
        site: usize,
        ticket: Ticket,
        response: TransactResponse,
    ) {
        let input = Input::Response(aft_agent::Ticket(ticket.0 & !AGENT_BIT), response);
        self.schedule_call_event(Duration::ZERO, CallEvent::Sidecar(site, input));
    }

    pub(super) fn at_sidecar(&mut self, site: usize, input: Input) {
        if self.sites[site].node.is_none() {
            return;
        }
        // A freeze may have left outputs behind. Another one may begin among them.
        self.run_agent(site);
        self.note(site, 0, &format_args!("agent: {input:?}"));
        let now = self.now(site).elapsed;
        let sidecar = &mut self.doors.calls.sidecars[site];
        let Some(agent) = &mut sidecar.agent else { return };
        match input {
            Input::Timer(timer) if timer == sidecar.timer => {
                sidecar.timer_at = None;
                agent.tick(now, !self.sites[site].drains);
            }
            Input::Message(on, message) if on.0 == self.sites[site].incarnation => {
                agent.message(now, message);
            }
            Input::Late(incarnation, ticket, request)
                if incarnation == self.sites[site].incarnation =>
            {
                self.call_door(site, ticket, request);
            }
            Input::Timer(_) | Input::Message(..) | Input::Late(..) => {}
            Input::Request(route, request) => agent.request(now, route, request),
            Input::Liveness(executor, liveness) => agent.executor_is(now, executor, liveness),
            Input::Response(ticket, response) => agent.responded(now, ticket, response),
        }
        self.set_agent_timer(site);
        self.run_agent(site);
    }

    fn set_agent_timer(&mut self, site: usize) {
        let now = self.now(site).elapsed;
        let sidecar = &mut self.doors.calls.sidecars[site];
        let Some(deadline) = sidecar.agent.as_ref().and_then(Agent::next_deadline) else { return };
        if sidecar.timer_at.is_none_or(|at| deadline < at) {
            sidecar.timer += 1;
            sidecar.timer_at = Some(deadline);
            let event = CallEvent::Sidecar(site, Input::Timer(sidecar.timer));
            self.schedule_call_event(deadline.saturating_sub(now), event);
        }
    }

    /// Carries out the outputs of an agent, until it has none or its node stops.
    fn run_agent(&mut self, site: usize) {
        while self.sites[site].running_door().is_some()
            && let Some(agent) = &mut self.doors.calls.sidecars[site].agent
            && let Some(output) = agent.next_output()
        {
            let mut weight = 1.0;
            match output {
                Output::Reply { to, reply } => self.reply_to_executor(to, reply),
                Output::Transact { ticket, request } => self.transact(site, ticket, request.into()),
                Output::Send { to, message } => {
                    weight = weight_of_report(&message);
                    let mut schedulers = 0..self.doors.calls.schedulers.len();
                    if let Some(scheduler) = schedulers.find(|number| address_of(*number) == to) {
                        self.send_to_scheduler(site, scheduler, message);
                    }
                }
            }
            self.disturb_sidecar(site, weight);
        }
    }

    fn transact(&mut self, site: usize, ticket: aft_agent::Ticket, request: Box<TransactRequest>) {
        let calls = &mut self.doors.calls;
        if !matches!(request.end, Some(End::Commit(_))) || !calls.chance(calls.faults.slow_commit) {
            return self.call_door(site, ticket, request);
        }
        let delay = IDLE_MAX.mul_f64(calls.rng.f64());
        let input = Input::Late(self.incarnation(site), ticket, request);
        self.schedule_call_event(delay, CallEvent::Sidecar(site, input));
    }

    fn call_door(&mut self, site: usize, ticket: aft_agent::Ticket, request: Box<TransactRequest>) {
        let ticket = Ticket(AGENT_BIT | ticket.0);
        let call = DoorEvent::Call { site, ticket, at: self.elapsed, request };
        self.schedule(Duration::ZERO, SimEvent::Door(call));
    }

    fn disturb_sidecar(&mut self, site: usize, weight: f64) {
        let calls = &mut self.doors.calls;
        let faults = calls.faults.sidecar;
        if calls.chance(faults.kill * weight) {
            self.report.counts.note("sidecar: is killed");
            self.crash(site);
        } else if calls.chance(faults.pause * weight) {
            self.report.counts.note("sidecar: is paused");
            let time = calls.outage();
            self.freeze_for(site, time);
        } else if calls.chance(faults.cut * weight) {
            self.report.counts.note("sidecar: is cut off");
            self.cut_off(Endpoint::Sidecar(site));
        }
    }

    /// A site whose agent works on an order.
    pub(super) fn busy_agent(&self) -> Option<usize> {
        self.doors.calls.sidecars.iter().zip(&self.sites).position(|(sidecar, site)| {
            site.node.is_some() && sidecar.agent.as_ref().is_some_and(|agent| !agent.is_idle())
        })
    }
}
