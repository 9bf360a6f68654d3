//! The samples of memory, disk and counts during a soak.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::Serialize;

use crate::sidecar::Sidecar;
use crate::{BenchError, process};

/// The bytes of a block, as `stat` counts blocks.
const BLOCK_BYTES: u64 = 512;

/// One sample.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Sample {
    /// Time since the clients started.
    pub(super) seconds: f64,
    /// Transactions committed since the clients started.
    pub(super) transactions: u64,
    /// Memory of the sidecar.
    pub(super) resident_bytes: u64,
    /// Blocks of the store's files.
    pub(super) disk_bytes: u64,
    /// Versions in the sidecar's index.
    pub(super) index_versions: u64,
    /// Versions in the store.
    pub(super) store_versions: u64,
    /// Entries in the store's log.
    pub(super) log_entries: u64,
    /// Outcomes in the store.
    pub(super) outcomes: u64,
}

impl Sample {
    pub(super) fn take(
        sidecar: &Sidecar,
        store: &Path,
        seconds: f64,
        transactions: u64,
    ) -> Result<Self, BenchError> {
        let found = sidecar.inspect()?;
        let uncounted = || sidecar.process.failed("does not count its versions");
        let (usage, node) = (found.usage.ok_or_else(uncounted)?, found.node.ok_or_else(uncounted)?);
        Ok(Self {
            seconds,
            transactions,
            resident_bytes: process::resident_bytes(sidecar.process.pid()),
            disk_bytes: disk_bytes(store),
            index_versions: node.versions as u64,
            store_versions: usage.versions,
            log_entries: usage.log_entries,
            outcomes: usage.outcomes,
        })
    }
}

/// The disk space of all files below a directory. Files may disappear while they are counted.
fn disk_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => disk_bytes(&entry.path()),
        Ok(found) => found.blocks() * BLOCK_BYTES,
        Err(_) => 0,
    });
    bytes.sum()
}
