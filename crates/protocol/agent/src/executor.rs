//! What the agent knows of one executor: its processes, and the tasks that it has or that are due.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use aft_calls::{Hello, Task};
use bytes::Bytes;

use crate::agent::OrderId;
use crate::mail::Inbox;
use crate::needs::NeededCode;

/// An executor is busy once its task has taken this time. Waiting behind it would then cost more than a move.
const BUSY_AFTER: Duration = Duration::from_millis(100);

/// The main process of an executor, or one of its workers.
pub(crate) struct Process<R> {
    /// Empty in the main process.
    pub(crate) source_id: Bytes,
    /// The request `next`, while the process is idle.
    pub(crate) waiting: Option<R>,
    pub(crate) paused_since: Option<Duration>,
    /// When the process appeared, or ended its last task.
    pub(crate) used_at: Duration,
    /// The needed code has shrunk since the process last got `keep`.
    pub(crate) has_stale_code: bool,
}

impl<R> Process<R> {
    pub(crate) fn new(source_id: Bytes, now: Duration) -> Self {
        Self { source_id, waiting: None, paused_since: None, used_at: now, has_stale_code: false }
    }

    pub(crate) fn is_worker(&self) -> bool {
        !self.source_id.is_empty()
    }
}

/// The task whose turn has come, and on which the executor has not reported. Its run may be over.
pub(crate) struct Current {
    /// Kept because the reply that has it may be lost.
    pub(crate) task: Task,
    pub(crate) order: OrderId,
    /// The process that has got the task. `None` while the task waits for one, as during the start of a worker.
    pub(crate) holder: Option<u64>,
    /// When the holder got the task, or without one, when its turn came.
    pub(crate) since: Duration,
    /// When the main process may next be told to start the task's worker.
    pub(crate) start_at: Duration,
}

impl Current {
    pub(crate) fn new(order: OrderId, task: Task, now: Duration) -> Self {
        Self { task, order, holder: None, since: now, start_at: now }
    }
}

pub(crate) struct Executor<R> {
    /// The number of the main process.
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) schedulers: Vec<u32>,
    pub(crate) has_gpu: bool,
    pub(crate) departs: bool,
    /// As the schedulers have been told.
    pub(crate) is_busy: bool,
    /// By their numbers as senders. At most one for each source.
    pub(crate) processes: BTreeMap<u64, Process<R>>,
    pub(crate) current: Option<Current>,
    pub(crate) due: VecDeque<(OrderId, Task)>,
    pub(crate) inbox: Inbox,
    /// `None` while the schedulers have not said what they need.
    pub(crate) needed: Option<NeededCode>,
    /// The time of all tasks that have ended.
    worked: Duration,
}

impl<R> Executor<R> {
    pub(crate) fn new(id: u64, hello: &Hello, schedulers: Vec<u32>) -> Self {
        Self {
            id,
            name: hello.name.clone(),
            schedulers,
            has_gpu: hello.has_gpu,
            departs: false,
            is_busy: false,
            processes: BTreeMap::new(),
            current: None,
            due: VecDeque::new(),
            inbox: Inbox::default(),
            needed: None,
            worked: Duration::ZERO,
        }
    }

    pub(crate) fn serves(&self, scheduler: u32) -> bool {
        self.schedulers.contains(&scheduler)
    }

    pub(crate) fn has_task(&self) -> bool {
        self.current.is_some() || !self.due.is_empty()
    }

    /// Whether a task of this source is running or due.
    pub(crate) fn has_task_of(&self, source_id: &Bytes) -> bool {
        let current = self.current.iter().map(|current| &current.task);
        let mut tasks = current.chain(self.due.iter().map(|(_, task)| task));
        tasks.any(|task| task.source_id == source_id)
    }

    /// The current task, if a process has got it.
    pub(crate) fn running(&self) -> Option<&Current> {
        self.current.as_ref().filter(|current| current.holder.is_some())
    }

    /// The run of a task, if that is the running one.
    pub(crate) fn order_of(&self, task: u64) -> Option<OrderId> {
        self.running().filter(|current| current.task.number == task).map(|current| current.order)
    }

    /// The process that runs the tasks of a source.
    pub(crate) fn process_for(&self, source_id: &Bytes) -> Option<u64> {
        let found = self.processes.iter().find(|(_, process)| process.source_id == source_id);
        found.map(|(sender, _)| *sender)
    }

    /// Forgets the task of a run, unless a process has it.
    pub(crate) fn withdraw(&mut self, order: OrderId) {
        self.due.retain(|(due, _)| *due != order);
        self.current.take_if(|current| current.order == order && current.holder.is_none());
    }

    /// Ends the task that this process has, if it has one.
    pub(crate) fn end_task_of(&mut self, sender: u64, now: Duration) -> Option<Current> {
        let ended = self.current.take_if(|current| current.holder == Some(sender))?;
        self.worked += now.saturating_sub(ended.since);
        if let Some(process) = self.processes.get_mut(&sender) {
            process.used_at = now;
        }
        // A prologue is no function, and must not take the messages of the function behind it.
        if !ended.task.function.is_empty() {
            self.inbox = Inbox::default();
        }
        Some(ended)
    }

    /// For how long the executor has had tasks.
    pub(crate) fn time_at_work(&self, now: Duration) -> Duration {
        let running = self.running().map(|current| now.saturating_sub(current.since));
        self.worked + running.unwrap_or_default()
    }

    pub(crate) fn has_main_process(&self) -> bool {
        self.processes.contains_key(&self.id)
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.processes.values().any(|process| process.paused_since.is_some())
    }

    pub(crate) fn looks_busy(&self, now: Duration) -> bool {
        let is_slow = self.current.as_ref().is_some_and(|task| now >= task.since + BUSY_AFTER);
        // A main process that has not asked yet may still be in a function that an earlier sidecar has given it.
        is_slow || self.is_paused() || !self.has_main_process()
    }
}
