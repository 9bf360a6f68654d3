//! The attempts of this node: what the running attempts have read and written, how attempts begin and end, and what the
//! node remembers of ended attempts. Nothing here asks the store or another node.

mod begin;
mod branch_clock;
mod end;
mod epochs;
mod expire;
mod foreign_values;
mod inherited;
mod prepare;
mod put;
mod recent_outcomes;
mod required_commits;
mod running;
mod sums;
mod tombstones;
mod updates;
mod waiters;

use std::sync::Arc;

use foldhash::fast::FixedState;

use super::NodeConfig;
use aft_core::AttemptId;

pub use branch_clock::NODES_MAX;
pub(crate) use branch_clock::{BranchClock, BranchOrder, MigratedTo};
pub(crate) use end::leaves_no_trace;
pub(crate) use epochs::Epochs;
pub(crate) use foreign_values::SharedForeignValues;
pub(crate) use inherited::Moment;
pub use inherited::Shown;
pub(crate) use prepare::Prepare;
pub use put::TXN_KEYS_MAX;
pub(crate) use recent_outcomes::{Decided, RecentOutcomes};
pub use required_commits::REQUIRED_COMMITS_MAX;
pub use running::JOINED_READS_MAX;
pub(crate) use running::{
    Attempt, FastBallotRight, Phase, READ_BYTES_MAX, READS_MAX, RunningAttempts, Waiter, Wants,
};
pub use sums::SumBase;
pub(crate) use sums::Sums;
use tombstones::AttemptTombstones;
pub use updates::Branch;
pub(crate) use updates::BranchRead;
use updates::Updates;
pub(crate) use waiters::{committed, leave_undecided};

/// The running attempts, and the ended attempts that this node remembers. See the [module documentation](self).
#[derive(Debug)]
pub(crate) struct Attempts {
    config: Arc<NodeConfig>,
    hasher: FixedState,
    pub(crate) running: RunningAttempts,
    pub(crate) outcomes: RecentOutcomes,
    tombstones: AttemptTombstones,
    /// Whether the node is shutting down. It then begins no new transactions.
    is_draining: bool,
}

impl Attempts {
    pub(crate) fn new(config: Arc<NodeConfig>, hasher: &FixedState) -> Self {
        Self {
            running: RunningAttempts::new(hasher),
            outcomes: RecentOutcomes::new(config.recent_outcomes_max, config.retry_window, hasher),
            tombstones: AttemptTombstones::new(config.attempt_tombstones_max, hasher),
            is_draining: false,
            hasher: hasher.clone(),
            config,
        }
    }

    /// The attempt, if it runs on this node.
    pub(crate) fn get(&self, id: &AttemptId) -> Option<&Attempt> {
        self.running.get(id)
    }

    /// The attempt, if it runs on this node.
    pub(crate) fn get_mut(&mut self, id: &AttemptId) -> Option<&mut Attempt> {
        self.running.get_mut(id)
    }

    /// Begins no new transactions from now on.
    pub(crate) fn drain(&mut self) {
        self.is_draining = true;
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining
    }
}
