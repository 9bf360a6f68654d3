//! The sidecar over HTTP: raw bytes for single keys, JSON for everything else.
//!
//! `docs/http.md` explains the interface, and `/openapi.json` describes it to programs.
//!
//! # Layout
//!
//! - `transact`: any part of a transaction in one request.
//! - `values`: reads, writes and deletes one key. `batches`: reads, writes and lists many keys.
//! - `transactions`: begins, continues and ends transactions. `running` finds the transaction of a request.
//! - `queue`, `watch` and `locks`: the routes of these three.
//! - `plain_get`: the short way of a get without options.
//! - `limits`: says what the sidecar can do.
//! - `path`, `headers`, `conditions`, `range`, `once`, `body`, `json`: the parts of a request. `problem`: errors as responses.
//! - `guest`: the sender of a request to the routes of another daemon.
//! - `api`: joins each route with its description. `options` refuses what the description does not name.

mod address;
mod api;
mod batches;
mod body;
mod conditions;
mod guest;
mod headers;
mod json;
mod limits;
mod locks;
mod once;
mod options;
mod path;
pub(crate) mod plain_get;
mod problem;
mod queue;
mod range;
mod running;
mod transact;
mod transactions;
mod values;
pub(crate) mod watch;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::FromRequestParts;
use axum::middleware::map_response;
use axum::response::Response;
use http::header::CACHE_CONTROL;
use http::request::Parts;
use http::{HeaderValue, StatusCode};

pub use guest::Guest;
pub use once::idempotency_key;
pub use problem::Problem;

use crate::caller::Caller;
use crate::error::Error;
use crate::options::Options;
use crate::shared::Shared;
use address::HttpAddress;
use api::Api;

/// What all handlers share.
struct Site {
    address: HttpAddress,
    options: Options,
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Ok(Self::of(&parts.extensions)?)
    }
}

/// All routes of the port with this address.
pub(crate) fn router(gateway: &Shared, port: Option<SocketAddr>) -> Router {
    let port = port.unwrap_or_else(|| ([0, 0, 0, 0], 0).into());
    let address = HttpAddress::new(port, &gateway.options.node, gateway.tls.is_some());
    let site = Arc::new(Site { address, options: gateway.options.clone() });
    let parts = [
        transact::add_to,
        values::add_to,
        batches::add_to,
        transactions::add_to,
        queue::add_to,
        watch::add_to,
        locks::add_to,
        limits::add_to,
    ];
    let api = parts.iter().fold(Api::new(site.clone()), |api, add_to| add_to(api));
    completed(api.into_router(), "docs/http.md and /openapi.json").with_state(site)
}

/// Adds the responses to unknown paths and methods, and the headers of all responses. `pages` list the paths.
pub(crate) fn completed<S: Clone + Send + Sync + 'static>(
    routes: Router<S>,
    pages: &'static str,
) -> Router<S> {
    let no_path = async move || {
        let why = format!("there is nothing at this path: the paths are in {pages}");
        Problem::new(StatusCode::NOT_FOUND, Error::invalid("bad_path", why))
    };
    let no_method = async || {
        let why = "this path does not support the method: the header Allow lists its methods";
        Problem::new(StatusCode::METHOD_NOT_ALLOWED, Error::invalid("bad_method", why))
    };
    let router = routes.fallback(no_path).method_not_allowed_fallback(no_method);
    router.layer(map_response(keep_private))
}

/// No cache keeps a response by a guess. No page of another origin embeds one, if its browser has not named the page.
async fn keep_private(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    response
}
