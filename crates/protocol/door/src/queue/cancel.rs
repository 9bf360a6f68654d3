//! Cancels a delayed message, also if it has become a dead letter or was sent again. Each such move gives it another key.
//!
//! A cancellation deletes the copies that it finds. The message can move again before that commits, so the cancellation also leaves
//! a mark, which stops a redrive and an acknowledgement.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::access::{Result, key, keys, read, record_in};
use super::inspection::count;
use super::{ids, removal};
use crate::Caller;
use crate::failure::invalid;
use crate::records::Declaration;
use crate::task::Task;
use aft_api::reserved::TOKENS;
use aft_api::v1;
use aft_core::{AttemptId, Key};
use aft_node::{Lifetime, NewValue};
use aft_storage::queue::{Group, causes_key, message_key, messages_of};

const MARK_LIFETIME: Duration = Duration::from_secs(7 * 86_400);

fn mark_key(topic: &str, id: &str) -> String {
    format!("{TOKENS}cancelled/{topic}/{id}")
}

/// The key of the mark for a moved message of a group. `None` if the message has had no delay, or has not moved.
pub(super) fn mark_of(group: &Group, id: &str) -> Option<String> {
    let origin = ids::origin(id);
    (origin != id && ids::is_delayed(&origin)).then(|| mark_key(&group.topic, &origin))
}

/// Whether a moved message of a group has been cancelled.
pub(super) async fn is_cancelled(task: &Task, group: &Group, id: &str) -> Result<bool> {
    let Some(mark) = mark_of(group, id) else { return Ok(false) };
    Ok(read(task, vec![mark]).await?.pop().flatten().is_some())
}

pub(crate) struct Cancel {
    /// Escaped.
    topic: String,
    id: String,
    pub(super) key: Key,
}

impl Cancel {
    pub(super) fn checked(cancel: &v1::Cancel, caller: &Caller) -> Result<Self> {
        let topic = caller.writable_topic(&cancel.topic)?;
        let id = cancel.message_id.clone();
        if !ids::is_delayed(&id) || id.contains('/') {
            return Err(invalid("message_id", "only a message with a delay can be cancelled"));
        }
        Ok(Self { key: key(&message_key(&topic, &id))?, topic, id })
    }

    pub(super) async fn writes(
        &self,
        task: &Task,
        txn: Option<&AttemptId>,
    ) -> Result<Vec<(Key, NewValue)>> {
        let now_ns = task.time().await.unwrap_or_else(|_| task.now().wall_ns);
        let due_in = Duration::from_nanos(ids::due_ns(&self.id).saturating_sub(now_ns));
        // The deletion is sure to be newer than the message only if this node knows the message.
        if task.shared.node.shares_store
            && (due_in.is_zero() || task.get_one(None, self.key.clone()).await?.value.is_none())
        {
            task.refresh().await?;
        }
        let mut writes = vec![(self.key.clone(), NewValue::DELETION)];
        if due_in > task.shared.node.lifetime_max {
            return Ok(writes);
        }
        let topics = self.topics_of_copies(task).await?;
        if !topics.is_empty() {
            let mark = NewValue { value: Bytes::new(), lifetime: Lifetime::For(MARK_LIFETIME) };
            writes.push((key(&mark_key(&self.topic, &self.id))?, mark));
        }
        if due_in.is_zero() {
            let moved = keys(&self.moved_keys(task, topics).await?)?;
            if !moved.is_empty() && txn.is_some() {
                // The job of a copy may cancel and then acknowledge it. That commit must guard the copy.
                task.get(txn, moved.clone()).await?;
            }
            writes.extend(moved.into_iter().map(|key| (key, NewValue::DELETION)));
        }
        Ok(writes)
    }

    /// No index leads from an id to its copies. They are younger than the message's time, which bounds the search.
    async fn moved_keys(&self, task: &Task, topics: Vec<String>) -> Result<Vec<String>> {
        let skew_ns =
            u64::try_from(2 * task.shared.node.clock_bound.as_nanos()).unwrap_or(u64::MAX);
        let after = ids::position(ids::due_ns(&self.id).saturating_sub(skew_ns));
        let mut found = Vec::new();
        for topic in topics {
            let add = |id: &str| {
                if ids::origin(id) == self.id {
                    found.push(message_key(&topic, id));
                    found.extend(ids::failed_in(id).map(|_| causes_key(&topic, id)));
                }
            };
            if count(task, &messages_of(&topic, ""), after.clone(), add).await? {
                tracing::warn!(
                    event = "outbox.cancel_partial",
                    topic,
                    "too many messages to search: if {:?} has been a dead letter, drop it",
                    self.id
                );
            }
        }
        Ok(found)
    }

    /// The dead-letter topics come first: a redrive during the search moves the message to the last one.
    async fn topics_of_copies(&self, task: &Task) -> Result<Vec<String>> {
        let groups = removal::groups(task, &self.topic).await?;
        let declared = read(task, groups.iter().map(Group::declaration_key).collect()).await?;
        let topics: BTreeSet<_> = declared
            .iter()
            .map(|record| record_in::<Declaration>(record.as_ref()).dead_letter_topic)
            .filter(|topic| !topic.is_empty())
            .collect();
        let own = (!topics.is_empty()).then(|| self.topic.clone());
        Ok(topics.into_iter().chain(own).collect())
    }
}
