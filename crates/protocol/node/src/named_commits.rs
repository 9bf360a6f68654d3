//! Finds commits that a token only names, because their write sets do not fit into it, and commits that the store has lost.

use std::cmp::Ordering;
use std::sync::Arc;

use aft_core::{Commit, Key, Outcome, Timestamp, Version};
use aft_storage::{OlderVersion, Storage, StorageError};

/// The commit of each version, with all its keys. `None` if the store does not have it any more.
pub(crate) async fn find(
    store: &dyn Storage,
    versions: &[(Key, Version)],
) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
    let mut found = by_keys(store, versions).await?;
    for (found, (key, version)) in found.iter_mut().zip(versions) {
        found.take_if(|commit| commit.version != *version || !commit.is_whole());
        // A store that knows only latest versions still has the commit as the outcome of its id, unless that is old.
        if found.is_none()
            && let Some(Outcome::Committed(commit)) =
                store.outcome(&version.writer.transaction_id()).await?
            && commit.version == *version
            && commit.written(key).is_some()
        {
            *found = Some(commit);
        }
    }
    Ok(found)
}

/// Whether the store has lost one of these versions with its commit. It has forgotten no outcome since `outcomes_from`.
pub(crate) async fn any_undone(
    store: &dyn Storage,
    versions: &[(Key, Version)],
    outcomes_from: Timestamp,
) -> Result<bool, StorageError> {
    let keys: Vec<_> = versions.iter().map(|(key, _)| key.clone()).collect();
    for (latest, (_, version)) in store.latest_versions(&keys).await?.iter().zip(versions) {
        let is_explained = match latest.as_ref().map(|latest| &latest.version).cmp(&Some(version)) {
            Ordering::Equal => true,
            // The key may have been written after the loss. Only the outcome tells, and an old one may be forgotten.
            Ordering::Greater => version.timestamp < outcomes_from,
            // Some stores raise a latest version only after the commit.
            Ordering::Less => false,
        };
        let id = version.writer.transaction_id();
        // The id of a lost commit may have committed again, with other values.
        let is_its_commit = |outcome| matches!(outcome, Outcome::Committed(commit) if commit.version.timestamp == version.timestamp);
        if !is_explained && !store.outcome(&id).await?.is_some_and(is_its_commit) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// For each version, the commit that is most likely to have written it.
async fn by_keys(
    store: &dyn Storage,
    versions: &[(Key, Version)],
) -> Result<Vec<Option<Arc<Commit>>>, StorageError> {
    if !store.profile().index_is_cache {
        let keys: Vec<_> = versions.iter().map(|(key, _)| key.clone()).collect();
        return store.latest_versions(&keys).await;
    }
    let bound = |version: &Version| Timestamp(version.timestamp.0.saturating_add(1));
    let wanted: Vec<_> = versions.iter().map(|(key, one)| (key.clone(), bound(one))).collect();
    let commit_of = |older| match older {
        OlderVersion::Committed(commit) => Some(commit),
        OlderVersion::Never | OlderVersion::Collected => None,
    };
    Ok(store.older_versions(&wanted).await?.into_iter().map(commit_of).collect())
}
