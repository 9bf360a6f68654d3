//! The sidecar's looks at the store's [horizon](aft_storage::horizon).

use aft_node::Node;
use aft_ops::logging::LogOnChange;
use aft_storage::horizon::{Horizon, HorizonKeeper, Retention};
use aft_storage::{ClockReading, Storage, StorageError, clock};

use super::worker::{Command, Handle};

/// Reads and raises the horizon when that is due, and tells the node.
pub(super) struct HorizonLooks {
    keeper: HorizonKeeper,
    own: Retention,
    /// The stored times that the log has named last.
    logged: Retention,
    error_log: LogOnChange<StorageError>,
}

impl HorizonLooks {
    pub(super) fn new(node: &Node) -> Self {
        let own = node.config().retention();
        let error_log = LogOnChange::new("cannot read the store's times for garbage collection");
        Self { keeper: HorizonKeeper::of_sidecar(own), own, logged: own, error_log }
    }

    /// The look before the node reads the log and serves. After a failure, the first log scan looks again.
    pub(super) async fn at_start(&mut self, store: &dyn Storage, node: &mut Node) {
        let reading = if store.profile().is_shared { store.clock().await } else { None };
        if let Some(horizon) = self.look(store, reading).await.flatten() {
            node.start_at_horizon(horizon);
        }
    }

    /// The look after the last page of a log scan, or after a check-in. Returns `false` if the look was due and has failed.
    pub(super) async fn after_scan(
        &mut self,
        store: &dyn Storage,
        reading: Option<ClockReading>,
        worker: &Handle,
    ) -> bool {
        let Some(found) = self.look(store, reading).await else { return false };
        found.into_iter().for_each(|horizon| worker.send(Command::StoreHorizon(horizon)));
        true
    }

    async fn look(
        &mut self,
        store: &dyn Storage,
        reading: Option<ClockReading>,
    ) -> Option<Option<Horizon>> {
        let found = self.keeper.look(store, reading, clock::since_boot()).await;
        let found = self.error_log.note(found)?;
        found.iter().for_each(|horizon| self.log_longer_times(horizon.retention));
        Some(found)
    }

    /// An operator who has shortened an option would otherwise wonder why the store does not shrink.
    fn log_longer_times(&mut self, stored: Retention) {
        let kept = stored.longest(self.own);
        if std::mem::replace(&mut self.logged, kept) != kept && kept != self.own {
            tracing::info!(
                event = "garbage.kept_longer",
                "garbage stays for longer than this sidecar's options say, because the store keeps {kept}; see aft retention"
            );
        }
    }
}
