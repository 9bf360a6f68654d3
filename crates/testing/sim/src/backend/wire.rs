//! The simulated network between a backend and its service.
//!
//! A backend sends a call with [`Wire::call`]. The world draws when the service executes the call, and what goes wrong.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use aft_core::TransactionId;
use parking_lot::Mutex;

use super::outage::Outage;
use crate::fault_profile::StoreFault;
use crate::storage::ReportMode;
use crate::world::{SimEvent, World};

/// While a process starts, only one in this many of its calls can have a fault. Few processes would start otherwise,
/// because one page of a log can take dozens of calls.
const SPARED_AT_START: u32 = 32;

/// What the simulator needs to know of a call.
pub(crate) enum Request {
    /// Changes nothing in the service.
    Read {
        /// Name of the operation, for traces.
        kind: &'static str,
        /// What the operation reads, for traces.
        target: String,
    },
    /// Changes the service. If the sender dies, the call can be executed long afterwards.
    Write {
        /// Name of the operation, for traces.
        kind: &'static str,
        /// What the operation changes, for traces.
        target: String,
        /// The transaction ids whose outcome this call may decide. After the call, the simulator looks up these
        /// outcomes, and notes new commits for the judge.
        may_decide: Vec<TransactionId>,
    },
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Read { kind, target } | Self::Write { kind, target, .. }) = self;
        write!(f, "{kind} {target}")
    }
}

/// Why a backend receives no answer of the service to a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WireFault {
    /// The service did not execute the call, and never will. The reason passes.
    Refused,
    /// As for `Refused`: the service receives too many calls.
    Throttled,
    /// The connection failed. The call may have been executed, and may also be executed later.
    Unknown,
}

/// The connection of one incarnation of a backend to its service.
#[derive(Clone)]
pub(crate) struct Wire {
    /// Calls that the world has not seen yet.
    sent: Arc<Mutex<Vec<SentCall>>>,
    clock: ServiceClock,
}

impl Wire {
    pub(crate) fn new(clock: ServiceClock) -> Self {
        Self { sent: Arc::default(), clock }
    }

    /// Sends a call to the service and waits for the answer, which may never arrive.
    ///
    /// `execute` does the work in the service, at the moment when the call reaches the service. This can happen several
    /// times, and even after the sender has died.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        request: Request,
        execute: impl Fn() -> T + Send + 'static,
    ) -> Result<T, WireFault> {
        let exchange = Arc::new(Exchange {
            request,
            state: Mutex::new(ExchangeState {
                execute: Box::new(execute),
                reply: None,
                received: None,
                waker: None,
            }),
        });
        self.send(exchange.clone());
        std::future::poll_fn(|context| exchange.poll(context)).await
    }

    /// Sends a call and does not wait for the answer.
    pub(crate) fn send(&self, call: SentCall) {
        self.sent.lock().push(call);
    }

    /// The time of the service's own clock, in nanoseconds since the Unix epoch. This clock is right.
    pub(crate) fn service_time_ns(&self) -> u64 {
        self.clock.0.load(Ordering::Relaxed)
    }

    /// Returns the calls that were sent since the last time.
    pub(crate) fn take_sent(&self) -> Vec<SentCall> {
        std::mem::take(&mut self.sent.lock())
    }
}

/// The clock that all services share. The world sets it before each call.
#[derive(Clone, Default)]
pub(crate) struct ServiceClock(Arc<AtomicU64>);

/// A call that is under way.
pub(crate) type SentCall = Arc<dyn Call>;

/// A call, as the world sees it.
pub(crate) trait Call: Send + Sync {
    fn request(&self) -> &Request;

    /// The call reaches the service.
    fn execute(&self);

    /// The sender receives the service's answer, or learns of the fault.
    fn answer(&self, fault: Option<WireFault>);

    /// Whether the network may delay, lose or repeat this call.
    fn may_have_fault(&self) -> bool {
        true
    }

    /// The world has drawn whether this call has a fault.
    fn note_fault(&self, _has_fault: bool) {}
}

struct Exchange<T> {
    request: Request,
    state: Mutex<ExchangeState<T>>,
}

struct ExchangeState<T> {
    execute: Box<dyn Fn() -> T + Send>,
    /// The answer of the service, on its way.
    reply: Option<T>,
    received: Option<Result<T, WireFault>>,
    waker: Option<Waker>,
}

impl<T> Exchange<T> {
    fn poll(&self, context: &mut Context<'_>) -> Poll<Result<T, WireFault>> {
        let state = &mut *self.state.lock();
        if let Some(received) = state.received.take() {
            return Poll::Ready(received);
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<T: Send> Call for Exchange<T> {
    fn request(&self) -> &Request {
        &self.request
    }

    fn execute(&self) {
        let state = &mut *self.state.lock();
        let reply = (state.execute)();
        // If the call is executed again, the sender still receives the first answer.
        state.reply.get_or_insert(reply);
    }

    fn answer(&self, fault: Option<WireFault>) {
        let state = &mut *self.state.lock();
        state.received = match fault {
            Some(fault) => Some(Err(fault)),
            None => state.reply.take().map(Ok),
        };
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }
}

impl World<'_> {
    /// A backend sends a call. The world draws when the call arrives, and what goes wrong.
    pub(super) fn call_is_sent(&mut self, site: usize, call: SentCall) {
        self.calls_sent += 1;
        let number = self.calls_sent;
        let incarnation = self.incarnation(site);
        let is_spared = !call.may_have_fault()
            || (self.sites[site].node.is_none() && self.rng.u32(0..SPARED_AT_START) != 0);
        let is_slow = !is_spared && self.rng.f64() < self.faults.slow;
        let longest_us = if is_slow { 2_000_000 } else { 2_000 };
        let soon = Duration::from_micros(self.rng.u64(50..longest_us));
        // A service may refuse every call, not only commits.
        let fault = if is_spared { None } else { self.faults.store_fault(&mut self.rng, true) };
        let outage = Outage::at(self.elapsed, self.seed, &self.faults).filter(|_| !is_spared);
        let lasting = outage.and_then(|outage| outage.fault(call.request()));
        let fault = lasting.map_or(fault, |(fault, name)| {
            self.report.counts.note(name);
            Some(fault)
        });
        let has_fault = is_slow || fault.is_some();
        call.note_fault(has_fault);
        if let Some(process) = &mut self.sites[site].process {
            process.met_fault |= has_fault;
        }
        let service = self.service.as_ref().map_or("", |service| service.name());
        self.report.counts.note_call(service, fault);
        let answered = |fault| {
            let call = call.clone();
            SimEvent::Answered { site, incarnation, call, fault: Some(fault) }
        };
        let executed =
            |report| SimEvent::Execute { site, incarnation, number, call: call.clone(), report };
        match fault {
            None => self.schedule(soon, executed(ReportMode::Truth)),
            Some(StoreFault::Refuses) => self.schedule(soon, answered(WireFault::Refused)),
            Some(StoreFault::Throttles) => self.schedule(soon, answered(WireFault::Throttled)),
            Some(StoreFault::FailsBefore) => self.schedule(soon, answered(WireFault::Unknown)),
            Some(StoreFault::FailsAfter) => self.schedule(soon, executed(ReportMode::Failure)),
            Some(StoreFault::LandsLater) => {
                self.schedule(soon, answered(WireFault::Unknown));
                let late = soon + self.lateness();
                self.schedule(late, executed(ReportMode::Silence));
            }
            Some(StoreFault::Hangs) => {
                self.last_hung_call = Some(self.elapsed);
                if self.rng.bool() {
                    self.schedule(soon, executed(ReportMode::Silence));
                }
            }
            Some(StoreFault::Repeats) => {
                self.schedule(soon, executed(ReportMode::Truth));
                let late = soon + self.lateness();
                self.schedule(late, executed(ReportMode::Silence));
            }
        }
    }

    fn lateness(&mut self) -> Duration {
        let usual = Duration::from_micros(self.rng.u64(0..3_000_000));
        self.delay_until_return().unwrap_or(usual)
    }

    /// A call reaches the service.
    pub(crate) fn execute_call(
        &mut self,
        site: usize,
        incarnation: u64,
        number: u64,
        call: SentCall,
        report: ReportMode,
    ) {
        self.note(site, number, call.request());
        self.service_clock.0.store(self.right_ns(), Ordering::Relaxed);
        call.execute();
        if let Request::Write { may_decide, .. } = call.request() {
            may_decide.iter().for_each(|id| self.look_for_commit(id));
        }
        self.note_news();
        let fault = match report {
            ReportMode::Truth => None,
            ReportMode::Failure => Some(WireFault::Unknown),
            ReportMode::Silence => return,
        };
        let delay = Duration::from_micros(self.rng.u64(50..2_000));
        self.schedule(delay, SimEvent::Answered { site, incarnation, call, fault });
    }

    /// Notes what has happened in the service by itself. Returns whether the machine with the run's only node has stopped.
    pub(super) fn note_news(&mut self) -> bool {
        let news = self.service.as_ref().map(|service| service.take_news()).unwrap_or_default();
        for event in news.events {
            self.note(0, 0, &event);
            self.report.counts.note(event);
        }
        news.may_be_decided.iter().for_each(|id| self.look_for_commit(id));
        news.stops_node
    }
}
