//! Takes the accesses of all senders, and gives a repeated access the reply of its first copy.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_calls::Access;
use aft_calls::executor_reply::Reply;

use crate::agent::Agent;
use crate::runs::RUN_IS_OVER;
use crate::transaction::{Reads, Writes};

/// At this limit, the sender with the oldest reply is forgotten.
const SENDERS_MAX: usize = 4_096;
/// A sender repeats an access within seconds, so one that has been silent for this time has its reply.
const REPLY_KEPT_FOR: Duration = Duration::from_secs(60);

/// Identifies an access and its repetitions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct AccessId {
    pub(crate) executor: u64,
    sender: u64,
    task: u64,
    number: u64,
}

// Each value becomes the large variant, so a box would only add an allocation.
#[allow(clippy::large_enum_variant)]
enum Progress<R> {
    /// Has the route of the latest copy, because the connection of an earlier one may have closed.
    Waiting(R),
    Answered(Reply),
}

struct LatestAccess<R> {
    id: AccessId,
    asked_at: Duration,
    progress: Progress<R>,
}

/// The latest access of each sender, by the numbers of its executor and of the sender.
pub(crate) struct Senders<R>(BTreeMap<(u64, u64), LatestAccess<R>>);

impl<R> Senders<R> {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Forgets the replies within an executor's tasks, when none is running. A repetition then learns that its task is over.
    pub(crate) fn forget_tasks_of(&mut self, executor: u64) {
        let of_executor = (executor, 0)..=(executor, u64::MAX);
        let is_over = |_: &(u64, u64), latest: &mut LatestAccess<R>| {
            latest.id.task != 0 && latest.is_answered()
        };
        self.0.extract_if(of_executor, is_over).for_each(drop);
    }

    pub(crate) fn forget_old_replies(&mut self, now: Duration) {
        self.0.retain(|_, latest| !latest.is_answered() || now < latest.asked_at + REPLY_KEPT_FOR);
    }

    fn find(&mut self, id: AccessId) -> Option<&mut LatestAccess<R>> {
        self.0.get_mut(&(id.executor, id.sender)).filter(|latest| latest.id == id)
    }

    /// Returns `false` if the limit is reached, and all other senders wait.
    fn make_room_for(&mut self, id: AccessId) -> bool {
        if self.0.len() < SENDERS_MAX || self.0.contains_key(&(id.executor, id.sender)) {
            return true;
        }
        let answered = self.0.iter().filter(|(_, latest)| latest.is_answered());
        let oldest = answered.min_by_key(|(_, latest)| latest.asked_at).map(|(key, _)| *key);
        oldest.and_then(|key| self.0.remove(&key)).is_some()
    }
}

impl<R> LatestAccess<R> {
    fn is_answered(&self) -> bool {
        matches!(self.progress, Progress::Answered(_))
    }
}

impl<R> Agent<R> {
    pub(crate) fn take_access(&mut self, executor: u64, sender: u64, route: R, access: Access) {
        let id = AccessId { executor, sender, task: access.task, number: access.number };
        let order = self.executors.get(&executor).and_then(|known| known.order_of(access.task));
        let run = order.filter(|order| self.runs.contains_key(order));
        let needs_no_transaction = access.is_outside || access.receives || access.send.is_some();
        let is_between_tasks = access.task == 0 && needs_no_transaction;
        if run.is_none() && !is_between_tasks {
            return self.reply(route, Reply::Ended(RUN_IS_OVER.into()));
        }
        if !self.begin_access(id, route) {
            return;
        }
        if let Some(mail) = access.send {
            let reply = self.send_mail(executor, run, mail);
            return self.answer(id, reply);
        }
        if access.receives {
            let reply = self.receive_mail(executor);
            return self.answer(id, reply);
        }
        let writes = Writes { changes: access.changes, merges: access.merges };
        let reads = Reads { keys: access.keys, known_versions: access.known_versions };
        match run {
            Some(order) if !access.is_outside => self.access_in_run(order, id, writes, reads),
            _ => self.access_outside(run, id, writes, reads),
        }
    }

    /// Returns `false` if nothing is left to do for this request.
    fn begin_access(&mut self, id: AccessId, route: R) -> bool {
        // A second read of a missing key may find a value, and the transaction would then rest on what the function has not
        // seen. So a repetition gets the reply of the first copy.
        let repeated = self.senders.find(id).filter(|_| id.number != 0);
        if let Some(latest) = repeated {
            latest.asked_at = self.now;
            match &mut latest.progress {
                Progress::Waiting(earlier) => *earlier = route,
                Progress::Answered(reply) => {
                    let reply = reply.clone();
                    self.reply(route, reply);
                }
            }
            return false;
        }
        if !self.senders.make_room_for(id) {
            let why = format!("at most {SENDERS_MAX} threads and processes can wait for a sidecar");
            self.reply(route, Reply::Refusal(why));
            return false;
        }
        let latest = LatestAccess { id, asked_at: self.now, progress: Progress::Waiting(route) };
        self.senders.0.insert((id.executor, id.sender), latest);
        true
    }

    /// Replies to an access, unless its sender has stopped waiting for it.
    pub(crate) fn answer(&mut self, id: AccessId, reply: Reply) {
        let Some(latest) = self.senders.find(id).filter(|latest| !latest.is_answered()) else {
            return;
        };
        let earlier = std::mem::replace(&mut latest.progress, Progress::Answered(reply.clone()));
        if let Progress::Waiting(route) = earlier {
            self.reply(route, reply);
        }
    }
}
