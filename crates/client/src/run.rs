//! Runs work until it has taken effect.

use std::time::Duration;

use aft_api::v1::transact_request::End;
use aft_api::v1::{self, StoredResult, TransactRequest, TransactResponse, step::Step};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use crate::exchange::{FIRST_PAUSE, PAUSE_MAX, steps};
use crate::once::{loaded, stored};
use crate::transaction::{Beginning, Mode};
use crate::values::put_step;
use crate::{
    Change, Client, Done, Error, ErrorCode, Lifetime, NoValue, Once, Options, SessionToken,
    Transaction,
};

/// The longest pause after a conflict. The rival has committed, so the pause only spreads the next tries.
const CONFLICT_PAUSE_MAX: Duration = Duration::from_millis(200);

/// The pauses between attempts.
struct Retries {
    until: Instant,
    backoff: Duration,
}

impl Retries {
    fn within(within: Duration) -> Self {
        Self { until: Instant::now() + within, backoff: FIRST_PAUSE }
    }

    /// Waits until the next attempt may begin. Returns `false` if the time is over.
    async fn pause(&mut self, code: ErrorCode) -> bool {
        // A random pause keeps transactions apart that failed together.
        let pause = longest_pause(code, self.backoff).mul_f64(fastrand::f64());
        if Instant::now() + pause >= self.until {
            return false;
        }
        sleep(pause).await;
        self.backoff = (self.backoff * 2).min(PAUSE_MAX);
        true
    }
}

/// The longest pause after an error. `backoff` grows with the number of failures.
fn longest_pause(code: ErrorCode, backoff: Duration) -> Duration {
    if code == ErrorCode::Conflict { backoff.min(CONFLICT_PAUSE_MAX) } else { backoff }
}

impl Client {
    /// Runs `work` in a transaction and commits it. If nothing took effect and a retry may help, runs `work` again. Errors
    /// of `work` itself abort the transaction and are returned.
    ///
    /// Under an id, the commit stores the value of `work` as JSON. If the id has taken effect, `work` does not run, and the
    /// result has the stored value.
    ///
    /// Writes wait for the next request, so a write that the sidecar refuses may fail a later call or the commit.
    pub async fn run_once<T, E, W>(
        &self,
        once: &Once,
        work: impl Fn(Transaction) -> W,
    ) -> Result<Done<T>, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
        W: Future<Output = Result<T, E>>,
    {
        let has_id = once.options.id.is_some();
        let result = |value: &T| has_id.then(|| stored(value));
        let (mut reply, value) = self.attempts(once, Mode::Batched, work, result).await?;
        // Without a caller's id, only this call can have committed.
        reply.replayed &= has_id;
        let value = match value {
            Some(value) if !reply.replayed => Ok(value),
            _ => loaded(reply.result.as_ref()),
        };
        Ok(Done::of(reply, value))
    }

    /// Like [`run_once`](Self::run_once), but stores no value, and each call of the transaction is a request.
    ///
    /// If the id has taken effect, before this call or while `work` runs, the error is [`ErrorCode::AlreadyCommitted`].
    pub async fn run<T, E, W>(
        &self,
        options: &Options,
        work: impl Fn(Transaction) -> W,
    ) -> Result<T, E>
    where
        E: From<Error>,
        W: Future<Output = Result<T, E>>,
    {
        match self.attempts(&options.clone().into(), Mode::Stepwise, work, |_| None).await? {
            (reply, Some(value)) if !reply.replayed => Ok(value),
            (reply, _) => Err(Error::already_committed(SessionToken::of(&reply.token)).into()),
        }
    }

    /// Changes keys in one round trip. If the id has taken effect with other changes, the error is
    /// [`ErrorCode::IdReused`].
    pub async fn change_once(
        &self,
        once: &Once,
        changes: Vec<(String, Change)>,
    ) -> Result<Done<()>, Error> {
        Ok(Done::of(self.whole(once, put_step(changes)).await?, Ok(())))
    }

    /// Adds to the number that a key holds as decimal text, in one round trip. The value is the new number.
    pub async fn increment(
        &self,
        once: &Once,
        key: &str,
        amount: i128,
        lifetime: Lifetime,
    ) -> Result<Done<i128>, Error> {
        let reply = self.whole(once, lifetime.add(key, amount)).await?;
        let total = match reply.results.first() {
            Some(result) => {
                result.total.parse().map_err(|why| NoValue::Unreadable(format!("{why}")))
            }
            None => loaded(reply.result.as_ref()),
        };
        Ok(Done::of(reply, total))
    }

    /// Runs a transaction of one step as one request.
    async fn whole(&self, once: &Once, step: Step) -> Result<TransactResponse, Error> {
        let mut name = once.name()?;
        self.name(&mut name)?;
        let is_generated = name.is_generated;
        let mut request = TransactRequest {
            steps: steps([step]),
            end: Some(End::Commit(v1::Commit::default())),
            wants_id: is_generated,
            ..once.beginning(self, name)
        };
        let mut retries = Retries::within(once.options.within);
        loop {
            match self.decide(request.clone(), false).await.and_then(Error::check) {
                Ok(reply) => {
                    return Ok(TransactResponse {
                        replayed: reply.replayed && !is_generated,
                        ..reply
                    });
                }
                Err(error) if error.code.is_retryable() && retries.pause(error.code).await => {
                    // No copy of the request can take effect under an aborted id.
                    if is_generated && error.reason() == "settled_aborted" {
                        let mut name = once.name()?;
                        self.name(&mut name)?;
                        request.once = Some(name);
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the reply of the commit or of the replay, and the last value of `work`.
    async fn attempts<T, E, W>(
        &self,
        once: &Once,
        mode: Mode,
        work: impl Fn(Transaction) -> W,
        result: impl Fn(&T) -> Option<StoredResult>,
    ) -> Result<(TransactResponse, Option<T>), E>
    where
        E: From<Error>,
        W: Future<Output = Result<T, E>>,
    {
        let mut retries = Retries::within(once.options.within);
        let (mut name, mut last_value) = (once.name()?, None);
        loop {
            let (retry, error) = match self.begin_in(mode, once, name.clone()).await {
                Ok(Beginning::Replay(reply)) => return Ok((*reply, last_value)),
                Ok(Beginning::Running(transaction)) => {
                    let error = match work(transaction.clone()).await {
                        Ok(value) => {
                            let result = result(&value);
                            last_value = Some(value);
                            match transaction.finish(result).await {
                                Ok(reply) => return Ok((reply, last_value)),
                                Err(error) => error.into(),
                            }
                        }
                        Err(error) => error,
                    };
                    // A delayed copy of a commit must find its id used.
                    name = transaction.generated_name().await.unwrap_or(name);
                    (transaction.retry().await, error)
                }
                Err(error) => {
                    // The sidecar begins no attempt before it knows the outcome of the earlier ones.
                    let may_pass =
                        error.code.is_retryable() || error.code == ErrorCode::OutcomeUnknown;
                    (may_pass.then_some(error.code), error.into())
                }
            };
            match retry {
                Some(code) if retries.pause(code).await => {}
                _ => return Err(error),
            }
        }
    }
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
