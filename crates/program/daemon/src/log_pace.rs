//! The pause between two scans of the store's log.
//!
//! Some stores charge for each request. There, an idle sidecar whose peers all answer reads the log rarely: the peers announce
//! their commits, so a scan finds only those of other programs. A request, an announced commit or a silent peer ends the rest.
//!
//! A store with a [signal](LogSignal) tells of all commits itself. There, an idle sidecar rests for longer, and needs no peers.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::worker::Handle;
use aft_config::Config;
use aft_node::{ReadCounts, Status};
use aft_ops::store_health::StoreHealth;
use aft_storage::{LogSignal, Storage};
use aft_store_open::StorageKind;

/// Pause after the end of the commit log was reached, before the log is read again.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same pause while a client waits for the log.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Number of intervals in the pause of a resting sidecar.
const REST_INTERVALS: u32 = 10;
/// Number of intervals without activity after which a sidecar rests.
const QUIET_INTERVALS: u32 = 5;
/// The same on a store with a signal. Its writers go on with their garbage for some seconds, and need scans of all nodes for that.
const SIGNAL_QUIET_INTERVALS: u32 = 10;
/// Least number of intervals in a rest on a store with a signal. The scans find only what the signal has missed.
const SIGNAL_REST_INTERVALS_MIN: u64 = 30;
/// A rest on such a store has this many intervals for each read of a scan. So the cost of a rest does not grow with the cluster.
const INTERVALS_PER_READ: u64 = 2;

/// All that ends a rest on a store with a signal when it changes. Requests that read and write nothing are not among it, because
/// each executor of Cloudburst sends one each second.
#[derive(Default, PartialEq)]
struct Signs {
    changes: u64,
    reads: ReadCounts,
    commits: u64,
    /// A peer that has died may have left commits that nothing has announced.
    members_silent: usize,
}

/// Decides when the log is read next.
pub(crate) struct LogPace {
    may_rest: bool,
    /// The numbers of requests and of announced commits at the last look.
    activity: (u64, u64),
    signs: Signs,
    /// Number of intervals since the last activity.
    quiet: u32,
}

impl LogPace {
    pub(crate) fn new(config: &Config) -> Self {
        let is_charged = matches!(config.store.kind, StorageKind::DynamoDb | StorageKind::S3);
        // After a pause of about this time, the horizon may have passed the node.
        let pause_max = config.transactions.txn_lifetime + config.cluster.clock_bound;
        let may_rest = is_charged && pause_max >= 3 * REST_INTERVALS * INTERVAL;
        Self { may_rest, activity: (0, 0), signs: Signs::default(), quiet: 0 }
    }

    /// Waits until the next scan is due. All fresh reads that arrive during one scan share the next one.
    pub(crate) async fn pause(
        &mut self,
        worker: &Handle,
        store: &dyn Storage,
        health: &StoreHealth,
    ) {
        tokio::select! {
            () = worker.log_scan_urgent() => {}
            () = self.regular_pause(worker, store, health) => {}
        }
    }

    async fn regular_pause(&mut self, worker: &Handle, store: &dyn Storage, health: &StoreHealth) {
        sleep(INTERVAL_MIN).await;
        let mut pause = INTERVAL.saturating_sub(INTERVAL_MIN);
        if store.log_signal().is_some() {
            return self.pause_by_signal(pause, worker, store, health).await;
        }
        for _ in 0..REST_INTERVALS {
            let is_wanted = timeout(pause, worker.log_scan_wanted()).await.is_ok();
            if is_wanted || !self.may_rest || !health.is_log_read() || !self.is_idle(worker).await {
                return;
            }
            health.excuse(REST_INTERVALS * INTERVAL);
            pause = INTERVAL;
        }
    }

    async fn pause_by_signal(
        &mut self,
        mut pause: Duration,
        worker: &Handle,
        store: &dyn Storage,
        health: &StoreHealth,
    ) {
        for intervals in 1.. {
            if timeout(pause, worker.log_scan_wanted()).await.is_ok() || !health.is_log_read() {
                return;
            }
            let Some(signal) = store.log_signal() else { return };
            let Some((status, _)) = worker.status().await else { return };
            let rest = (signal.scan_reads * INTERVALS_PER_READ).max(SIGNAL_REST_INTERVALS_MIN);
            if !self.stays_quiet(signal, &status) || intervals >= rest {
                return;
            }
            // The store has answered, and has nothing new.
            health.note_log(&Ok(()));
            pause = INTERVAL;
        }
    }

    fn stays_quiet(&mut self, signal: LogSignal, status: &Status) -> bool {
        let signs = Signs {
            changes: signal.changes,
            reads: status.reads,
            commits: status.commits_told + status.gossip.commits_received,
            members_silent: status.members_silent.len(),
        };
        let is_quiet = signs == self.signs && status.transactions == 0;
        self.signs = signs;
        self.quiet = if is_quiet { self.quiet.saturating_add(1) } else { 0 };
        self.quiet >= SIGNAL_QUIET_INTERVALS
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
