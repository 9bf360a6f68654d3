//! The admin endpoint of a daemon. It works for every daemon that is a `HealthSource`.
//!
//! | path | content |
//! | --- | --- |
//! | `/metrics` | for Prometheus |
//! | `/livez`, `/readyz` | for probes |
//! | `/` | a page for people. The page itself holds no data |
//! | `/overview`, `/events` | the data of the page and of `aft top`: once, and as a stream |
//! | `/messages` | the messages of a group, for the page |
//! | `/status`, `/inspect`, `/transactions`, `/explain`, `/outcome`, `/log-level` | for the commands of operators |
//!
//! The paths of the last three rows, and the reasons in `/readyz`, are only for an [`Operator`]. No path shows the value of a key.
//! [`Viewer`] says who sees the payloads and the error texts of messages.

pub mod explanation;
mod history;
mod live;
mod messages;
mod operations;
pub mod overview;
mod page;
mod process_metrics;
mod prometheus;
mod readiness;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;

use aft_api::v1::{Failure, Peek, StepResult};
use aft_core::Key;
use aft_grpc_http::http::Problem;
use aft_grpc_http::{AdminAccess, Operator, Viewer};
use aft_node::RunningTransaction;
use aft_transport::http::{self, EVENTS_PATH, INSPECT_PATH};
use async_trait::async_trait;
use axum::Router;
use axum::extract::{FromRef, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use explanation::{Explanation, IdFacts};
use live::Live;
pub use metrics_exporter_prometheus::PrometheusHandle;
pub use operations::TRANSACTIONS_MAX;
use overview::Overview;
pub use prometheus::SECONDS;
pub(crate) use prometheus::{install_recorder, run_metrics_upkeep};
pub use readiness::{Check, Readiness};

/// A daemon that reports its health.
#[async_trait]
pub trait HealthSource: Send + Sync + 'static {
    /// Whether the thread that serves requests still runs. If not, the supervisor should restart the process.
    async fn is_alive(&self) -> bool;
    /// Whether the daemon can take new work, and if not, why.
    async fn readiness(&self) -> Readiness;
    /// The state of the daemon for `/status`. `None` if the daemon has ended.
    async fn status(&self) -> Option<serde_json::Value>;
    /// The state of the daemon, and what has happened since the last call. One task calls this, once a second.
    async fn overview(&self) -> Overview;
    /// Updates the parts of the overview that cost calls to the store, if they are due. Takes at most about a second. Returns
    /// whether the next overview has news.
    async fn refresh_for_viewer(&self) -> bool {
        false
    }
    /// Counts the contents of the daemon's store. `None` if the daemon has no store or has ended.
    async fn inspect(&self) -> Option<serde_json::Value> {
        None
    }
    /// The oldest running transactions, at most `max`. `None` if the daemon runs no transactions or has ended.
    async fn transactions(&self, _max: usize) -> Option<Vec<RunningTransaction>> {
        None
    }
    /// What the daemon and its store know of a key. `None` if the daemon has no keys or has ended.
    async fn explain(&self, _key: Key) -> Option<Explanation> {
        None
    }
    /// What the daemon's store knows of a transaction id, of a token's owner or of none. `None` if the daemon runs no transactions.
    async fn outcome(&self, _id: String, _owner: Option<String>) -> Option<IdFacts> {
        None
    }
    /// One page of a group's messages, within the rights of the viewer. `None` if the daemon has no queue.
    async fn peek(&self, _peek: Peek, _viewer: &Viewer) -> Option<Result<StepResult, Failure>> {
        None
    }
    /// Brings the metrics up to date. Returns further metrics in Prometheus's text format: those whose labels come and go.
    async fn publish(&self) -> String;
}

#[derive(Clone)]
struct Admin {
    daemon: Arc<dyn HealthSource>,
    prometheus: PrometheusHandle,
    /// Permits for inspections. Each inspection reads the whole store, and holds a connection until the end.
    inspections: Arc<Semaphore>,
    questions: Arc<operations::Questions>,
    live: Arc<Live>,
    access: AdminAccess,
}

impl FromRef<Admin> for AdminAccess {
    fn from_ref(admin: &Admin) -> Self {
        admin.access.clone()
    }
}

/// Opens the admin port. Returns `None` if the port is the default one and in use.
pub async fn open(
    address: SocketAddr,
    default: SocketAddr,
) -> std::io::Result<Option<(TcpListener, SocketAddr)>> {
    match TcpListener::bind(address).await {
        Ok(listener) => {
            // For port 0, the system has chosen a port.
            let address = listener.local_addr()?;
            tracing::info!(event = "admin.listening", %address, "admin endpoint");
            Ok(Some((listener, address)))
        }
        Err(error) if address == default && error.kind() == ErrorKind::AddrInUse => {
            tracing::warn!(event = "admin.port_in_use", %address, "the default admin port is in use, so there is no admin endpoint; choose another --admin");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Serves the admin endpoint until the runtime ends.
pub fn serve(
    listener: TcpListener,
    daemon: Arc<dyn HealthSource>,
    prometheus: PrometheusHandle,
    access: AdminAccess,
) -> http::Serving {
    Box::pin(async move { Endpoints::start(daemon, prometheus).serve(listener, access).await })
}

/// What the admin endpoints of one daemon share.
pub struct Endpoints {
    daemon: Arc<dyn HealthSource>,
    prometheus: PrometheusHandle,
    inspections: Arc<Semaphore>,
    live: Arc<Live>,
}

impl Endpoints {
    /// Samples the daemon until the runtime ends. Must be called within a runtime.
    pub fn start(daemon: Arc<dyn HealthSource>, prometheus: PrometheusHandle) -> Self {
        let inspections = Arc::new(Semaphore::new(operations::INSPECTIONS_MAX));
        Self { live: Live::start(daemon.clone()), daemon, prometheus, inspections }
    }

    /// Serves one endpoint until the future is dropped.
    pub fn serve(&self, listener: TcpListener, access: AdminAccess) -> http::Serving {
        let admin = Admin {
            daemon: self.daemon.clone(),
            prometheus: self.prometheus.clone(),
            inspections: self.inspections.clone(),
            questions: Arc::new(operations::Questions::new()),
            live: self.live.clone(),
            access,
        };
        Box::pin(route_and_serve(listener, admin))
    }
}

async fn route_and_serve(listener: TcpListener, admin: Admin) {
    let access = admin.access.clone();
    let router = Router::new()
        .route("/", get(page::show))
        .route("/metrics", get(show_metrics))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/overview", get(live::overview))
        .route(EVENTS_PATH, get(live::events))
        .route("/messages", get(messages::show))
        .route("/status", get(operations::status))
        .route(INSPECT_PATH, get(operations::inspect))
        .route("/transactions", get(operations::transactions))
        .route("/explain", get(operations::explain))
        .route("/outcome", get(operations::outcome))
        .route("/log-level", get(operations::log_level).put(operations::set_log_level))
        .with_state(admin);
    tokio::join!(http::serve(listener, router), access.refresh());
}

async fn show_metrics(State(admin): State<Admin>) -> impl IntoResponse {
    metrics_response(&admin.prometheus, &admin.daemon.publish().await)
}

/// The response for `/metrics`: the recorded metrics, those of the process, and `further` ones in Prometheus's text format.
pub fn metrics_response(prometheus: &PrometheusHandle, further: &str) -> Response {
    process_metrics::publish();
    prometheus.run_upkeep();
    let content_type = [("content-type", "text/plain; version=0.0.4")];
    (content_type, prometheus.render() + further + &process_metrics::render_cpu()).into_response()
}

async fn livez(State(admin): State<Admin>) -> impl IntoResponse {
    match admin.daemon.is_alive().await {
        true => (StatusCode::OK, "ok\n"),
        false => {
            let why = "the thread that serves requests has ended or does not answer\n";
            (StatusCode::SERVICE_UNAVAILABLE, why)
        }
    }
}

async fn readyz(
    operator: Result<Operator, Problem>,
    State(admin): State<Admin>,
) -> impl IntoResponse {
    let sees_reasons = operator.is_ok();
    let readiness = admin.daemon.readiness().await;
    if sees_reasons { readiness } else { readiness.without_reasons() }
}
