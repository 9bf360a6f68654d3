//! The sidecar over HTTP: raw bytes for single keys, JSON for everything else.
//!
//! `docs/http.md` explains the interface, and `/openapi.json` describes it to programs.
//!
//! # Layout
//!
//! - `values`: reads, writes and deletes one key.
//! - `batches`: reads, writes and lists many keys.
//! - `transactions`: begins, continues and ends transactions. `running` finds the transaction of a request.
//! - `limits`: says what the sidecar can do.
//! - `conditions`: `If-Match` and `If-None-Match`. `commit`: the transaction behind a conditional write.
//! - `content_type`: keeps the content types of values.
//! - `key`, `headers`, `body`: the parts of a request, checked. `problem`: errors as responses.
//! - `api`: joins each route with its description. `web_page` refuses requests of foreign web pages.

mod address;
mod api;
mod batches;
mod body;
mod commit;
mod conditions;
mod content_type;
mod headers;
mod key;
mod limits;
mod problem;
mod running;
mod transactions;
mod values;
pub(crate) mod web_page;

use std::net::SocketAddr;
use std::sync::Arc;

use aft_client::{Client, Error, ErrorCode, Isolation, Limits};
use axum::Router;
use axum::middleware::from_fn;
use http::StatusCode;
use tokio::sync::OnceCell;

pub use problem::Problem;

use crate::Shared;
use address::HttpAddress;
use api::Api;

/// What all handlers share.
struct Site {
    address: HttpAddress,
    /// The limits of the sidecar. They are read with the first request that needs them, and never change.
    limits: OnceCell<Limits>,
}

impl Site {
    async fn limits(&self, client: &Client) -> Result<&Limits, Error> {
        self.limits.get_or_try_init(|| client.limits()).await
    }

    /// Checks that commits of this sidecar can give a guarantee.
    async fn check_isolation(&self, client: &Client, level: Isolation) -> Result<(), Error> {
        let limits = self.limits(client).await?;
        if i64::from(level as i32) <= i64::from(limits.isolation) {
            return Ok(());
        }
        Err(Error::new(ErrorCode::Unsupported, limits.isolation_detail.clone()))
    }
}

/// All routes of the port with this address.
pub(crate) fn router(gateway: &Shared, port: Option<SocketAddr>) -> Router {
    let port = port.unwrap_or_else(|| ([0, 0, 0, 0], 0).into());
    let address = HttpAddress::new(port, &gateway.node, gateway.tls.is_some());
    let site = Arc::new(Site { address, limits: OnceCell::new() });
    let api = transactions::add_to(batches::add_to(values::add_to(Api::default())));
    let api = limits::add_to(api);
    let no_path = async || {
        let why = "there is nothing at this path: docs/http.md and /openapi.json list the paths";
        Problem::new(StatusCode::NOT_FOUND, Error::new(ErrorCode::Invalid, why))
    };
    let no_method = async || {
        let why = "this path does not support the method: the header Allow lists its methods";
        Problem::new(StatusCode::METHOD_NOT_ALLOWED, Error::new(ErrorCode::Invalid, why))
    };
    let router = api.into_router().fallback(no_path).method_not_allowed_fallback(no_method);
    let router = router.with_state(site);
    // Here, every program on this machine may send requests.
    let is_open = address.is_loopback && !gateway.needs_tokens();
    if is_open { router.layer(from_fn(web_page::refuse)) } else { router }
}
