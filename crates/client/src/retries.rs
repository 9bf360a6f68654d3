//! When work runs again. The sidecar advises. The client's own rules are for lost replies.

use std::time::Duration;

use aft_api::v1::{Retry, TransactResponse};
use tokio::time::{Instant, sleep};

use crate::exchange::{FIRST_PAUSE, PAUSE_MAX};
use crate::{Error, ErrorCode, Once};

/// The longest pause after a conflict. The rival has committed, so the pause only spreads the next tries.
const CONFLICT_PAUSE_MAX: Duration = Duration::from_millis(200);

/// An error with the sidecar's advice. A further field of [`Error`] would break the programs that take one apart.
#[derive(Clone)]
pub(crate) struct Refusal {
    pub(crate) error: Error,
    pub(crate) advice: Option<Retry>,
    /// No further run with the same tokens can commit.
    pub(crate) spends_tokens: bool,
}

impl Refusal {
    /// The reply, or the refusal in it.
    pub(crate) fn check(reply: TransactResponse) -> Result<TransactResponse, Self> {
        let advice = reply.error.as_ref().and_then(|failure| failure.retry);
        let has_culprit = reply.error.as_ref().is_some_and(|failure| failure.culprit.is_some());
        Error::check(reply).map_err(|error| {
            let spends_tokens = has_culprit || error.is_among_functions();
            Self { error, advice, spends_tokens }
        })
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self { error, advice: None, spends_tokens: false }
    }
}

/// The tries of one call.
pub(crate) struct Retries {
    /// The work, as its next try names it.
    pub(crate) once: Once,
    /// The wait for a duplicate that the caller has asked for.
    asked_wait_ms: Option<u32>,
    began: Instant,
    backoff: Duration,
}

impl Retries {
    /// The first try waits `default_wait_ms` for a duplicate, unless `once` names a time.
    pub(crate) fn of(once: &Once, default_wait_ms: u32) -> Self {
        let mut retries = Self {
            once: once.clone(),
            asked_wait_ms: once.wait_ms,
            began: Instant::now(),
            backoff: FIRST_PAUSE,
        };
        retries.once.wait_ms = once.wait_ms.or(Some(retries.leaving_time(default_wait_ms)));
        retries
    }

    /// Waits until the next try may begin. Returns `false` if the time is over, or if the tokens of the work cannot commit.
    pub(crate) async fn pause(&mut self, refusal: &Refusal) -> bool {
        if refusal.spends_tokens && self.once.step.is_some() {
            return false;
        }
        let pause = match refusal.advice {
            Some(advice) => Duration::from_millis(advice.pause_ms.into()),
            // A random pause keeps transactions apart that failed together.
            None => longest_pause(refusal.error.code, self.backoff).mul_f64(fastrand::f64()),
        };
        if pause >= self.time_left() {
            return false;
        }
        if !pause.is_zero() {
            sleep(pause).await;
        }
        self.backoff = (self.backoff * 2).min(PAUSE_MAX);
        self.once.tries = self.once.tries.saturating_add(1);
        let advised = refusal.advice.map(|advice| self.leaving_time(advice.wait_ms));
        self.once.wait_ms = advised.or(self.asked_wait_ms);
        true
    }

    fn time_left(&self) -> Duration {
        self.once.options.within.saturating_sub(self.began.elapsed())
    }

    /// Shortens a wait for a rival, so that the work can still run after it.
    fn leaving_time(&self, wait_ms: u32) -> u32 {
        u32::try_from(self.time_left().as_millis() / 2).map_or(wait_ms, |half| half.min(wait_ms))
    }
}

/// The longest pause after an error. `backoff` grows with the number of failures.
fn longest_pause(code: ErrorCode, backoff: Duration) -> Duration {
    if code == ErrorCode::Conflict { backoff.min(CONFLICT_PAUSE_MAX) } else { backoff }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_after_a_conflict_stays_short() {
        assert!(longest_pause(ErrorCode::Conflict, PAUSE_MAX) < Duration::from_millis(250));
        assert_eq!(longest_pause(ErrorCode::StoreUnavailable, PAUSE_MAX), PAUSE_MAX);
    }
}
