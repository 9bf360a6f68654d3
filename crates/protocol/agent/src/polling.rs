//! Follows the keys that a function has found missing, so that it can wait for one by asking again.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_api::v1::Entry;
use aft_calls::{Run, key_digest};

/// A function polls a key if it has missed it this often.
pub(crate) const MISSES_MIN: u32 = 20;
/// The time between two looks for a polled key outside of the transaction.
const LOOK_EACH: Duration = Duration::from_millis(50);

/// One key of a get.
#[derive(Clone, Copy)]
pub(crate) struct AskedKey {
    pub(crate) digest: u64,
    /// 0 if the executor has no version of the key.
    pub(crate) known_version: u64,
}

impl AskedKey {
    fn is_missing_in(self, entry: &Entry) -> bool {
        let is_known = self.known_version != 0 && entry.timestamp_ns == self.known_version;
        entry.value.is_none() && !is_known
    }
}

/// The misses of one function.
#[derive(Default)]
pub(crate) struct Polling {
    /// How often each key was missing, by its digest. The door limits the keys that a transaction reads.
    misses: BTreeMap<u64, u32>,
    /// A key has appeared during the call.
    pub(crate) has_waited: bool,
    /// As in the order.
    began_ns: u64,
    look_at: Duration,
    /// The polled key that had a value outside of the transaction, at a look since the last get.
    pub(crate) found_outside: Option<u64>,
}

impl Polling {
    pub(crate) fn new(run: &Run) -> Self {
        Self { has_waited: run.has_waited, began_ns: run.began_ns, ..Self::default() }
    }

    /// The next function has not missed what an earlier one has.
    pub(crate) fn begin_function(&mut self) {
        *self = Self { has_waited: self.has_waited, began_ns: self.began_ns, ..Self::default() };
    }

    pub(crate) fn has_missed(&self, digest: u64) -> bool {
        self.misses.contains_key(&digest)
    }

    /// The polled key among these, if it is time to look for it outside of the transaction.
    pub(crate) fn key_to_look_for(&mut self, now: Duration, keys: &[String]) -> Option<String> {
        if self.misses.is_empty() || now < self.look_at {
            return None;
        }
        let misses_of = |key: &&String| self.misses.get(&key_digest(key)).copied().unwrap_or(0);
        let polled =
            keys.iter().max_by_key(misses_of).filter(|key| misses_of(key) >= MISSES_MIN)?;
        self.look_at = now + LOOK_EACH;
        Some(polled.clone())
    }

    /// Notes what a get has returned for one key. Returns `true` if the key has a value that this transaction cannot see.
    pub(crate) fn note(&mut self, key: AskedKey, entry: &Entry) -> bool {
        let is_found_outside = self.found_outside.take_if(|found| *found == key.digest).is_some();
        if !key.is_missing_in(entry) {
            // A function that polls must read the same whether or not its first get has come too early.
            let is_new = self.began_ns != 0 && entry.timestamp_ns > self.began_ns;
            self.has_waited |= self.misses.remove(&key.digest).is_some() || is_new;
            return false;
        }
        let misses = self.misses.entry(key.digest).or_default();
        *misses = misses.saturating_add(1);
        is_found_outside
    }
}
