//! The paths behind the commands of operators.

use std::time::Duration;

use aft_api::ids;
use aft_core::{Key, TransactionId};
use aft_grpc_http::Operator;
use axum::Json;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

use super::Admin;
use crate::logging;

/// The most inspections at the same time. More are refused, so that connections are left for probes.
pub(super) const INSPECTIONS_MAX: usize = 2;
/// The most questions about transactions and keys at the same time, and the time between two of them. Each one makes the worker
/// look at all running transactions.
const QUESTIONS_MAX: usize = 4;
const QUESTION_EACH: Duration = Duration::from_millis(100);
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
    admin.questions.ask(admin.daemon.transactions(max)).await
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
        Ok(key) => admin.questions.ask(admin.daemon.explain(key)).await,
        Err(why) => (StatusCode::BAD_REQUEST, format!("{why}\n")).into_response(),
    }
}

#[derive(Deserialize)]
pub(super) struct OutcomeQuery {
    id: String,
    scope: Option<String>,
    owner: Option<String>,
}

pub(super) async fn outcome(
    _: Operator,
    State(admin): State<Admin>,
    Query(OutcomeQuery { id, scope, owner }): Query<OutcomeQuery>,
) -> Response {
    let id = scope.map_or_else(|| id.clone(), |scope| ids::scoped(&scope, &id));
    match TransactionId::of(&id) {
        Ok(_) => admin.questions.ask(admin.daemon.outcome(id, owner)).await,
        Err(why) => (StatusCode::BAD_REQUEST, format!("{why}\n")).into_response(),
    }
}

/// Keeps questions about transactions and keys from taking all connections, or much of the worker's time.
pub(super) struct Questions {
    places: Semaphore,
    /// The earliest time for the next question.
    next_at: Mutex<Instant>,
}

impl Questions {
    pub(super) fn new() -> Self {
        Self { places: Semaphore::new(QUESTIONS_MAX), next_at: Mutex::new(Instant::now()) }
    }

    async fn ask(&self, question: impl Future<Output = Option<impl Serialize>>) -> Response {
        let question = async { question.await.map(|answer| Json(answer).into_response()) };
        self.ask_for_response(question).await
    }

    pub(super) async fn ask_for_response(
        &self,
        question: impl Future<Output = Option<Response>>,
    ) -> Response {
        let Ok(_place) = self.places.try_acquire() else {
            let why =
                format!("{QUESTIONS_MAX} other commands are asking this daemon; try again later\n");
            return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
        };
        let turn = {
            let mut next_at = self.next_at.lock();
            let turn = Instant::now().max(*next_at);
            // Questions that were given up must not push the next one far away.
            *next_at =
                (turn + QUESTION_EACH).min(Instant::now() + QUESTION_EACH * QUESTIONS_MAX as u32);
            turn
        };
        sleep_until(turn).await;
        let why = "only a sidecar that serves requests can answer this; give the --admin address of a sidecar\n";
        question.await.unwrap_or_else(|| (StatusCode::NOT_FOUND, why).into_response())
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
