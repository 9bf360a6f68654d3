//! Hands the tasks of each executor to its processes, one at a time, in replies to their request `next`.

use std::time::Duration;

use aft_api::v1::Mark;
use aft_calls::done::Ending;
use aft_calls::executor_reply::Reply;
use aft_calls::{ExecutorState, Inquiry, Next, Task};

use crate::agent::{Agent, OrderId};
use crate::executor::{Current, Executor};

/// The function of a process that has been paused for this time runs elsewhere.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The order to start a worker is repeated after this time, because it may be lost, or the worker may die as it starts.
const START_EACH: Duration = Duration::from_secs(1);
/// A run counts as crashed if no process has asked for its task within this time.
const START_MAX: Duration = Duration::from_secs(30);
/// Each scheduler sends an executor at most two runs.
const DUE_MAX: usize = 16;

impl<R> Agent<R> {
    pub(crate) fn take_next(&mut self, id: u64, sender: u64, route: R, next: Next) {
        if !self.has_process(id, sender) {
            match self.admit(id, sender, next.hello.unwrap_or_default()) {
                Ok(true) => {}
                Ok(false) => return self.reply(route, Reply::Exit(Mark {})),
                Err(why) => return self.reply(route, Reply::Refusal(why)),
            }
        }
        let Some(executor) = self.executors.get_mut(&id) else { return };
        let Some(process) = executor.processes.get_mut(&sender) else { return };
        process.paused_since = None;
        // The process has not got its task, or this is a repetition that has crossed it.
        if let Some(current) = &executor.current
            && current.holder == Some(sender)
            && current.task.number != next.last_task
        {
            let task = current.task.clone();
            return self.reply(route, Reply::Task(task));
        }
        process.waiting = Some(route);
        let reported = executor.end_task_of(sender, self.now);
        // This comes before the next task, since a process under load would otherwise never forget code.
        if let Some((route, keep)) = executor.keep_for(sender) {
            self.reply(route, keep);
        }
        let ended = reported.and_then(|Current { order, since, .. }| {
            self.senders.forget_tasks_of(id);
            let took = self.now.saturating_sub(since);
            Some((order, self.pass_on(order, next.report.unwrap_or_default(), took)?, took))
        });
        // The scheduler hears that the executor is free before it places the call's next function.
        self.note_business(id);
        // The executor gets its next task first, so that it works while the door seals.
        self.deliver(id);
        if let Some((order, report, took)) = ended {
            self.take_report(order, report, took);
        }
    }

    pub(crate) fn take_inquiry(&mut self, id: u64, route: R, inquiry: Inquiry) {
        let Some(executor) = self.executors.get_mut(&id) else {
            return self.reply(route, Reply::State(ExecutorState::default()));
        };
        let worked = executor.time_at_work(self.now);
        let state = ExecutorState {
            is_ready: self.schedulers.heard(&executor.schedulers, self.now).next().is_some(),
            is_idle: !executor.has_task(),
            busy_ms: u64::try_from(worked.as_millis()).unwrap_or(u64::MAX),
        };
        if inquiry.departs && !executor.departs {
            executor.departs = true;
            self.send_statuses();
        }
        self.reply(route, Reply::State(state));
    }

    /// Lets a run wait for its executor, or declines it.
    pub(crate) fn enqueue(&mut self, id: u64, order: OrderId, task: Task) {
        let has_room = |executor: &&mut Executor<R>| {
            let is_available = !executor.is_busy && !executor.departs;
            is_available && executor.serves(order.scheduler) && executor.due.len() < DUE_MAX
        };
        match self.executors.get_mut(&id).filter(has_room) {
            Some(executor) => {
                executor.due.push_back((order, task));
                self.deliver(id);
            }
            None => self.decline(order),
        }
    }

    /// Lets the next task of a run pass those that are due. The executor has just ended the one before.
    pub(crate) fn begin_task(&mut self, id: u64, order: OrderId, task: Task) {
        if let Some(executor) = self.executors.get_mut(&id) {
            executor.current = Some(Current::new(order, task, self.now));
            self.deliver(id);
        }
    }

    /// Gives the task whose turn it is to its process, or has that process started.
    pub(crate) fn deliver(&mut self, id: u64) {
        let now = self.now;
        let Some(executor) = self.executors.get_mut(&id) else { return };
        // A task that waits for its worker is current, too. So it stays when the start makes the executor busy, instead of
        // moving on to start a worker elsewhere, and so on for ever.
        if executor.current.is_none()
            && let Some((order, task)) = executor.due.pop_front()
        {
            executor.current = Some(Current::new(order, task, now));
        }
        let Some(current) = executor.current.as_ref().filter(|current| current.holder.is_none())
        else {
            return;
        };
        match executor.process_for(&current.task.source_id) {
            Some(sender) => self.hand_over(id, sender),
            None => self.start_worker(id),
        }
    }

    fn hand_over(&mut self, id: u64, sender: u64) {
        let Some(executor) = self.executors.get_mut(&id) else { return };
        let Some(current) = &mut executor.current else { return };
        let process = executor.processes.get_mut(&sender);
        let Some(route) = process.and_then(|process| process.waiting.take()) else { return };
        self.last_task += 1;
        current.task.number = self.last_task;
        current.holder = Some(sender);
        current.since = self.now;
        let task = current.task.clone();
        self.reply(route, Reply::Task(task));
    }

    fn start_worker(&mut self, id: u64) {
        let now = self.now;
        let Some(executor) = self.executors.get_mut(&id) else { return };
        let Some(current) = executor.current.as_mut().filter(|current| now >= current.start_at)
        else {
            return;
        };
        let main = executor.processes.get_mut(&id);
        let Some(route) = main.and_then(|main| main.waiting.take()) else { return };
        current.start_at = now + START_EACH;
        let source_id = current.task.source_id.clone();
        self.reply(route, Reply::StartWorker(source_id));
    }

    pub(crate) fn check_executors(&mut self) {
        let now = self.now;
        let active = self
            .executors
            .values()
            .filter(|executor| executor.has_task() || executor.looks_busy(now) != executor.is_busy);
        for id in active.map(|executor| executor.id).collect::<Vec<_>>() {
            self.give_up_start(id);
            self.note_business(id);
            self.deliver(id);
        }
    }

    /// Ends a run whose worker hangs or keeps dying before it asks for a task.
    fn give_up_start(&mut self, id: u64) {
        let current = self.executors.get(&id).and_then(|executor| executor.current.as_ref());
        if let Some(current) = current
            && current.holder.is_none()
            && self.now >= current.since + START_MAX
        {
            self.end_run(current.order, Ending::Crashed(Mark {}));
        }
    }

    /// Tells the schedulers if an executor has become busy or free, and gives back the runs that a busy one would delay.
    pub(crate) fn note_business(&mut self, id: u64) {
        let now = self.now;
        let Some(executor) = self.executors.get_mut(&id) else { return };
        let is_busy = executor.looks_busy(now);
        let has_changed = std::mem::replace(&mut executor.is_busy, is_busy) != is_busy;
        let mut delayed = Vec::new();
        if is_busy {
            delayed.extend(executor.due.drain(..).map(|(order, _)| order));
        }
        // A task without a holder depends on the main process, which starts the workers.
        if let Some(current) = &executor.current
            && let Some(process) = executor.processes.get(&current.holder.unwrap_or(id))
            && process.paused_since.is_some_and(|since| now >= since + PAUSE_MAX)
        {
            delayed.push(current.order);
        }
        if has_changed {
            self.send_statuses();
        }
        delayed.into_iter().for_each(|order| self.decline(order));
    }

    pub(crate) fn decline(&mut self, order: OrderId) {
        self.end_run(order, Ending::Declined(Mark {}));
    }
}
