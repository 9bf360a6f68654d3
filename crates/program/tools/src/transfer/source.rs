//! Reads all items of the configured store.

use std::sync::Arc;

use super::direct::{DirectWalk, Gaps};
use super::log_walk::LogWalk;
use super::{CopyOptions, Item, Required, TransferError, handout};
use crate::offline::{OfflineError, OpenStore, patiently};
use aft_config::Config;
use aft_store_open::StorageKind;

/// The items of a store. The store stays open until this value is dropped.
pub(super) struct Source {
    // Declared first: the items must be dropped before their store is closed.
    items: Items,
    store: Option<Arc<OpenStore>>,
}

enum Items {
    Snapshot(Box<dyn Iterator<Item = Item>>),
    Log(Box<LogWalk>),
}

impl Source {
    /// Opens a store as [`open`](Self::open) does, and adds the directly written values that can be found. Fails if a copy may
    /// lack keys that the sidecars read, unless the user accepts that.
    pub(super) fn to_copy(
        config: &Config,
        checkpoint: &str,
        options: &CopyOptions,
    ) -> Result<Self, TransferError> {
        let store = &config.store;
        let direct = (store.kind == StorageKind::Anna).then(|| DirectWalk::new(options));
        if direct.is_none() && !options.keys.is_empty() {
            return Err(TransferError::KeysWithoutAnna);
        }
        if options.required != Required::Everything {
            return Self::open_with(config, checkpoint, direct);
        }
        let has_original = match store.kind {
            StorageKind::Redis => store.redis.original,
            StorageKind::S3 => store.s3.original,
            StorageKind::DynamoDb => store.dynamodb.original.is_some(),
            _ => false,
        };
        if has_original {
            return Err(TransferError::Original(store.kind.name()));
        }
        let source = Self::open_with(config, checkpoint, direct)?;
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
        Self::open_with(config, checkpoint, None)
    }

    fn open_with(
        config: &Config,
        checkpoint: &str,
        direct: Option<DirectWalk>,
    ) -> Result<Self, TransferError> {
        let store = match OpenStore::to_read(config) {
            Err(OfflineError::InUse(_)) => {
                let items = handout::request(&config.store.data_dir, checkpoint)?;
                return Ok(Self { items: Items::Snapshot(Box::new(items)), store: None });
            }
            opened => Arc::new(opened?),
        };
        let items = match store.storage.snapshot(checkpoint) {
            Some(snapshot) => {
                let snapshot = snapshot.map_err(TransferError::of_source)?;
                Items::Snapshot(Box::new(
                    snapshot.map(|item| item.map_err(TransferError::of_source)),
                ))
            }
            None => Items::Log(Box::new(LogWalk::begin(store.clone(), direct)?)),
        };
        Ok(Self { items, store: Some(store) })
    }

    /// Closes the store, and says which directly written values the items have lacked.
    pub(super) fn into_gaps(mut self) -> Gaps {
        match &mut self.items {
            Items::Snapshot(_) => Gaps::default(),
            Items::Log(walk) => walk.take_gaps(),
        }
    }
}

impl Iterator for Source {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        match &mut self.items {
            Items::Snapshot(items) => items.next(),
            Items::Log(walk) => walk.next(),
        }
    }
}
