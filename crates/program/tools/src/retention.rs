//! `aft retention`: shows or sets the times for which a store keeps garbage.

use crate::offline::{OfflineError, OpenStore, patiently};
use aft_config::{Config, node_config};
use aft_storage::StorageError;
use aft_storage::horizon::{self, Horizon};

/// Why the times cannot be read or set.
#[derive(Debug, thiserror::Error)]
pub enum RetentionError {
    /// The store cannot be opened.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// The store has no record of the times.
    #[error("this store keeps no times: each sidecar deletes garbage by its own options")]
    NotKept,
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StorageError),
}

/// Reads the horizon of the configured store.
pub fn show(config: &Config) -> Result<Horizon, RetentionError> {
    let found =
        OpenStore::to_read(config)?.run(async |store| patiently(|| horizon::read(store)).await);
    found?.ok_or(RetentionError::NotKept)
}

/// Replaces the stored times by those of the configuration, also by shorter ones. Returns the new horizon.
pub fn set(config: &Config) -> Result<Horizon, RetentionError> {
    let changed = OpenStore::to_sweep(config)?.run(async |store| {
        let retention = node_config(config, store, 0).retention().kept_by(store);
        patiently(|| horizon::change(store, |old| Horizon { retention, ..*old })).await
    });
    changed?.ok_or(RetentionError::NotKept)
}
