//! The attempts of this process that are being committed with claims.
//!
//! The node may send a commit again while the first request for it still runs. If the second request found a conflict, the
//! first one could still decide the commit. So the requests for one attempt follow each other, and the store remembers how far
//! the earlier ones got.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use aft_core::{AttemptId, Timestamp, Version};

/// How far a commit got.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    /// The commit does not have all claims. No request that decides it was sent.
    #[default]
    Unclaimed,
    /// The commit has got all claims after this number of failovers, and may be decided.
    InDoubt { failovers: u64 },
}

type Shared = Arc<tokio::sync::Mutex<Standing>>;

/// All attempts that are being committed, or whose last request was not confirmed.
#[derive(Debug, Default)]
pub(super) struct ClaimingAttempts(Mutex<BTreeMap<AttemptId, (Timestamp, Shared)>>);

/// The only running request for an attempt.
pub(super) struct ClaimingAttempt<'a> {
    all: &'a ClaimingAttempts,
    writer: &'a AttemptId,
    pub standing: OwnedMutexGuard<Standing>,
}

impl ClaimingAttempts {
    /// Waits until no other request for the attempt runs.
    pub(super) async fn enter<'a>(&'a self, version: &'a Version) -> ClaimingAttempt<'a> {
        let shared = {
            let new = || (version.timestamp, Shared::default());
            self.0.lock().entry(version.writer.clone()).or_insert_with(new).1.clone()
        };
        ClaimingAttempt { all: self, writer: &version.writer, standing: shared.lock_owned().await }
    }

    /// Forgets attempts that the store refuses by now because they are too old.
    pub(super) fn forget_late(&self, is_late: impl Fn(Timestamp) -> bool) {
        let is_idle = |shared: &Shared| Arc::strong_count(shared) == 1;
        self.0.lock().retain(|_, (timestamp, shared)| !is_idle(shared) || !is_late(*timestamp));
    }
}

impl Drop for ClaimingAttempt<'_> {
    fn drop(&mut self) {
        let all = &mut *self.all.0.lock();
        // One reference is in the map, and one in this guard. Any other one belongs to a request that waits.
        let is_last = |(_, shared): &(Timestamp, Shared)| Arc::strong_count(shared) == 2;
        if *self.standing == Standing::Unclaimed && all.get(self.writer).is_some_and(is_last) {
            all.remove(self.writer);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn requests_for_one_attempt_follow_each_other() {
        let (attempts, writer) = (ClaimingAttempts::default(), AttemptId::parse("a.1").unwrap());
        let version = Version { timestamp: Timestamp(7), writer };
        let mut first = attempts.enter(&version).await;
        let mut second = Box::pin(attempts.enter(&version));
        assert!((&mut second).now_or_never().is_none());
        *first.standing = Standing::InDoubt { failovers: 0 };
        drop(first);
        let mut second = second.await;
        assert_eq!(*second.standing, Standing::InDoubt { failovers: 0 });
        *second.standing = Standing::Unclaimed;
        drop(second);
        assert!(attempts.0.lock().is_empty(), "nothing is kept of a commit that has ended");
    }
}
