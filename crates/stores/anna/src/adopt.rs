//! Takes over the logs of other nodes that do not come back.
//!
//! Every running node increments the counter in its lease object about once per second. At the end of each sweep, this
//! node compares the counters of the other nodes with those at the end of its previous sweep. If a counter has not
//! changed, one of the running nodes takes over the closed log buckets and closed tombstone buckets of that node. It
//! copies the live entries into its own log and deletes the buckets.
//!
//! An unchanged counter does not prove that the node is dead: the node may only be slow. Therefore the last bucket of
//! each log and of each tombstone list stays, because its owner may still write to that bucket. No guarantee depends on
//! the counter.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::compact::left_before;
use super::names::LogName;
use super::objects::{delete, read_max, string_set, write_max};
use super::pack::DecodedOutcome;
use super::paxos::{self, ConsensusState};
use super::recover::DeadLogContents;
use super::{AnnaStore, entry, held, names, read};
use aft_core::Commit;
use aft_storage::{StorageError, Sweep};
use aft_wire::{LogBucket, LogState};

/// The first sighting of the present lease counter of each other node, by node name.
pub(super) type Sightings = HashMap<String, Sighting>;

/// The lease counter of one node at the end of a sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sighting {
    /// Value of the counter in the node's lease object.
    claim: u64,
    /// Number of complete scans of the other nodes' logs that had ended by then.
    followed: u64,
}

impl AnnaStore {
    /// Looks for nodes that are gone and takes over their logs. `sweep.share` selects the nodes for which this process
    /// is responsible.
    pub(super) async fn adopt(&self, sweep: &Sweep) -> Result<(), StorageError> {
        let nodes = string_set(self.kv.get_newest(names::NODES).await?)?;
        for node in nodes.iter().filter(|node| **node != self.log.name.node) {
            let claim = read_max(&*self.kv, &names::lease(node)).await?;
            let followed = self.followed.load(Ordering::Relaxed);
            if self.has_stood_still(node, Sighting { claim, followed }) && sweep.share.has(node) {
                let (logs, about) = read::logs_of(&*self.kv, node).await?;
                for log in logs {
                    self.adopt_log(&log, sweep).await?;
                    self.take_over_tombstones(&log, true).await?;
                }
                for list in read::lists_without_logs(node, &about) {
                    self.take_over_tombstones(&list, false).await?;
                }
            }
        }
        Ok(())
    }

    /// Whether the lease of a node is unchanged, and this node has read that node's logs since it first saw this lease.
    fn has_stood_still(&self, node: &str, seen: Sighting) -> bool {
        let sightings = &mut *self.sightings.lock();
        let first = sightings.get(node).filter(|first| seen.claim > 0 && first.claim == seen.claim);
        let Some(first) = first else {
            sightings.insert(node.to_owned(), seen);
            return false;
        };
        // Two more log scans have ended since then, so one complete scan of all logs began after the first
        // sighting. This node therefore knows every commit in the logs of the dead node.
        let has_read_logs = seen.followed > first.followed + 1;
        if !has_read_logs {
            self.signal.want_scans();
        }
        has_read_logs
    }

    async fn adopt_log(&self, log: &LogName, sweep: &Sweep) -> Result<(), StorageError> {
        let extent = read::extent(&*self.kv, log).await?;
        let (mut next, mut expected) = (extent.first, extent.first);
        while let Some(buckets) = read::next_buckets(&*self.kv, &extent, &mut next).await? {
            for (number, read) in buckets {
                // The owner may still write a missing bucket, unless the store has lost the bucket.
                let is_next = number == expected || number == extent.resumed_at;
                if !is_next || !is_over(&read.bucket, sweep) {
                    return Ok(());
                }
                let mut contents =
                    DeadLogContents { is_adopted: true, ..DeadLogContents::default() };
                self.resolve_bucket(read, &mut contents).await?;
                self.copy_live_commits(&contents, u64::MAX).await?;
                self.ensure_copies_count().await?;
                expected = number + 1;
                write_max(&*self.kv, &log.first(), expected).await?;
                delete(&*self.kv, contents.objects_to_delete).await?;
                extent.chain.delete(&*self.kv, left_before(expected)).await?;
            }
        }
        Ok(())
    }

    /// Fails if a successor may have missed the copies that this incarnation has stored. Then their originals must stay.
    pub(super) async fn ensure_copies_count(&self) -> Result<(), StorageError> {
        if held::is_sealed(&*self.kv, &self.log.name).await? {
            let why = format!("another sidecar has taken over the log {}", self.log.name);
            return Err(StorageError::Unconfirmed(why));
        }
        Ok(())
    }

    /// Copies an adopted commit into this log. `held` is the outcome that the adopted entry holds.
    ///
    /// The copy is always a new entry. The other node may have adopted this log's entry of the commit before, and then the
    /// adopted entry is the only one.
    pub(super) async fn copy_adopted(
        &self,
        commit: &Commit,
        held: Option<Bytes>,
    ) -> Result<(), StorageError> {
        let writer = &commit.version.writer;
        if held.is_some() || self.log.holder(writer).is_none() {
            self.log.append_again(commit, held);
            return Ok(());
        }
        // The copy replaces an entry that may have the only outcome, so the copy must hold the outcome too.
        let id = writer.transaction_id();
        let outcome = match self.proposer.state_of(&id).await? {
            ConsensusState::Decided(outcome) | ConsensusState::Held { outcome, .. } => outcome,
            ConsensusState::Contested => return Err(paxos::contested(&id)),
            ConsensusState::Open | ConsensusState::Forgotten => return Ok(()),
        };
        let found = DecodedOutcome::decode(&id, outcome.clone())?;
        // A commit that was collected in the meantime needs no entry.
        if found.commit().is_some_and(|left| !left.keys.is_empty()) {
            self.log.append_again(commit, Some(outcome));
        }
        Ok(())
    }
}

/// Whether this node may take a bucket over: the bucket is closed, and its open entries are so old that their writer
/// will hardly decide them any more.
fn is_over(bucket: &LogBucket, sweep: &Sweep) -> bool {
    let mut open = bucket.entries.iter().filter(|entry| entry.state() == LogState::Open);
    bucket.closed && open.all(|e| entry::timestamp(e).is_some_and(|at| at < sweep.orphans_before))
}
