//! The HTTP endpoint of the option `--admin`. It changes nothing.
//!
//! Ids and errors are the text of users, so the page and `/calls` are only for an [`Operator`], as on a sidecar.

use std::net::IpAddr;
use std::time::Duration;

use aft_grpc_http::http::Problem;
use aft_grpc_http::{AdminAccess, Operator, refuse_other_origins};
use aft_ops::admin::{self, PrometheusHandle};
use aft_transport::http::{self, Serving};
use axum::extract::{FromRef, Query, Request, State};
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, X_CONTENT_TYPE_OPTIONS};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::insight::facts::{Found, Overview};
use crate::insight::{metrics, page};
use crate::mailbox::Mailbox;
use crate::server::Server;

/// A server that takes longer for a question counts as stuck.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const STUCK: Refusal = (
    StatusCode::SERVICE_UNAVAILABLE,
    "the thread that serves calls has ended or does not answer\n",
);
const NO_OPERATOR: Refusal = (
    StatusCode::FORBIDDEN,
    "this path is only for root and the scheduler's own user, at 127.0.0.1 or localhost; use the command calls, or a \
     tunnel to this machine\n",
);
const NO_PATH: Refusal =
    (StatusCode::NOT_FOUND, "the paths are /, /calls, /metrics, /livez and /readyz\n");

type Refusal = (StatusCode, &'static str);

#[derive(Clone)]
pub(crate) struct Admin {
    pub(crate) ip: IpAddr,
    pub(crate) mailbox: Mailbox,
    pub(crate) prometheus: PrometheusHandle,
    pub(crate) access: AdminAccess,
}

impl FromRef<Admin> for AdminAccess {
    fn from_ref(admin: &Admin) -> Self {
        admin.access.clone()
    }
}

impl Admin {
    /// Serves until the runtime ends.
    pub(crate) fn serve(self, listener: TcpListener) -> Serving {
        let router = Router::new()
            .route("/", get(show_page))
            .route("/calls", get(show_calls))
            .route_layer(from_fn_with_state(self.clone(), admit_operators))
            .route("/metrics", get(show_metrics))
            .route("/livez", get(livez))
            .route("/readyz", get(readyz))
            .fallback(async || NO_PATH)
            .layer(from_fn(refuse_other_origins))
            .with_state(self);
        http::serve(listener, router)
    }

    async fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&mut Server) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        timeout(ANSWER_WITHIN, self.mailbox.run(question)).await.ok().flatten().ok_or(STUCK)
    }

    async fn overview(&self) -> Result<Overview, Refusal> {
        self.ask(|server| server.observer().overview()).await
    }

    async fn find(&self, name: String) -> Result<Found, Refusal> {
        self.ask(move |server| server.observer().find(&name)).await
    }
}

#[derive(Deserialize)]
struct Search {
    #[serde(default)]
    call: String,
}

async fn admit_operators(
    operator: Result<Operator, Problem>,
    request: Request,
    next: Next,
) -> Response {
    // The sidecar's own refusal advises options that the scheduler does not have.
    if operator.is_err() {
        return NO_OPERATOR.into_response();
    }
    let headers = [
        (CONTENT_SECURITY_POLICY, page::POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CACHE_CONTROL, "no-store"),
    ];
    (headers, next.run(request).await).into_response()
}

async fn show_page(
    State(admin): State<Admin>,
    Query(Search { call }): Query<Search>,
) -> Result<Html<String>, Refusal> {
    if call.is_empty() {
        return Ok(Html(page::of_overview(&admin.overview().await?)));
    }
    let found = admin.find(call.clone()).await?;
    Ok(Html(page::of_found(admin.ip, &call, &found)))
}

async fn show_calls(
    State(admin): State<Admin>,
    Query(Search { call }): Query<Search>,
) -> Result<Response, Refusal> {
    if call.is_empty() {
        return Ok(Json(admin.overview().await?).into_response());
    }
    Ok(Json(admin.find(call).await?).into_response())
}

async fn show_metrics(State(admin): State<Admin>) -> Result<Response, Refusal> {
    let subjects = admin.ask(|server| server.observer().subjects()).await?;
    Ok(admin::metrics_response(&admin.prometheus, &metrics::render(&subjects)))
}

async fn livez(State(admin): State<Admin>) -> Result<&'static str, Refusal> {
    admin.ask(|_| "ok\n").await
}

/// The reasons have no text of users, so everybody sees them.
async fn readyz(State(admin): State<Admin>) -> Result<Response, Refusal> {
    Ok(admin.ask(|server| server.readiness()).await?.into_response())
}
