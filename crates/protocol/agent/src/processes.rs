//! The coming and going of executors, and of their workers.

use std::time::Duration;

use aft_api::v1::Mark;
use aft_calls::executor_reply::Reply;
use aft_calls::{Hello, PROTOCOL};

use crate::agent::Agent;
use crate::executor::{Executor, Process};

const EXECUTORS_MAX: usize = 1_024;
/// For each executor. A further worker displaces the least recently used one.
pub(crate) const WORKERS_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 256;
/// The agent remembers this many processes that have ended or were told to.
const ENDED_MAX: usize = 1_024;

/// What the driver has found out about a process of an executor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// It runs, as far as the driver can see.
    Running,
    /// It is stopped or frozen.
    Paused,
    /// It has ended, or has closed its connection.
    Gone,
}

impl<R> Agent<R> {
    /// Takes what the driver has found out about the main process or the worker that has this number as a sender.
    pub fn executor_is(&mut self, now: Duration, sender: u64, liveness: Liveness) {
        self.now = now;
        let Some(id) = self.executor_of(sender) else { return };
        let executor = self.executors.get_mut(&id);
        let Some(process) = executor.and_then(|executor| executor.processes.get_mut(&sender))
        else {
            return;
        };
        match liveness {
            Liveness::Running => process.paused_since = None,
            Liveness::Paused => _ = process.paused_since.get_or_insert(now),
            Liveness::Gone if sender == id => return self.remove_executor(id),
            Liveness::Gone => self.lose_worker(id, sender),
        }
        self.note_business(id);
        self.deliver(id);
    }

    /// Whether the agent has accepted this sender as the main process or a worker of an executor, and has not heard of its end.
    pub fn has_process(&self, executor: u64, sender: u64) -> bool {
        self.executors.get(&executor).is_some_and(|known| known.processes.contains_key(&sender))
    }

    fn executor_of(&self, sender: u64) -> Option<u64> {
        if self.executors.contains_key(&sender) {
            return Some(sender);
        }
        let mut executors = self.executors.values();
        executors.find(|known| known.processes.contains_key(&sender)).map(|known| known.id)
    }

    /// Accepts a new process, and its executor if that is new, too. Returns `false` for a worker that must exit. The error
    /// is for the process.
    pub(crate) fn admit(&mut self, id: u64, sender: u64, hello: Hello) -> Result<bool, String> {
        check_hello(&hello, sender == id)?;
        if sender == id {
            // The executor had only lost its connection.
            self.ended.retain(|ended| *ended != id);
        } else if self.ended.contains(&id) || self.ended.contains(&sender) {
            return Ok(false);
        }
        let is_new = !self.executors.contains_key(&id);
        if is_new {
            self.add_executor(id, &hello)?;
        }
        if let Some(displaced) =
            self.executors.get(&id).and_then(|known| known.displaced_by(&hello))
        {
            self.dismiss_worker(id, displaced);
        }
        let Some(executor) = self.executors.get_mut(&id) else { return Ok(false) };
        executor.processes.insert(sender, Process::new(hello.source_id, self.now));
        if is_new {
            executor.is_busy = executor.looks_busy(self.now);
            self.send_statuses();
        }
        Ok(true)
    }

    fn add_executor(&mut self, id: u64, hello: &Hello) -> Result<(), String> {
        if self.executors.len() >= EXECUTORS_MAX {
            return Err(format!("a sidecar serves at most {EXECUTORS_MAX} executors"));
        }
        let schedulers = self.schedulers.add(self.now, &hello.schedulers)?;
        self.executors.insert(id, Executor::new(id, hello, schedulers));
        Ok(())
    }

    /// Tells a worker to exit: now if it waits, and otherwise when it next asks.
    pub(crate) fn dismiss_worker(&mut self, id: u64, sender: u64) {
        self.note_end(sender);
        if let Some(route) = self.remove_worker(id, sender).and_then(|worker| worker.waiting) {
            self.reply(route, Reply::Exit(Mark {}));
        }
    }

    fn lose_worker(&mut self, id: u64, sender: u64) {
        self.remove_worker(id, sender);
        // Only workers have introduced this executor, so nothing else would report its end.
        if self.executors.get(&id).is_some_and(|executor| executor.processes.is_empty()) {
            self.remove_executor(id);
        }
    }

    /// Forgets a worker. The run that it has ends as crashed.
    fn remove_worker(&mut self, id: u64, sender: u64) -> Option<Process<R>> {
        let executor = self.executors.get_mut(&id)?;
        let worker = executor.processes.remove(&sender);
        if let Some(current) = executor.end_task_of(sender, self.now) {
            self.crash(&current);
            self.senders.forget_tasks_of(id);
        }
        worker
    }

    fn remove_executor(&mut self, id: u64) {
        let Some(executor) = self.executors.remove(&id) else { return };
        if executor.has_main_process() {
            self.note_end(id);
        }
        self.send_statuses();
        match executor.current {
            Some(current) if current.holder.is_some() => self.crash(&current),
            Some(current) => self.decline(current.order),
            None => {}
        }
        executor.due.into_iter().for_each(|(order, _)| self.decline(order));
        self.senders.forget_tasks_of(id);
        let workers = executor.processes.into_values().filter(Process::is_worker);
        for route in workers.filter_map(|worker| worker.waiting) {
            self.reply(route, Reply::Exit(Mark {}));
        }
    }

    fn note_end(&mut self, sender: u64) {
        if self.ended.len() >= ENDED_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back(sender);
    }
}

impl<R> Executor<R> {
    /// The worker that must make room for a new process.
    fn displaced_by(&self, hello: &Hello) -> Option<u64> {
        if hello.source_id.is_empty() {
            return None;
        }
        // The main process starts a second worker for a source only when the first one has exited.
        if let Some(predecessor) = self.process_for(&hello.source_id) {
            return Some(predecessor);
        }
        let workers = self.processes.iter().filter(|(_, process)| process.is_worker());
        if workers.clone().count() < WORKERS_MAX {
            return None;
        }
        let idle = workers.filter(|(_, worker)| !self.has_task_of(&worker.source_id));
        idle.min_by_key(|(_, worker)| worker.used_at).map(|(sender, _)| *sender)
    }
}

fn check_hello(hello: &Hello, is_main: bool) -> Result<(), String> {
    if hello.protocol != PROTOCOL {
        return Err(format!(
            "the executor speaks version {} of the protocol, and the sidecar {PROTOCOL}; install the same release of both",
            hello.protocol
        ));
    }
    if hello.name.len().max(hello.source_id.len()) > NAME_BYTES_MAX {
        return Err(format!(
            "the name of an executor and the digest of a source have at most {NAME_BYTES_MAX} bytes"
        ));
    }
    if is_main != hello.source_id.is_empty() {
        return Err("each worker must name its source, and the main process none".to_owned());
    }
    Ok(())
}
