//! Notices that a store's server was restarted or replaced.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts how often the history of the server has changed. See [`Storage::failovers`](crate::Storage::failovers).
///
/// A log position does not suffice for that. A node that reads the log from its beginning has no position, and may have made
/// commits since the last failover.
#[derive(Debug, Default)]
pub struct Histories {
    /// The history that the server has named last. 0 before the first one.
    last: AtomicU64,
    changes: AtomicU64,
}

impl Histories {
    /// Notes the history that the server names now. Returns whether the history has changed.
    pub fn note(&self, history: u64) -> bool {
        let before = self.last.swap(history, Ordering::Relaxed);
        let has_changed = before != 0 && before != history;
        self.changes.fetch_add(has_changed.into(), Ordering::Relaxed);
        has_changed
    }

    /// The history that the server has named last. 0 before the first one.
    pub fn present(&self) -> u64 {
        self.last.load(Ordering::Relaxed)
    }

    /// Number of changes so far.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }
}
