//! An item that keeps sidecars of release 0.1.0 out of a table of a newer format.
//!
//! Release 0.1.0 does not read the number of the format. It would see an empty table, and acknowledge commits that no newer
//! sidecar reads. But it reads its list of open logs before it serves clients, and ends if an entry of this list is damaged.
//! The fence is such an entry, and the error quotes the sort key of the fence.
//!
//! Release 0.2.0 ignores the fence. A conversion by that release deletes the fence, and the next newer sidecar writes it again.

use aws_sdk_dynamodb::Client;

use super::connect::{AwaitWithin, ConnectOptions};
use super::format::OPEN_LOGS;
use super::item::ItemKey;
use crate::OpenError;

/// The key of the fence. The item has no other attribute.
pub(super) fn key() -> ItemKey {
    ItemKey::new(OPEN_LOGS, "a newer aft has written this table; upgrade this aft")
}

impl ConnectOptions {
    /// Writes the fence unless the table has it. The table must have the number of its format first, because a table with
    /// open logs and without a number has the format 1.
    pub(super) async fn ensure_fence(&self, client: &Client) -> Result<(), OpenError> {
        let (fence, table) = (key(), &self.table);
        let logs = self.partition(client, OPEN_LOGS).await?;
        if logs.iter().any(|log| ItemKey::read(log).is_ok_and(|found| found == fence)) {
            return Ok(());
        }
        let request = client.put_item().table_name(table).set_item(Some(fence.item()));
        let written = self.answered(request.send().await_within().await)?;
        let what = format!("write to the table {table:?}");
        match written.map_err(|(status, error)| self.why(&what, status, &error)) {
            // `aft inspect` and `aft export` work with the permission to read.
            Err(why @ OpenError::Forbidden(_)) => {
                tracing::warn!(
                    event = "format.not_fenced",
                    "nothing keeps sidecars of release 0.1.0 out of the table: {why}"
                );
                Ok(())
            }
            written => written.map(drop),
        }
    }
}
