//! Runs the door's clients, which are `async` functions, on the virtual clock. A client waits only for its [`Line`].

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use aft_api::v1::{State, TransactRequest, TransactResponse};
use fastrand::Rng;

use super::queue::sql::SqlEnd;
use super::record::{Exchange, Record, Reply};

type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Names one wait of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(pub(super) u64);

/// What a client waits for.
pub(super) struct Wait {
    pub(super) ticket: Ticket,
    /// The client goes on after this time, if no reply has come.
    pub(super) patience: Duration,
    /// `None` for a pause.
    pub(super) request: Option<Request>,
}

/// What a client sends.
pub(super) enum Request {
    /// To the node at this site.
    ToNode(usize, Box<TransactRequest>),
    ToDatabase(SqlEnd),
    /// To a scheduler: the request with this number in the record of calls.
    Recorded(usize),
}

struct Shared {
    now: Duration,
    rng: Rng,
    /// The nodes that clients use.
    sites: Vec<usize>,
    record: Record,
    tickets: u64,
    waits: Vec<Wait>,
    spawned: Vec<Task>,
    /// The end of the wait of the client that runs next: its reply, if one has come.
    ended: Option<Option<TransactResponse>>,
}

/// All that a client can reach: the nodes, the time, dice, and the record for the judge.
#[derive(Clone)]
pub(super) struct Line(Rc<RefCell<Shared>>);

impl Line {
    pub(super) fn now(&self) -> Duration {
        self.0.borrow().now
    }

    pub(super) fn rng(&self) -> RefMut<'_, Rng> {
        RefMut::map(self.0.borrow_mut(), |shared| &mut shared.rng)
    }

    /// Whether something happens that has this chance, in percent.
    pub(super) fn chance(&self, percent: u32) -> bool {
        self.rng().u32(..100) < percent
    }

    pub(super) fn any_site(&self) -> usize {
        let Shared { rng, sites, .. } = &mut *self.0.borrow_mut();
        rng.choice(sites.iter().copied()).unwrap_or_default()
    }

    pub(super) fn here_or_elsewhere(&self, here: usize) -> usize {
        if self.chance(50) { here } else { self.any_site() }
    }

    pub(super) fn record<T>(&self, change: impl FnOnce(&mut Record) -> T) -> T {
        change(&mut self.0.borrow_mut().record)
    }

    /// Starts another client.
    pub(super) fn spawn(&self, client: impl Future<Output = ()> + 'static) {
        self.0.borrow_mut().spawned.push(Box::pin(client));
    }

    pub(super) async fn pause(&self, milliseconds: Range<u64>) {
        let time = Duration::from_millis(self.rng().u64(milliseconds));
        self.wait(time, None).await;
    }

    /// Sends a request. Some clients give up so soon that their next request meets this one.
    pub(super) async fn ask(&self, site: usize, request: TransactRequest) -> Exchange {
        let microseconds = if self.chance(6) { 100..20_000 } else { 1_500_000..5_000_000 };
        let patience = Duration::from_micros(self.rng().u64(microseconds));
        self.ask_within(patience, site, request).await
    }

    pub(super) async fn ask_within(
        &self,
        patience: Duration,
        site: usize,
        request: TransactRequest,
    ) -> Exchange {
        let sent = self.now();
        let response =
            self.wait(patience, Some(Request::ToNode(site, Box::new(request.clone())))).await;
        let reply = response.map(|response| Reply { at: self.now(), response });
        Exchange { site, sent, request, reply }
    }

    /// Ends a transaction of SQL. Returns whether the database has confirmed a commit.
    pub(super) async fn end_sql(&self, end: SqlEnd) -> bool {
        let response = self.wait(Duration::from_secs(1), Some(Request::ToDatabase(end))).await;
        response.is_some_and(|response| response.state() == State::Committed)
    }

    /// Sends a request from the record of calls, which also gets the reply.
    pub(super) async fn ask_scheduler(&self, patience: Duration, request: usize) {
        self.wait(patience, Some(Request::Recorded(request))).await;
    }

    async fn wait(&self, patience: Duration, request: Option<Request>) -> Option<TransactResponse> {
        {
            let shared = &mut *self.0.borrow_mut();
            shared.tickets += 1;
            shared.waits.push(Wait { ticket: Ticket(shared.tickets), patience, request });
        }
        poll_fn(|_| self.0.borrow_mut().ended.take().map_or(Poll::Pending, Poll::Ready)).await
    }
}

/// The clients of a run, each under the ticket that it waits for.
pub(super) struct Callers {
    line: Line,
    waiting: BTreeMap<Ticket, Task>,
}

impl Callers {
    pub(super) fn new(rng: Rng, sites: Vec<usize>) -> Self {
        let shared = Shared {
            now: Duration::ZERO,
            rng,
            sites,
            record: Record::default(),
            tickets: 0,
            waits: Vec::new(),
            spawned: Vec::new(),
            ended: None,
        };
        Self { line: Line(Rc::new(RefCell::new(shared))), waiting: BTreeMap::new() }
    }

    pub(super) fn line(&self) -> Line {
        self.line.clone()
    }

    pub(super) fn are_done(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Ends a wait, unless it has ended before. Returns the new waits.
    pub(super) fn wake(
        &mut self,
        now: Duration,
        ticket: Ticket,
        response: Option<TransactResponse>,
    ) -> Vec<Wait> {
        if let Some(task) = self.waiting.remove(&ticket) {
            self.line.0.borrow_mut().ended = Some(response);
            self.run(now, task);
        }
        self.start(now)
    }

    /// Runs the new clients until they wait. Returns the new waits.
    pub(super) fn start(&mut self, now: Duration) -> Vec<Wait> {
        loop {
            let Some(task) = self.line.0.borrow_mut().spawned.pop() else { break };
            self.run(now, task);
        }
        std::mem::take(&mut self.line.0.borrow_mut().waits)
    }

    fn run(&mut self, now: Duration, mut task: Task) {
        self.line.0.borrow_mut().now = now;
        if task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            self.waiting.insert(Ticket(self.line.0.borrow().tickets), task);
        }
    }
}
