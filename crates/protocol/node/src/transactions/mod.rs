//! Transactions: begins and ends attempts as clients request, decides their outcomes with the store, and moves attempts
//! between nodes. Each kind of request has its own file, such as `start.rs`, `commit.rs` and `abort.rs`.

mod abort;
mod attempt_probe;
mod autocommit;
mod chains;
mod commit;
mod finish;
mod forward;
mod gather;
mod guards;
mod handed_out;
mod lacking_versions;
mod leak_check;
mod migration;
mod new_history;
mod packing;
mod peer_calls;
mod precedence;
mod put;
mod required_commits;
mod session;
mod settle;
mod start;
mod store_continuation;
mod store_results;
mod sums;
mod superseded_versions;
mod token_requests;
mod unpacking;
mod view_shortcuts;
mod whole_views;

use std::sync::Arc;

use foldhash::fast::FixedState;

use super::attempts::Attempts;
use super::peer::{Address, ForwardRequest};
use super::replication::Replication;
use super::store_ops::StoreOps;
use super::{NodeConfig, RequestId, Turn};
use aft_core::{IdSource, Key, Map, Set};

use attempt_probe::ProbeRound;
pub use packing::{Beginning, Packed, PackedReads};
pub(crate) use peer_calls::{PeerCalls, PeerContinuation};
pub use precedence::{PRECEDENCE_MAX, RELIANCE_MAX};
use store_continuation::StoreContinuation;
pub use token_requests::TokenRequest;
pub use unpacking::Unpacking;

/// What the node must remember to decide transactions. See the [module documentation](self).
pub(crate) struct Transactions {
    config: Arc<NodeConfig>,
    hasher: FixedState,
    ids: IdSource,
    handed_out: handed_out::HandedOut,
    /// The commits that the transactions read, and to which they add their own.
    pub(crate) replication: Replication,
    pub(crate) attempts: Attempts,
    pub(crate) store_ops: StoreOps<StoreContinuation>,
    pub(crate) peer_calls: PeerCalls,
    /// Keys that are written by commits in flight, each with the number of these commits.
    in_flight_writes: Map<Key, usize>,
    chains: Map<Key, chains::Chain>,
    precedences: precedence::Precedences,
    /// Open probes. When all nodes have answered a probe, the node settles the id as aborted or leaves it open.
    probe_rounds: Map<u64, ProbeRound>,
    /// Commits that other nodes have forwarded to this node and that are not answered yet.
    peer_requests: Map<RequestId, ForwardRequest>,
    /// Sender and call number of each entry in `peer_requests`, to recognize repeated messages.
    peer_questions: Set<(Address, u64)>,
}

impl Transactions {
    pub(crate) fn new(
        config: Arc<NodeConfig>,
        replication: Replication,
        seed: u64,
        hasher: &FixedState,
    ) -> Self {
        Self {
            ids: IdSource::new(seed),
            handed_out: Default::default(),
            attempts: Attempts::new(config.clone(), hasher),
            store_ops: StoreOps::new(hasher),
            peer_calls: PeerCalls::new(config.peer_timeout, seed, hasher),
            in_flight_writes: Map::with_hasher(hasher.clone()),
            chains: Map::with_hasher(hasher.clone()),
            precedences: Default::default(),
            probe_rounds: Map::with_hasher(hasher.clone()),
            peer_requests: Map::with_hasher(hasher.clone()),
            peer_questions: Set::with_hasher(hasher.clone()),
            hasher: hasher.clone(),
            config,
            replication,
        }
    }

    /// Makes all later ids and timestamps from another seed.
    pub(crate) fn reseed(&mut self, seed: u64) {
        self.ids = IdSource::new(seed);
        self.replication.retag_clock(seed);
    }

    /// Does for each event what a node that follows no log does in place of garbage collection.
    pub(crate) fn limit_index(&mut self, has_open_reads: bool) {
        self.replication.limit_index(has_open_reads, &self.hasher);
    }

    /// The attempts whose commits wait for the store.
    pub(crate) fn commits_in_flight(&self) -> impl Iterator<Item = &aft_core::AttemptId> {
        self.store_ops.continuations().filter_map(|continuation| match continuation {
            StoreContinuation::Commit { attempt }
            | StoreContinuation::LateCommit { attempt, .. } => Some(attempt),
            _ => None,
        })
    }

    /// Handles the end of a log scan. The driver has handed in all commits that the scan found.
    pub(crate) fn log_scan_finished(&mut self, turn: &mut Turn<'_>) {
        self.store_ops.log_scan_finished(turn);
        self.replication.log_scan_finished(turn);
    }
}
