//! The health of a sidecar, as the admin endpoint, the health service of gRPC and load balancers show it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::counters::{self, SocketStatus};
use super::group_counts::GroupCounter;
use super::group_metrics;
use super::lock_list::LockLister;
use super::peer_health;
use super::sampler::Sampler;
use super::store_metrics;
use super::worker::Handle;
use aft_api::v1::{Failure, Peek, StepResult, step::Step};
use aft_cluster::channels::Channels;
use aft_core::Key;
use aft_door::Caller;
use aft_grpc_http::Viewer;
use aft_node::{KnownVersion, RunningTransaction, Status};
use aft_ops::admin::explanation::{Explanation, IdFacts, VersionFacts};
use aft_ops::admin::overview::Overview;
use aft_ops::admin::{Check, HealthSource, Readiness};
use aft_ops::store_health::MonitoredStore;
use aft_store_open::StorageKind;
use aft_tools::inspect::Inspection;

/// How long the worker may take to report its status. A worker that takes longer does not serve clients either.
const WORKER_ANSWER_MAX: Duration = Duration::from_secs(5);
/// How long the store may take to name the latest version of a key, or the outcome of an id.
const STORE_ANSWER_MAX: Duration = Duration::from_secs(4);
/// How often the readiness is passed on: of a sidecar that is ready, and of one that is not.
const READINESS_EACH: Duration = Duration::from_secs(1);
const UNREADINESS_EACH: Duration = Duration::from_millis(100);
/// The most versions of one key in an explanation.
const VERSIONS_MAX: usize = 20;

pub(super) struct SidecarHealth {
    pub(super) worker: Handle,
    pub(super) store: MonitoredStore,
    /// Facts that do not change, shown in `/status`.
    pub(super) about: serde_json::Value,
    pub(super) kind: StorageKind,
    /// `None` if the node is not part of a cluster.
    pub(super) channels: Option<Channels>,
    /// Counting reads the whole store, so only one count runs at a time.
    pub(super) counting: tokio::sync::Mutex<()>,
    pub(super) sampler: Mutex<Sampler>,
    pub(super) groups: Arc<GroupCounter>,
    pub(super) locks: Arc<LockLister>,
}

/// Waits for an answer of the worker.
async fn answer<T>(asking: impl Future<Output = Option<T>>) -> Result<T, &'static str> {
    match timeout(WORKER_ANSWER_MAX, asking).await {
        Ok(Some(answer)) => Ok(answer),
        Ok(None) => Err("the thread that serves requests has ended"),
        Err(_) => Err("the thread that serves requests does not answer"),
    }
}

impl SidecarHealth {
    /// Tells `listeners` of each change of what `/readyz` says, until the runtime ends.
    pub(super) async fn pass_readiness_on(self: Arc<Self>, listeners: Vec<watch::Sender<bool>>) {
        let mut is_ready = true;
        while !listeners.is_empty() {
            sleep(if is_ready { READINESS_EACH } else { UNREADINESS_EACH }).await;
            is_ready = self.readiness().await.is_ready();
            for listener in &listeners {
                listener.send_if_modified(|was| std::mem::replace(was, is_ready) != is_ready);
            }
        }
    }

    async fn worker_status(&self) -> Result<(Status, SocketStatus), &'static str> {
        answer(self.worker.status()).await
    }

    fn address(&self) -> &str {
        self.about["address"].as_str().unwrap_or_default()
    }

    fn readiness_with(&self, worker: Result<(&Status, &SocketStatus), &str>) -> Readiness {
        let mut checks =
            vec![Check::of("worker", worker.err().map(Into::into)), self.store_check()];
        // The admin endpoint answers only after the sidecar has read the commit log.
        checks.push(Check::of("log_loaded", None));
        checks.extend(self.log_check());
        if let Ok((node, sockets)) = worker {
            checks.extend(worker_checks(node, sockets));
        }
        Readiness(checks)
    }

    /// The latest version of a key that the store has recorded.
    async fn in_store(&self, key: &Key) -> Result<Option<VersionFacts>, String> {
        let asking = self.store.storage.latest_versions(std::slice::from_ref(key));
        let found =
            timeout(STORE_ANSWER_MAX, asking).await.map_err(|_| "the store does not answer")?;
        let commit = found.map_err(|error| error.to_string())?.pop().flatten();
        Ok(commit.map(|commit| VersionFacts::of(key, &commit, false)))
    }

    fn store_check(&self) -> Check {
        let failure = self.store.health.failure().or_else(|| self.store.storage.commit_refusal());
        let age = self.store.health.answer_age();
        Check { last_success: Some(age), ..Check::of("store", failure) }
    }

    /// Only a shared store has commits of other nodes.
    fn log_check(&self) -> Option<Check> {
        let failure =
            self.store.storage.log_read_failure().or_else(|| self.store.health.log_failure());
        let last_success = Some(self.store.health.log_age());
        let check = Check { last_success, ..Check::of("log_followed", failure) };
        self.store.storage.profile().is_shared.then_some(check)
    }
}

/// The checks of the worker's status.
fn worker_checks(node: &Status, sockets: &SocketStatus) -> Vec<Check> {
    let draining = node.draining.then(|| "the sidecar is ending and begins no transactions".into());
    let clock = node.clock_off.as_ref().map(|off| format!("commits are refused: {off}"));
    vec![
        Check::of("ipc_sockets", sockets.unreachable.clone()),
        Check::of("call", sockets.call_unreachable.clone()),
        Check::of("draining", draining),
        Check::of("clock", clock),
    ]
}

#[async_trait]
impl HealthSource for SidecarHealth {
    async fn is_alive(&self) -> bool {
        self.worker_status().await.is_ok()
    }

    async fn readiness(&self) -> Readiness {
        let status = self.worker_status().await;
        self.readiness_with(
            status.as_ref().map(|(node, sockets)| (node, sockets)).map_err(|why| *why),
        )
    }

    async fn overview(&self) -> Overview {
        let seen = answer(self.worker.observe()).await;
        let worker = seen.as_ref().map(|seen| (&seen.node, &seen.sockets)).map_err(|why| *why);
        let mut overview = Overview::new("sidecar", self.address(), self.readiness_with(worker));
        overview.storage = self.kind.name().into();
        if let Ok(seen) = seen {
            self.sampler.lock().fill(&mut overview, seen);
        }
        overview.queue = self.groups.show();
        overview.locks = self.locks.show();
        overview
    }

    async fn refresh_for_viewer(&self) -> bool {
        tokio::join!(self.groups.refresh(), self.locks.refresh());
        self.groups.has_news() || self.locks.has_news()
    }

    async fn peek(&self, peek: Peek, viewer: &Viewer) -> Option<Result<StepResult, Failure>> {
        let caller = Caller { rights: viewer.rights.clone(), ..Caller::default() };
        Some(self.worker.own_step(caller, Step::Peek(peek)).await)
    }

    async fn transactions(&self, max: usize) -> Option<Vec<RunningTransaction>> {
        answer(self.worker.ask(move |node| node.oldest_transactions(max))).await.ok()
    }

    async fn explain(&self, key: Key) -> Option<Explanation> {
        let (in_store, asked) = (self.in_store(&key).await, key.clone());
        let asking = self
            .worker
            .ask(move |node| (node.known_versions(&asked, VERSIONS_MAX), node.status().members));
        let (mut versions, members) = answer(asking).await.ok()?;
        for known in versions.iter_mut().filter(|known| !known.commit.is_whole()) {
            let id = known.commit.version.writer.transaction_id();
            let outcome = timeout(STORE_ANSWER_MAX, self.store.storage.outcome(&id)).await;
            if let Ok(Ok(Some(aft_core::Outcome::Committed(whole)))) = outcome
                && whole.version == known.commit.version
                && whole.written(&key).is_some()
            {
                known.commit = whole;
            }
        }
        let facts = |known: &KnownVersion| VersionFacts::of(&key, &known.commit, known.is_cached);
        Some(Explanation {
            node: self.address().into(),
            members,
            versions: versions.iter().map(facts).collect(),
            store_error: in_store.as_ref().err().cloned(),
            in_store: in_store.ok().flatten(),
        })
    }

    async fn outcome(&self, id: String, owner: Option<String>) -> Option<IdFacts> {
        let asking = IdFacts::find(&*self.store.storage, id, owner.as_deref());
        let found = timeout(STORE_ANSWER_MAX, asking).await;
        let found = found.unwrap_or_else(|_| Err("the store does not answer".to_owned()));
        Some(found.unwrap_or_else(|why| IdFacts { store_error: Some(why), ..IdFacts::default() }))
    }

    async fn status(&self) -> Option<serde_json::Value> {
        let (node, sockets) = self.worker_status().await.ok()?;
        let metrics = self.store.storage.metrics();
        let store: BTreeMap<_, _> =
            metrics.into_iter().map(|metric| (metric.name, metric.value)).collect();
        Some(serde_json::json!({
            "sidecar": self.about, "node": node, "sockets": sockets, "store": store
        }))
    }

    async fn inspect(&self) -> Option<serde_json::Value> {
        let _alone = self.counting.lock().await;
        let found = Inspection::of_store(&*self.store.storage, self.kind).await;
        let (node, _) = self.worker_status().await.ok()?;
        serde_json::to_value(found.with_node(self.about.clone(), node)).ok()
    }

    async fn publish(&self) -> String {
        self.groups.refresh().await;
        store_metrics::publish(&self.store.storage.metrics());
        let Ok((node, sockets)) = self.worker_status().await else { return String::new() };
        counters::publish(&node, &sockets);
        let channels = self.channels.as_ref().map(Channels::metrics);
        let groups = self.groups.latest(usize::MAX).as_ref().map(group_metrics::render);
        peer_health::render(&node) + &channels.unwrap_or_default() + &groups.unwrap_or_default()
    }
}
