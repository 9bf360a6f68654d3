//! The live nodes: those that sent a message within the last `timeout`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::peer::{BadAddress, normalize};
use aft_node::GossipBatch;

/// Largest number of nodes in the list. A real cluster has fewer nodes; the limit holds against invented names.
const NODES_MAX: usize = 4096;

/// At most this many nodes are named in one line of the log.
const NAMED_MAX: usize = 100;

/// The latest incarnation of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeLiveness {
    pub(super) incarnation: Arc<str>,
    /// Time of the last message from this incarnation.
    pub(super) last_heartbeat: Duration,
    /// Number of commits that the incarnation has announced, by its own count.
    pub(super) commits: u64,
}

/// See the [module's page](self).
pub(super) struct Nodes {
    timeout: Duration,
    lives: BTreeMap<Arc<str>, NodeLiveness>,
}

impl Nodes {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, lives: BTreeMap::new() }
    }

    /// A node has sent a message: its new commits, or a heartbeat without commits.
    pub(super) fn receive(&mut self, now: Duration, batch: &GossipBatch) -> Result<(), BadAddress> {
        let node: Arc<str> = normalize(&batch.origin.node)?.into();
        let incarnation = batch.origin.incarnation.clone();
        let is_full = self.lives.len() >= NODES_MAX;
        match self.lives.get_mut(&node) {
            Some(life) if life.incarnation == incarnation => {
                life.last_heartbeat = now;
                life.commits = life.commits.max(batch.last);
                return Ok(());
            }
            Some(_) => {
                tracing::info!(event = "manager.node_restarted", "node {node} has restarted")
            }
            None if is_full => return Ok(()),
            None => tracing::info!(event = "manager.node_joined", "node {node} joined"),
        }
        self.lives
            .insert(node, NodeLiveness { incarnation, last_heartbeat: now, commits: batch.last });
        Ok(())
    }

    /// Drops the nodes that have been silent for too long.
    pub(super) fn expire(&mut self, now: Duration) {
        let (timeout, mut silent) = (self.timeout, Vec::new());
        self.lives.retain(|node, life| {
            let lives = now < life.last_heartbeat + timeout;
            if !lives {
                silent.push(node.clone());
            }
            lives
        });
        if !silent.is_empty() {
            // One line, because many nodes can fall silent at once.
            let named: Vec<&str> = silent.iter().take(NAMED_MAX).map(|node| &**node).collect();
            tracing::warn!(
                event = "manager.nodes_removed",
                nodes = silent.len(),
                "removed nodes that were silent for {} s: {}",
                timeout.as_secs_f64(),
                named.join(", ")
            );
        }
    }

    /// Time at which the next node expires if it stays silent.
    pub(super) fn next_at(&self) -> Option<Duration> {
        self.lives.values().map(|life| life.last_heartbeat).min().map(|at| at + self.timeout)
    }

    /// The live nodes, by name.
    pub(super) fn live(&self) -> &BTreeMap<Arc<str>, NodeLiveness> {
        &self.lives
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use aft_node::Origin;

    fn word(node: &str, incarnation: &str, last: u64) -> GossipBatch {
        let origin = Origin { node: node.into(), incarnation: incarnation.into() };
        let first = last + 1;
        GossipBatch { origin, first, last, wall_ns: 0, commits: Vec::new(), values: Vec::new() }
    }

    fn names(nodes: &Nodes) -> Vec<&str> {
        nodes.live().keys().map(|name| &**name).collect()
    }

    #[test]
    fn who_is_silent_is_out_and_may_come_back() {
        let second = Duration::from_secs(1);
        let mut nodes = Nodes::new(5 * second);
        nodes.receive(second, &word("10.0.0.2:10", "a", 3)).unwrap();
        nodes.receive(3 * second, &word("10.0.0.1:0", "b", 0)).unwrap();
        assert_eq!(names(&nodes), ["10.0.0.1", "10.0.0.2:10"]);
        assert_eq!(nodes.next_at(), Some(6 * second));
        nodes.expire(6 * second);
        assert_eq!(names(&nodes), ["10.0.0.1"]);
        nodes.receive(7 * second, &word("10.0.0.2:10", "c", 1)).unwrap();
        assert_eq!(
            nodes.live()["10.0.0.2:10"].commits,
            1,
            "the new life counts from its own start"
        );
    }

    #[test]
    fn names_that_are_none_are_refused() {
        let mut nodes = Nodes::new(Duration::from_secs(5));
        assert!(nodes.receive(Duration::ZERO, &word("somebody", "a", 3)).is_err());
        for number in 0..NODES_MAX + 10 {
            let name = format!("10.1.{}.{}", number / 256, number % 256);
            nodes.receive(Duration::ZERO, &word(&name, "a", 3)).unwrap();
        }
        assert_eq!(nodes.live().len(), NODES_MAX);
    }
}
