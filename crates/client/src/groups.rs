//! The settings of groups, and what operators do with groups.

use std::time::Duration;

use aft_api::v1::{self, Action, GroupStatus, step::Step};

use crate::outage::millis;
use crate::{Client, Consumer, DeadLetters, Error, ErrorCode, Message};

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

    /// The most messages that all consumers of a shared group hold together. 0, the default, sets no limit.
    pub fn limit(self, limit: u32) -> Self {
        Self(v1::Declare { limit, ..self.0 })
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

/// A group with all that the sidecar counts of it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupDetails {
    /// The group's settings and its backlog.
    pub status: GroupStatus,
    /// The jobs that still run, although they have timed out or have lost their messages.
    pub overdue: u64,
}

impl From<GroupStatus> for GroupDetails {
    fn from(status: GroupStatus) -> Self {
        Self { status, overdue: 0 }
    }
}

impl Client {
    /// Lists the groups of a topic, or of all topics, with their backlogs.
    pub async fn groups(&self, topic: Option<&str>) -> Result<Vec<GroupStatus>, Error> {
        Ok(self.group_details(topic).await?.into_iter().map(|group| group.status).collect())
    }

    /// As [`groups`](Self::groups), with the overdue jobs of each group.
    pub async fn group_details(&self, topic: Option<&str>) -> Result<Vec<GroupDetails>, Error> {
        self.list_groups(topic, false).await
    }

    /// Lists the topics that have messages and no group: the named one, or all. The `group` of each is empty.
    pub async fn topics_without_group(
        &self,
        topic: Option<&str>,
    ) -> Result<Vec<GroupStatus>, Error> {
        Ok(self.list_groups(topic, true).await?.into_iter().map(|group| group.status).collect())
    }

    /// Drops the messages of a topic for all its groups, also if it has none. Returns their number.
    pub async fn purge_topic(&self, topic: &str) -> Result<u64, Error> {
        let step = v1::Manage {
            topic: topic.to_owned(),
            action: Action::Purge.into(),
            ..v1::Manage::default()
        };
        self.manage(step).await
    }

    async fn manage(&self, mut step: v1::Manage) -> Result<u64, Error> {
        let mut count = 0;
        loop {
            let page = self.queue_step(Step::Manage(step.clone())).await?;
            count += u64::from(page.dropped);
            if page.next.is_empty() {
                return Ok(count);
            }
            step.start_after = page.next;
        }
    }

    async fn list_groups(
        &self,
        topic: Option<&str>,
        without_group: bool,
    ) -> Result<Vec<GroupDetails>, Error> {
        let (topic, mut start_after) = (topic.unwrap_or_default(), String::new());
        let mut groups = Vec::new();
        loop {
            let step = v1::Groups { topic: topic.to_owned(), start_after, without_group };
            let page = self.queue_step(Step::Groups(step)).await?;
            for (place, status) in page.groups.into_iter().enumerate() {
                let overdue = page.group_details.get(place).map_or(0, |details| details.overdue);
                groups.push(GroupDetails { status, overdue });
            }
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
        self.show(v1::Peek::default(), limit).await
    }

    /// Shows up to `limit` dead letters of the group. This changes nothing.
    pub async fn dead_letters(&self, limit: usize) -> Result<Vec<Message>, Error> {
        self.show(v1::Peek { dead_letters: true, ..v1::Peek::default() }, limit).await
    }

    /// Shows one message or dead letter with its last deliveries. `None` if the group has handled it, or never had it.
    pub async fn explain(&self, id: &str) -> Result<Option<Message>, Error> {
        // To the sidecar, an empty id stands for all.
        if id.is_empty() {
            return Err(Error::new(ErrorCode::Invalid, "the id of the message is empty"));
        }
        for dead_letters in [false, true] {
            let step = v1::Peek { dead_letters, message_id: id.to_owned(), ..v1::Peek::default() };
            if let Some(message) = self.show(step, 1).await?.pop() {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    /// Gives the group's consumers no further message, until [`resume`](Self::resume). They keep those that they hold.
    pub async fn pause(&self) -> Result<(), Error> {
        self.manage(self.management(Action::Pause)).await.map(drop)
    }

    /// Ends the pause of the group.
    pub async fn resume(&self) -> Result<(), Error> {
        self.manage(self.management(Action::Resume)).await.map(drop)
    }

    /// Drops all messages that the group has not handled, also delayed and held ones. Returns their number.
    pub async fn purge(&self) -> Result<u64, Error> {
        self.manage(self.management(Action::Purge)).await
    }

    /// Drops all dead letters of the group. Returns their number.
    pub async fn purge_dead_letters(&self) -> Result<u64, Error> {
        self.manage(v1::Manage { dead_letters: true, ..self.management(Action::Purge) }).await
    }

    /// Drops the group's messages and dead letters with these ids. Returns their number.
    pub async fn drop_messages(&self, ids: &[String]) -> Result<u64, Error> {
        let mut count = 0;
        for some in ids.chunks(MESSAGES_MAX) {
            let step = v1::Manage { message_ids: some.to_vec(), ..self.management(Action::Drop) };
            count += self.manage(step).await?;
        }
        Ok(count)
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

    fn management(&self, action: Action) -> v1::Manage {
        v1::Manage {
            topic: self.topic.clone(),
            group: self.group.clone(),
            action: action.into(),
            ..v1::Manage::default()
        }
    }

    async fn manage(&self, step: v1::Manage) -> Result<u64, Error> {
        // An empty name must not purge the other groups, which is what it means to the sidecar.
        if step.group.is_empty() {
            return Err(Error::new(ErrorCode::Invalid, "the name of the group is empty"));
        }
        self.client.manage(step).await
    }

    async fn show(&self, wanted: v1::Peek, limit: usize) -> Result<Vec<Message>, Error> {
        let mut step = v1::Peek { topic: self.topic.clone(), group: self.group.clone(), ..wanted };
        let mut found = Vec::new();
        while found.len() < limit {
            step.limit = (limit - found.len()).min(MESSAGES_MAX) as u32;
            let page = self.client.queue_step(Step::Peek(step.clone())).await?;
            for shown in page.messages {
                let mut message = Message::of(shown, "", "");
                message.is_dead_letter = step.dead_letters;
                found.push(message);
            }
            if page.next.is_empty() {
                break;
            }
            step.start_after = page.next;
        }
        Ok(found)
    }
}
