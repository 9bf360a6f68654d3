//! Warns when the store does not have commits that other nodes have announced.

use std::time::Duration;

use aft_node::Node;

/// Shortest time between two warnings. An older sidecar of another store would cause one each second.
const WARN_EACH: Duration = Duration::from_secs(60);

/// What the log has said last.
#[derive(Default)]
pub(super) struct RefutationLog {
    logged: u64,
    quiet_until: Duration,
}

impl RefutationLog {
    /// Warns of the commits that the store has refuted since the last warning.
    pub(super) fn note(&mut self, node: &Node, now: Duration) {
        let Some((count, peer)) = node.refuted_commits() else { return };
        if count == self.logged || now < self.quiet_until {
            return;
        }
        let commits = count - std::mem::replace(&mut self.logged, count);
        self.quiet_until = now + WARN_EACH;
        tracing::warn!(
            event = "peer.commits_refuted",
            commits,
            peer = %peer,
            "dropped announced commits that the store does not have, the last one from {peer}; clients may have read them. \
             Check whether the store has lost data, and whether that node belongs to this cluster"
        );
    }
}
