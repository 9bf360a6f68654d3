//! Makes the overview of a sidecar from the worker's reports.

use std::time::Duration;

use super::counters::SocketStatus;
use super::hot_keys::HotKeys;
use super::observer::Activity;
use super::peer_health;
use aft_node::{ReadCounts, RunningTransaction, Status};
use aft_ops::admin::overview::{Overview, Sample, growth};
use aft_ops::logging::recent_errors;
use aft_ops::refusals;
use aft_ops::store_health::CallTotals;

/// Number of running transactions in an overview.
pub(super) const TRANSACTIONS_SHOWN: usize = 10;

/// What the worker reports for one overview.
pub(super) struct Observation {
    pub(super) node: Status,
    pub(super) sockets: SocketStatus,
    pub(super) activity: Activity,
    /// The length of the period of `activity`.
    pub(super) period: Duration,
    pub(super) transactions: Vec<RunningTransaction>,
    pub(super) calls: CallTotals,
}

/// Remembers the counters of the last overview.
#[derive(Default)]
pub(super) struct Sampler {
    hot_keys: HotKeys,
    reads: ReadCounts,
    calls: CallTotals,
    garbage_deleted: u64,
}

impl Sampler {
    /// Adds what the worker has seen to an overview.
    pub(super) fn fill(&mut self, overview: &mut Overview, seen: Observation) {
        let Observation { node, activity, period, transactions, calls, .. } = seen;
        for (reason, (why, count)) in &activity.refusals {
            recent_errors::note(reason, Some(refusals::code(why)), &why.to_string(), *count);
        }
        overview.hot_keys = self.hot_keys.add([activity.keys, activity.conflicts], period);
        overview.transactions = transactions;
        overview.nodes = peer_health::rows(&node);
        let live = overview.nodes.iter().filter(|row| row.state == peer_health::LIVE);
        let (garbage, swept) = (node.garbage, node.garbage.swept);
        let deleted = garbage.deleted + garbage.records;
        let deleted = deleted + swept.versions + swept.records + swept.outcomes + swept.orphans;
        overview.sample = Sample {
            reads: ReadCounts {
                own_write: growth(&mut self.reads.own_write, node.reads.own_write),
                cache: growth(&mut self.reads.cache, node.reads.cache),
                store: growth(&mut self.reads.store, node.reads.store),
                missing: growth(&mut self.reads.missing, node.reads.missing),
            },
            store_calls: growth(&mut self.calls.calls, calls.calls),
            store_errors: growth(&mut self.calls.errors, calls.errors),
            store_us: growth(&mut self.calls.micros, calls.micros),
            garbage_deleted: growth(&mut self.garbage_deleted, deleted),
            superseded: node.versions.saturating_sub(node.keys) as u64,
            running: node.transactions as u64,
            lag_ms: live.filter_map(|row| row.lag_ms).max().unwrap_or(0),
            cached_bytes: node.cached_bytes,
            nodes_live: node.members_live as u64,
            ..activity.sample
        };
    }
}
