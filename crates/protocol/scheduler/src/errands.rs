//! The scheduler's own requests to the store. Any sidecar can serve one, and each is repeated until the reply is clear.

use std::collections::VecDeque;
use std::time::Duration;

use aft_api::v1::{
    Change, Entry, Failure, Get, Isolation, Once, Put, Step, TransactRequest, TransactResponse,
    step,
};
use aft_calls::{Function, FunctionCall, to_sidecar};
use aft_node::Refusal;
use aft_wire::anna::SetValue;
use bytes::Bytes;
use prost::Message;

use crate::call::CallNumber;
use crate::catalog;
use crate::fetching::Fetch;
use crate::orders::{Work, silence};
use crate::retries::{backoff, is_temporary};
use crate::scheduler::{RequestId, Scheduler, Timer};
use crate::views::CallError;

/// The most errands that sidecars have at a time.
const SENT_MAX: usize = 256;

/// What follows an errand.
pub(crate) enum Purpose {
    GetObject(RequestId),
    /// With the digest of the key.
    WriteObject(RequestId, u64),
    StoreFunction(RequestId, Function),
    IndexFunction(RequestId),
    ListFunctions(RequestId, String),
    LoadDag(RequestId, Box<aft_calls::Dag>),
    ReadCatalog,
    FetchRelease(Box<Fetch>),
    StoreRelease(Box<catalog::Entry>),
    AddEntry(Box<catalog::Entry>),
    LoadFunction(RequestId, FunctionCall),
    Settle {
        call: CallNumber,
        sidecar: u64,
        failure: Failure,
    },
    Confirm {
        call: CallNumber,
        error: Box<CallError>,
    },
    FetchResult(CallNumber),
    CheckFuture {
        call: CallNumber,
        error: Bytes,
    },
    CheckOutput {
        call: CallNumber,
        result: Bytes,
    },
    WriteFuture {
        call: CallNumber,
        value: Bytes,
    },
}

pub(crate) struct Errand {
    pub(crate) request: TransactRequest,
    purpose: Purpose,
    /// The errand fails at this time. `None` if it waits for the store without a limit.
    until: Option<Duration>,
    bytes: usize,
    failures: u32,
    /// How many of the failures were silences.
    losses: u32,
    last_failure: Option<Failure>,
    /// A copy of the request has had no clear reply, so it may have taken effect.
    is_in_doubt: bool,
}

impl Errand {
    pub(crate) fn new(request: TransactRequest, purpose: Purpose) -> Self {
        let arguments = match &purpose {
            Purpose::LoadFunction(_, call) => call.encoded_len(),
            _ => 0,
        };
        let bytes = request.encoded_len() + arguments;
        Self {
            request,
            purpose,
            until: None,
            bytes,
            failures: 0,
            losses: 0,
            last_failure: None,
            is_in_doubt: false,
        }
    }

    /// Takes one step after all commits that have been acknowledged, on any node.
    pub(crate) fn step(step: step::Step, purpose: Purpose) -> Self {
        let request = TransactRequest {
            steps: vec![Step { step: Some(step) }],
            fresh: true,
            isolation: Some(Isolation::ReadAtomic.into()),
            ..TransactRequest::default()
        };
        Self::new(request, purpose)
    }

    pub(crate) fn get(keys: Vec<String>, purpose: Purpose) -> Self {
        Self::step(step::Step::Get(Get { keys, sets: true, ..Get::default() }), purpose)
    }

    /// Writes keys under one id, because the commit of a repetition could replace a later write.
    pub(crate) fn put(changes: Vec<Change>, purpose: Purpose) -> Self {
        let mut errand = Self::step(step::Step::Put(Put { changes }), purpose);
        errand.request.once = Some(Once { is_generated: true, ..Once::default() });
        errand
    }

    pub(crate) fn until(self, until: Option<Duration>) -> Self {
        Self { until, ..self }
    }

    pub(crate) fn with_reserved_keys(mut self) -> Self {
        self.request.reserved = true;
        self
    }

    /// With `is_wanted`, the sidecar publishes the commit in Anna before it acknowledges it.
    pub(crate) fn published(mut self, is_wanted: bool) -> Self {
        if is_wanted {
            self.request.steps.push(put_step(vec![publication_of("")]));
            self.request.reserved = true;
        }
        self
    }

    pub(crate) fn reads_catalog(&self) -> bool {
        matches!(self.purpose, Purpose::ReadCatalog)
    }

    /// A sidecar makes the id, so that no clock of the scheduler matters, and the commit has Anna's fast ballot.
    fn lacks_id(&self) -> bool {
        self.request.once.as_ref().is_some_and(|once| once.id.is_empty())
    }

    /// Whether the id of a put counts as too old, as after a wrong clock or a long outage, and a new one does no harm. A future
    /// only ever gets one value, so it may be written twice.
    fn needs_younger_id(&self, failure: &Failure) -> bool {
        let is_generated = self.request.once.as_ref().is_some_and(|once| once.is_generated);
        let is_too_old = failure.reason == Refusal::TooOld(Duration::ZERO).label();
        let is_harmless = !self.is_in_doubt || matches!(self.purpose, Purpose::WriteFuture { .. });
        is_generated && is_too_old && is_harmless
    }

    fn set_id(&mut self, id: String) {
        if let Some(once) = self.request.once.as_mut().filter(|once| once.is_generated) {
            once.id = id;
        }
    }
}

#[derive(Default)]
pub(crate) struct Errands {
    waiting: VecDeque<Errand>,
    /// All errands: those that wait for a sidecar, are at one, or pause.
    count: usize,
    bytes: usize,
    sent: usize,
}

impl Errands {
    pub(crate) fn submit(&mut self, errand: Errand) {
        self.count += 1;
        self.bytes += errand.bytes;
        self.push(errand);
    }

    /// Lets an errand that has been submitted wait for a sidecar.
    pub(crate) fn push(&mut self, errand: Errand) {
        // Until a commit is settled, the calls in the line wait for its keys.
        match errand.purpose {
            Purpose::Settle { .. } => self.waiting.push_front(errand),
            _ => self.waiting.push_back(errand),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Scheduler {
    /// Submits an errand that fails at the deadline, because its client can be told so.
    pub(crate) fn submit_with_deadline(&mut self, errand: Errand) {
        self.errands.submit(errand.until(Some(self.now + self.config.deadline)));
    }

    pub(crate) fn dispatch_errands(&mut self) {
        while self.errands.sent < SENT_MAX
            && !self.errands.waiting.is_empty()
            && let Some(sidecar) = self.cluster.choose_sidecar()
            && let Some(errand) = self.errands.waiting.pop_front()
        {
            let request = match errand.lacks_id() {
                true => TransactRequest { wants_id: true, ..TransactRequest::default() },
                false => errand.request.clone(),
            };
            self.errands.sent += 1;
            let id = self.orders.new_id(sidecar);
            let losses = errand.losses;
            let work = Work::Errand(Box::new(errand));
            self.order(id, work, losses, to_sidecar::Message::Ask(request));
        }
    }

    /// Takes the response to an errand, or the news that it is lost.
    pub(crate) fn continue_errand(
        &mut self,
        mut errand: Errand,
        sidecar: u64,
        mut response: TransactResponse,
    ) {
        self.errands.sent -= 1;
        match response.error.take() {
            Some(failure) if is_temporary(&failure) => self.repeat_errand(errand, sidecar, failure),
            Some(failure) if errand.needs_younger_id(&failure) => {
                errand.set_id(String::new());
                self.repeat_errand(errand, sidecar, failure);
            }
            Some(failure) => self.end_errand(errand, Err(failure)),
            // An ephemeral sidecar makes no ids.
            None if errand.lacks_id() && response.next_id.is_empty() => {
                self.repeat_errand(errand, sidecar, silence())
            }
            None if errand.lacks_id() => {
                errand.set_id(response.next_id);
                self.errands.waiting.push_front(errand);
            }
            None => self.end_errand(errand, Ok(response)),
        }
    }

    fn repeat_errand(&mut self, mut errand: Errand, sidecar: u64, failure: Failure) {
        if errand.until.is_some_and(|until| self.now >= until) {
            return self.end_errand(errand, Err(failure));
        }
        errand.is_in_doubt |= !errand.lacks_id() && !failure.error_code().is_retryable();
        // No copy of the request can commit under this id any more.
        if failure.reason == Refusal::SettledAborted.label() {
            errand.set_id(String::new());
        }
        self.cluster.avoid_for_errands(sidecar);
        errand.failures += 1;
        errand.losses += u32::from(failure == silence());
        errand.last_failure = Some(failure);
        let pause = backoff(&mut self.random, errand.failures);
        self.timers.set(self.now + pause, Timer::Errand(Box::new(errand)));
    }

    /// Fails the errands that have found no sidecar in their time.
    pub(crate) fn check_errands(&mut self) {
        let is_overdue = |errand: &Errand| errand.until.is_some_and(|until| self.now >= until);
        if !self.errands.waiting.iter().any(is_overdue) {
            return;
        }
        let (overdue, waiting): (VecDeque<_>, _) =
            std::mem::take(&mut self.errands.waiting).into_iter().partition(is_overdue);
        self.errands.waiting = waiting;
        for mut errand in overdue {
            let failure = errand.last_failure.take().unwrap_or_else(silence);
            self.end_errand(errand, Err(failure));
        }
    }

    fn end_errand(&mut self, errand: Errand, result: Result<TransactResponse, Failure>) {
        self.errands.count -= 1;
        self.errands.bytes -= errand.bytes;
        match errand.purpose {
            Purpose::GetObject(request) => self.end_get(request, result),
            Purpose::WriteObject(request, digest) => {
                self.wake_for_key(digest);
                self.end_write(request, result)
            }
            Purpose::StoreFunction(request, function) => {
                self.index_function(request, function, result)
            }
            Purpose::IndexFunction(request) => self.end_registration(request, result),
            Purpose::ListFunctions(request, prefix) => self.end_listing(request, &prefix, result),
            Purpose::LoadDag(request, dag) => self.store_dag(request, *dag, result),
            Purpose::ReadCatalog => self.end_catalog_read(result),
            Purpose::FetchRelease(fetch) => self.continue_fetch(*fetch, result),
            Purpose::StoreRelease(entry) => self.end_release_write(*entry, result),
            Purpose::AddEntry(entry) => self.end_entry_write(&entry, result),
            Purpose::CheckOutput { call, result: value } => {
                self.end_output_check(call, value, result)
            }
            Purpose::LoadFunction(request, call) => self.call_loaded(request, call, result),
            Purpose::Settle { call, sidecar, failure } => {
                self.end_settling(call, (sidecar, failure), result)
            }
            Purpose::Confirm { call, error } => self.end_confirming(call, error, result),
            Purpose::FetchResult(call) => {
                self.end_replay(call, first_entry(result).and_then(|entry| entry.value))
            }
            Purpose::CheckFuture { call, error } => self.end_future_check(call, error, result),
            Purpose::WriteFuture { call, value } => self.end_future_write(call, value, result),
        }
    }
}

pub(crate) fn change(key: String, value: Bytes, lifetime: Option<Duration>) -> Change {
    let ttl_ms = lifetime.map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    Change { key, value, ttl_ms, ..Change::default() }
}

/// The write that makes a sidecar publish this future after the commit's other keys. With an empty key, it publishes all of them
/// before it acknowledges the commit.
pub(crate) fn publication_of(future: &str) -> Change {
    change("_aft.cloudburst/answer".to_owned(), Bytes::copy_from_slice(future.as_bytes()), None)
}

pub(crate) fn put_step(changes: Vec<Change>) -> Step {
    Step { step: Some(step::Step::Put(Put { changes })) }
}

pub(crate) fn entries_of(response: TransactResponse) -> impl Iterator<Item = Entry> {
    response.results.into_iter().flat_map(|result| result.entries)
}

/// No members if the entry has no set.
pub(crate) fn members_of(entry: Entry) -> Vec<Bytes> {
    let set =
        entry.value.filter(|_| entry.lattice != 0).and_then(|value| SetValue::decode(value).ok());
    set.unwrap_or_default().values
}

/// The entry of a get of one key, if that has a value.
pub(crate) fn first_entry(read: Result<TransactResponse, Failure>) -> Option<Entry> {
    entries_of(read.ok()?).next().filter(|entry| entry.value.is_some())
}
