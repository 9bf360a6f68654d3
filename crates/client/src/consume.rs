//! A loop over the messages of a group, with a lease on the present message.

use std::time::Duration;

use aft_api::v1::{self, TransactRequest, step::Step};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::exchange::id_without_age;
use crate::outage::{Outage, WAIT_MAX, alone, millis};
use crate::{Client, Consumer, Error, Message};

/// How [`Consumer::consume`] takes messages.
#[derive(Debug, Clone)]
#[must_use]
pub struct ConsumeOptions {
    lease: Duration,
    wait: Duration,
}

impl Default for ConsumeOptions {
    fn default() -> Self {
        Self { lease: Duration::from_secs(30), wait: Duration::ZERO }
    }
}

impl ConsumeOptions {
    /// The message of a dead consumer comes again after this time, from 100 ms to 12 hours. The default is 30 s.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// The loop ends after this time without a message. The default is 0, and [`Duration::MAX`] is for ever.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }
}

/// The messages of a group, one at a time. A task of the runtime renews the lease of the present message.
///
/// If this is dropped, the present message has failed, and comes again after a pause.
pub struct Messages {
    client: Client,
    /// The consumer and its lease, with the reports that the sidecar has not confirmed.
    step: v1::Consume,
    wait: Duration,
    /// The receipt of the present message, and the task that renews its lease.
    present: Option<(String, JoinHandle<()>)>,
    is_closed: bool,
}

impl Consumer {
    /// Begins a loop over the group's messages. It needs a sidecar of 0.4.0 or newer.
    ///
    /// # Errors
    /// If the system gives no random bytes for the name of the consumer.
    pub fn consume(&self, options: &ConsumeOptions) -> Result<Messages, Error> {
        let step = v1::Consume {
            topic: self.topic.clone(),
            group: self.group.clone(),
            consumer: id_without_age()?,
            lease_ms: millis(options.lease).max(1),
            ends_with_connection: self.client.transport.keeps_connection(),
            ..v1::Consume::default()
        };
        let client = self.client.clone();
        Ok(Messages { client, step, wait: options.wait, present: None, is_closed: false })
    }
}

impl Messages {
    /// Acknowledges the present message, and takes the next one. `None` ends the loop.
    ///
    /// The wait outlasts a restart of the sidecar or of its store. Cancelling the call loses no message.
    pub async fn next(&mut self) -> Result<Option<Message>, Error> {
        self.acknowledge();
        let (began, wait) = (Instant::now(), self.wait);
        let left = || wait.saturating_sub(began.elapsed());
        let mut outage = Outage::default();
        while !self.is_closed {
            let wait_ms = millis(left().min(WAIT_MAX));
            let step = v1::Consume { limit: 1, wait_ms, ..self.step.clone() };
            let mut result = match self.client.try_step(self.request(step)).await {
                Ok(result) => result,
                Err(refusal) if refusal.may_pass() && !left().is_zero() => {
                    outage.pause("the wait for a message", &refusal, left()).await;
                    continue;
                }
                Err(refusal) => return Err(refusal.error),
            };
            outage = Outage::default();
            self.step.handled.clear();
            self.step.failed.clear();
            if let Some(message) = result.messages.pop() {
                return Ok(Some(self.hold(message)));
            }
            if !result.is_pending && left().is_zero() {
                self.end().await?;
            }
        }
        Ok(None)
    }

    /// Says with the next request that the present message has failed. It comes again after a pause, or becomes a dead letter.
    pub fn fail(&mut self) {
        let receipt = self.let_go();
        self.step.failed.extend(receipt);
    }

    /// Acknowledges the present message, and ends the loop.
    pub async fn close(mut self) -> Result<(), Error> {
        self.acknowledge();
        self.end().await
    }

    fn acknowledge(&mut self) {
        let receipt = self.let_go();
        self.step.handled.extend(receipt);
    }

    fn hold(&mut self, message: v1::QueuedMessage) -> Message {
        let receipt = message.receipt.clone();
        let renewal = v1::Consume { holding: vec![receipt.clone()], ..self.step.clone() };
        self.present = Some((receipt, tokio::spawn(renew(self.client.clone(), renewal))));
        Message::of(message, &self.step.topic, &self.step.group)
    }

    fn let_go(&mut self) -> Option<String> {
        let (receipt, renewals) = self.present.take()?;
        renewals.abort();
        Some(receipt)
    }

    async fn end(&mut self) -> Result<(), Error> {
        if !self.is_closed {
            self.client.ask(self.closing()).await?;
            self.is_closed = true;
        }
        Ok(())
    }

    fn closing(&self) -> TransactRequest {
        self.request(v1::Consume { closes: true, ..self.step.clone() })
    }

    fn request(&self, step: v1::Consume) -> TransactRequest {
        TransactRequest { after: self.client.session_with(&[]), ..alone(Step::Consume(step)) }
    }
}

/// Renews the lease of a message until the consumer has lost it.
async fn renew(client: Client, step: v1::Consume) {
    let period = Duration::from_millis(step.lease_ms.into()) / 3;
    let mut outage = Outage::default();
    sleep(period).await;
    let why = loop {
        match client.try_step(alone(Step::Consume(step.clone()))).await {
            Ok(result) if result.lost.is_empty() => {
                outage = Outage::default();
                sleep(period).await;
            }
            Ok(_) => break "the message is handled, cancelled or taken over".to_owned(),
            Err(refusal) if refusal.may_pass() => {
                outage.pause("the renewal of a message's lease", &refusal, period / 2).await;
            }
            Err(refusal) => break refusal.error.to_string(),
        }
    };
    let topic = step.topic;
    tracing::info!(
        event = "client.message_released",
        "the Rust client no longer holds its message of the topic {topic:?}: {why}"
    );
}

impl Drop for Messages {
    fn drop(&mut self) {
        self.fail();
        if !self.is_closed {
            self.client.transport.tell(self.closing());
        }
    }
}
