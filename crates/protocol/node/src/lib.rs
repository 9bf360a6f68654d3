//! The protocol of one node as a state machine without I/O. [`Node::handle`] takes an event and its time, and returns
//! the effects that the driver must carry out.
//!
//! Nothing here reads a clock, draws random numbers, blocks or starts a thread. The sidecar drives a node with sockets
//! and a store. The simulator drives a node with a virtual clock and a store that fails at random. Both run the same
//! code.
//!
//! Each folder is one part of the node, with its own state. A part uses only parts above it in this list:
//!
//! 1. `replication`: the commits that this node knows, and how it learns of new ones.
//! 2. `attempts`: the running attempts and the ended ones, as far as the node remembers them.
//! 3. `transactions`: starts, commits, aborts and migrates transactions. It owns the first two parts.
//! 4. `reads`: chooses and fetches the versions that a get returns.
//! 5. `reclaiming`: deletes what no transaction needs.
//!
//! `dispatch.rs` passes each event to the part that handles it. The other files beside the folders are for all parts:
//! events, effects, messages, timers, and requests to the store.
//!
//! Two rules hold everywhere:
//!
//! - Each [`RequestId`] is answered exactly once and by its deadline.
//! - Every decision about a request is made within one call of [`Node::handle`].
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod aging;
mod attempts;
mod balancing;
mod config;
mod details;
mod dispatch;
mod effect;
mod errands;
mod event;
mod leak_check;
mod mode;
mod named_commits;
mod new_history;
mod passed_commits;
mod peer;
mod questions;
mod read_check;
mod reads;
mod reclaiming;
mod refusal;
mod replication;
mod status;
mod store_ops;
pub mod store_requests;
#[cfg(test)]
mod testing;
mod timers;
mod token_questions;
mod transactions;
mod turn;

use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use aft_core::timers::Timers;
use aft_core::{Commit, Consistency, Key, Timestamp};
use aft_storage::horizon::Horizon;
use aft_storage::{ClockReading, LogEnd};

use balancing::Balancing;
use dispatch::Parts;
use reads::Reads;
use reclaiming::{Departed, GarbageCollector};
use replication::Replication;
use timers::Timer;
use transactions::Transactions;
use turn::Turn;

pub use attempts::{
    Branch, JOINED_READS_MAX, NODES_MAX, REQUIRED_COMMITS_MAX, Shown, SumBase, TXN_KEYS_MAX,
};
pub use config::NodeConfig;
pub use details::{KnownVersion, RunningTransaction};
pub use effect::{
    AttemptEnd, ClientReply, Effect, Overwrites, ReadValue, StoreRequest, ValueSource,
};
pub use errands::{Errand, Report, Reported};
pub use event::{Demands, Event, Isolation, Lifetime, NewValue, Now, OpId, RequestId, StoreResult};
pub use mode::Mode;
pub use passed_commits::{ReadAt, VersionsRead};
pub use peer::{
    Address, AnnouncedValue, BufferedReadReply, BufferedReadRequest, Finished, ForwardReply,
    ForwardRequest, GatherReply, GatherRequest, GossipBatch, GraceReply, GraceRequest, Holder, Hop,
    LoadReply, LoadRequest, MigrationRefusal, MigrationReply, MigrationRequest, Origin,
    PeerMessage, Precedence, ProbeReply, ProbeRequest, RecoveredCommits, Reliance, RequiredCommit,
    ResendRequest, SessionToken, TransactionView,
};
pub use read_check::{ReadsToCheck, SeenValue};
pub use reads::ReadCounts;
pub use reads::ScanRange;
pub use reclaiming::GarbageCounts;
pub use refusal::{Advice, ClockSkew, Refusal};
pub use replication::{EarlyLookUp, GossipCounts, News, OriginStatus};
pub use status::Status;
pub use transactions::{
    Beginning, PRECEDENCE_MAX, Packed, PackedReads, RELIANCE_MAX, TokenRequest, Unpacking,
};

/// Time without an event after which the node assumes that the machine has slept. A node with peers handles an event at
/// least every second.
const ASLEEP_MIN: Duration = Duration::from_secs(30);

/// The state of one node. See the [module documentation](self).
pub struct Node {
    config: Arc<NodeConfig>,
    parts: Parts,
    timers: Timers<Timer>,
    /// Id of the latest request to the store.
    last_op: OpId,
    /// Time of the last event.
    elapsed: Duration,
}

impl Node {
    /// Creates a node that knows no commits yet. `seed` must differ between any two incarnations of nodes that share a
    /// store, because the node generates transaction ids from it.
    pub fn new(config: NodeConfig, consistency: Box<dyn Consistency>, seed: u64) -> Self {
        let hasher = &FixedState::with_seed(seed);
        let config = Arc::new(config);
        let replication = Replication::new(config.clone(), hasher);
        let transactions = Transactions::new(config.clone(), replication, seed, hasher);
        let reads = Reads::new(config.clone(), consistency, hasher);
        let garbage = GarbageCollector::new(config.clone(), hasher);
        let departed = Departed::new(hasher);
        let balancing = Balancing::new(config.clone());
        Self {
            config,
            parts: Parts {
                transactions,
                reads,
                garbage,
                departed,
                errands: errands::Errands::new(hasher),
                balancing,
                held: Default::default(),
            },
            timers: Timers::default(),
            last_op: OpId(0),
            elapsed: Duration::ZERO,
        }
    }

    /// Handles one event and appends the resulting effects to `effects`.
    pub fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        self.handle_asked_at(now, now.elapsed, event, effects);
    }

    /// Handles one event, like [`handle`](Self::handle). The deadlines of a request that waited in a queue count from
    /// `asked_at`, the time of its arrival as [`Now::elapsed`].
    pub fn handle_asked_at(
        &mut self,
        now: Now,
        asked_at: Duration,
        event: Event,
        effects: &mut Vec<Effect>,
    ) {
        self.handle_in_branch(now, asked_at, None, event, effects);
    }

    /// Handles one event, like [`handle_asked_at`](Self::handle_asked_at). `branch` has sent the get, scan or put.
    pub fn handle_in_branch(
        &mut self,
        now: Now,
        asked_at: Duration,
        branch: Option<Branch>,
        event: Event,
        effects: &mut Vec<Effect>,
    ) {
        if self.config.has_peers && now.elapsed > self.elapsed + ASLEEP_MIN {
            self.parts.transactions.replication.wake(now.elapsed);
        }
        let turn = &mut Turn {
            now,
            asked_at: asked_at.min(now.elapsed),
            branch,
            effects,
            timers: &mut self.timers,
            last_op: &mut self.last_op,
        };
        self.parts.handle(turn, event);
        self.elapsed = now.elapsed;
    }

    /// Makes all later ids from another seed. The driver of an [ephemeral](NodeConfig::is_ephemeral) node calls this before each
    /// request, because no process can tell that it is a copy of a memory snapshot.
    pub fn reseed(&mut self, seed: u64) {
        self.parts.transactions.reseed(seed);
    }

    /// When the driver must send [`Event::Tick`] if no other event comes first, as [`Now::elapsed`]. `None` if no timer
    /// is set.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.timers.next_at()
    }

    /// Whether no attempt runs, and no request to the store or to another node is open. Garbage collection does not
    /// count.
    pub fn is_idle(&self) -> bool {
        self.parts.are_idle() && !self.parts.must_finish_step()
    }

    /// Whether a client has begun to wait for a log scan since the last call. The driver should start the next scan soon.
    pub fn take_log_scan_wish(&mut self) -> bool {
        self.parts.transactions.replication.take_log_scan_wish()
    }

    /// User keys whose values are in the cache, in any order. A key appears once for each cached version.
    pub fn cached_keys(&self) -> Vec<Key> {
        self.parts.transactions.replication.values.keys()
    }

    /// Adds a commit to the version index, so that reads see it from now on. Before the first event, the driver must
    /// call this for every commit in the store's log.
    pub fn load(&mut self, now: Now, commit: &Arc<Commit>) {
        self.parts.transactions.replication.load(now, commit);
    }

    /// Starts at the end of the store's log, in place of [`load`](Self::load). The node then looks up each key that it needs. Only
    /// for a node that collects garbage.
    pub fn skip_log(&mut self, now: Now, end: &LogEnd) {
        self.parts.transactions.replication.skip_log(now, end.newest);
    }

    /// Notes the horizon that the store had before the driver read the log. Only for use before the first event.
    pub fn start_at_horizon(&mut self, horizon: Horizon) {
        self.parts.transactions.replication.start_at_horizon(horizon);
    }

    /// Notes when the last sweep of the store has ended. Only for use before the first event.
    pub fn note_last_sweep(&mut self, now: Now, ended: Timestamp) {
        self.parts
            .garbage
            .note_last_sweep(Duration::from_nanos(now.wall_ns.saturating_sub(ended.0)));
    }

    /// Records a reading of the store's clock that was taken at `now`.
    pub fn store_clock(&mut self, now: Now, reading: ClockReading) {
        self.parts.transactions.replication.store_clock(now, reading);
    }

    /// Handles an entry of the store's log that could not be read. The node looks up each key in the store before the
    /// next read. Otherwise a read could miss the entry's versions.
    pub fn distrust_log(&mut self) {
        self.parts.transactions.replication.distrust_log();
    }

    /// Returns the keys that exceed the limit of the version index, each with its only version. The caller first hands
    /// them to the store's `set_latest_versions`, and then to [`evict`](Self::evict). Only for use before the first
    /// event.
    pub fn to_evict(&mut self) -> Vec<(Key, Arc<Commit>)> {
        self.parts.transactions.replication.select_for_eviction(usize::MAX)
    }

    /// Keeps keys in the version index that were selected for eviction.
    pub fn keep(&mut self, latest_versions: &[(Key, Arc<Commit>)]) {
        self.parts.transactions.replication.keep(latest_versions);
    }

    /// Evicts keys that [`to_evict`](Self::to_evict) returned, after the store has recorded their latest versions.
    pub fn evict(&mut self, latest_versions: &[(Key, Arc<Commit>)]) {
        let Parts { transactions, garbage, .. } = &mut self.parts;
        garbage.evict(&mut transactions.replication, latest_versions);
    }
}
