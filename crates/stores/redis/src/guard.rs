//! Checks repeatedly that the server does not lose acknowledged data.
//!
//! Operators can change the settings at any time, and a failover can bring a server with other settings. While a condition
//! does not hold, the store refuses commits and still reads. The store checks the conditions at regular intervals. It also
//! checks them at once when it has made a new connection.

use std::sync::Arc;

use tokio::sync::Notify;

use super::{FaultKind, Info, RedisOptions, Result, Server, Topology, info};
use aft_storage::StoreMetric;
use aft_storage::runtime::within;

/// Why a server may lose acknowledged data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum DurabilityRisk {
    /// The server evicts data when its memory is full. The value is its eviction policy.
    #[error(
        "the server may evict committed data when its memory is full: its maxmemory-policy is {0}. Set it to noeviction (CONFIG SET maxmemory-policy noeviction, and in its configuration file)"
    )]
    Evicts(String),
    /// The server is a replica.
    #[error("the server is a replica and takes no writes")]
    IsReplica,
    /// The server answers, but does not report whether there is a risk. The value says what is wrong with the reply.
    #[error(
        "cannot find out whether the server keeps committed data: {0}. The user needs the right to run INFO, and its reply must have a maxmemory_policy"
    )]
    Unknown(String),
}

/// The result of one check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ServerConditions {
    risk: Option<DurabilityRisk>,
    /// A server has neither an append-only file nor replicas, so its data ends with it.
    is_volatile: bool,
    /// Each master has a replica that a commit can wait for.
    has_replicas: bool,
    /// The `run_id` of the server, which changes with each restart. `None` for a cluster, whose client finds the masters.
    server: Option<String>,
}

impl Server {
    /// Why the store refuses commits at present, if it does.
    pub fn refusal(&self) -> Option<String> {
        let found = self.conditions.lock();
        let risk = found.risk.as_ref().filter(|_| !self.options.accept_risk);
        risk.map(|risk| format!("Redis at {}: {risk}", self.options.servers))
    }

    /// Why the store must not be opened, if so. Only the start needs a server that keeps its data, because the loss of a
    /// replica must not stop an operator who has chosen not to wait for it.
    pub fn refusal_at_start(&self) -> Option<String> {
        let is_volatile = self.options.refuses_volatile && self.conditions.lock().is_volatile;
        let volatile = is_volatile.then(|| {
            format!(
                "Redis at {} has neither an append-only file nor replicas, so a restart of the server would lose acknowledged \
                 commits. Run CONFIG SET appendonly yes, and put \"appendonly yes\" and \"appendfsync always\" into its \
                 configuration file; or give it a replica",
                self.options.servers
            )
        });
        self.refusal().or(volatile)
    }

    /// Whether each master had a replica at the last check.
    pub fn has_replicas(&self) -> bool {
        self.conditions.lock().has_replicas
    }

    /// How many replicas must confirm a write. Replicas that have joined since the start count only while they are there,
    /// because one that has served a migration never returns.
    pub fn replicas_awaited(&self) -> usize {
        self.options.wait.unwrap_or_else(|| usize::from(self.has_replicas()))
    }

    /// Whether the last check has found a replica, which may lack the latest commits.
    pub fn is_replica(&self) -> bool {
        self.conditions.lock().risk == Some(DurabilityRisk::IsReplica)
    }

    /// Checks all masters once. Returns whether connections may lead to the wrong server: the server is a replica, or
    /// another server answers than at the last check.
    pub async fn check(&self) -> Result<bool> {
        let infos = self.ask_masters::<Info>(info::question()).await;
        let before = self.conditions.lock().clone();
        let mut found = before.clone();
        match &infos {
            Ok(infos) => {
                found.risk = infos.iter().find_map(|(_, info)| info.risk(self.topology));
                found.is_volatile = infos.iter().any(|(_, info)| info.is_volatile());
                found.has_replicas =
                    !infos.is_empty() && infos.iter().all(|(_, info)| info.has_replica());
                let single = infos.first().filter(|_| self.topology == Topology::One);
                found.server = single.and_then(|(_, info)| info.get("run_id")).map(str::to_owned);
            }
            Err(fault) => match fault.kind {
                // The server has answered, but not with its conditions.
                FaultKind::Refused | FaultKind::Unknown | FaultKind::Mismatch => {
                    found.risk = Some(DurabilityRisk::Unknown(fault.why.clone()));
                }
                _ => {}
            },
        }
        let is_another =
            before.server.is_some() && found.server.is_some() && before.server != found.server;
        let is_replica = found.risk == Some(DurabilityRisk::IsReplica);
        self.log_changes(&before, &found);
        *self.conditions.lock() = found;
        infos.map(|_| is_replica || is_another)
    }

    fn log_changes(&self, before: &ServerConditions, found: &ServerConditions) {
        let address = &self.options.servers;
        match &found.risk {
            risk if *risk == before.risk => {}
            Some(risk) if self.options.accept_risk => {
                tracing::warn!(
                    event = "redis.risk_accepted",
                    "Redis at {address}: {risk} (accepted by redis-accept-risk)"
                );
            }
            Some(risk) => tracing::error!(
                event = "redis.commits_refused",
                code = "STORE_UNAVAILABLE",
                "Redis at {address}: commits are refused: {risk}"
            ),
            None => tracing::warn!(
                event = "redis.commits_safe",
                "Redis at {address}: commits are safe again"
            ),
        }
        match (before.is_volatile, found.is_volatile) {
            (false, true) => tracing::warn!(
                event = "store.not_durable",
                "Redis at {address} has neither an append-only file nor replicas: if the server ends, all commits since its last snapshot are lost. To keep them, set appendonly and appendfsync in its configuration"
            ),
            (true, false) => {
                tracing::warn!(
                    event = "store.durable",
                    "Redis at {address} has an append-only file or replicas again"
                )
            }
            _ => {}
        }
    }

    /// Gauges for the conditions, each 0 or 1.
    pub fn gauges(&self) -> Vec<StoreMetric> {
        let is_refusing = self.refusal().is_some();
        let found = self.conditions.lock();
        let evicts = matches!(found.risk, Some(DurabilityRisk::Evicts(_)));
        let is_replica = found.risk == Some(DurabilityRisk::IsReplica);
        let gauges = [
            (
                "redis_evicts",
                "1 if a Redis server deletes data when its memory is full, else 0",
                evicts,
            ),
            ("redis_is_replica", "1 if the Redis server is a replica, else 0", is_replica),
            (
                "redis_is_volatile",
                "1 if a Redis server has neither an append-only file nor replicas, else 0",
                found.is_volatile,
            ),
            (
                "redis_commits_refused",
                "1 if commits are refused because Redis could lose them, else 0",
                is_refusing,
            ),
        ];
        gauges.map(|(name, help, value)| StoreMetric::gauge(name, help, value.into())).to_vec()
    }
}

/// Checks the conditions after each check interval, and whenever `changed` is notified.
pub(super) async fn watch(server: Arc<Server>, changed: Arc<Notify>) {
    let RedisOptions { runtime, check_interval, .. } = &server.options;
    loop {
        // `Server` has logged the fault.
        if server.check().await.unwrap_or(false) {
            // Idle connections still lead to the former master. That server may come back, and may accept writes until
            // it learns that it is no longer the master.
            server.reconnect();
            // Each new connection notifies `changed`. So this branch must not wait for `changed`, or the loop would run
            // without a pause.
            runtime.sleep(*check_interval).await;
        } else {
            within(&**runtime, *check_interval, changed.notified()).await;
        }
    }
}

/// Replaces the connections whenever the master moves. After a planned failover, the former master takes writes for seconds, and
/// loses them afterwards.
pub(super) async fn follow_master(server: Arc<Server>) {
    loop {
        server.options.servers.master_moves().await;
        server.reconnect();
    }
}
