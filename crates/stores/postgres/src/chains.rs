//! Keeps the order of commits that rely on each other.
//!
//! A node may send a commit before the one whose version it has read is confirmed. On another connection, the later commit could
//! reach the server first, and would be refused. So it waits for the answer to the earlier one, unless both are in one group.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use aft_core::AttemptId;

use crate::call::Decision;

/// The commits of this process that have no answer yet. A semaphore wakes its waiters in their order, which a simulation can repeat.
#[derive(Debug, Default)]
pub(crate) struct UnderWay(Mutex<BTreeMap<AttemptId, Arc<Semaphore>>>);

/// A commit counts as under way until this is dropped.
pub(crate) struct Noted<'a>(&'a UnderWay, &'a AttemptId);

impl Drop for Noted<'_> {
    fn drop(&mut self) {
        let end = self.0.0.lock().remove(self.1);
        end.inspect(|end| end.close());
    }
}

impl UnderWay {
    pub fn note<'a>(&'a self, attempt: &'a AttemptId) -> Noted<'a> {
        self.0.lock().entry(attempt.clone()).or_insert_with(|| Arc::new(Semaphore::new(0)));
        Noted(self, attempt)
    }

    /// Waits for the commits from which `group` has read unconfirmed versions, except for those in the group.
    pub async fn wait_before(&self, group: &[Arc<Decision>]) {
        let is_inside = |attempt: &AttemptId| {
            group.iter().filter_map(|one| one.commit.as_ref()).any(|one| one.attempt == *attempt)
        };
        let exact = group.iter().filter_map(|one| one.guards()).filter(|guards| guards.is_exact);
        let read = exact.flat_map(|guards| &guards.reads).filter_map(|(_, read)| read.as_ref());
        let outside = read.filter(|(_, attempt)| !is_inside(attempt));
        let ends: Vec<_> =
            outside.filter_map(|(_, attempt)| self.0.lock().get(attempt).cloned()).collect();
        for end in ends {
            // There is never a permit. The wait ends when the semaphore is closed.
            let _ = end.acquire().await;
        }
    }
}
