//! Reads all items of the configured store.

use std::sync::Arc;

use super::log_walk::LogWalk;
use super::{Item, TransferError, handout};
use crate::offline::{OfflineError, OpenStore, patiently};
use aft_config::Config;
use aft_store_open::StorageKind;

/// The items of a store. The store stays open until this value is dropped.
pub(super) struct Source {
    // Declared first: the items must be dropped before their store is closed.
    items: Box<dyn Iterator<Item = Item>>,
    store: Option<Arc<OpenStore>>,
}

impl Source {
    /// Opens a store as [`open`](Self::open) does, unless a copy would lack keys that its sidecars read. With `commits_only`, the
    /// user does without these keys.
    pub(super) fn to_copy(
        config: &Config,
        checkpoint: &str,
        commits_only: bool,
    ) -> Result<Self, TransferError> {
        if commits_only {
            return Self::open(config, checkpoint);
        }
        let store = &config.store;
        let has_original = match store.kind {
            StorageKind::Redis => store.redis.original,
            StorageKind::S3 => store.s3.original,
            StorageKind::DynamoDb => store.dynamodb.original.is_some(),
            _ => false,
        };
        if has_original {
            return Err(TransferError::Original(store.kind.name()));
        }
        let source = Self::open(config, checkpoint)?;
        if let Some(store) = &source.store {
            let unlisted = store.block_on(patiently(|| store.storage.unlisted_values()));
            if let Some(what) = unlisted.map_err(TransferError::of_source)? {
                return Err(TransferError::Unlisted(what));
            }
        }
        Ok(source)
    }

    /// `checkpoint` is empty, or comes from an earlier snapshot of an embedded store.
    pub(super) fn open(config: &Config, checkpoint: &str) -> Result<Self, TransferError> {
        let store = match OpenStore::to_read(config) {
            Err(OfflineError::InUse(_)) => {
                let items = handout::request(&config.store.data_dir, checkpoint)?;
                return Ok(Self { items: Box::new(items), store: None });
            }
            opened => Arc::new(opened?),
        };
        let items: Box<dyn Iterator<Item = Item>> = match store.storage.snapshot(checkpoint) {
            Some(snapshot) => {
                let snapshot = snapshot.map_err(TransferError::of_source)?;
                Box::new(snapshot.map(|item| item.map_err(TransferError::of_source)))
            }
            None => Box::new(LogWalk::begin(store.clone())?),
        };
        Ok(Self { items, store: Some(store) })
    }
}

impl Iterator for Source {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        self.items.next()
    }
}
