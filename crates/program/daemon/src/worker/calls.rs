//! Drives the door: hands it the requests of the local sockets, of the gateway and of the agent, and carries out its orders.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, unbounded};
use tokio::sync::oneshot;

use super::{Command, Worker};
use crate::work;
use aft_agent::Ticket;
use aft_api::ErrorCode;
use aft_api::TraceParent;
use aft_api::v1::step::Step;
use aft_api::v1::{TransactRequest, TransactResponse};
use aft_core::Map;
use aft_door::{CallId, Caller, Output};
use aft_node::{ClientReply, Event, Now, Refusal, RequestId};
use aft_ops::clock::random_seed;
use aft_transport::ReplyTo;
use aft_unix_zeromq::{RequestKind, TransactRoute, client_number, reply_to_transact};

/// Sets the numbers of network connections apart from those of the socket `call`.
const NETWORK_BIT: u64 = 1 << 63;
/// The door's numbers for the agent are below this one, and those of all clients are not.
const AGENT_CONNECTIONS: u64 = 1 << 32;

/// What the gateway hands over. One queue has both kinds, so the end of a connection never overtakes its requests.
pub(super) enum FromNetwork {
    Call(Box<NetworkCall>),
    /// The connection with this number has ended.
    Closed(u64),
}

/// A request from the gateway.
pub(super) struct NetworkCall {
    pub(super) at: Duration,
    pub(super) caller: Caller,
    pub(super) request: TransactRequest,
    pub(super) reply: oneshot::Sender<TransactResponse>,
}

enum Route {
    Socket(TransactRoute),
    Network(oneshot::Sender<TransactResponse>),
    Agent(Ticket),
}

struct Open {
    route: Route,
    connection: u64,
    trace: Option<TraceParent>,
}

/// The requests that are in the door.
pub(super) struct Calls {
    /// The gateway bounds its requests, so the queue needs no bound of its own.
    network: (Sender<FromNetwork>, Receiver<FromNetwork>),
    open: Map<CallId, Open>,
    last: u64,
    /// The door's events that the node has not answered, with the connection behind each. Metrics count them as requests.
    asked: Map<RequestId, (RequestKind, Duration, u64)>,
    reads_traceparents: bool,
}

impl Calls {
    pub(super) fn new(reads_traceparents: bool) -> Self {
        let (open, asked) = Default::default();
        Self { network: unbounded(), open, last: 0, asked, reads_traceparents }
    }

    pub(super) fn sender(&self) -> Sender<FromNetwork> {
        self.network.0.clone()
    }

    pub(super) fn has_network_calls(&self) -> bool {
        !self.network.1.is_empty()
    }

    pub(super) fn waiting(&self) -> usize {
        self.open.len()
    }
}

impl Worker {
    pub(super) fn serve_network(&mut self) {
        if !self.calls.has_network_calls() {
            return;
        }
        self.begin_share();
        while self.has_share() {
            match self.calls.network.1.try_recv() {
                Ok(FromNetwork::Call(call)) => {
                    let NetworkCall { at, mut caller, request, reply } = *call;
                    caller.connection |= NETWORK_BIT;
                    if self.node.config().is_ephemeral {
                        self.reseed();
                    }
                    self.take(self.clock.now(), at, caller, request, Route::Network(reply));
                }
                Ok(FromNetwork::Closed(connection)) => self.closed(connection | NETWORK_BIT),
                Err(_) => break,
            }
        }
    }

    /// Tells the door and the agent of the connections of the socket `call` that have ended.
    pub(super) fn serve_closed_connections(&mut self) {
        for connection in self.sockets.take_closed_connections() {
            self.closed(connection);
        }
    }

    fn closed(&mut self, connection: u64) {
        let now = self.clock.now();
        self.work.add(work::MESSAGE);
        self.guarded(|worker| {
            worker.door.closed(connection);
            worker.serve_door(now);
        });
        self.lose_executors(now, connection);
    }

    pub(super) fn take_local(
        &mut self,
        now: Now,
        at: Duration,
        route: TransactRoute,
        request: TransactRequest,
    ) {
        let connection = client_number(&route.reply_to);
        let renews = |step: &Step| matches!(step, Step::Consume(it) if it.renews_while_running);
        let wants_process =
            request.steps.first().and_then(|one| one.step.as_ref()).is_some_and(renews);
        let process = match route.reply_to {
            ReplyTo::Connection(handle) if wants_process => self.sockets.process_of(handle),
            _ => None,
        };
        let caller = Caller { connection, process, ..Caller::default() };
        // Only Cloudburst's executors send this, and they keep copies.
        if request.seal.is_some_and(|seal| seal.insists) {
            self.change_note.begin(self.node.versions_learned());
        }
        self.take(now, at, caller, request, Route::Socket(route));
    }

    pub(super) fn enter_for_agent(&mut self, now: Now, ticket: Ticket, request: TransactRequest) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        // On one connection, the door would take an unrelated call for the retry of a conflict, and give it that turn.
        let caller = Caller { connection: ticket.0 % AGENT_CONNECTIONS, ..Caller::default() };
        self.enter(now, now.elapsed, caller, request, Route::Agent(ticket));
    }

    fn take(
        &mut self,
        now: Now,
        at: Duration,
        caller: Caller,
        request: TransactRequest,
        route: Route,
    ) {
        self.guarded(|worker| {
            worker.enter(now, at, caller, request, route);
            worker.serve_door(now);
        });
    }

    /// Hands a request to the door, which begins it in [`Self::serve_door`].
    fn enter(
        &mut self,
        now: Now,
        at: Duration,
        caller: Caller,
        request: TransactRequest,
        route: Route,
    ) {
        // Another process may have committed to the new store already. The client asks again when this process has ended.
        if request.fresh && self.replacement.as_ref().is_some_and(|it| it.has_happened()) {
            return self.commands.push(Command::Drain(Duration::ZERO));
        }
        let calls = &mut self.calls;
        let trace = calls.reads_traceparents.then(|| TraceParent::parse(&request.traceparent));
        calls.last += 1;
        let id = CallId(calls.last);
        calls
            .open
            .insert(id, Open { route, connection: caller.connection, trace: trace.flatten() });
        self.work.add(work::MESSAGE);
        self.door.call(now, &self.node, at, id, caller, request);
    }

    /// Takes new seeds from the kernel, because this process may be one of several copies of a memory snapshot.
    pub(super) fn reseed(&mut self) {
        // The kernel has given seeds at the start, and does not stop giving them.
        if let (Ok(of_node), Ok(of_door)) = (random_seed(), random_seed()) {
            self.node.reseed(of_node);
            self.door.reseed(of_door);
        }
    }

    /// Answers a single step whose client has reached a limit.
    pub(super) fn refuse_single_step(&mut self, request_id: RequestId, why: Refusal) {
        self.work.add(work::MESSAGE);
        if let Some(kind) = self.frontend.refuse(&mut self.sockets, request_id, why) {
            self.observer.counters.refused(kind);
        }
    }

    /// Carries out the orders of the door and of the agent, until both wait.
    pub(super) fn serve_door(&mut self, now: Now) {
        loop {
            // The agent comes first, so that executors and schedulers work while the door does.
            self.serve_agent(now);
            let Some(output) = self.door.next(now, &mut self.node) else { return };
            match output {
                Output::Event { call, asked_at, branch, event } => {
                    self.note_event(now, call, asked_at, &event);
                    self.step(now, asked_at, branch, event);
                }
                Output::Response { call, response } => self.respond(now, call, response),
            }
        }
    }

    fn note_event(&mut self, now: Now, call: Option<CallId>, asked_at: Duration, event: &Event) {
        let open = call.and_then(|call| self.calls.open.get(&call));
        let (connection, trace) = open.map_or((0, None), |open| (open.connection, open.trace));
        self.observer.requested(now, asked_at, event, trace);
        if let Some(history) = &mut self.history {
            history.requested(event);
        }
        if let Some((request_id, kind)) = kind_of(event) {
            self.calls.asked.insert(request_id, (kind, now.elapsed, connection));
        }
    }

    pub(super) fn answer_door(&mut self, request_id: RequestId, answer: ClientReply) {
        if let Some((kind, since, connection)) = self.calls.asked.remove(&request_id) {
            if let Some(history) = &mut self.history {
                history.answered(request_id, &answer, &format!("door {connection}"));
            }
            self.observer.answered(kind, self.clock.elapsed().saturating_sub(since));
        }
        self.door.answered(request_id, answer);
    }

    /// Why the sidecar is not ready. This is the value of `unready` in the limits.
    pub(super) fn obstacle(&self) -> Option<String> {
        if self.node.is_clock_off() {
            return Some("commits are refused, because the clock differs from most others".into());
        }
        let config = self.node.config();
        self.store.store.obstacle(config.shares_store && !config.mode().checks_in())
    }

    fn respond(&mut self, now: Now, call: CallId, mut response: TransactResponse) {
        let Some(Open { route, .. }) = self.calls.open.remove(&call) else { return };
        if let Some(limits) = &mut response.limits {
            limits.unready = self.obstacle().unwrap_or_default();
        }
        self.observer.counters.responded(response.error.as_ref());
        if response.replayed {
            self.observer.replayed();
        }
        if let Some(failure) =
            response.error.as_ref().filter(|one| one.error_code() != ErrorCode::Conflict)
        {
            let (code, reason) = (failure.code.as_str(), failure.reason.as_str());
            tracing::debug!(event = "request.refused", code, reason, "{:?}", failure.detail);
        }
        match route {
            Route::Socket(route) => {
                let copied = reply_to_transact(&mut self.sockets, route, response);
                self.work.add(work::of_bytes(copied));
            }
            // The client may have gone.
            Route::Network(reply) => drop(reply.send(response)),
            Route::Agent(ticket) => {
                if let Some(driver) = &mut self.agent {
                    driver.responded(now, ticket, response);
                }
            }
        }
    }
}

fn kind_of(event: &Event) -> Option<(RequestId, RequestKind)> {
    Some(match event {
        Event::Start { request_id, .. }
        | Event::Token { request_id, asked: aft_node::TokenRequest::Begin { .. } } => {
            (*request_id, RequestKind::Start)
        }
        Event::Get { request_id, .. } => (*request_id, RequestKind::Get),
        Event::Scan { request_id, .. } => (*request_id, RequestKind::Scan),
        Event::Put { request_id, .. } => (*request_id, RequestKind::Put),
        Event::Continue { request_id, .. } => (*request_id, RequestKind::Continue),
        Event::Commit { request_id, .. } | Event::Outcome { request_id, .. } => {
            (*request_id, RequestKind::Commit)
        }
        Event::Abort { request_id, .. } => (*request_id, RequestKind::Abort),
        _ => return None,
    })
}
