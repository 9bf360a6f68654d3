//! The sidecars that have reported, their executors, and the choice among them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aft_calls::{ExecutorStatus, Status, Task};
use aft_core::Set;
use bytes::Bytes;

use crate::code::Code;
use crate::scheduler::Link;
use crate::views::{Availability, ExecutorView};

/// A sidecar that has missed three statuses gets no further work.
const SILENT_AFTER: Duration = Duration::from_millis(1_500);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// Errands leave a sidecar that has committed no call for this time, while others have.
const ERRANDS_STAY_FOR: Duration = Duration::from_secs(1);
/// One run works and one waits at the sidecar, so that the executor is not idle while messages travel.
const RUNS_PER_EXECUTOR: usize = 2;
/// The scheduler then forgets what an executor has, and sends its code once more.
const LOADED_MAX: usize = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExecutorId {
    pub(crate) sidecar: u64,
    pub(crate) executor: u64,
}

#[derive(Default)]
struct Executor {
    name: Arc<str>,
    is_busy: bool,
    has_gpu: bool,
    departs: bool,
    /// The runs that it has from this scheduler, and the number of the latest one among those of all executors.
    runs: usize,
    last_run: u64,
    /// The code and the sources that it is known to have.
    loaded: Set<Bytes>,
}

impl Executor {
    fn has_room(&self) -> bool {
        !self.is_busy && self.runs < RUNS_PER_EXECUTOR
    }

    fn is_on(&self, machine: &str) -> bool {
        self.name.rsplit_once(':').is_some_and(|(own, _)| own == machine)
    }

    fn fits(&self, wishes: &Wishes<'_>) -> bool {
        let is_in_place = wishes.machine.is_none_or(|machine| self.is_on(machine));
        is_in_place && !self.departs && (self.has_gpu || !wishes.needs_gpu)
    }
}

struct Sidecar {
    link: Link,
    /// The sidecar's number for this scheduler.
    scheduler: u32,
    heard_at: Duration,
    is_silent: bool,
    is_ready: bool,
    edition: u64,
    executors: BTreeMap<u64, Executor>,
}

/// What a function needs of its executor, and what it would like.
#[derive(Default)]
pub(crate) struct Wishes<'a> {
    pub(crate) needs_gpu: bool,
    pub(crate) machine: Option<&'a str>,
    /// The sidecar at which the call has failed last.
    pub(crate) avoided: Option<u64>,
    /// The node of the previous function knows the commits that the call has read, and that of a reference has its value.
    pub(crate) preferred: Option<ExecutorId>,
}

pub(crate) struct Cluster {
    sidecars: BTreeMap<u64, Sidecar>,
    had_executors_at: Duration,
    /// Errands go to the first usable sidecar from this number on, because each further one that commits costs a session token.
    errands_from: u64,
    /// Until then, that sidecar counts as one that commits calls.
    errands_stay_until: Duration,
    last_run: u64,
    /// By the executors' own numbers, which outlast a restart of their sidecar.
    draining: BTreeSet<u64>,
}

impl Cluster {
    pub(crate) fn new(now: Duration) -> Self {
        Self {
            sidecars: BTreeMap::new(),
            had_executors_at: now,
            errands_from: 0,
            errands_stay_until: now,
            last_run: 0,
            draining: BTreeSet::new(),
        }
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
        for ExecutorStatus { executor, name, is_busy, has_gpu, departs } in status.executors {
            let old = known.remove(&executor).unwrap_or_else(|| {
                let node = &status.node;
                tracing::info!(event = "scheduler.executor_joined", executor = ?name, node, "an executor has joined");
                Executor { name: name.into(), ..Executor::default() }
            });
            executors.insert(executor, Executor { is_busy, has_gpu, departs, ..old });
        }
        known.values().for_each(log_departure);
        let sidecar = Sidecar {
            link,
            scheduler: status.scheduler,
            heard_at: now,
            is_silent: false,
            is_ready: status.is_ready,
            edition: status.edition,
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

    /// Whether executors report, and none of them has a GPU.
    pub(crate) fn lacks_gpu(&self) -> bool {
        self.executors() > 0 && self.reporting_executors().all(|(.., executor)| !executor.has_gpu)
    }

    fn executor(&mut self, id: ExecutorId) -> Option<&mut Executor> {
        self.sidecars.get_mut(&id.sidecar)?.executors.get_mut(&id.executor)
    }

    fn known(&self, id: ExecutorId) -> Option<&Executor> {
        self.sidecars.get(&id.sidecar)?.executors.get(&id.executor)
    }

    pub(crate) fn name_of(&self, id: ExecutorId) -> Arc<str> {
        self.known(id)
            .map_or_else(|| "an executor that has left".into(), |known| known.name.clone())
    }

    /// A restarted sidecar has the same executors as its predecessor, which may not count as silent yet.
    pub(crate) fn sidecar_of(&self, name: &str) -> Option<u64> {
        let named = self.reporting_executors().filter(|(.., executor)| *executor.name == *name);
        named.max_by_key(|(_, sidecar, _)| sidecar.heard_at).map(|(id, ..)| id.sidecar)
    }

    pub(crate) fn begin_run(&mut self, id: ExecutorId) {
        self.last_run += 1;
        let number = self.last_run;
        if let Some(executor) = self.executor(id) {
            executor.runs += 1;
            executor.last_run = number;
        }
    }

    pub(crate) fn end_run(&mut self, id: ExecutorId) {
        if let Some(executor) = self.executor(id) {
            // An executor that has connected again counts from 0.
            executor.runs = executor.runs.saturating_sub(1);
        }
    }

    /// Sends an executor nothing until the next status of its sidecar.
    pub(crate) fn pass_over(&mut self, id: ExecutorId) {
        if let Some(executor) = self.executor(id) {
            executor.is_busy = true;
        }
    }

    /// Adds to a task what its executor is not known to have.
    pub(crate) fn attach_code(&self, id: ExecutorId, code: &Code, task: &mut Task) {
        let lacks =
            |digest: &Bytes| self.known(id).is_none_or(|known| !known.loaded.contains(digest));
        task.code = (!code.id.is_empty() && lacks(&code.id)).then(|| code.body.clone());
        let source = code.source.as_ref().filter(|source| lacks(&source.id));
        task.source = source.map(|source| source.archive.clone());
    }

    pub(crate) fn note_loaded(&mut self, id: ExecutorId, code: &Code) {
        let Some(executor) = self.executor(id) else { return };
        if executor.loaded.len() >= LOADED_MAX {
            executor.loaded.clear();
        }
        for digest in code.ids() {
            if !executor.loaded.contains(digest) {
                executor.loaded.insert(digest.clone());
            }
        }
    }

    pub(crate) fn note_lacking(&mut self, id: ExecutorId, code: &Code) {
        if let Some(executor) = self.executor(id) {
            code.ids().for_each(|digest| _ = executor.loaded.remove(digest));
        }
    }

    /// The executor for a function. `None` if the function has to wait.
    pub(crate) fn choose_executor(&self, wishes: &Wishes<'_>) -> Option<ExecutorId> {
        let fitting = self.reporting_executors().filter(|(.., executor)| executor.fits(wishes));
        let (id, _, executor) = fitting.min_by_key(|(id, sidecar, executor)| {
            // A function rather waits than goes to such an executor. If there is no other, it runs or fails there, so that its
            // deadline counts.
            let drawbacks =
                [!sidecar.is_ready, self.draining.contains(&id.executor), executor.has_gpu];
            let is_avoided = wishes.avoided == Some(id.sidecar);
            let is_far = wishes.preferred.is_none_or(|preferred| preferred.sidecar != id.sidecar);
            let distance = [is_far, wishes.preferred != Some(*id)];
            (
                drawbacks,
                !executor.has_room(),
                is_avoided,
                executor.runs,
                distance,
                executor.last_run,
            )
        })?;
        executor.has_room().then_some(id)
    }

    pub(crate) fn drain(&mut self, machine: &str) {
        let all = self.sidecars.values().flat_map(|sidecar| &sidecar.executors);
        // Those that have exited need no mark any more.
        let marked =
            all.filter(|(id, executor)| executor.is_on(machine) || self.draining.contains(id));
        self.draining = marked.map(|(id, _)| *id).collect();
    }

    /// One view for each name: that of the sidecar which was heard last.
    pub(crate) fn views(&self) -> Vec<(ExecutorId, ExecutorView)> {
        let mut all: Vec<_> = self.sidecars.iter().flat_map(executors_of).collect();
        all.sort_by_key(|(_, sidecar, executor)| (&executor.name, Reverse(sidecar.heard_at)));
        all.dedup_by_key(|(.., executor)| executor.name.clone());
        let view = |(id, sidecar, executor): (ExecutorId, &Sidecar, &Executor)| {
            let state = match () {
                () if executor.departs || self.draining.contains(&id.executor) => {
                    Availability::Draining
                }
                () if sidecar.is_silent => Availability::Silent,
                () if !sidecar.is_ready => Availability::Unready,
                () if executor.is_busy => Availability::Busy,
                () => Availability::Ready,
            };
            (
                id,
                ExecutorView {
                    name: executor.name.clone(),
                    state,
                    runs: executor.runs,
                    running: None,
                },
            )
        };
        all.into_iter().map(view).collect()
    }

    /// Each sidecar that reports, with the edition of the needs that it has.
    pub(crate) fn editions(&self) -> impl Iterator<Item = (u64, u64)> {
        self.reporting().map(|(id, sidecar)| (*id, sidecar.edition))
    }

    /// The sidecar for an errand.
    pub(crate) fn choose_sidecar(&self) -> Option<u64> {
        let rank = |(id, sidecar): &(&u64, &Sidecar)| {
            (!sidecar.is_ready, id.wrapping_sub(self.errands_from))
        };
        self.reporting().min_by_key(rank).map(|(id, _)| *id)
    }

    /// Draws the errands to a sidecar that commits calls, which then need not wait for the commits of another one.
    pub(crate) fn note_commit(&mut self, now: Duration, sidecar: u64) {
        if sidecar == self.errands_from || now >= self.errands_stay_until {
            self.errands_from = sidecar;
            self.errands_stay_until = now + ERRANDS_STAY_FOR;
        }
    }

    /// Lets the next errands try another sidecar.
    pub(crate) fn avoid_for_errands(&mut self, sidecar: u64) {
        self.errands_from = sidecar.wrapping_add(1);
    }

    fn reporting(&self) -> impl Iterator<Item = (&u64, &Sidecar)> {
        self.sidecars.iter().filter(|(_, sidecar)| !sidecar.is_silent)
    }

    fn reporting_executors(&self) -> impl Iterator<Item = (ExecutorId, &Sidecar, &Executor)> {
        self.reporting().flat_map(executors_of)
    }
}

fn executors_of<'a>(
    (id, sidecar): (&u64, &'a Sidecar),
) -> impl Iterator<Item = (ExecutorId, &'a Sidecar, &'a Executor)> + use<'a> {
    let id = *id;
    sidecar.executors.iter().map(move |(number, executor)| {
        (ExecutorId { sidecar: id, executor: *number }, sidecar, executor)
    })
}

fn log_departure(executor: &Executor) {
    tracing::info!(event = "scheduler.executor_left", executor = ?executor.name, "an executor has left");
}
