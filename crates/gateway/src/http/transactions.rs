//! Begins, continues and ends transactions.

use std::sync::Arc;

use aft_client::{Error, Isolation, Outcome, SessionToken, Started};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::LOCATION;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::api::Api;
use super::body::Json;
use super::headers::Id;
use super::running::Running;
use super::{Problem, Site};
use crate::Caller;

pub(super) fn add_to(api: Api) -> Api {
    api.route(__path_begin, begin)
        .route(__path_migrate, migrate)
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
    #[serde(default)]
    isolation: Level,
    /// Session tokens of commits that the transaction must see
    #[serde(default)]
    after: Vec<String>,
}

/// What the commit guarantees.
#[derive(Deserialize, Serialize, ToSchema, Default, Clone, Copy)]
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

impl From<Level> for Isolation {
    fn from(level: Level) -> Self {
        match level {
            Level::ReadAtomic => Self::ReadAtomic,
            Level::UpdateAtomic => Self::UpdateAtomic,
            Level::Serializable => Self::Serializable,
        }
    }
}

/// A transaction that ran on another node.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Migration {
    /// The member `attempt` of the transaction.
    attempt: String,
    /// The member `node` of the transaction.
    node: String,
    #[serde(default)]
    isolation: Level,
}

/// How a transaction commits. Every member may be left out.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Commit {
    /// Counts if the level is higher than that of the start.
    #[serde(default)]
    isolation: Level,
    /// Other nodes on which functions of the transaction ran in parallel. The sidecar merges their writes.
    #[serde(default)]
    nodes: Vec<String>,
}

/// The question for the outcome of a transaction id.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Question {
    #[schema(min_length = 1, max_length = 256)]
    id: String,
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
    /// The URL of the transaction at the node where it runs. All requests of the transaction go there.
    url: String,
    /// The attempt id, with which another node can continue the transaction.
    attempt: String,
    /// The address of this node among the nodes of its cluster.
    node: String,
    /// Only at a start: the id of the request, an id that the sidecar has derived from an aborted one, or a new id.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    id: Option<String>,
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
    params(("Idempotency-Key" = Option<String>, Header, description = "The transaction id")),
    responses(
        (status = 201, description = "The transaction runs", body = NewTransaction,
            headers(("Location" = String, description = "The URL of the transaction"))),
        (status = 409, description = "The id has taken effect before", body = super::problem::Details, content_type = "application/problem+json"),
    ))]
async fn begin(
    State(site): State<Arc<Site>>,
    caller: Caller,
    Id(header): Id,
    Json(begin): Json<Begin>,
) -> Result<Response, Problem> {
    let id = match (header, begin.id) {
        (Some(header), Some(member)) if header != member => {
            let why = "the header Idempotency-Key and the member \"id\" differ: send one of them";
            return Err(Problem::invalid(why));
        }
        (header, member) => header.or(member),
    };
    let parse = |token: &String| token.parse::<SessionToken>();
    let after: Result<Vec<_>, _> = begin.after.iter().map(parse).collect();
    let after = after.map_err(|why| Problem::invalid(format!("the member \"after\": {why}")))?;
    let isolation = begin.isolation.into();
    site.check_isolation(&caller.client, isolation).await?;
    match caller.client.start_next(id.as_deref(), &after).await? {
        Started::Running { id, attempt, node } => {
            Ok(created(&site, attempt, isolation, node, Some(id)))
        }
        Started::Committed { id, token } => Err(Problem::already_committed(id, token)),
        Started::Aborted(why) => Err(why.into()),
    }
}

/// Continue a transaction on this node
#[utoipa::path(post, path = "/v1/migrations", tag = "Transactions", request_body = Migration,
    responses((status = 201, description = "The transaction runs here", body = NewTransaction,
        headers(("Location" = String, description = "The URL of the transaction")))))]
async fn migrate(
    State(site): State<Arc<Site>>,
    caller: Caller,
    Json(migration): Json<Migration>,
) -> Result<Response, Problem> {
    let Migration { attempt, node, isolation } = migration;
    site.check_isolation(&caller.client, isolation.into()).await?;
    let node = caller.client.continue_from(&attempt, &node).await?;
    Ok(created(&site, attempt, isolation.into(), node, None))
}

fn created(
    site: &Site,
    attempt: String,
    isolation: Isolation,
    node: String,
    id: Option<String>,
) -> Response {
    let running = Running { attempt, isolation, node: site.address.address };
    let (transaction, attempt) = (running.name(), running.attempt);
    // A path cannot contain the brackets of an IPv6 address.
    let encoded = transaction.replace('[', "%5B").replace(']', "%5D");
    let url = format!("{}/v1/transactions/{encoded}", site.address);
    let headers = [(LOCATION, url.clone())];
    let body = NewTransaction { transaction, url, attempt, node, id };
    (StatusCode::CREATED, headers, axum::Json(body)).into_response()
}

/// Commit a transaction
///
/// After the status 504, send the same request again.
#[utoipa::path(post, path = "/v1/transactions/{transaction}/commit", tag = "Transactions", request_body = Option<Commit>,
    params(("transaction" = String, Path, description = "The transaction, from the response to its start")),
    responses(
        (status = 200, description = "All writes of the transaction are durable", body = Committed),
        (status = 409, description = "The transaction has no effect", body = super::problem::Details, content_type = "application/problem+json"),
        (status = 504, description = "The outcome is not known yet", body = super::problem::Details, content_type = "application/problem+json"),
    ))]
async fn commit(
    caller: Caller,
    running: Running,
    Json(commit): Json<Commit>,
) -> Result<axum::Json<Committed>, Problem> {
    let isolation = running.isolation.max(commit.isolation.into());
    let token = caller.client.commit(&running.attempt, &commit.nodes, isolation).await?;
    Ok(axum::Json(Committed { session_token: token.map(|token| token.to_string()) }))
}

/// Abort a transaction
#[utoipa::path(post, path = "/v1/transactions/{transaction}/abort", tag = "Transactions",
    params(("transaction" = String, Path, description = "The transaction, from the response to its start")),
    responses(
        (status = 204, description = "The transaction has no effect"),
        (status = 409, description = "The transaction has committed before", body = super::problem::Details, content_type = "application/problem+json"),
    ))]
async fn abort(caller: Caller, running: Running) -> Result<StatusCode, Problem> {
    match caller.client.abort(&running.attempt).await? {
        Outcome::Aborted => Ok(StatusCode::NO_CONTENT),
        Outcome::Committed(token) => Err(Error::already_committed(token).into()),
    }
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
    Json(question): Json<Question>,
) -> Result<axum::Json<IdOutcome>, Problem> {
    Ok(axum::Json(match caller.outcome(&question.id, question.keep_open).await? {
        Outcome::Committed(token) => {
            IdOutcome { committed: true, session_token: token.map(|token| token.to_string()) }
        }
        Outcome::Aborted => IdOutcome { committed: false, session_token: None },
    }))
}
