//! Free space of the disk.
//!
//! The store refuses commits while there is still enough space to finish all work that has begun. So a full
//! disk only stops new commits.

use std::sync::Arc;

use super::machine::{Machine, Space};

/// Measures the free space of the disk that holds a store.
#[derive(Debug, Clone)]
pub(super) struct DiskSpace {
    pub machine: Arc<dyn Machine>,
    /// Free bytes that commits must leave.
    pub reserve_bytes: u64,
}

impl DiskSpace {
    /// Number of free bytes. `u64::MAX` if the system does not report it.
    pub fn free(&self) -> u64 {
        self.machine.space().map_or(u64::MAX, |space| space.free)
    }

    /// Number of bytes that commits may still use. `unflushed_bytes` is the amount of data that the engine
    /// will write a second time, from the journal into data files. If the system does not report the free
    /// space, the result is `u64::MAX`, and only a failed write shows that the disk is full.
    pub fn free_for_commits(&self, unflushed_bytes: u64) -> u64 {
        let Some(Space { free, total }) = self.machine.space() else {
            return u64::MAX;
        };
        // The space for merging data files grows with the store. The size of the disk serves as an estimate
        // for the size of the store.
        let for_merging = (total / 64).min(256 << 20);
        free.saturating_sub(self.reserve_bytes)
            .saturating_sub(for_merging)
            .saturating_sub(unflushed_bytes)
    }
}
