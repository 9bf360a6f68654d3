//! Keeps a group whole on a store whose servers fail over one by one, as those of a Redis cluster do.
//!
//! Such a store can lose a commit and keep a later one. It can also keep a commit and lose one of its values.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::access::{Result, keys};
use super::group::GROUP_LIFETIME;
use crate::task::Task;
use aft_api::reserved::{ACKNOWLEDGED, GROUPS};
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::{Lifetime, NewValue, ReadValue, ValueSource};
use aft_storage::queue::{Group, HISTORY, STATES};

/// Reads keys of the queue. A read of a lost value fails until its key is written again, which would stop the group for good. So
/// this writes the keys again whose values a group can do without.
pub(super) async fn read(task: &Task, keys: Vec<Key>) -> Result<Vec<ReadValue>> {
    if task.shared.config.partial_loss_within.is_zero() {
        return task.get(None, keys).await;
    }
    match task.get(None, keys.clone()).await {
        Err(failure) if lacks_value(&failure) => {}
        reads => return reads,
    }
    // A node that is behind gets the same failure for a version that has been superseded and collected.
    task.refresh().await?;
    for key in &keys {
        let Some(value) = substitute(key.as_str()) else { continue };
        if task.get_one(None, key.clone()).await.is_err_and(|failure| lacks_value(&failure)) {
            tracing::warn!(event = "outbox.value_lost", %key, "the store has lost a record of a group, so its messages may come again");
            task.put(None, vec![(key.clone(), value)]).await?;
        }
    }
    task.get(None, keys).await
}

fn lacks_value(failure: &Failure) -> bool {
    failure.reason == "collected"
}

/// What stands in for a lost value. `None` for a payload and a declaration, which nothing replaces.
fn substitute(key: &str) -> Option<NewValue> {
    if let Some(names) = key.strip_prefix(ACKNOWLEDGED) {
        // The commit of an acknowledgement is there, and its value is empty. A history only counts.
        let is_history = names.ends_with(HISTORY);
        return Some(if is_history { NewValue::DELETION } else { Bytes::new().into() });
    }
    let names = key.strip_prefix(GROUPS)?;
    let is_declaration = !names.starts_with('.') && names.contains('.');
    let is_list = names.starts_with('.') && !names.starts_with(STATES);
    match (is_declaration, is_list) {
        (true, _) => None,
        (_, true) => Some(NewValue::DELETION),
        // An empty state has no consumers, so all leases end.
        _ => Some(NewValue { value: Bytes::new(), lifetime: Lifetime::For(GROUP_LIFETIME) }),
    }
}

/// Takes those messages out of `handled` that have an acknowledgement which the store could still lose. Their deletion might
/// outlive it, and no guard helps against a loss that comes later.
pub(super) async fn take_unsettled(
    task: &Task,
    handled: &mut Vec<String>,
    groups: &BTreeSet<Group>,
) -> Result<Vec<String>> {
    let within = task.shared.config.partial_loss_within;
    let mut unsettled = Vec::new();
    for group in groups.iter().filter(|_| !within.is_zero()) {
        let texts: Vec<_> = handled.iter().map(|id| group.acknowledgement_key(id)).collect();
        let mut reads = read(task, keys(&texts)?).await?.into_iter();
        let now_ns = task.now().wall_ns;
        let is_young = |read: ReadValue| match read.source {
            ValueSource::Committed(version) => {
                Duration::from_nanos(now_ns.saturating_sub(version.timestamp.0)) < within
            }
            _ => false,
        };
        unsettled.extend(handled.extract_if(.., |_| reads.next().is_some_and(is_young)));
    }
    Ok(unsettled)
}

/// Pauses the tidying of a topic that has unsettled messages.
pub(super) async fn pause(task: &Task) {
    let until = task.now().elapsed + task.shared.config.partial_loss_within / 6;
    // Nothing wakes this task for a drain.
    while task.now().elapsed < until && !task.state().is_draining {
        task.wait(until.min(task.now().elapsed + Duration::from_millis(500)), |_| false).await;
    }
}
