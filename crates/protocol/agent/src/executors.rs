//! The executors of this machine: their request `next`, and the functions that are due at each one.

use std::collections::VecDeque;
use std::time::Duration;

use aft_api::v1::Mark;
use aft_calls::done::Ending;
use aft_calls::executor_reply::Reply;
use aft_calls::{Hello, Next, PROTOCOL, Task};

use crate::agent::{Agent, OrderId};

/// An executor is busy once its function has run for this time. Waiting behind it would then cost more than a move.
const BUSY_AFTER: Duration = Duration::from_millis(100);
/// The function of an executor that has been paused for this time runs elsewhere.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Each scheduler sends an executor at most two runs.
const DUE_MAX: usize = 16;
const EXECUTORS_MAX: usize = 1_024;
const NAME_BYTES_MAX: usize = 256;

/// What the driver has found out about the process of an executor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// It runs, as far as the driver can see.
    Running,
    /// It is stopped or frozen.
    Paused,
    /// It has ended, or has closed its connection.
    Gone,
}

/// The task on which an executor has not reported. Its run may be over.
struct Current {
    /// Kept because the reply that has it may be lost.
    task: Task,
    order: OrderId,
    since: Duration,
}

pub(crate) struct Executor<R> {
    pub(crate) name: String,
    pub(crate) schedulers: Vec<u32>,
    /// As the schedulers have been told.
    pub(crate) is_busy: bool,
    /// The request `next`, while the executor is idle.
    waiting: Option<R>,
    current: Option<Current>,
    due: VecDeque<(OrderId, Task)>,
    paused_since: Option<Duration>,
}

impl<R> Executor<R> {
    pub(crate) fn serves(&self, scheduler: u32) -> bool {
        self.schedulers.contains(&scheduler)
    }

    pub(crate) fn has_task(&self) -> bool {
        self.current.is_some()
    }

    /// The run of a task, if that is the current one.
    pub(crate) fn order_of(&self, task: u64) -> Option<OrderId> {
        let current = self.current.as_ref().filter(|current| current.task.number == task);
        current.map(|current| current.order)
    }

    pub(crate) fn withdraw(&mut self, order: OrderId) {
        self.due.retain(|(due, _)| *due != order);
    }

    fn looks_busy(&self, now: Duration) -> bool {
        let is_slow = self.current.as_ref().is_some_and(|task| now >= task.since + BUSY_AFTER);
        is_slow || self.paused_since.is_some()
    }
}

impl<R> Agent<R> {
    /// Takes what the driver has found out about the process of an executor.
    pub fn executor_is(&mut self, now: Duration, id: u64, liveness: Liveness) {
        self.now = now;
        let Some(executor) = self.executors.get_mut(&id) else { return };
        match liveness {
            Liveness::Running => executor.paused_since = None,
            Liveness::Paused => _ = executor.paused_since.get_or_insert(now),
            Liveness::Gone => return self.remove_executor(id),
        }
        self.note_business(id);
    }

    pub(crate) fn take_next(&mut self, id: u64, route: R, next: Next) {
        if let Err(why) = self.admit(id, next.hello.unwrap_or_default()) {
            return self.reply(route, Reply::Refusal(why));
        }
        let Some(executor) = self.executors.get_mut(&id) else { return };
        executor.paused_since = None;
        // The executor has not got its task, or this is a repetition that has crossed it.
        if let Some(current) = &executor.current
            && current.task.number != next.last_task
        {
            let task = current.task.clone();
            return self.reply(route, Reply::Task(task));
        }
        executor.waiting = Some(route);
        let reported = executor.current.take();
        // The scheduler hears that the executor is free before it places the call's next function.
        self.note_business(id);
        // The executor gets its next task first, so that it works while the door seals.
        self.deliver(id);
        if let Some(reported) = reported {
            self.take_report(reported.order, next.report.unwrap_or_default());
        }
    }

    fn admit(&mut self, id: u64, hello: Hello) -> Result<(), String> {
        if self.executors.contains_key(&id) {
            return Ok(());
        }
        if hello.protocol != PROTOCOL {
            return Err(format!(
                "the executor speaks version {} of the protocol, and the sidecar {PROTOCOL}; install the same release of both",
                hello.protocol
            ));
        }
        if self.executors.len() >= EXECUTORS_MAX {
            return Err(format!("a sidecar serves at most {EXECUTORS_MAX} executors"));
        }
        if hello.name.len() > NAME_BYTES_MAX {
            return Err(format!("the name of an executor has at most {NAME_BYTES_MAX} bytes"));
        }
        let executor = Executor {
            schedulers: self.schedulers.add(self.now, &hello.schedulers)?,
            name: hello.name,
            is_busy: false,
            waiting: None,
            current: None,
            due: VecDeque::new(),
            paused_since: None,
        };
        self.executors.insert(id, executor);
        self.send_statuses();
        Ok(())
    }

    /// Lets a run wait for its executor, or declines it.
    pub(crate) fn enqueue(&mut self, id: u64, order: OrderId, task: Task) {
        let has_room = |executor: &&mut Executor<R>| {
            executor.serves(order.scheduler) && !executor.is_busy && executor.due.len() < DUE_MAX
        };
        match self.executors.get_mut(&id).filter(has_room) {
            Some(executor) => {
                executor.due.push_back((order, task));
                self.deliver(id);
            }
            None => self.decline(order),
        }
    }

    fn deliver(&mut self, id: u64) {
        let Some(executor) = self.executors.get_mut(&id) else { return };
        let Some(route) = executor.waiting.take_if(|_| !executor.due.is_empty()) else { return };
        let Some((order, mut task)) = executor.due.pop_front() else { return };
        self.last_task += 1;
        task.number = self.last_task;
        executor.current = Some(Current { task: task.clone(), order, since: self.now });
        self.reply(route, Reply::Task(task));
    }

    pub(crate) fn check_executors(&mut self) {
        let now = self.now;
        let changed = self.executors.iter().filter(|(_, executor)| {
            executor.looks_busy(now) != executor.is_busy || executor.paused_since.is_some()
        });
        for id in changed.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.note_business(id);
        }
    }

    /// Tells the schedulers if an executor has become busy or free, and gives back the runs that a busy one would delay.
    fn note_business(&mut self, id: u64) {
        let now = self.now;
        let Some(executor) = self.executors.get_mut(&id) else { return };
        let is_busy = executor.looks_busy(now);
        let has_changed = std::mem::replace(&mut executor.is_busy, is_busy) != is_busy;
        let mut delayed = Vec::new();
        if is_busy {
            delayed.extend(executor.due.drain(..).map(|(order, _)| order));
        }
        if executor.paused_since.is_some_and(|since| now >= since + PAUSE_MAX) {
            delayed.extend(executor.current.as_ref().map(|current| current.order));
        }
        if has_changed {
            self.send_statuses();
        }
        delayed.into_iter().for_each(|order| self.decline(order));
    }

    fn remove_executor(&mut self, id: u64) {
        let Some(executor) = self.executors.remove(&id) else { return };
        self.send_statuses();
        if let Some(current) = executor.current {
            self.end_run(current.order, Ending::Crashed(Mark {}));
        }
        executor.due.into_iter().for_each(|(order, _)| self.decline(order));
    }

    fn decline(&mut self, order: OrderId) {
        self.end_run(order, Ending::Declined(Mark {}));
    }
}
