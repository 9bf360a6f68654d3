//! Keeps a retirement from copying futures.
//!
//! No later commit supersedes a future, so a copy frees nothing, and each rollout would make that copy again. The futures of a
//! retired log therefore stay where they are until they expire. Then they leave without a copy.

use std::iter::Sum;

use bytes::Bytes;
use prost::Message;

use crate::log::read::{self, Extent, ReadBucket, Resolved};
use crate::log::recover::DeadLogContents;
use crate::outcomes::pack::DecodedOutcome;
use crate::{AnnaStore, garbage::single_use, garbage::tombstones, log::entry, together};
use aft_core::{Commit, Timestamp, WrittenKey};
use aft_storage::outcome_object::ValueLocation;
use aft_storage::{StorageError, Sweep};
use aft_wire::{Grave, LogEntry, LogState};

/// How much of a part of a log belongs to futures that no sweep may remove yet.
#[derive(Debug, Clone, Copy, Default)]
struct Weight {
    bytes: usize,
    futures: usize,
    /// The size of the entries of these futures, without the values of other keys, which may be superseded.
    future_bytes: usize,
    /// Whether an entry was left open without a commit. Scans would ask for its outcome for as long as it stays.
    is_unsettled: bool,
    /// When the first of the futures expires.
    expires: Option<Timestamp>,
}

impl Weight {
    /// The rule of compaction: a part of a log is worth copying when at most half of it is still needed.
    fn is_worth_keeping(self) -> bool {
        !self.is_unsettled && 2 * self.future_bytes > self.bytes
    }

    fn and(self, other: Self) -> Self {
        Self {
            bytes: self.bytes + other.bytes,
            futures: self.futures + other.futures,
            future_bytes: self.future_bytes + other.future_bytes,
            is_unsettled: self.is_unsettled || other.is_unsettled,
            expires: self.expires.into_iter().chain(other.expires).min(),
        }
    }
}

impl Sum for Weight {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), Self::and)
    }
}

fn is_waiting_future(written: &WrittenKey, before: Timestamp) -> bool {
    single_use::is_future(&written.key) && written.expires >= before
}

fn weigh(entry: &LogEntry, resolved: Resolved, before: Timestamp) -> Result<Weight, StorageError> {
    let weight = Weight { bytes: entry.encoded_len(), ..Weight::default() };
    let Resolved::Committed(commit, held) = resolved else {
        return Ok(Weight { is_unsettled: entry.state() == LogState::Open, ..weight });
    };
    let (futures, others): (Vec<&WrittenKey>, Vec<_>) =
        commit.keys.iter().partition(|written| is_waiting_future(written, before));
    if futures.is_empty() {
        return Ok(weight);
    }
    let mut future_bytes = weight.bytes;
    if let Some(outcome) = held {
        let found = DecodedOutcome::decode(&commit.version.writer.transaction_id(), outcome)?;
        for written in others {
            if let ValueLocation::Inline(value) = found.location(&written.key) {
                future_bytes = future_bytes.saturating_sub(value.len());
            }
        }
    }
    let expires = futures.iter().map(|written| written.expires).min();
    Ok(Weight { futures: 1, future_bytes, expires, ..weight })
}

impl AnnaStore {
    /// The bucket from which on a retired log stays in place, and when the first future there expires. `None` if all of it moves.
    pub(crate) async fn first_bucket_to_keep(
        &self,
        extent: &Extent,
        sweep: &Sweep,
    ) -> Result<Option<(u64, Timestamp)>, StorageError> {
        let mut weights = Vec::new();
        let mut next = extent.first;
        while let Some(buckets) = read::next_buckets(&*self.kv, extent, &mut next).await? {
            for (number, read) in buckets {
                weights.push((number, self.weigh_bucket(&read, sweep).await?));
            }
        }
        let mut kept_from = None;
        let mut rest = Weight::default();
        for (number, weight) in weights.into_iter().rev() {
            rest = rest.and(weight);
            // Each log costs each start some reads, so a few futures are cheaper to copy.
            let is_large = rest.futures > self.options.bucket_entries;
            if is_large && weight.is_worth_keeping() && rest.is_worth_keeping() {
                kept_from = Some((number, rest.expires.unwrap_or(Timestamp::NEVER)));
            }
        }
        Ok(kept_from)
    }

    async fn weigh_bucket(&self, read: &ReadBucket, sweep: &Sweep) -> Result<Weight, StorageError> {
        let entries = &read.bucket.entries;
        let reads =
            entries.iter().map(|one| read::resolve(&self.proposer, one, Some(&read.source)));
        let resolved = entries.iter().zip(together(reads).await?);
        resolved.map(|(entry, resolved)| weigh(entry, resolved, sweep.superseded_before)).sum()
    }

    /// Replaces the commits that have nothing left but expired single-use keys by their tombstones.
    pub(crate) async fn bury_expired(
        &self,
        contents: &mut DeadLogContents,
        sweep: &Sweep,
    ) -> Result<(), StorageError> {
        let mut graves = Vec::new();
        for (commit, _, held) in &contents.live {
            graves.push(self.grave_if_expired(commit, held.as_ref(), sweep.superseded_before));
        }
        let graves = together(graves).await?;
        for (live, grave) in std::mem::take(&mut contents.live).into_iter().zip(graves) {
            match grave {
                Some(grave) => contents.remains.push(grave),
                None => contents.live.push(live),
            }
        }
        Ok(())
    }

    async fn grave_if_expired(
        &self,
        commit: &Commit,
        held: Option<&Bytes>,
        before: Timestamp,
    ) -> Result<Option<Grave>, StorageError> {
        // An outcome with an object of its own needs an entry, through which the next sweep finds that object.
        let Some(outcome) = held else { return Ok(None) };
        let found =
            DecodedOutcome::decode(&commit.version.writer.transaction_id(), outcome.clone())?;
        let mut versions = commit.keys.iter().enumerate().filter(|(place, _)| found.has(*place));
        if !versions.all(|(_, written)| single_use::has_expired(written, before)) {
            return Ok(None);
        }
        self.retire_single_use(commit, before).await?;
        let entry = entry::holding_entry(commit, LogState::Published, outcome.clone());
        tombstones::remains_of(&entry).map(Some)
    }
}
