//! `aft backup`: copies a store into a directory, which is then an embedded store.
//!
//! A backup that was interrupted goes on with a new snapshot. It keeps the values that are still current, fetches the others,
//! and at the end deletes what the new snapshot lacks. So the result shows the moment of the last run.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_128;

use super::source::Source;
use super::unfinished::Mark;
use super::{Copied, CopyOptions, Totals, TransferError, import};
use crate::offline::OpenStore;
use aft_config::Config;
use aft_core::{Commit, Key};
use aft_storage::snapshot::SnapshotItem;
use aft_storage::{Garbage, LogPosition, LogScope, Storage, StorageError, Superseded, codec};
use aft_store_embedded::Owner;
use aft_store_open::StorageKind;

/// Copies the configured store into `directory`, which is new, empty, or holds an unfinished backup.
pub fn backup(
    config: &Config,
    options: &CopyOptions,
    directory: &Path,
    progress: impl FnMut(&Totals),
) -> Result<Copied, TransferError> {
    let mark = Mark::of("backup", directory);
    let checkpoint = mark.checkpoint();
    if checkpoint.is_none() && has_files(directory) {
        return Err(TransferError::Occupied(directory.to_owned()));
    }
    let mut source = Source::to_copy(config, checkpoint.as_deref().unwrap_or_default(), options)?;
    if checkpoint.is_none() {
        mark.set("")?;
    }
    let mut destination = config.clone();
    (destination.store.kind, destination.store.data_dir) =
        (StorageKind::Embedded, directory.into());
    let store = OpenStore::to_fill(&destination)?;
    // Only a backup that goes on can hold versions that the source no longer has.
    let mut current = checkpoint.map(|_| HashSet::new());
    let items = source.by_ref().inspect(|item| {
        let commit = match item {
            Ok(SnapshotItem::Commit(batch)) => &batch.commit,
            Ok(SnapshotItem::Received(commit)) => commit,
            _ => return,
        };
        if let Some(current) = &mut current {
            current.extend(commit.keys.iter().map(|written| name(&written.key, commit)));
        }
    });
    let totals = import::copy(items, &store, false, |checkpoint| mark.set(checkpoint), progress)?;
    let gaps = source.into_gaps();
    if let Some(current) = current {
        store.block_on(prune(&*store.storage, &current)).map_err(TransferError::Destination)?;
    }
    drop(store);
    keep_owner(config, directory)?;
    mark.remove()?;
    Ok(Copied { totals, gaps })
}

/// Gives root's copy to the owner of the store, so that the owner's sidecar can start on the copy. If the directory of the copy
/// belongs to another user than root, the copy belongs to that user already.
fn keep_owner(config: &Config, copy: &Path) -> Result<(), TransferError> {
    let has_owner = Owner::other_than_root(copy).is_some();
    if has_owner || config.store.kind != StorageKind::Embedded {
        return Ok(());
    }
    let given = Owner::other_than_root(&config.store.data_dir).map(|owner| owner.give(copy));
    given.unwrap_or(Ok(())).map_err(|source| TransferError::File { path: copy.into(), source })
}

fn has_files(directory: &Path) -> bool {
    let mut entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name() != "lost+found")
}

/// Names a version in 16 bytes.
fn name(key: &Key, commit: &Commit) -> u128 {
    xxh3_128(codec::version_name(key, &commit.version).as_bytes())
}

/// Deletes all versions that are not current.
async fn prune(store: &dyn Storage, current: &HashSet<u128>) -> Result<(), StorageError> {
    let superseded = |commit: Arc<Commit>| {
        let keys = commit.keys.iter().map(|written| written.key.clone());
        let keys: Vec<_> = keys.filter(|key| !current.contains(&name(key, &commit))).collect();
        let deletes_record = keys.len() == commit.keys.len();
        (!keys.is_empty()).then_some(Superseded { commit, keys, deletes_record })
    };
    let mut position = LogPosition::default();
    loop {
        let page = store.commits_since(&position, LogScope::All).await?;
        let superseded = page.commits.into_iter().filter_map(superseded).collect();
        store.collect(&Garbage { superseded, newest: Vec::new() }).await?;
        if page.end {
            return Ok(());
        }
        position = page.next;
    }
}
