//! The pause between two scans of the store's log.
//!
//! Some stores charge for each request. There, an idle sidecar whose peers all answer reads the log rarely: the peers announce
//! their commits, so a scan finds only those of other programs. A request, an announced commit or a silent peer ends the rest.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::worker::Handle;
use aft_config::Config;
use aft_ops::store_health::StoreHealth;
use aft_store_open::StorageKind;

/// Pause after the end of the commit log was reached, before the log is read again.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same pause while a client waits for the log.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Number of intervals in the pause of a resting sidecar.
const REST_INTERVALS: u32 = 10;
/// Number of intervals without activity after which a sidecar rests.
const QUIET_INTERVALS: u32 = 5;

/// Decides when the log is read next.
pub(crate) struct LogPace {
    may_rest: bool,
    /// The numbers of requests and of announced commits at the last look.
    activity: (u64, u64),
    /// Number of intervals since the last activity.
    quiet: u32,
}

impl LogPace {
    pub(crate) fn new(config: &Config) -> Self {
        let is_charged = matches!(config.store.kind, StorageKind::DynamoDb | StorageKind::S3);
        // After a pause of about this time, the horizon may have passed the node.
        let pause_max = config.transactions.txn_lifetime + config.cluster.clock_bound;
        let may_rest = is_charged && pause_max >= 3 * REST_INTERVALS * INTERVAL;
        Self { may_rest, activity: (0, 0), quiet: 0 }
    }

    /// Waits until the next scan is due. All fresh reads that arrive during one scan share the next one.
    pub(crate) async fn pause(&mut self, worker: &Handle, health: &StoreHealth) {
        tokio::select! {
            () = worker.log_scan_urgent() => {}
            () = self.regular_pause(worker, health) => {}
        }
    }

    async fn regular_pause(&mut self, worker: &Handle, health: &StoreHealth) {
        sleep(INTERVAL_MIN).await;
        let mut pause = INTERVAL.saturating_sub(INTERVAL_MIN);
        for _ in 0..REST_INTERVALS {
            let is_wanted = timeout(pause, worker.log_scan_wanted()).await.is_ok();
            if is_wanted || !self.may_rest || !health.is_log_read() || !self.is_idle(worker).await {
                return;
            }
            health.excuse(REST_INTERVALS * INTERVAL);
            pause = INTERVAL;
        }
    }

    async fn is_idle(&mut self, worker: &Handle) -> bool {
        let Some((status, _)) = worker.status().await else { return false };
        let activity = (worker.requests(), status.gossip.commits_received);
        let has_peers = !status.members.is_empty() && status.members_silent.is_empty();
        let is_quiet = std::mem::replace(&mut self.activity, activity) == activity
            && status.transactions == 0
            && has_peers;
        self.quiet = if is_quiet { self.quiet.saturating_add(1) } else { 0 };
        self.quiet >= QUIET_INTERVALS
    }
}
