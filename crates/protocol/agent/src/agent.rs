//! The agent as its driver sees it.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use aft_api::v1::{TransactRequest, TransactResponse};
use aft_calls::executor_reply::Reply;
use aft_calls::executor_request::Request;
use aft_calls::{ExecutorReply, ExecutorRequest, ToScheduler, ToSidecar, to_scheduler, to_sidecar};
use fastrand::Rng;

use crate::accesses::Senders;
use crate::executor::Executor;
use crate::outside::OutsideAccess;
use crate::runs::Run;
use crate::schedulers::Schedulers;

/// How often the agent looks at its executors and runs while it has any work.
const CHECK_EACH: Duration = Duration::from_millis(50);

/// What an agent knows of its sidecar.
#[derive(Debug, Clone)]
pub struct Config {
    /// The address of the node.
    pub node: String,
    /// The node aborts a transaction that gets no request for this time.
    pub idle_max: Duration,
}

/// Identifies a request to the door until its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// An order of the agent to its driver. `R` is the driver's way back to the sender of an executor's request.
// Each value is used at once, so a box would only add an allocation.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub enum Output<R> {
    /// Reply to a request of an executor. A request that the executor has repeated may get no reply.
    Reply {
        /// The request.
        to: R,
        /// Its reply.
        reply: ExecutorReply,
    },
    /// Hand this request to the door as one of a local client with all rights, and its response to [`Agent::responded`].
    Transact {
        /// Names the request.
        ticket: Ticket,
        /// The request.
        request: TransactRequest,
    },
    /// Send this message. It may be lost.
    Send {
        /// A scheduler that an executor or [`Agent::dial`] has named.
        to: SocketAddr,
        /// The message.
        message: ToScheduler,
    },
}

/// Identifies an order among those of all schedulers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OrderId {
    pub(crate) scheduler: u32,
    pub(crate) number: u64,
}

/// Who waits for a response of the door.
#[derive(Clone, Copy)]
pub(crate) enum Asker {
    Run(OrderId),
    Scheduler(OrderId),
    /// The access with this number in [`Agent::outside`].
    Outside(u64),
}

/// See the [crate's page](crate).
pub struct Agent<R> {
    pub(crate) config: Config,
    pub(crate) now: Duration,
    /// Tells this process from earlier ones at its address.
    incarnation: u64,
    pub(crate) executors: BTreeMap<u64, Executor<R>>,
    /// The latest executors that have ended, and workers that were told to exit. Such a worker may still ask for a task.
    pub(crate) ended: VecDeque<u64>,
    pub(crate) senders: Senders<R>,
    pub(crate) runs: BTreeMap<OrderId, Run>,
    pub(crate) outside: BTreeMap<u64, OutsideAccess>,
    pub(crate) last_outside: u64,
    pub(crate) schedulers: Schedulers,
    pub(crate) askers: BTreeMap<Ticket, Asker>,
    pub(crate) is_ready: bool,
    pub(crate) last_task: u64,
    last_ticket: u64,
    check_at: Option<Duration>,
    outputs: VecDeque<Output<R>>,
}

impl<R> Agent<R> {
    /// Creates the agent of a sidecar. `seed` must differ between any two processes.
    pub fn new(config: Config, seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        Self {
            config,
            now: Duration::ZERO,
            incarnation: random.u64(..),
            executors: BTreeMap::new(),
            ended: VecDeque::new(),
            senders: Senders::new(),
            runs: BTreeMap::new(),
            outside: BTreeMap::new(),
            last_outside: 0,
            schedulers: Schedulers::default(),
            askers: BTreeMap::new(),
            is_ready: true,
            last_task: random.u64(..1 << 62),
            last_ticket: 0,
            check_at: None,
            outputs: VecDeque::new(),
        }
    }

    /// Keeps in touch with these schedulers, each `IP` or `IP:PORT`, even if no executor names them.
    pub fn dial(&mut self, schedulers: &[String]) -> Result<(), String> {
        self.schedulers.add_for_good(self.now, schedulers)
    }

    /// Takes a request of an executor. The requests of one sender must come in the order in which it has sent them.
    pub fn request(&mut self, now: Duration, route: R, request: ExecutorRequest) {
        self.now = now;
        let ExecutorRequest { sender, executor, request } = request;
        match request {
            Some(Request::Next(next)) => self.take_next(executor, sender, route, next),
            Some(Request::Access(access)) => self.take_access(executor, sender, route, access),
            Some(Request::Inquiry(inquiry)) => self.take_inquiry(executor, route, inquiry),
            None => {
                let why = "the request is none of next, access and inquiry";
                self.reply(route, Reply::Refusal(why.into()));
            }
        }
    }

    /// Takes a message of a scheduler.
    pub fn message(&mut self, now: Duration, message: ToSidecar) {
        self.now = now;
        if !self.schedulers.hear(message.scheduler, now) {
            return;
        }
        let order = OrderId { scheduler: message.scheduler, number: message.order };
        match message.message {
            Some(to_sidecar::Message::Run(run)) => self.take_run(order, run),
            Some(to_sidecar::Message::Commit(commit)) => self.take_commit(order, commit),
            Some(to_sidecar::Message::Conclude(conclusion)) => {
                self.take_conclusion(order, conclusion)
            }
            Some(to_sidecar::Message::Release(_)) => {
                self.drop_run(order, "the scheduler no longer needs this run")
            }
            Some(to_sidecar::Message::Ask(request)) => {
                self.transact(Some(Asker::Scheduler(order)), request)
            }
            Some(to_sidecar::Message::Needs(needs)) => self.take_needs(order.scheduler, needs),
            Some(to_sidecar::Message::Mail(mail)) => self.take_mail(order.scheduler, mail),
            None => {}
        }
    }

    /// Takes the door's response to an [`Output::Transact`].
    pub fn responded(&mut self, now: Duration, ticket: Ticket, response: TransactResponse) {
        self.now = now;
        match self.askers.remove(&ticket) {
            Some(Asker::Run(order)) => self.continue_run(order, response),
            Some(Asker::Outside(number)) => self.continue_outside(number, response),
            Some(Asker::Scheduler(order)) => {
                self.send(order, to_scheduler::Message::Response(response))
            }
            None => {}
        }
    }

    /// Does what is due. `is_ready` says whether the sidecar reaches its store, and is not about to stop.
    pub fn tick(&mut self, now: Duration, is_ready: bool) {
        self.now = now;
        self.is_ready = is_ready;
        self.check_executors();
        self.check_runs();
        self.check_outside();
        self.check_schedulers();
        let has_work = !self.runs.is_empty()
            || !self.outside.is_empty()
            || self.executors.values().any(Executor::has_task);
        self.check_at = has_work.then(|| now + CHECK_EACH);
    }

    /// When [`Self::tick`] should be called next. `None` for a sidecar without executors and schedulers.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.check_at.into_iter().chain(self.schedulers.next_status_at()).min()
    }

    /// The next order to the driver.
    pub fn next_output(&mut self) -> Option<Output<R>> {
        self.outputs.pop_front()
    }

    /// Whether the agent works on no order.
    pub fn is_idle(&self) -> bool {
        self.runs.is_empty() && self.askers.is_empty() && self.outside.is_empty()
    }

    pub(crate) fn check_soon(&mut self) {
        self.check_at.get_or_insert(self.now + CHECK_EACH);
    }

    pub(crate) fn reply(&mut self, to: R, reply: Reply) {
        self.outputs.push_back(Output::Reply { to, reply: ExecutorReply { reply: Some(reply) } });
    }

    /// Sends a request to the door. Without an asker, the response is dropped.
    pub(crate) fn transact(&mut self, asker: Option<Asker>, request: TransactRequest) {
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        if let Some(asker) = asker {
            self.askers.insert(ticket, asker);
        }
        self.outputs.push_back(Output::Transact { ticket, request });
    }

    /// Sends a message that answers no order.
    pub(crate) fn tell(&mut self, scheduler: u32, message: to_scheduler::Message) {
        self.send(OrderId { scheduler, number: 0 }, message);
    }

    pub(crate) fn send(&mut self, order: OrderId, message: to_scheduler::Message) {
        let Some(to) = self.schedulers.address_of(order.scheduler) else { return };
        let message =
            ToScheduler { sidecar: self.incarnation, order: order.number, message: Some(message) };
        self.outputs.push_back(Output::Send { to, message });
    }
}
