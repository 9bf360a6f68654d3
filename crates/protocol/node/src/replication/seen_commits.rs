//! Seen commits: commits of other nodes that this node has learned recently. A client with a token of such a commit
//! reads the commit or newer versions here.
//!
//! The node keeps only a hash of each commit's transaction id and timestamp. If a token is not found here, the node asks the store.

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hash};

use foldhash::fast::FixedState;

use aft_core::Set;

/// Hashes of the most recent commits. The oldest are dropped.
#[derive(Debug)]
pub(super) struct SeenCommits {
    hashes: Set<u64>,
    order: VecDeque<u64>,
    most: usize,
}

impl SeenCommits {
    pub(super) fn new(most: usize, hasher: &FixedState) -> Self {
        Self { hashes: Set::with_hasher(hasher.clone()), order: VecDeque::new(), most }
    }

    pub(super) fn note(&mut self, id: &impl Hash) {
        let hash = self.hashes.hasher().hash_one(id);
        if !self.hashes.insert(hash) {
            return;
        }
        self.order.push_back(hash);
        if self.order.len() > self.most
            && let Some(oldest) = self.order.pop_front()
        {
            self.hashes.remove(&oldest);
        }
    }

    pub(super) fn has(&self, id: &impl Hash) -> bool {
        self.hashes.contains(&self.hashes.hasher().hash_one(id))
    }
}
