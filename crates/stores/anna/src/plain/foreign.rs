//! Values that other programs have written under plain keys.
//!
//! Anna cannot say whether a value has changed without sending the value. So a large value stays in memory until the next maintenance
//! run. Anna cannot list the values either. So a sidecar that meets one leaves a mark, and an export knows that it would lack them.

use std::collections::HashMap;

use crate::kv::KeyValue;
use crate::objects::write_max;
use crate::{AnnaStore, names, plain::original};
use aft_core::Key;
use aft_storage::{LatticeType, PlainValue, StorageError};

/// A smaller value is read anew each time.
const KEPT_BYTES_MIN: usize = 256 << 10;
/// Begins the keys of Cloudburst's functions.
pub(crate) const CODE_PREFIX: &str = "funcs/";
/// The set in which Cloudburst names the keys of its functions.
pub(crate) const FUNCTIONS: &str = "funcs/index-allfuncs";
/// The set in which the adapter for Cloudburst names the keys of the DAGs.
pub(crate) const DAGS: &str = "aft-cloudburst/dags";
/// The objects that prove foreign values, and what they prove.
const PROOFS: [(&str, &str); 3] = [
    (original::TRANSACTIONS, "data of the original AFT"),
    (FUNCTIONS, "functions and objects of Cloudburst"),
    (names::FOREIGN, "sets, or values that other programs have written"),
];

/// What this incarnation knows of foreign values.
#[derive(Default)]
pub(crate) struct Foreign {
    kept: HashMap<Key, PlainValue>,
    kept_bytes: usize,
    /// Whether this incarnation has read or merged a foreign value.
    is_met: bool,
    /// Whether the store has confirmed the mark.
    is_marked: bool,
}

impl Foreign {
    pub(crate) fn kept(&self, key: &Key) -> Option<PlainValue> {
        self.kept.get(key).cloned()
    }

    /// Takes note of a foreign value that was read.
    pub(crate) fn found(&mut self, key: &Key, plain: &PlainValue, bytes_max: usize) {
        self.meet();
        // An executor keeps the code that it has read, so one outdated read would outlast the next maintenance run.
        if key.as_str().starts_with(CODE_PREFIX) {
            return;
        }
        let bytes = plain.value.len();
        let fits = bytes >= KEPT_BYTES_MIN && self.kept_bytes + bytes <= bytes_max;
        if fits && plain.lattice == LatticeType::Lww && !self.kept.contains_key(key) {
            self.kept.insert(key.clone(), plain.clone());
            self.kept_bytes += bytes;
        }
    }

    pub(crate) fn meet(&mut self) {
        self.is_met = true;
    }

    pub(crate) fn forget_values(&mut self) {
        self.kept.clear();
        self.kept_bytes = 0;
    }

    fn needs_mark(&self) -> bool {
        self.is_met && !self.is_marked
    }
}

impl AnnaStore {
    /// Leaves the mark, if this incarnation has met a foreign value, and lists the names of these values.
    pub(crate) async fn mark_foreign(&self) -> Result<(), StorageError> {
        if self.foreign.lock().needs_mark() {
            write_max(&*self.kv, names::FOREIGN, 1).await?;
            self.foreign.lock().is_marked = true;
        }
        // Each unanswered new page leaves questions in Anna that wait for the dead node.
        if self.outage.lock().cause().is_some() {
            return Ok(());
        }
        self.used_names.flush(&*self.kv, &self.name).await
    }
}

/// Says which foreign values the store is known to have.
///
/// # Errors
/// If Anna does not answer.
pub async fn known_foreign(kv: &dyn KeyValue) -> Result<Option<&'static str>, StorageError> {
    for (name, what) in PROOFS {
        if kv.get(name).await?.is_some() {
            return Ok(Some(what));
        }
    }
    Ok(None)
}
