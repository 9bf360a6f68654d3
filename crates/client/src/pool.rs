//! The messages of a loop that acknowledges nothing, and the calls that end single deliveries.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use aft_api::v1::{self, step::Step};
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use crate::consume::error_text;
use crate::outage::{Outage, alone, millis};
use crate::{Client, Error, ErrorCode, Message};

/// How long an acknowledgement or a failure is sent again.
const REPORT_WITHIN: Duration = Duration::from_secs(30);

/// Renews the lease of the messages that a loop has handed out, until the sidecar says that each has ended.
pub(crate) struct Pool {
    held: Arc<Mutex<Held>>,
    renewals: AbortHandle,
    /// With a time-out: the receipts of the jobs that may still run, and whether each is over.
    jobs: Vec<(String, Weak<AtomicBool>)>,
}

/// Tells a pool that the program still works on a message: until it ends the message, or drops its last clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Job(Arc<AtomicBool>);

impl Job {
    pub(crate) fn end(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A job is no part of a message's value.
impl PartialEq for Job {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Job {}

#[derive(Default)]
struct Held {
    receipts: Vec<String>,
    /// The loop takes no further message.
    is_closed: bool,
}

impl Pool {
    /// `step` names the consumer and its lease.
    pub(crate) fn new(client: Client, step: v1::Consume) -> Self {
        let held = Arc::<Mutex<Held>>::default();
        let renewals = tokio::spawn(renew(client, step, held.clone())).abort_handle();
        Self { held, renewals, jobs: Vec::new() }
    }

    pub(crate) fn receipts(&self) -> Vec<String> {
        self.held.lock().receipts.clone()
    }

    pub(crate) fn hold(&self, receipt: String) {
        self.held.lock().receipts.push(receipt);
    }

    pub(crate) fn begin_job(&mut self, receipt: String) -> Job {
        let job = Job::default();
        self.jobs.push((receipt, Arc::downgrade(&job.0)));
        job
    }

    /// Whether a job with a time-out may still run.
    pub(crate) fn has_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// The number of jobs that go on although their deliveries have ended.
    pub(crate) fn overdue_jobs(&mut self) -> usize {
        self.jobs.retain(|(_, job)| {
            job.upgrade().is_some_and(|is_over| !is_over.load(Ordering::Relaxed))
        });
        let held = self.held.lock();
        self.jobs.iter().filter(|(receipt, _)| !held.receipts.contains(receipt)).count()
    }

    pub(crate) fn forget(&self, ended: &[String]) {
        self.held.lock().receipts.retain(|receipt| !ended.contains(receipt));
    }

    /// Forgets deliveries whose jobs are over, too.
    pub(crate) fn forget_jobs(&mut self, ended: &[String]) {
        self.jobs.retain(|(receipt, _)| !ended.contains(receipt));
        self.forget(ended);
    }

    /// Lets the renewals go on without the loop.
    pub(crate) fn close(&self) {
        self.held.lock().is_closed = true;
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // A loop that was left may have handed out a message that no job will end.
        if !self.held.lock().is_closed {
            self.renewals.abort();
        }
    }
}

async fn renew(client: Client, mut step: v1::Consume, held: Arc<Mutex<Held>>) {
    let period = Duration::from_millis(step.lease_ms.into()) / 3;
    let mut outage = Outage::default();
    sleep(period).await;
    loop {
        (step.holding, step.closes) = {
            let held = held.lock();
            (held.receipts.clone(), held.is_closed)
        };
        if step.holding.is_empty() && step.closes {
            return;
        }
        if !step.holding.is_empty() {
            match client.try_step(alone(Step::Consume(step.clone()))).await {
                Ok(result) => held.lock().receipts.retain(|one| !result.ended.contains(one)),
                Err(refusal) if refusal.may_pass() => {
                    outage.pause("the renewal of a message's lease", &refusal, period / 2).await;
                    continue;
                }
                Err(refusal) => return super::consume::log_release(&step.topic, &refusal.error),
            }
        }
        outage = Outage::default();
        sleep(period).await;
    }
}

impl Client {
    /// Acknowledges a message without a transaction. If another consumer has taken it over, the error has the reason
    /// `message_lost`.
    pub async fn ack(&self, message: &Message) -> Result<(), Error> {
        let (receipt, step) = about(message)?;
        let step = v1::Consume { handled: vec![receipt], ..step };
        if self.report(step).await?.lost.is_empty() {
            return Ok(());
        }
        let why = "the consumer has lost the message, so the group gets it again";
        let error = Some(v1::Failure::new(ErrorCode::PreconditionFailed, "message_lost", why));
        Error::check(v1::TransactResponse { error, ..v1::TransactResponse::default() }).map(drop)
    }

    /// Gives a message back as failed, in any loop. It comes again after `delay`, or else after the pause of its group.
    pub async fn fail(&self, message: &Message, delay: Option<Duration>) -> Result<(), Error> {
        self.fail_with(message, delay, "").await
    }

    /// As [`fail`](Self::fail), and notes the cause in the message's history.
    pub async fn fail_with(
        &self,
        message: &Message,
        delay: Option<Duration>,
        error: impl Display,
    ) -> Result<(), Error> {
        let (receipt, step) = about(message)?;
        let error = error_text(&error);
        let step =
            v1::Consume { failed: vec![receipt], delay_ms: delay.map(millis), error, ..step };
        self.report(step).await.map(drop)
    }

    /// Sends a report until it is confirmed. A second copy changes nothing, because the receipt has ended.
    async fn report(&self, step: v1::Consume) -> Result<v1::StepResult, Error> {
        let (began, mut outage) = (Instant::now(), Outage::default());
        let request =
            v1::TransactRequest { after: self.session_with(&[]), ..alone(Step::Consume(step)) };
        loop {
            let left = REPORT_WITHIN.saturating_sub(began.elapsed());
            match self.try_step(request.clone()).await {
                Ok(result) => return Ok(result),
                Err(refusal) if !refusal.may_pass() => return Err(refusal.error),
                Err(refusal) if left.is_zero() => {
                    let why =
                        format!("the report may have taken effect; repeat it: {}", refusal.error);
                    return Err(Error::new(ErrorCode::OutcomeUnknown, why));
                }
                Err(refusal) => outage.pause("the report on a message", &refusal, left).await,
            }
        }
    }
}

/// The receipt of a message, and a step about its group.
fn about(message: &Message) -> Result<(String, v1::Consume), Error> {
    let why = "only a message of Consumer::consume can be acknowledged or failed";
    let v1::Ack { topic, group, receipt } =
        message.ack().ok_or_else(|| Error::new(ErrorCode::Invalid, why))?;
    Ok((receipt, v1::Consume { topic, group, ..v1::Consume::default() }))
}
