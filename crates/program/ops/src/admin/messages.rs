//! The path `/messages`: the first messages or dead letters of a group, for the page.

use aft_api::ErrorCode;
use aft_api::v1::{Failure, Peek, QueuedMessage};
use aft_grpc_http::Viewer;
use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::http::header::CACHE_CONTROL;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Admin;

/// The most messages in an answer, and the most pages that are read for them. A page may be empty.
const MESSAGES_MAX: usize = 20;
const PAGES_MAX: usize = 50;
/// An answer has this many bytes of a payload.
const PAYLOAD_BYTES_SHOWN: usize = 200;

#[derive(Deserialize)]
pub(super) struct MessagesQuery {
    topic: String,
    group: String,
    #[serde(default)]
    dead_letters: bool,
}

pub(super) async fn show(
    viewer: Viewer,
    State(admin): State<Admin>,
    Query(query): Query<MessagesQuery>,
) -> Response {
    let question = async { first_messages(&admin, &viewer, query).await.map(respond) };
    admin.questions.ask_for_response(question).await
}

/// `None` if the daemon has no queue.
async fn first_messages(
    admin: &Admin,
    viewer: &Viewer,
    query: MessagesQuery,
) -> Option<Result<Value, Failure>> {
    let MessagesQuery { topic, group, dead_letters } = query;
    let mut peek = Peek { topic, group, dead_letters, ..Peek::default() };
    let mut messages = Vec::new();
    for _ in 0..PAGES_MAX {
        peek.limit = (MESSAGES_MAX - messages.len()) as u32;
        let page = match admin.daemon.peek(peek.clone(), viewer).await? {
            Ok(page) => page,
            Err(failure) => return Some(Err(failure)),
        };
        messages.extend(page.messages.iter().map(|message| as_json(message, viewer)));
        peek.start_after = page.next;
        if peek.start_after.is_empty() || messages.len() >= MESSAGES_MAX {
            break;
        }
    }
    Some(Ok(json!({ "messages": messages, "is_partial": !peek.start_after.is_empty() })))
}

fn respond(found: Result<Value, Failure>) -> Response {
    let failure = match found {
        Ok(messages) => return ([(CACHE_CONTROL, "no-store")], Json(messages)).into_response(),
        Err(failure) => failure,
    };
    let status = match failure.error_code() {
        ErrorCode::Invalid => StatusCode::BAD_REQUEST,
        ErrorCode::Forbidden => StatusCode::FORBIDDEN,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, format!("{}\n", failure.detail)).into_response()
}

/// What the viewer may not see is `null`.
fn as_json(message: &QueuedMessage, viewer: &Viewer) -> Value {
    let history = message.history.iter().map(|past| {
        let error = viewer.sees_errors.then_some(&past.error);
        json!({ "host": past.host, "began_ms": past.began_ms, "ended_ms": past.ended_ms, "error": error })
    });
    let shown = message.payload.get(..PAYLOAD_BYTES_SHOWN).unwrap_or(&message.payload);
    let mark = if shown.len() < message.payload.len() { "…" } else { "" };
    let payload = viewer.sees_payloads.then(|| format!("{}{mark}", String::from_utf8_lossy(shown)));
    json!({
        "id": message.id, "key": message.key, "due_ms": message.due_ms, "deliveries": message.deliveries,
        "consumer": message.consumer, "bytes": message.payload.len(), "payload": payload, "history": history.collect::<Vec<_>>(),
    })
}
