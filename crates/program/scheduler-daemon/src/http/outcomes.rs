//! The responses. Their status tells whether a call has taken effect.

use std::io;

use aft_api::ErrorCode;
use aft_calls::{CallResult, CloudburstError, CommandReply, CommandState, Fault, FaultKind};
use aft_grpc_http::http::{Guest, Problem};
use axum::Json;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, LOCATION};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::plain_data::PlainData;

/// The largest response with a result. A small pickle can repeat a value very often.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

#[derive(Serialize)]
struct Succeeded<'a> {
    call_id: &'a str,
    result: PlainData<'a>,
}

/// How a kind of error appears.
struct Kind {
    status: StatusCode,
    code: ErrorCode,
    reason: &'static str,
    title: &'static str,
    advice: &'static str,
}

const RAISED: Kind = Kind {
    status: StatusCode::FAILED_DEPENDENCY,
    code: ErrorCode::Aborted,
    reason: "raised",
    title: "a function of the DAG has raised an exception",
    advice: "nothing took effect: correct the arguments or the function",
};
const FAILED: Kind = Kind {
    reason: "failed",
    title: "the call has failed",
    advice: "nothing took effect: correct the cause that the detail names",
    ..RAISED
};
const CONFLICT: Kind = Kind {
    status: StatusCode::CONFLICT,
    code: ErrorCode::Conflict,
    reason: "conflict",
    title: "the call has lost its keys to other transactions until the deadline",
    advice: "nothing took effect: send the call again",
};
const CANCELLED: Kind = Kind {
    status: StatusCode::GONE,
    code: ErrorCode::Aborted,
    reason: "cancelled",
    title: "the call was cancelled",
    advice: "nothing took effect: send the call again only if it is still wanted",
};
const ID_REUSED: Kind = Kind {
    status: StatusCode::UNPROCESSABLE_ENTITY,
    code: ErrorCode::IdReused,
    reason: "id_reused",
    title: "a call with other arguments has taken effect under this Idempotency-Key",
    advice: "nothing more took effect: send the first arguments again to get their result, or use a new key",
};
const UNAVAILABLE: Kind = Kind {
    status: StatusCode::SERVICE_UNAVAILABLE,
    code: ErrorCode::Overloaded,
    reason: "unavailable",
    title: "the scheduler is full or stopping, or has had no executor or no store",
    advice: "nothing took effect: send the call again a little later, or to another scheduler",
};
const IN_DOUBT: Kind = Kind {
    status: StatusCode::GATEWAY_TIMEOUT,
    code: ErrorCode::OutcomeUnknown,
    reason: "in_doubt",
    title: "the call may have taken effect",
    advice: "send the call again if it has an Idempotency-Key: it then takes effect at most once",
};
const NO_DAG: Kind = Kind {
    status: StatusCode::NOT_FOUND,
    code: ErrorCode::Invalid,
    reason: "no_dag",
    title: "there is no DAG of this name",
    advice: "nothing took effect: deploy the DAG, or correct its name",
};
const NO_CALL: Kind = Kind {
    status: StatusCode::NOT_FOUND,
    code: ErrorCode::KeyNotFound,
    reason: "no_call",
    title: "no stored call has this id",
    advice: "use the URL from the response 202, before the future expires",
};
const STATE_UNKNOWN: Kind = Kind {
    status: StatusCode::GATEWAY_TIMEOUT,
    code: ErrorCode::OutcomeUnknown,
    reason: "state_unknown",
    title: "this scheduler cannot tell the state of the call now",
    advice: "ask for this URL again a little later, or at another scheduler",
};

impl Kind {
    fn problem(&self, detail: &str) -> Problem {
        Problem::of(self.code, self.reason, detail).reworded(self.status, self.title, self.advice)
    }
}

/// The response for the reply to a call, or to the wait for its future.
pub(super) async fn respond(guest: &Guest, reply: CommandReply) -> Result<Response, Problem> {
    match (reply.state(), &reply.result) {
        (CommandState::Done, Some(CallResult { fault: Some(fault), .. })) => {
            failed(&reply.call_id, fault)
        }
        (CommandState::Done, Some(result)) => {
            // JSON is seldom more than twice as large as a pickle.
            guest.make_room(RESPONSE_BYTES_MAX.min(2 * result.body.len())).await?;
            Ok(succeeded(&reply.call_id, result))
        }
        (CommandState::Pending, _) => Ok(accepted(&reply.call_id)),
        (CommandState::Unknown, _) => Err(unknown_call(&reply.text)),
        _ if reply.error() == CloudburstError::NoSuchDag => Err(NO_DAG.problem(&reply.text)),
        _ => failed(&reply.call_id, &Fault { text: reply.text, ..reply.fault.unwrap_or_default() }),
    }
}

/// The call is stored, and has not ended.
pub(super) fn accepted(call_id: &str) -> Response {
    let url = format!("/v1/calls/{call_id}");
    let body = Json(json!({ "call_id": call_id, "url": url }));
    (StatusCode::ACCEPTED, [(LOCATION, url)], body).into_response()
}

pub(super) fn unknown_call(why: &str) -> Problem {
    NO_CALL.problem(why)
}

/// The wait for a future has failed. That says nothing about the call, whereas 503 would say that it has had no effect.
pub(super) fn unknown_state(why: &str) -> Problem {
    STATE_UNKNOWN.problem(why)
}

fn succeeded(call_id: &str, result: &CallResult) -> Response {
    let encoded = PlainData::read(result).map_err(|why| why.to_string()).and_then(|result| {
        let mut body = LimitedBody(Vec::new());
        serde_json::to_writer(&mut body, &Succeeded { call_id, result })
            .map_err(|why| why.to_string())?;
        Ok(body.0)
    });
    match encoded {
        Ok(body) => ([(CONTENT_TYPE, "application/json")], body).into_response(),
        Err(why) => without_result(
            call_id,
            &format!("the call has taken effect, but its result is no JSON: {why}"),
        ),
    }
}

/// The status is that of a success, because clients and proxies repeat a request after an error.
fn without_result(call_id: &str, why: &str) -> Response {
    Json(json!({ "call_id": call_id, "result_error": why })).into_response()
}

fn failed(call_id: &str, fault: &Fault) -> Result<Response, Problem> {
    let mut kind = match fault.kind() {
        FaultKind::ResultLost => return Ok(without_result(call_id, &fault.text)),
        FaultKind::Other => FAILED,
        FaultKind::Raised => RAISED,
        FaultKind::Conflict => CONFLICT,
        FaultKind::Cancelled => CANCELLED,
        FaultKind::IdReused => ID_REUSED,
        FaultKind::Unavailable => UNAVAILABLE,
        FaultKind::InDoubt => IN_DOUBT,
    };
    let facts = [
        ("call_id", call_id),
        ("function", &fault.function),
        ("class", &fault.class_name),
        ("traceback", &fault.traceback),
    ];
    let known = facts.into_iter().filter(|(_, text)| !text.is_empty());
    let mut members: Map<String, Value> =
        known.map(|(name, text)| (name.to_owned(), text.into())).collect();
    if fault.is_continuation {
        kind.advice = "this is the error of a continuation: the DAGs before it have taken effect";
        members.insert("is_continuation".to_owned(), true.into());
    }
    Err(kind.problem(&fault.text).with_members(members))
}

struct LimitedBody(Vec<u8>);

impl io::Write for LimitedBody {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > RESPONSE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "it has more than {} MiB",
                RESPONSE_BYTES_MAX >> 20
            )));
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
