//! A loop over the messages of a group, with a lease on the present message.

use std::fmt::Display;
use std::time::Duration;

use aft_api::v1::{self, TransactRequest, step::Step};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::exchange::id_without_age;
use crate::outage::{Outage, WAIT_MAX, alone, millis};
use crate::pool::Pool;
use crate::{Client, Consumer, Error, ErrorCode, Message, dead_letters};

/// The most messages that a loop without `auto_ack` holds by default.
const HELD: u32 = 100;
/// The pause between two looks for room in a pool whose jobs have all timed out.
const ROOM_PAUSE: Duration = Duration::from_millis(50);
/// Such a pool takes one message after this time, because the program may keep messages on which it no longer works.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(60);
/// The sidecar keeps this many bytes of an error's text.
const ERROR_BYTES_MAX: usize = 1_000;

/// How [`Consumer::consume`] takes messages.
#[derive(Debug, Clone)]
#[must_use]
pub struct ConsumeOptions {
    lease: Duration,
    wait: Duration,
    auto_ack: bool,
    held: Option<u32>,
    job_timeout: Option<Duration>,
}

impl Default for ConsumeOptions {
    fn default() -> Self {
        Self {
            lease: Duration::from_secs(30),
            wait: Duration::ZERO,
            auto_ack: true,
            held: None,
            job_timeout: None,
        }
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

    /// With `false`, the loop acknowledges nothing, and holds several messages: for tasks that work at the same time, and for
    /// batches. [`Client::ack`], [`Client::fail`] or an acknowledgement in a transaction ends each message.
    pub fn auto_ack(self, auto_ack: bool) -> Self {
        Self { auto_ack, ..self }
    }

    /// The most messages that a loop without `auto_ack` holds, from 1 to 1,000. The default is 100.
    pub fn held(self, held: u32) -> Self {
        Self { held: Some(held), ..self }
    }

    /// A message comes again if it has not ended this long after its delivery. By default, its lease is renewed without end.
    ///
    /// Without `auto_ack`, such a message keeps its room in `held` until the program ends or drops it. The time includes a job's
    /// wait for its turn, so hold no more messages than can run at once.
    pub fn job_timeout(self, job_timeout: Duration) -> Self {
        Self { job_timeout: Some(job_timeout), ..self }
    }

    fn held_max(&self) -> Result<u32, Error> {
        match (self.auto_ack, self.held) {
            (true, None) => Ok(0),
            (true, Some(_)) => Err(Error::new(ErrorCode::Invalid, "held needs auto_ack(false)")),
            (false, Some(0)) => Err(Error::new(ErrorCode::Invalid, "held must be at least 1")),
            (false, held) => Ok(held.unwrap_or(HELD)),
        }
    }
}

/// The messages of a group, one at a time. A task of the runtime renews the lease of the present message.
///
/// If this is dropped, the present message has failed, and comes again after a pause. Without `auto_ack`, the held messages are
/// renewed beyond the end of the loop and beyond [`close`](Self::close). If this is dropped earlier, they stay for one more lease.
pub struct Messages {
    client: Client,
    /// The consumer and its lease, with the reports that the sidecar has not confirmed.
    step: v1::Consume,
    wait: Duration,
    /// The receipt of the present message, and the task that renews its lease unless the pool does.
    present: Option<(String, Option<JoinHandle<()>>)>,
    /// Without `auto_ack`, from the first message on.
    pool: Option<Pool>,
    is_closed: bool,
}

impl Consumer {
    /// Begins a loop over the group's messages.
    ///
    /// # Errors
    /// If the system gives no random bytes for the name of the consumer, or if the options contradict each other.
    pub fn consume(&self, options: &ConsumeOptions) -> Result<Messages, Error> {
        let step = v1::Consume {
            topic: self.topic.clone(),
            group: self.group.clone(),
            consumer: id_without_age()?,
            host: host(),
            lease_ms: millis(options.lease).max(1),
            held_max: options.held_max()?,
            job_timeout_ms: options.job_timeout.map_or(0, |time| millis(time).max(1)),
            counts_overdue: options.job_timeout.is_some(),
            // The jobs of a pool outlive its loop.
            ends_with_connection: options.auto_ack && self.client.transport.keeps_connection(),
            ..v1::Consume::default()
        };
        let client = self.client.clone();
        Ok(Messages {
            client,
            step,
            wait: options.wait,
            present: None,
            pool: None,
            is_closed: false,
        })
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
        let mut has_asked_again = false;
        while !self.is_closed {
            let Some(held_max) = self.room((!wait.is_zero()).then(left)).await else {
                self.end().await?;
                break;
            };
            let wait_ms = millis(left().min(self.request_wait_max()));
            let step = v1::Consume { limit: 1, wait_ms, held_max, ..self.step.clone() };
            let asked = Instant::now();
            let mut result = match self.client.try_step(self.request(step)).await {
                Ok(result) => result,
                // No outage: other consumers of the group were faster, and the store works.
                Err(refusal) if refusal.error.reason() == "contended" => continue,
                Err(refusal) if refusal.may_pass() && !left().is_zero() => {
                    outage.pause("the wait for a message", &refusal, left()).await;
                    continue;
                }
                Err(refusal) => return Err(refusal.error),
            };
            outage = Outage::default();
            self.step.handled.clear();
            self.step.failed.clear();
            self.step.error.clear();
            self.pool.iter().for_each(|pool| pool.forget(&result.ended));
            if let Some(message) = result.messages.pop() {
                // The sidecar sends the message again if this consumer still holds it.
                if !has_asked_again && self.may_have_outlived_delivery(asked) {
                    has_asked_again = true;
                    continue;
                }
                return Ok(Some(self.hold(message)));
            }
            let must_wait = result.is_pending || result.is_held_up && wait.is_zero();
            if !must_wait && left().is_zero() {
                self.end().await?;
            }
        }
        Ok(None)
    }

    /// Says with the next request that the present message has failed. It comes again after a pause, or becomes a dead letter.
    pub fn fail(&mut self) {
        let receipt = self.let_go();
        self.pool.iter_mut().for_each(|pool| pool.forget_jobs(receipt.as_slice()));
        self.step.failed.extend(receipt);
    }

    /// As [`fail`](Self::fail), and notes the cause in the message's history.
    pub fn fail_with(&mut self, error: impl Display) {
        if self.present.is_some() {
            self.step.error = error_text(&error);
        }
        self.fail();
    }

    /// Acknowledges the present message, and ends the loop.
    pub async fn close(mut self) -> Result<(), Error> {
        self.acknowledge();
        self.end().await
    }

    /// Waits until the loop may hold a message, and returns its `held_max`. `None` if the wait is over first.
    async fn room(&mut self, wait: Option<Duration>) -> Option<u32> {
        let began = Instant::now();
        loop {
            let overdue = self.pool.as_mut().map_or(0, Pool::overdue_jobs);
            let room = self.step.held_max.saturating_sub(overdue as u32);
            if overdue == 0 || room > 0 {
                return Some(room);
            }
            if began.elapsed() >= ROOM_WAIT_MAX {
                return Some(1);
            }
            if wait.is_some_and(|wait| began.elapsed() >= wait) {
                return None;
            }
            sleep(ROOM_PAUSE).await;
        }
    }

    /// Whether the reply to a request of this time may be older than a delivery lasts, as in a process that was paused.
    fn may_have_outlived_delivery(&self, asked: Instant) -> bool {
        let age_ms = millis(asked.elapsed());
        age_ms > self.step.lease_ms || (1..age_ms).contains(&self.step.job_timeout_ms)
    }

    /// Only a new request tells the sidecar that a job has ended after its time-out.
    fn request_wait_max(&self) -> Duration {
        let job_timeout = Duration::from_millis(self.step.job_timeout_ms.into());
        match self.pool.as_ref().is_some_and(Pool::has_jobs) {
            true => job_timeout.clamp(ROOM_PAUSE, WAIT_MAX),
            false => WAIT_MAX,
        }
    }

    fn acknowledge(&mut self) {
        let receipt = self.let_go();
        self.step.handled.extend(receipt.filter(|_| self.pool.is_none()));
    }

    fn hold(&mut self, message: v1::QueuedMessage) -> Message {
        let receipt = message.receipt.clone();
        let renewals = if self.step.held_max == 0 {
            let renewal = v1::Consume { holding: vec![receipt.clone()], ..self.step.clone() };
            Some(tokio::spawn(renew(self.client.clone(), renewal)))
        } else {
            let new = || Pool::new(self.client.clone(), self.step.clone());
            self.pool.get_or_insert_with(new).hold(receipt.clone());
            None
        };
        let mut message = Message::of(message, &self.step.topic, &self.step.group);
        dead_letters::note_delivery(&message.id, &message.idempotency_key);
        let timed_pool = self.pool.as_mut().filter(|_| self.step.job_timeout_ms > 0);
        message.job = timed_pool.map(|pool| pool.begin_job(receipt.clone()));
        self.present = Some((receipt, renewals));
        message
    }

    fn let_go(&mut self) -> Option<String> {
        let (receipt, renewals) = self.present.take()?;
        renewals.iter().for_each(JoinHandle::abort);
        Some(receipt)
    }

    async fn end(&mut self) -> Result<(), Error> {
        if !self.is_closed {
            self.pool.iter().for_each(Pool::close);
            self.client.ask(self.closing()).await?;
            self.is_closed = true;
        }
        Ok(())
    }

    fn closing(&self) -> TransactRequest {
        self.request(v1::Consume { closes: true, ..self.step.clone() })
    }

    fn request(&self, mut step: v1::Consume) -> TransactRequest {
        step.holding = self.pool.as_ref().map(Pool::receipts).unwrap_or_default();
        TransactRequest { after: self.client.session_with(&[]), ..alone(Step::Consume(step)) }
    }
}

/// Names this process in the histories of messages.
fn host() -> String {
    format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), std::process::id())
}

/// A long text must not make the report too large to be sent.
pub(crate) fn error_text(error: &dyn Display) -> String {
    let text = error.to_string();
    let kept = text.char_indices().take_while(|(at, _)| *at < ERROR_BYTES_MAX);
    kept.map(|(_, character)| character).collect()
}

/// Renews the lease of a message until its job ends. A job that has lost its message keeps its place by these renewals.
async fn renew(client: Client, step: v1::Consume) {
    let period = Duration::from_millis(step.lease_ms.into()) / 3;
    let mut outage = Outage::default();
    let mut is_lost = false;
    sleep(period).await;
    let why = loop {
        match client.try_step(alone(Step::Consume(step.clone()))).await {
            Ok(result) => {
                if !result.lost.is_empty() && !std::mem::replace(&mut is_lost, true) {
                    log_release(&step.topic, &"the message is handled, cancelled or taken over");
                }
                outage = Outage::default();
                sleep(period).await;
            }
            Err(refusal) if refusal.may_pass() => {
                outage.pause("the renewal of a message's lease", &refusal, period / 2).await;
            }
            Err(refusal) => break refusal.error.to_string(),
        }
    };
    log_release(&step.topic, &why);
}

pub(crate) fn log_release(topic: &str, why: &dyn Display) {
    tracing::info!(
        event = "client.message_released",
        "the Rust client no longer holds its message of the topic {topic:?}: {why}"
    );
}

impl Drop for Messages {
    fn drop(&mut self) {
        if self.pool.is_none() {
            self.fail();
        }
        if !self.is_closed {
            self.client.transport.tell(self.closing());
        }
    }
}
