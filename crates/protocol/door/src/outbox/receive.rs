//! Hands the messages of a topic to a group, at least once each.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::{
    Declaration, Group, MESSAGES_MAX, acknowledgement_key, list, message_key, removal,
    split_by_value,
};
use crate::config::PAGE_BYTES;
use crate::failure::{mismatch, refused};
use crate::steps::entry_bytes;
use crate::task::Task;
use aft_api::reserved::MESSAGES;
use aft_api::v1::{Entry, Failure, StepResult};
use aft_core::Key;
use aft_node::{Lifetime, NewValue, Refusal};

/// For so long, messages wait for a group that was not declared and does not consume.
const GROUP_LIFETIME: Duration = Duration::from_secs(7 * 86_400);
/// How often a consumer renews that lifetime.
const RENEWED_EACH: Duration = Duration::from_secs(3_600);

pub(super) struct Consumer<'a> {
    group: &'a Group,
    declaration: Declaration,
}

impl<'a> Consumer<'a> {
    /// Makes sure that the group exists. This never writes the declaration, which this node may not know yet.
    pub(super) async fn join(task: &Task, group: &'a Group) -> Result<Self, Failure> {
        let reads = task.get(None, vec![group.key()?, group.declaration_key()?]).await?;
        let [own, declared] = &reads[..] else { return Err(mismatch()) };
        let left = Duration::from_nanos(own.expires.0.saturating_sub(task.now().wall_ns));
        if own.value.is_none() || left < GROUP_LIFETIME - RENEWED_EACH {
            removal::look_for_leftovers(task, &group.topic).await?;
            let renewed = NewValue { value: Bytes::new(), lifetime: Lifetime::For(GROUP_LIFETIME) };
            task.put(None, vec![(group.key()?, renewed)]).await?;
        }
        let declaration = declared.value.clone().and_then(|bytes| Declaration::decode(bytes).ok());
        Ok(Self { group, declaration: declaration.unwrap_or_default() })
    }

    fn counts_deliveries(&self) -> bool {
        self.declaration.deliveries_max > 0
    }

    pub(super) async fn acknowledge(&self, task: &Task, ids: &[String]) -> Result<(), Failure> {
        self.acknowledge_with(task, ids, Vec::new()).await
    }

    async fn acknowledge_with(
        &self,
        task: &Task,
        ids: &[String],
        mut writes: Vec<(Key, NewValue)>,
    ) -> Result<(), Failure> {
        if ids.is_empty() {
            return Ok(());
        }
        for id in ids.iter().filter(|_| self.counts_deliveries()) {
            writes.push((self.group.deliveries_key(id)?, NewValue::DELETION));
        }
        removal::acknowledge(task, self.group, ids, writes).await
    }

    pub(super) async fn receive(
        &self,
        task: &mut Task,
        limit: usize,
        start_after: &str,
        wait: Duration,
    ) -> Result<StepResult, Failure> {
        if limit == 0 {
            return Ok(StepResult { next: start_after.to_owned(), ..StepResult::default() });
        }
        let (topic, until) = (&self.group.topic, task.now().elapsed + wait);
        // A commit between the search and the wait must end the wait.
        task.state().topics.watch(topic, task.id);
        let mut after = start_after;
        let found = loop {
            let news = task.state().topics.news(topic);
            let found = self.search(task, limit, std::mem::take(&mut after)).await;
            if wait.is_zero() || !found.as_ref().is_ok_and(|found| found.next.is_empty()) {
                break found;
            }
            let has_news = task
                .wait_for_news(until, |state| state.is_draining || state.topics.news(topic) != news)
                .await;
            if task.state().is_draining {
                break Err(refused(&Refusal::Draining));
            }
            if !has_news || task.now().elapsed >= until {
                break found;
            }
            task.restart_deadline();
        };
        task.state().topics.unwatch(topic, task.id);
        found
    }

    /// Looks for messages from `start_after` to the newest one, and then from the oldest one: a transaction may commit after one
    /// with later messages.
    async fn search(
        &self,
        task: &Task,
        limit: usize,
        start_after: &str,
    ) -> Result<StepResult, Failure> {
        let Group { topic, name } = self.group;
        let prefix = format!("{MESSAGES}{topic}/");
        let (mut after, mut is_from_oldest) = (start_after.to_owned(), start_after.is_empty());
        let mut page = limit;
        loop {
            let (ids, next) = list(task, &prefix, &after, page).await?;
            page = (page * 8).min(MESSAGES_MAX);
            let (handled, open) =
                split_by_value(task, ids, |id| acknowledgement_key(topic, id, name)).await?;
            // A node may have died before it removed them, or the last other group may have expired.
            task.state().topics.tidy_later(topic, handled);
            // The deliveries of a page would count for messages that the consumer has never reached.
            for ids in open.chunks(if self.counts_deliveries() { 1 } else { limit }) {
                let found = self.deliver(task, ids).await?;
                if !found.entries.is_empty() || task.now().elapsed >= task.last_round_at() {
                    return Ok(found);
                }
            }
            match next {
                Some(next) if task.now().elapsed >= task.last_round_at() => {
                    return Ok(StepResult { next, ..StepResult::default() });
                }
                Some(next) => after = next,
                None if is_from_oldest => return Ok(StepResult::default()),
                None => (after, is_from_oldest) = (String::new(), true),
            }
        }
    }

    /// Reads messages. One that was removed meanwhile, together with its acknowledgements, is left out.
    async fn deliver(&self, task: &Task, ids: &[String]) -> Result<StepResult, Failure> {
        let keys =
            ids.iter().map(|id| message_key(&self.group.topic, id)).collect::<Result<_, _>>()?;
        let (mut found, mut bytes) = (StepResult::default(), 0);
        for (id, read) in ids.iter().zip(task.get(None, keys).await?) {
            let entry = Entry { key: id.clone(), value: read.value, ..Entry::default() };
            bytes += entry_bytes(&entry);
            if bytes > PAGE_BYTES && !found.entries.is_empty() {
                break;
            }
            found.next.clone_from(id);
            if let Some(payload) = &entry.value
                && (!self.counts_deliveries() || self.count_delivery(task, id, payload).await?)
            {
                found.entries.push(entry);
            }
        }
        Ok(found)
    }

    /// Whether the message may be delivered once more. If not, it moves to the dead-letter topic.
    async fn count_delivery(
        &self,
        task: &Task,
        id: &str,
        payload: &Bytes,
    ) -> Result<bool, Failure> {
        let key = self.group.deliveries_key(id)?;
        let before = task.get_one(None, key.clone()).await?.value;
        let before = before.and_then(|text| std::str::from_utf8(&text).ok()?.parse().ok());
        let deliveries: u32 = before.unwrap_or(0);
        if deliveries < self.declaration.deliveries_max {
            // The count goes with the acknowledgement. The lifetime is for one that a race leaves behind.
            let value = (deliveries + 1).to_string().into();
            task.put(
                None,
                vec![(key, NewValue { value, lifetime: Lifetime::For(GROUP_LIFETIME) })],
            )
            .await?;
            return Ok(true);
        }
        // Two nodes that move the same message write the same key.
        let dead =
            message_key(&self.declaration.dead_letter_topic, &format!("{id}-{}", self.group.name))?;
        self.acknowledge_with(task, &[id.to_owned()], vec![(dead, payload.clone().into())]).await?;
        Ok(false)
    }
}
