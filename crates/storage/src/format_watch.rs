//! Notices that a newer version of aft has raised the number of a store's format while this process runs.

use std::time::Duration;

use parking_lot::Mutex;

use crate::StorageError;
use aft_core::NewerFormat;

/// Time between two reads of the number.
pub const FORMAT_READ_EACH: Duration = Duration::from_secs(10);

/// What the last read of the number has found.
#[derive(Debug, Default)]
pub struct FormatWatch {
    /// The time since boot of the last read. `None` before the first call of [`look`](Self::look).
    read_at: Mutex<Option<Duration>>,
    newer: Mutex<Option<NewerFormat>>,
}

impl FormatWatch {
    /// Runs `check` if that is due. `now` is the time since boot. The first call does not, because the store was just opened.
    ///
    /// # Errors
    /// [`StorageError::Newer`] for as long as the format is newer, or the reason why the number cannot be read.
    pub async fn look(
        &self,
        now: Duration,
        check: impl Future<Output = Result<(), StorageError>>,
    ) -> Result<(), StorageError> {
        let read_at = *self.read_at.lock().get_or_insert(now);
        if now >= read_at + FORMAT_READ_EACH {
            let newer = match check.await {
                Ok(()) => None,
                Err(StorageError::Newer(newer)) => Some(newer),
                Err(error) => return Err(error),
            };
            *self.newer.lock() = newer;
            *self.read_at.lock() = Some(now);
        }
        self.newer().map_or(Ok(()), |newer| Err(newer.into()))
    }

    /// The newer format, if the last read has found one.
    pub fn newer(&self) -> Option<NewerFormat> {
        self.newer.lock().clone()
    }
}
