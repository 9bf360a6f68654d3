//! Ends a sidecar when another embedded store has taken the place of its own, as after a restore.
//!
//! The open store refuses commits then, but its reads would show data that the operator has replaced.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::worker::{Command, Handle};
use aft_storage::Storage;
use aft_store_embedded::fingerprint;

/// Pause between two looks at the directory.
const PAUSE: Duration = Duration::from_millis(250);

/// Tells whether the directory still has the store that this process has opened.
pub(super) struct Replacement {
    look: Box<dyn Fn() -> bool + Send + Sync>,
    is_seen: AtomicBool,
}

impl Replacement {
    pub(super) fn new(look: impl Fn() -> bool + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { look: Box::new(look), is_seen: AtomicBool::new(false) })
    }

    /// A store that is only moved away may be put back, so a daemon stays.
    pub(super) fn for_daemon(store: Arc<dyn Storage>, data_dir: PathBuf) -> Arc<Self> {
        let own = fingerprint(&data_dir);
        let has_other = move || fingerprint(&data_dir).is_some_and(|found| Some(found) != own);
        Self::new(move || has_other() && store.commit_refusal().is_some())
    }

    /// Looks at the directory, unless an earlier look has found another store.
    pub(super) fn has_happened(&self) -> bool {
        if !self.is_seen() && (self.look)() {
            self.is_seen.store(true, Ordering::Relaxed);
        }
        self.is_seen()
    }

    pub(super) fn is_seen(&self) -> bool {
        self.is_seen.load(Ordering::Relaxed)
    }

    pub(super) async fn end_worker(self: Arc<Self>, worker: Handle) {
        while !self.has_happened() {
            tokio::time::sleep(PAUSE).await;
        }
        worker.send(Command::Drain(Duration::ZERO));
    }
}
