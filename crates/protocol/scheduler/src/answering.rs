//! Gives a call its one answer, and forgets the call.

use aft_api::v1::{Entry, Failure, TransactResponse};
use aft_calls::{CloudburstError, DirectResponse, GenericResponse, Value, key_digest};
use bytes::Bytes;
use prost::Message;

use crate::call::{Call, CallNumber, CallState, Caller};
use crate::errands::{Errand, Purpose, change, entries_of};
use crate::scheduler::{Output, Reply, Scheduler};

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
    /// The outcome of its commit is unknown.
    InDoubt(String),
    /// Its id has committed, and there is no way to the result.
    ResultLost(String),
}

impl Answer {
    /// Programs match the words that say whether a call has taken effect.
    fn into_result(self) -> Result<Value, String> {
        match self {
            Self::Committed(value) | Self::Replayed(value) => Ok(value),
            Self::Error(why) => Err(format!("{why:.TEXT_CHARACTERS_MAX$}")),
            Self::InDoubt(why) => {
                Err(format!("{why:.TEXT_CHARACTERS_MAX$}; the call may have taken effect"))
            }
            Self::ResultLost(why) => Err(format!(
                "a call with this client_id has taken effect, but {why:.TEXT_CHARACTERS_MAX$}"
            )),
        }
    }
}

impl Scheduler {
    pub(crate) fn answer(&mut self, number: CallNumber, answer: Answer) {
        self.end_wait_for_key(number, matches!(answer, Answer::Committed(_)));
        self.stop(number, CallState::Answering);
        let next = self.line.leave(number, None);
        self.start_each(next);
        let Some(call) = self.calls.get(number) else { return };
        let answer = match answer {
            // An ordinary error would say that the call has had no effect.
            Answer::Error(why) if call.retries.has_committed => {
                Answer::ResultLost(format!("the result cannot be fetched: {why}"))
            }
            other => other,
        };
        let is_stored = matches!(answer, Answer::Committed(_));
        let is_in_doubt = matches!(answer, Answer::InDoubt(_) | Answer::ResultLost(_));
        let value = answer.into_result().unwrap_or_else(|text| {
            let dag = &call.dag.name;
            tracing::info!(
                event = "call.failed",
                call = call.id,
                ?dag,
                "a call has failed: {text:?}"
            );
            error_tuple(&text)
        });
        if call.is_direct() {
            return self.respond(number, value);
        }
        let value = Bytes::from(value.encode_to_vec());
        if is_stored {
            self.resolve_future(number, Some(value));
        } else if is_in_doubt {
            // The call's own commit may have written the future, and no error replaces a result.
            let purpose = Purpose::CheckFuture { call: number, error: value };
            self.errands.submit(Errand::get(vec![call.id.clone()], purpose));
        } else {
            self.write_future(number, value);
        }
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
            Ok(None) => self.write_future(number, error),
            Err(failure) => self.end_future_write(number, error, Err(failure)),
        }
    }

    /// Writes a future that no commit has written.
    fn write_future(&mut self, number: CallNumber, value: Bytes) {
        let Some(call) = self.calls.get(number) else { return };
        let Caller::Future { lifetime, .. } = call.caller else { return };
        let written = change(call.id.clone(), value.clone(), lifetime);
        self.errands.submit(Errand::put(written, Purpose::WriteFuture { call: number, value }));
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
