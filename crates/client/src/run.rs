//! Runs work until it has taken effect.

use aft_api::v1::transact_request::End;
use aft_api::v1::{self, StoredResult, TransactRequest, TransactResponse, step::Step};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::callbacks::Callbacks;
use crate::confirmation::Confirmation;
use crate::exchange::steps;
use crate::once::{loaded, stored};
use crate::retries::{Refusal, Retries};
use crate::transaction::{Beginning, Mode};
use crate::values::put_step;
use crate::{
    Change, Client, Done, Error, ErrorCode, Lifetime, NoValue, Once, Options, RunError,
    SessionToken, Transaction,
};

/// How long work waits by default for a running attempt of its id, in milliseconds.
const DUPLICATE_WAIT_MS: u32 = 1_000;

/// A try that has not taken effect.
struct Failed<E> {
    error: RunError<E>,
    /// Why a further try may succeed.
    retry: Option<Refusal>,
}

impl Client {
    /// Runs `work` in a transaction and commits it. If nothing took effect and a retry may help, runs `work` again. Errors
    /// of `work` itself abort the transaction and are returned.
    ///
    /// Unless you name read-atomic, an error of `work` is returned only after the sidecar has confirmed the reads. If one is
    /// outdated, `work` runs again. If the time is over before a confirmation, the error is a retryable one.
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
        self.try_run_once(once, work).await.map_err(RunError::flattened)
    }

    /// Like [`run_once`](Self::run_once), but an error of `work` that the sidecar has not confirmed stays the cause.
    pub async fn try_run_once<T, E, W>(
        &self,
        once: &Once,
        work: impl Fn(Transaction) -> W,
    ) -> Result<Done<T>, RunError<E>>
    where
        T: Serialize + DeserializeOwned,
        W: Future<Output = Result<T, E>>,
    {
        let has_id = once.has_id();
        let result = |value: &T| has_id.then(|| stored(value));
        let (reply, value) = self.attempts(once, Mode::Batched, work, result).await?;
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
        let done = self.attempts(&options.clone().into(), Mode::Stepwise, work, |_| None).await;
        match done.map_err(RunError::flattened)? {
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
        let total = match reply.results.last() {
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
        let steps = steps(once.fence_step().into_iter().chain([step]));
        let mut retries = Retries::of(once, 0);
        loop {
            let mut request = TransactRequest {
                steps: steps.clone(),
                end: Some(End::Commit(v1::Commit::default())),
                wants_id: is_generated,
                // The step returns nothing that the commit does not guard.
                fresh: once.is_fresh,
                ..retries.once.beginning(self, name)
            };
            let reply = self.decide(&mut request, false).await;
            let refusal = match reply.map_err(Refusal::from).and_then(Refusal::check) {
                Ok(reply) => {
                    let replayed = reply.replayed && !is_generated;
                    return Ok(TransactResponse { replayed, ..reply });
                }
                Err(refusal) => refusal,
            };
            if !refusal.error.code.is_retryable() || !retries.pause(&refusal).await {
                return Err(refusal.error);
            }
            name = request.once.unwrap_or_default();
            // No copy of the request can take effect under an aborted id.
            if is_generated && refusal.error.reason() == "settled_aborted" {
                name = once.name()?;
                self.name(&mut name)?;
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
    ) -> Result<(TransactResponse, Option<T>), RunError<E>>
    where
        W: Future<Output = Result<T, E>>,
    {
        let has_id = once.has_id();
        let mut retries = Retries::of(once, if has_id { DUPLICATE_WAIT_MS } else { 0 });
        let mut name = once.name()?;
        let mut last_value = None;
        let mut last_callbacks = Callbacks::default();
        let mut last_error = None;
        loop {
            let failed = match self.begin_in(mode, &retries.once, name.clone()).await {
                Ok(Beginning::Replay(reply)) if has_id => return Ok((*reply, last_value)),
                // Without a caller's id, only this call can have committed.
                Ok(Beginning::Replay(reply)) => {
                    last_callbacks.call();
                    return Ok((TransactResponse { replayed: false, ..*reply }, last_value));
                }
                Ok(Beginning::Running(transaction)) => {
                    let ended = match work(transaction.clone()).await {
                        Ok(value) => {
                            let result = result(&value);
                            last_value = Some(value);
                            commit(&transaction, result).await
                        }
                        Err(cause) => judge(&transaction, cause).await,
                    };
                    last_callbacks = transaction.take_callbacks();
                    // A delayed copy of a commit must find its id used.
                    name = transaction.generated_name().await.unwrap_or(name);
                    match ended {
                        Ok(reply) => return Ok((reply, last_value)),
                        Err(failed) => failed,
                    }
                }
                Err(refusal) => failed_beginning(refusal, last_error),
            };
            match failed.retry {
                Some(refusal) if retries.pause(&refusal).await => last_error = Some(failed.error),
                _ => return Err(failed.error),
            }
        }
    }
}

async fn commit<E>(
    transaction: &Transaction,
    result: Option<StoredResult>,
) -> Result<TransactResponse, Failed<E>> {
    match transaction.finish(result).await {
        Ok(reply) => Ok(reply),
        Err(error) => Err(Failed { error: error.into(), retry: transaction.retry().await }),
    }
}

/// Decides what follows an error of the work. The reply is a replay.
async fn judge<E>(transaction: &Transaction, cause: E) -> Result<TransactResponse, Failed<E>> {
    if let Some(refusal) = transaction.retry().await {
        return Err(Failed { error: RunError::Work(cause), retry: Some(refusal) });
    }
    match transaction.confirm().await {
        Confirmation::Stands => Err(Failed { error: RunError::Work(cause), retry: None }),
        Confirmation::Replay(reply) => Ok(*reply),
        Confirmation::Refused(refusal) => {
            let error = refusal.error.clone();
            // The next beginning finds the replay.
            let may_pass = error.code.is_retryable() || error.code == ErrorCode::AlreadyCommitted;
            let retry = may_pass.then_some(refusal);
            Err(Failed { error: RunError::Unconfirmed { error, cause }, retry })
        }
    }
}

/// `before` is the error of the try before. An unconfirmed error of the work stays the cause while no attempt begins.
fn failed_beginning<E>(refusal: Refusal, before: Option<RunError<E>>) -> Failed<E> {
    // The sidecar begins no attempt before it knows the outcome of the earlier ones.
    let code = refusal.error.code;
    let may_pass = code.is_retryable() || code == ErrorCode::OutcomeUnknown;
    let error = match before {
        Some(unconfirmed @ RunError::Unconfirmed { .. }) if may_pass => unconfirmed,
        _ => refusal.error.clone().into(),
    };
    Failed { error, retry: may_pass.then_some(refusal) }
}
