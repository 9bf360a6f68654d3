//! All values of a server, in memory.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

use super::value::Value;
use aft_wire::anna::LatticeType;

/// Holds all values. A server with a disk copies new writes to it: see `drain_unsaved`.
#[derive(Default)]
pub struct Store {
    values: HashMap<String, Value>,
    /// Keys that were written and are not on the disk yet. `None` without a disk.
    unsaved: Option<BTreeSet<String>>,
}

impl Store {
    /// Creates the store of a server with a disk. `values` are the values on the disk.
    #[cfg(feature = "server")]
    pub(super) fn on_disk(values: HashMap<String, Value>) -> Self {
        Self { values, unsaved: Some(BTreeSet::new()) }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        self.values.get(key)
    }

    /// Merges a write into the key's value. Returns false if the write has no lattice type or another type than the
    /// key.
    ///
    /// A payload that cannot be decoded counts as the least value of its type. The key still gets this type.
    pub(super) fn put(&mut self, key: &str, kind: LatticeType, payload: Bytes) -> bool {
        let written = Value::decode(kind, payload).unwrap_or_else(|_| Value::bottom(kind));
        let (Some(written), Some(bottom)) = (written, Value::bottom(kind)) else {
            return false;
        };
        let was_merged = match self.values.get_mut(key) {
            Some(value) => value.merge(written),
            None => {
                let mut value = bottom;
                let was_merged = value.merge(written);
                self.values.insert(key.to_owned(), value);
                was_merged
            }
        };
        if let Some(unsaved) = self.unsaved.as_mut().filter(|_| was_merged) {
            unsaved.insert(key.to_owned());
        }
        was_merged
    }

    /// Removes the keys that are not on the disk yet from the list of these keys. Returns them with their values, or
    /// without a value if a key was removed.
    #[cfg(feature = "server")]
    pub(super) fn drain_unsaved(&mut self) -> impl Iterator<Item = (String, Option<&Value>)> {
        let unsaved = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        unsaved.into_iter().map(|key| {
            let value = self.values.get(&key);
            (key, value)
        })
    }

    /// Removes all values.
    pub(super) fn forget(&mut self) {
        let forgotten = std::mem::take(&mut self.values);
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.extend(forgotten.into_keys());
        }
    }

    /// Removes the values of some keys.
    pub(super) fn lose(&mut self, is_lost: impl Fn(&str) -> bool) {
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.extend(self.values.keys().filter(|key| is_lost(key)).cloned());
        }
        self.values.retain(|key, _| !is_lost(key));
    }

    /// All keys that have a value, including an empty value.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.values.keys().map(String::as_str)
    }

    /// Number of keys that have a value, including an empty value.
    pub(super) fn key_count(&self) -> usize {
        self.values.len()
    }

    /// Number of keys whose value reads as missing. The duration grows with the size of the store.
    pub(super) fn deleted_count(&self) -> usize {
        self.values.values().filter(|value| value.reads_as_missing()).count()
    }

    /// Size of all keys and payloads, in bytes. The duration grows with the size of the store.
    pub(super) fn bytes(&self) -> usize {
        self.values.iter().map(|(key, value)| key.len() + value.encode().len()).sum()
    }
}
