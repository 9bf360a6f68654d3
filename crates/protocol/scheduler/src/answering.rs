//! Gives a call its one answer, and forgets the call.

use aft_api::v1::{Change, Entry, Failure, TransactResponse};
use aft_calls::{CloudburstError, DirectResponse, GenericResponse, Raised, Value, key_digest};
use aft_core::abbreviated;
use bytes::Bytes;
use prost::Message;

use crate::call::{Call, CallNumber, CallState, Caller};
use crate::errands::{Errand, Purpose, change, entries_of, first_entry};
use crate::scheduler::{Output, Reply, Scheduler};
use crate::views::{CallError, Fate, Outcome};

/// The first two opcodes of an error tuple: protocol 3, which each Python 3 reads, and a string with a length of four bytes.
const PICKLE_START: &[u8] = b"\x80\x03X";
const ERROR_PREFIX: &str = "ERROR: ";
const TEXT_CHARACTERS_MAX: usize = 2_000;

/// How a call has ended.
pub(crate) enum Answer {
    /// With this result. If the call has a future, its commit has written that.
    Committed(Value),
    /// An earlier call has committed this result under the same id.
    Replayed(Value),
    /// The call has had no effect.
    Error(String),
    /// The same, because a function has raised.
    Raised(Box<CallError>),
    /// The same, because of an operator.
    Cancelled,
    /// The outcome of its commit is unknown.
    InDoubt(String),
    /// Its id has committed, and there is no way to the result.
    ResultLost(String),
}

impl Answer {
    fn outcome(&self) -> Outcome {
        match self {
            Self::Committed(_) | Self::Replayed(_) => Outcome::Succeeded,
            Self::Error(_) | Self::Raised(_) => Outcome::Failed,
            Self::Cancelled => Outcome::Cancelled,
            Self::InDoubt(_) | Self::ResultLost(_) => Outcome::Unknown,
        }
    }

    /// Programs match the words that say whether a call has taken effect.
    fn into_result(self) -> Result<Value, Box<CallError>> {
        let text = match self {
            Self::Committed(value) | Self::Replayed(value) => return Ok(value),
            Self::Raised(error) => return Err(error),
            Self::Error(why) => format!("{why:.TEXT_CHARACTERS_MAX$}"),
            Self::Cancelled => "the call was cancelled".to_owned(),
            Self::InDoubt(why) => {
                format!("{why:.TEXT_CHARACTERS_MAX$}; the call may have taken effect")
            }
            Self::ResultLost(why) => format!(
                "a call with this client_id has taken effect, but {why:.TEXT_CHARACTERS_MAX$}"
            ),
        };
        Err(Box::new(CallError { text, ..CallError::default() }))
    }

    /// The answer of a call whose id is known to have committed. An ordinary error would say that it has had no effect.
    fn after_commit(self) -> Self {
        let lost = |why: &str| Self::ResultLost(format!("the result cannot be fetched: {why}"));
        match self {
            Self::Error(why) => lost(&why),
            Self::Raised(error) => lost(&error.text),
            other => other,
        }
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
        self.end_wait_for_key(number, matches!(answer, Answer::Committed(_)));
        self.stop(number, CallState::Answering);
        let next = self.line.leave(number, None);
        self.start_each(next);
        let Some(call) = self.calls.get_mut(number) else { return };
        let answer = if call.retries.has_committed { answer.after_commit() } else { answer };
        let is_stored = matches!(answer, Answer::Committed(_));
        let outcome = answer.outcome();
        let result = answer.into_result();
        let attempts = std::mem::take(&mut call.attempts);
        let fate = Fate::Ended { at: self.now, outcome, error: result.as_ref().err().cloned() };
        self.outputs.push_back(Output::Ended(Box::new(call.story(attempts, fate))));
        let value = match result {
            Ok(result) if call.continuation.is_some() => {
                return self.begin_continuation(number, result);
            }
            Ok(result) => result,
            Err(error) => {
                log_failure(call, &error.text);
                error_tuple(&error.text)
            }
        };
        call.is_answered = true;
        if call.is_direct() {
            return self.respond(number, value);
        }
        let value = Bytes::from(value.encode_to_vec());
        let (key, purpose) = match outcome {
            _ if is_stored => return self.resolve_future(number, Some(value)),
            // The call's own commit may have written the future, and no error replaces a result.
            Outcome::Unknown => {
                (call.id.as_str(), Purpose::CheckFuture { call: number, error: value })
            }
            Outcome::Succeeded if !call.output_key().is_empty() => {
                (call.output_key(), Purpose::CheckOutput { call: number, result: value })
            }
            _ => return self.write_future(number, value, Vec::new()),
        };
        self.errands.submit(Errand::get(vec![key.to_owned()], purpose));
    }

    /// A replay fills an output key that has no value. Any value there is as new as its result, or newer.
    pub(crate) fn end_output_check(
        &mut self,
        number: CallNumber,
        result: Bytes,
        read: Result<TransactResponse, Failure>,
    ) {
        let Some(call) = self.calls.get(number) else { return };
        let is_empty = read.is_ok() && first_entry(read).is_none();
        let output = is_empty.then(|| change(call.output_key().to_owned(), result.clone(), None));
        self.write_future(number, result, output.into_iter().collect());
    }

    fn respond(&mut self, number: CallNumber, value: Value) {
        let Some(call) = self.calls.remove(number) else { return };
        let Caller::Direct { request, address } = call.caller else { return };
        let response =
            DirectResponse { body: value.body, encoding: value.encoding, call_id: call.id.clone() };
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
            Ok(Some(result)) => self.resolve_future(number, Some(result)),
            Ok(None) => self.write_future(number, error, Vec::new()),
            Err(failure) => self.end_future_write(number, error, Err(failure)),
        }
    }

    /// Writes a future that no commit has written, together with further changes.
    fn write_future(&mut self, number: CallNumber, value: Bytes, mut changes: Vec<Change>) {
        let Some(call) = self.calls.get(number) else { return };
        let Caller::Future { lifetime, .. } = call.caller else { return };
        changes.push(change(call.id.clone(), value.clone(), lifetime));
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
        self.resolve_future(number, written.ok().map(|_| value));
    }

    /// Forgets a call whose future is in the store, and answers the gets that wait for it.
    fn resolve_future(&mut self, number: CallNumber, value: Option<Bytes>) {
        let Some(call) = self.calls.remove(number) else { return };
        let Call { id: key, caller: Caller::Future { waiters, .. }, .. } = *call else {
            return;
        };
        self.wake_for_key(key_digest(&key));
        let entry = value.map(|value| Entry { key, value: Some(value), ..Entry::default() });
        for (request, timer) in waiters {
            self.timers.cancel(timer);
            self.waiters -= 1;
            self.reply(request, Reply::Entry(entry.clone()));
        }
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
