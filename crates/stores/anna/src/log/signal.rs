//! One counter that all writers raise, so that an idle sidecar reads one object in place of all logs.
//!
//! Anna keeps the time of each read for ever, and a log scan reads a dozen objects for each log. The counter only says when a
//! scan is worth its cost. No promise rests on the counter: a request that needs a scan gets a real one.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::kv::KeyValue;
use crate::names::CHANGES;
use crate::objects::{max_register, read_max};
use aft_storage::{LogSignal, StorageError};

/// This incarnation's view of the counter.
#[derive(Default)]
pub(crate) struct Signal {
    /// The counter as it was read last.
    seen: AtomicU64,
    /// Whether the last read of the counter has succeeded.
    is_current: AtomicBool,
    /// Whether this incarnation has changed the store since the last maintenance run.
    has_changed: AtomicBool,
    /// How often this incarnation has wanted log scans for itself.
    wishes: AtomicU64,
    /// Number of reads of the last log scan, if it had found nothing.
    scan_reads: AtomicU64,
}

impl Signal {
    /// Announces a change before it is made, because this process may die right afterwards. The change does not wait for that.
    pub(crate) fn announce(&self, kv: &dyn KeyValue) {
        if !self.has_changed.swap(true, Ordering::Relaxed) {
            kv.put_detached(CHANGES, max_register(self.seen.load(Ordering::Relaxed) + 1));
        }
    }

    /// Reads the counter. Raises the counter after own changes, because their announcement may have been lost.
    pub(crate) async fn refresh(&self, kv: &dyn KeyValue) -> Result<(), StorageError> {
        let read = read_max(kv, CHANGES).await;
        self.is_current.store(read.is_ok(), Ordering::Relaxed);
        let seen = read?;
        self.seen.store(seen, Ordering::Relaxed);
        if !self.has_changed.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let raised = kv.put(CHANGES, max_register(seen + 1)).await;
        self.has_changed.fetch_or(raised.is_err(), Ordering::Relaxed);
        self.seen.fetch_max(seen + 1, Ordering::Relaxed);
        raised
    }

    /// Raises the counter if this incarnation has changes since the last maintenance run.
    pub(crate) async fn raise(&self, kv: &dyn KeyValue) -> Result<(), StorageError> {
        match self.has_changed.load(Ordering::Relaxed) {
            true => self.refresh(kv).await,
            false => Ok(()),
        }
    }

    /// Wakes this sidecar alone.
    pub(crate) fn want_scans(&self) {
        self.wishes.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn note_scan(&self, reads: u64) {
        self.scan_reads.store(reads, Ordering::Relaxed);
    }

    /// `None` while the counter cannot be read.
    pub(crate) fn current(&self) -> Option<LogSignal> {
        self.is_current.load(Ordering::Relaxed).then(|| LogSignal {
            changes: self.seen.load(Ordering::Relaxed) + self.wishes.load(Ordering::Relaxed),
            scan_reads: self.scan_reads.load(Ordering::Relaxed),
        })
    }
}
