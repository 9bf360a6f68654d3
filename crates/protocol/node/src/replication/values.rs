//! The value cache: values of committed versions, which never change.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use foldhash::fast::FixedState;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use quick_cache::{Equivalent, Weighter};

use aft_core::{Key, Version};

/// Memory of a cache entry without its key and value, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 160;
/// Most cached keys that are returned at once. A list of millions of keys would block the worker.
const KEYS_TOLD_MAX: usize = 1 << 16;
/// The values that this node has overwritten take at most one in this many bytes of the cache.
const OVERWRITTEN_SHARE: u64 = 16;
/// Most overwritten values that are listed. Smaller values than this allows would cost more in the list than they free.
const OVERWRITTEN_MAX: u64 = 16_384;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Slot(Key, Version);

struct SlotRef<'a>(&'a Key, &'a Version);

impl Hash for SlotRef<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
        self.1.hash(state);
    }
}

impl Equivalent<Slot> for SlotRef<'_> {
    fn equivalent(&self, slot: &Slot) -> bool {
        *self.0 == slot.0 && *self.1 == slot.1
    }
}

#[derive(Debug, Clone)]
struct ByBytes;

impl Weighter<Slot, Bytes> for ByBytes {
    fn weight(&self, slot: &Slot, value: &Bytes) -> u64 {
        weight(&slot.0, value)
    }
}

fn weight(key: &Key, value: &Bytes) -> u64 {
    (key.as_str().len() + value.len() + ENTRY_OVERHEAD_BYTES) as u64
}

/// The value cache, bounded in bytes.
pub(crate) struct Values {
    cache: Cache<Slot, Bytes, ByBytes, FixedState>,
    /// The overwritten values with their weights, oldest first.
    overwritten: VecDeque<(Slot, u64)>,
    overwritten_bytes: u64,
    overwritten_bytes_max: u64,
}

impl Values {
    pub(super) fn new(bytes_max: u64, hasher: &FixedState) -> Self {
        let cache = Cache::with(bytes_max, ByBytes, hasher.clone(), DefaultLifecycle::default());
        let overwritten_bytes_max = bytes_max / OVERWRITTEN_SHARE;
        Self { cache, overwritten: VecDeque::new(), overwritten_bytes: 0, overwritten_bytes_max }
    }

    pub(crate) fn get(&self, key: &Key, version: &Version) -> Option<Bytes> {
        self.cache.get(&SlotRef(key, version)).cloned()
    }

    /// Whether the value is cached. This question does not count as a use of the value.
    pub(crate) fn has(&self, key: &Key, version: &Version) -> bool {
        self.cache.contains_key(&SlotRef(key, version))
    }

    /// Like [`get`](Self::get), but this does not count as a use of the value.
    pub(super) fn peek(&self, key: &Key, version: &Version) -> Option<&Bytes> {
        self.cache.peek(&SlotRef(key, version))
    }

    /// Caches a copy. The value may be a slice of a much larger message, which would stay in memory without being counted.
    pub(crate) fn insert(&mut self, key: Key, version: Version, value: &Bytes) {
        if weight(&key, value) <= self.cache.capacity() {
            self.cache.insert(Slot(key, version), Bytes::copy_from_slice(value));
        }
    }

    /// Notes that a version has a successor. Only transactions that run already may still read it, and the store has it for them.
    /// Its memory serves new values soon, so that a sidecar under writes does not fill its cache with garbage.
    pub(super) fn note_overwritten(&mut self, key: &Key, version: &Version) {
        let Some(value) = self.cache.peek(&SlotRef(key, version)) else { return };
        let bytes = weight(key, value);
        if bytes < self.overwritten_bytes_max / OVERWRITTEN_MAX {
            return;
        }
        self.overwritten.push_back((Slot(key.clone(), version.clone()), bytes));
        self.overwritten_bytes += bytes;
        while self.overwritten_bytes > self.overwritten_bytes_max
            && let Some((oldest, bytes)) = self.overwritten.pop_front()
        {
            self.overwritten_bytes -= bytes;
            self.cache.remove(&oldest);
        }
    }

    /// Removes a version that no transaction needs.
    pub(super) fn remove(&mut self, key: &Key, version: &Version) {
        self.cache.remove(&SlotRef(key, version));
    }

    pub(super) fn clear(&mut self) {
        self.cache.clear();
    }

    /// The keys of the cached versions, one entry for each version, at most [`KEYS_TOLD_MAX`].
    pub(crate) fn keys(&self) -> Vec<Key> {
        self.cache.iter().map(|(slot, _)| slot.0.clone()).take(KEYS_TOLD_MAX).collect()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.cache.weight()
    }
}

#[cfg(test)]
mod tests {
    use aft_core::{AttemptId, Timestamp};

    use super::*;

    #[test]
    fn a_cached_value_keeps_no_larger_message_in_memory() {
        let mut values = Values::new(16 << 20, &FixedState::default());
        let version = Version { timestamp: Timestamp(1), writer: AttemptId::parse("t").unwrap() };
        let message = Bytes::from(vec![7; 8 << 20]);
        for length in [1, 100, 1 << 20] {
            let key = Key::parse(&format!("k{length}")).unwrap();
            values.insert(key.clone(), version.clone(), &message.slice(..length));
            assert!(message.is_unique(), "{length} bytes");
            assert_eq!(values.get(&key, &version), Some(message.slice(..length)));
        }
    }
}
