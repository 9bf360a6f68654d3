//! A run with doors: a [`Door`](aft_door::Door) stands in front of each node, and clients send it requests of
//! `aft.v1`. Store, network, clocks and nodes fail as in any other run.
//!
//! - `driver` connects door and node, as the daemon's worker does. `hints` brings it the store's hints. `flawed` has the canaries.
//! - `writers`, `attempts`, `readers`, `tickets` and `consumers` are the clients, and `audit` is the last one. `line` runs them.
//! - The run of a [`Feature`] has other clients instead: `holders` take turns at a lock, `watch` has watchers, `queue` has
//!   senders and consumers, `chains` has functions that hand tokens on, `sets` has clients that add members, and `calls`
//!   has schedulers and executors.
//! - `record` is what they saw. The judge for it is in `judge/door`.

mod attempts;
mod audit;
pub(crate) mod calls;
pub(crate) mod chains;
mod consumers;
mod driver;
mod flawed;
mod hints;
pub(crate) mod holders;
mod line;
pub(crate) mod queue;
mod readers;
pub(crate) mod record;
mod requests;
pub(crate) mod sets;
mod tickets;
pub(crate) mod watch;
mod writers;

use std::ops::Range;
use std::time::Duration;

use aft_core::Key;
use fastrand::Rng;

use self::audit::Audit;
pub(crate) use self::driver::DoorEvent;
use self::line::{Callers, Line};
use self::record::{COUNTER, REGISTER};
use self::writers::Setting;
use crate::judge::door::{Circumstances, count, judge};
use crate::world::{Workload, World};
use crate::{Feature, Options, Report, SITES_MAX, StoreKind, canary};

/// A work stands for this number of [`Options::requests`].
const REQUESTS_PER_WORK: usize = 20;

/// The state of a run with doors, beside that of every run.
pub(crate) struct DoorRun {
    callers: Callers,
    calls: calls::Processes,
    hints: hints::Subscriptions,
    losses: queue::lists::Losses,
    /// The times of the store's failovers.
    pub(crate) failovers: Vec<Duration>,
    /// The sites that were frozen, and when.
    pub(crate) freezes: Vec<(usize, Range<Duration>)>,
}

impl DoorRun {
    pub(crate) fn new(seed: u64, options: &Options) -> Self {
        let sites = options.nodes.clamp(1, SITES_MAX);
        let callers = Callers::new(Rng::with_seed(!seed), (0..sites).collect());
        let hints = hints::Subscriptions::draw(seed);
        let losses = queue::lists::Losses::draw(seed, options);
        let calls = calls::Processes::draw(seed, options, sites);
        Self { callers, calls, hints, losses, failovers: Vec::new(), freezes: Vec::new() }
    }
}

impl World<'_> {
    /// Whether no version is ahead of the right time, all data is readable, and a node has room for large commits.
    fn takes_commits(&self) -> bool {
        let has_room = self.sites.iter().any(|site| !site.is_tight);
        has_room && !self.is_anything_ahead() && !self.is_unreadable
    }
}

/// Runs the door's clients under one seed.
pub(crate) fn run(seed: u64, options: &Options) -> Report {
    let consistency = || canary::consistency(None);
    let mut world = World::new(seed, options, Workload::Door, &consistency);
    world.note(0, 0, &"the run with doors begins");
    let line = world.doors.callers.line();
    set_out(&line, options, Setting { has_short_window: world.faults.short_window });
    world.start_schedulers();
    world.run_callers();

    world.end_faults();
    world.end_calls();
    world.come_to_rest();
    let roomy = (0..world.sites.len()).filter(|site| !world.sites[*site].is_tight);
    let roomy = line.rng().choice(roomy.collect::<Vec<_>>());
    let expects_commits = world.takes_commits();
    finish(options, Audit { line: line.clone(), site: roomy.unwrap_or_default(), expects_commits });
    world.run_callers();
    world.doors_keep_nothing();

    let circumstances = Circumstances {
        feature: options.feature,
        has_exact_clocks: world.faults.has_exact_clocks,
        loses_hints: world.doors.hints.may_be_lost(),
        has_ready_lists: world.service.as_ref().is_some_and(|service| service.has_ready_lists()),
        has_plain_sets: world.service.as_ref().is_some_and(|service| service.has_plain_keys()),
        hides_time: world.ephemerals.hides_time,
        first_ephemeral: world.ephemerals.first,
        retry_window: world.retry_window(),
        has_lost_parts: world.history.has_lost_parts,
        failovers: world.doors.failovers.clone(),
        freezes: world.doors.freezes.clone(),
        had_wrong_clock: world.sites.iter().any(|site| site.clock.was_ever_wrong()),
        had_wild_clock: world.was_wild(),
        had_short_index: world.sites.iter().any(|site| site.had_short_index),
        is_damaged: world.is_damaged,
        is_unreadable: world.is_unreadable,
        expects_commits,
    };
    let commits = world.history.landed.len();
    let mut report = Report { commits, ..world.into_report() };
    line.record(|record| {
        report.violations.extend(judge(record, &circumstances));
        count(record, &mut report.counts);
        report.attempts = record.tries.len();
        report.reads = record.reads.len() + record.last_reads.len();
    });
    report
}

/// Starts the clients that work under faults.
fn set_out(line: &Line, options: &Options, setting: Setting) {
    match options.feature {
        Some(Feature::Locks) => holders::set_out(line),
        Some(Feature::Watch) => watch::set_out(line),
        Some(Feature::Queue) => queue::set_out(line, options),
        Some(Feature::Chains) => chains::set_out(line, options.flaw),
        Some(Feature::Sets) => sets::set_out(line, options.store != StoreKind::Anna),
        Some(Feature::Calls) => calls::set_out(line),
        Some(Feature::Ranges | Feature::Absences | Feature::Sessions) | None => {
            let works = (options.requests / REQUESTS_PER_WORK).div_ceil(options.clients.max(1));
            consumers::set_out(line);
            tickets::set_out(line);
            for _ in 0..options.clients {
                line.spawn(writers::write(line.clone(), setting, works));
            }
        }
    }
}

/// Starts the last client, when the faults have ended.
fn finish(options: &Options, audit: Audit) {
    let line = audit.line.clone();
    match options.feature {
        Some(Feature::Locks) => line.spawn(holders::finish(audit)),
        Some(Feature::Watch) => line.spawn(watch::finish(audit)),
        Some(Feature::Queue) => queue::finish(&audit, options.flaw),
        Some(Feature::Chains) => line.spawn(chains::finish(audit)),
        Some(Feature::Sets) => line.spawn(sets::finish(audit)),
        Some(Feature::Calls) => line.spawn(calls::finish(audit)),
        Some(Feature::Ranges | Feature::Absences | Feature::Sessions) | None => {
            line.spawn(audit.run())
        }
    }
}

/// One of the keys that all writers of a run with doors use.
pub(crate) fn shared_key(rng: &mut Rng) -> Option<Key> {
    Key::parse(if rng.bool() { COUNTER } else { REGISTER }).ok()
}
