//! Finds the nodes that do not come back, and takes over their logs.
//!
//! Every running node increments the counter in its lease object about once per second. At the end of each sweep, this
//! node compares the counters of the other nodes with those at the end of its previous sweep. If a counter has not
//! changed, or the node has shut down cleanly, one of the running nodes retires its logs (`log/retire.rs`).
//!
//! An unchanged counter does not prove that the node is dead: the node may only be slow, and an older release would not
//! notice a retirement. So the log of such a release is only *adopted*: the live entries of its closed buckets are copied, and
//! these buckets are deleted. The last bucket of the log and of its tombstones stays, because its owner may still write to that
//! bucket. No guarantee depends on the counter.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::garbage::compact::left_before;
use crate::garbage::sweep::pass_over_damage;
use crate::log::Log;
use crate::log::listing::NodeListing;
use crate::log::read::Extent;
use crate::log::recover::DeadLogContents;
use crate::log::retire::{self, Stage};
use crate::names::LogName;
use crate::objects::{delete, read_max, write_max};
use crate::outcomes::pack::DecodedOutcome;
use crate::outcomes::paxos::{self, ConsensusState};
use crate::{AnnaStore, log::entry, log::read, names, outcomes::held};
use aft_core::Commit;
use aft_storage::{StorageError, Sweep};
use aft_wire::{LogBucket, LogState};

/// The first sighting of the present lease counter of each other node, by node name.
pub(crate) type Sightings = HashMap<String, Sighting>;

/// The lease counter of one node at the end of a sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sighting {
    /// Value of the counter in the node's lease object.
    claim: u64,
    /// Number of the node's incarnations. A new one registers its log before it renews the lease.
    incarnations: usize,
    /// Number of complete scans of the other nodes' logs that had ended by then.
    followed: u64,
}

impl AnnaStore {
    /// Looks for nodes that are gone and takes over their logs. `sweep.share` selects the nodes for which this process
    /// is responsible.
    pub(crate) async fn adopt(&self, sweep: &Sweep) -> Result<(), StorageError> {
        let mut nodes = self.proposer.catalog.directory.nodes(&*self.kv).await?;
        nodes.retain(|listing| !listing.is_vacant());
        self.sightings.lock().retain(|node, _| nodes.iter().any(|listing| listing.node == *node));
        for listing in &nodes {
            let is_silent = listing.node != self.name.node && self.is_silent(listing).await?;
            if sweep.share.has(&listing.node) {
                pass_over_damage(self.adopt_node(listing, is_silent, sweep).await)?;
            }
        }
        Ok(())
    }

    /// Takes the next step for each log of a node. `is_silent` says whether the node has stopped renewing its lease.
    async fn adopt_node(
        &self,
        listing: &NodeListing,
        is_silent: bool,
        sweep: &Sweep,
    ) -> Result<(), StorageError> {
        let (in_use, retired): (Vec<_>, Vec<_>) =
            listing.logs.iter().partition(|extent| extent.stage == Stage::InUse);
        let has_ended = |extent: &Extent| listing.ended.contains(&extent.log().incarnation);
        // While a later incarnation runs, it takes over the earlier ones itself.
        let is_gone = is_silent || in_use.iter().all(|extent| has_ended(extent));
        for extent in in_use.iter().filter(|_| is_gone) {
            let log = extent.log();
            if has_ended(extent) || retire::is_permitted(&*self.kv, log).await? {
                self.retire(log).await?;
            } else {
                self.adopt_log(log, sweep).await?;
                self.take_over_tombstones(log, true).await?;
            }
        }
        // The remaining steps need each replica, and the rest of the sweep should not wait for one.
        if self.kv.silent_threads() > 0 {
            return Ok(());
        }
        for log in retired.into_iter().map(Extent::log).filter(|log| !self.looks_after(log)) {
            self.empty_retired(log, sweep).await?;
        }
        for list in listing.lists_without_logs.iter().filter(|_| is_gone) {
            self.empty_list(list).await?;
        }
        Ok(())
    }

    /// Whether this process still writes a log, or will take it over as that of a predecessor.
    fn looks_after(&self, log: &LogName) -> bool {
        *log == self.log().name || self.dead.lock().contains(log)
    }

    async fn is_silent(&self, listing: &NodeListing) -> Result<bool, StorageError> {
        if !listing.has_log_in_use() {
            return Ok(true);
        }
        let seen = Sighting {
            claim: read_max(&*self.kv, &names::lease(&listing.node)).await?,
            incarnations: listing.incarnations.len(),
            followed: self.followed.load(Ordering::Relaxed),
        };
        Ok(self.has_stood_still(&listing.node, seen))
    }

    /// Whether the lease of a node is unchanged, and this node has read that node's logs since it first saw this lease.
    fn has_stood_still(&self, node: &str, seen: Sighting) -> bool {
        let sightings = &mut *self.sightings.lock();
        let is_same = |first: &&Sighting| {
            first.claim == seen.claim && first.incarnations == seen.incarnations
        };
        let first = sightings.get(node).filter(is_same);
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
                let own = self.log();
                self.copy_live_commits(&contents, u64::MAX).await?;
                self.ensure_copies_count(&own).await?;
                self.sweep_plan.lock().owe_comparisons();
                expected = number + 1;
                write_max(&*self.kv, &log.first(), expected).await?;
                delete(&*self.kv, contents.objects_to_delete).await?;
                extent.chain.delete(&*self.kv, left_before(expected)).await?;
            }
        }
        Ok(())
    }

    /// Fails if a successor or a retirement may have missed the copies that this process has stored. Then their originals must
    /// stay. `own` is the log that the process had before it made the first copy.
    pub(crate) async fn ensure_copies_count(&self, own: &Log) -> Result<(), StorageError> {
        if held::is_sealed(&*self.kv, &own.name).await? {
            let why = format!("another sidecar has taken over the log {}", own.name);
            return Err(StorageError::Unconfirmed(why));
        }
        Ok(())
    }

    /// Copies an adopted commit into this log. `held` is the outcome that the adopted entry holds.
    ///
    /// The copy is always a new entry. The other node may have adopted this log's entry of the commit before, and then the
    /// adopted entry is the only one.
    pub(crate) async fn copy_adopted(
        &self,
        commit: &Commit,
        held: Option<Bytes>,
    ) -> Result<(), StorageError> {
        let writer = &commit.version.writer;
        if held.is_some() || self.log().holder(writer).is_none() {
            self.log().append_again(commit, held);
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
            self.log().append_again(commit, Some(outcome));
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
