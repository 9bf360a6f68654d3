//! Retires the logs of sidecars that are gone, so that scans need not read them any more.
//!
//! The number in the seal of a log only rises, and says how far the retirement has come. One sweep *retires* the log. Later sweeps
//! move its entries and tombstones into their own logs, and then mark it as *emptied*. Any process may repeat any step.
//!
//! Older releases see a sealed log whose start advances, as in an adoption. ALGORITHM.md has the argument in "Retired logs".

use std::sync::Arc;

use parking_lot::Mutex;

use crate::garbage::compact::left_before;
use crate::kv::KeyValue;
use crate::log::buckets::Chain;
use crate::log::read::{self, Extent, ReadBucket};
use crate::log::recover::DeadLogContents;
use crate::names::LogName;
use crate::objects::{delete, read_max, write_max};
use crate::{AnnaStore, garbage::tombstones};
use aft_core::Commit;
use aft_storage::{StorageError, Sweep};

/// How far the retirement of a log has come. The values are those of its seal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The owner may acknowledge further commits in the log, also if a successor has sealed it with the number 1.
    InUse = 0,
    /// Each entry that the owner has relied on is stored.
    Retired = 2,
    /// All these entries, and all tombstones, have left.
    Emptied = 3,
}

impl Stage {
    pub(crate) fn of_seal(number: u64) -> Self {
        match number {
            0 | 1 => Self::InUse,
            2 => Self::Retired,
            _ => Self::Emptied,
        }
    }
}

pub(crate) async fn stage(kv: &dyn KeyValue, log: &LogName) -> Result<Stage, StorageError> {
    read_max(kv, &log.seal()).await.map(Stage::of_seal)
}

pub(crate) async fn advance(
    kv: &dyn KeyValue,
    log: &LogName,
    stage: Stage,
) -> Result<(), StorageError> {
    write_max(kv, &log.seal(), stage as u64).await
}

/// Declares that the owner of a log checks for its retirement before it relies on an entry.
pub(crate) async fn permit(kv: &dyn KeyValue, log: &LogName) -> Result<(), StorageError> {
    write_max(kv, &log.may_be_retired(), 1).await
}

/// Whether the owner of a log would notice a retirement. Releases up to 0.7.0 would go on acknowledging commits in the log.
pub(crate) async fn is_permitted(kv: &dyn KeyValue, log: &LogName) -> Result<bool, StorageError> {
    Ok(read_max(kv, &log.may_be_retired()).await? > 0)
}

/// The commits that this process has moved into its own log, until a scan hands them to the node.
///
/// Scans leave the own log out, so the node would miss an entry that it had not read in the retired log.
#[derive(Default)]
pub(crate) struct Moved(Mutex<Vec<Arc<Commit>>>);

impl Moved {
    pub(crate) fn take(&self) -> Vec<Arc<Commit>> {
        std::mem::take(&mut self.0.lock())
    }
}

impl AnnaStore {
    /// Retires a log. Its owner must have ended cleanly, or must have permitted that.
    pub(crate) async fn retire(&self, log: &LogName) -> Result<(), StorageError> {
        advance(&*self.kv, log, Stage::Retired).await?;
        tracing::info!(
            event = "log.retired",
            "retired the commit log {log}, whose sidecar is gone"
        );
        Ok(())
    }

    /// Moves the contents of a retired log into this process's log, except for futures that are better left in place.
    pub(crate) async fn empty_retired(
        &self,
        log: &LogName,
        sweep: &Sweep,
    ) -> Result<(), StorageError> {
        // A missing bucket is given up here, so each replica must answer.
        let all = &self.all_replicas();
        let extent = read::extent(all, log).await?;
        let before = sweep.superseded_before;
        if self.sweep_plan.lock().is_left_in_place(log, extent.first, before) {
            return self.take_over_tombstones(log, false).await;
        }
        let kept = self.first_bucket_to_keep(&extent, sweep).await?;
        let kept_from = kept.map(|(number, _)| number);
        let mut first = extent.first;
        let mut next = first;
        while let Some(mut buckets) = read::next_buckets(all, &extent, &mut next).await? {
            buckets.retain(|(number, _)| kept_from.is_none_or(|kept| *number < kept));
            let Some((last, _)) = buckets.last() else { break };
            first = last + 1;
            self.move_buckets(&extent, buckets, first, sweep).await?;
        }
        if let Some((_, expires)) = kept {
            self.sweep_plan.lock().leave_in_place((log, first), expires, before);
        }
        // While the futures of a log expire, each pass moves a few entries. These only count as writes.
        if kept.is_none() && first > extent.first {
            self.sweep_plan.lock().owe_comparisons();
        }
        // If another process has moved the start, the buckets that it has deleted may have looked like the end.
        if kept_from.is_some() || read_max(all, &log.first()).await? != first {
            return self.take_over_tombstones(log, false).await;
        }
        // The process that has moved the start may have died before its deletions.
        extent.chain.delete(&*self.kv, left_before(first)).await?;
        self.empty_list(log).await
    }

    /// Moves the tombstones of an incarnation without entries, and then marks that incarnation as emptied.
    pub(crate) async fn empty_list(&self, log: &LogName) -> Result<(), StorageError> {
        self.take_over_tombstones(log, false).await?;
        // A silent replica may have the bucket that looked like the end, or another process may have deleted it.
        let all = &self.all_replicas();
        let first = read_max(all, &log.first_tombstones()).await?;
        let chain = Chain::load(all, log.tombstones()).await?;
        let is_end = tombstones::bucket(all, &chain, first).await?.is_none();
        if is_end && read_max(all, &log.first_tombstones()).await? == first {
            advance(&*self.kv, log, Stage::Emptied).await?;
        }
        Ok(())
    }

    /// Copies the live entries of the oldest buckets, lets the log begin at `first`, and deletes these buckets.
    async fn move_buckets(
        &self,
        extent: &Extent,
        buckets: Vec<(u64, ReadBucket)>,
        first: u64,
        sweep: &Sweep,
    ) -> Result<(), StorageError> {
        let own = self.log();
        let mut contents = DeadLogContents { is_adopted: true, ..DeadLogContents::default() };
        for (_, read) in buckets {
            self.resolve_bucket(read, &mut contents).await?;
        }
        self.bury_expired(&mut contents, sweep).await?;
        self.copy_live_commits(&contents, u64::MAX).await?;
        self.ensure_copies_count(&own).await?;
        self.moved.0.lock().extend(contents.live.into_iter().map(|(commit, ..)| commit));
        self.signal.want_scans();
        write_max(&*self.kv, &extent.log().first(), first).await?;
        delete(&*self.kv, contents.objects_to_delete).await?;
        extent.chain.delete(&*self.kv, left_before(first)).await
    }
}
