//! The settings of groups, and what operators do with groups.

use std::time::Duration;

use aft_api::v1::{self, GroupStatus, step::Step};

use crate::outage::millis;
use crate::{Client, Consumer, DeadLetters, Error, Message};

/// The most messages that one request may name or ask for.
const MESSAGES_MAX: usize = 1_000;

/// The settings of a group. By default, one consumer is active and gets the messages in order, and no message is given up.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct GroupOptions(v1::Declare);

impl GroupOptions {
    /// The consumers share the messages. Messages with the same key come in order, one at a time.
    pub fn shared(self) -> Self {
        Self(v1::Declare { shared: true, ..self.0 })
    }

    /// A message that keeps failing moves to another topic.
    pub fn dead_letters(self, DeadLetters { deliveries_max, topic }: DeadLetters) -> Self {
        Self(v1::Declare { deliveries_max, dead_letter_topic: topic, ..self.0 })
    }

    /// The pause after the first failure of a message. Each further failure doubles it. The default is 1 s.
    pub fn pause(self, pause: Duration) -> Self {
        Self(v1::Declare { pause_ms: millis(pause).max(1), ..self.0 })
    }

    /// The longest pause, at most a day. The default is 5 minutes.
    pub fn pause_max(self, pause: Duration) -> Self {
        Self(v1::Declare { pause_max_ms: millis(pause).max(1), ..self.0 })
    }
}

impl Client {
    /// Lists the groups of a topic, or of all topics, with their backlogs.
    pub async fn groups(&self, topic: Option<&str>) -> Result<Vec<GroupStatus>, Error> {
        self.list_groups(topic, false).await
    }

    /// Lists the topics that have messages and no group: the named one, or all. The `group` of each is empty.
    pub async fn topics_without_group(
        &self,
        topic: Option<&str>,
    ) -> Result<Vec<GroupStatus>, Error> {
        self.list_groups(topic, true).await
    }

    async fn list_groups(
        &self,
        topic: Option<&str>,
        without_group: bool,
    ) -> Result<Vec<GroupStatus>, Error> {
        let (topic, mut start_after) = (topic.unwrap_or_default(), String::new());
        let mut groups = Vec::new();
        loop {
            let step = v1::Groups { topic: topic.to_owned(), start_after, without_group };
            let page = self.queue_step(Step::Groups(step)).await?;
            groups.extend(page.groups);
            if page.next.is_empty() {
                return Ok(groups);
            }
            start_after = page.next;
        }
    }
}

impl Consumer {
    /// Creates the group, or replaces its settings. It gets each message that commits until the group is removed.
    pub async fn declare_with(&self, options: &GroupOptions) -> Result<(), Error> {
        let (topic, group) = (self.topic.clone(), self.group.clone());
        let declare = v1::Declare { topic, group, ..options.0.clone() };
        self.client.queue_step(Step::Declare(declare)).await.map(drop)
    }

    /// Shows up to `limit` messages that the group has not handled, delayed ones last. This changes nothing.
    pub async fn peek(&self, limit: usize) -> Result<Vec<Message>, Error> {
        self.show(false, limit).await
    }

    /// Shows up to `limit` dead letters of the group. This changes nothing.
    pub async fn dead_letters(&self, limit: usize) -> Result<Vec<Message>, Error> {
        self.show(true, limit).await
    }

    /// Sends the dead letters with these ids to the group again, or all with `None`. Returns their number.
    pub async fn redrive(&self, ids: Option<&[String]>) -> Result<u64, Error> {
        // To the sidecar, an empty list stands for all.
        let Some(ids) = ids else { return self.redrive_pages(Vec::new()).await };
        let mut count = 0;
        for some in ids.chunks(MESSAGES_MAX) {
            count += self.redrive_pages(some.to_vec()).await?;
        }
        Ok(count)
    }

    async fn redrive_pages(&self, message_ids: Vec<String>) -> Result<u64, Error> {
        let (topic, group) = (self.topic.clone(), self.group.clone());
        let mut step = v1::Redrive { topic, group, message_ids, start_after: String::new() };
        let mut count = 0;
        loop {
            let page = self.client.queue_step(Step::Redrive(step.clone())).await?;
            count += u64::from(page.redriven);
            if page.next.is_empty() {
                return Ok(count);
            }
            step.start_after = page.next;
        }
    }

    async fn show(&self, dead_letters: bool, limit: usize) -> Result<Vec<Message>, Error> {
        let (topic, group) = (self.topic.clone(), self.group.clone());
        let mut step = v1::Peek { topic, group, dead_letters, ..v1::Peek::default() };
        let mut found = Vec::new();
        while found.len() < limit {
            step.limit = (limit - found.len()).min(MESSAGES_MAX) as u32;
            let page = self.client.queue_step(Step::Peek(step.clone())).await?;
            found.extend(page.messages.into_iter().map(|it| Message::of(it, "", "")));
            if page.next.is_empty() {
                break;
            }
            step.start_after = page.next;
        }
        Ok(found)
    }
}
