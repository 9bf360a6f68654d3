//! Lets the request of a waiter sleep until its client has a reason to ask again.
//!
//! The request never takes the lock itself. Only a further request shows that the client is still alive.
//!
//! The newest waiter of a lock looks at the record for all of them, and wakes only those whose clients must ask. So a change of
//! hands costs one read, however many wait.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::batches::Batches;
use super::{Ask, change};
use crate::records::Lock;
use crate::task::{Shared, State, Task, TaskId};
use aft_api::reserved::LOCKS;
use aft_core::{Commit, Key};
use aft_node::{AttemptEnd, EarlyLookUp, Event, PeerMessage};
use aft_storage::hints::{Hint, Subject};

/// The first waiter loses its place if it does not ask for a free lock within 2 s. So it must find one in time without a hint.
const RARE_LOOK: Duration = Duration::from_secs(1);

/// The requests about locks that wait on this node.
#[derive(Default)]
pub(crate) struct Waiters {
    /// Those that wait for a lock, by its fence key. That key changes when the lock changes hands.
    sleepers: BTreeMap<String, Sleepers>,
    /// Those that wait for their decision.
    pub(super) batches: Batches,
    /// The record that has last woken a waiter. The waiter's next request need not read it again.
    last_look: Option<(Key, EarlyLookUp)>,
}

#[derive(Default)]
struct Sleepers {
    /// Changes whenever the record may say something new.
    news: u64,
    /// The holder of each request. A request whose client must ask again is taken out.
    holders: BTreeMap<TaskId, Bytes>,
}

impl Sleepers {
    /// The task that looks at the record.
    fn scout(&self) -> Option<TaskId> {
        self.holders.keys().next_back().copied()
    }

    fn note_news(&mut self, ready: &mut VecDeque<TaskId>) {
        self.news += 1;
        ready.extend(self.scout());
    }
}

impl Waiters {
    pub(crate) fn is_empty(&self) -> bool {
        self.sleepers.is_empty() && self.batches.is_empty()
    }

    pub(super) fn take_look(&mut self, record: &Key) -> Option<EarlyLookUp> {
        self.last_look.take_if(|(key, _)| key == record).map(|(_, look)| look)
    }

    fn news(&self, fence: &str) -> u64 {
        self.sleepers.get(fence).map_or(0, |sleepers| sleepers.news)
    }

    fn sleeps(&self, fence: &str, task: TaskId) -> bool {
        self.sleepers.get(fence).is_some_and(|sleepers| sleepers.holders.contains_key(&task))
    }

    fn is_scout(&self, fence: &str, task: TaskId) -> bool {
        self.sleepers.get(fence).and_then(Sleepers::scout) == Some(task)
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
        if self.lock_waiters.sleepers.is_empty() {
            return;
        }
        let keys = commits.iter().flat_map(|commit| &commit.keys).map(|one| one.key.as_str());
        let keys: BTreeSet<_> = keys.filter(|key| key.starts_with(LOCKS)).collect();
        keys.into_iter().for_each(|key| self.wake_waiters_of(key));
    }

    pub(super) fn wake_waiters_of(&mut self, fence: &str) {
        if let Some(sleepers) = self.lock_waiters.sleepers.get_mut(fence) {
            sleepers.note_news(&mut self.ready);
        }
    }

    /// Returns whether the hint concerns a waiter.
    pub(crate) fn wake_hinted_waiters(&mut self, hint: &Hint) -> bool {
        let mut has_woken = false;
        for (fence, sleepers) in &mut self.lock_waiters.sleepers {
            if hint.concerns(Subject::lock(fence)) {
                sleepers.note_news(&mut self.ready);
                has_woken = true;
            }
        }
        has_woken
    }

    fn wake_lock_waiters(&mut self) {
        for sleepers in self.lock_waiters.sleepers.values_mut() {
            sleepers.news += 1;
            self.ready.extend(sleepers.holders.keys());
        }
    }

    /// Ends the waits of some requests.
    fn end_sleep(&mut self, fence: &str, tasks: impl IntoIterator<Item = TaskId>) {
        let Some(sleepers) = self.lock_waiters.sleepers.get_mut(fence) else { return };
        let scout = sleepers.scout();
        self.ready.extend(tasks.into_iter().filter(|task| sleepers.holders.remove(task).is_some()));
        if sleepers.holders.is_empty() {
            self.lock_waiters.sleepers.remove(fence);
        } else if sleepers.scout() != scout {
            sleepers.note_news(&mut self.ready);
        }
    }
}

/// Waits until the client must ask again, at most until `until`.
pub(super) async fn wait(task: &mut Task, ask: &Ask, until: Duration) {
    let (fence, id) = (ask.name.fence.as_str(), task.id);
    {
        let state = &mut *task.state();
        let sleepers = state.lock_waiters.sleepers.entry(fence.to_owned()).or_default();
        sleepers.holders.insert(id, ask.holder.clone());
        sleepers.note_news(&mut state.ready);
    }
    let is_over = |state: &State| state.is_draining || !state.lock_waiters.sleeps(fence, id);
    let must_act = |state: &State| is_over(state) || state.lock_waiters.is_scout(fence, id);
    while task.wait(until, must_act).await && task.now().elapsed < until && !is_over(&task.state())
    {
        let news = task.state().lock_waiters.news(fence);
        task.restart_deadline();
        let next_look = look_for_all(task, ask).await.map_or(until, |at| at.min(until));
        let has_news = |state: &State| is_over(state) || state.lock_waiters.news(fence) != news;
        task.wait_for_news(next_look, RARE_LOOK, has_news).await;
    }
    task.state().end_sleep(fence, [id]);
}

/// Wakes the waiters whose clients must ask again. Returns when the record needs the next look.
async fn look_for_all(task: &Task, ask: &Ask) -> Option<Duration> {
    let fence = ask.name.fence.as_str();
    // The record may lack those who come during the read.
    let holders = task.state().lock_waiters.sleepers.get(fence)?.holders.clone();
    // A failure ends all waits: the next requests meet it again, and report it.
    let looks = next_looks(task, ask).await.unwrap_or_default();
    let due = holders.iter().filter(|(_, holder)| !looks.contains_key(*holder));
    if due.clone().next().is_some() {
        let record = &ask.name.record;
        let look = task.last_known(vec![record.clone()]).await;
        task.state().lock_waiters.last_look = look.map(|look| (record.clone(), look));
    }
    task.state().end_sleep(fence, due.map(|(task, _)| *task));
    holders.values().filter_map(|holder| looks.get(holder)).min().copied()
}

async fn next_looks(task: &Task, ask: &Ask) -> Option<BTreeMap<Bytes, Duration>> {
    let lock = Lock::of(&task.get_one(None, ask.name.record.clone()).await.ok()?);
    let (now_ns, elapsed) = change::time(task).await.ok()?;
    let looks = lock.next_looks_ns(now_ns).into_iter();
    Some(looks.map(|(one, at_ns)| (one, elapsed + Duration::from_nanos(at_ns - now_ns))).collect())
}
