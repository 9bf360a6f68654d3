//! What a node knows of single transactions and keys, for operators. Nothing here changes a decision of the node.

use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::attempts::{Attempt, Phase};
use super::{Node, Parts};
use aft_core::{AttemptId, Commit, Key, KeyRange};

/// One running attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningTransaction {
    /// The attempt id.
    pub attempt: String,
    /// Time since the attempt began on its first node, in milliseconds.
    pub age_ms: u64,
    /// Time since the last request for the attempt, in milliseconds.
    pub idle_ms: u64,
    /// Number of keys that the attempt has read.
    pub reads: usize,
    /// Number of keys whose new values wait on this node for the commit. 0 once the values are on their way to the store.
    pub writes: usize,
    /// Size of the attempt's writes that this node holds, in bytes.
    pub bytes: usize,
    /// What must happen before the attempt goes on, in words.
    pub waits_for: String,
}

/// One version of a key in the version index.
#[derive(Debug, Clone)]
pub struct KnownVersion {
    /// The commit that wrote the version.
    pub commit: Arc<Commit>,
    /// Whether the value is in this node's cache.
    pub is_cached: bool,
}

/// What an open read waits for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ReadWait {
    Store,
    OtherNode,
}

impl Node {
    /// The first key of a range in the version index. `None` also if the index does not list keys.
    pub fn first_indexed_key(&self, range: &KeyRange) -> Option<Key> {
        self.parts.transactions.replication.index().first_keys(range, 1)?.0.pop()
    }

    /// The oldest running attempts, oldest first, at most `max`.
    pub fn oldest_transactions(&self, max: usize) -> Vec<RunningTransaction> {
        let Parts { transactions, reads, .. } = &self.parts;
        let running = &transactions.attempts.running;
        let mut oldest = BinaryHeap::new();
        for (id, attempt) in running.iter() {
            if oldest.len() < max {
                oldest.push((attempt.begun, id));
            } else if let Some(mut youngest) = oldest.peek_mut().filter(|one| attempt.begun < one.0)
            {
                *youngest = (attempt.begun, id);
            }
        }
        let waits: BTreeMap<&AttemptId, ReadWait> = reads.waits().collect();
        let since = |at| u64::try_from(self.elapsed.saturating_sub(at).as_millis()).unwrap_or(0);
        let describe = |(_, id): (_, &AttemptId)| {
            let attempt = running.get(id)?;
            Some(RunningTransaction {
                attempt: id.to_string(),
                age_ms: since(attempt.begun),
                idle_ms: since(attempt.touched),
                reads: attempt.reads.key_count(),
                writes: attempt.writes.key_count(),
                bytes: attempt.writes.bytes() + attempt.held_bytes,
                waits_for: waits_for(attempt, waits.get(id).copied()),
            })
        };
        oldest.into_sorted_vec().into_iter().filter_map(describe).collect()
    }

    /// The newest versions of a key in the version index, newest first, at most `max`.
    pub fn known_versions(&self, key: &Key, max: usize) -> Vec<KnownVersion> {
        let replication = &self.parts.transactions.replication;
        let known = |commit: &Arc<Commit>| KnownVersion {
            commit: commit.clone(),
            is_cached: replication.values.has(key, &commit.version),
        };
        replication.index().known(key).versions.iter().rev().take(max).map(known).collect()
    }
}

fn waits_for(attempt: &Attempt, read: Option<ReadWait>) -> String {
    match (&attempt.phase, read) {
        (Phase::Running { .. }, None) => "the client".into(),
        (Phase::Running { .. }, Some(ReadWait::Store)) => "a read from the store".into(),
        (Phase::Running { .. }, Some(ReadWait::OtherNode)) => "a value on another node".into(),
        (Phase::Preparing(prepare), _) => {
            let collecting = prepare.collecting.keys().map(|origin| &origin.node);
            match prepare.merging.iter().chain(collecting).next() {
                Some(node) => format!("the branch on node {node}"),
                None => "the branches on other nodes".into(),
            }
        }
        (Phase::HandedOut { coordinator, .. }, _) => {
            format!("the commit on node {}", coordinator.node)
        }
        (Phase::Committing { .. }, _) => "the store's decision".into(),
    }
}
