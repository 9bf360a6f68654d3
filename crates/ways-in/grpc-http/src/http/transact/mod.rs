//! Any part of a transaction in one request: the messages of `aft.v1.Aft/Transact`, as they are or in JSON.

mod reply;
mod request;
pub(super) mod steps;

use std::sync::Arc;

use aft_api::v1::TransactRequest;
use axum::extract::{FromRequest, Request, State};
use axum::response::{IntoResponse, Response};
use http::header::CONTENT_TYPE;
use prost::Message;

use super::api::Api;
use super::body::{self, Json, RawValue};
use super::once::{Named, make_whole, mark_replay};
use super::{Problem, Site, json};
use crate::caller::Caller;
use crate::error::Error;
use reply::Reply;
pub(super) use reply::{Entry, Lease, StepResult};
pub(super) use request::Encoding;
use request::Transact;

const PROTOBUF: &str = "application/x-protobuf";

pub(super) fn add_to(api: Api) -> Api {
    api.route(__path_transact, transact)
}

/// Do any part of a transaction
///
/// The steps are taken all or none. `proto/aft/v1/aft.proto` explains each member. With the content type
/// `application/x-protobuf`, the bodies are `TransactRequest` and `TransactResponse` of that file, also with an error.
#[utoipa::path(post, path = "/v1/transact", tag = "Transactions",
    params(
        ("Idempotency-Key" = Option<String>, Header, description = "Another way to give `once.id`"),
        ("Aft-Scope" = Option<String>, Header, description = "Another way to give `once.scope`"),
    ),
    request_body(content((Transact = "application/json"), (inline(RawValue) = "application/x-protobuf"))),
    responses((status = 200, description = "The request has succeeded",
        content((Reply = "application/json"), (inline(RawValue) = "application/x-protobuf")))))]
async fn transact(
    State(site): State<Arc<Site>>,
    caller: Caller,
    named: Named,
    request: Request,
) -> Result<Response, Problem> {
    if body::has_type(request.headers(), PROTOBUF) {
        return Ok(in_protobuf(&site, &caller, named, request).await);
    }
    let Json(asked) = Json::<Transact>::from_request(request, &site).await?;
    let encoding = asked.encoding;
    let request = with_headers(asked.try_into()?, named)?;
    let mut bytes = 0;
    let reply = caller.transact(request, |reply| {
        bytes = json::bytes_of(reply, encoding != Encoding::Base64);
        bytes
    });
    let reply = reply.await.map_err(|error| {
        let members = Reply::new(&error.to_reply(), encoding).members();
        Problem::from(error).with_members(members)
    })?;
    let mut response = json::response(&Reply::new(&reply, encoding), bytes);
    mark_replay(&mut response, reply.replayed);
    Ok(response)
}

async fn in_protobuf(site: &Site, caller: &Caller, named: Named, request: Request) -> Response {
    let reply = async {
        let request = aft_door::decode(body::message(request, site).await?, site.options.keys_max)?;
        caller.transact(with_headers(request, named)?, Message::encoded_len).await
    };
    let (reply, mut response) = match reply.await {
        Ok(reply) => (reply, Response::default()),
        Err(error) => (error.to_reply(), Problem::from(error).into_response()),
    };
    *response.body_mut() = reply.encode_to_vec().into();
    mark_replay(&mut response, reply.replayed);
    ([(CONTENT_TYPE, PROTOBUF)], response).into_response()
}

fn with_headers(mut request: TransactRequest, named: Named) -> Result<TransactRequest, Error> {
    if named.id.is_empty() && named.scope.is_empty() {
        return Ok(request);
    }
    request.once = named.with(request.once.take().unwrap_or_default())?;
    if request.attempt.is_empty() && request.begin.is_none() && request.end.is_none() {
        make_whole(&mut request);
    }
    Ok(request)
}
