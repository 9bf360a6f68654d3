//! The balancer's status for an operator: readiness, status page and metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use metrics::{counter, describe_counter, describe_gauge, gauge};

use super::nodes::NodeState;
use super::server::Balancer;
use crate::channels::Channels;
use aft_ops::admin::overview::{NodeRow, Overview};
use aft_ops::admin::{Check, HealthSource, Readiness};

const STATES: [(&str, NodeState); 5] = [
    ("live", NodeState::Live),
    ("drained", NodeState::Drained),
    ("ending", NodeState::Ending),
    ("unready", NodeState::Unready),
    ("silent", NodeState::Silent),
];

pub(super) struct BalancerHealth {
    balancer: Arc<Balancer>,
    channels: Channels,
    name: String,
}

impl BalancerHealth {
    pub(super) fn new(balancer: Arc<Balancer>, channels: Channels, name: String) -> Self {
        describe_gauge!("aft_lb_nodes", "Number of members in each state");
        describe_counter!("aft_lb_requests_total", "Number of requests for a node");
        describe_counter!(
            "aft_lb_bad_messages_total",
            "Number of received messages that could not be used"
        );
        Self { balancer, channels, name }
    }

    fn count(&self, state: NodeState) -> usize {
        self.balancer.status().iter().filter(|node| node.state == state).count()
    }
}

#[async_trait]
impl HealthSource for BalancerHealth {
    async fn is_alive(&self) -> bool {
        self.balancer.is_alive()
    }

    async fn readiness(&self) -> Readiness {
        let ended =
            (!self.balancer.is_alive()).then(|| "the thread that asks the nodes has ended".into());
        let empty = (self.count(NodeState::Live) == 0).then(|| "no node is live".into());
        Readiness(vec![Check::of("worker", ended), Check::of("nodes", empty)])
    }

    async fn status(&self) -> Option<serde_json::Value> {
        let version = env!("CARGO_PKG_VERSION");
        let about = serde_json::json!({ "version": version, "address": self.name });
        Some(serde_json::json!({ "balancer": about, "nodes": self.balancer.status() }))
    }

    async fn overview(&self) -> Overview {
        let mut overview = Overview::new("lb", &self.name, self.readiness().await);
        for node in self.balancer.status() {
            let state = STATES.iter().find(|(_, state)| *state == node.state);
            overview.sample.running += node.transactions;
            overview.sample.nodes_live += u64::from(node.state == NodeState::Live);
            overview.nodes.push(NodeRow {
                node: node.node,
                state: state.map_or("", |(name, _)| name).into(),
                running: Some(node.transactions),
                ..NodeRow::default()
            });
        }
        overview
    }

    async fn publish(&self) -> String {
        for (name, state) in STATES {
            gauge!("aft_lb_nodes", "state" => name).set(self.count(state) as f64);
        }
        let (requests, bad) = (&self.balancer.requests, &self.balancer.bad_messages);
        counter!("aft_lb_requests_total").absolute(requests.load(Ordering::Relaxed));
        counter!("aft_lb_bad_messages_total").absolute(bad.load(Ordering::Relaxed));
        self.channels.metrics()
    }
}
