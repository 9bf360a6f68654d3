//! What the page and `aft top` show of a daemon.

use std::collections::BTreeMap;

use aft_node::{ReadCounts, RunningTransaction};
use serde::{Deserialize, Serialize};

use super::readiness::Readiness;
use crate::logging::recent_errors::RecentError;

/// The state of a daemon, and what has happened in the last second.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// `sidecar`, `manager` or `lb`.
    pub role: String,
    /// The daemon's address, as other nodes use it.
    pub address: String,
    /// The version of the program.
    pub version: String,
    /// The kind of the store. Empty if the daemon is no sidecar.
    pub storage: String,
    /// Why the daemon cannot take new work, by the name of the check. Empty if the daemon is ready.
    pub failures: BTreeMap<String, String>,
    /// What has happened since the overview before.
    pub sample: Sample,
    /// The other nodes that the daemon knows.
    pub nodes: Vec<NodeRow>,
    /// The oldest running transactions.
    pub transactions: Vec<RunningTransaction>,
    /// The users' keys that were used most in the last ten seconds.
    pub hot_keys: Vec<HotKey>,
    /// The latest error of each kind in the last hour, newest first.
    pub errors: Vec<RecentError>,
    /// The latest count of the queue's groups. `None` if the daemon has no count, or if the latest one has failed.
    pub queue: Option<QueueCounts>,
    /// The latest list of the locks in use. `None` if the daemon has no list, or if the latest one has failed.
    pub locks: Option<LockList>,
}

impl Overview {
    /// The overview of a daemon, without any activity.
    /// An overview without samples, nodes and keys.
    pub fn new(role: &str, address: &str, readiness: Readiness) -> Self {
        let failures = readiness.0.into_iter();
        let failures = failures.filter_map(|check| Some((check.name.to_owned(), check.failure?)));
        Self {
            role: role.into(),
            address: address.into(),
            version: env!("CARGO_PKG_VERSION").into(),
            failures: failures.collect(),
            ..Self::default()
        }
    }
}

/// What has happened in one period.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// End of the period, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Length of the period, in milliseconds.
    pub ms: u64,
    /// Number of transactions that committed with writes. At a manager, those of all nodes.
    pub commits: u64,
    /// Number of transactions that committed without writes.
    pub read_only: u64,
    /// Number of requests whose work did not run again, because its transaction id had taken effect.
    pub replays: u64,
    /// Number of aborted transactions, by reason.
    pub aborts: BTreeMap<String, u64>,
    /// Number of answered requests, by duration. The upper ends of the buckets are [`SECONDS`](super::SECONDS). Empty buckets at
    /// the end are left out.
    pub requests: Vec<u64>,
    /// Number of keys that were read, by the source of the answer.
    pub reads: ReadCounts,
    /// Number of the node's calls to the store that have ended.
    pub store_calls: u64,
    /// Number of these calls that have failed. A conflict is no failure.
    pub store_errors: u64,
    /// Sum of the durations of these calls, in microseconds.
    pub store_us: u64,
    /// Number of versions, records and outcomes that were deleted from the store.
    pub garbage_deleted: u64,
    /// Number of commits that the manager found in the store, because their nodes had not announced them.
    pub recovered: u64,
    /// Largest number of superseded versions in the version index.
    pub superseded: u64,
    /// Largest number of running transactions.
    pub running: u64,
    /// Largest gossip lag of a live member, in milliseconds.
    pub lag_ms: u64,
    /// Largest number of other nodes that were live.
    pub nodes_live: u64,
    /// Largest size of the daemon's physical memory, in bytes. 0 if the system does not tell it.
    pub memory_bytes: u64,
    /// Largest size of the value cache, in bytes.
    pub cached_bytes: u64,
}

impl Sample {
    /// Makes the period longer by the period that follows it.
    pub fn extend(&mut self, next: &Self) {
        self.at_ms = next.at_ms;
        self.ms += next.ms;
        self.commits += next.commits;
        self.read_only += next.read_only;
        self.replays += next.replays;
        for (reason, count) in &next.aborts {
            *self.aborts.entry(reason.clone()).or_default() += count;
        }
        self.requests.resize(self.requests.len().max(next.requests.len()), 0);
        self.requests.iter_mut().zip(&next.requests).for_each(|(sum, count)| *sum += count);
        self.reads.own_write += next.reads.own_write;
        self.reads.cache += next.reads.cache;
        self.reads.store += next.reads.store;
        self.reads.missing += next.reads.missing;
        self.store_calls += next.store_calls;
        self.store_errors += next.store_errors;
        self.store_us += next.store_us;
        self.garbage_deleted += next.garbage_deleted;
        self.recovered += next.recovered;
        self.superseded = self.superseded.max(next.superseded);
        self.running = self.running.max(next.running);
        self.lag_ms = self.lag_ms.max(next.lag_ms);
        self.nodes_live = self.nodes_live.max(next.nodes_live);
        self.memory_bytes = self.memory_bytes.max(next.memory_bytes);
        self.cached_bytes = self.cached_bytes.max(next.cached_bytes);
    }
}

/// Another node. A field is `None` if this daemon does not know the number.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeRow {
    /// The node's address.
    pub node: String,
    /// `live`, `silent`, `gone`, `drained` or `ending`.
    pub state: String,
    /// Time since the node's last message, in milliseconds.
    pub silent_ms: Option<u64>,
    /// Age of the node's last announced commits at their arrival, in milliseconds.
    pub lag_ms: Option<u64>,
    /// Number of the node's commits that have not arrived, although later ones have.
    pub missing: Option<u64>,
    /// Number of the node's commits in the period of the sample.
    pub commits: Option<u64>,
    /// Number of running transactions on the node.
    pub running: Option<u64>,
}

/// What waits for the groups of the queue. All sidecars of a store count the same groups.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueCounts {
    /// The most urgent groups: first by the age of the oldest message in minutes, then by dead letters, then by backlog.
    pub rows: Vec<GroupRow>,
    /// The topics that have messages and no group, in the same order. Their `group` is empty.
    pub ungrouped: Vec<GroupRow>,
    /// Number of the groups that were counted.
    pub groups: usize,
    /// Number of the dead letters of these groups.
    pub dead_letters: u64,
    /// Whether the store may have further groups, which were not counted.
    pub is_partial: bool,
    /// Time since the count began, in milliseconds.
    pub age_ms: u64,
}

/// A group of the queue.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupRow {
    /// The topic that the group consumes.
    pub topic: String,
    /// The name of the group.
    pub group: String,
    /// Number of due messages that the group has not handled.
    pub backlog: u64,
    /// Time for which the oldest message of the backlog has been due, in milliseconds.
    pub oldest_age_ms: u64,
    /// Number of the group's messages in its dead-letter topic.
    pub dead_letters: u64,
    /// Number of the topic's messages that are not due yet.
    pub delayed: u64,
    /// Number of messages that consumers hold, and of overdue jobs.
    pub held: u64,
    /// Number of jobs that still run, although they have timed out or have lost their messages.
    pub overdue: u64,
    /// Of a schedule: its last time that has had a message, in milliseconds since the Unix epoch. 0 before the first one.
    pub scheduled_ms: Option<u64>,
    /// Whether the numbers of messages are lower bounds.
    pub is_partial: bool,
    /// The most messages that the consumers may hold together. 0 for no limit.
    pub limit: u32,
    /// Whether an operator has paused the group.
    pub is_paused: bool,
}

/// The locks that have a holder or a waiter.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LockList {
    /// The locks with the most waiters.
    pub rows: Vec<LockRow>,
    /// Whether the store may have further locks in use.
    pub is_partial: bool,
    /// Time since the listing began, in milliseconds.
    pub age_ms: u64,
}

/// A lock in use.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LockRow {
    /// The name of the lock.
    pub name: String,
    /// The fencing token of the holder, as a text because JavaScript rounds large numbers. `None` if the lock is free.
    pub token: Option<String>,
    /// Time from the listing to the end of the holder's lease, in milliseconds.
    pub lease_left_ms: u32,
    /// Number of those who wait for the lock.
    pub waiters: u32,
}

/// How often a key is used. Above 256 keys a second, the numbers are estimates from random samples.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HotKey {
    /// The key; a long key is cut.
    pub key: String,
    /// Reads per second.
    pub reads: f64,
    /// Writes per second.
    pub writes: f64,
    /// Conflicts per second.
    pub conflicts: f64,
}

/// How much a counter has grown. Remembers its new value.
pub fn growth(before: &mut u64, now: u64) -> u64 {
    now.saturating_sub(std::mem::replace(before, now))
}
