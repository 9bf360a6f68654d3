//! Lets the commits of this process change the claims on the same key one after the other. Each change makes all changes fail that
//! are based on an earlier state. So without turns, few of many commits on one key would get on.

use tokio::sync::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_64;

use aft_core::Key;

/// Number of locks. Keys with equal hashes share a lock, which costs a little time only.
const LOCKS: u64 = 256;

/// The locks of all keys.
#[derive(Debug)]
pub(super) struct Turns(Vec<Mutex<()>>);

impl Default for Turns {
    fn default() -> Self {
        Self((0..LOCKS).map(|_| Mutex::default()).collect())
    }
}

impl Turns {
    /// Waits until no other commit of this process changes the claims on the key. Also returns whether there was one: the claims
    /// must then be read again.
    pub(super) async fn enter(&self, key: &Key) -> (MutexGuard<'_, ()>, bool) {
        let lock = usize::try_from(xxh3_64(key.as_str().as_bytes()) % LOCKS).unwrap_or_default();
        match self.0[lock].try_lock() {
            Ok(turn) => (turn, false),
            Err(_) => (self.0[lock].lock().await, true),
        }
    }
}
