//! Drives the door of each node, and carries requests and replies between doors and clients.

use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::{TransactRequest, TransactResponse};
use aft_door::{CallId, Caller, Output};
use aft_node::{ClientReply, RequestId};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::calls::{AGENT_BIT, CallEvent};
use super::hints::Tidings;
use super::line::{Request, Ticket, Wait};
use super::queue::sql::SqlEnd;
use crate::site::{OUTCOME_WITHIN, REQUEST_WITHIN};
use crate::world::{SimEvent, World, digest};

/// This bit tells the requests to a door from those to its node, among the requests that a site must answer.
const CALL_BIT: u64 = 1 << 61;
/// Time within which a door has ended its background work, after the last request.
const TIDIES_WITHIN: Duration = Duration::from_secs(20);

/// A simulated event of a run with doors.
pub(crate) enum DoorEvent {
    /// A request reaches a site. A frozen node takes it later than `at`.
    Call { site: usize, ticket: Ticket, at: Duration, request: Box<TransactRequest> },
    /// The end of a transaction of SQL reaches the store.
    Sql { ticket: Ticket, end: SqlEnd },
    /// A client's wait ends, with a reply or without.
    Wake { ticket: Ticket, response: Option<Box<TransactResponse>> },
    /// Something of the subscription with this number reaches a site.
    Tidings { site: usize, number: u64, tidings: Tidings },
    /// Something reaches a scheduler, an agent or an executor.
    OfCalls(Box<CallEvent>),
}

impl World<'_> {
    /// Runs until all clients have ended.
    pub(super) fn run_callers(&mut self) {
        let waits = self.doors.callers.start(self.elapsed);
        self.begin_waits(waits);
        while !self.doors.callers.are_done() && self.run_next(Duration::MAX) {}
    }

    fn begin_waits(&mut self, waits: Vec<Wait>) {
        for Wait { ticket, patience, request } in waits {
            self.wake_after(patience, ticket, None);
            let Some(request) = request else { continue };
            let delay = self.way_to_client();
            let event = match request {
                Request::ToNode(site, request) => {
                    DoorEvent::Call { site, ticket, at: self.elapsed + delay, request }
                }
                Request::ToDatabase(end) => DoorEvent::Sql { ticket, end },
                Request::Recorded(request) => {
                    self.send_request(request, ticket);
                    continue;
                }
            };
            self.schedule(delay, SimEvent::Door(event));
        }
    }

    fn way_to_client(&mut self) -> Duration {
        Duration::from_micros(self.rng.u64(20..300))
    }

    pub(super) fn wake_after(
        &mut self,
        delay: Duration,
        ticket: Ticket,
        response: Option<TransactResponse>,
    ) {
        let response = response.map(Box::new);
        self.schedule(delay, SimEvent::Door(DoorEvent::Wake { ticket, response }));
    }

    pub(crate) fn door_event(&mut self, event: DoorEvent) {
        match event {
            DoorEvent::Call { site, ticket, at, request } => self.call(site, ticket, at, *request),
            DoorEvent::Tidings { site, number, tidings } => self.tell_door(site, number, tidings),
            DoorEvent::OfCalls(event) => self.call_event(*event),
            DoorEvent::Sql { ticket, end } => {
                let response = self.end_sql(end);
                let delay = self.way_to_client();
                self.wake_after(delay, ticket, Some(response));
            }
            DoorEvent::Wake { ticket, response } => {
                let waits = self.doors.callers.wake(self.elapsed, ticket, response.map(|one| *one));
                self.begin_waits(waits);
            }
        }
    }

    fn call(&mut self, number: usize, ticket: Ticket, at: Duration, mut request: TransactRequest) {
        self.note(number, ticket.0, &(ticket, &request));
        self.spoil_call(&mut request);
        self.reseed(number);
        let (now, within) = (self.now(number), answered_within(&request));
        let at = if self.is_ephemeral(number) { now.elapsed } else { at };
        let site = &mut self.sites[number];
        let (Some(node), Some(door)) = (&site.node, &mut site.door) else {
            // The connection is refused.
            return self.wake_after(Duration::from_millis(1), ticket, None);
        };
        door.call(now, node, at, CallId(ticket.0), Caller::default(), request);
        site.expect_answer(RequestId(CALL_BIT | ticket.0), self.elapsed, within);
        self.run_door(number);
    }

    /// Carries out the orders of a door, until it has none or its node stops.
    pub(crate) fn run_door(&mut self, number: usize) {
        loop {
            self.spoil_news(number);
            self.follow_hint_wishes(number);
            let now = self.now(number);
            let Some((node, door)) = self.sites[number].running_door() else { return };
            match door.next(now, node) {
                Some(Output::Event { asked_at, branch, event, .. }) => {
                    self.handle_asked_at(number, asked_at, branch, event);
                }
                Some(Output::Response { call, response }) => self.respond(number, call, response),
                None => return,
            }
        }
    }

    /// Hands an answer of a node to its door.
    pub(crate) fn answer_door(
        &mut self,
        number: usize,
        request_id: RequestId,
        answer: ClientReply,
    ) {
        self.note(number, digest(&answer), &answer);
        let mut answer = self.spoil_for_door(answer);
        self.spoil_lifetimes(&mut answer);
        self.spoil_order(&mut answer);
        if let Some(door) = &mut self.sites[number].door {
            door.answered(request_id, answer);
        }
    }

    fn respond(&mut self, number: usize, call: CallId, mut response: TransactResponse) {
        self.spoil_response(&mut response);
        self.spoil_states(&mut response);
        self.spoil_ids(&mut response);
        let ticket = Ticket(call.0);
        self.note(number, xxh3_64(&response.encode_to_vec()), &(ticket, &response));
        self.note_answered(number, RequestId(CALL_BIT | call.0));
        if ticket.0 & AGENT_BIT != 0 {
            self.respond_to_agent(number, ticket, response);
        } else if self.rng.f64() >= self.faults.lose_answer {
            let delay = self.way_to_client();
            self.wake_after(delay, ticket, Some(response));
        }
    }

    /// Checks that no door and no node holds data of ended requests.
    pub(super) fn doors_keep_nothing(&mut self) {
        let end = self.elapsed + TIDIES_WITHIN;
        let holding = |world: &Self| {
            world
                .sites
                .iter()
                .position(|site| site.door.as_ref().is_some_and(|one| !one.is_empty()))
        };
        while self.elapsed < end && holding(self).is_some() {
            self.advance(Duration::from_millis(500));
        }
        if let Some(number) = holding(self) {
            self.broken("nothing is kept", format!("the door of node {}", number + 1));
        }
        self.nothing_is_kept();
    }
}

/// The promised time for the reply to a request.
fn answered_within(request: &TransactRequest) -> Duration {
    let wait_ms = match request.steps.first().and_then(|step| step.step.as_ref()) {
        Some(Step::Receive(receive)) => receive.wait_ms,
        // Without a wait, the door still waits for a message that is only paused.
        Some(Step::Consume(consume)) => consume.wait_ms.max(2_000),
        Some(Step::Acquire(acquire)) => acquire.wait_ms,
        Some(Step::Watch(watch)) => watch.wait_ms,
        _ => request.begin.map_or(0, |begin| begin.wait_ms),
    };
    REQUEST_WITHIN + OUTCOME_WITHIN + Duration::from_millis(wait_ms.into())
}
