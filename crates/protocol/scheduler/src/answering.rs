//! Gives a call its one answer, and forgets the call.

use aft_api::v1::{Change, Failure, TransactResponse};
use aft_calls::{
    CallResult, CloudburstError, DirectResponse, Fault, FaultKind, GenericResponse, Raised,
    StoredCall, Value, key_digest,
};
use aft_core::abbreviated;
use bytes::Bytes;
use prost::Message;

use crate::call::{Call, CallNumber, CallState, Caller};
use crate::continuations::next_stage;
use crate::errands::{Errand, Purpose, change, entries_of, first_entry};
use crate::intake::not_run;
use crate::scheduler::{Output, Reply, Scheduler};
use crate::views::{CallError, Fate, Outcome};

/// The first two opcodes of an error tuple: protocol 3, which each Python 3 reads, and a string with a length of four bytes.
const PICKLE_START: &[u8] = b"\x80\x03X";
const ERROR_PREFIX: &str = "ERROR: ";
const TEXT_CHARACTERS_MAX: usize = 2_000;

/// How the stage of a call has ended.
pub(crate) enum Answer {
    /// The call's own commit has written the future or the record of the `next` stage, if there is any, with this timestamp.
    Committed { result: Value, next: Option<Box<StoredCall>>, version_ns: u64 },
    /// An earlier call has committed this result under the same id.
    Replayed(Value),
    /// The call has had no effect.
    Error(String),
    /// The same, because a function has raised.
    Raised(Box<CallError>),
    /// The same, because of an operator.
    Cancelled,
    /// Any other failure.
    Failed(FaultKind, String),
}

/// What follows a stage.
pub(crate) enum Ending {
    Result(Value),
    Fault(Fault),
    Continuation(Box<StoredCall>),
}

impl Ending {
    pub(crate) fn of_success(result: Value, next: Option<Box<StoredCall>>) -> Self {
        next.map_or(Self::Result(result), Self::Continuation)
    }

    /// What the caller gets. `None` for a continuation.
    pub(crate) fn result(&self) -> Option<CallResult> {
        let (value, fault) = match self {
            Self::Result(value) => (value.clone(), None),
            Self::Fault(fault) => (error_tuple(&fault.text), Some(fault.clone())),
            Self::Continuation(_) => return None,
        };
        Some(CallResult { body: value.body, encoding: value.encoding, fault })
    }

    /// What a stored future says.
    pub(crate) fn in_future(stored: Bytes) -> Self {
        match result_in(stored) {
            CallResult { fault: Some(fault), .. } => Self::Fault(fault),
            CallResult { body, encoding, .. } => Self::Result(Value { body, encoding }),
        }
    }

    fn outcome(&self) -> Outcome {
        let Self::Fault(fault) = self else { return Outcome::Succeeded };
        match fault.kind() {
            FaultKind::Cancelled => Outcome::Cancelled,
            FaultKind::InDoubt | FaultKind::ResultLost => Outcome::Unknown,
            _ => Outcome::Failed,
        }
    }
}

/// The value of a future. One that 0.9.0 has stored has its error only as a tuple.
pub(crate) fn result_in(stored: Bytes) -> CallResult {
    let mut result = CallResult::decode(stored).unwrap_or_default();
    if result.fault.is_none() {
        result.fault = error_text_of(&result.body).map(|text| fault(FaultKind::Other, text));
    }
    result
}

/// Programs match the words that say whether a call has taken effect.
pub(crate) fn fault(kind: FaultKind, why: &str) -> Fault {
    let why = format!("{why:.TEXT_CHARACTERS_MAX$}");
    let text = match kind {
        FaultKind::InDoubt => format!("{why}; the call may have taken effect"),
        FaultKind::ResultLost => format!("a call with this client_id has taken effect, but {why}"),
        _ => why,
    };
    Fault { kind: kind.into(), text, ..Fault::default() }
}

fn fault_of_exception(error: CallError) -> Fault {
    let CallError { text, function, class_name, traceback } = error;
    let kind = if class_name.is_empty() { FaultKind::Other } else { FaultKind::Raised };
    Fault { kind: kind.into(), text, function, class_name, traceback, is_continuation: false }
}

impl Call {
    fn ending_with(&self, mut failure: Fault) -> Ending {
        use FaultKind::{Cancelled, IdReused, InDoubt, ResultLost};
        // An ordinary error would say that an id which is known to have committed has had no effect.
        let is_ordinary = !matches!(failure.kind(), Cancelled | IdReused | InDoubt | ResultLost);
        if self.retries.has_committed && is_ordinary {
            failure = fault(ResultLost, &format!("the result cannot be fetched: {}", failure.text));
        }
        Ending::Fault(Fault { is_continuation: self.stage > 0, ..failure })
    }
}

impl CallError {
    /// `function` is empty for a prologue.
    pub(crate) fn raised_in(function: &str, raised: Raised) -> Box<Self> {
        let Raised { text, class_name, traceback } = raised;
        let words = if text.is_empty() { &class_name } else { &text };
        let text = if function.is_empty() { words.clone() } else { format!("{function}: {words}") };
        let text = format!("{text:.TEXT_CHARACTERS_MAX$}");
        Box::new(Self { text, function: abbreviated(function).to_string(), class_name, traceback })
    }
}

impl Scheduler {
    pub(crate) fn answer(&mut self, number: CallNumber, answer: Answer) {
        self.end_wait_for_key(number, matches!(answer, Answer::Committed { .. }));
        self.stop(number, CallState::Answering);
        self.give_up_keys(number);
        let Some(call) = self.calls.get(number) else { return };
        let ending = match answer {
            Answer::Committed { result, next, version_ns } => {
                return self.end_stage(number, Ending::of_success(result, next), version_ns);
            }
            Answer::Replayed(result) => {
                let next = next_stage(call, &result, &self.directory, &self.config);
                Ending::of_success(result, next)
            }
            Answer::Error(why) => call.ending_with(fault(FaultKind::Other, &why)),
            Answer::Raised(error) => call.ending_with(fault_of_exception(*error)),
            Answer::Cancelled => {
                call.ending_with(fault(FaultKind::Cancelled, "the call was cancelled"))
            }
            Answer::Failed(kind, why) => call.ending_with(fault(kind, &why)),
        };
        match ending {
            Ending::Result(result) if !call.output_key().is_empty() => {
                let keys = vec![call.output_key().to_owned()];
                let purpose = Purpose::CheckOutput { call: number, result };
                self.errands.submit(Errand::get(keys, purpose));
            }
            ending => self.store_ending(number, ending, Vec::new()),
        }
    }

    /// A replay fills an output key that has no value. Any value there is as new as its result, or newer.
    pub(crate) fn end_output_check(
        &mut self,
        number: CallNumber,
        result: Value,
        read: Result<TransactResponse, Failure>,
    ) {
        let Some(call) = self.calls.get(number) else { return };
        let is_empty = read.is_ok() && first_entry(read).is_none();
        let output = || change(call.output_key().to_owned(), result.encode_to_vec().into(), None);
        let changes = is_empty.then(output).into_iter().collect();
        self.store_ending(number, Ending::Result(result), changes);
    }

    /// Takes an ending that no commit has written, and further changes that belong to it.
    fn store_ending(&mut self, number: CallNumber, ending: Ending, changes: Vec<Change>) {
        let Some(call) = self.calls.get(number) else { return };
        if call.record.is_some() {
            return self.conclude(number, ending, changes);
        }
        let Some(result) = ending.result().filter(|_| !call.is_direct()) else {
            return self.end_stage(number, ending, 0);
        };
        let value = Bytes::from(result.encode_to_vec());
        let keys = vec![call.id.clone()];
        self.tell_story(number, &ending);
        if ending.outcome() == Outcome::Unknown {
            // The call's own commit may have written the future, and no error replaces a result.
            let purpose = Purpose::CheckFuture { call: number, error: value };
            self.errands.submit(Errand::get(keys, purpose));
        } else {
            self.write_future(number, value, changes);
        }
    }

    /// Takes an ending that is final, and needs no further write. `version_ns` is that of a continuation's record.
    pub(crate) fn end_stage(&mut self, number: CallNumber, ending: Ending, version_ns: u64) {
        self.tell_story(number, &ending);
        let result = ending.result();
        let Some(call) = self.calls.get_mut(number) else { return };
        if let Ending::Continuation(next) = ending {
            call.arrived_at = self.now;
            if let Some(record) = &mut call.record {
                record.replace(version_ns);
            }
            self.enter_stage(number, *next);
        } else if call.is_direct() {
            self.respond(number, result.unwrap_or_default());
        } else {
            self.resolve_future(number, result);
        }
    }

    /// Tells operators how a stage has ended, and lets the duplicates of the call run.
    fn tell_story(&mut self, number: CallNumber, ending: &Ending) {
        let next = self.line.leave(number, None);
        self.start_each(next);
        let Some(call) = self.calls.get_mut(number) else { return };
        call.is_answered = !matches!(ending, Ending::Continuation(_));
        let error = match ending {
            Ending::Fault(Fault { text, function, class_name, traceback, .. }) => {
                log_failure(call, text);
                let [text, function, class_name, traceback] =
                    [text, function, class_name, traceback].map(String::clone);
                Some(Box::new(CallError { text, function, class_name, traceback }))
            }
            _ => None,
        };
        let attempts = std::mem::take(&mut call.attempts);
        let story =
            call.story(attempts, Fate::Ended { at: self.now, outcome: ending.outcome(), error });
        self.note_for_cancellation(number, Some(&story));
        self.outputs.push_back(Output::Ended(Box::new(story)));
    }

    fn respond(&mut self, number: CallNumber, result: CallResult) {
        let Some(call) = self.calls.remove(number) else { return };
        let Caller::Direct { request, address } = call.caller else { return };
        let Some(address) = address else {
            return self.reply(request, Reply::Result { call_id: call.id, result });
        };
        let CallResult { body, encoding, .. } = result;
        let response = DirectResponse { body, encoding, call_id: call.id.clone() };
        self.outputs.push_back(Output::Respond { address, response });
        // Cloudburst's client waits for this without a limit, and then only a second for the response.
        self.acknowledge(request, call.id);
    }

    pub(crate) fn end_future_check(
        &mut self,
        number: CallNumber,
        error: Bytes,
        read: Result<TransactResponse, Failure>,
    ) {
        match read.map(|response| entries_of(response).next().and_then(|entry| entry.value)) {
            Ok(Some(result)) => self.resolve_future(number, Some(result_in(result))),
            Ok(None) => self.write_future(number, error, Vec::new()),
            Err(failure) => self.end_future_write(number, error, Err(failure)),
        }
    }

    /// Writes the future of a call without a record, together with further changes.
    fn write_future(&mut self, number: CallNumber, value: Bytes, mut changes: Vec<Change>) {
        let Some(call) = self.calls.get(number) else { return };
        changes.push(change(call.id.clone(), value.clone(), call.lifetime()));
        self.errands.submit(Errand::put(changes, Purpose::WriteFuture { call: number, value }));
    }

    pub(crate) fn end_future_write(
        &mut self,
        number: CallNumber,
        value: Bytes,
        written: Result<TransactResponse, Failure>,
    ) {
        if let (Err(failure), Some(call)) = (&written, self.calls.get(number)) {
            tracing::error!(
                event = "call.future_refused",
                call = call.id,
                "a caller gets no answer, because the store refuses its future: {:?}",
                failure.detail
            );
        }
        self.resolve_future(number, written.ok().map(|_| result_in(value)));
    }

    /// Gives the caller its future, unless it has that already.
    pub(crate) fn acknowledge_call(&mut self, number: CallNumber) {
        if let Some(Call { id, caller: Caller::Future { unacknowledged, .. }, .. }) =
            self.calls.get_mut(number)
            && let Some(request) = unacknowledged.take()
        {
            let id = id.clone();
            self.acknowledge(request, id);
        }
    }

    /// Forgets a call whose future is in the store. `None` if the store has refused it.
    fn resolve_future(&mut self, number: CallNumber, result: Option<CallResult>) {
        if result.is_some() {
            self.acknowledge_call(number);
        }
        self.close_record(number);
        let Some(call) = self.calls.remove(number) else { return };
        let Call { id, caller: Caller::Future { waiters, unacknowledged, .. }, .. } = *call else {
            return;
        };
        if let Some(request) = unacknowledged {
            let why = not_run("the store refuses its future");
            self.refuse(request, CloudburstError::Execution, why);
        }
        self.wake_for_key(key_digest(&id));
        self.answer_waiters(waiters, &id, result.as_ref());
    }
}

fn log_failure(call: &Call, text: &str) {
    tracing::info!(
        event = "call.failed",
        call = call.id,
        dag = ?abbreviated(&call.dag.subject.name),
        client_id = ?abbreviated(&call.client_id),
        output_key = ?abbreviated(call.output_key()),
        "a call has failed in attempt {}: {text:?}",
        call.retries.attempts
    );
}

/// The pickle of what Cloudburst gives the caller of a failed call: `("ERROR: <text>", <a serialized GenericResponse>)`.
fn error_tuple(text: &str) -> Value {
    let text = [ERROR_PREFIX, text].concat();
    let error = CloudburstError::Execution.into();
    let response = GenericResponse { error, ..GenericResponse::default() }.encode_to_vec();
    let length_of = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes();
    let body = [
        PICKLE_START,
        &length_of(text.as_bytes()),
        text.as_bytes(),
        // BINBYTES
        b"B",
        &length_of(&response),
        &response,
        // TUPLE2 and STOP
        b"\x86.",
    ];
    Value { body: body.concat().into(), ..Value::default() }
}

/// The text in the body of a value, if that is an error tuple of the scheduler.
pub fn error_text_of(body: &[u8]) -> Option<&str> {
    let (length, rest) = body.strip_prefix(PICKLE_START)?.split_first_chunk::<4>()?;
    let text = rest.get(..usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
    str::from_utf8(text).ok()?.strip_prefix(ERROR_PREFIX)
}
