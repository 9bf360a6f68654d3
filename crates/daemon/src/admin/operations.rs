//! The paths behind the commands of operators.

use aft_core::Key;
use aft_gateway::Operator;
use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};

use super::Admin;
use crate::runtime::logging;

/// The most inspections at the same time. More are refused, so that connections are left for probes.
pub(super) const INSPECTIONS_MAX: usize = 2;
/// The most running transactions in one answer.
pub const TRANSACTIONS_MAX: usize = 1_000;

pub(super) async fn status(_: Operator, State(admin): State<Admin>) -> impl IntoResponse {
    match admin.daemon.status().await {
        Some(shown) => (StatusCode::OK, Json(shown)),
        None => (StatusCode::SERVICE_UNAVAILABLE, Json(serde_json::Value::Null)),
    }
}

pub(super) async fn inspect(_: Operator, State(admin): State<Admin>) -> Response {
    let Ok(_turn) = admin.inspections.try_acquire() else {
        let why = format!("{INSPECTIONS_MAX} inspections are running; try again later\n");
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    };
    match admin.daemon.inspect().await {
        Some(found) => Json(found).into_response(),
        None => (StatusCode::NOT_FOUND, Json(())).into_response(),
    }
}

#[derive(Deserialize)]
pub(super) struct TransactionsQuery {
    limit: Option<usize>,
}

pub(super) async fn transactions(
    _: Operator,
    State(admin): State<Admin>,
    Query(query): Query<TransactionsQuery>,
) -> Response {
    let max = query.limit.unwrap_or(TRANSACTIONS_MAX).min(TRANSACTIONS_MAX);
    of_sidecar(admin.daemon.transactions(max).await)
}

#[derive(Deserialize)]
pub(super) struct ExplainQuery {
    key: String,
}

pub(super) async fn explain(
    _: Operator,
    State(admin): State<Admin>,
    Query(query): Query<ExplainQuery>,
) -> Response {
    match Key::parse(&query.key) {
        Ok(key) => of_sidecar(admin.daemon.explain(key).await),
        Err(why) => (StatusCode::BAD_REQUEST, format!("{why}\n")).into_response(),
    }
}

fn of_sidecar(answer: Option<impl Serialize>) -> Response {
    let why = "only a sidecar that serves requests can answer this; give the --admin address of a sidecar\n";
    match answer {
        Some(answer) => Json(answer).into_response(),
        None => (StatusCode::NOT_FOUND, why).into_response(),
    }
}

pub(super) async fn log_level(_: Operator) -> Response {
    Json(serde_json::json!({ "log": logging::filter() })).into_response()
}

#[derive(Deserialize)]
pub(super) struct LogLevelQuery {
    log: String,
}

pub(super) async fn set_log_level(
    operator: Operator,
    Query(query): Query<LogLevelQuery>,
) -> Response {
    match logging::set_filter(&query.log) {
        Ok(()) => log_level(operator).await,
        Err(why) => (StatusCode::BAD_REQUEST, format!("{why}\n")).into_response(),
    }
}
