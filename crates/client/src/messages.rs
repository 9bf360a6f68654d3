//! Receives the messages that transactions have emitted.

use std::time::Duration;

use aft_api::v1::{self, TransactRequest, step::Step};
use bytes::Bytes;

use crate::exchange::last_result;
use crate::outage::alone;
use crate::pool::Job;
use crate::{Client, Error, PastDelivery};

/// A message of the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The id that the emit has returned, also for a dead letter and after a redrive.
    pub id: String,
    /// The transaction id under which the handling takes effect once. It is `id`, but each dead letter has a key of its own.
    pub idempotency_key: String,
    /// The bytes that were emitted.
    pub payload: Bytes,
    /// The key of the emit. Empty if the message has none, and after [`Consumer::receive`].
    pub key: String,
    /// How often a consumer of the group has got the message, including this time. 0 after [`Consumer::receive`].
    pub deliveries: u32,
    /// When the message is due, in milliseconds since the Unix epoch. 0 after [`Consumer::receive`].
    pub due_ms: u64,
    /// Only after [`Consumer::peek`]: the consumer that holds the message.
    pub consumer: String,
    /// Only after [`Consumer::peek`], [`Consumer::dead_letters`] and [`Consumer::explain`]: the last deliveries that have ended
    /// without an acknowledgement, oldest first.
    pub history: Vec<PastDelivery>,
    /// Whether [`Consumer::dead_letters`] or [`Consumer::explain`] has found the message among the group's dead letters.
    pub is_dead_letter: bool,
    /// The topic, the group and the receipt of a delivery.
    delivery: Option<[String; 3]>,
    /// Only in a pool with a time-out.
    pub(crate) job: Option<Job>,
}

impl Message {
    pub(crate) fn of(message: v1::QueuedMessage, topic: &str, group: &str) -> Self {
        let v1::QueuedMessage {
            id,
            payload,
            key,
            deliveries,
            receipt,
            due_ms,
            consumer,
            history,
            idempotency_key,
            ..
        } = message;
        let delivery = (!receipt.is_empty()).then(|| [topic.to_owned(), group.to_owned(), receipt]);
        Self {
            id,
            idempotency_key,
            payload,
            key,
            deliveries,
            due_ms,
            consumer,
            history,
            is_dead_letter: false,
            job: None,
            delivery,
        }
    }

    /// The step that ends the message. Its job is over, whatever the sidecar answers.
    pub(crate) fn ack(&self) -> Option<v1::Ack> {
        self.job.iter().for_each(Job::end);
        self.delivery.clone().map(|[topic, group, receipt]| v1::Ack { topic, group, receipt })
    }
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
    pub(crate) client: Client,
    pub(crate) topic: String,
    pub(crate) group: String,
    /// Where the next look for messages begins.
    next: String,
}

impl Client {
    /// Creates a consumer. A group that is not declared exists from its first request until 7 days after its last one.
    pub fn consumer(&self, topic: impl Into<String>, group: impl Into<String>) -> Consumer {
        let (topic, group) = (topic.into(), group.into());
        Consumer { client: self.clone(), topic, group, next: String::new() }
    }

    /// Sends a step of the queue that is no part of a transaction.
    pub(crate) async fn queue_step(&self, step: Step) -> Result<v1::StepResult, Error> {
        let request = TransactRequest { after: self.session_with(&[]), ..alone(step) };
        last_result(self.ask(request).await?)
    }
}

impl Consumer {
    /// Creates or changes the group. It gets each message that commits until the group is removed.
    pub async fn declare(&self, dead_letters: Option<DeadLetters>) -> Result<(), Error> {
        let (deliveries_max, dead_letter_topic) =
            dead_letters.map(|dead| (dead.deliveries_max, dead.topic)).unwrap_or_default();
        let declare = v1::Declare { deliveries_max, dead_letter_topic, ..self.declaration() };
        self.client.queue_step(Step::Declare(declare)).await.map(drop)
    }

    /// Removes the group.
    pub async fn remove(&self) -> Result<(), Error> {
        self.client
            .queue_step(Step::Declare(v1::Declare { removes: true, ..self.declaration() }))
            .await
            .map(drop)
    }

    /// Takes up to `limit` messages, at most 1,000. If there is none, waits for one up to `wait`, at most 60 s.
    pub async fn receive(&mut self, limit: u32, wait: Duration) -> Result<Vec<Message>, Error> {
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let message = |entry: v1::Entry| {
            let found = v1::QueuedMessage {
                idempotency_key: entry.key.clone(),
                id: entry.key,
                payload: entry.value.unwrap_or_default(),
                ..v1::QueuedMessage::default()
            };
            Message::of(found, "", "")
        };
        loop {
            let receive = v1::Receive { limit, wait_ms, ..self.reception() };
            let found = self.client.queue_step(Step::Receive(receive)).await?;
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
        self.client
            .queue_step(Step::Receive(v1::Receive { acknowledge, ..self.reception() }))
            .await
            .map(drop)
    }

    fn declaration(&self) -> v1::Declare {
        let (topic, group) = (self.topic.clone(), self.group.clone());
        v1::Declare { topic, group, ..v1::Declare::default() }
    }

    fn reception(&self) -> v1::Receive {
        let (topic, group) = (self.topic.clone(), self.group.clone());
        v1::Receive { topic, group, start_after: self.next.clone(), ..v1::Receive::default() }
    }
}
