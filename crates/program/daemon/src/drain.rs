//! The end of a sidecar: it serves the running transactions for a while, and begins no new ones.

use std::time::Duration;

use tokio::sync::watch;

use super::worker::{Command, Handle};
use aft_ops::signals::Signals;
use aft_storage::Storage;

/// How long running transactions may take after the first signal.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// How long closing the store may take.
const CLOSE_MAX: Duration = Duration::from_secs(5);

/// Tells whether a second signal has come: from then on the process waits for nothing.
pub(super) struct SecondSignal(watch::Receiver<bool>);

impl SecondSignal {
    /// Returns when the signal has come.
    pub(super) async fn received(&mut self) {
        if self.0.wait_for(|received| *received).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Drains the worker at the first signal, and ends the drain at the second one. `draining` becomes true at the first
/// signal.
pub(super) fn on_signal(
    runtime: &tokio::runtime::Runtime,
    mut signals: Signals,
    worker: Handle,
    draining: Option<watch::Sender<bool>>,
) -> SecondSignal {
    let (second, is_second) = watch::channel(false);
    runtime.spawn(async move {
        let name = signals.termination().await;
        if let Some(draining) = draining {
            draining.send_replace(true);
        }
        tokio::select! {
            () = log_running(name, &worker) => {}
            // A worker that does not answer is not waited for.
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
        }
        worker.send(Command::Drain(DRAIN_MAX));
        loop {
            let name = signals.termination().await;
            tracing::warn!(event = "drain.cut_short", "{name} again: ending at once");
            worker.send(Command::Drain(Duration::ZERO));
            second.send_replace(true);
        }
    });
    SecondSignal(is_second)
}

/// Logs what the end waits for.
async fn log_running(signal: &str, worker: &Handle) {
    let Some((node, sockets)) = worker.status().await else { return };
    let (transactions, requests) = (node.transactions, sockets.requests_waiting);
    if transactions == 0 && requests == 0 {
        return tracing::info!(event = "daemon.ending", "{signal}: ending, as no transaction runs");
    }
    tracing::warn!(
        event = "drain.waiting",
        transactions,
        requests,
        "{signal}: waiting at most {} s for running transactions and open requests; a second signal ends the sidecar \
         at once",
        DRAIN_MAX.as_secs()
    );
}

/// Closes the store. No acknowledged commit depends on this, so the wait has a limit and ends when `signal` is ready.
pub(super) async fn close_store<T>(store: &dyn Storage, signal: impl Future<Output = T>) {
    tokio::select! {
        // `close` must begin even if the signal has come already. Otherwise dropping the store would wait for its disk.
        biased;
        closed = tokio::time::timeout(CLOSE_MAX, store.close()) => {
            if closed.is_err() {
                tracing::warn!(event = "store.not_closed", "the store was not closed within {} s", CLOSE_MAX.as_secs());
            }
        }
        _ = signal => {}
    }
}
