//! Cancels a delayed message, also if it has become a dead letter or was sent again. Each such move gives it another key.
//!
//! A cancellation deletes the copies that it finds. The message can move again before that commits, so the cancellation also leaves
//! a mark, which stops a redrive and an acknowledgement.

use std::time::Duration;

use bytes::Bytes;

use super::access::{Result, key, keys, read, record_in};
use super::inspection::count;
use super::{ids, removal};
use crate::Caller;
use crate::failure::{invalid, too_large};
use crate::records::Declaration;
use crate::task::Task;
use aft_api::reserved::{MESSAGES, TOKENS};
use aft_api::v1::{self, Failure};
use aft_core::{AttemptId, Key, abbreviated};
use aft_node::{Lifetime, NewValue};
use aft_storage::queue::{Group, causes_key, message_key, messages_of};

const MARK_LIFETIME: Duration = Duration::from_secs(7 * 86_400);

fn mark_key(id: &str) -> String {
    format!("{TOKENS}cancelled/{id}")
}

/// The key of the mark for a stored message. `None` if the message has had no delay, or has not moved.
pub(super) fn mark_of(id: &str) -> Option<String> {
    let origin = ids::origin(id);
    (origin != id && ids::is_delayed(&origin)).then(|| mark_key(&origin))
}

/// Whether the cancellation of a moved message has committed.
pub(super) async fn is_cancelled(task: &Task, id: &str) -> Result<bool> {
    let Some(mark) = mark_of(id) else { return Ok(false) };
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
        let can_move = topics.len() > 1;
        let mut moved = Vec::new();
        if can_move && due_in.is_zero() {
            moved = keys(&self.moved_keys(task, topics).await?)?;
        }
        if !moved.is_empty() && txn.is_some() {
            // The job of a copy may cancel and then acknowledge it. That commit must guard the copy.
            task.get(txn, moved.clone()).await?;
        }
        if !moved.is_empty() || self.needs_mark(task, can_move, due_in.is_zero()).await? {
            let mark = NewValue { value: Bytes::new(), lifetime: Lifetime::For(MARK_LIFETIME) };
            writes.push((key(&mark_key(&self.id))?, mark));
        }
        writes.extend(moved.into_iter().map(|key| (key, NewValue::DELETION)));
        Ok(writes)
    }

    /// For a message of which no copy was found. A due one can also move by a group that is only now declared.
    async fn needs_mark(&self, task: &Task, can_move: bool, is_due: bool) -> Result<bool> {
        // A mark names no topic. So a caller with rights to only some topics must show that the message is of one.
        if can_move && task.caller.may_write(MESSAGES).is_ok() {
            return Ok(true);
        }
        Ok((can_move || is_due) && task.get_one(None, self.key.clone()).await?.value.is_some())
    }

    /// No index leads from an id to its copies. They are younger than the message's time, which bounds the search.
    async fn moved_keys(&self, task: &Task, topics: Vec<String>) -> Result<Vec<String>> {
        let skew_ns =
            u64::try_from(2 * task.shared.node.clock_bound.as_nanos()).unwrap_or(u64::MAX);
        let after = ids::position(ids::due_ns(&self.id).saturating_sub(skew_ns));
        let mut found = Vec::new();
        // A redrive during the search moves the message towards its own topic.
        for topic in topics.into_iter().rev() {
            // Topics can share a dead-letter topic. Without a right to that one, only the letters of the own topic count.
            let own_groups = match task.caller.may_write(&messages_of(&topic, "")) {
                Ok(()) => None,
                Err(_) => Some(removal::groups(task, &self.topic).await?),
            };
            let is_permitted = |id: &str| {
                let has_failed_in = |group: &Group| ids::failed_in(id) == Some(&*group.digest);
                own_groups.as_ref().is_none_or(|groups| groups.iter().any(has_failed_in))
            };
            let add = |id: &str| {
                if ids::origin(id) == self.id && is_permitted(id) {
                    found.push(message_key(&topic, id));
                    found.extend(ids::failed_in(id).map(|_| causes_key(&topic, id)));
                }
            };
            let is_partial = count(task, &messages_of(&topic, ""), after.clone(), add).await?;
            // A copy that the search has missed would still be delivered.
            if is_partial && self.may_have_moved(task).await? {
                return Err(self.not_searched());
            }
        }
        Ok(found)
    }

    /// A dead letter is written in the commit that acknowledges its message, or deletes it.
    async fn may_have_moved(&self, task: &Task) -> Result<bool> {
        let groups = removal::groups(task, &self.topic).await?;
        let mut wanted: Vec<_> =
            groups.iter().map(|group| group.acknowledgement_key(&self.id)).collect();
        wanted.push(message_key(&self.topic, &self.id));
        let mut values = read(task, wanted).await?;
        let is_stored = values.pop().flatten().is_some();
        Ok(!is_stored || values.iter().any(Option::is_some))
    }

    fn not_searched(&self) -> Failure {
        let why = format!(
            "the message {} may have become a dead letter, and its topics have too many messages to search for it, so it was \
             not cancelled; cancel it when the backlog is smaller, or delete it with aft queue drop",
            abbreviated(&self.id)
        );
        too_large("backlog_too_large", why)
    }

    /// The message's topic, and behind it those in which the message or its letter can become a dead letter.
    async fn topics_of_copies(&self, task: &Task) -> Result<Vec<String>> {
        let mut topics = vec![self.topic.clone()];
        let mut visited = 0;
        while let Some(topic) = topics.get(visited) {
            let groups = removal::groups(task, topic).await?;
            for record in read(task, groups.iter().map(Group::declaration_key).collect()).await? {
                let next = record_in::<Declaration>(record.as_ref()).dead_letter_topic;
                if !next.is_empty() && !topics.contains(&next) {
                    topics.push(next);
                }
            }
            visited += 1;
        }
        Ok(topics)
    }
}
