//! A transaction: its steps, and the requests that carry them.

mod dag;

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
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
use crate::callbacks::Callbacks;
use crate::chain::ChainStep;
use crate::confirmation::Confirmation;
use crate::exchange::{last_result, steps};
use crate::once::result_without_value;
use crate::retries::Refusal;
use crate::transport::Lost;
use crate::values::{get_step, may_reach_reserved, put_step};
use crate::{
    Change, Client, Error, ErrorCode, Lifetime, Once, Options, Outcome, Page, Range, Scan,
    SessionToken, Value,
};

/// A write is sent at once if the last request is older than this. So writes keep a long transaction alive.
const BUFFER_FOR: Duration = Duration::from_millis(250);

/// A running transaction. Clones are the same transaction.
///
/// Other transactions do not see its writes before [`commit`](Self::commit). The transaction is aborted when the last
/// clone is dropped without a commit.
///
/// Concurrent calls act as if one came after the other. After a write that was cancelled or got no reply, the transaction
/// cannot commit.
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
    /// The last failure that a new attempt may avoid.
    retry: parking_lot::Mutex<Option<Refusal>>,
    callbacks: Callbacks,
    /// The calls that have begun and not ended.
    calls: AtomicUsize,
    /// The writes that were sent, and have no reply.
    doubtful_writes: AtomicUsize,
    /// The sidecar has said that the attempt is aborted, or the attempt was handed on.
    is_aborted: AtomicBool,
    /// A drop ends only this run of a function.
    keeps_open: AtomicBool,
}

/// Counts a call for as long as it lasts.
pub(crate) struct Call<'a>(&'a AtomicUsize);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

struct Progress {
    /// After the beginning, this has the id in use and no scope.
    name: v1::Once,
    buffer: Buffer,
    /// What the beginning has read, without the keys that were written since.
    read_ahead: HashMap<String, v1::Entry>,
    last_request: Instant,
    /// The transaction may be above read-atomic, so its failure stands only if the sidecar confirms its reads.
    may_check_reads: bool,
    phase: Phase,
    /// The work has aborted by itself, and must not run again.
    has_given_up: bool,
    /// Only in a step of a chain: the number of the client's commits before it.
    session_changes: Option<u64>,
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
        let beginning = self.begin_in(Mode::Stepwise, &once, once.name()?).await;
        Ok(match beginning.map_err(|refusal| refusal.error)? {
            Beginning::Running(transaction) => Begun::Running(transaction),
            Beginning::Replay(reply) => Begun::Committed(SessionToken::of(&reply.token)),
        })
    }

    pub(crate) async fn begin_in(
        &self,
        mode: Mode,
        once: &Once,
        name: v1::Once,
    ) -> Result<Beginning, Refusal> {
        let mut progress = Progress::new(name, once.may_check_reads());
        progress.session_changes = once.step.is_some().then(|| self.session_changes());
        let place = OnceLock::new();
        // Under an id, the work must not run before the sidecar has said that this is no replay.
        let get = (!once.keys.is_empty()).then(|| get_step(&once.keys));
        let steps = steps(once.fence_step().into_iter().chain(get));
        let has_id = once.has_id() || !progress.name.id.is_empty();
        if mode == Mode::Stepwise || has_id || !steps.is_empty() {
            let request = TransactRequest { steps, ..once.beginning(self, progress.name.clone()) };
            let mut reply =
                Refusal::check(self.exchange(request).await.map_err(Lost::unavailable)?)?;
            if reply.replayed {
                return Ok(Beginning::Replay(Box::new(reply)));
            }
            progress.begun(&place, &reply);
            let entries = reply.results.pop().unwrap_or_default().entries;
            progress.read_ahead = once.keys.iter().cloned().zip(entries).collect();
        }
        Ok(Beginning::Running(Transaction::new(self, once, mode, place, progress)))
    }
}

impl Transaction {
    fn new(
        client: &Client,
        once: &Once,
        mode: Mode,
        place: OnceLock<(String, String)>,
        progress: Progress,
    ) -> Self {
        Self(Arc::new(Running {
            client: client.clone(),
            once: once.clone(),
            mode,
            place,
            progress: Mutex::new(progress),
            retry: None.into(),
            callbacks: Callbacks::default(),
            calls: AtomicUsize::new(0),
            doubtful_writes: AtomicUsize::new(0),
            is_aborted: AtomicBool::new(false),
            keeps_open: AtomicBool::new(once.step.is_some()),
        }))
    }

    /// The attempt id, by which single requests such as [`Client::get`] name the transaction.
    ///
    /// In [`Client::run_once`], call [`flush`](Self::flush) first: the id and the node are empty before the first request.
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
        let _call = self.call();
        if let Ok(total) = self.step(lifetime.add(key, amount)).await?.total.parse() {
            return Ok(total);
        }
        let error = Error::new(ErrorCode::Invalid, format!("{key:?} does not fit an i128"));
        // The attempt holds the sum, and the caller takes the call for a failed one.
        self.0.progress.lock().await.fail(error.clone());
        Err(error)
    }

    /// Adds a message to a topic of the queue. The message exists if and only if the transaction commits.
    pub async fn emit(&self, topic: &str, payload: impl Into<Bytes>) -> Result<(), Error> {
        self.write(Step::Emit(v1::Emit {
            topic: topic.to_owned(),
            payload: payload.into(),
            ..Default::default()
        }))
        .await
    }

    /// Lists keys in order, one page at a time.
    pub async fn scan(&self, scan: &Scan) -> Result<Page, Error> {
        let _call = self.call();
        Ok(Page::of(self.step(scan.step()).await?))
    }

    /// Lists one page of a range.
    pub async fn scan_range(&self, range: &Range) -> Result<Page, Error> {
        let _call = self.call();
        Ok(Page::of(self.step(range.step()).await?))
    }

    /// Calls `callback` once, after the commit. An abort, an earlier try and a replay call nothing. A panic of the callback
    /// does not reach the caller of the commit. A crash loses the callback, so use [`emit`](Self::emit) for what must happen.
    pub async fn on_commit(&self, callback: impl FnOnce() + Send + 'static) -> Result<(), Error> {
        let progress = self.0.progress.lock().await;
        self.check_open(&progress)?;
        self.0.callbacks.add(callback);
        Ok(())
    }

    /// Sends the beginning and the writes that still wait. Another program can then continue the attempt, with all that its
    /// [`Once`] says.
    pub async fn flush(&self) -> Result<(), Error> {
        let mut progress = self.0.progress.lock().await;
        self.check_open(&progress)?;
        progress.read_ahead.clear();
        // No other node can take such an attempt over: it goes on only in a token.
        let end = self.0.once.step.is_none().then_some(End::HandOn(v1::Mark {}));
        self.send(&mut progress, None, end).await.map(drop)
    }

    /// Commits the transaction. Returns the session token of the commit, or `None` if the transaction wrote nothing.
    ///
    /// While the outcome is not known, the commit is repeated for 30 s.
    pub async fn commit(&self) -> Result<Option<SessionToken>, Error> {
        let stores_result = self.0.is_of_run_once() && self.0.once.has_id();
        let result = stores_result.then(|| result_without_value(ResultFormat::Pending));
        let reply = self.end(&mut *self.0.progress.lock().await, result).await?;
        let token = SessionToken::of(&reply.token);
        if reply.replayed {
            return Err(Error::already_committed(token));
        }
        self.take_callbacks().call();
        Ok(token)
    }

    /// Commits when the work has returned. If the work has committed early, stores the result afterwards.
    pub(crate) async fn finish(
        &self,
        result: Option<StoredResult>,
    ) -> Result<TransactResponse, Error> {
        *self.0.retry.lock() = None;
        let has_calls = self.0.calls.load(SeqCst) > 0;
        let mut progress = self.0.progress.lock().await;
        // Further writes may depend on these calls.
        if has_calls {
            let why =
                "the work has returned before its calls: await each task that uses the transaction";
            progress.fail(Error::new(ErrorCode::Invalid, why));
        }
        let is_early = matches!(progress.phase, Phase::Committing(_) | Phase::Committed(_));
        let reply = self.end(&mut progress, result.clone()).await?;
        if let Some(result) = result.filter(|_| is_early && !reply.replayed) {
            let (once, end) = (Some(progress.name.clone()), Some(End::LateResult(result)));
            // The work has taken effect in any case. After a failure, a replay says that the result is pending.
            let request = TransactRequest { once, end, ..TransactRequest::default() };
            drop(self.0.client.exchange(request).await);
        }
        drop(progress);
        if !reply.replayed {
            self.take_callbacks().call();
        }
        Ok(reply)
    }

    /// Ends the attempt of work that has failed, and asks whether the reasons of the failure stand.
    pub(crate) async fn confirm(&self) -> Confirmation {
        let mut progress = self.0.progress.lock().await;
        let has_id = self.0.once.has_id();
        // The answer about an attempt that a refusal has ended would be "run again", and each run would meet that refusal.
        let is_running = self.0.may_run(&progress.phase);
        if !is_running || !has_id && !progress.may_check_reads {
            return Confirmation::Stands;
        }
        progress.fail(Error::new(ErrorCode::Aborted, "the work has failed"));
        let request = TransactRequest {
            confirm: true,
            once: has_id.then(|| progress.name.clone()),
            isolation: self.0.once.options.isolation.named(),
            tries: self.0.once.tries,
            ..self.0.abortion(self.attempt())
        };
        Confirmation::of(self.exchange(request).await, has_id)
    }

    pub(crate) fn take_callbacks(&self) -> Callbacks {
        self.0.callbacks.take()
    }

    /// Why a new attempt should follow this one. An attempt at an id that has taken effect finds the replay.
    pub(crate) async fn retry(&self) -> Option<Refusal> {
        let progress = self.0.progress.lock().await;
        match &progress.phase {
            _ if progress.has_given_up => None,
            Phase::Committed(reply) => {
                reply.replayed.then(|| Error::already_committed(None).into())
            }
            Phase::Committing(_) => None,
            Phase::Open | Phase::Failed(_) => self.0.retry.lock().clone(),
        }
    }

    /// The name under which the client has sent a commit, if the client has made the id.
    pub(crate) async fn generated_name(&self) -> Option<v1::Once> {
        Some(self.0.progress.lock().await.name.clone()).filter(|name| name.is_generated)
    }

    pub(crate) fn call(&self) -> Call<'_> {
        self.0.calls.fetch_add(1, SeqCst);
        Call(&self.0.calls)
    }

    async fn entries(&self, keys: &[&str]) -> Result<Vec<v1::Entry>, Error> {
        let _call = self.call();
        let progress = self.0.progress.lock().await;
        self.check_open(&progress)?;
        let known = keys.iter().map(|key| progress.read_ahead.get(*key).cloned());
        if let Some(entries) = known.collect() {
            return Ok(entries);
        }
        drop(progress);
        Ok(self.step(get_step(keys)).await?.entries)
    }

    pub(crate) async fn write(&self, step: Step) -> Result<(), Error> {
        let _call = self.call();
        let mut progress = self.0.progress.lock().await;
        self.check_open(&progress)?;
        if let Step::Put(put) = &step {
            for change in &put.changes {
                progress.read_ahead.remove(&change.key);
            }
        }
        if let Step::Accumulate(addition) = &step {
            progress.read_ahead.remove(&addition.key);
        }
        if matches!(step, Step::Ack(_) | Step::Accumulate(_)) {
            progress.may_check_reads = true;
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
    pub(crate) async fn step(&self, step: Step) -> Result<v1::StepResult, Error> {
        let mut progress = self.0.progress.lock().await;
        self.check_open(&progress)?;
        // The reply may show a key that was missing.
        progress.read_ahead.retain(|_, entry| entry.value.is_some());
        if let Step::Add(add) = &step {
            progress.read_ahead.remove(&add.key);
            progress.may_check_reads = true;
        }
        if !progress.buffer.is_empty() && !self.fits(&progress, &step) {
            self.send(&mut progress, None, None).await?;
        }
        if !progress.buffer.is_empty() || self.0.place.get().is_none() {
            return last_result(self.send(&mut progress, Some(step), None).await?);
        }
        let writes = usize::from(!matches!(step, Step::Get(_) | Step::Scan(_)));
        let request = self.request(&mut progress, Some(step));
        self.0.doubtful_writes.fetch_add(writes, SeqCst);
        // Nothing waits, so the steps of several tasks can be under way together. The sidecar lets them take turns.
        drop(progress);
        let reply = self.exchange(request).await;
        if reply.is_ok() {
            self.0.doubtful_writes.fetch_sub(writes, SeqCst);
        }
        last_result(self.noted(reply).await?)
    }

    /// Sends the beginning and the buffer. After a refusal, both still wait.
    async fn send(
        &self,
        progress: &mut Progress,
        step: Option<Step>,
        end: Option<End>,
    ) -> Result<TransactResponse, Error> {
        let request = TransactRequest { end, ..self.request(progress, step) };
        // This holds if the caller drops the future.
        progress.phase = Phase::Failed(cancelled());
        let reply = self.exchange(request).await;
        progress.phase = reply.as_ref().err().cloned().map_or(Phase::Open, Phase::Failed);
        let reply = self.noted(reply).await?;
        progress.begun(&self.0.place, &reply);
        progress.buffer = Buffer::default();
        Ok(reply)
    }

    /// Sends a request that commits nothing. A refusal is a reply.
    async fn exchange(&self, request: TransactRequest) -> Result<TransactResponse, Error> {
        let is_of_attempt = !request.attempt.is_empty();
        let reply = self.0.client.exchange(request).await.map_err(Lost::unavailable)?;
        self.0.is_aborted.fetch_or(is_of_attempt && reply.state() == State::Aborted, SeqCst);
        Ok(reply)
    }

    async fn end(
        &self,
        progress: &mut Progress,
        result: Option<StoredResult>,
    ) -> Result<TransactResponse, Error> {
        if self.0.doubtful_writes.load(SeqCst) > 0 {
            progress.fail(cancelled());
        }
        let (result, is_sent) = match &progress.phase {
            Phase::Open => (result, false),
            Phase::Committing(result) => (result.clone(), true),
            Phase::Committed(reply) => return Ok((**reply).clone()),
            Phase::Failed(error) => return self.noted(Err(error.clone())).await,
        };
        let is_whole = self.0.place.get().is_none();
        if is_whole && progress.buffer.is_empty() {
            progress.phase = Phase::Committed(Box::default());
            return Ok(TransactResponse::default());
        }
        if is_whole {
            self.0.client.name(&mut progress.name)?;
        }
        let mut request = TransactRequest {
            end: Some(End::Commit(v1::Commit { result: result.clone(), ..v1::Commit::default() })),
            once: Some(progress.name.clone()),
            wants_id: is_whole,
            ..self.request(progress, None)
        };
        progress.phase = Phase::Committing(result);
        let reply = self.0.client.decide(&mut request, is_sent).await;
        progress.name = request.once.unwrap_or_default();
        let state = reply.as_ref().map_or(State::None, TransactResponse::state);
        self.0.is_aborted.fetch_or(state == State::Aborted, SeqCst);
        let mut reply = self.noted(reply).await;
        match &mut reply {
            Ok(reply) => {
                reply.replayed &= !progress.name.is_generated;
                if reply.id.is_empty() {
                    reply.id.clone_from(&progress.name.id);
                }
                progress.phase = Phase::Committed(Box::new(reply.clone()));
            }
            Err(error) if error.code == ErrorCode::OutcomeUnknown => {}
            Err(_) if state == State::Running => progress.phase = Phase::Open,
            Err(error) => progress.phase = Phase::Failed(error.clone()),
        }
        reply
    }

    /// The next request: the beginning if it is due, the buffer, and a step.
    fn request(&self, progress: &mut Progress, step: Option<Step>) -> TransactRequest {
        let Running { client, once, mode, place, .. } = &*self.0;
        let may_read_old =
            step.is_some() && once.step.as_ref().is_some_and(ChainStep::is_in_middle);
        let request = match place.get() {
            None => once.beginning(client, progress.name.clone()),
            Some((attempt, _)) => TransactRequest {
                attempt: attempt.clone(),
                isolation: once.options.isolation.named(),
                tries: once.tries,
                side_commits: may_read_old.then(|| self.side_commits(progress)).flatten(),
                ..TransactRequest::default()
            },
        };
        progress.last_request = Instant::now();
        let reserved = *mode != Mode::Batched && step.as_ref().is_some_and(may_reach_reserved);
        TransactRequest { steps: steps(progress.buffer.steps().chain(step)), reserved, ..request }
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
        self.note(error.clone().into());
        Err(error)
    }

    /// Notes the error in a reply, and completes the error which says that the id has taken effect.
    async fn noted(
        &self,
        reply: Result<TransactResponse, Error>,
    ) -> Result<TransactResponse, Error> {
        let Refusal { mut error, advice, spends_tokens } =
            match reply.map_err(Refusal::from).and_then(Refusal::check) {
                Ok(reply) => return Ok(reply),
                Err(refusal) => refusal,
            };
        if error.code == ErrorCode::AlreadyCommitted && error.session_token.is_none() {
            // Only the reply to an abort or a commit has the session token, and the store's confirmation.
            error = match self.0.client.abort(self.attempt()).await {
                Ok(Outcome::Committed(token)) => Error::already_committed(token),
                Ok(Outcome::Aborted) => Error::new(ErrorCode::Aborted, ""),
                Err(unconfirmed) => Error::new(ErrorCode::OutcomeUnknown, unconfirmed.detail),
            };
        }
        self.note(Refusal { error: error.clone(), advice, spends_tokens });
        Err(error)
    }

    fn note(&self, mut refusal: Refusal) {
        let code = refusal.error.code;
        let finds_replay = code == ErrorCode::AlreadyCommitted && self.0.once.has_id();
        if code.is_retryable() || finds_replay {
            let mut retry = self.0.retry.lock();
            // Later calls repeat the error of a failed attempt.
            if let Some(earlier) = &*retry {
                refusal.advice = refusal.advice.or(earlier.advice);
                refusal.spends_tokens |= earlier.spends_tokens;
            }
            *retry = Some(refusal);
        }
    }
}

fn cancelled() -> Error {
    Error::new(ErrorCode::Aborted, "a request was cancelled, or has no reply")
}

impl Running {
    /// Whether the sidecar may still hold the attempt.
    fn may_run(&self, phase: &Phase) -> bool {
        let is_uncommitted = matches!(phase, Phase::Open | Phase::Failed(_));
        is_uncommitted && self.place.get().is_some() && !self.is_aborted.load(SeqCst)
    }
}

impl Progress {
    fn new(name: v1::Once, may_check_reads: bool) -> Self {
        Self {
            name,
            buffer: Buffer::default(),
            read_ahead: HashMap::new(),
            last_request: Instant::now(),
            may_check_reads,
            phase: Phase::Open,
            has_given_up: false,
            session_changes: None,
        }
    }

    /// Keeps the attempt from committing, unless that is too late.
    fn fail(&mut self, error: Error) {
        if matches!(self.phase, Phase::Open) {
            self.phase = Phase::Failed(error);
        }
    }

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
        let phase = std::mem::replace(&mut self.progress.get_mut().phase, Phase::Open);
        let may_run = self.may_run(&phase);
        if let Some((attempt, _)) = self.place.get().filter(|_| may_run) {
            self.client
                .transport
                .tell(TransactRequest { is_cleanup: true, ..self.abortion(attempt) });
        }
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Transaction").field(&self.attempt()).finish()
    }
}
