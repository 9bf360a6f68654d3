//! The door as its driver sees it.

mod single_steps;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use fastrand::Rng;
use foldhash::fast::FixedState;
use parking_lot::Mutex;

use crate::advice::Try;
use crate::config::WAITING_BYTES_MAX;
use crate::contest::Contest;
use crate::failure::refused;
use crate::log_scans::LogScans;
use crate::plan::{End, Once, Past, Plan, Target, unsealed_hand_on};
use crate::queue::{self, Queues};
use crate::task::{DOOR_BIT, Question, Shared, State, Task, TaskId};
use crate::transaction::{self, Done};
use crate::turns::{Turn, Turns};
use crate::{Caller, Config, content_types, level, watch};
use aft_api::ErrorCode;
use aft_api::v1::{Failure, TransactRequest, TransactResponse};
use aft_core::timers::Timers;
use aft_core::{AttemptId, Map, TransactionId};
use aft_node::{Branch, ClientReply, Effect, Event, Node, Now, Refusal, RequestId};
use aft_storage::hints::{Hint, Reach};

/// Identifies a request until its response. The driver chooses the number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// An order of the door to its driver.
// Each value is used at once, so a box would only add an allocation.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub enum Output {
    /// Hand this event to [`Node::handle_in_branch`], before any other event.
    Event {
        /// The request that needs the event. `None` for background work.
        call: Option<CallId>,
        /// The time from which the deadline counts.
        asked_at: Duration,
        /// The branch of the transaction that asks.
        branch: Option<Branch>,
        /// The event.
        event: Event,
    },
    /// Send this response. Each request gets exactly one.
    Response {
        /// The request.
        call: CallId,
        /// Its response.
        response: TransactResponse,
    },
}

/// What the door needs to answer a request, beside the result of its task.
#[derive(Clone, Copy)]
struct Call {
    id: CallId,
    connection: u64,
    wants_limits: bool,
    is_watch: bool,
    tried: Try,
    /// The memory of the steps.
    bytes: usize,
}

struct Running {
    future: Pin<Box<dyn Future<Output = Done> + Send>>,
    /// `None` for background work.
    call: Option<Call>,
}

/// What the door remembers of an attempt between two requests.
#[derive(Default)]
struct Remembered {
    /// The connection that began the attempt.
    connection: Option<u64>,
    once: Option<Arc<Once>>,
    /// Duplicates wait for the end of the attempt.
    turn: Option<Turn>,
    contest: Contest,
    past: Past,
}

/// What one connection uses of its limits.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
struct Usage {
    requests: usize,
    /// The requests of watches. They wait for long, and must not crowd the others out.
    watches: usize,
    transactions: usize,
}

impl Usage {
    fn requests_like(&mut self, call: Call) -> &mut usize {
        if call.is_watch { &mut self.watches } else { &mut self.requests }
    }
}

/// See the [crate's page](crate).
pub struct Door {
    shared: Arc<Shared>,
    tasks: Map<TaskId, Running>,
    last_task: u64,
    done: VecDeque<(Call, Done)>,
    attempts: Map<AttemptId, Remembered>,
    usage: Map<u64, Usage>,
    /// The memory of all requests. The node counts their writes only when it gets them.
    waiting_bytes: usize,
    /// The single steps that wait for the node.
    single_steps: Map<RequestId, single_steps::Waiting>,
}

impl Door {
    /// Creates the door of a node. `seed` must differ between any two incarnations, and from the seeds of all nodes, because
    /// the door makes transaction ids from it.
    pub fn new(config: Config, node: &Node, seed: u64) -> Self {
        let hasher = FixedState::with_seed(seed);
        let state = State {
            now: Now { wall_ns: 0, elapsed: Duration::ZERO },
            random: Rng::with_seed(seed),
            is_draining: false,
            ready: VecDeque::new(),
            timers: Timers::default(),
            questions: VecDeque::new(),
            consultations: VecDeque::new(),
            losses: VecDeque::new(),
            lock_waiters: Default::default(),
            answers: Map::with_hasher(hasher.clone()),
            turns: Turns::new(),
            queues: Queues::new(seed),
            watches: Default::default(),
            log_scans: LogScans::default(),
            hints: Default::default(),
            chains: Default::default(),
            additions: Default::default(),
            merges: Default::default(),
        };
        Self {
            tasks: Map::with_hasher(hasher.clone()),
            last_task: 0,
            waiting_bytes: 0,
            done: VecDeque::new(),
            attempts: Map::with_hasher(hasher.clone()),
            usage: Map::with_hasher(hasher.clone()),
            single_steps: Map::with_hasher(hasher.clone()),
            shared: Arc::new(Shared {
                config,
                node: node.config().clone(),
                state: Mutex::new(state),
            }),
        }
    }

    /// Makes all later ids from another seed, as [`Node::reseed`] does.
    pub fn reseed(&mut self, seed: u64) {
        self.shared.state.lock().random = Rng::with_seed(seed);
    }

    /// Takes a request that arrived at `asked_at`, as [`Now::elapsed`].
    pub fn call(
        &mut self,
        now: Now,
        node: &Node,
        asked_at: Duration,
        id: CallId,
        caller: Caller,
        request: TransactRequest,
    ) {
        let (connection, wants_limits) = (caller.connection, request.wants_limits);
        let is_watch = watch::Request::is_in(&request);
        let mut call =
            Call { id, connection, wants_limits, is_watch, tried: Try::of(&request), bytes: 0 };
        let branch = (request.branch != 0).then_some(Branch(request.branch));
        let lag_max = Duration::from_millis(request.lag_max_ms.into());
        let planned = Plan::of(request, &caller, &self.shared);
        let admitted = planned.and_then(|plan| self.admit(now, node, asked_at, call, plan));
        self.change_usage(call.connection, |usage| *usage.requests_like(call) += 1);
        match admitted {
            Ok(mut plan) => {
                call.bytes = plan.bytes;
                self.waiting_bytes += plan.bytes;
                plan.is_caught_up = plan.after.iter().all(|token| node.can_read(token));
                plan.is_lagging = !lag_max.is_zero() && node.log_unread_for(now) > lag_max;
                let task = Task { caller, branch, ..self.new_task(asked_at) };
                let contest = self.contest_of(&plan);
                self.spawn(task.id, Some(call), transaction::run(task, plan, contest));
            }
            Err(failure) => self.done.push_back((call, failure.into())),
        }
    }

    /// Checks the limits of a connection, and adds what earlier requests of the attempt have said.
    fn admit(
        &self,
        now: Now,
        node: &Node,
        asked_at: Duration,
        call: Call,
        mut plan: Plan,
    ) -> Result<Plan, Failure> {
        let timeout = self.shared.node.request_timeout;
        // The client may have given up and gone on. A late write could then overwrite a newer one.
        if now.elapsed >= asked_at + timeout && !plan.steps.is_empty() && !plan.is_repeated() {
            let why =
                format!("the request has waited for more than {timeout:?}; nothing of it was done");
            return Err(Failure::new(ErrorCode::Overloaded, "late", why));
        }
        let quota = match call.is_watch {
            true => self.check_watch_quota(call.connection),
            false => self.check_quota(call.connection, plan.leaves_new_attempt()),
        };
        quota.map_err(|why| refused(&why))?;
        if plan.bytes > 0
            && self.waiting_bytes > 0
            && self.waiting_bytes + plan.bytes > WAITING_BYTES_MAX
        {
            let why = format!(
                "the requests that wait here hold {WAITING_BYTES_MAX} bytes; try again later"
            );
            return Err(Failure::new(ErrorCode::Overloaded, "buffers_full", why));
        }
        if let Target::Running { attempt, .. } = &plan.target {
            plan.level = plan.level.with(&node.demands(&attempt.stored));
            let known = self.attempts.get(&attempt.stored);
            plan.once = Once::continued(known.and_then(|known| known.once.as_ref()), plan.once);
            plan.past = known.map(|known| known.past.for_request(&plan.end)).unwrap_or_default();
            if plan.past.function.is_some() && matches!(plan.end, End::HandOn(None)) {
                return Err(unsealed_hand_on());
            }
        }
        Ok(plan)
    }

    /// Refuses one more request of a connection that has reached a limit. `begins`: the request would leave a new attempt.
    fn check_quota(&self, connection: u64, begins: bool) -> Result<(), Refusal> {
        let config = &self.shared.config;
        let usage = self.usage.get(&connection).copied().unwrap_or_default();
        if usage.requests >= config.connection_requests_max {
            return Err(Refusal::TooManyWaiting { max: config.connection_requests_max });
        }
        if begins && usage.transactions >= config.connection_transactions_max {
            return Err(Refusal::TooManyOfClient { max: config.connection_transactions_max });
        }
        Ok(())
    }

    /// Each watch may have a request that waits, and one that replaces or stops it.
    fn check_watch_quota(&self, connection: u64) -> Result<(), Refusal> {
        let max = self.shared.config.watches_max.saturating_mul(2);
        match self.usage.get(&connection) {
            Some(usage) if usage.watches >= max => Err(Refusal::TooManyWaiting { max }),
            _ => Ok(()),
        }
    }

    /// What earlier requests of the attempt hold against rivals. Only a request that can lose or seal needs to know of
    /// earlier losses.
    fn contest_of(&mut self, plan: &Plan) -> Contest {
        let Target::Running { attempt, .. } = &plan.target else { return Contest::default() };
        let Some(known) = self.attempts.get_mut(&attempt.stored) else { return Contest::default() };
        let ends = matches!(plan.end, End::Commit(_) | End::HandOn(Some(_)));
        let retry = known.contest.retry.take_if(|_| plan.confirms || ends);
        Contest { turn: None, retry, has_turn: known.contest.turn.is_some() }
    }

    fn new_task(&mut self, asked_at: Duration) -> Task {
        self.last_task += 1;
        let (id, shared) = (TaskId(self.last_task), self.shared.clone());
        Task { id, shared, caller: Caller::default(), branch: None, asked_at }
    }

    fn spawn(
        &mut self,
        id: TaskId,
        call: Option<Call>,
        future: impl Future<Output = Done> + Send + 'static,
    ) {
        self.tasks.insert(id, Running { future: Box::pin(future), call });
        self.shared.state.lock().ready.push_back(id);
    }

    /// Looks at an event on its way to the node. This is for all events, also those of the door.
    pub fn before(&mut self, node: &Node, event: &Event) {
        let state = || self.shared.state.lock();
        crate::locks::before(&self.shared, event);
        match event {
            Event::LogScanStarted => state().log_scan_started(node),
            Event::LogScanFinished => state().log_scan_finished(),
            Event::CommitsInLog(commits) if !commits.is_empty() => {
                let mut state = state();
                let now = state.now.elapsed;
                state.hints.note_foreign_commit(now);
            }
            Event::StoreFailedOver => {
                let mut state = state();
                let now = state.now.elapsed;
                state.chains.note_failover(now);
            }
            Event::Drain => {
                let mut state = state();
                state.is_draining = true;
                state.watches.wake_all();
                state.wake_consumers();
            }
            _ => {}
        }
    }

    /// Looks at an effect of the node, before the driver carries it out.
    pub fn after(&mut self, effect: &Effect) {
        let Effect::Ended { attempt, end } = effect else { return };
        let mut state = self.shared.state.lock();
        state.attempt_ended(attempt);
        state.additions.take(attempt);
        state.merges.take(attempt);
        state.chains.own_commits.note_end(end);
        state.note_end_for_locks(end);
        state.watches.tail.note_end(end);
        drop(state);
        self.forget(attempt);
    }

    /// Notes that a connection has closed. Its waiting consumers take no message, and leases that depend on it end.
    pub fn closed(&mut self, connection: u64) {
        self.shared.state.lock().connection_closed(connection);
    }

    /// The hints to which the driver should subscribe at this time, as [`Now::elapsed`].
    pub fn wanted_hints(&self, now: Duration) -> Option<Reach> {
        self.shared.state.lock().wanted_hints(now, &self.shared.node)
    }

    /// Notes that a subscription has begun, or with `None` that it has ended.
    pub fn hints_arrive(&mut self, reach: Option<Reach>) {
        self.shared.state.lock().hints_arrive(reach);
    }

    /// Wakes those whom a hint of the store concerns.
    pub fn hinted(&mut self, hint: &Hint) {
        self.shared.state.lock().hinted(hint);
    }

    /// Whether the reply to a request of the node belongs to the door. The driver keeps its own ids below 2^62.
    pub fn owns(request_id: RequestId) -> bool {
        request_id.0 & DOOR_BIT != 0
    }

    /// Takes the node's reply to an event of the door.
    pub fn answered(&mut self, request_id: RequestId, answer: ClientReply) {
        let (task, mut state) = (TaskId(request_id.0 & !DOOR_BIT), self.shared.state.lock());
        state.answers.insert(task, Ok(answer));
        state.ready.push_back(task.asker());
    }

    /// The next order to the driver, if there is one.
    pub fn next(&mut self, now: Now, node: &mut Node) -> Option<Output> {
        loop {
            if let Some((call, done)) = self.done.pop_front() {
                return Some(self.respond(now, node, call, done));
            }
            let mut state = self.shared.state.lock();
            state.now = now;
            state.update_watches(node);
            if let Some(question) = state.questions.pop_front() {
                drop(state);
                if let Some(output) = self.pose(now, node, question) {
                    return Some(output);
                }
            } else if let Some((task, consultation)) = state.consultations.pop_front() {
                state.ready.push_front(task);
                drop(state);
                consultation(now, node);
            } else if let Some(task) =
                state.ready.pop_front().or_else(|| state.timers.pop_due(now.elapsed))
            {
                drop(state);
                self.poll(task);
            } else if let Some(task) = state.watches.next_to_wake(now.elapsed) {
                state.ready.push_back(task);
            } else if state.watches.tail.take_need_of_task() {
                drop(state);
                let task = self.new_task(now.elapsed);
                self.spawn(task.id, None, async move {
                    watch::follow_tail(task).await;
                    Done::default()
                });
            } else {
                let job = state.queues.next_job()?;
                drop(state);
                let task = self.new_task(now.elapsed);
                self.spawn(task.id, None, async move {
                    queue::run(task, job).await;
                    Done::default()
                });
            }
        }
    }

    fn poll(&mut self, task: TaskId) {
        let Some(running) = self.tasks.get_mut(&task) else { return };
        let mut context = Context::from_waker(Waker::noop());
        if let Poll::Ready(done) = running.future.as_mut().poll(&mut context) {
            self.done.extend(running.call.map(|call| (call, done)));
            self.tasks.remove(&task);
        }
    }

    /// `None` if the question needs no event, because a limit refuses it.
    fn pose(&mut self, now: Now, node: &mut Node, question: Question) -> Option<Output> {
        let Question { task, asked_at, branch, mut event, has_new_id } = question;
        match &mut event {
            Event::Start { id: Some(id), .. } if has_new_id => node.hand_out(now, id.clone()),
            // The node would keep the writes that fit.
            Event::Put { txn, writes, .. } if txn.as_ref().is_none_or(|txn| node.runs(txn)) => {
                if let Err((key, why)) = node.has_room(txn.as_ref(), writes) {
                    let mut state = self.shared.state.lock();
                    state.answers.insert(task, Err(refused(&why).about(key.as_str())));
                    state.ready.push_back(task);
                    return None;
                }
                crate::sets::end_with_keys(now, node, txn.as_ref(), writes);
                content_types::end_with_values(now, node, txn.as_ref(), writes);
            }
            _ => {}
        }
        let call = self.tasks.get(&task).and_then(|running| running.call).map(|call| call.id);
        Some(Output::Event { call, asked_at, branch, event })
    }

    fn respond(&mut self, now: Now, node: &mut Node, call: Call, done: Done) -> Output {
        let Done { mut response, left, next_id } = done;
        self.change_usage(call.connection, |usage| *usage.requests_like(call) -= 1);
        self.waiting_bytes -= call.bytes;
        if let Some(left) = left {
            let known = self.attempts.entry(left.attempt.clone()).or_default();
            known.once = left.once.or(known.once.take());
            let demands = node.demand(&left.attempt, left.demands);
            response.set_isolation(level::in_reply(demands.isolation));
            known.turn = known.turn.take().or(left.turn);
            known.past.add(left.past);
            known.contest.retry = known.contest.retry.take().or(left.contest.retry);
            if let Some(turn) = left.contest.turn {
                let mut state = self.shared.state.lock();
                state.leave_to_client(&turn);
                known.contest.turn.replace(turn).into_iter().for_each(|other| state.leave(other));
            }
            if left.is_new && known.connection.replace(call.connection).is_none() {
                self.change_usage(call.connection, |usage| usage.transactions += 1);
            }
            if !node.runs(&left.attempt) {
                self.forget(&left.attempt);
            }
        }
        next_id.into_iter().for_each(|id: TransactionId| node.hand_out(now, id));
        if let Some(failure) = &mut response.error {
            call.tried.advise(failure, now.wall_ns ^ call.id.0);
        }
        if call.wants_limits {
            response.limits = Some(self.shared.config.limits(&self.shared.node));
        }
        Output::Response { call: call.id, response }
    }

    fn forget(&mut self, attempt: &AttemptId) {
        let Some(Remembered { connection, turn, contest, .. }) = self.attempts.remove(attempt)
        else {
            return;
        };
        turn.into_iter().chain(contest.turn).for_each(|turn| self.shared.state.lock().leave(turn));
        if let Some(connection) = connection {
            self.change_usage(connection, |usage| usage.transactions -= 1);
        }
    }

    fn change_usage(&mut self, connection: u64, change: impl FnOnce(&mut Usage)) {
        let usage = self.usage.entry(connection).or_default();
        change(usage);
        if *usage == Usage::default() {
            self.usage.remove(&connection);
        }
    }

    /// When the driver must call [`next`](Self::next) if nothing else happens, as [`Now::elapsed`].
    pub fn next_deadline(&self) -> Option<Duration> {
        let state = self.shared.state.lock();
        state.timers.next_at().into_iter().chain(state.watches.next_deadline()).min()
    }

    /// The number of watches, with and without a waiting request.
    pub fn watches(&self) -> usize {
        self.shared.state.lock().watches.len()
    }

    /// Whether a consumer waits, or the messages of a disconnected one are not released yet.
    pub fn serves_consumers(&self) -> bool {
        self.shared.state.lock().queues.is_served()
    }

    /// Whether a client has begun to wait for a log scan since the last call. The driver should start the next scan at once.
    pub fn take_urgent_log_scan(&mut self) -> bool {
        self.shared.state.lock().log_scans.take_urgent()
    }

    /// The number of requests that wait for their responses.
    pub fn waiting(&self) -> usize {
        self.usage.values().map(|usage| usage.requests + usage.watches).sum()
    }

    /// Whether the door holds nothing at all: no request, no background work, and no attempt.
    pub fn is_empty(&self) -> bool {
        let state = self.shared.state.lock();
        self.tasks.is_empty()
            && self.attempts.is_empty()
            && self.usage.is_empty()
            && self.single_steps.is_empty()
            && state.additions.is_empty()
            && state.merges.is_empty()
            && state.turns.is_empty()
            && state.lock_waiters.is_empty()
            && state.answers.is_empty()
            && state.queues.is_empty()
            && state.watches.is_empty()
            && state.log_scans.is_empty()
    }
}
