//! A transaction: its steps, and the requests that carry them.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aft_api::v1::transact_request::End;
use aft_api::v1::{
    self, ResultFormat, State, StoredResult, TransactRequest, TransactResponse, step::Step,
};
use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::buffer::Buffer;
use crate::exchange::{last_result, steps};
use crate::once::result_without_value;
use crate::values::{get_step, put_step};
use crate::{
    Change, Client, Error, ErrorCode, Lifetime, Once, Options, Outcome, Page, Scan, SessionToken,
    Value,
};

/// A write is sent at once if the last request is older than this. So writes keep a long transaction alive.
const BUFFER_FOR: Duration = Duration::from_millis(250);

/// A running transaction. Clones are the same transaction.
///
/// Other transactions do not see its writes before [`commit`](Self::commit). The transaction is aborted when the last
/// clone is dropped without a commit.
#[derive(Clone)]
pub struct Transaction(Arc<Running>);

/// A new transaction, or the commit that has made it needless.
#[derive(Debug)]
pub enum Begun {
    /// The transaction runs.
    Running(Transaction),
    /// The id has taken effect before. Holds the session token of that commit, if it is known.
    Committed(Option<SessionToken>),
}

/// Like [`Begun`], with the whole reply of a replay.
pub(crate) enum Beginning {
    Running(Transaction),
    Replay(Box<TransactResponse>),
}

/// When a transaction sends requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Each call is a request, so the caller can hand the attempt id to another program at any time.
    Stepwise,
    /// The beginning and the writes wait for the next request.
    Batched,
}

struct Running {
    client: Client,
    once: Once,
    mode: Mode,
    /// The attempt id and the node, once the sidecar has begun the attempt.
    place: OnceLock<(String, String)>,
    /// Locked during each request that carries the beginning, the buffer or the commit.
    progress: Mutex<Progress>,
    /// The code of the last request that failed in a way that a new attempt may avoid.
    retry: parking_lot::Mutex<Option<ErrorCode>>,
}

struct Progress {
    /// After the beginning, this has the id in use and no scope.
    name: v1::Once,
    buffer: Buffer,
    /// What the beginning has read, without the keys that were written since.
    read_ahead: HashMap<String, v1::Entry>,
    last_request: Instant,
    phase: Phase,
}

enum Phase {
    Open,
    /// The attempt cannot commit.
    Failed(Error),
    /// The commit was sent, and has no outcome.
    Committing(Option<StoredResult>),
    Committed(Box<TransactResponse>),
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
        let once = Once::from(options.clone());
        Ok(match self.begin_in(Mode::Stepwise, &once, once.name()?).await? {
            Beginning::Running(transaction) => Begun::Running(transaction),
            Beginning::Replay(reply) => Begun::Committed(SessionToken::of(&reply.token)),
        })
    }

    pub(crate) async fn begin_in(
        &self,
        mode: Mode,
        once: &Once,
        name: v1::Once,
    ) -> Result<Beginning, Error> {
        let mut progress = Progress {
            name,
            buffer: Buffer::default(),
            read_ahead: HashMap::new(),
            last_request: Instant::now(),
            phase: Phase::Open,
        };
        let place = OnceLock::new();
        // Under an id, the work must not run before the sidecar has said that this is no replay.
        if mode == Mode::Stepwise || !progress.name.id.is_empty() || !once.keys.is_empty() {
            let steps = steps((!once.keys.is_empty()).then(|| get_step(&once.keys)));
            let request = TransactRequest { steps, ..once.beginning(self, progress.name.clone()) };
            let mut reply = self.ask(request).await?;
            if reply.replayed {
                return Ok(Beginning::Replay(Box::new(reply)));
            }
            progress.begun(&place, &reply);
            let entries = reply.results.pop().unwrap_or_default().entries;
            progress.read_ahead = once.keys.iter().cloned().zip(entries).collect();
        }
        let (client, once, progress) = (self.clone(), once.clone(), Mutex::new(progress));
        let running = Running { client, once, mode, place, progress, retry: None.into() };
        Ok(Beginning::Running(Transaction(Arc::new(running))))
    }
}

impl Transaction {
    /// The attempt id. With it and [`node`](Self::node), a function on another node can continue the transaction.
    ///
    /// In [`Client::run_once`], call [`flush`](Self::flush) first: both texts are empty before the first request.
    pub fn attempt(&self) -> &str {
        self.0.place.get().map_or("", |(attempt, _)| attempt)
    }

    /// The address of the node on which the transaction began.
    pub fn node(&self) -> &str {
        self.0.place.get().map_or("", |(_, node)| node)
    }

    /// Reads a key. `None` if the key has no value.
    pub async fn get(&self, key: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.entries(&[key]).await?.pop().and_then(|entry| entry.value))
    }

    /// Reads keys, and returns their values in the same order.
    pub async fn get_many(&self, keys: &[&str]) -> Result<Vec<Option<Value>>, Error> {
        Ok(self.entries(keys).await?.into_iter().map(Value::of).collect())
    }

    /// Reads when a key loses its value, in milliseconds since the Unix epoch. `None` if the key keeps its value or has none.
    pub async fn expires_ms(&self, key: &str) -> Result<Option<u64>, Error> {
        let entry = self.entries(&[key]).await?.pop();
        Ok(entry.map(|entry| entry.expires_ms).filter(|unix_ms| *unix_ms != 0))
    }

    /// Writes a key.
    pub async fn put(&self, key: impl Into<String>, value: impl Into<Bytes>) -> Result<(), Error> {
        self.put_with(key, value, Lifetime::default()).await
    }

    /// Writes a key that keeps the value for a time.
    pub async fn put_with(
        &self,
        key: impl Into<String>,
        value: impl Into<Bytes>,
        lifetime: Lifetime,
    ) -> Result<(), Error> {
        let changes = vec![lifetime.change(key.into(), value.into())];
        self.write(Step::Put(v1::Put { changes })).await
    }

    /// Deletes a key.
    pub async fn delete(&self, key: impl Into<String>) -> Result<(), Error> {
        self.change(vec![(key.into(), Change::Delete)]).await
    }

    /// Changes any number of keys.
    pub async fn change(&self, changes: Vec<(String, Change)>) -> Result<(), Error> {
        self.write(put_step(changes)).await
    }

    /// Adds to the number that a key holds as decimal text, and returns the new number. A key without a value counts as 0.
    /// The transaction becomes at least update-atomic.
    pub async fn increment(
        &self,
        key: &str,
        amount: i128,
        lifetime: Lifetime,
    ) -> Result<i128, Error> {
        self.0.progress.lock().await.read_ahead.remove(key);
        let total = self.step(lifetime.add(key, amount)).await?.total;
        let too_large = |_| Error::new(ErrorCode::Invalid, format!("{key:?} does not fit an i128"));
        total.parse().map_err(too_large)
    }

    /// Adds a message to a topic of the outbox. The message exists if and only if the transaction commits.
    pub async fn emit(&self, topic: &str, payload: impl Into<Bytes>) -> Result<(), Error> {
        self.write(Step::Emit(v1::Emit { topic: topic.to_owned(), payload: payload.into() })).await
    }

    /// Lists keys in order, one page at a time.
    pub async fn scan(&self, scan: &Scan) -> Result<Page, Error> {
        Ok(Page::of(self.step(scan.step()).await?))
    }

    /// Sends the beginning and the writes that still wait. Another program can then continue the attempt.
    pub async fn flush(&self) -> Result<(), Error> {
        let mut progress = self.0.progress.lock().await;
        self.check_open(&progress)?;
        progress.read_ahead.clear();
        self.send(&mut progress, None).await.map(drop)
    }

    /// Commits the transaction. Returns the session token of the commit, or `None` if the transaction wrote nothing.
    ///
    /// While the outcome is not known, the commit is repeated for 30 s.
    pub async fn commit(&self) -> Result<Option<SessionToken>, Error> {
        let stores_result = self.0.mode == Mode::Batched && self.0.once.options.id.is_some();
        let result = stores_result.then(|| result_without_value(ResultFormat::Pending));
        let reply = self.end(&mut *self.0.progress.lock().await, result).await?;
        let token = SessionToken::of(&reply.token);
        if reply.replayed { Err(Error::already_committed(token)) } else { Ok(token) }
    }

    /// Commits when the work has returned. If the work has committed early, stores the result afterwards.
    pub(crate) async fn finish(
        &self,
        result: Option<StoredResult>,
    ) -> Result<TransactResponse, Error> {
        *self.0.retry.lock() = None;
        let mut progress = self.0.progress.lock().await;
        let is_early = matches!(progress.phase, Phase::Committing(_) | Phase::Committed(_));
        let reply = self.end(&mut progress, result.clone()).await?;
        if let Some(result) = result.filter(|_| is_early && !reply.replayed) {
            let (once, end) = (Some(progress.name.clone()), Some(End::LateResult(result)));
            // The work has taken effect in any case. After a failure, a replay says that the result is pending.
            let request = TransactRequest { once, end, ..TransactRequest::default() };
            drop(self.0.client.exchange(request).await);
        }
        Ok(reply)
    }

    /// Why a new attempt should follow this one. An attempt at an id that has taken effect finds the replay.
    pub(crate) async fn retry(&self) -> Option<ErrorCode> {
        match &self.0.progress.lock().await.phase {
            Phase::Committed(reply) => reply.replayed.then_some(ErrorCode::AlreadyCommitted),
            Phase::Committing(_) => None,
            Phase::Open | Phase::Failed(_) => *self.0.retry.lock(),
        }
    }

    /// The name under which the client has sent a commit, if the client has made the id.
    pub(crate) async fn generated_name(&self) -> Option<v1::Once> {
        Some(self.0.progress.lock().await.name.clone()).filter(|name| name.is_generated)
    }

    async fn entries(&self, keys: &[&str]) -> Result<Vec<v1::Entry>, Error> {
        let progress = self.0.progress.lock().await;
        self.check_open(&progress)?;
        let known = keys.iter().map(|key| progress.read_ahead.get(*key).cloned());
        if let Some(entries) = known.collect() {
            return Ok(entries);
        }
        drop(progress);
        Ok(self.step(get_step(keys)).await?.entries)
    }

    async fn write(&self, step: Step) -> Result<(), Error> {
        let mut progress = self.0.progress.lock().await;
        self.check_open(&progress)?;
        if let Step::Put(put) = &step {
            for change in &put.changes {
                progress.read_ahead.remove(&change.key);
            }
        }
        let is_due = self.0.place.get().is_some() && progress.last_request.elapsed() > BUFFER_FOR;
        if self.0.mode == Mode::Batched && !is_due && self.fits(&progress, &step) {
            progress.buffer.push(step);
            return Ok(());
        }
        drop(progress);
        self.step(step).await.map(drop)
    }

    /// Sends a step, after all that waits.
    async fn step(&self, step: Step) -> Result<v1::StepResult, Error> {
        let mut progress = self.0.progress.lock().await;
        self.check_open(&progress)?;
        if !progress.buffer.steps.is_empty() && !self.fits(&progress, &step) {
            self.send(&mut progress, None).await?;
        }
        if !progress.buffer.steps.is_empty() || self.0.place.get().is_none() {
            return last_result(self.send(&mut progress, Some(step)).await?);
        }
        let request = self.request(&mut progress, Some(step));
        // Nothing waits, so the steps of several tasks can be under way together.
        drop(progress);
        last_result(self.noted(self.0.client.ask(request).await).await?)
    }

    /// Sends the beginning and the buffer. After a refusal, both still wait.
    async fn send(
        &self,
        progress: &mut Progress,
        step: Option<Step>,
    ) -> Result<TransactResponse, Error> {
        let request = self.request(progress, step);
        // This holds if the caller drops the future.
        progress.phase = Phase::Failed(Error::new(ErrorCode::Aborted, "a request was cancelled"));
        let reply = match self.0.client.exchange(request).await {
            Ok(reply) => reply,
            Err(lost) => {
                let error = lost.unavailable();
                progress.phase = Phase::Failed(error.clone());
                return self.noted(Err(error)).await;
            }
        };
        progress.phase = Phase::Open;
        let reply = self.noted(Error::check(reply)).await?;
        progress.begun(&self.0.place, &reply);
        progress.buffer = Buffer::default();
        Ok(reply)
    }

    async fn end(
        &self,
        progress: &mut Progress,
        result: Option<StoredResult>,
    ) -> Result<TransactResponse, Error> {
        let (result, is_sent) = match &progress.phase {
            Phase::Open => (result, false),
            Phase::Committing(result) => (result.clone(), true),
            Phase::Committed(reply) => return Ok((**reply).clone()),
            Phase::Failed(error) => return self.noted(Err(error.clone())).await,
        };
        let is_whole = self.0.place.get().is_none();
        if is_whole && progress.buffer.steps.is_empty() {
            progress.phase = Phase::Committed(Box::default());
            return Ok(TransactResponse::default());
        }
        self.0.client.name(&mut progress.name)?;
        let request = TransactRequest {
            end: Some(End::Commit(v1::Commit { result: result.clone(), ..v1::Commit::default() })),
            once: Some(progress.name.clone()),
            wants_id: is_whole,
            ..self.request(progress, None)
        };
        progress.phase = Phase::Committing(result);
        let reply = self.0.client.decide(request, is_sent).await;
        let still_runs = reply.as_ref().is_ok_and(|reply| reply.state() == State::Running);
        let mut reply = self.noted(reply.and_then(Error::check)).await;
        match &mut reply {
            Ok(reply) => {
                reply.replayed &= !progress.name.is_generated;
                if reply.id.is_empty() {
                    reply.id.clone_from(&progress.name.id);
                }
                progress.phase = Phase::Committed(Box::new(reply.clone()));
            }
            Err(error) if error.code == ErrorCode::OutcomeUnknown => {}
            Err(_) if still_runs => progress.phase = Phase::Open,
            Err(error) => progress.phase = Phase::Failed(error.clone()),
        }
        reply
    }

    /// The next request: the beginning if it is due, the buffer, and a step.
    fn request(&self, progress: &mut Progress, step: Option<Step>) -> TransactRequest {
        let Running { client, once, mode, place, .. } = &*self.0;
        let request = match place.get() {
            None => once.beginning(client, progress.name.clone()),
            Some((attempt, _)) => TransactRequest {
                attempt: attempt.clone(),
                isolation: once.options.isolation.into(),
                ..TransactRequest::default()
            },
        };
        progress.last_request = Instant::now();
        let steps = steps(progress.buffer.steps.iter().cloned().chain(step));
        TransactRequest { steps, reserved: *mode == Mode::Stepwise, ..request }
    }

    fn fits(&self, progress: &Progress, step: &Step) -> bool {
        progress.buffer.fits(step, self.0.client.learned.lock().limits.as_ref())
    }

    fn check_open(&self, progress: &Progress) -> Result<(), Error> {
        let error = match &progress.phase {
            Phase::Open => return Ok(()),
            Phase::Failed(error) => error.clone(),
            Phase::Committing(_) => Error::new(ErrorCode::OutcomeUnknown, ""),
            Phase::Committed(reply) => Error::already_committed(SessionToken::of(&reply.token)),
        };
        self.note(&error);
        Err(error)
    }

    /// Notes an error, and completes the error which says that the id has taken effect.
    async fn noted<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        let mut error = match result {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        if error.code == ErrorCode::AlreadyCommitted && error.session_token.is_none() {
            // Only the reply to an abort or a commit has the session token, and the store's confirmation.
            error = match self.0.client.abort(self.attempt()).await {
                Ok(Outcome::Committed(token)) => Error::already_committed(token),
                Ok(Outcome::Aborted) => Error::new(ErrorCode::Aborted, ""),
                Err(unconfirmed) => Error::new(ErrorCode::OutcomeUnknown, unconfirmed.detail),
            };
        }
        self.note(&error);
        Err(error)
    }

    fn note(&self, error: &Error) {
        let finds_replay =
            error.code == ErrorCode::AlreadyCommitted && self.0.once.options.id.is_some();
        if error.code.is_retryable() || finds_replay {
            *self.0.retry.lock() = Some(error.code);
        }
    }
}

impl Progress {
    /// Notes the attempt in the first reply.
    fn begun(&mut self, place: &OnceLock<(String, String)>, reply: &TransactResponse) {
        if place.set((reply.attempt.clone(), reply.node.clone())).is_ok() {
            self.name.id.clone_from(&reply.id);
            self.name.scope.clear();
            self.last_request = Instant::now();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let may_run = matches!(self.progress.get_mut().phase, Phase::Open | Phase::Failed(_));
        if let Some((attempt, _)) = self.place.get().filter(|_| may_run) {
            self.client.abandon(attempt);
        }
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Transaction").field(&self.attempt()).finish()
    }
}
