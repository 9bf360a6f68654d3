//! The foreign values that running attempts have read.
//!
//! Another program may overwrite such a value at any time, and the store keeps no older one. So an attempt holds the value until it
//! ends, and a repeated read needs no store. Attempts that have read the same value share one copy.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;

use aft_core::{ForeignPin, Key};

/// Memory of a held value without the bytes of its key and its value.
const ENTRY_BYTES: usize = 256;
/// Least time between two searches for the values that no attempt holds any more.
const RECOUNT_EACH: Duration = Duration::from_secs(1);

/// The foreign values that one attempt has read on this node.
#[derive(Debug, Default)]
pub(crate) struct ForeignValues(BTreeMap<Key, (ForeignPin, Arc<Bytes>)>);

impl ForeignValues {
    /// The value of `key`, if the attempt holds the one that `pin` identifies.
    pub(crate) fn get(&self, key: &Key, pin: &ForeignPin) -> Option<Bytes> {
        let (held, value) = self.0.get(key)?;
        (held == pin).then(|| Bytes::clone(value))
    }
}

/// The foreign values that any attempt on this node holds, bounded in bytes.
#[derive(Debug)]
pub(crate) struct SharedForeignValues {
    /// Each value with its weight, by its key, timestamp and hash.
    values: BTreeMap<(Key, u64, u64), (Weak<Bytes>, usize)>,
    /// The weight of `values`. It includes the values that were released since the last recount.
    bytes: usize,
    bytes_max: usize,
    next_recount: Duration,
}

impl SharedForeignValues {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { values: BTreeMap::new(), bytes: 0, bytes_max, next_recount: Duration::ZERO }
    }

    /// Lets an attempt hold a value that it has read. If there is no room, a repeated read must find the value in the store.
    pub(crate) fn hold(
        &mut self,
        now: Duration,
        held: &mut ForeignValues,
        (key, pin): (&Key, &ForeignPin),
        value: &Bytes,
    ) {
        self.recount(now);
        let name = (key.clone(), pin.timestamp, pin.hash);
        let known = self.values.get(&name).and_then(|(shared, _)| shared.upgrade());
        if let Some(shared) = known.or_else(|| self.share(name, value)) {
            held.0.insert(key.clone(), (pin.clone(), shared));
        }
    }

    fn share(&mut self, name: (Key, u64, u64), value: &Bytes) -> Option<Arc<Bytes>> {
        if let Some((_, released)) = self.values.remove(&name) {
            self.bytes -= released;
        }
        let weight = name.0.as_str().len() + value.len() + ENTRY_BYTES;
        if self.bytes + weight > self.bytes_max {
            return None;
        }
        let shared = Arc::new(value.clone());
        self.values.insert(name, (Arc::downgrade(&shared), weight));
        self.bytes += weight;
        Some(shared)
    }

    fn recount(&mut self, now: Duration) {
        if now < self.next_recount {
            return;
        }
        self.next_recount = now + RECOUNT_EACH;
        self.values.retain(|_, (shared, _)| shared.strong_count() > 0);
        self.bytes = self.values.values().map(|(_, weight)| weight).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::key;

    const PIN: ForeignPin = ForeignPin { timestamp: 1, hash: 1 };

    fn reader(shared: &mut SharedForeignValues, name: &str, now: Duration) -> ForeignValues {
        let mut held = ForeignValues::default();
        shared.hold(now, &mut held, (&key(name), &PIN), &Bytes::from(vec![7; 1_000]));
        held
    }

    #[test]
    fn a_value_takes_room_once_and_only_while_an_attempt_holds_it() {
        let mut shared = SharedForeignValues::new(2_000);
        let first = [(); 3].map(|()| reader(&mut shared, "a", Duration::ZERO));
        assert!(first.iter().all(|held| held.get(&key("a"), &PIN).is_some()));
        assert_eq!(reader(&mut shared, "b", RECOUNT_EACH).get(&key("b"), &PIN), None);
        drop(first);
        assert!(reader(&mut shared, "b", RECOUNT_EACH * 2).get(&key("b"), &PIN).is_some());
    }
}
