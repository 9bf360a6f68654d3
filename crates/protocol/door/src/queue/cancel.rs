//! Cancels a delayed message, also if it has become a dead letter or was sent again. Each such move gives it another key.

use std::collections::BTreeSet;

use super::access::{Result, key, keys, read, record_in};
use super::inspection::count;
use super::{ids, removal};
use crate::Caller;
use crate::failure::invalid;
use crate::records::Declaration;
use crate::task::Task;
use aft_api::v1;
use aft_core::{AttemptId, Key};
use aft_storage::queue::{Group, causes_key, message_key, messages_of};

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

    /// The keys to delete.
    pub(super) async fn keys(&self, task: &Task, txn: Option<&AttemptId>) -> Result<Vec<Key>> {
        let now_ns = task.time().await.unwrap_or_else(|_| task.now().wall_ns);
        let may_have_moved = ids::due_ns(&self.id) <= now_ns;
        // The deletion is sure to be newer than the message only if this node knows the message.
        if task.shared.node.shares_store
            && (may_have_moved || task.get_one(None, self.key.clone()).await?.value.is_none())
        {
            task.refresh().await?;
        }
        let mut found =
            if may_have_moved { keys(&self.moved_keys(task).await?)? } else { Vec::new() };
        if !found.is_empty() && txn.is_some() {
            // A guarded commit then loses against a further move, and its retry finds the new place.
            task.get(txn, found.clone()).await?;
        }
        found.push(self.key.clone());
        Ok(found)
    }

    /// No index leads from an id to its copies. They are younger than the message's time, which bounds the search.
    async fn moved_keys(&self, task: &Task) -> Result<Vec<String>> {
        let skew_ns =
            u64::try_from(2 * task.shared.node.clock_bound.as_nanos()).unwrap_or(u64::MAX);
        let after = ids::position(ids::due_ns(&self.id).saturating_sub(skew_ns));
        let mut found = Vec::new();
        for topic in self.topics_of_copies(task).await? {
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
