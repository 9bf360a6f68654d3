//! Control of a running server over HTTP, for tests in other languages and for `curl`.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpListener;

use super::{Control, Member, Misbehaviour};
use aft_transport::http;

/// Body of a request to `/move`.
#[derive(Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = r#"expected {"keys": ["a", "b"], "to": 1} or {"rotate": 1}"#
)]
enum Move {
    Keys { keys: Vec<String>, to: usize },
    Rotate { rotate: usize },
}

/// Serves control requests until the runtime ends.
pub async fn serve(listener: TcpListener, control: Control) {
    let router = Router::new()
        .route("/status", get(status))
        .route("/misbehave", post(misbehave))
        .route("/forget", post(forget))
        .route("/move", post(move_keys))
        .route("/depart", post(depart))
        .route("/leave", post(leave))
        .with_state(control);
    http::serve(listener, router).await;
}

async fn status(State(control): State<Control>) -> Response {
    Json(control.status()).into_response()
}

async fn misbehave(State(control): State<Control>, body: Bytes) -> Response {
    let changed = parse::<Misbehaviour>(&body)
        .and_then(|settings| control.misbehave(settings).map_err(|error| error.to_string()));
    answer(changed, &control)
}

async fn forget(State(control): State<Control>) -> Response {
    control.forget();
    answer(Ok(()), &control)
}

async fn move_keys(State(control): State<Control>, body: Bytes) -> Response {
    let moved = parse(&body).and_then(|what| match what {
        Move::Keys { keys, to } => control.move_keys(&keys, to).map_err(|error| error.to_string()),
        Move::Rotate { rotate } => {
            control.rotate(rotate);
            Ok(())
        }
    });
    answer(moved, &control)
}

/// Body of a request to `/depart`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Depart {
    member: String,
}

async fn depart(State(control): State<Control>, body: Bytes) -> Response {
    let departed = parse::<Depart>(&body).and_then(|Depart { member }| {
        let member = member.parse::<Member>().map_err(|error| error.to_string())?;
        control.depart(member).map_err(|error| error.to_string())
    });
    answer(departed, &control)
}

async fn leave(State(control): State<Control>) -> Response {
    control.leave();
    answer(Ok(()), &control)
}

/// Parses a body as JSON and ignores its content type, so that `curl --data` is enough.
fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| error.to_string())
}

/// Answers with the server's status after a change, or with the reason why the change was refused.
fn answer(changed: Result<(), String>, control: &Control) -> Response {
    match changed {
        Ok(()) => Json(control.status()).into_response(),
        Err(why) => {
            (StatusCode::BAD_REQUEST, Json(serde_json::json!({ "error": why }))).into_response()
        }
    }
}
