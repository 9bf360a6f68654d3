//! Keeps the outcomes of ids that a sidecar of the format 1 may have met out of the logs.
//!
//! Such a sidecar has raised no watermark, so only an id's own objects tell what it has promised. All of them are stopped before
//! this one starts, and none can start once the store has the format 2.

use super::AnnaStore;
use aft_core::{Timestamp, TransactionId};
use aft_storage::StorageError;

/// Since when no sidecar of the format 1 has run.
#[derive(Default)]
pub(super) enum Upgrade {
    /// One may have run until this sidecar started. The next commit tells the time.
    #[default]
    Ended,
    /// None has met an id that was made after this time.
    Over(Timestamp),
}

impl Upgrade {
    /// Whether the log may hold the outcome of an id. `now` is the timestamp of its commit.
    pub(super) fn admits(&mut self, id: &TransactionId, now: Timestamp) -> bool {
        match self {
            Self::Ended => {
                *self = Self::Over(now);
                false
            }
            Self::Over(since) => id.created_ns().is_some_and(|made| made >= since.0),
        }
    }
}

impl AnnaStore {
    /// Admits all ids if no other node has a log of the format 1.
    pub(super) async fn begin_upgrade(&self) {
        // An error costs only the new names of the first commit.
        if self.has_older_logs().await.is_ok_and(|has_any| !has_any) {
            *self.upgrade.lock() = Upgrade::Over(Timestamp(0));
        }
        self.incarnation().reuse_names();
    }

    async fn has_older_logs(&self) -> Result<bool, StorageError> {
        let logs = self.proposer.catalog.directory.logs(&*self.kv).await?.logs;
        let mut others = logs.iter().filter(|log| log.chain.name.log.node != self.options.node);
        Ok(others.any(|log| log.chain.rings() == 0))
    }
}
