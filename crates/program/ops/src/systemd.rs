//! Notifications for systemd (`Type=notify`, `WatchdogSec=`). Without systemd's environment variables, nothing is sent.

use std::time::Duration;

use sd_notify::NotifyState;

/// Number of keep-alive messages within one watchdog period. So one late message does not end the sidecar.
const MESSAGES_PER_PERIOD: u32 = 3;

/// Reports that the daemon serves. Blocks while systemd does not read its socket.
pub fn notify_ready() {
    notify(NotifyState::Ready);
}

/// Makes systemd restart a daemon that hangs.
///
/// The state of the store should not count, because a restart of the daemon does not repair the store.
pub struct Watchdog {
    period: Duration,
}

impl Watchdog {
    /// `None` if systemd does not watch this process.
    pub fn of_this_process() -> Option<Self> {
        sd_notify::watchdog_enabled().map(|period| Self { period })
    }

    /// Sends a keep-alive message, and waits until the next one is due.
    pub async fn feed(&self) {
        let _ = tokio::task::spawn_blocking(|| notify(NotifyState::Watchdog)).await;
        tokio::time::sleep(self.period / MESSAGES_PER_PERIOD).await;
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
