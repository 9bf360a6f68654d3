//! Keeps a loop of requests going while the sidecar or its store is away.

use std::time::Duration;

use aft_api::v1::{self, TransactRequest, step::Step};
use tokio::time::sleep;

use crate::exchange::{FIRST_PAUSE, PAUSE_MAX, last_result, steps};
use crate::retries::Refusal;
use crate::transport::Lost;
use crate::{Client, ErrorCode};

/// The longest wait that one request may ask for.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

/// The failures of a loop since its last success.
#[derive(Default)]
pub(crate) struct Outage {
    failures: u32,
}

impl Outage {
    /// Pauses before the next request, for at most `left`. Logs the first failure. `what` names the loop.
    pub(crate) async fn pause(&mut self, what: &str, refusal: &Refusal, left: Duration) {
        if self.failures == 0 {
            let error = &refusal.error;
            tracing::warn!(
                event = "client.interrupted",
                "the Rust client: {what} has failed, and is tried again: {error}"
            );
        }
        let backoff = (FIRST_PAUSE * 2_u32.pow(self.failures.min(16))).min(PAUSE_MAX);
        let advised = Duration::from_millis(refusal.advice.map_or(0, |it| it.pause_ms).into());
        self.failures = self.failures.saturating_add(1);
        sleep(backoff.mul_f64(0.5 + fastrand::f64() / 2.0).max(advised).min(left)).await;
    }
}

impl Refusal {
    /// Whether a request that may be repeated can succeed later.
    pub(crate) fn may_pass(&self) -> bool {
        let code = self.error.code;
        let is_unknown = matches!(code, ErrorCode::OutcomeUnknown | ErrorCode::DeadlineExceeded);
        self.advice.is_some() || code.is_retryable() || is_unknown
    }
}

impl Client {
    /// Sends a request with one step once, and returns the result of the step.
    pub(crate) async fn try_step(
        &self,
        request: TransactRequest,
    ) -> Result<v1::StepResult, Refusal> {
        let reply = self.exchange(request).await.map_err(Lost::unavailable)?;
        Ok(last_result(Refusal::check(reply)?)?)
    }
}

/// The request of a step that is no part of a transaction.
pub(crate) fn alone(step: Step) -> TransactRequest {
    TransactRequest { steps: steps([step]), ..TransactRequest::default() }
}

/// A time as a field of a request. The sidecar refuses a time that is too long.
pub(crate) fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
}
