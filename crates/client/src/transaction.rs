//! A transaction, and the loop that runs one until it has taken effect.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use crate::ids::{SUCCESSORS_MAX, successor};
use crate::{
    Change, Client, Error, ErrorCode, Isolation, Outcome, Page, Scan, SessionToken, Started, Value,
};

/// How long a commit is repeated while its outcome is not known.
const COMMIT_WITHIN: Duration = Duration::from_secs(30);
/// The longest pause before the first retry. It doubles with each further retry.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The longest pause after a conflict. The rival has committed, so the pause only spreads the next tries.
const CONFLICT_PAUSE_MAX: Duration = Duration::from_millis(200);
/// The refusal of a request whose transaction id has taken effect begins with this text: see `docs/calls.md`.
const COMMITTED_ALREADY: &str = "the transaction has committed already";

/// A running transaction. Clones are the same transaction.
///
/// Other transactions do not see its writes before [`commit`](Self::commit). The transaction is aborted when the last
/// clone is dropped without a commit.
#[derive(Clone)]
pub struct Transaction(Arc<Running>);

struct Running {
    client: Client,
    attempt: String,
    node: String,
    isolation: Isolation,
    is_over: AtomicBool,
    /// The code of the last request that failed in a way that a new attempt may avoid.
    retryable: Mutex<Option<ErrorCode>>,
}

/// How a transaction runs.
#[derive(Debug, Clone)]
pub struct Options {
    /// Work under one id takes effect at most once, however often and wherever it runs. `None` for a new id.
    pub id: Option<String>,
    /// What the commit must guarantee.
    pub isolation: Isolation,
    /// Commits that the transaction must see.
    pub after: Vec<SessionToken>,
    /// How long [`Client::run`] begins new attempts.
    pub within: Duration,
}

impl Default for Options {
    fn default() -> Self {
        let within = Duration::from_secs(30);
        Self { id: None, isolation: Isolation::ReadAtomic, after: Vec::new(), within }
    }
}

/// A new transaction, or the commit that has made it needless.
#[derive(Debug)]
pub enum Begun {
    /// The transaction runs.
    Running(Transaction),
    /// The id has taken effect before. Holds the session token of that commit, if it is known.
    Committed(Option<SessionToken>),
}

impl Client {
    /// Begins a transaction.
    pub async fn begin(&self, options: &Options) -> Result<Transaction, Error> {
        match self.begin_or_find(options).await? {
            Begun::Running(transaction) => Ok(transaction),
            Begun::Committed(token) => Err(Error::already_committed(token)),
        }
    }

    /// Begins a transaction, or finds the commit of its id.
    pub async fn begin_or_find(&self, options: &Options) -> Result<Begun, Error> {
        match self.start_next(options.id.as_deref(), &options.after).await? {
            Started::Running { attempt, node, .. } => {
                Ok(Begun::Running(Transaction(Arc::new(Running {
                    client: self.clone(),
                    attempt,
                    node,
                    isolation: options.isolation,
                    is_over: AtomicBool::new(false),
                    retryable: Mutex::default(),
                }))))
            }
            Started::Committed { token, .. } => Ok(Begun::Committed(token)),
            Started::Aborted(why) => Err(why),
        }
    }

    /// Begins an attempt at a transaction id. If the id was aborted before, the work goes on under the next id, which all
    /// clients derive in the same way.
    pub async fn start_next(
        &self,
        id: Option<&str>,
        after: &[SessionToken],
    ) -> Result<Started, Error> {
        let mut id = id.map(str::to_owned);
        for _ in 0..SUCCESSORS_MAX {
            match (self.start(id.as_deref(), after).await?, &id) {
                // The outcome of an id is final.
                (Started::Aborted(_), Some(aborted)) => id = Some(successor(aborted)),
                (started, _) => return Ok(started),
            }
        }
        let why = format!("this id and its next {SUCCESSORS_MAX} successors are aborted");
        Err(Error::new(ErrorCode::Invalid, why))
    }

    /// Runs `work` in a transaction and commits it. If nothing took effect and a retry may help, runs `work` again.
    ///
    /// Errors of `work` itself abort the transaction and are returned. If the id has taken effect, before this call or
    /// while `work` runs, the error is [`ErrorCode::AlreadyCommitted`].
    pub async fn run<T, E, W>(
        &self,
        options: &Options,
        work: impl Fn(Transaction) -> W,
    ) -> Result<T, E>
    where
        E: From<Error>,
        W: Future<Output = Result<T, E>>,
    {
        let until = Instant::now() + options.within;
        let mut pause = FIRST_PAUSE;
        loop {
            let failed = match self.begin(options).await {
                Ok(transaction) => match work(transaction.clone()).await {
                    Ok(result) => match transaction.commit().await {
                        Ok(_) => return Ok(result),
                        Err(error) => (Some(error.code), error.into()),
                    },
                    Err(error) => (*transaction.0.retryable.lock(), error),
                },
                Err(error) => (Some(error.code), error.into()),
            };
            let (code, error) = failed;
            let Some(code) = code.filter(|code| code.is_retryable()) else { return Err(error) };
            // A random pause keeps transactions apart that failed together.
            let random_pause = longest_pause(code, pause).mul_f64(fastrand::f64());
            if Instant::now() + random_pause >= until {
                return Err(error);
            }
            sleep(random_pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

/// The longest pause after an error. `backoff` grows with the number of failures.
fn longest_pause(code: ErrorCode, backoff: Duration) -> Duration {
    if code == ErrorCode::Conflict { backoff.min(CONFLICT_PAUSE_MAX) } else { backoff }
}

impl Transaction {
    /// The attempt id. With it and [`node`](Self::node), a function on another node can continue the transaction.
    pub fn attempt(&self) -> &str {
        &self.0.attempt
    }

    /// The address of the node on which the transaction began.
    pub fn node(&self) -> &str {
        &self.0.node
    }

    /// Reads a key. `None` if the key has no value.
    pub async fn get(&self, key: &str) -> Result<Option<Bytes>, Error> {
        let mut values = self.get_many(&[key]).await?;
        Ok(values.pop().flatten().map(|value| value.bytes))
    }

    /// Reads keys, and returns their values in the same order.
    pub async fn get_many(&self, keys: &[&str]) -> Result<Vec<Option<Value>>, Error> {
        self.noted(self.0.client.get(Some(&self.0.attempt), keys).await).await
    }

    /// Writes a key.
    pub async fn put(&self, key: impl Into<String>, value: impl Into<Bytes>) -> Result<(), Error> {
        self.change(vec![(key.into(), Change::Value(value.into()))]).await
    }

    /// Deletes a key.
    pub async fn delete(&self, key: impl Into<String>) -> Result<(), Error> {
        self.change(vec![(key.into(), Change::Delete)]).await
    }

    /// Changes any number of keys.
    pub async fn change(&self, changes: Vec<(String, Change)>) -> Result<(), Error> {
        self.noted(self.0.client.put(Some(&self.0.attempt), changes).await).await
    }

    /// Lists keys in order, one page at a time.
    pub async fn scan(&self, scan: &Scan) -> Result<Page, Error> {
        self.noted(self.0.client.scan(Some(&self.0.attempt), scan).await).await
    }

    /// Commits the transaction. Returns the session token of the commit, or `None` if the transaction wrote nothing.
    ///
    /// While the outcome is not known, the commit is repeated for 30 s.
    pub async fn commit(&self) -> Result<Option<SessionToken>, Error> {
        self.0.is_over.store(true, Ordering::Relaxed);
        let until = Instant::now() + COMMIT_WITHIN;
        let mut pause = FIRST_PAUSE;
        loop {
            let commit = self.0.client.commit(&self.0.attempt, &[], self.0.isolation);
            let unknown = || Error::new(ErrorCode::OutcomeUnknown, "");
            let unknown = match timeout_at(until, commit).await.unwrap_or_else(|_| Err(unknown())) {
                Err(error) if error.code == ErrorCode::OutcomeUnknown => error,
                known => return self.noted(known).await,
            };
            if Instant::now() + pause >= until {
                return Err(unknown);
            }
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Notes whether a new attempt may succeed where this one failed, and recognizes an id that has taken effect.
    async fn noted<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        let error = match result {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        if error.code == ErrorCode::Invalid && error.detail.starts_with(COMMITTED_ALREADY) {
            // Only the reply to an abort or a commit has the session token, and the store's confirmation.
            return Err(match self.0.client.abort(&self.0.attempt).await {
                Ok(Outcome::Committed(token)) => Error::already_committed(token),
                Ok(Outcome::Aborted) => error,
                Err(unconfirmed) => Error::new(ErrorCode::OutcomeUnknown, unconfirmed.detail),
            });
        }
        if error.code.is_retryable() {
            *self.0.retryable.lock() = Some(error.code);
        }
        Err(error)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if !*self.is_over.get_mut() {
            self.client.abandon(&self.attempt);
        }
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Transaction").field(&self.0.attempt).finish()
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
