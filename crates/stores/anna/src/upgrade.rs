//! Lets sidecars of the format 1 run beside this one until they have ended.
//!
//! Such a sidecar finds no outcome in a log and no bucket in a ring, and raises no watermark. None can start once the store
//! has the format 2. So this incarnation writes as they do until their leases have stood still for some time.

use super::objects::read_max;
use super::{AnnaStore, names};
use aft_core::{Timestamp, TransactionId};
use aft_storage::StorageError;

/// Number of maintenance runs without a renewed lease after which the older sidecars count as ended.
pub(super) const QUIET_RUNS: u32 = 10;

/// How far the upgrade has come.
pub(super) enum Upgrade {
    /// Older sidecars may run. Has the counters in their leases, and the number of runs that found the same ones.
    Waiting { leases: Vec<(String, u64)>, quiet_runs: u32 },
    /// They have ended. The next commit tells the time.
    Ended,
    /// No older sidecar has met an id that was made after this time.
    Over(Timestamp),
}

impl Default for Upgrade {
    fn default() -> Self {
        Self::Waiting { leases: Vec::new(), quiet_runs: 0 }
    }
}

impl Upgrade {
    /// Whether older sidecars may still run.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self, Self::Waiting { .. })
    }

    /// Whether the log may hold the outcome of an id. `now` is the timestamp of its commit.
    pub(super) fn admits(&mut self, id: &TransactionId, now: Timestamp) -> bool {
        match self {
            Self::Waiting { .. } => false,
            Self::Ended => {
                *self = Self::Over(now);
                false
            }
            Self::Over(since) => id.created_ns().is_some_and(|made| made >= since.0),
        }
    }
}

impl AnnaStore {
    /// Ends the upgrade at once if no other node has a log of the format 1.
    pub(super) async fn begin_upgrade(&self) {
        // After an error, the maintenance runs look again.
        if self.older_leases().await.is_ok_and(|leases| leases.is_empty()) {
            self.end_upgrade(Upgrade::Over(Timestamp(0)));
        }
    }

    /// Ends the upgrade when the older sidecars have been quiet for long enough.
    pub(super) async fn follow_upgrade(&self) -> Result<(), StorageError> {
        if !self.upgrade.lock().is_waiting() {
            return Ok(());
        }
        let found = self.older_leases().await?;
        let has_ended = match &mut *self.upgrade.lock() {
            Upgrade::Waiting { leases, quiet_runs } => {
                *quiet_runs = if *leases == found { *quiet_runs + 1 } else { 0 };
                *leases = found;
                *quiet_runs >= QUIET_RUNS
            }
            _ => false,
        };
        if has_ended {
            self.end_upgrade(Upgrade::Ended);
        }
        Ok(())
    }

    fn end_upgrade(&self, end: Upgrade) {
        *self.upgrade.lock() = end;
        self.incarnation().reuse_names();
    }

    /// The other nodes with a log of the format 1, and the counters in their leases.
    async fn older_leases(&self) -> Result<Vec<(String, u64)>, StorageError> {
        let mut leases = Vec::new();
        for extent in self.proposer.catalog.directory.logs(&*self.kv).await?.logs {
            let node = &extent.chain.name.log.node;
            if extent.chain.rings() == 0 && *node != self.options.node {
                leases.push((node.clone(), read_max(&*self.kv, &names::lease(node)).await?));
            }
        }
        Ok(leases)
    }
}
