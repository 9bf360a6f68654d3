//! What the node knows of the store's [horizon](aft_storage::horizon), and whether the horizon has passed the node.
//!
//! A deletion may enter the log and leave it again between two scans of a node that was frozen or cut off. No clock of the node
//! is sure to show that time. The marks of the store show it.

use super::Replication;
use crate::Now;
use aft_core::Timestamp;
use aft_storage::horizon::{Horizon, Retention};

#[derive(Debug, Default)]
pub(super) struct KnownHorizon {
    last: Horizon,
    /// No deletion before this time is unknown to the node, as far as the index has the key.
    complete_before: Timestamp,
    /// Whether the running log scan may lack a deletion.
    has_passed: bool,
}

impl KnownHorizon {
    /// A failover may have lost the marks. So no key leaves the store on their account, until the node has read them again.
    pub(super) fn forget_marks(&mut self) {
        self.last = self.last.without_marks();
    }

    /// Whether the scan that ends now may lack a deletion.
    pub(super) fn take_has_passed(&mut self) -> bool {
        std::mem::take(&mut self.has_passed)
    }
}

impl Replication {
    /// See [`Node::start_at_horizon`](crate::Node::start_at_horizon). The node has no values yet, so it finds out about a
    /// deletion that leaves during its start.
    pub(crate) fn start_at_horizon(&mut self, horizon: Horizon) {
        self.horizon.last = horizon;
        self.horizon.complete_before = horizon.commits_before;
    }

    /// Handles a horizon that was read after the last page of a log scan. Returns whether it has passed the node.
    pub(crate) fn horizon_found(&mut self, horizon: Horizon) -> bool {
        let earlier = std::mem::replace(&mut self.horizon.last, horizon);
        if !self.config.forgets_keys() || !self.config.mode().hears_of_commits() {
            return false;
        }
        if horizon.keys_before <= self.horizon.complete_before {
            // The store has refused commits below the earlier mark since before this scan began. So the scan has brought all of
            // them, and none of them has left unseen.
            self.horizon.complete_before = earlier.commits_before.max(self.horizon.complete_before);
            // Marks fall when the store's clock is set back, and for an import.
            self.horizon.complete_before = self.horizon.complete_before.min(horizon.commits_before);
            return false;
        }
        // The node looks each key up again, and then knows as much as a node that starts now.
        self.horizon.has_passed = true;
        self.horizon.complete_before = horizon.commits_before;
        // An old commit may still come to the index, with the late answer to its request or with a session token.
        self.newest_dropped = self.newest_dropped.max(horizon.keys_before);
        true
    }

    /// The horizon as the node has last heard of it.
    pub(crate) fn horizon(&self) -> &Horizon {
        &self.horizon.last
    }

    /// The longest times that this node or any other sidecar of the store has asked for.
    pub(crate) fn retention(&self) -> Retention {
        self.config.retention().longest(self.horizon.last.retention)
    }

    /// This node or the store may have forgotten a key that was deleted before this time.
    pub(super) fn deletions_may_be_gone_before(&self, now: Now) -> Timestamp {
        self.config.superseded_before(now.wall_ns).max(self.horizon.last.keys_before)
    }
}
