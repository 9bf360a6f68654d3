//! Whom this node knows: the members of the cluster, and the nodes among them that may run transactions.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Replication;
use crate::Now;
use crate::peer::Address;

/// After this silence, a node is assumed to run no transactions.
pub(crate) const SILENT_MAX: Duration = Duration::from_secs(60);

impl Replication {
    /// The other nodes that may run transactions. Nodes that have been silent for [`SILENT_MAX`] are left out.
    pub(crate) fn who_may_run(&self, now: Duration) -> BTreeSet<Address> {
        self.gossip.members_not_silent(now, SILENT_MAX)
    }

    /// Whether this node knows its members. If the driver does not name the members for [`SILENT_MAX`] after the start,
    /// the node assumes that there are none.
    pub(crate) fn knows_whom_to_ask(&self, now: Now) -> bool {
        !self.config.has_peers || self.gossip.knows_members() || self.age(now) >= SILENT_MAX
    }

    /// The live members, and this node.
    pub(crate) fn live(&self, now: Duration) -> BTreeSet<Address> {
        let mut live = self.gossip.members_live(now);
        live.insert(self.config.address.clone());
        live
    }
}
