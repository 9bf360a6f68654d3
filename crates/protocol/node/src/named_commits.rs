//! Finds commits that a token only names, because their write sets do not fit into it.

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
