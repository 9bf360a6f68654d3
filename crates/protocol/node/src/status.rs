//! The state of a node in numbers.

use super::{ClockSkew, GarbageCounts, GossipCounts, Node, OriginStatus, Parts, ReadCounts};

/// The state of a node in numbers, for operators and dashboards.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Status {
    /// Number of running attempts.
    pub transactions: usize,
    /// Bytes of writes that the running attempts buffer.
    pub buffered_bytes: usize,
    /// Number of open requests to the store.
    pub store_operations: usize,
    /// Number of keys in the version index that have a committed version.
    pub keys: usize,
    /// Number of committed versions in the version index.
    pub versions: usize,
    /// Size of the value cache, in bytes.
    pub cached_bytes: u64,
    /// Whether the node is shutting down and begins no new transactions.
    pub draining: bool,
    /// Whether an operator has drained the node at a load balancer. Load balancers then send no clients to the node.
    #[serde(default)]
    pub drained: bool,
    /// Number of commits with writes that this node has made since its start. The node announces these commits to other
    /// nodes.
    pub commits_told: u64,
    /// Number of commits that the node holds back because of their timestamps. Always 0: a node reads every stored commit,
    /// and a node with a wrong clock refuses to commit (`clock_off`). Programs for release 0.1.0 read this field.
    #[serde(default)]
    pub quarantined: usize,
    /// Difference between this node's clock and most of the clocks that the node knows. The node refuses commits while
    /// this is set.
    #[serde(default)]
    pub clock_off: Option<ClockSkew>,
    /// Addresses of the other nodes that receive this node's commits.
    pub members: Vec<String>,
    /// Number of members that sent a gossip message within the last 5 s or within the last 20 gossip intervals.
    pub members_live: usize,
    /// Addresses of the members that are not live.
    #[serde(default)]
    pub members_silent: Vec<String>,
    /// Counters of the gossip messages and of the commits in them.
    pub gossip: GossipCounts,
    /// Counters of the keys that were read.
    #[serde(default)]
    pub reads: ReadCounts,
    /// Counters of garbage collection.
    pub garbage: GarbageCounts,
    /// Age of the oldest running attempt, in milliseconds; 0 if no attempt runs.
    pub oldest_transaction_ms: u64,
    /// What this node has received from other nodes by gossip: one entry for each incarnation of a node.
    pub heard: Vec<OriginStatus>,
}

impl Node {
    /// The present state of the node in numbers.
    pub fn status(&self) -> Status {
        let Parts { transactions, reads, garbage, balancing, .. } = &self.parts;
        let replication = &transactions.replication;
        let (members, live) =
            (replication.gossip.members(), replication.gossip.members_live(self.elapsed));
        Status {
            transactions: transactions.attempts.running.len(),
            buffered_bytes: transactions.attempts.running.buffered_bytes(),
            store_operations: self.parts.open_requests(),
            keys: replication.index().key_count(),
            versions: replication.index().version_count(),
            cached_bytes: replication.values.bytes(),
            draining: transactions.attempts.is_draining(),
            drained: balancing.is_drained(),
            clock_off: replication.clock_status(self.elapsed),
            commits_told: replication.gossip.told(),
            quarantined: 0,
            members_silent: members
                .iter()
                .filter(|one| !live.contains(one.as_str()))
                .cloned()
                .collect(),
            members,
            members_live: live.len(),
            gossip: replication.gossip.counts(),
            reads: reads.counts,
            garbage: GarbageCounts {
                heads: replication.latest_versions.looked_up(),
                gone: reads.aborted(),
                ..garbage.counts()
            },
            oldest_transaction_ms: transactions.attempts.running.oldest_ms(self.elapsed),
            heard: replication.gossip.heard_status(self.elapsed),
        }
    }
}
