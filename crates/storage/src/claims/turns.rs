//! Lets the commits of this process change the claims on the same key one after the other. Each change makes all changes fail that
//! are based on an earlier state. So without turns, few of many commits on one key would get on.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, OwnedMutexGuard};

use aft_core::Key;

/// Number of locks below which the unused ones stay.
const LOCKS_KEPT: usize = 64;

/// A lock for each key in use. If keys shared a lock, the keys of one commit would wait for each other.
#[derive(Debug, Default)]
pub(super) struct Turns(parking_lot::Mutex<Locks>);

#[derive(Debug, Default)]
struct Locks {
    by_key: BTreeMap<Key, Weak<Mutex<()>>>,
    /// Number of locks after the last removal of the unused ones.
    in_use: usize,
}

impl Locks {
    fn of(&mut self, key: &Key) -> Arc<Mutex<()>> {
        if let Some(lock) = self.by_key.get(key).and_then(Weak::upgrade) {
            return lock;
        }
        if self.by_key.len() > LOCKS_KEPT + 2 * self.in_use {
            self.by_key.retain(|_, lock| lock.strong_count() > 0);
            self.in_use = self.by_key.len();
        }
        let lock = Arc::default();
        self.by_key.insert(key.clone(), Arc::downgrade(&lock));
        lock
    }
}

impl Turns {
    /// Waits until no other commit of this process changes the claims on the key. Also returns whether there was one: the claims
    /// must then be read again.
    pub(super) async fn enter(&self, key: &Key) -> (OwnedMutexGuard<()>, bool) {
        let lock = self.0.lock().of(key);
        match lock.clone().try_lock_owned() {
            Ok(turn) => (turn, false),
            Err(_) => (lock.lock_owned().await, true),
        }
    }
}
