//! The configuration of a node.

use std::sync::Arc;
use std::time::Duration;

use super::event::Now;
use super::mode::Mode;
use super::peer::Origin;
use aft_core::Timestamp;
use aft_storage::horizon::{Horizon, Retention, before};
use aft_storage::{GuardSupport, Share, Sweep};

/// Names, limits and intervals of one node.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// Address of this node in answers, messages and commit records: `IP` or `IP:OFFSET`.
    pub address: Arc<str>,
    /// Name of this incarnation of the node. Each restart needs a new name.
    pub incarnation: Arc<str>,
    /// Two clocks agree if they differ by no more than this. On a shared store, a node whose clock disagrees with most
    /// other clocks does not commit.
    pub clock_bound: Duration,
    /// How long the node waits for the reading of another clock before it commits, on a shared store. The time counts
    /// from the start of the node, and again from the end of a sleep of the machine. Zero: the node does not wait.
    pub clocks_within: Duration,
    /// Interval at which this node announces its commits to other nodes.
    pub gossip_interval: Duration,
    /// Number of unannounced commits at which the node sends a gossip message at once. Also the most commits that the
    /// node sends again in one message.
    pub gossip_batch_max: usize,
    /// Number of its own last commits that this node keeps, to send them again to nodes that missed them.
    /// The node also remembers the ids of at most this many commits of other nodes.
    pub gossip_recent_max: usize,
    /// Low bits of this node's timestamps. Each incarnation needs another value: otherwise two incarnations could
    /// assign the same timestamp after the clock went back.
    pub node_tag: u64,
    /// Whether other programs read and write user keys in the store under their plain names.
    pub plain_keys: bool,
    /// Whether each message of another node has proved the cluster key.
    pub has_keyed_peers: bool,
    /// What the store can check when it decides a commit.
    pub guards: GuardSupport,
    /// Whether updates of one key may go to the store without waiting for each other.
    pub chains_commits: bool,
    /// Whether the store can refuse a commit that is not above the latest versions of its keys.
    pub checks_latest: bool,
    /// The most bytes of written keys and values that travel with a transaction to its next node.
    pub carried_bytes_max: usize,
    /// A commit with more keys is only named to the next node of a transaction that has read it.
    pub told_keys_max: usize,
    /// The number of bytes that the round trip of a survey counts for. When the surveys about a commit have cost as much as its whole
    /// record, the node downloads the record. With 0, surveys count for nothing.
    pub survey_bytes_min: usize,
    /// Whether the store can list its keys. If not, the node lists the keys of its version index.
    pub lists_keys: bool,
    /// A transaction is aborted if its client does not use it for this long.
    pub idle_max: Duration,
    /// A transaction is aborted when it has run for this long.
    pub lifetime_max: Duration,
    /// How long a transaction id can be retried after it was made. The store may have forgotten the outcome of an older
    /// id.
    pub retry_window: Duration,
    /// Ids that were made before this time cannot be retried either. The default, 0, excludes no id.
    pub forgotten_before: Timestamp,
    /// Time limit for the answer to a start, get or put, from the arrival of the request.
    pub request_timeout: Duration,
    /// Time limit for the answer to a commit or abort, from the arrival of the request.
    pub outcome_timeout: Duration,
    /// How long this node waits for an answer of another node. At most half of `request_timeout` and of
    /// `outcome_timeout`.
    pub peer_timeout: Duration,
    /// Whether this node can call other nodes.
    pub has_peers: bool,
    /// Whether other processes may commit to the same store. If so, the driver must follow the store's log.
    pub shares_store: bool,
    /// Whether the node may be frozen, copied or killed at any moment. It has no peers, and hands transactions on only in tokens. On a
    /// shared store, it also [follows no log](Mode::NoLog).
    pub is_ephemeral: bool,
    /// How long this node relies on an answer of the store that a key has no value.
    pub absent_ttl: Duration,
    /// Size of the largest value that may be written, in bytes.
    pub value_bytes_max: usize,
    /// Most bytes that one transaction may buffer.
    pub txn_bytes_max: usize,
    /// Most bytes that all running transactions together may buffer.
    pub buffer_bytes_max: usize,
    /// Most transactions that may run on this node at once.
    pub txn_max: usize,
    /// Size of the value cache, in bytes.
    pub cache_bytes_max: u64,
    /// Most bytes of values that are on their way from the store, for all reads together. The oldest read may exceed them.
    pub fetch_bytes_max: usize,
    /// A get is refused if it would fetch more bytes of values, unless `value_bytes_max` is nearly as large.
    pub get_bytes_max: usize,
    /// A page of a scan ends before it would fetch more bytes of values.
    pub page_bytes_max: usize,
    /// Most recently ended attempts, and most recently decided ids, that the node remembers.
    pub recent_outcomes_max: usize,
    /// Most tombstones that the node keeps. A tombstone stands for an ended attempt that also ran on other nodes.
    pub attempt_tombstones_max: usize,
    /// Whether the node collects garbage. The store must be able to delete garbage and to look up the latest version of
    /// a key.
    pub collects: bool,
    /// About how many keys the version index holds. The node evicts further keys if it collects garbage.
    pub index_keys_max: usize,
    /// About how many of these keys may be results of transaction ids. Results are evicted first in any case.
    pub index_results_max: usize,
    /// About how many bytes these keys and their commit records may take.
    pub index_bytes_max: usize,
    /// Whether the store [answers reads alone](aft_storage::Profile::index_is_cache).
    pub index_is_cache: bool,
    /// Pause of the [collector](aft_storage::collector) when it has nothing to do. `None`: the store has no collector.
    pub collector_each: Option<Duration>,
    /// Time from the start of the node to its first step of the collector.
    pub collector_first: Duration,
    /// Interval at which the node looks for superseded versions.
    pub collect_each: Duration,
    /// Pause between the end of a sweep through the whole store and the start of the next sweep.
    pub sweep_each: Duration,
    /// About how many entries of the store one step of a sweep looks at.
    pub sweep_entries: usize,
    /// A sweep deletes values that have no commit and are older than this. Must be longer than `lifetime_max`.
    pub orphans_after: Duration,
}

/// Most bytes of values that come with a look-up. They are outside of the budget for fetches.
const BROUGHT_ALONG_BYTES_MAX: u64 = 64 << 10;

impl NodeConfig {
    /// Most bytes of values that come with a look-up. They wait in the cache for the choice of a version.
    pub fn room_for_values(&self) -> usize {
        self.cache_bytes_max.min(BROUGHT_ALONG_BYTES_MAX) as usize
    }

    /// The request for the latest versions of keys, with at most `room` bytes of values. It costs the same for any commit, if the
    /// store can tell what an excerpt lacks.
    pub(crate) fn look_up(&self, keys: Vec<aft_core::Key>, room: usize) -> crate::StoreRequest {
        match self.mode().store_answers_alone() {
            true => crate::StoreRequest::ReadLatest(keys, room),
            false => crate::StoreRequest::LatestVersions(keys),
        }
    }

    /// How the node knows the commits of its store.
    pub fn mode(&self) -> Mode {
        match (self.is_ephemeral && self.shares_store, self.index_is_cache) {
            (true, _) => Mode::NoLog,
            (false, true) => Mode::IndexAsCache,
            (false, false) => Mode::FullIndex,
        }
    }

    /// Whether the store [hands out the messages](aft_storage::ready) of a group. All nodes of such a store must agree on that,
    /// because it also decides which keys say who holds a message.
    pub fn has_ready_lists(&self) -> bool {
        self.shares_store && self.mode().store_answers_alone()
    }

    /// Whether the store has isolation levels, so that a commit can guard its reads.
    pub fn has_guards(&self) -> bool {
        !matches!(self.guards, GuardSupport::Nothing(_))
    }

    /// Whether deleted keys leave the store. In a store with plain keys, an older foreign value would return.
    pub(crate) fn forgets_keys(&self) -> bool {
        self.collects && !self.plain_keys
    }

    /// This node and its incarnation, as other nodes name them.
    pub(super) fn origin(&self) -> Origin {
        Origin { node: self.address.clone(), incarnation: self.incarnation.clone() }
    }

    /// Time that is left to answer a request that arrived at `asked_at`. Commits and aborts have a limit of their own.
    pub(super) fn time_left(&self, now: Now, asked_at: Duration) -> Duration {
        (asked_at + self.request_timeout).saturating_sub(now.elapsed)
    }

    /// The times that this node asks the store to keep.
    pub fn retention(&self) -> Retention {
        Retention {
            txn_lifetime: self.lifetime_max,
            clock_bound: self.clock_bound,
            retry_window: self.retry_window,
            orphans_after: self.orphans_after,
        }
    }

    /// No transaction of this node needs a version that was superseded before this time, or that has had no value since before
    /// this time. Every transaction that still runs began when the node knew the newer version.
    pub fn superseded_before(&self, wall_ns: u64) -> Timestamp {
        before(wall_ns, self.retention().versions_for())
    }

    /// What a sweep may delete now. Both times are in nanoseconds since the Unix epoch:
    ///
    /// - `wall_ns` comes from a clock that may just have jumped ahead. It decides about versions and about values
    ///   without a commit. To delete one of these too early breaks no promise.
    /// - `surely_ns` is certainly not ahead. It decides about outcomes. `None` means that no outcome may be deleted.
    ///
    /// `ended_before` decides about deleted keys, see [`Sweep::ended_before`]. The sweep obeys the times and marks of the
    /// store's `horizon`, too.
    pub fn sweep(
        &self,
        wall_ns: u64,
        surely_ns: Option<u64>,
        ended_before: Timestamp,
        share: Share,
        horizon: &Horizon,
    ) -> Sweep {
        let kept = self.retention().longest(horizon.retention);
        let surely_ns = surely_ns.unwrap_or_default().min(wall_ns);
        let superseded_before = before(wall_ns, kept.versions_for());
        let sweep = Sweep {
            superseded_before,
            // The clock may have been set back since keys were forgotten.
            ended_before: ended_before.min(superseded_before),
            // Twice the retry window, so that a clock error of less than the window does not reopen an id.
            outcomes_before: before(surely_ns, kept.retry_window * 2),
            // Between the retry window and the limit for outcomes, because a commit may be half a window younger than
            // its id. So the store refuses no new commit, even if the commit was dated
            // by a clock that is half a window behind.
            late_before: before(surely_ns, kept.retry_window * 3 / 2),
            orphans_before: before(wall_ns, kept.orphans_after + kept.clock_bound),
            share,
            entries_max: self.sweep_entries,
        };
        horizon.restrict(sweep, self.shares_store)
    }
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            address: "127.0.0.1".into(),
            incarnation: "".into(),
            clock_bound: Duration::from_secs(60),
            clocks_within: Duration::ZERO,
            gossip_interval: Duration::from_millis(100),
            gossip_batch_max: 512,
            gossip_recent_max: 100_000,
            node_tag: 0,
            plain_keys: false,
            has_keyed_peers: false,
            guards: GuardSupport::Nothing("the store only keeps commits"),
            chains_commits: false,
            checks_latest: false,
            carried_bytes_max: 64 << 10,
            told_keys_max: 32,
            survey_bytes_min: 2_048,
            lists_keys: false,
            idle_max: Duration::from_secs(60),
            lifetime_max: Duration::from_secs(600),
            forgotten_before: Timestamp::default(),
            retry_window: Duration::from_secs(7200),
            request_timeout: Duration::from_secs(4),
            outcome_timeout: Duration::from_secs(10),
            peer_timeout: Duration::from_secs(2),
            has_peers: false,
            shares_store: false,
            is_ephemeral: false,
            absent_ttl: Duration::from_millis(20),
            value_bytes_max: 64 << 20,
            txn_bytes_max: 256 << 20,
            buffer_bytes_max: 1 << 30,
            txn_max: 250_000,
            cache_bytes_max: 256 << 20,
            fetch_bytes_max: 256 << 20,
            get_bytes_max: 512 << 20,
            page_bytes_max: 64 << 20,
            recent_outcomes_max: 100_000,
            attempt_tombstones_max: 1_000_000,
            collects: false,
            index_keys_max: 4_000_000,
            index_results_max: usize::MAX,
            index_bytes_max: usize::MAX,
            index_is_cache: false,
            collector_each: None,
            collector_first: Duration::from_secs(10),
            collect_each: Duration::from_secs(1),
            sweep_each: Duration::from_secs(600),
            sweep_entries: 10_000,
            orphans_after: Duration::from_secs(3600),
        }
    }
}
