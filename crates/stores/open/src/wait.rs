//! Waits for the servers of a store.

use std::fmt::Display;
use std::time::Duration;

use super::StoreError;
use aft_storage::clock::since_boot;

/// How long the sidecar tries to open a store whose servers do not answer.
const WAIT_MAX: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(500);
/// Time between two log lines about the same silence.
const REMINDER: Duration = Duration::from_secs(10);

/// Opens a store. Tries again while `is_away` says that the servers may answer later.
pub(super) async fn until_available<S, E: Display>(
    servers: &str,
    is_away: impl Fn(&E) -> bool,
    open: impl AsyncFnMut() -> Result<S, E>,
) -> Result<S, StoreError> {
    available_within(WAIT_MAX, servers, is_away, open).await
}

/// Like [`until_available`], with another time limit.
pub(super) async fn available_within<S, E: Display>(
    wait_max: Duration,
    servers: &str,
    is_away: impl Fn(&E) -> bool,
    mut open: impl AsyncFnMut() -> Result<S, E>,
) -> Result<S, StoreError> {
    let began = since_boot();
    let mut reminder = Duration::ZERO;
    loop {
        let why = match open().await {
            Ok(store) => return Ok(store),
            Err(why) if is_away(&why) => why,
            Err(why) => return Err(StoreError::Unusable(why.to_string())),
        };
        let waited = since_boot().saturating_sub(began);
        if waited >= wait_max {
            return Err(StoreError::Away { why: why.to_string(), waited });
        }
        if waited >= reminder {
            tracing::warn!(
                event = "store.awaited",
                code = "STORE_UNAVAILABLE",
                "waiting for {servers} since {} s: {why}",
                waited.as_secs()
            );
            reminder = waited + REMINDER;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
