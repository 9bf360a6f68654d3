//! Receives the messages that transactions have emitted.

use std::time::Duration;

use aft_api::v1::{self, TransactRequest, step::Step};
use bytes::Bytes;

use crate::exchange::{last_result, steps};
use crate::{Client, Error};

/// A message of the outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The same text in each delivery. As a transaction id, it lets the handling take effect once.
    pub id: String,
    /// The bytes that were emitted.
    pub payload: Bytes,
}

/// What happens to a message that a group does not acknowledge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetters {
    /// The number of deliveries after which the message moves.
    pub deliveries_max: u32,
    /// The topic to which the message moves.
    pub topic: String,
}

/// Receives the messages of a topic for one group. The group gets a message again until it acknowledges the message.
#[derive(Clone)]
pub struct Consumer {
    client: Client,
    topic: String,
    group: String,
    /// Where the next look for messages begins.
    next: String,
}

impl Client {
    /// Creates a consumer. A group that is not declared exists from its first request until 7 days after its last one.
    pub fn consumer(&self, topic: impl Into<String>, group: impl Into<String>) -> Consumer {
        let (topic, group) = (topic.into(), group.into());
        Consumer { client: self.clone(), topic, group, next: String::new() }
    }
}

impl Consumer {
    /// Creates or changes the group. It gets each message that commits until the group is removed.
    pub async fn declare(&self, dead_letters: Option<DeadLetters>) -> Result<(), Error> {
        let (deliveries_max, dead_letter_topic) =
            dead_letters.map(|dead| (dead.deliveries_max, dead.topic)).unwrap_or_default();
        let declare = v1::Declare { deliveries_max, dead_letter_topic, ..self.declaration() };
        self.send(Step::Declare(declare)).await.map(drop)
    }

    /// Removes the group.
    pub async fn remove(&self) -> Result<(), Error> {
        self.send(Step::Declare(v1::Declare { removes: true, ..self.declaration() }))
            .await
            .map(drop)
    }

    /// Takes up to `limit` messages, at most 1,000. If there is none, waits for one up to `wait`, at most 60 s.
    pub async fn receive(&mut self, limit: u32, wait: Duration) -> Result<Vec<Message>, Error> {
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let message =
            |entry: v1::Entry| Message { id: entry.key, payload: entry.value.unwrap_or_default() };
        loop {
            let receive = v1::Receive { limit, wait_ms, ..self.reception() };
            let found = self.send(Step::Receive(receive)).await?;
            self.next = found.next;
            // A result without messages may end amid the messages that the group has handled.
            if !found.entries.is_empty() || self.next.is_empty() || limit == 0 {
                return Ok(found.entries.into_iter().map(message).collect());
            }
        }
    }

    /// Says that the group has handled these messages.
    pub async fn acknowledge(&self, messages: &[Message]) -> Result<(), Error> {
        let acknowledge = messages.iter().map(|message| message.id.clone()).collect();
        self.send(Step::Receive(v1::Receive { acknowledge, ..self.reception() })).await.map(drop)
    }

    fn declaration(&self) -> v1::Declare {
        let (topic, group) = (self.topic.clone(), self.group.clone());
        v1::Declare { topic, group, ..v1::Declare::default() }
    }

    fn reception(&self) -> v1::Receive {
        let (topic, group) = (self.topic.clone(), self.group.clone());
        v1::Receive { topic, group, start_after: self.next.clone(), ..v1::Receive::default() }
    }

    async fn send(&self, step: Step) -> Result<v1::StepResult, Error> {
        let after = self.client.session_with(&[]);
        let request = TransactRequest { steps: steps([step]), after, ..TransactRequest::default() };
        last_result(self.client.ask(request).await?)
    }
}
