//! Counts what a node still keeps for requests. The simulator uses this to check that nothing is left when all requests
//! have ended.

use super::{Node, Parts};

impl Node {
    /// The tables that should be empty when no request runs, each with its number of entries. Empty tables are left
    /// out.
    pub fn retained_entries(&self) -> Vec<(&'static str, usize)> {
        let Parts { transactions, reads, .. } = &self.parts;
        let replication = &transactions.replication;
        let mut tables = transactions.retained_entries();
        tables.extend([
            ("gets waiting for other nodes", reads.waiting_for_nodes()),
            ("gets waiting for the log", reads.waiting_for_log()),
            ("fetches of values", reads.fetches()),
            ("lookups of latest versions", replication.latest_versions.open()),
            ("unconfirmed commits", replication.unconfirmed()),
            ("store requests", self.parts.open_requests().saturating_sub(UPKEEP_MAX)),
            ("timers", self.timers.pending().saturating_sub(TIMERS_MAX)),
        ]);
        tables.into_iter().filter(|(_, count)| *count > 0).collect()
    }
}

/// Store requests that may be open while no client request runs: one each to collect garbage, to sweep and to evict
/// keys.
const UPKEEP_MAX: usize = 3;
/// Timers that may be pending while no client request runs: periodic timers, and timers for repetitions that are no
/// longer needed.
const TIMERS_MAX: usize = 16;
