//! Background tasks beside the worker for a store that several sidecars share:
//!
//! - follow the commit log, for the commits of other nodes;
//! - run the store's regular maintenance;
//! - keep the plain keys up to date;
//! - take over the logs of dead processes;
//! - report the cached keys to the store.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval, sleep};

use super::horizon::HorizonLooks;
use super::log_pace::LogPace;
use super::sidecar::LOADED_KEYS_MAX;
use super::worker::{Command, Handle};
use aft_ops::clock::Clock;
use aft_ops::logging::LogOnChange;
use aft_ops::store_health::{MonitoredStore, maintain};
use aft_storage::{LogPosition, LogScope, Storage, end_of_long_log};

const PLAIN_KEYS_PAUSE: Duration = Duration::from_secs(1);
const CLEAR_UP_PAUSE: Duration = Duration::from_secs(2);

/// How the node follows the commit log.
pub(super) struct Following {
    /// The position up to which the node has read the log.
    pub(super) position: LogPosition,
    pub(super) pace: LogPace,
    pub(super) horizon: HorizonLooks,
    /// Whether the node reads the whole log again when the horizon has passed it, because it cannot ask the store for a key.
    pub(super) reloads_when_passed: bool,
    /// Whether the node may go on at the end of a long log after a failover.
    pub(super) may_skip: bool,
}

/// Starts all tasks. `report_each` is the time between two reports of the cached keys. `None`: no reports.
pub(super) fn start(
    runtime: &tokio::runtime::Runtime,
    store_runtime: &tokio::runtime::Runtime,
    store: &MonitoredStore,
    worker: &Handle,
    following: Following,
    report_each: Option<Duration>,
) {
    // That runtime serves the store's connections, so a scan needs no switch of threads.
    store_runtime.spawn(follow(store.clone(), worker.clone(), following));
    runtime.spawn(maintain(store.clone()));
    runtime.spawn(maintain_plain_keys(store.storage.clone()));
    runtime.spawn(recover_dead_logs(store.storage.clone(), worker.clone()));
    if let Some(each) = report_each {
        runtime.spawn(report(store.storage.clone(), worker.clone(), each));
    }
}

async fn follow(store: MonitoredStore, worker: Handle, following: Following) {
    let Following { mut position, mut pace, mut horizon, may_skip, reloads_when_passed } =
        following;
    let MonitoredStore { storage: store, health } = store;
    let mut error_log = LogOnChange::new("cannot read the commits of other sidecars");
    let mut begins = true;
    let (mut scope, mut failovers) = (LogScope::Others, 0);
    let mut history = store.history();
    worker.send(Command::StoreHistory(history));
    loop {
        if std::mem::take(&mut begins) {
            worker.begin_reading().await;
        }
        // The clock comes after the page, so it also shows a pause of this machine during the read.
        let (page, reading) = store.commits_and_clock(&position, scope).await;
        reading.into_iter().for_each(|reading| worker.tell_clock(reading));
        horizon.note_page(reading, page.as_ref().is_ok_and(|page| page.end));
        health.note_log(&page);
        if store.failovers() != failovers {
            let end = if may_skip { end_of_long_log(&*store, LOADED_KEYS_MAX).await } else { None };
            worker.send(Command::StoreFailedOver { skips_log: end.is_some() });
            position = end.map(|end| end.position).unwrap_or_default();
            scope = LogScope::All;
            failovers = store.failovers();
            // The node must have dropped its own commits before the log is read. Otherwise it could miss one.
            begins = true;
            continue;
        }
        if std::mem::replace(&mut history, store.history()) != history {
            worker.send(Command::StoreHistory(history));
        }
        let mut is_end = true;
        if let Some(page) = error_log.note(page) {
            is_end = page.end;
            position = page.next;
            if !page.commits.is_empty() {
                worker.send(Command::Learned(page.commits));
            }
            if page.damaged > 0 {
                worker.send(Command::LogDamaged);
            }
            // Without the horizon, the node cannot tell whether the scan lacks a deletion.
            if is_end && horizon.after_scan(&*store, reading, &worker).await {
                // A reload may be passed, too. The node then goes on refusing reads, which is better than serving a deleted key.
                if horizon.take_has_passed() && reloads_when_passed {
                    tracing::warn!(
                        event = "log.read_again",
                        "this sidecar has not read the store's log for so long that it may lack a deletion; it reads the log again"
                    );
                    worker.send(Command::StoreFailedOver { skips_log: false });
                    (position, scope, begins) = (LogPosition::default(), LogScope::All, true);
                    continue;
                }
                scope = LogScope::Others;
                worker.send(Command::LogScanFinished);
            }
        }
        if is_end {
            begins = true;
            pace.pause(&worker, &*store, &health).await;
        }
    }
}

async fn maintain_plain_keys(store: Arc<dyn Storage>) {
    let clock = Clock::start();
    let mut error_log = LogOnChange::new("cannot keep the plain keys up to date");
    while store.profile().has_plain_keys {
        sleep(PLAIN_KEYS_PAUSE).await;
        error_log.note(store.maintain_plain_keys(clock.now().wall_ns).await);
    }
}

async fn recover_dead_logs(store: Arc<dyn Storage>, worker: Handle) {
    sleep(store.profile().write_delay_max.unwrap_or_default()).await;
    let clock = Clock::start();
    let mut error_log = LogOnChange::new("cannot take over the logs of dead processes");
    loop {
        if let Some(commits) = error_log.note(store.recover_dead_logs(clock.now().wall_ns).await) {
            if !commits.is_empty() {
                tracing::info!(
                    event = "log.commits_recovered",
                    commits = commits.len(),
                    "found commits in the logs of dead processes"
                );
                worker.send(Command::Learned(commits));
            }
            return;
        }
        sleep(CLEAR_UP_PAUSE).await;
    }
}

async fn report(store: Arc<dyn Storage>, worker: Handle, each: Duration) {
    let mut error_log = LogOnChange::new("cannot report the cached keys to the store");
    let clock = Clock::start();
    let mut ticks = interval(each);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(keys) = worker.cached_keys().await else { return };
        error_log.note(store.report_cached_keys(keys, clock.now().wall_ns).await);
    }
}
