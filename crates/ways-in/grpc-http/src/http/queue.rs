//! The steps of the queue, each as a route of its own: the body is the step, and the response is its result.

use aft_api::v1::step::Step;
use axum::extract::FromRequestParts;
use axum::response::Response;
use http::request::Parts;
use serde::Deserialize;
use utoipa::IntoParams;

use super::api::Api;
use super::body::Json;
use super::once::{Named, add_session_token, mark_replay};
use super::transact::steps::{Cancel, Consume, Declare, Emit, Groups, Manage, Peek, Redrive};
use super::transact::{Encoding, StepResult};
use super::{Problem, json};
use crate::caller::Caller;
use crate::error::Error;
use crate::single_steps::{Place, found};

pub(super) fn add_to(api: Api) -> Api {
    api.route(__path_emit, emit)
        .route(__path_cancel, cancel)
        .route(__path_declare, declare)
        .route(__path_consume, consume)
        .route(__path_groups, groups)
        .route(__path_peek, peek)
        .route(__path_redrive, redrive)
        .route(__path_manage, manage)
}

#[derive(Deserialize, IntoParams, Default)]
#[into_params(parameter_in = Query)]
struct Form {
    /// How the response has the payloads: `base64`, `text` or `json`
    #[serde(default)]
    #[param(inline)]
    encoding: Encoding,
}

impl<S: Sync> FromRequestParts<S> for Form {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let query = serde_urlencoded::from_str(parts.uri.query().unwrap_or_default());
        Ok(query.map_err(|why| Error::invalid("bad_query", why))?)
    }
}

async fn take(caller: &Caller, step: Step, form: Form) -> Result<Response, Problem> {
    let mut bytes = 0;
    let reply = caller.transact(Place::default().request([step]), |reply| {
        bytes = json::bytes_of(reply, form.encoding != Encoding::Base64);
        bytes
    });
    let reply = reply.await?;
    let token = reply.token.clone();
    let mut response = json::response(&StepResult::new(&found(reply)?, form.encoding), bytes);
    add_session_token(&mut response, &token);
    Ok(response)
}

/// Emit a message
#[utoipa::path(post, path = "/v1/queue/emit", tag = "Queue", request_body = Emit,
    params(
        ("Idempotency-Key" = Option<String>, Header, description = "Requests with the same text take effect once"),
        ("Aft-Scope" = Option<String>, Header, description = "An Idempotency-Key takes effect once in each scope"),
    ),
    responses((status = 200, description = "The `message_id`", body = StepResult)))]
async fn emit(caller: Caller, named: Named, Json(step): Json<Emit>) -> Result<Response, Problem> {
    let (operation, step) = ("POST /v1/queue/emit".to_owned(), Step::Emit(step.into_message()?));
    let reply = named.write(&caller, (operation, false), [step]).await?;
    let is_replay = reply.replayed;
    let token = reply.token.clone();
    let mut response = json::response(&StepResult::new(&found(reply)?, Encoding::Base64), 0);
    add_session_token(&mut response, &token);
    mark_replay(&mut response, is_replay);
    Ok(response)
}

/// Cancel a delayed message
#[utoipa::path(post, path = "/v1/queue/cancel", tag = "Queue", request_body = Cancel,
    responses((status = 200, description = "No group gets the message", body = StepResult)))]
async fn cancel(caller: Caller, Json(step): Json<Cancel>) -> Result<Response, Problem> {
    take(&caller, Step::Cancel(step.into()), Form::default()).await
}

/// Create, change or remove a group
#[utoipa::path(post, path = "/v1/queue/declare", tag = "Queue", request_body = Declare,
    responses((status = 200, description = "The group is as declared", body = StepResult)))]
async fn declare(caller: Caller, Json(step): Json<Declare>) -> Result<Response, Problem> {
    take(&caller, Step::Declare(step.into()), Form::default()).await
}

/// Report on messages, and take further ones
#[utoipa::path(post, path = "/v1/queue/consume", tag = "Queue", request_body = Consume, params(Form),
    responses((status = 200, description = "The `messages`", body = StepResult)))]
async fn consume(
    caller: Caller,
    form: Form,
    Json(step): Json<Consume>,
) -> Result<Response, Problem> {
    take(&caller, Step::Consume(step.into()), form).await
}

/// List groups with their backlogs
#[utoipa::path(post, path = "/v1/queue/groups", tag = "Queue", request_body = Groups,
    responses((status = 200, description = "A page of `groups`", body = StepResult)))]
async fn groups(caller: Caller, Json(step): Json<Groups>) -> Result<Response, Problem> {
    take(&caller, Step::Groups(step.into()), Form::default()).await
}

/// Show the messages or the dead letters of a group
#[utoipa::path(post, path = "/v1/queue/peek", tag = "Queue", request_body = Peek, params(Form),
    responses((status = 200, description = "A page of `messages`", body = StepResult)))]
async fn peek(caller: Caller, form: Form, Json(step): Json<Peek>) -> Result<Response, Problem> {
    take(&caller, Step::Peek(step.into()), form).await
}

/// Send dead letters again
#[utoipa::path(post, path = "/v1/queue/redrive", tag = "Queue", request_body = Redrive,
    responses((status = 200, description = "The number of messages, as `redriven`", body = StepResult)))]
async fn redrive(caller: Caller, Json(step): Json<Redrive>) -> Result<Response, Problem> {
    take(&caller, Step::Redrive(step.into()), Form::default()).await
}

/// Pause or resume a group, or drop messages
#[utoipa::path(post, path = "/v1/queue/manage", tag = "Queue", request_body = Manage,
    responses((status = 200, description = "The number of messages, as `dropped`. Repeat the request while there is a `next`",
        body = StepResult)))]
async fn manage(caller: Caller, Json(step): Json<Manage>) -> Result<Response, Problem> {
    take(&caller, Step::Manage(step.into()), Form::default()).await
}
