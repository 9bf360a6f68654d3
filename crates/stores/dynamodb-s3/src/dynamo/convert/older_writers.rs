//! Notices sidecars of the format 1 that still run. They do not read the number of the format again, so their commits would be
//! lost. Each of them increments a counter in the list of open logs.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use super::{Conversion, old_items};
use crate::OpenError;
use crate::dynamo::format::OPEN_LOGS;
use crate::dynamo::item::{self, Item, ItemKey};

/// Time in which a sidecar of the format 1 increments its counter at least twice.
const HEARTBEATS: Duration = Duration::from_secs(11);

/// For each open log, the address of its writer and the writer's counter.
type Heartbeats = BTreeMap<String, (String, u64)>;

impl Conversion<'_> {
    /// Fails if a heartbeat shows that a sidecar of the format 1 still runs. Its commits would be lost.
    pub(super) async fn refuse_older_writers(&self) -> Result<(), OpenError> {
        let before = self.heartbeats().await?;
        if before.is_empty() {
            return Ok(());
        }
        let table = &self.connection.table;
        tracing::info!(
            event = "format.checking_writers",
            "checking whether a sidecar of an older aft still uses the table {table:?}"
        );
        sleep(HEARTBEATS).await;
        let after = self.heartbeats().await?;
        match after.iter().find(|(log, beat)| before.get(*log) != Some(*beat)) {
            None => Ok(()),
            Some((_, (node, _))) => Err(OpenError::Away(format!(
                "a sidecar of an older aft (at {node}) still uses the table {table:?}; stop all older sidecars first"
            ))),
        }
    }

    async fn heartbeats(&self) -> Result<Heartbeats, OpenError> {
        let read = || self.connection.partition(self.client, OPEN_LOGS);
        let logs = self.patiently(read).await?;
        let beat = |log: &Item| {
            let beat = item::number_of(log, "beat")?;
            Some((ItemKey::read(log).ok()?.sk, (old_items::text_of(log, "node"), beat)))
        };
        Ok(logs.iter().filter_map(beat).collect())
    }
}
