//! The admin endpoint of a daemon. It is read-only, and works for every daemon that is a [`HealthSource`]:
//!
//! - `/metrics` for Prometheus;
//! - `/livez` and `/readyz` for probes;
//! - `/status` and `/inspect`, as JSON, for operators. If other machines can reach the port, these paths need a token.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aft_gateway::{AdminAccess, Operator};
use async_trait::async_trait;
use axum::extract::{FromRef, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use metrics::{describe_gauge, gauge};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval};

use super::inspect::Inspection;
use super::process_metrics;
use crate::stores::StorageKind;
use aft_transport::http;
use aft_transport::http::INSPECT_PATH;

/// Upper ends of the histogram buckets for durations, in seconds. The fastest requests take about 20 µs, and no request
/// takes longer than 10 s. All nodes have the same buckets, so their counts can be added up.
const SECONDS: [f64; 19] = [
    0.000_02, 0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1,
    0.25, 0.5, 1.0, 2.0, 4.0, 5.0, 10.0,
];
/// How often recorded durations are sorted into their buckets.
const UPKEEP_EACH: Duration = Duration::from_secs(1);

/// The most inspections at the same time. More are refused, so that connections are left for probes.
const INSPECTIONS_MAX: usize = 2;

/// A daemon that reports its health.
#[async_trait]
pub(crate) trait HealthSource: Send + Sync + 'static {
    /// Whether the thread that serves requests still runs. If not, the supervisor should restart the process.
    async fn is_alive(&self) -> bool;
    /// Whether the daemon can take new work, and if not, why.
    async fn readiness(&self) -> Readiness;
    /// The state of the daemon for `/status`. `None` if the daemon has ended.
    async fn status(&self) -> Option<serde_json::Value>;
    /// Counts the contents of the daemon's store. `None` if the daemon has no store or has ended.
    async fn inspect(&self) -> Option<Inspection> {
        None
    }
    /// Brings the metrics up to date.
    async fn publish(&self);
}

/// One condition for new work.
pub(crate) struct Check {
    pub(crate) name: &'static str,
    /// Why the condition does not hold. `None` if the condition holds.
    pub(crate) failure: Option<String>,
    /// Time since the condition was last seen to hold, if the daemon knows this time.
    pub(crate) last_success: Option<Duration>,
}

impl Check {
    pub(crate) fn of(name: &'static str, failure: Option<String>) -> Self {
        Self { name, failure, last_success: None }
    }
}

/// All conditions for new work. A daemon is ready if all of them hold.
pub(crate) struct Readiness(pub(crate) Vec<Check>);

impl Readiness {
    fn is_ready(&self) -> bool {
        self.0.iter().all(|check| check.failure.is_none())
    }

    /// `reason` names what is wrong, for people who see only the answer to a failed probe.
    fn to_json(&self) -> serde_json::Value {
        let reasons: Vec<&str> =
            self.0.iter().filter_map(|check| check.failure.as_deref()).collect();
        let checks = self
            .0
            .iter()
            .map(|check| (check.name.to_owned(), check.failure.as_deref().unwrap_or("ok").into()));
        let ages = self.0.iter().filter_map(|check| {
            let age = check.last_success?.as_secs_f64();
            Some((check.name.to_owned(), ((age * 1000.0).round() / 1000.0).into()))
        });
        serde_json::json!({
            "ready": self.is_ready(),
            "reason": (!reasons.is_empty()).then(|| reasons.join("; ")),
            "checks": checks.collect::<serde_json::Map<_, _>>(),
            "seconds_since_success": ages.collect::<serde_json::Map<_, _>>(),
        })
    }
}

#[derive(Clone)]
struct Admin {
    daemon: Arc<dyn HealthSource>,
    prometheus: PrometheusHandle,
    /// Permits for inspections. Each inspection reads the whole store, and holds a connection until the end.
    inspections: Arc<Semaphore>,
    access: AdminAccess,
}

impl FromRef<Admin> for AdminAccess {
    fn from_ref(admin: &Admin) -> Self {
        admin.access.clone()
    }
}

/// Begins to collect metrics for the process. Metrics that are recorded before this call are lost.
pub(crate) fn install_recorder() -> PrometheusHandle {
    let recorder = recorder();
    let handle = recorder.handle();
    // In tests, one process may run several daemons. The recorder of the first one serves all.
    let _ = metrics::set_global_recorder(recorder);
    process_metrics::start();
    describe_gauge!(
        "aft_build_info",
        "Version of this program and the stores that it was built with; always 1"
    );
    gauge!("aft_build_info", "version" => env!("CARGO_PKG_VERSION"), "stores" => StorageKind::built_names()).set(1.0);
    handle
}

/// A recorder that counts durations in a fixed number of buckets, so its memory is bounded.
fn recorder() -> PrometheusRecorder {
    let builder = PrometheusBuilder::new();
    // Only an empty list of buckets is refused.
    builder.set_buckets(&SECONDS).unwrap_or_else(|_| PrometheusBuilder::new()).build_recorder()
}

/// Regularly sorts recorded durations into their buckets. Until then, each duration takes memory. Requests for the
/// metrics would also sort them, but there may be no such requests.
pub(crate) async fn run_metrics_upkeep(prometheus: PrometheusHandle) {
    run_metrics_upkeep_every(UPKEEP_EACH, prometheus).await;
}

async fn run_metrics_upkeep_every(each: Duration, prometheus: PrometheusHandle) {
    let mut ticks = interval(each);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        prometheus.run_upkeep();
    }
}

/// Opens the admin port. Returns `None` if the port is the default one and in use.
pub(crate) async fn open(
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
pub(crate) async fn serve(
    listener: TcpListener,
    daemon: Arc<dyn HealthSource>,
    prometheus: PrometheusHandle,
    access: AdminAccess,
) {
    tokio::spawn(access.clone().refresh());
    let inspections = Arc::new(Semaphore::new(INSPECTIONS_MAX));
    let router = Router::new()
        .route("/metrics", get(show_metrics))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/status", get(status))
        .route(INSPECT_PATH, get(inspect))
        .with_state(Admin { daemon, prometheus, inspections, access });
    http::serve(listener, router).await;
}

async fn show_metrics(State(admin): State<Admin>) -> impl IntoResponse {
    admin.daemon.publish().await;
    process_metrics::publish();
    admin.prometheus.run_upkeep();
    let content_type = [("content-type", "text/plain; version=0.0.4")];
    (content_type, admin.prometheus.render() + &process_metrics::render_cpu())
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

async fn readyz(State(admin): State<Admin>) -> impl IntoResponse {
    let readiness = admin.daemon.readiness().await;
    let code = if readiness.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, Json(readiness.to_json()))
}

async fn inspect(_: Operator, State(admin): State<Admin>) -> Response {
    let Ok(_turn) = admin.inspections.try_acquire() else {
        let why = format!("{INSPECTIONS_MAX} inspections are running; try again later\n");
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    };
    match admin.daemon.inspect().await {
        Some(found) => Json(found).into_response(),
        None => (StatusCode::NOT_FOUND, Json(())).into_response(),
    }
}

async fn status(_: Operator, State(admin): State<Admin>) -> impl IntoResponse {
    match admin.daemon.status().await {
        Some(shown) => (StatusCode::OK, Json(shown)),
        None => (StatusCode::SERVICE_UNAVAILABLE, Json(serde_json::Value::Null)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resident_bytes() -> usize {
        let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
        statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
    }

    #[tokio::test]
    async fn a_million_times_that_nobody_asks_for_take_no_memory() {
        // Other tests in the same process use memory, too. So this test runs in a process of its own.
        const ALONE: &str = "AFT_TEST_ALONE";
        if std::env::var_os(ALONE).is_none() {
            let mut again = std::process::Command::new(std::env::current_exe().unwrap());
            again.args(["a_million_times_that_nobody_asks_for", "--nocapture"]).env(ALONE, "1");
            let ended = again.output().unwrap();
            let said = String::from_utf8_lossy(&ended.stdout);
            assert!(ended.status.success() && said.contains("1 passed"), "{ended:?}");
            return;
        }
        const BEFORE: usize = 250_000;
        const TIMES: usize = 1_000_000;
        let recorder = recorder();
        let handle = recorder.handle();
        let each = Duration::from_millis(1);
        tokio::spawn(run_metrics_upkeep_every(each, handle.clone()));
        let seconds =
            metrics::with_local_recorder(&recorder, || metrics::histogram!("seconds", "k" => "v"));
        let mut before = 0;
        for number in 0..BEFORE + TIMES {
            if number == BEFORE {
                before = resident_bytes();
            }
            seconds.record(number as f64 / 1e6);
            if number % 10_000 == 0 {
                // Give the upkeep time to run.
                tokio::time::sleep(2 * each).await;
            }
        }
        let grown = resident_bytes().saturating_sub(before);
        // Without buckets, the durations would take 20 MB.
        assert!(grown < 12 << 20, "{grown} bytes for {TIMES} times");
        let shown = handle.render();
        assert!(shown.contains("seconds_count{k=\"v\"} 1250000"), "{shown}");
        assert!(!shown.contains("quantile"), "{shown}");
    }
}
