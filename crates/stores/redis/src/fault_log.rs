//! Writes faults to the log: each kind once, and again after a while.
//!
//! The store repeats a failed operation until its time limit. The client then only learns that the outcome is unknown.
//! So the log has to show the server's own message.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Fault, FaultKind, Result, Server};

/// Time after which a kind of fault is logged again.
const SILENCE: Duration = Duration::from_secs(60);
/// Largest number of kinds that are remembered. The server chooses the names of the kinds, so their number has no limit.
const KINDS_MAX: usize = 64;
/// Largest number of characters of one message in the log.
const TEXT_MAX: usize = 300;

/// The kinds of faults that were logged, with the time since boot.
pub(super) type Logged = Mutex<BTreeMap<String, Duration>>;

impl Server {
    /// Logs a fault, and returns `result` unchanged. A reply of an unexpected form may belong to another request, and so may
    /// all later replies on that connection. So the store then replaces all connections.
    pub fn noted<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|fault| {
            if fault.kind == FaultKind::Mismatch {
                self.reconnect();
            }
            // A server that finds a conflict works as it should.
            use FaultKind::{Behind, Conflict, Early, Stale, Wide};
            if !matches!(fault.kind, Conflict | Early | Stale | Behind | Wide) {
                self.log("an operation failed", fault.group(), &fault.why);
            }
        })
    }

    /// Returns the decoded data. Logs and counts damaged data and returns `None`, so that one damaged entry does not
    /// block the others.
    pub fn readable<T>(&self, read: Result<T>) -> Option<T> {
        let damaged = |Fault { why, .. }: &Fault| {
            self.damaged.fetch_add(1, Ordering::Relaxed);
            self.log("skipping an entry that cannot be read", why, why);
        };
        read.inspect_err(damaged).ok()
    }

    /// Logs a message, unless one of the same kind was logged a short time ago.
    fn log(&self, what: &str, kind: &str, why: &str) {
        let now = self.options.runtime.since_boot();
        let mut logged = self.logged.lock();
        logged.retain(|_, at| now.saturating_sub(*at) < SILENCE);
        if logged.len() < KINDS_MAX && !logged.contains_key(kind) {
            logged.insert(kind.to_owned(), now);
            let why: String = why.chars().take(TEXT_MAX).collect();
            tracing::warn!(
                event = "store.request_failed",
                code = "STORE_UNAVAILABLE",
                "Redis at {}: {what}: {why}",
                self.options.servers
            );
        }
    }
}
