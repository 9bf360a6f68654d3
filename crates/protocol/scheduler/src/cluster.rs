//! The sidecars that have reported, their executors, and the choice among them.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_calls::{ExecutorStatus, Status};
use aft_core::Set;
use bytes::Bytes;

use crate::scheduler::Link;

/// A sidecar that has missed three statuses gets no further work.
const SILENT_AFTER: Duration = Duration::from_millis(1_500);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// One run works and one waits at the sidecar, so that the executor is not idle while messages travel.
const RUNS_PER_EXECUTOR: usize = 2;
/// An executor keeps no more code than this.
const LOADED_MAX: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExecutorId {
    pub(crate) sidecar: u64,
    pub(crate) executor: u64,
}

#[derive(Default)]
pub(crate) struct Executor {
    name: String,
    pub(crate) is_busy: bool,
    /// The runs that it has from this scheduler.
    pub(crate) runs: usize,
    /// The code that it is known to have.
    pub(crate) loaded: Set<Bytes>,
}

impl Executor {
    pub(crate) fn note_loaded(&mut self, code_id: &Bytes) {
        if self.loaded.len() >= LOADED_MAX {
            self.loaded.clear();
        }
        self.loaded.insert(code_id.clone());
    }

    fn has_room(&self) -> bool {
        !self.is_busy && self.runs < RUNS_PER_EXECUTOR
    }

    fn is_on(&self, machine: &str) -> bool {
        self.name.rsplit_once(':').is_some_and(|(own, _)| own == machine)
    }
}

struct Sidecar {
    link: Link,
    /// The sidecar's number for this scheduler.
    scheduler: u32,
    heard_at: Duration,
    is_silent: bool,
    is_ready: bool,
    executors: BTreeMap<u64, Executor>,
}

/// What a function needs of its executor, and what it would like.
pub(crate) struct Wishes<'a> {
    pub(crate) machine: Option<&'a str>,
    /// The sidecar at which the call has failed last.
    pub(crate) avoided: Option<u64>,
    /// The node of the previous function knows the commits that the call has read.
    pub(crate) preferred: Option<ExecutorId>,
}

pub(crate) struct Cluster {
    sidecars: BTreeMap<u64, Sidecar>,
    had_executors_at: Duration,
    /// Errands go to the first usable sidecar from this number on, because each further one that commits costs a session token.
    errands_from: u64,
}

impl Cluster {
    pub(crate) fn new(now: Duration) -> Self {
        Self { sidecars: BTreeMap::new(), had_executors_at: now, errands_from: 0 }
    }

    pub(crate) fn heard(&mut self, now: Duration, id: u64, link: Link) {
        if let Some(sidecar) = self.sidecars.get_mut(&id) {
            sidecar.link = link;
            sidecar.heard_at = now;
            sidecar.is_silent = false;
        }
    }

    pub(crate) fn update(&mut self, now: Duration, id: u64, link: Link, status: Status) {
        let mut known = self.sidecars.remove(&id).map(|old| old.executors).unwrap_or_default();
        let mut executors = BTreeMap::new();
        for ExecutorStatus { executor, name, is_busy } in status.executors {
            let old = known.remove(&executor).unwrap_or_else(|| {
                let node = &status.node;
                tracing::info!(event = "scheduler.executor_joined", executor = ?name, node, "an executor has joined");
                Executor::default()
            });
            executors.insert(executor, Executor { name, is_busy, ..old });
        }
        known.values().for_each(log_departure);
        let sidecar = Sidecar {
            link,
            scheduler: status.scheduler,
            heard_at: now,
            is_silent: false,
            is_ready: status.is_ready,
            executors,
        };
        self.sidecars.insert(id, sidecar);
    }

    pub(crate) fn check(&mut self, now: Duration) {
        self.sidecars.retain(|_, sidecar| {
            sidecar.is_silent = now >= sidecar.heard_at + SILENT_AFTER;
            let is_gone = now >= sidecar.heard_at + FORGOTTEN_AFTER;
            if is_gone {
                sidecar.executors.values().for_each(log_departure);
            }
            !is_gone
        });
        if self.executors() > 0 {
            self.had_executors_at = now;
        }
    }

    /// The connection to a sidecar, and its number for this scheduler.
    pub(crate) fn route_to(&self, id: u64) -> Option<(Link, u32)> {
        self.sidecars.get(&id).map(|sidecar| (sidecar.link, sidecar.scheduler))
    }

    /// The number of executors whose sidecars report.
    pub(crate) fn executors(&self) -> usize {
        self.reporting().map(|(_, sidecar)| sidecar.executors.len()).sum()
    }

    pub(crate) fn has_ready_executor(&self) -> bool {
        self.reporting().any(|(_, sidecar)| sidecar.is_ready && !sidecar.executors.is_empty())
    }

    pub(crate) fn had_executors_at(&self) -> Duration {
        self.had_executors_at
    }

    pub(crate) fn executor(&mut self, id: ExecutorId) -> Option<&mut Executor> {
        self.sidecars.get_mut(&id.sidecar)?.executors.get_mut(&id.executor)
    }

    /// The executor for a function. `None` if the function has to wait.
    pub(crate) fn choose_executor(&self, wishes: &Wishes<'_>) -> Option<ExecutorId> {
        let all = self.reporting().flat_map(|(id, sidecar)| {
            sidecar.executors.iter().map(move |(number, executor)| {
                (ExecutorId { sidecar: *id, executor: *number }, sidecar.is_ready, executor)
            })
        });
        let fitting = all.filter(|(_, _, executor)| {
            wishes.machine.is_none_or(|machine| executor.is_on(machine))
        });
        // A function rather waits than goes to a node that is not ready. If none is, it fails there, so that its deadline counts.
        let (id, _, executor) = fitting.min_by_key(|(id, is_ready, executor)| {
            let is_avoided = wishes.avoided == Some(id.sidecar);
            let is_preferred = wishes.preferred == Some(*id);
            (!is_ready, !executor.has_room(), is_avoided, executor.runs, !is_preferred)
        })?;
        executor.has_room().then_some(id)
    }

    /// The sidecar for an errand.
    pub(crate) fn choose_sidecar(&self) -> Option<u64> {
        let rank = |(id, sidecar): &(&u64, &Sidecar)| {
            (!sidecar.is_ready, id.wrapping_sub(self.errands_from))
        };
        self.reporting().min_by_key(rank).map(|(id, _)| *id)
    }

    /// Lets the next errands try another sidecar.
    pub(crate) fn avoid_for_errands(&mut self, sidecar: u64) {
        self.errands_from = sidecar.wrapping_add(1);
    }

    fn reporting(&self) -> impl Iterator<Item = (&u64, &Sidecar)> {
        self.sidecars.iter().filter(|(_, sidecar)| !sidecar.is_silent)
    }
}

fn log_departure(executor: &Executor) {
    tracing::info!(event = "scheduler.executor_left", executor = ?executor.name, "an executor has left");
}
