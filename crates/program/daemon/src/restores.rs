//! Ends a daemon when another embedded store has taken the place of its own, as after a restore.
//!
//! The open store refuses commits then, but its reads would show data that the operator has replaced. A store that is only moved
//! away may be put back, so the daemon stays.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::worker::{Command, Handle};
use aft_storage::Storage;
use aft_store_embedded::fingerprint;

/// Pause between two looks at the directory.
const PAUSE: Duration = Duration::from_millis(250);

/// Watches `data_dir`. The result gets this path before the worker drains.
pub(super) fn end_when_replaced(
    runtime: &tokio::runtime::Runtime,
    (store, data_dir): (Arc<dyn Storage>, PathBuf),
    worker: Handle,
) -> oneshot::Receiver<PathBuf> {
    let (own, (replaced, is_replaced)) = (fingerprint(&data_dir), oneshot::channel());
    runtime.spawn(async move {
        let has_other = || fingerprint(&data_dir).is_some_and(|found| Some(found) != own);
        while !(has_other() && store.commit_refusal().is_some()) {
            tokio::time::sleep(PAUSE).await;
        }
        // The sidecar may have ended for another reason.
        let _ = replaced.send(data_dir);
        worker.send(Command::Drain(Duration::ZERO));
    });
    is_replaced
}
