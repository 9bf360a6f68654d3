//! The state of an attempt whose writes are gathered from several nodes for the commit.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Waiter;
use crate::peer::{Address, Origin};
use aft_core::{Key, Write};

/// The state of a commit that gathers the attempt's writes from other nodes.
#[derive(Debug, Default)]
pub(crate) struct Prepare {
    /// Requests that will be answered with the outcome.
    pub(crate) waiters: VecDeque<Waiter>,
    /// Nodes that the client named in the commit request. The branches on these nodes must be merged.
    pub(crate) named: BTreeSet<Address>,
    /// Named nodes whose branch was merged once more, because the attempt had done more there than this node knew.
    pub(crate) merged_again: BTreeSet<Address>,
    /// Nodes that this node will ask for their view of the attempt in the next step.
    pub(crate) to_merge: BTreeSet<Address>,
    /// Nodes that were asked for their view of the attempt and have not replied.
    pub(crate) merging: BTreeSet<Address>,
    /// Nodes that have not handed out their values, each with the number of the valid request. An earlier request does
    /// not count: it was sent before another branch was merged, and may have asked for too many keys.
    pub(crate) collecting: BTreeMap<Origin, u64>,
    pub(crate) has_collected: bool,
    pub(crate) values: BTreeMap<Key, Write>,
    /// Size of `values`, keys included, in bytes.
    pub(crate) bytes: usize,
}
