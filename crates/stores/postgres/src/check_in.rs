//! The [check-in](aft_storage::Storage::check_in) of an ephemeral sidecar. It takes one statement.

use aft_core::refuse_newer;
use aft_storage::{ClockReading, Storage, StorageError};

use crate::{FORMAT, PostgresStore};

impl PostgresStore {
    pub(crate) async fn read_status(&self) -> Result<ClockReading, StorageError> {
        self.standbys.expect_no_log();
        let asked = self.server.runtime.since_boot();
        let status = self.ask_status().await?;
        let answered = self.server.runtime.since_boot();
        refuse_newer(status.format, FORMAT.unsigned_abs().into(), || "PostgreSQL".to_owned())?;
        if status.is_standby || status.is_log_copied {
            // A read of the log leaves a standby, renumbers a copied log, and notes the history afterwards.
            self.log_end().await?;
        } else {
            self.histories.note(status.history);
        }
        let slack = answered.saturating_sub(asked);
        let reading = ClockReading { wall_ns: status.wall_ns, slack };
        self.note_status(status);
        // The read of the log may have taken long.
        Ok(reading.after(self.server.runtime.since_boot().saturating_sub(answered)))
    }
}
