//! The scheduler as its driver sees it.

use std::collections::VecDeque;
use std::time::Duration;

use aft_api::v1::{self, Entry, Merge};
use aft_calls::{
    CallResult, CloudburstError, Dag, DagCall, DirectResponse, Fault, Function, FunctionCall,
    GenericResponse, Names, Release, Rollback, ToScheduler, ToSidecar, to_scheduler,
};
use aft_core::Set;
use aft_core::timers::Timers;
use bytes::Bytes;
use fastrand::Rng;

use crate::backlog::{Backlog, End};
use crate::call::{CallNumber, Calls};
use crate::changes::{Change, Changes, Edit};
use crate::cluster::Cluster;
use crate::config::Config;
use crate::deploying::Trials;
use crate::directory::Directory;
use crate::errands::{Errand, Errands, milliseconds};
use crate::intake::Requester;
use crate::journal::Journal;
use crate::line::Line;
use crate::locality::Locality;
use crate::needs::Announcements;
use crate::operating::Cancelling;
use crate::orders::Orders;
use crate::references::References;
use crate::registry::Registry;
use crate::running::ReadyFunctions;
use crate::session::Session;
use crate::stages::Loading;
use crate::stopping::Phase;
use crate::takeovers::Takeovers;
use crate::views::{Cancellation, Story};
use crate::watching::Watches;

/// How often the scheduler looks for lost work and silent sidecars.
const CHECK_EACH: Duration = Duration::from_millis(250);
/// The most requests that wait for the store or for a future, and the most bytes that they write.
const WAITING_MAX: usize = 10_000;
const WAITING_BYTES_MAX: usize = 256 << 20;

/// Identifies a request of a client until its reply. The driver chooses the number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// Identifies a connection that a sidecar has opened. The driver chooses the number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Link(pub u64);

/// What a client asks for. Each request gets exactly one [`Reply`].
#[derive(Debug, Clone)]
pub enum Request {
    /// Stores a function. The reply is [`Reply::Generic`], as for the next four.
    Register(Function),
    /// Registers a DAG of stored functions.
    RegisterDag(Dag),
    /// Removes the DAG with this name. Its calls finish.
    DeleteDag(String),
    /// Calls a single function.
    CallFunction(FunctionCall),
    /// Calls a DAG.
    CallDag(DagCall),
    /// Calls a DAG directly, without a response address. The reply is [`Reply::Result`], or a refusal as for the others.
    Invoke(DagCall),
    /// Waits for the end of a call, which may be at any scheduler. The reply is [`Reply::Awaited`].
    Await {
        /// The key of its future.
        future: String,
        /// The longest wait.
        patience: Duration,
    },
    /// Cancels the call with this id, `client_id` or output key. The reply is [`Reply::Cancelled`].
    Cancel(String),
    /// Reads keys atomically. The reply is [`Reply::Entries`].
    Read(Vec<String>),
    /// Asks for the id of a write. The reply is [`Reply::NextId`], as for a write.
    NewId,
    /// Changes keys and adds to sets in one commit.
    Write {
        /// All requests with this id take effect once. Empty if the client does not repeat the request.
        id: String,
        /// The puts and deletions.
        changes: Vec<v1::Change>,
        /// The additions to sets.
        merges: Vec<Merge>,
    },
    /// Lists the functions whose names begin with this text. The reply is [`Reply::Names`].
    List(String),
    /// Reads a key, which may be that of a future. The reply is [`Reply::Entry`].
    Get(String),
    /// Writes a key. The reply is [`Reply::Written`], as for a merge.
    Put {
        /// The key.
        key: String,
        /// Its new value.
        value: Bytes,
    },
    /// Adds members to a set.
    Merge(Merge),
    /// Makes a release the current version of its application. The reply is [`Reply::Deployed`], as for a rollback.
    Deploy(Release),
    /// Makes an earlier version the current one.
    Rollback(Rollback),
}

/// The reply to a [`Request`].
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// Cloudburst's usual reply.
    Generic(GenericResponse),
    /// The names of functions.
    Names(Names),
    /// `None` if the key has no value.
    Entry(Option<Entry>),
    /// The error says why the store has refused the write.
    Written(Result<(), String>),
    /// The number of the current version, or why nothing has changed.
    Deployed(Result<u32, String>),
    /// The end of a direct call.
    Result {
        /// The id of the call.
        call_id: String,
        /// Its result or its fault.
        result: CallResult,
    },
    /// What has become of a future.
    Awaited(Awaited),
    /// A cancellation is confirmed only when it is in the store.
    Cancelled(Cancellation),
    /// One entry for each key.
    Entries(Result<Vec<Entry>, Fault>),
    /// The id for the client's next write. It may be empty.
    NextId(Result<String, Fault>),
}

/// What has become of a future.
#[derive(Debug, Clone, PartialEq)]
pub enum Awaited {
    /// The call has ended.
    Ended(CallResult),
    /// The call has not ended, or the store has not answered.
    Pending,
    /// The future has expired, or has never existed.
    Unknown,
}

impl Reply {
    /// Says that a request has succeeded. Only a call has an id.
    pub(crate) fn success(call_id: String) -> Self {
        Self::Generic(GenericResponse { success: true, response_id: call_id, error: 0 })
    }
}

/// An order of the scheduler to its driver.
// Each value is used at once, so a box would only add an allocation.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub enum Output {
    /// Reply to a request.
    Reply {
        /// The request.
        to: RequestId,
        /// Its reply.
        reply: Reply,
    },
    /// Send the result of a direct call. The reply to that call follows.
    Respond {
        /// The `response_address` of the call.
        address: String,
        /// The result, or Cloudburst's error tuple.
        response: DirectResponse,
    },
    /// Send a message to a sidecar. It may be lost.
    Send {
        /// The connection of that sidecar's last message.
        on: Link,
        /// The message.
        message: ToSidecar,
    },
    /// A call has ended, or the DAG before its continuation.
    Ended(Box<Story>),
}

pub(crate) enum Timer {
    /// The backoff of a call is over.
    Retry(CallNumber),
    /// A call has waited for a reference for long enough to look again.
    Reference(CallNumber),
    /// This attempt of a call has kept its keys for long enough.
    Reservation(CallNumber, u32),
    /// A get has waited for a call's future for long enough.
    Waiter(CallNumber, RequestId),
    /// The backoff of an errand is over.
    Errand(Box<Errand>),
    /// A reply has been held back for long enough.
    Reply(RequestId, Box<Reply>),
}

/// See the [crate's page](crate).
pub struct Scheduler {
    pub(crate) config: Config,
    pub(crate) now: Duration,
    pub(crate) random: Rng,
    pub(crate) registry: Registry,
    pub(crate) directory: Directory,
    pub(crate) trials: Trials,
    pub(crate) changes: Changes,
    pub(crate) announcements: Announcements,
    pub(crate) locality: Locality,
    /// The code of the batching functions that have needed the store.
    pub(crate) unbatched: Set<Bytes>,
    /// Whether executors have ever named a further scheduler.
    pub(crate) has_peers: bool,
    pub(crate) calls: Calls,
    pub(crate) loading: Loading,
    pub(crate) journal: Journal,
    pub(crate) watches: Watches,
    pub(crate) takeovers: Takeovers,
    pub(crate) cancellings: Vec<Cancelling>,
    pub(crate) phase: Phase,
    pub(crate) backlog: Backlog,
    pub(crate) line: Line,
    pub(crate) references: References,
    pub(crate) ready: ReadyFunctions,
    pub(crate) cluster: Cluster,
    pub(crate) orders: Orders,
    pub(crate) errands: Errands,
    pub(crate) session: Session,
    /// The number of gets that wait for a future, and of replies that are held back.
    pub(crate) waiters: usize,
    pub(crate) timers: Timers<Timer>,
    pub(crate) outputs: VecDeque<Output>,
    check_at: Duration,
}

impl Scheduler {
    /// Creates a scheduler. `seed` must differ between any two processes, because the keys of futures are made from it.
    pub fn new(config: Config, now: Duration, seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let mut session = Session::new(now);
        // A client that reads Anna can have a result before the scheduler has the token of its commit.
        if config.publishes {
            session.share();
        }
        Self {
            now,
            registry: Registry::default(),
            directory: Directory::default(),
            trials: Trials::default(),
            changes: Changes::default(),
            announcements: Announcements::new(random.u64(1..1 << 62)),
            locality: Locality::default(),
            unbatched: Set::default(),
            has_peers: false,
            calls: Calls::default(),
            loading: Loading::new(),
            journal: Journal::new(random.u128(..)),
            watches: Watches::default(),
            takeovers: Takeovers::default(),
            cancellings: Vec::new(),
            phase: Phase::Serving,
            backlog: Backlog::default(),
            line: Line::default(),
            references: References::default(),
            ready: ReadyFunctions::default(),
            cluster: Cluster::new(now),
            orders: Orders::new(random.u64(..1 << 62)),
            errands: Errands::default(),
            session,
            waiters: 0,
            timers: Timers::default(),
            outputs: VecDeque::new(),
            check_at: now,
            random,
            config,
        }
    }

    /// Whether there is room for a further call. The driver leaves calls in their sockets otherwise.
    pub fn takes_calls(&self) -> bool {
        self.calls.len() < self.config.calls_max
            && self.calls.bytes() < self.config.call_bytes_max
            && self.takes_requests()
    }

    /// Whether there is room for a further request of another kind.
    pub fn takes_requests(&self) -> bool {
        let bytes = self.errands.bytes() + self.directory.parked_bytes() + self.changes.bytes();
        self.waiting() < WAITING_MAX && bytes < WAITING_BYTES_MAX
    }

    /// The number of requests that wait, but for accepted calls.
    pub(crate) fn waiting(&self) -> usize {
        let for_dags = self.directory.parked() + self.trials.len() + self.changes.len();
        self.errands.len() + self.waiters + for_dags
    }

    /// Whether the scheduler keeps nothing of any call or request.
    pub fn is_idle(&self) -> bool {
        self.calls.len() + self.waiting() == 0
            && self.orders.is_idle()
            && self.takeovers.is_empty()
            && self.line.is_empty()
            && self.references.is_empty()
    }

    /// Takes a request of a client.
    pub fn request(&mut self, now: Duration, id: RequestId, request: Request) {
        self.now = now;
        match request {
            Request::Register(function) => self.register(id, function),
            Request::RegisterDag(dag) => self.register_dag(id, dag),
            Request::DeleteDag(name) => {
                self.queue_change(Change { request: id, edit: Edit::Delete(name), encoded: None })
            }
            Request::CallFunction(call) => self.call_function(id, call),
            Request::CallDag(call) => {
                self.call_dag(Requester { request: id, takes_result: false }, call)
            }
            Request::Invoke(call) => {
                self.call_dag(Requester { request: id, takes_result: true }, call)
            }
            Request::Await { future, patience } => self.await_future(id, future, patience),
            Request::Cancel(name) => self.cancel(id, &name),
            Request::Read(keys) => self.read_objects(id, keys),
            Request::NewId => self.make_id(id),
            Request::Write { id: once, changes, merges } => {
                self.write_objects(id, once, changes, merges)
            }
            Request::List(prefix) => self.list_functions(id, prefix),
            Request::Get(key) => self.get_object(id, key),
            Request::Put { key, value } => self.put_object(id, key, value),
            Request::Merge(merge) => self.merge_object(id, merge),
            Request::Deploy(release) => self.deploy(id, &release),
            Request::Rollback(rollback) => self.roll_back(id, rollback),
        }
        self.advance();
    }

    /// Takes a message of a sidecar.
    pub fn message(&mut self, now: Duration, on: Link, message: ToScheduler) {
        self.now = now;
        let ToScheduler { sidecar, order, message } = message;
        self.cluster.heard(now, sidecar, on);
        match message {
            Some(to_scheduler::Message::Status(status)) => self.take_status(sidecar, on, status),
            Some(to_scheduler::Message::Done(done)) => self.take_done(sidecar, order, done),
            Some(to_scheduler::Message::Response(response)) => {
                self.take_response(sidecar, order, response)
            }
            Some(to_scheduler::Message::Mail(mail)) => self.forward_mail(mail),
            Some(to_scheduler::Message::Committed(token)) => self.session.add(now, &token),
            None => {}
        }
        self.advance();
    }

    /// Does what is due.
    pub fn tick(&mut self, now: Duration) {
        self.now = now;
        while let Some(timer) = self.timers.pop_due(now) {
            match timer {
                Timer::Retry(call) => self.end_pause(call, End::Front),
                Timer::Reference(call) => self.look_for_key(call),
                Timer::Reservation(call, attempt) => self.end_reservation(call, attempt),
                Timer::Waiter(call, request) => self.end_wait(call, request),
                Timer::Errand(errand) => self.errands.push(*errand),
                Timer::Reply(request, reply) => {
                    self.waiters -= 1;
                    self.reply(request, *reply);
                }
            }
        }
        if now >= self.check_at {
            self.check_at = now + CHECK_EACH;
            self.cluster.check(now);
            self.registry.forget_old_code(now);
            self.references.forget_progress_before(now.saturating_sub(self.config.deadline));
            self.check_orders();
            self.check_errands();
            self.check_trials();
            self.check_directory();
            self.check_journals();
            self.check_stop();
            self.warn_without_executors();
            self.check_for_executors();
        }
        self.advance();
    }

    /// When [`Self::tick`] should be called next.
    pub fn next_deadline(&self) -> Duration {
        self.timers.next_at().map_or(self.check_at, |at| at.min(self.check_at))
    }

    /// The next order to the driver.
    pub fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Hands out the work for which the last input has made room.
    pub(crate) fn advance(&mut self) {
        self.admit_calls();
        self.announce_needs();
        // A deployment goes first, since calls may keep all executors occupied.
        self.dispatch_loads();
        self.dispatch_functions();
        self.write_journal();
        self.continue_takeovers();
        self.dispatch_errands();
    }

    pub(crate) fn reply(&mut self, to: RequestId, reply: Reply) {
        self.outputs.push_back(Output::Reply { to, reply });
    }

    pub(crate) fn acknowledge(&mut self, to: RequestId, call_id: String) {
        self.reply(to, Reply::success(call_id));
    }

    /// A time of the driver's clock in milliseconds since the Unix epoch.
    pub(crate) fn unix_ms(&self, time: Duration) -> u64 {
        milliseconds(self.config.epoch + time)
    }

    /// Says that a request has had no effect. Cloudburst's client shows little but the number, so the log has the words.
    pub(crate) fn refuse(&mut self, to: RequestId, error: CloudburstError, why: String) {
        tracing::info!(event = "scheduler.request_refused", "a request is refused: {why:.400}");
        let response = GenericResponse { success: false, response_id: why, error: error.into() };
        self.reply(to, Reply::Generic(response));
    }
}
