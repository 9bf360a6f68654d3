//! The scheduler's own requests to the store. Any sidecar can serve one, and each is repeated until the reply is clear.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use aft_api::ids;
use aft_api::v1::{
    Change, Entry, Failure, Get, Isolation, Once, Put, Step, TransactRequest, TransactResponse,
    step,
};
use aft_calls::{
    Commit, Conclusion, Fault, Function, FunctionCall, LAG_MAX, Premise, Value, to_sidecar,
};
use aft_node::Refusal;
use aft_wire::anna::SetValue;
use bytes::Bytes;
use prost::Message;

use crate::answering::Ending;
use crate::call::CallNumber;
use crate::catalog;
use crate::fetching::Fetch;
use crate::journal::{JournalName, Unwritten};
use crate::orders::{Work, silence};
use crate::retries::{backoff, is_temporary};
use crate::scheduler::{RequestId, Scheduler, Timer};
use crate::views::CallError;
use crate::waiting::Poll;

/// The most errands that sidecars have at a time.
const SENT_MAX: usize = 256;
/// The first use of an id is fast for 30 s.
const SPARE_ID_KEPT: Duration = Duration::from_secs(20);

/// What follows an errand.
pub(crate) enum Purpose {
    GetObject(RequestId),
    /// With the digest of the key.
    WriteObject(RequestId, u64),
    Read(RequestId),
    NewId(RequestId),
    /// With the digests of the keys.
    Write(RequestId, Vec<u64>),
    Await(Box<Poll>),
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
        result: Value,
    },
    WriteFuture {
        call: CallNumber,
        value: Bytes,
    },
    ListJournal,
    /// With the calls whose records are written, too.
    WriteJournal(Vec<Unwritten>),
    PollJournals(Vec<JournalName>),
    WriteTakeover(JournalName),
    LoadRecords(JournalName, Range<u64>),
    LoadFunctionOfCalls(String),
    Stop(CallNumber, Box<Fault>),
    Fence(CallNumber, Box<Fault>),
    Conclude(CallNumber, Box<Ending>),
    Reload(CallNumber),
}

impl Purpose {
    /// Whether the errand recurs although no client asks for anything.
    fn is_routine(&self) -> bool {
        match self {
            Self::ReadCatalog | Self::PollJournals(_) | Self::WriteTakeover(_) => true,
            Self::WriteJournal(records) => records.is_empty(),
            _ => false,
        }
    }
}

pub(crate) struct Errand {
    pub(crate) request: TransactRequest,
    purpose: Purpose,
    /// Makes the request a [`Conclusion`].
    premise: Option<Premise>,
    /// A client may repeat the request under its id, also at another scheduler.
    keeps_id: bool,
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
            premise: None,
            keeps_id: false,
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
        Self::step(step::Step::Put(Put { changes }), purpose).under_id(String::new())
    }

    /// Lets the request take effect once. With an empty id, a sidecar makes one.
    pub(crate) fn under_id(mut self, id: String) -> Self {
        self.keeps_id = !id.is_empty();
        self.request.once = Some(Once { id, is_generated: true, ..Once::default() });
        self.request.wants_id = true;
        self
    }

    /// Writes keys under the id of a stored call's stage, if the premise holds.
    pub(crate) fn conclusion(
        id: String,
        premise: Premise,
        changes: Vec<Change>,
        purpose: Purpose,
    ) -> Self {
        let once = Some(Once { id, ..Once::default() });
        let request =
            TransactRequest { once, steps: vec![put_step(changes)], ..Default::default() };
        Self { premise: Some(premise), ..Self::new(request, purpose) }
    }

    /// Spares the node a look at the store's log, if these tokens stand for all that the request must see.
    pub(crate) fn after(mut self, session: Option<Vec<Bytes>>) -> Self {
        if let Some(after) = session {
            self.request.fresh = false;
            self.request.after = after;
            self.request.lag_max_ms = u32::try_from(LAG_MAX.as_millis()).unwrap_or(u32::MAX);
        }
        self
    }

    pub(crate) fn until(self, until: Option<Duration>) -> Self {
        Self { until, ..self }
    }

    pub(crate) fn add_steps(&mut self, steps: impl IntoIterator<Item = Step>) {
        for step in steps {
            self.bytes += step.encoded_len();
            self.request.steps.push(step);
        }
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

    pub(crate) fn is_routine(&self) -> bool {
        self.purpose.is_routine()
    }

    /// A record that may be in the store may run, so its caller must not get an error.
    fn is_overdue(&self, now: Duration) -> bool {
        let must_know = self.is_in_doubt && matches!(self.purpose, Purpose::WriteJournal(_));
        !must_know && self.until.is_some_and(|until| now >= until)
    }

    fn message(&self) -> to_sidecar::Message {
        match (&self.premise, &self.request.once) {
            (Some(premise), Some(once)) => {
                let steps = self.request.steps.clone();
                let commit = Commit { steps, premise: Some(premise.clone()), ..Commit::default() };
                let conclusion = Conclusion { id: once.id.clone(), commit: Some(commit) };
                to_sidecar::Message::Conclude(conclusion)
            }
            _ if self.lacks_id() => to_sidecar::Message::Ask(request_for_id()),
            _ => to_sidecar::Message::Ask(self.request.clone()),
        }
    }

    /// A sidecar makes the id, so that no clock of the scheduler matters, and the commit has Anna's fast ballot.
    fn lacks_id(&self) -> bool {
        self.request.once.as_ref().is_some_and(|once| once.id.is_empty())
    }

    /// Whether the id of a put counts as too old, as after a wrong clock or a long outage, and a new one does no harm. A future
    /// only ever gets one value, so it may be written twice.
    fn needs_younger_id(&self, failure: &Failure) -> bool {
        let is_generated = self.request.once.as_ref().is_some_and(|once| once.is_generated);
        let is_harmless = !self.is_in_doubt || matches!(self.purpose, Purpose::WriteFuture { .. });
        is_generated && is_too_old(failure) && is_harmless && !self.keeps_id
    }

    /// Goes on after the id has been aborted. All copies of a client's request must come to the same id.
    fn replace_id(&mut self) {
        let kept = self.request.once.as_ref().filter(|_| self.keeps_id);
        self.set_id(kept.map(|once| ids::successor(&once.id)).unwrap_or_default());
    }

    fn set_id(&mut self, id: String) {
        if let Some(once) = self.request.once.as_mut().filter(|once| once.is_generated) {
            once.id = id;
        }
    }
}

/// An id that a sidecar has handed out with a response, so that the next put need not ask for one.
struct SpareId {
    id: String,
    sidecar: u64,
    until: Duration,
}

#[derive(Default)]
pub(crate) struct Errands {
    spare_ids: Vec<SpareId>,
    waiting: VecDeque<Errand>,
    /// All errands: those that wait for a sidecar, are at one, or pause.
    count: usize,
    /// How many of them are routine.
    routine: usize,
    bytes: usize,
    sent: usize,
}

impl Errands {
    pub(crate) fn submit(&mut self, errand: Errand) {
        self.count(&errand);
        self.push(errand);
    }

    fn count(&mut self, errand: &Errand) {
        self.count += 1;
        self.routine += usize::from(errand.is_routine());
        self.bytes += errand.bytes;
    }

    /// Only the sidecar that has made an id can commit it with Anna's fast ballot.
    fn take_spare_id(&mut self, now: Duration, sidecar: u64) -> Option<String> {
        self.spare_ids.retain(|spare| spare.sidecar == sidecar && now < spare.until);
        self.spare_ids.pop().map(|spare| spare.id)
    }

    /// Lets an errand that has been submitted wait for a sidecar.
    pub(crate) fn push(&mut self, errand: Errand) {
        match errand.purpose {
            // Until a commit is settled, the calls in the line wait for its keys.
            Purpose::Settle { .. } => self.waiting.push_front(errand),
            // A scheduler whose journals stand still counts as dead.
            Purpose::WriteJournal(_) | Purpose::WriteTakeover(_) => self.waiting.push_front(errand),
            _ => self.waiting.push_back(errand),
        }
    }

    /// The number of errands for which a call or a client waits.
    pub(crate) fn len(&self) -> usize {
        self.count - self.routine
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

    pub(crate) fn submit_later(&mut self, pause: Duration, errand: Errand) {
        self.errands.count(&errand);
        self.timers.set(self.now + pause, Timer::Errand(Box::new(errand)));
    }

    pub(crate) fn dispatch_errands(&mut self) {
        while self.errands.sent < SENT_MAX
            && !self.errands.waiting.is_empty()
            && let Some(sidecar) = self.cluster.choose_sidecar()
            && let Some(mut errand) = self.errands.waiting.pop_front()
        {
            if errand.lacks_id() {
                errand.set_id(self.errands.take_spare_id(self.now, sidecar).unwrap_or_default());
            }
            let message = errand.message();
            self.errands.sent += 1;
            let id = self.orders.new_id(sidecar);
            let losses = errand.losses;
            let work = Work::Errand(Box::new(errand));
            self.order(id, work, losses, message);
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
            None => {
                // A client keeps the id for its own next write.
                if !matches!(errand.purpose, Purpose::NewId(_) | Purpose::Write(..)) {
                    self.keep_spare_id(sidecar, std::mem::take(&mut response.next_id));
                }
                self.end_errand(errand, Ok(response))
            }
        }
    }

    fn keep_spare_id(&mut self, sidecar: u64, id: String) {
        if !id.is_empty() && self.errands.spare_ids.len() < SENT_MAX {
            self.errands.spare_ids.push(SpareId { id, sidecar, until: self.now + SPARE_ID_KEPT });
        }
    }

    fn repeat_errand(&mut self, mut errand: Errand, sidecar: u64, failure: Failure) {
        errand.is_in_doubt |= !errand.lacks_id() && !failure.error_code().is_retryable();
        if errand.is_overdue(self.now) {
            return self.end_errand(errand, Err(failure));
        }
        // No copy of the request can commit under this id any more.
        if failure.reason == Refusal::SettledAborted.label() {
            errand.replace_id();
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
        let is_overdue = |errand: &Errand| errand.is_overdue(self.now);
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
        self.errands.routine -= usize::from(errand.is_routine());
        self.errands.bytes -= errand.bytes;
        // The first copy of a client's request may have gone to another scheduler.
        let is_in_doubt =
            errand.is_in_doubt || (errand.keeps_id && result.as_ref().is_err_and(is_too_old));
        match errand.purpose {
            Purpose::Read(request) => self.end_read(request, result),
            Purpose::NewId(request) => self.give_next_id(request, result, false),
            Purpose::Write(request, digests) => {
                digests.into_iter().for_each(|digest| self.wake_for_key(digest));
                self.give_next_id(request, result, is_in_doubt)
            }
            Purpose::Await(poll) => self.continue_poll(*poll, result),
            Purpose::ListJournal => self.end_journal_listing(result),
            Purpose::WriteJournal(records) => self.end_journal_write(records, result, is_in_doubt),
            Purpose::PollJournals(names) => self.end_journal_poll(names, result),
            Purpose::WriteTakeover(name) => self.end_takeover_write(&name),
            Purpose::LoadRecords(name, numbers) => self.end_record_load(&name, numbers, result),
            Purpose::LoadFunctionOfCalls(name) => self.end_function_load(name, result),
            Purpose::Stop(call, fault) => self.end_stop(call, *fault, result),
            Purpose::Fence(call, fault) => self.end_fence(call, *fault, result),
            Purpose::Conclude(call, ending) => self.end_conclusion(call, *ending, result),
            Purpose::Reload(call) => self.end_reload(call, result),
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

fn is_too_old(failure: &Failure) -> bool {
    failure.reason == Refusal::TooOld(Duration::ZERO).label()
}

pub(crate) fn request_for_id() -> TransactRequest {
    TransactRequest { wants_id: true, ..TransactRequest::default() }
}

pub(crate) fn deletion(key: String) -> Change {
    Change { key, deletes: true, ..Change::default() }
}

pub(crate) fn change(key: String, value: Bytes, lifetime: Option<Duration>) -> Change {
    Change { key, value, ttl_ms: lifetime.map_or(0, milliseconds), ..Change::default() }
}

pub(crate) fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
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
