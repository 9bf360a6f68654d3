//! A task is a request in progress, or background work. It waits for the node, for the clock and for other tasks.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};

use crate::additions::Additions;
use crate::dag::Chains;
use crate::failure::{mismatch, refused};
use crate::hints::Hints;
use crate::locks::Waiters;
use crate::log_scans::LogScans;
use crate::losses::Losses;
use crate::queue::Queues;
use crate::sets::Merges;
use crate::turns::Turns;
use crate::watch::Watches;
use crate::{Caller, Config};
use aft_api::v1::Failure;
use aft_core::timers::Timers;
use aft_core::{AttemptId, Key, Map};
use aft_node::{
    Branch, ClientReply, Errand, Event, NewValue, Node, NodeConfig, Now, ReadValue, Reported,
    RequestId, SessionToken,
};

/// The ids of the door's requests to the node have this bit. The lower bits are the number of the task. The node has
/// the highest bit for commits that other nodes forward.
pub(crate) const DOOR_BIT: u64 = 1 << 62;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct TaskId(pub(crate) u64);

impl TaskId {
    /// The answer to a task's second question has the number of the task, and this bit.
    const SECOND_BIT: u64 = 1 << 56;

    /// The task that waits for the answer with this number.
    pub(crate) fn asker(self) -> Self {
        Self(self.0 & !Self::SECOND_BIT)
    }
}

/// An event on its way to the node.
pub(crate) struct Question {
    pub(crate) task: TaskId,
    pub(crate) asked_at: Duration,
    pub(crate) branch: Option<Branch>,
    pub(crate) event: Event,
    /// The event is a start under an id that the door has just made.
    pub(crate) has_new_id: bool,
}

/// What the door and all its tasks share. Only the driver's thread takes the lock.
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) node: NodeConfig,
    pub(crate) state: Mutex<State>,
}

pub(crate) struct State {
    pub(crate) now: Now,
    pub(crate) random: Rng,
    pub(crate) is_draining: bool,
    /// The tasks to poll. A task that has no reason to go on only waits again.
    pub(crate) ready: VecDeque<TaskId>,
    pub(crate) timers: Timers<TaskId>,
    pub(crate) questions: VecDeque<Question>,
    pub(crate) consultations: VecDeque<(TaskId, Consultation)>,
    pub(crate) losses: Losses,
    pub(crate) lock_waiters: Waiters,
    pub(crate) answers: Map<TaskId, Answer>,
    pub(crate) turns: Turns,
    pub(crate) queues: Queues,
    pub(crate) watches: Watches,
    pub(crate) log_scans: LogScans,
    pub(crate) hints: Hints,
    pub(crate) chains: Chains,
    pub(crate) additions: Additions,
    pub(crate) merges: Merges,
}

/// A function that a task runs on the node between two events.
pub(crate) type Consultation = Box<dyn FnOnce(Now, &mut Node) + Send>;

/// The node's reply to a [`Question`], or the reason why the door has not asked.
pub(crate) type Answer = Result<ClientReply, Failure>;

impl State {
    pub(crate) fn new_id(&mut self) -> String {
        let mut random = [0; 10];
        self.random.fill(&mut random);
        aft_core::TransactionId::generate(self.now.wall_ns, random).to_string()
    }
}

/// What a task knows of itself.
pub(crate) struct Task {
    pub(crate) id: TaskId,
    pub(crate) shared: Arc<Shared>,
    pub(crate) caller: Caller,
    pub(crate) branch: Option<Branch>,
    /// The deadlines of the node count from this time: the arrival of the request, or the end of a wait that it asked for.
    pub(crate) asked_at: Duration,
}

impl Task {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock()
    }

    pub(crate) fn now(&self) -> Now {
        self.state().now
    }

    /// The time after which a request begins no further round, so that its reply comes in time.
    pub(crate) fn last_round_at(&self) -> Duration {
        self.asked_at + self.shared.node.request_timeout / 2
    }

    /// Whether the request may begin a further round.
    pub(crate) fn has_time(&self) -> bool {
        self.now().elapsed < self.last_round_at()
    }

    pub(crate) fn restart_deadline(&mut self) {
        self.asked_at = self.now().elapsed;
    }

    /// The same task for reads whose deadlines count from now. A commit has more time than one read.
    pub(crate) fn with_new_deadline(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            caller: self.caller.clone(),
            asked_at: self.now().elapsed,
            ..*self
        }
    }

    /// The id of the events that this task [asks](Self::ask) for.
    pub(crate) fn request_id(&self) -> RequestId {
        RequestId(DOOR_BIT | self.id.0)
    }

    /// Waits until a condition holds, at most until `deadline`. Returns whether it holds. The code that changes the
    /// condition must make this task ready.
    pub(crate) async fn wait(&self, deadline: Duration, holds: impl Fn(&State) -> bool) -> bool {
        let mut timer = None;
        poll_fn(|_| {
            let mut state = self.state();
            let is_done = holds(&state);
            if is_done || state.now.elapsed >= deadline {
                timer.take().into_iter().for_each(|timer| state.timers.cancel(timer));
                return Poll::Ready(is_done);
            }
            timer.get_or_insert_with(|| state.timers.set(deadline, self.id));
            Poll::Pending
        })
        .await
    }

    /// Hands an event to the node, and waits for the answer. The node answers each request by its deadline.
    pub(crate) fn ask(
        &self,
        event: impl FnOnce(RequestId) -> Event,
    ) -> impl Future<Output = Answer> {
        self.ask_about(false, event)
    }

    pub(crate) fn ask_about(
        &self,
        has_new_id: bool,
        event: impl FnOnce(RequestId) -> Event,
    ) -> impl Future<Output = Answer> {
        self.ask_under(self.id, has_new_id, event)
    }

    /// Like [`ask`](Self::ask), beside another question. The task must wait for both answers.
    pub(crate) fn ask_beside(
        &self,
        event: impl FnOnce(RequestId) -> Event,
    ) -> impl Future<Output = Answer> {
        self.ask_under(TaskId(self.id.0 | TaskId::SECOND_BIT), false, event)
    }

    fn ask_under(
        &self,
        number: TaskId,
        has_new_id: bool,
        event: impl FnOnce(RequestId) -> Event,
    ) -> impl Future<Output = Answer> {
        let (task, asked_at, branch) = (self.id, self.asked_at, self.branch);
        let event = event(RequestId(DOOR_BIT | number.0));
        self.state().questions.push_back(Question { task, asked_at, branch, event, has_new_id });
        poll_fn(move |_| self.state().answers.remove(&number).map_or(Poll::Pending, Poll::Ready))
    }

    /// Runs a function on the node, after the events that the door has asked for so far.
    pub(crate) async fn consult<T: Send + 'static>(
        &self,
        question: impl FnOnce(Now, &mut Node) -> T + Send + 'static,
    ) -> T {
        let answer = Arc::new(Mutex::new(None));
        let slot = answer.clone();
        let consultation = move |now, node: &mut Node| *slot.lock() = Some(question(now, node));
        self.state().consultations.push_back((self.id, Box::new(consultation)));
        poll_fn(|_| answer.lock().take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// The time by which leases, pauses and delays end, in nanoseconds since the Unix epoch.
    pub(crate) async fn time(&self) -> Result<u64, Failure> {
        self.consult(|now, node| node.agreed_time(now)).await.map_err(|why| refused(&why))
    }

    /// Asks the store something that needs no transaction. `is_idle`: the task only polls.
    pub(crate) async fn errand(&self, errand: Errand, is_idle: bool) -> Result<Reported, Failure> {
        match self.ask(|request_id| Event::Errand { request_id, errand, is_idle }).await? {
            ClientReply::Report(report) => Ok(*report),
            other => Err(failure_in(other)),
        }
    }

    /// Reads keys, in an attempt or as a transaction of their own. There is one value for each key.
    pub(crate) async fn get(
        &self,
        txn: Option<&AttemptId>,
        keys: Vec<Key>,
    ) -> Result<Vec<ReadValue>, Failure> {
        let (txn, wanted) = (txn.cloned(), keys.len());
        if wanted == 0 && txn.is_none() {
            return Ok(Vec::new());
        }
        match self.ask(|request_id| Event::Get { request_id, txn, keys }).await? {
            ClientReply::Values(values) if values.len() == wanted => Ok(values),
            other => Err(failure_in(other)),
        }
    }

    pub(crate) async fn get_one(
        &self,
        txn: Option<&AttemptId>,
        key: Key,
    ) -> Result<ReadValue, Failure> {
        self.get(txn, vec![key]).await?.pop().ok_or_else(mismatch)
    }

    /// Lists one page: the keys that have a value, and the key after which the next page begins.
    pub(crate) async fn scan(
        &self,
        txn: Option<&AttemptId>,
        range: impl Into<aft_node::ScanRange>,
        keys_max: usize,
        with_values: bool,
    ) -> Result<(Vec<(Key, ReadValue)>, Option<Key>), Failure> {
        let txn = txn.cloned();
        let range = range.into();
        let scan = |request_id| Event::Scan { request_id, txn, range, keys_max, with_values };
        match self.ask(scan).await? {
            ClientReply::Listed { mut keys, next } => {
                keys.retain(|(_, read)| read.value.is_some());
                Ok((keys, next))
            }
            other => Err(failure_in(other)),
        }
    }

    /// Writes all keys or none. Without an attempt, the result is the session token of the commit.
    pub(crate) async fn put(
        &self,
        txn: Option<&AttemptId>,
        writes: Vec<(Key, NewValue)>,
    ) -> Result<Option<SessionToken>, Failure> {
        let txn = txn.cloned();
        if writes.is_empty() && txn.is_none() {
            return Ok(None);
        }
        match self.ask(|request_id| Event::Put { request_id, txn, writes }).await? {
            ClientReply::Autocommitted { token, .. } => Ok(token),
            ClientReply::Written(results) => match results.into_iter().find_map(Result::err) {
                Some(why) => Err(refused(&why)),
                None => Ok(None),
            },
            other => Err(failure_in(other)),
        }
    }
}

/// The failure in an answer that is no success.
pub(crate) fn failure_in(answer: ClientReply) -> Failure {
    match answer {
        ClientReply::Refused(why) | ClientReply::Undecided { why, .. } => refused(&why),
        _ => mismatch(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Door;

    #[test]
    fn the_door_shares_no_request_id_with_forwarded_commits() {
        let forwarded = RequestId(1 << 63 | 7);
        assert!(Door::owns(RequestId(DOOR_BIT | 7)));
        assert!(!Door::owns(forwarded));
    }
}
