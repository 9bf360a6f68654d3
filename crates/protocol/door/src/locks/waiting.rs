//! Lets the request of a waiter sleep until its client has a reason to ask again.
//!
//! The request never takes the lock itself. Only a further request shows that the client is still alive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{Request, change};
use crate::records::Lock;
use crate::task::{Shared, State, Task, TaskId};
use aft_api::reserved::LOCKS;
use aft_core::Commit;
use aft_node::{AttemptEnd, Event, PeerMessage};

/// The waiting requests, by the fence key of their lock. That key changes when the lock changes hands.
#[derive(Default)]
pub(crate) struct Waiters(BTreeMap<String, Sleepers>);

#[derive(Default)]
struct Sleepers {
    /// Changes whenever they must look at the lock.
    news: u64,
    tasks: BTreeSet<TaskId>,
}

impl Waiters {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn news(&self, fence: &str) -> u64 {
        self.0.get(fence).map_or(0, |sleepers| sleepers.news)
    }

    fn remove(&mut self, fence: &str, task: TaskId) {
        let Some(sleepers) = self.0.get_mut(fence) else { return };
        sleepers.tasks.remove(&task);
        if sleepers.tasks.is_empty() {
            self.0.remove(fence);
        }
    }
}

/// Wakes the waiters for which an event of the node may bring news.
pub(crate) fn before(shared: &Shared, event: &Event) {
    let state = || shared.state.lock();
    match event {
        Event::CommitsInLog(commits) => state().note_locks(commits),
        Event::Peer(PeerMessage::Commits(batch)) => state().note_locks(&batch.commits),
        Event::Peer(PeerMessage::RecoveredCommits(found)) => state().note_locks(&found.commits),
        Event::LogSkipped | Event::StoreFailedOver | Event::Drain => state().wake_lock_waiters(),
        _ => {}
    }
}

impl State {
    pub(crate) fn note_end_for_locks(&mut self, end: &AttemptEnd) {
        if let AttemptEnd::Committed(commit) = end {
            self.note_locks(std::slice::from_ref(commit));
        }
    }

    /// Wakes the waiters of the locks that these commits have granted or released.
    fn note_locks(&mut self, commits: &[Arc<Commit>]) {
        if self.lock_waiters.is_empty() {
            return;
        }
        let keys = commits.iter().flat_map(|commit| &commit.keys).map(|one| one.key.as_str());
        let keys: BTreeSet<_> = keys.filter(|key| key.starts_with(LOCKS)).collect();
        keys.into_iter().for_each(|key| self.wake_waiters_of(key));
    }

    pub(super) fn wake_waiters_of(&mut self, fence: &str) {
        if let Some(sleepers) = self.lock_waiters.0.get_mut(fence) {
            sleepers.news += 1;
            self.ready.extend(&sleepers.tasks);
        }
    }

    fn wake_lock_waiters(&mut self) {
        for sleepers in self.lock_waiters.0.values_mut() {
            sleepers.news += 1;
            self.ready.extend(&sleepers.tasks);
        }
    }
}

/// Waits until the client must ask again, at most until `until`.
pub(super) async fn wait(task: &mut Task, request: &Request, until: Duration) {
    let fence = request.name.fence.as_str();
    task.state().lock_waiters.0.entry(fence.to_owned()).or_default().tasks.insert(task.id);
    while task.now().elapsed < until && !task.state().is_draining {
        let news = task.state().lock_waiters.news(fence);
        task.restart_deadline();
        let Some(next_look) = next_look(task, request).await else { break };
        task.wait_for_news(next_look.min(until), |state| state.lock_waiters.news(fence) != news)
            .await;
    }
    task.state().lock_waiters.remove(fence, task.id);
}

/// `None` ends the wait. So does a failure: the next request meets it again, and reports it.
async fn next_look(task: &Task, request: &Request) -> Option<Duration> {
    let lock = Lock::of(&task.get_one(None, request.name.record.clone()).await.ok()?);
    let (now_ns, elapsed) = change::time(task).await.ok()?;
    let look_ns = lock.next_look_ns(&request.holder, now_ns)?;
    Some(elapsed + Duration::from_nanos(look_ns - now_ns))
}
