//! Ends a child that can no longer reach its store. The next request of a client starts a new child, which can.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::DRAIN_MAX;
use super::holder::Holder;
use crate::health::SidecarHealth;
use crate::reload::Loaded;
use crate::restores::Replacement;
use crate::sidecar::open_store;
use crate::worker::Command;
use aft_store_open::StoreError;

/// Pause between two looks whether the check-ins fail.
const CHECK_IN_PAUSE: Duration = Duration::from_millis(100);
/// While a child has requests, it checks in more often than this.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// Pause between two trial logins, so that a store in trouble gets few further connections.
const LOGIN_PAUSE: Duration = Duration::from_secs(1);

/// A child also ends when its embedded store was only moved.
pub(super) fn replacement(holder: Holder, data_dir: PathBuf) -> Arc<Replacement> {
    Replacement::new(move || {
        let is_lost = holder.has_lost_store(&data_dir);
        if is_lost {
            let path = data_dir.display();
            tracing::warn!(
                event = "child.store_replaced",
                "ending, because the store in {path} was moved, deleted or replaced"
            );
        }
        is_lost
    })
}

/// Ends the child when its server answers, but refuses a new connection. An open connection may still work then, but
/// the child would have no further ones for its threads and for hints.
pub(super) async fn end_when_refused(loaded: Loaded, health: Arc<SidecarHealth>) {
    let mut was_stalled = false;
    let mut refused_logins = 0;
    let why = loop {
        sleep(CHECK_IN_PAUSE).await;
        // A store repeats a refused login until its time limit. The first request after a pause waits, too, but not for long.
        let is_stalled = is_stalled(&health).await;
        let stays_stalled = std::mem::replace(&mut was_stalled, is_stalled) && is_stalled;
        let refused_now = health.store.storage.refused_logins();
        let was_refused = std::mem::replace(&mut refused_logins, refused_now) < refused_now;
        if health.store.health.is_log_read() && !stays_stalled && !was_refused {
            continue;
        }
        let loaded = loaded.clone();
        if let Ok(Some(why)) = tokio::task::spawn_blocking(move || refusal(loaded)).await {
            break why;
        }
        sleep(LOGIN_PAUSE).await;
    };
    tracing::warn!(
        event = "child.refused",
        "ending, so that the client asks for the address again: {why}"
    );
    health.worker.send(Command::Drain(DRAIN_MAX));
}

/// Whether requests wait, although the store has not answered a check-in within [`SILENCE_MAX`].
async fn is_stalled(health: &SidecarHealth) -> bool {
    health.store.health.answer_age() > SILENCE_MAX
        && health.worker.status().await.is_some_and(|(_, sockets)| sockets.requests_waiting > 0)
}

/// Why the store refuses a new sidecar. `None` if it accepts one, or is away.
fn refusal(mut loaded: Loaded) -> Option<String> {
    loaded.config.store.create = false;
    // The future that opens a store cannot change its thread, and its connections end with this runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let opened = runtime.block_on(async { open_store(&loaded, runtime.handle()).await.map(drop) });
    match opened {
        Err(StoreError::Unusable(why)) => Some(why),
        _ => None,
    }
}
