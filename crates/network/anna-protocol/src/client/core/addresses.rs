//! A bounded cache of the storage threads that keep each key, as the routing tier named them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use foldhash::fast::FixedState;
use smallvec::SmallVec;

/// Endpoint of a thread of the store. Equal endpoints share one text; see [`Peers`](super::peers).
pub(super) type Addr = Arc<str>;
/// Endpoints of a key's replicas.
pub(super) type Addrs = SmallVec<Addr, 1>;

struct Entry {
    addrs: Addrs,
    /// Whether the entry was used since the clock hand last passed it.
    used: bool,
}

/// Evicts roughly the entries that have been unused for longest, by the *clock* algorithm: a hand goes round the
/// entries and evicts the first one that was not used since the hand last passed it.
pub(super) struct AddressCache {
    entries: HashMap<Arc<str>, Entry, FixedState>,
    /// All keys of `entries` in the order of the clock hand, and some keys that were removed from `entries`.
    hand: VecDeque<Arc<str>>,
    entries_max: usize,
    /// Number of replicas of the last inserted key.
    replicas_last: usize,
}

impl AddressCache {
    pub(super) fn new(entries_max: usize) -> Self {
        let (entries, hand) = (HashMap::default(), VecDeque::new());
        Self { entries, hand, entries_max: entries_max.max(1), replicas_last: 0 }
    }

    pub(super) fn get(&mut self, key: &str) -> Option<&Addrs> {
        let entry = self.entries.get_mut(key)?;
        entry.used = true;
        Some(&entry.addrs)
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.entries.contains_key(key)
    }

    pub(super) fn insert(&mut self, key: Arc<str>, addrs: Addrs) {
        // While a server is out of the ring, the routing tier names fewer replicas. When it is back, Anna reports such a short
        // route as wrong only for keys that the asked thread has seen.
        if std::mem::replace(&mut self.replicas_last, addrs.len()) < addrs.len() {
            self.entries.retain(|_, entry| entry.addrs.len() >= addrs.len());
        }
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.addrs = addrs;
            return;
        }
        while self.entries.len() >= self.entries_max {
            self.forget_one();
        }
        self.hand.push_back(key.clone());
        self.entries.insert(key, Entry { addrs, used: false });
        if self.hand.len() > 2 * self.entries_max {
            self.hand = self.entries.keys().cloned().collect();
        }
    }

    pub(super) fn remove(&mut self, key: &str) {
        self.entries.remove(key);
    }

    /// Removes addresses that have proved wrong, unless the cache already has newer addresses for the key.
    pub(super) fn remove_if(&mut self, key: &str, addrs: &Addrs) {
        if self.entries.get(key).is_some_and(|entry| entry.addrs == *addrs) {
            self.entries.remove(key);
        }
    }

    /// Removes the entries of all keys that the given thread keeps.
    pub(super) fn remove_all_at(&mut self, addr: &Addr) {
        self.entries.retain(|_, entry| !entry.addrs.contains(addr));
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    fn forget_one(&mut self) {
        while let Some(key) = self.hand.pop_front() {
            match self.entries.get_mut(&key) {
                None => {}
                Some(entry) if entry.used => {
                    entry.used = false;
                    self.hand.push_back(key);
                }
                Some(_) => {
                    self.entries.remove(&key);
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Arc<str> {
        format!("key {number}").into()
    }

    #[test]
    fn what_is_used_stays_and_the_rest_makes_room() {
        let mut cache = AddressCache::new(10);
        for number in 0..1_000 {
            cache.insert(key(number), SmallVec::new());
            assert!(cache.get(&key(0)).is_some(), "forgotten after {number}");
            assert!(cache.len() <= 10 && cache.hand.len() <= 20);
        }
        assert!(cache.contains(&key(999)) && !cache.contains(&key(500)));
    }

    #[test]
    fn short_routes_leave_when_a_server_is_back_in_the_ring() {
        let route = |names: &[&str]| names.iter().map(|&name| Addr::from(name)).collect();
        let mut cache = AddressCache::new(10);
        cache.insert(key(0), route(&["a", "b"]));
        cache.insert(key(1), route(&["a"]));
        assert!(cache.contains(&key(1)));
        cache.insert(key(2), route(&["a", "b"]));
        assert!(cache.contains(&key(0)) && !cache.contains(&key(1)));
    }

    #[test]
    fn keys_that_come_and_go_leave_nothing() {
        let mut cache = AddressCache::new(10);
        for number in 0..1_000 {
            cache.insert(key(number % 3), SmallVec::new());
            cache.remove(&key(number % 3));
            assert!(cache.hand.len() <= 20);
        }
        assert_eq!(cache.len(), 0);
    }
}
