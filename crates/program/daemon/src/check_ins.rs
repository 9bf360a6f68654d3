//! The only background task of an ephemeral sidecar on a shared store. It answers each wish of the node for a log scan with a
//! [check-in](aft_storage::Storage::check_in).

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::horizon::HorizonLooks;
use super::worker::{Command, Handle};
use aft_ops::logging::LogOnChange;
use aft_ops::store_health::MonitoredStore;

/// Pause after a check-in that has failed. The store has repeated its calls already.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Longest pause between two check-ins of a sidecar whose readiness is probed.
const PROBED_PAUSE: Duration = Duration::from_secs(1);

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
    let mut is_first = true;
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
        worker.send(Command::StoreClock(reading));
        // The store must have this sidecar's times before its first commit. Later, no request waits for the horizon.
        if std::mem::take(&mut is_first) {
            horizon.after_scan(&*storage, Some(reading), &worker).await;
            worker.send(Command::LogScanFinished);
        } else {
            worker.send(Command::LogScanFinished);
            horizon.after_scan(&*storage, Some(reading), &worker).await;
        }
    }
}
