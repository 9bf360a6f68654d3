//! Reads: chooses a version for each requested key, and fetches the values that are not in memory.

mod abandoned;
mod budget;
mod buffered_read;
mod choice;
mod counts;
mod excerpts;
mod fetch;
mod foreign;
mod foreign_hashes;
mod forgotten_keys;
mod get;
mod log_waits;
mod merge;
mod moment;
mod older_versions;
mod plain_look_ups;
mod scan;
mod scan_range;
mod store_results;

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::fast::FixedState;

use super::NodeConfig;
use super::attempts::SharedForeignValues;
use super::details::ReadWait;
use super::event::OpId;
use super::replication::Absent;
use super::store_ops::StoreOps;
use aft_core::{AttemptId, Consistency, Key, Map, Version};

use budget::ReadBudget;
use buffered_read::PendingGet;
pub use counts::ReadCounts;
pub(crate) use scan::Scan;
pub use scan_range::ScanRange;
use store_results::ReadContinuation;

/// The foreign values that attempts hold take at most as much memory as one in this many bytes of the write buffers.
const FOREIGN_SHARE: usize = 4;

/// The reads that have no answer yet. See the [module documentation](self).
pub(crate) struct Reads {
    config: Arc<NodeConfig>,
    consistency: Box<dyn Consistency>,
    hasher: FixedState,
    /// Plain keys for which the store had no value a short time ago.
    absent: Absent,
    foreign_hashes: foreign_hashes::ForeignHashes,
    foreign_values: SharedForeignValues,
    log_waits: log_waits::LogWaits,
    pub(crate) store_ops: StoreOps<ReadContinuation>,
    budget: ReadBudget,
    /// The requests of [abandoned] fetches, each by the first version that it asks for.
    abandoned: BTreeMap<(Key, Version), OpId>,
    /// Gets that wait for values from other nodes.
    pending_gets: Map<u64, PendingGet>,
    /// Number of transactions that were aborted because a version that they had to read was gone.
    aborted: u64,
    pub(crate) counts: ReadCounts,
}

impl Reads {
    pub(crate) fn new(
        config: Arc<NodeConfig>,
        consistency: Box<dyn Consistency>,
        hasher: &FixedState,
    ) -> Self {
        Self {
            absent: Absent::new(config.absent_ttl, hasher),
            foreign_hashes: Default::default(),
            foreign_values: SharedForeignValues::new(config.buffer_bytes_max / FOREIGN_SHARE),
            log_waits: BTreeMap::new(),
            store_ops: StoreOps::new(hasher),
            budget: ReadBudget::new(config.fetch_bytes_max),
            abandoned: BTreeMap::new(),
            pending_gets: Map::with_hasher(hasher.clone()),
            aborted: 0,
            counts: ReadCounts::default(),
            hasher: hasher.clone(),
            config,
            consistency,
        }
    }

    /// Number of transactions that were aborted because a version that they had to read was gone.
    pub(crate) fn aborted(&self) -> u64 {
        self.aborted
    }

    /// The attempts that have an open read, with what the read waits for.
    pub(crate) fn waits(&self) -> impl Iterator<Item = (&AttemptId, ReadWait)> {
        let in_store = self.store_ops.continuations().filter_map(ReadContinuation::attempt);
        let elsewhere = self.pending_gets.values().filter_map(|pending| pending.get.txn.as_ref());
        let for_log = self.log_waits.values().filter_map(|(get, _)| get.txn.as_ref());
        in_store
            .chain(for_log)
            .map(|attempt| (attempt, ReadWait::Store))
            .chain(elsewhere.map(|attempt| (attempt, ReadWait::OtherNode)))
    }

    /// Number of open store requests for which a read waits. A wait for the log counts as one.
    pub(crate) fn awaited_requests(&self) -> usize {
        self.store_ops.len() - self.abandoned.len() + self.log_waits.len()
    }

    /// Number of fetches that hold a part of the budget, or wait for one.
    pub(crate) fn fetches(&self) -> usize {
        self.budget.fetches()
    }

    /// Number of gets that wait for a log scan.
    pub(crate) fn waiting_for_log(&self) -> usize {
        self.log_waits.len()
    }

    /// Number of gets that wait for values from other nodes.
    pub(crate) fn waiting_for_nodes(&self) -> usize {
        self.pending_gets.len()
    }
}
