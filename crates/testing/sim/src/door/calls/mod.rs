//! Cloudburst's calls: real schedulers, a real agent beside each door, and scripted executors.
//!
//! - `clients` send requests to the schedulers. `works` has the DAGs, and what their functions do.
//! - `schedulers`, `sidecars` and `executors` are the processes, and `links` carry the messages between the first two.
//! - `faults` says how often each of them is killed, paused or cut off. `outages` ends and pauses the schedulers.
//! - `record` is what clients and functions saw. The judge for it is in `judge/door/calls`.

mod clients;
mod coverage;
mod executors;
mod faults;
mod functions;
mod links;
mod outages;
pub(crate) mod record;
mod schedulers;
mod sidecars;
pub(crate) mod works;

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;

pub(super) use self::clients::{finish, set_out};
use self::coverage::Cause;
use self::executors::Executor;
use self::faults::Faults;
pub(crate) use self::faults::Severity;
use self::links::Links;
use self::record::Calls;
use self::schedulers::SchedulerProcess;
pub(super) use self::sidecars::AGENT_BIT;
use self::sidecars::Sidecar;
use super::DoorEvent;
use crate::world::{SimEvent, World};
use crate::{Feature, Options};

/// Longer than the time for which nodes remember a wrong clock, plus two of a scheduler's longest waits for a lost order.
const ANSWERS_WITHIN: Duration = Duration::from_secs(240);
/// Longer than a lone scheduler needs to find a journal, and to see that it stands still.
const TAKES_OVER_WITHIN: Duration = Duration::from_secs(20);
/// Longer than the slowest function, plus the time for which an agent holds its attempt.
const RELEASES_WITHIN: Duration = Duration::from_secs(40);

/// What reaches a process, with the number of that process among those of its kind.
#[derive(Debug)]
pub(crate) enum CallEvent {
    Scheduler(usize, schedulers::Input),
    Sidecar(usize, sidecars::Input),
    Executor(usize, executors::Input),
}

/// The processes of a run of calls. Any other run has none.
pub(super) struct Processes {
    rng: Rng,
    faults: Faults,
    stores_calls: bool,
    schedulers: Vec<SchedulerProcess>,
    /// A scheduler has ended, so its calls may be only in the store.
    has_orphans: bool,
    /// One for each site. Its agent works only while the node lives.
    sidecars: Vec<Sidecar>,
    executors: Vec<Executor>,
    links: Links,
    /// These two serve only the counts: the runs that no scheduler has ended, and what a scheduler has just been told.
    open_runs: BTreeSet<u64>,
    cause: Cause,
}

impl Processes {
    pub(super) fn draw(seed: u64, options: &Options, sites: usize) -> Self {
        let mut rng = Rng::with_seed(seed.rotate_left(23) ^ 0xCA11);
        let has_calls = options.feature == Some(Feature::Calls);
        let sites = if has_calls { sites } else { 0 };
        let severity = Severity::of(seed, options);
        let has_rivals = severity == Severity::Rivals;
        let is_pair = rng.u32(..5) < 2 || has_rivals;
        let schedulers = usize::from(has_calls) * if is_pair { 2 } else { 1 };
        let executors_per_site = if sites == 1 { 4 } else { 2 };
        let executors = (0..sites * executors_per_site).map(|number| number % sites);
        Self {
            faults: Faults::draw(&mut rng, severity, options),
            stores_calls: rng.u32(..6) > 0 || has_rivals,
            schedulers: (0..schedulers).map(|_| SchedulerProcess::default()).collect(),
            has_orphans: false,
            sidecars: (0..sites).map(|_| Sidecar::default()).collect(),
            executors: executors.map(|site| Executor::draw(&mut rng, site)).collect(),
            links: Links::default(),
            open_runs: BTreeSet::new(),
            cause: Cause::default(),
            rng,
        }
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.rng.f64() < probability
    }

    /// The time of a message that meets no fault.
    fn latency(&mut self) -> Duration {
        Duration::from_micros(self.rng.u64(20..500))
    }

    /// The length of a fault, which is often longer than any timeout.
    fn outage(&mut self) -> Duration {
        let most_ms = self.rng.choice([50, 1_000, 4_000, 15_000]).unwrap_or(1);
        Duration::from_millis(self.rng.u64(1..=most_ms))
    }
}

impl World<'_> {
    pub(super) fn start_schedulers(&mut self) {
        let count = self.doors.calls.schedulers.len();
        let severity = Severity::of(self.seed, &self.options);
        self.record_calls(|calls| {
            calls.schedulers = count;
            calls.are_stored = self.doors.calls.stores_calls;
            calls.is_calm = severity == Severity::Calm;
            calls.has_rivals = severity == Severity::Rivals;
        });
        (0..count).for_each(|number| self.start_scheduler(number));
    }

    pub(super) fn call_event(&mut self, event: CallEvent) {
        match event {
            // The run of calls is over, and the audit has the nodes for itself.
            _ if self.doors.calls.sidecars.is_empty() => {}
            CallEvent::Scheduler(number, input) => self.at_scheduler(number, input),
            CallEvent::Sidecar(site, input) => self.at_sidecar(site, input),
            CallEvent::Executor(number, input) => self.at_executor(number, input),
        }
    }

    fn schedule_call_event(&mut self, delay: Duration, event: CallEvent) {
        self.schedule(delay, SimEvent::Door(DoorEvent::OfCalls(Box::new(event))));
    }

    fn record_calls<T>(&self, change: impl FnOnce(&mut Calls) -> T) -> T {
        self.doors.callers.line().record(|record| change(&mut record.calls))
    }

    /// Ends the faults of the processes, lets the calls end, and checks that nothing of them is kept. Then stops all processes.
    pub(super) fn end_calls(&mut self) {
        if self.doors.calls.schedulers.is_empty() {
            return;
        }
        self.doors.calls.faults = Faults::default();
        self.advance(self.doors.calls.links.last_arrival.saturating_sub(self.elapsed));
        self.advance(self.last_pause_end().saturating_sub(self.elapsed));
        self.wait_for_schedulers();
        if self.doors.calls.has_orphans {
            self.advance(TAKES_OVER_WITHIN);
            self.wait_for_schedulers();
        }
        let expects_answers = self.takes_commits();
        let has_room = self.sites.iter().all(|site| !site.is_tight);
        self.record_calls(|calls| {
            calls.expects_answers = expects_answers;
            calls.is_calm &= has_room;
        });
        if let Some(number) = self.busy_scheduler().filter(|_| expects_answers) {
            self.broken("each call ends", format!("scheduler {number} is not idle"));
        }

        self.doors.calls.schedulers.clear();
        self.advance_at_most(RELEASES_WITHIN, |world| world.busy_agent().is_none());
        if let Some(site) = self.busy_agent() {
            self.broken("nothing is kept", format!("the agent of node {}", site + 1));
        }
        self.doors.calls.sidecars.clear();
    }

    /// A scheduler waits without a limit for a store that takes no commits.
    fn wait_for_schedulers(&mut self) {
        self.advance_at_most(ANSWERS_WITHIN, |world| {
            world.busy_scheduler().is_none() || !world.takes_commits()
        });
    }

    fn advance_at_most(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) {
        let end = self.elapsed + limit;
        while self.elapsed < end && !is_done(self) {
            self.advance(Duration::from_millis(500));
        }
    }
}
