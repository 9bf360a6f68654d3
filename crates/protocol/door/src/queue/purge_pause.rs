//! Pauses a group while an operator drops its messages. A busy worker near the store would otherwise win each race for them.
//!
//! The pause has the key of an operator's pause, but it has a value of its own, and a lifetime in case
//! its node dies.

use std::time::Duration;

use bytes::Bytes;

use super::access::{Context, Result};
use super::change::{Change, Tries};
use super::group::is_far_ahead;
use aft_node::{Lifetime, NewValue, ReadValue};

const MARK: &[u8] = b"purge";
const LIFETIME: Duration = Duration::from_secs(10);

pub(super) fn is_for_purge(pause: &Bytes) -> bool {
    pause == MARK
}

/// Whether a purge has left a pause behind whose end comes from a wrong clock.
pub(super) fn is_stranded(pause: &ReadValue, now_ns: u64) -> bool {
    pause.value.as_ref().is_some_and(is_for_purge) && is_far_ahead(pause.expires.0, now_ns)
}

pub(super) async fn begin(cx: Context<'_>) -> Result<()> {
    write(cx, NewValue { value: Bytes::from_static(MARK), lifetime: Lifetime::For(LIFETIME) }).await
}

pub(super) async fn end(cx: Context<'_>) {
    if let Err(failure) = write(cx, NewValue::DELETION).await {
        tracing::debug!(
            group = cx.group.name(),
            "the pause of a purge ends with its lifetime: {}",
            failure.detail
        );
    }
}

/// Leaves an operator's pause as it is.
async fn write(cx: Context<'_>, value: NewValue) -> Result<()> {
    let key = cx.group.pause_key();
    let mut tries = Tries::new(cx.task);
    loop {
        let outcome = async {
            let stored = tries.read(vec![key.clone()]).await?.pop().and_then(|read| read.value);
            if !stored.as_ref().is_none_or(is_for_purge) {
                return Ok(());
            }
            let mut change = Change::default();
            change.guard(key.clone(), stored);
            change.write(key.clone(), value.clone());
            tries.commit(change).await
        };
        let outcome = outcome.await;
        if tries.end(outcome).await?.is_some() {
            return Ok(());
        }
    }
}
