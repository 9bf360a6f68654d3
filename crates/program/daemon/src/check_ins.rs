//! The only background task of an ephemeral sidecar on a shared store. It answers each wish of the node for a log scan with a
//! [check-in](aft_storage::Storage::check_in).

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::horizon::HorizonLooks;
use super::upkeep::HOLD_MAX;
use super::worker::{Command, Handle};
use aft_ops::logging::LogOnChange;
use aft_ops::store_health::MonitoredStore;
use aft_storage::ClockReading;

/// Pause after a check-in that has failed. The store has repeated its calls already.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Longest pause between two check-ins of a sidecar whose readiness is probed.
const PROBED_PAUSE: Duration = Duration::from_secs(1);
/// A sidecar with a longer time between two check-ins may have been frozen, in nanoseconds.
const PAUSE_MIN_NS: u64 = 1_000_000_000;

/// Checks in whenever the node asks. `is_probed` says whether the sidecar has an admin endpoint.
pub(super) async fn run(
    store: MonitoredStore,
    worker: Handle,
    mut horizon: HorizonLooks,
    is_probed: bool,
) {
    let MonitoredStore { storage, health } = store;
    let mut error_log = LogOnChange::new("cannot check in with the store");
    let mut failovers = storage.failovers();
    let mut last: Option<ClockReading> = None;
    loop {
        if is_probed {
            let _ = timeout(PROBED_PAUSE, worker.log_scan_wanted()).await;
        } else {
            worker.log_scan_wanted().await;
        }
        // The node asks for no other check-in until this one has ended.
        let reading = loop {
            worker.begin_reading().await;
            let reading = storage.check_in().await;
            health.note_log(&reading);
            match error_log.note(reading) {
                Some(reading) => break reading,
                None => sleep(RETRY_PAUSE).await,
            }
        };
        if storage.failovers() != failovers {
            failovers = storage.failovers();
            worker.send(Command::StoreFailedOver { skips_log: false });
        }
        worker.send(Command::StoreHistory(storage.history()));
        worker.tell_clock(reading);
        let before = last.replace(reading);
        if before.is_none() {
            // The store must have this sidecar's times before its first commit.
            horizon.after_scan(&*storage, Some(reading), &worker).await;
        }
        let look = horizon.after_scan(&*storage, Some(reading), &worker);
        if before.is_none_or(|before| before.wall_ns.abs_diff(reading.wall_ns) > PAUSE_MIN_NS) {
            wake_up(&worker, look).await;
        } else {
            worker.send(Command::LogScanFinished);
            look.await;
        }
    }
}

/// Ends a check-in after a pause. Requests go on at once, but their answers wait for the [upkeep](super::upkeep) that is due.
async fn wake_up(worker: &Handle, look_at_horizon: impl Future<Output = bool>) {
    let (hold, deadline) = (worker.upkeep.hold_answers(), Instant::now() + HOLD_MAX);
    worker.send(Command::LogScanFinished);
    let mut look = pin!(look_at_horizon);
    if timeout_at(deadline, &mut look).await.is_err() {
        drop(hold);
        look.await;
        return;
    }
    let step = async {
        // The worker takes commands in order. So it has begun the step that the check-in or the horizon has made due.
        worker.ask(|_| ()).await;
        worker.upkeep.steps_ended().await;
    };
    let _ = timeout_at(deadline, step).await;
}
