//! `aft import`: writes items to a store.
//!
//! Each commit keeps its id and its timestamp. So a commit that is written again changes nothing, and its id takes no second
//! effect in the new store.

use std::io::BufRead;

use super::direct::Restorer;
use super::unfinished::Mark;
use super::{Item, Totals, TransferError, stream};
use crate::offline::{OpenStore, patiently};
use aft_config::Config;
use aft_core::{Commit, Outcome, Timestamp};
use aft_storage::clock::wall_ns;
use aft_storage::horizon::{self, Horizon};
use aft_storage::snapshot::SnapshotItem;
use aft_storage::{CommitBatch, LogPosition, LogScope, Storage, StorageError};
use aft_store_open::StorageKind;

/// A group of items is written at the same time. It ends with this number of items, or with this size of their values.
const GROUP_ITEMS: usize = 256;
const GROUP_BYTES: u64 = 16 << 20;
/// How often one commit removes the marks of the horizon before it gives up.
const UNMARKINGS_MAX: usize = 8;

/// Writes an export to the configured store, which must be empty unless `resume` is set.
pub fn import(
    config: &Config,
    input: impl BufRead,
    resume: bool,
    progress: impl FnMut(&Totals),
) -> Result<Totals, TransferError> {
    let items = stream::Reader::begin(input)?;
    let store = OpenStore::to_fill(config)?;
    let has_data =
        !store.block_on(is_empty(&*store.storage)).map_err(TransferError::Destination)?;
    let is_embedded = config.store.kind == StorageKind::Embedded;
    let mark = is_embedded.then(|| Mark::of("import", &config.store.data_dir));
    if has_data && !resume {
        return Err(TransferError::NotEmpty);
    }
    match &mark {
        Some(mark) if !has_data => mark.set("")?,
        Some(mark) if mark.checkpoint().is_none() => return Err(TransferError::NotResumable),
        _ => {}
    }
    let totals = copy(items, &store, has_data, |_| Ok(()), progress)?;
    mark.map_or(Ok(()), |mark| mark.remove())?;
    Ok(totals)
}

async fn is_empty(store: &dyn Storage) -> Result<bool, StorageError> {
    let mut position = LogPosition::default();
    loop {
        let page = patiently(|| store.commits_since(&position, LogScope::All)).await?;
        let is_empty = page.commits.is_empty() && page.damaged == 0;
        if page.end || !is_empty {
            return Ok(is_empty);
        }
        position = page.next;
    }
}

/// Writes all items. Calls `reached` for a checkpoint when all items before the checkpoint are durable. With
/// `must_overlap`, no value is written unless the store has one of the first commits already.
pub(super) fn copy(
    items: impl Iterator<Item = Item>,
    store: &OpenStore,
    mut must_overlap: bool,
    mut reached: impl FnMut(&str) -> Result<(), TransferError>,
    mut progress: impl FnMut(&Totals),
) -> Result<Totals, TransferError> {
    let (mut totals, mut group, mut written_bytes) = (Totals::default(), Vec::new(), 0);
    let mut last_items = Vec::new();
    let mut restorer = Restorer::new(store);
    for item in items {
        let item = item?;
        totals.add(&item);
        let Some(item) = restorer.take(item)? else {
            // A store that may be the wrong one gets no direct writes, either.
            if restorer.is_full() && !must_overlap {
                restorer.flush()?;
                progress(&totals);
            }
            continue;
        };
        let checkpoint = match item {
            SnapshotItem::Checkpoint(checkpoint) => Some(checkpoint),
            // A store that may be the wrong one stays as it is. Any other one must keep the first commits for these times.
            SnapshotItem::Times(_) if !must_overlap => {
                write_group(store, vec![item], &mut must_overlap)?;
                None
            }
            // The mark for ids would refuse old outcomes, and an old commit removes all marks.
            SnapshotItem::Times(_) | SnapshotItem::ForgottenBefore(_) => {
                last_items.push(item);
                None
            }
            item => {
                group.push(item);
                None
            }
        };
        let is_full = group.len() == GROUP_ITEMS || totals.bytes - written_bytes >= GROUP_BYTES;
        if is_full || checkpoint.is_some() {
            write_group(store, std::mem::take(&mut group), &mut must_overlap)?;
            written_bytes = totals.bytes;
            progress(&totals);
        }
        checkpoint.map_or(Ok(()), |checkpoint| reached(&checkpoint))?;
    }
    write_group(store, group, &mut must_overlap)?;
    restorer.flush()?;
    for set in restorer.sets() {
        write_group(store, vec![set?], &mut must_overlap)?;
    }
    last_items.iter().try_for_each(|item| store.block_on(write(&*store.storage, item)))?;
    Ok(totals)
}

fn write_group(
    store: &OpenStore,
    group: Vec<SnapshotItem>,
    must_overlap: &mut bool,
) -> Result<(), TransferError> {
    let with_values = group.iter().filter_map(|item| match item {
        SnapshotItem::Commit(batch) if !batch.values.is_empty() => Some(&*batch.commit),
        _ => None,
    });
    // An import writes a group only after the one before. So an interrupted import has left a commit of its first values.
    if with_values.clone().next().is_some() && std::mem::take(must_overlap) {
        store.block_on(expect_any(&*store.storage, with_values))?;
    }
    let each = group.iter().map(|item| write(&*store.storage, item));
    store.block_on(futures_util::future::join_all(each)).into_iter().collect()
}

async fn expect_any(
    store: &dyn Storage,
    commits: impl Iterator<Item = &Commit>,
) -> Result<(), TransferError> {
    for commit in commits {
        let id = commit.version.writer.transaction_id();
        let stored = patiently(|| store.outcome(&id)).await.map_err(TransferError::Destination)?;
        if expect(commit, stored).is_ok() {
            return Ok(());
        }
    }
    Err(TransferError::NotResumable)
}

async fn write(store: &dyn Storage, item: &SnapshotItem) -> Result<(), TransferError> {
    let failed = TransferError::Destination;
    match item {
        SnapshotItem::Commit(batch) => {
            let outcome = patiently(|| commit_old(store, batch)).await.map_err(failed)?;
            expect(&batch.commit, Some(outcome))?;
            publish(store, batch).await.map_err(failed)
        }
        SnapshotItem::Received(commit) => {
            let id = commit.version.writer.transaction_id();
            expect(commit, patiently(|| store.outcome(&id)).await.map_err(failed)?)
        }
        SnapshotItem::Aborted(id) => match patiently(|| store.settle_aborted(id)).await {
            // A store that has forgotten an id lets the id take no effect, either.
            Ok(Outcome::Aborted) | Err(StorageError::Forgotten(_)) => Ok(()),
            Ok(Outcome::Committed(_)) => Err(TransferError::Mismatch(id.to_string())),
            Err(error) => Err(failed(error)),
        },
        SnapshotItem::ForgottenBefore(time) => {
            // Nothing would take a mark in the future back from a shared store, and it would refuse each new id.
            let latest = if store.profile().is_shared { Timestamp(wall_ns()) } else { *time };
            patiently(|| horizon::keep_forgotten(store, latest.min(*time))).await.map_err(failed)
        }
        SnapshotItem::Times(times) => {
            patiently(|| horizon::keep_times(store, *times)).await.map_err(failed)
        }
        SnapshotItem::Checkpoint(_) => Ok(()),
    }
}

/// Writes a commit with its old timestamp. A sidecar that has used the empty store has left marks, which would refuse it. Sidecars
/// set them again, and then look up what they may have missed.
async fn commit_old(store: &dyn Storage, batch: &CommitBatch) -> Result<Outcome, StorageError> {
    // A running sidecar may set the marks again before the next try.
    for _ in 0..UNMARKINGS_MAX {
        match store.commit(batch.clone()).await {
            Err(StorageError::Forgotten(_)) => {}
            answer => return answer,
        }
        horizon::change(store, Horizon::without_marks).await?;
    }
    store.commit(batch.clone()).await
}

/// Checks that the store has a commit with all its keys. An earlier copy may have had more keys.
fn expect(commit: &Commit, stored: Option<Outcome>) -> Result<(), TransferError> {
    match stored {
        Some(Outcome::Committed(stored))
            if stored.version == commit.version
                && commit.keys.iter().all(|written| stored.written(&written.key).is_some()) =>
        {
            Ok(())
        }
        _ => Err(TransferError::Mismatch(commit.version.writer.transaction_id().to_string())),
    }
}

/// Makes the values readable for programs that use the store without a sidecar.
async fn publish(store: &dyn Storage, batch: &CommitBatch) -> Result<(), StorageError> {
    if store.profile().has_plain_keys {
        patiently(|| store.publish_commit(batch)).await?;
    }
    Ok(())
}
