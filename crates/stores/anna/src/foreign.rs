//! Values that other programs have written under plain keys.
//!
//! Anna cannot say whether a value has changed without sending the value. So a large value stays in memory until the next maintenance
//! run. Anna cannot list the values either. So a sidecar that meets one leaves a mark, and an export knows that it would lack them.

use std::collections::HashMap;

use super::kv::KeyValue;
use super::objects::write_max;
use super::{AnnaStore, names, original, plain};
use aft_core::Key;
use aft_storage::{LatticeType, PlainValue, StorageError};

/// A smaller value is read anew each time.
const KEPT_BYTES_MIN: usize = 256 << 10;
/// The set in which Cloudburst names the keys of its functions.
pub(super) const FUNCTIONS: &str = "funcs/index-allfuncs";
/// The objects that prove foreign values, and what they prove.
const PROOFS: [(&str, &str); 3] = [
    (original::TRANSACTIONS, "data of the original AFT"),
    (FUNCTIONS, "functions and objects of Cloudburst"),
    (names::FOREIGN, "sets, or values that other programs have written"),
];

/// What this incarnation knows of foreign values.
#[derive(Default)]
pub(super) struct Foreign {
    kept: HashMap<Key, PlainValue>,
    kept_bytes: usize,
    /// Whether this incarnation has read or merged a foreign value.
    is_met: bool,
    /// Whether the store has confirmed the mark.
    is_marked: bool,
}

impl Foreign {
    pub(super) fn kept(&self, key: &Key) -> Option<PlainValue> {
        self.kept.get(key).cloned()
    }

    /// Takes note of a plain value that was read.
    pub(super) fn found(&mut self, key: &Key, plain: &PlainValue, bytes_max: usize) {
        if plain.published || !plain::may_be_written(key) {
            return;
        }
        self.meet();
        let bytes = plain.value.len();
        let fits = bytes >= KEPT_BYTES_MIN && self.kept_bytes + bytes <= bytes_max;
        if fits && plain.lattice == LatticeType::Lww && !self.kept.contains_key(key) {
            self.kept.insert(key.clone(), plain.clone());
            self.kept_bytes += bytes;
        }
    }

    pub(super) fn meet(&mut self) {
        self.is_met = true;
    }

    pub(super) fn forget_values(&mut self) {
        self.kept.clear();
        self.kept_bytes = 0;
    }

    fn needs_mark(&self) -> bool {
        self.is_met && !self.is_marked
    }
}

impl<K: KeyValue> AnnaStore<K> {
    /// Leaves the mark, if this incarnation has met a foreign value.
    pub(super) async fn mark_foreign(&self) -> Result<(), StorageError> {
        if self.foreign.lock().needs_mark() {
            write_max(&*self.kv, names::FOREIGN, 1).await?;
            self.foreign.lock().is_marked = true;
        }
        Ok(())
    }

    /// Says which foreign values the store is known to have.
    pub(super) async fn known_foreign(&self) -> Result<Option<&'static str>, StorageError> {
        for (name, what) in PROOFS {
            if self.kv.get(name).await?.is_some() {
                return Ok(Some(what));
            }
        }
        Ok(None)
    }
}
