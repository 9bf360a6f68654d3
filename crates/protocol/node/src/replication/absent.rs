//! Keys that had no value in the store a moment ago.

use std::collections::VecDeque;
use std::time::Duration;

use foldhash::fast::FixedState;

use aft_core::{Key, Map};

const ABSENT_KEYS_MAX: usize = 65_536;
/// Most bytes of keys in [`Absent`].
const ABSENT_BYTES_MAX: usize = 8 << 20;

/// Keys that had no value a moment ago. With them, a client that polls for a missing key does not cause a store request
/// each time.
#[derive(Debug)]
pub(crate) struct Absent {
    until: Map<Key, Duration>,
    order: VecDeque<(Duration, Key)>,
    /// Size of the keys in `order`, in bytes.
    bytes: usize,
    keep: Duration,
}

impl Absent {
    pub(crate) fn new(keep: Duration, hasher: &FixedState) -> Self {
        Self { until: Map::with_hasher(hasher.clone()), order: VecDeque::new(), bytes: 0, keep }
    }

    pub(crate) fn note(&mut self, key: Key, elapsed: Duration) {
        let until = elapsed + self.keep;
        self.until.insert(key.clone(), until);
        self.bytes += key.as_str().len();
        self.order.push_back((until, key));
        while self.order.len() > ABSENT_KEYS_MAX
            || self.bytes > ABSENT_BYTES_MAX
            || self.order.front().is_some_and(|(until, _)| *until <= elapsed)
        {
            let Some((expired, key)) = self.order.pop_front() else {
                break;
            };
            self.bytes -= key.as_str().len();
            if self.until.get(&key) == Some(&expired) {
                self.until.remove(&key);
            }
        }
    }

    /// Drops all keys, and keeps later ones for this time.
    pub(crate) fn keep_for(&mut self, keep: Duration) {
        self.until.clear();
        self.keep = keep;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.until.is_empty()
    }

    /// Removes a key that was just written.
    pub(crate) fn forget(&mut self, key: &Key) {
        self.until.remove(key);
    }

    pub(crate) fn contains(&self, key: &Key, elapsed: Duration) -> bool {
        self.until.get(key).is_some_and(|until| elapsed < *until)
    }
}
