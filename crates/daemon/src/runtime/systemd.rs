//! Notifications for systemd (`Type=notify`, `WatchdogSec=`). Without systemd's environment variables, nothing is sent.

use sd_notify::NotifyState;

use super::worker::Handle;

/// Number of keep-alive messages within one watchdog period. So one late message does not end the sidecar.
const MESSAGES_PER_PERIOD: u32 = 3;

/// Reports that the daemon serves. Blocks while systemd does not read its socket.
pub(super) fn notify_ready() {
    notify(NotifyState::Ready);
}

/// Sends keep-alive messages while the worker answers. So systemd restarts a sidecar whose worker hangs.
///
/// The state of the store does not count, because a restart of the sidecar does not repair the store.
pub(super) async fn feed_watchdog(worker: Handle) {
    let Some(period) = sd_notify::watchdog_enabled() else { return };
    while worker.status().await.is_some() {
        let _ = tokio::task::spawn_blocking(|| notify(NotifyState::Watchdog)).await;
        tokio::time::sleep(period / MESSAGES_PER_PERIOD).await;
    }
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(
            event = "systemd.not_notified",
            "cannot notify systemd at the socket that NOTIFY_SOCKET names: {error}"
        );
    }
}
