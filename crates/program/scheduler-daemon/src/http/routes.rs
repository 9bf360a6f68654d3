//! The routes: one calls a DAG, and one gives the result of a stored call.

use std::time::Duration;

use aft_api::ErrorCode;
use aft_calls::{CommandReply, CommandState, DagCall, FaultKind};
use aft_core::Key;
use aft_grpc_http::http::{Guest, Problem, idempotency_key};
use aft_scheduler::Request;
use axum::Router;
use axum::extract::rejection::PathRejection;
use axum::extract::{self, Path, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use axum::routing::{get, post};
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::preferences::Preferences;
use super::{arguments, outcomes};
use crate::commands::{Work, failed_as, unavailable};
use crate::mailbox::Mailbox;
use crate::server::Client;

/// For how long a direct call is awaited by default. Its retries end much earlier, with the default `--deadline`.
const DIRECT_WAIT: Duration = Duration::from_secs(300);
/// For how long the store may take to store a call, or to give a future.
const STORE_WAIT: Duration = Duration::from_secs(30);
/// The scheduler waits for a future in steps of this length, so that a client which has gone soon leaves nothing behind.
const PATIENCE_MAX: Duration = Duration::from_secs(5);
/// The pause between two such steps. A step may end early.
const STEP_PAUSE: Duration = Duration::from_millis(10);

/// What the handlers share.
#[derive(Clone)]
pub(crate) struct Calls {
    pub(crate) mailbox: Mailbox,
    /// As in the scheduler's configuration.
    pub(crate) deduplicates: bool,
}

impl Calls {
    pub(crate) fn into_router(self) -> Router {
        Router::new()
            .route("/v1/dags/{dag}/calls", post(call_dag))
            .route("/v1/calls/{call}", get(show_call))
            .with_state(self)
    }

    fn client_id(&self, headers: &HeaderMap) -> Result<String, Problem> {
        let id = idempotency_key(headers)?;
        // The caller relies on a promise that the scheduler would not keep.
        if !id.is_empty() && !self.deduplicates {
            let why = "this scheduler has the option --client-id client, so it cannot honour an Idempotency-Key";
            return Err(Problem::of(ErrorCode::Invalid, "bad_header", why));
        }
        Ok(id)
    }

    async fn call(&self, request: Request, bytes: usize, wait: Duration) -> CommandReply {
        timeout(wait, self.ask(request, bytes)).await.unwrap_or_else(|_| {
            let why = format!("the call has no answer after {wait:?}; it may still take effect");
            failed_as(FaultKind::InDoubt, why)
        })
    }

    /// Waits until the call has ended, or for at most `wait`.
    async fn await_future(&self, future: &str, wait: Duration) -> CommandReply {
        let until = Instant::now() + wait;
        loop {
            let patience = until.saturating_duration_since(Instant::now()).min(PATIENCE_MAX);
            let step = self.ask(Request::Await { future: future.to_owned(), patience }, 0);
            let Ok(reply) = timeout(patience + STORE_WAIT, step).await else {
                return unavailable("the scheduler does not reach the store");
            };
            if reply.state() != CommandState::Pending || Instant::now() >= until {
                return reply;
            }
            sleep(STEP_PAUSE).await;
        }
    }

    async fn ask(&self, request: Request, bytes: usize) -> CommandReply {
        let work = Work::of(&request);
        let (task, reply) = oneshot::channel();
        let admitted =
            self.mailbox.run(move |server| server.admit(Client::Http(task), request, bytes));
        match admitted.await {
            Some(()) => reply.await.unwrap_or_else(|_| work.last_reply()),
            None => unavailable("the scheduler has stopped"),
        }
    }
}

async fn call_dag(
    State(calls): State<Calls>,
    guest: Guest,
    dag: Result<Path<String>, PathRejection>,
    request: extract::Request,
) -> Result<Response, Problem> {
    check_request(&guest, request.uri())?;
    let Preferences { responds_async, wait } = Preferences::of(request.headers())?;
    let call = DagCall {
        name: part_of(dag)?,
        client_id: calls.client_id(request.headers())?,
        arguments: arguments::parse(&guest.json_object(request, arguments::BODY_BYTES_MAX).await?)?,
        ..DagCall::default()
    };
    let bytes = call.encoded_len();
    if !responds_async {
        let wait = wait.unwrap_or(DIRECT_WAIT);
        return outcomes::respond(&guest, calls.call(Request::Invoke(call), bytes, wait).await)
            .await;
    }
    let stored = calls.call(Request::CallDag(call), bytes, STORE_WAIT).await;
    if stored.state() != CommandState::Done {
        return outcomes::respond(&guest, stored).await;
    }
    if let Some(wait) = wait {
        let awaited = calls.await_future(&stored.call_id, wait).await;
        // The call is stored, so a failure of the wait must not pass for one of the call.
        if awaited.state() == CommandState::Done {
            return outcomes::respond(&guest, CommandReply { call_id: stored.call_id, ..awaited })
                .await;
        }
    }
    Ok(outcomes::accepted(&stored.call_id))
}

async fn show_call(
    State(calls): State<Calls>,
    guest: Guest,
    call: Result<Path<String>, PathRejection>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    check_request(&guest, &uri)?;
    let call_id = part_of(call)?;
    let wait = Preferences::of(&headers)?.wait.unwrap_or_default();
    // This route must not read the other keys of the store.
    if !Key::parse(&call_id).is_ok_and(|key| key.is_future() || key.is_expiring_future()) {
        return Err(outcomes::unknown_call("this is not the id of a call"));
    }
    let awaited = calls.await_future(&call_id, wait).await;
    if awaited.state() == CommandState::Failed {
        return Err(outcomes::unknown_state(&awaited.text));
    }
    outcomes::respond(&guest, CommandReply { call_id, ..awaited }).await
}

fn check_request(guest: &Guest, uri: &Uri) -> Result<(), Problem> {
    // A function may read and write any key, and its result may show any key.
    if let Some(rights) = guest.rights()
        && (rights.is_read_only || !rights.prefixes.iter().any(String::is_empty))
    {
        let why = "a DAG can read and write any key, so its calls need a token without prefixes that is not read-only";
        return Err(Problem::of(ErrorCode::Forbidden, "restricted_token", why));
    }
    if uri.query().is_some_and(|query| !query.is_empty()) {
        let why =
            "this path takes no query; its options are the headers Prefer and Idempotency-Key";
        return Err(Problem::of(ErrorCode::Invalid, "bad_query", why));
    }
    Ok(())
}

fn part_of(path: Result<Path<String>, PathRejection>) -> Result<String, Problem> {
    let invalid = |why| Problem::of(ErrorCode::Invalid, "bad_path", format!("the path: {why}"));
    path.map(|Path(part)| part).map_err(invalid)
}
