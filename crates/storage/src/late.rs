//! Refuses commits that arrive so late that the store may have forgotten an outcome of their transaction id.
//!
//! A sweep forgets outcomes that are older than [`Sweep::outcomes_before`]. A commit may have been sent before its id
//! was settled as aborted, or before another attempt of the id committed. If this commit arrived after the sweep, it
//! would find no outcome and take effect.
//!
//! Therefore a store that forgets outcomes refuses every commit with a timestamp before [`Sweep::late_before`]. This
//! refuses no current commit, because nodes stop repeating a commit long before it gets so old.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{StorageError, Sweep};
use aft_core::{Commit, Timestamp, TransactionId};

/// The time before which commits are too late, in nanoseconds since the Unix epoch. 0 means that no commit is too late.
#[derive(Debug, Default)]
pub struct LateCommitFence(AtomicU64);

impl LateCommitFence {
    /// Raises the fence to the sweep's limit. The store calls this before it forgets an outcome.
    pub fn raise(&self, sweep: &Sweep) {
        self.0.fetch_max(sweep.late_before.0, Ordering::SeqCst);
    }

    /// Lowers the fence to the sweep's limit if the limit is lower. The store calls this when a sweep begins.
    ///
    /// The clocks may have been set back since the last sweep. New commits then have lower timestamps and are not late.
    pub fn follow(&self, sweep: &Sweep) {
        let before = sweep.late_before.0;
        if before > 0 {
            self.0.fetch_min(before, Ordering::SeqCst);
        }
    }

    /// Whether the store must refuse this commit if its transaction id has no outcome.
    pub fn is_late(&self, commit: &Commit) -> bool {
        self.refuses(commit.version.timestamp)
    }

    /// Whether commits with this timestamp are too late.
    pub fn refuses(&self, timestamp: Timestamp) -> bool {
        timestamp.0 < self.0.load(Ordering::SeqCst)
    }
}

/// The error for an id that is too old to be settled.
pub fn too_old(id: &TransactionId) -> StorageError {
    StorageError::Forgotten(format!("{id} is so old that it may have had an outcome"))
}

/// The error for a commit that arrives too late.
pub fn too_late(commit: &Commit) -> StorageError {
    let id = commit.version.writer.transaction_id();
    StorageError::Forgotten(format!(
        "the commit of {id} arrived too late; another attempt may have taken effect, so check its keys before you repeat the work"
    ))
}
