//! Begins and ends transactions.

use std::sync::Arc;

use aft_api::v1::{self, Isolation, Once, TransactRequest, TransactResponse};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::header::LOCATION;
use http::{HeaderMap, StatusCode, Uri};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::api::Api;
use super::body::Json;
use super::json::counted;
use super::once::Named;
use super::running::Running;
use super::transact::steps::Fence;
use super::{Problem, Site};
use crate::caller::Caller;
use crate::error::Error;
use crate::single_steps::{Place, split};
use crate::token;

pub(super) fn add_to(api: Api) -> Api {
    api.route(__path_begin, begin)
        .route(__path_commit, commit)
        .route(__path_abort, abort)
        .route(__path_outcome, outcome)
}

/// How a transaction runs. Every member may be left out.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Begin {
    /// Work under one id takes effect at most once. The header Idempotency-Key is another way to give the id.
    #[serde(default)]
    #[schema(nullable = false, min_length = 1, max_length = 256)]
    id: Option<String>,
    /// The same id takes effect once in each scope.
    #[serde(default)]
    scope: String,
    /// How many milliseconds to wait for another attempt at the id on this node, before this attempt replaces it
    #[serde(default)]
    #[schema(maximum = 60000)]
    wait_ms: u32,
    /// Without it, the transaction is serializable if it writes, and read-atomic if it only reads.
    #[serde(default)]
    #[schema(nullable = false)]
    isolation: Option<Level>,
    /// Session tokens of commits that the transaction must see
    #[serde(default, deserialize_with = "counted")]
    after: Vec<String>,
    /// The transaction commits only if this lock has had no later holder.
    lock: Option<Fence>,
}

/// What the commit guarantees.
// The variants have the order of `Isolation`.
#[derive(Debug, Deserialize, Serialize, ToSchema, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Level {
    /// Other transactions see all writes of the transaction or none of them.
    #[default]
    ReadAtomic,
    /// Also, no update is lost.
    UpdateAtomic,
    /// Also, nothing that the transaction has read has changed.
    Serializable,
}

impl Level {
    /// The number in a request.
    pub(super) fn number(self) -> i32 {
        self as i32
    }
}

impl From<Isolation> for Level {
    fn from(level: Isolation) -> Self {
        match level {
            Isolation::ReadAtomic => Self::ReadAtomic,
            Isolation::UpdateAtomic => Self::UpdateAtomic,
            Isolation::Serializable => Self::Serializable,
        }
    }
}

/// How a transaction commits. Every member may be left out.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Commit {
    /// Counts unless the start has named a higher level.
    #[serde(default)]
    #[schema(nullable = false)]
    isolation: Option<Level>,
    /// Other nodes on which functions of the transaction ran in parallel. The sidecar merges their writes.
    #[serde(default, deserialize_with = "counted")]
    nodes: Vec<String>,
}

/// The question for the outcome of a transaction id.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Question {
    #[schema(min_length = 1, max_length = 256)]
    id: String,
    /// The scope in which the id was used.
    #[serde(default)]
    scope: String,
    /// Whether an id without an outcome stays open, instead of becoming aborted.
    #[serde(default)]
    keep_open: bool,
}

/// The outcome of a transaction id.
#[derive(Serialize, ToSchema)]
struct IdOutcome {
    /// Whether the writes have taken effect. If not, only a transaction that begins later can take effect.
    committed: bool,
    /// Names the commit. `null` if there is no commit, or if the transaction wrote nothing.
    session_token: Option<String>,
}

/// A transaction that runs on this node.
#[derive(Serialize, ToSchema)]
struct NewTransaction {
    /// The name of the transaction in the paths of its requests.
    transaction: String,
    /// The URL of the transaction, at the host that the request names. All requests of the transaction go there.
    url: String,
    /// The attempt id, by which `POST /v1/transact` names the transaction.
    attempt: String,
    /// The address of this node among the nodes of its cluster.
    node: String,
    /// The id of the request, an id that the sidecar has derived from an aborted one, or a new id.
    id: String,
}

/// A commit.
#[derive(Serialize, ToSchema)]
struct Committed {
    /// Names the commit. A transaction that starts with the token sees the commit on every node. `null` if the transaction
    /// wrote nothing.
    session_token: Option<String>,
}

/// Begin a transaction
#[utoipa::path(post, path = "/v1/transactions", tag = "Transactions", request_body = Begin,
    params(("Idempotency-Key" = Option<String>, Header, description = "The transaction id"),
        ("Aft-Scope" = Option<String>, Header, description = "The scope of the id")),
    responses(
        (status = 201, description = "The transaction runs", body = NewTransaction,
            headers(("Location" = String, description = "The URL of the transaction"))),
        (status = 409, description = "The id has taken effect before", body = super::problem::Details, content_type = "application/problem+json"),
    ))]
async fn begin(
    State(site): State<Arc<Site>>,
    (uri, headers): (Uri, HeaderMap),
    caller: Caller,
    named: Named,
    Json(Begin { id, scope, wait_ms, isolation, after, lock }): Json<Begin>,
) -> Result<Response, Problem> {
    if id.as_deref() == Some("") {
        return Err(Error::invalid("no_id", "the transaction id is empty").into());
    }
    // The header names this request. The member may name a function of a client library, which has other ways in, too.
    let operation = if named.id.is_empty() { "" } else { "POST /v1/transactions" }.to_owned();
    let once = Once { id: id.unwrap_or_default(), scope, operation, ..Once::default() };
    let fence = lock.map(Fence::into_message).transpose()?;
    let request = TransactRequest {
        once: named.with(once)?,
        after: token::parse_all(&after)?,
        isolation: isolation.map(Level::number),
        ..Place::default().request(fence.map(v1::step::Step::Fence))
    };
    let reply = caller.start(v1::Begin { wait_ms }, request).await?;
    Ok(created(&site, &site.address.as_asked(&uri, &headers), reply))
}

fn created(site: &Site, origin: &str, reply: TransactResponse) -> Response {
    let attempt = split(&reply.attempt).0.to_owned();
    let running = Running { attempt, node: site.address.address };
    let (transaction, attempt) = (running.name(), running.attempt);
    // A path cannot contain the brackets of an IPv6 address.
    let encoded = transaction.replace('[', "%5B").replace(']', "%5D");
    let url = format!("{origin}/v1/transactions/{encoded}");
    let headers = [(LOCATION, url.clone())];
    let body = NewTransaction { transaction, url, attempt, node: reply.node, id: reply.id };
    (StatusCode::CREATED, headers, axum::Json(body)).into_response()
}

/// Commit a transaction
///
/// After the status 504, send the same request again.
#[utoipa::path(post, path = "/v1/transactions/{transaction}/commit", tag = "Transactions", request_body = Option<Commit>,
    responses(
        (status = 200, description = "All writes of the transaction are durable", body = Committed),
        (status = 409, description = "The transaction has no effect", body = super::problem::Details, content_type = "application/problem+json"),
        (status = 504, description = "The outcome is not known yet", body = super::problem::Details, content_type = "application/problem+json"),
    ))]
async fn commit(
    caller: Caller,
    running: Running,
    named: Named,
    Json(commit): Json<Commit>,
) -> Result<axum::Json<Committed>, Problem> {
    running.check_name(named)?;
    let isolation = commit.isolation.map(Level::number);
    let token = caller.commit(running.attempt, commit.nodes, isolation).await?;
    Ok(axum::Json(Committed { session_token: token::text(&token) }))
}

/// Abort a transaction
#[utoipa::path(post, path = "/v1/transactions/{transaction}/abort", tag = "Transactions",
    responses(
        (status = 204, description = "The transaction has no effect"),
        (status = 409, description = "The transaction has committed before", body = super::problem::Details, content_type = "application/problem+json"),
    ))]
async fn abort(caller: Caller, running: Running) -> Result<StatusCode, Problem> {
    let Some(token) = caller.abort(running.attempt).await? else {
        return Ok(StatusCode::NO_CONTENT);
    };
    Err(Error::already_committed(TransactResponse { token, ..TransactResponse::default() }).into())
}

/// Find the outcome of a transaction id
///
/// The answer includes the ids that the sidecar has derived from this id after aborts. An id without an outcome becomes
/// aborted, unless a node still works on it.
#[utoipa::path(post, path = "/v1/outcomes", tag = "Transactions", request_body = Question,
    responses(
        (status = 200, description = "The outcome", body = IdOutcome),
        (status = 504, description = "The outcome is not known yet", body = super::problem::Details, content_type = "application/problem+json"),
    ))]
async fn outcome(
    caller: Caller,
    Json(Question { id, scope, keep_open }): Json<Question>,
) -> Result<axum::Json<IdOutcome>, Problem> {
    let commit = caller.outcome(Once { id, scope, ..Once::default() }, keep_open).await?;
    let session_token = commit.as_deref().and_then(token::text);
    Ok(axum::Json(IdOutcome { committed: commit.is_some(), session_token }))
}
