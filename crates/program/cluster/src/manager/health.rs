//! The manager's status for an operator: readiness, status page and metrics.

use async_trait::async_trait;
use metrics::{counter, describe_counter, describe_gauge, gauge};
use parking_lot::Mutex;

use super::roster::Roster;
use super::server::Handle;
use crate::channels::Channels;
use aft_ops::admin::overview::Overview;
use aft_ops::admin::{Check, HealthSource, Readiness};

pub(super) struct ManagerHealth {
    manager: Handle,
    channels: Channels,
    name: String,
    roster: Mutex<Roster>,
}

impl ManagerHealth {
    pub(super) fn new(manager: Handle, channels: Channels, name: String) -> Self {
        describe();
        Self { manager, channels, name, roster: Mutex::default() }
    }
}

#[async_trait]
impl HealthSource for ManagerHealth {
    async fn is_alive(&self) -> bool {
        self.manager.status().await.is_some()
    }

    /// A manager serves nodes also while it reads the commit log or the store is away, so the check `log` never fails.
    async fn readiness(&self) -> Readiness {
        let status = self.manager.status().await;
        let failure = |why: &str| status.is_none().then(|| why.to_owned());
        let state = match status.as_ref().and_then(|status| status.following) {
            Some(true) => "followed",
            Some(false) => "being read",
            None => "none",
        };
        Readiness(vec![
            Check::of("worker", failure("the thread that serves nodes has ended")),
            Check::of("sockets", failure("the sockets for nodes are closed")),
            Check { state, ..Check::of("log", None) },
        ])
    }

    async fn status(&self) -> Option<serde_json::Value> {
        let status = self.manager.status().await?;
        let version = env!("CARGO_PKG_VERSION");
        let about = serde_json::json!({ "version": version, "address": self.name });
        Some(serde_json::json!({ "manager": about, "cluster": status }))
    }

    async fn overview(&self) -> Overview {
        let mut overview = Overview::new("manager", &self.name, self.readiness().await);
        if let Some(status) = self.manager.status().await {
            self.roster.lock().fill(&mut overview, &status, aft_storage::clock::since_boot());
        }
        overview
    }

    async fn publish(&self) -> String {
        let Some(status) = self.manager.status().await else { return String::new() };
        gauge!("aft_manager_nodes").set(status.nodes.len() as f64);
        gauge!("aft_manager_commits_waiting").set(status.commits_waiting as f64);
        counter!("aft_manager_requests_total").absolute(status.requests);
        counter!("aft_manager_gossip_messages_total").absolute(status.gossip_messages);
        counter!("aft_manager_gossip_commits_total").absolute(status.gossip_commits);
        counter!("aft_manager_bad_messages_total").absolute(status.bad_messages);
        counter!("aft_manager_commits_logged_total").absolute(status.commits_logged);
        counter!("aft_manager_commits_found_total").absolute(status.commits_found);
        self.channels.metrics()
    }
}

fn describe() {
    describe_gauge!("aft_manager_nodes", "Number of live nodes");
    describe_gauge!(
        "aft_manager_commits_waiting",
        "Number of commits in the store's log whose node still has time to announce them"
    );
    describe_counter!(
        "aft_manager_requests_total",
        "Number of answered requests for the list of nodes"
    );
    describe_counter!(
        "aft_manager_gossip_messages_total",
        "Number of gossip messages received from nodes, including heartbeats"
    );
    describe_counter!(
        "aft_manager_gossip_commits_total",
        "Number of commits that nodes have announced"
    );
    describe_counter!(
        "aft_manager_bad_messages_total",
        "Number of received messages that could not be used"
    );
    describe_counter!(
        "aft_manager_commits_logged_total",
        "Number of commits seen in the store's log since the log was first read to its end"
    );
    describe_counter!(
        "aft_manager_commits_found_total",
        "Number of commits that their nodes did not announce in time, and that this manager announced"
    );
}
