//! All watches of a door. A commit costs a look-up for each of its keys, however many watches it does not concern.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::Cursor;
use super::backlog::{Backlog, bytes_of};
use super::request::{Subject, Wait};
use crate::task::{State, TaskId};
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::{Commit, Key};
use aft_node::Node;

/// A watch ends if its client sends no request for this time.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// The most memory of all backlogs, and that of all watched keys and prefixes.
const BYTES_MAX: usize = 256 << 20;
/// The most keys of one read.
pub(super) const READ_KEYS_MAX: usize = 10_000;

pub(super) struct Watch {
    subject: Arc<Subject>,
    /// The cursor of the last result.
    pub(super) cursor: Cursor,
    pub(super) backlog: Backlog,
    /// The client may have seen commits that this node does not know yet.
    pub(super) is_behind: bool,
    /// The keys of the next read. Large values make it smaller.
    pub(super) keys_max: usize,
    pub(super) reading: Option<Reading>,
    holder: Holder,
}

/// What has happened since a read began.
#[derive(Default)]
pub(super) struct Reading {
    pub(super) commits: Vec<Arc<Commit>>,
    /// The backlog was dropped, so the result of the read does not count.
    pub(super) is_void: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Holder {
    Request(TaskId),
    NobodyUntil(Duration),
}

impl Watch {
    /// Drops the backlog. The next result lists all keys anew.
    pub(super) fn reset(&mut self) {
        self.backlog = Backlog::default();
        self.reading.iter_mut().for_each(|reading| reading.is_void = true);
    }

    fn note(&mut self, key: &Key, commit: &Arc<Commit>, has_room: bool) {
        self.backlog.note_change(key, commit.version.timestamp);
        if let Some(Reading { commits, .. }) = &mut self.reading
            && commits.last().is_none_or(|last| !Arc::ptr_eq(last, commit))
        {
            commits.push(commit.clone());
        }
        if !has_room || self.backlog.is_full() {
            self.reset();
        }
    }

    fn wake(&self, ready: &mut VecDeque<TaskId>) {
        if let Holder::Request(task) = self.holder {
            ready.push_back(task);
        }
    }
}

#[derive(Default)]
pub(crate) struct Watches {
    all: BTreeMap<u64, Watch>,
    by_key: BTreeMap<Key, BTreeSet<u64>>,
    /// By the length of the prefix, and then by the prefix.
    by_prefix: BTreeMap<usize, BTreeMap<String, BTreeSet<u64>>>,
    /// The watches without a request, each with its end.
    lapses: BTreeSet<(Duration, u64)>,
    subject_bytes: usize,
    backlog_bytes: usize,
    /// Whether the node collects news.
    is_subscribed: bool,
}

impl Watches {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.by_key.is_empty() && self.by_prefix.is_empty()
    }

    pub(crate) fn next_lapse(&self) -> Option<Duration> {
        self.lapses.first().map(|(at, _)| *at)
    }

    pub(super) fn has_room_for_expiries(&self) -> bool {
        self.backlog_bytes < BYTES_MAX / 2
    }

    pub(super) fn held_by(&self, id: u64, task: TaskId) -> Option<&Watch> {
        self.all.get(&id).filter(|watch| watch.holder == Holder::Request(task))
    }

    pub(super) fn change<T>(
        &mut self,
        id: u64,
        task: TaskId,
        change: impl FnOnce(&mut Watch) -> T,
    ) -> Option<T> {
        self.held_by(id, task)?;
        self.change_any(id, change)
    }

    fn change_any<T>(&mut self, id: u64, change: impl FnOnce(&mut Watch) -> T) -> Option<T> {
        let watch = self.all.get_mut(&id)?;
        self.backlog_bytes -= watch.backlog.bytes();
        let result = change(watch);
        self.backlog_bytes += watch.backlog.bytes();
        Some(result)
    }

    fn insert(&mut self, id: u64, watch: Watch) {
        self.subject_bytes += subject_bytes(&watch.subject);
        match &*watch.subject {
            Subject::Keys(keys) => {
                for (_, key) in keys {
                    self.by_key.entry(key.clone()).or_default().insert(id);
                }
            }
            Subject::Prefix(prefix) => {
                let of_length = self.by_prefix.entry(prefix.text.len()).or_default();
                of_length.entry(prefix.text.clone()).or_default().insert(id);
            }
        }
        self.all.insert(id, watch);
    }

    fn remove(&mut self, id: u64) -> Option<Watch> {
        let watch = self.all.remove(&id)?;
        self.subject_bytes -= subject_bytes(&watch.subject);
        self.backlog_bytes -= watch.backlog.bytes();
        if let Holder::NobodyUntil(end) = watch.holder {
            self.lapses.remove(&(end, id));
        }
        match &*watch.subject {
            Subject::Keys(keys) => {
                keys.iter().for_each(|(_, key)| unlist(&mut self.by_key, key, id));
            }
            Subject::Prefix(prefix) => {
                let of_length = self.by_prefix.entry(prefix.text.len()).or_default();
                unlist(of_length, &prefix.text, id);
                if of_length.is_empty() {
                    self.by_prefix.remove(&prefix.text.len());
                }
            }
        }
        Some(watch)
    }

    fn concerned_by(&self, key: &Key) -> Vec<u64> {
        let text = key.as_str();
        let lengths = self.by_prefix.range(..=text.len());
        let of_prefixes = lengths.filter_map(|(length, all)| all.get(text.get(..*length)?));
        let shows = |id: &&u64| match self.all.get(id).map(|watch| &*watch.subject) {
            Some(Subject::Prefix(prefix)) => prefix.hidden_by(key).is_none(),
            _ => true,
        };
        of_prefixes.chain(self.by_key.get(key)).flatten().filter(shows).copied().collect()
    }
}

fn unlist<K: Ord>(index: &mut BTreeMap<K, BTreeSet<u64>>, key: &K, id: u64) {
    if index.get_mut(key).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
        index.remove(key);
    }
}

fn subject_bytes(subject: &Subject) -> usize {
    match subject {
        Subject::Keys(keys) => keys.iter().map(|(_, key)| 2 * bytes_of(key)).sum(),
        Subject::Prefix(prefix) => 2 * prefix.text.len(),
    }
}

impl State {
    /// Gives a request the watch of its cursor, or a new one.
    pub(super) fn enter_watch(
        &mut self,
        task: TaskId,
        wait: &Wait,
        watches_max: usize,
    ) -> Result<u64, Failure> {
        let cursor = wait
            .cursor
            .unwrap_or_else(|| Cursor { watch: self.random.u64(..), ..Cursor::default() });
        let (id, holder) = (cursor.watch, Holder::Request(task));
        // A read that is under way has taken keys from the backlog, and its result goes to an earlier request.
        if let Some(watch) = self.watches.all.get_mut(&id)
            && watch.reading.is_none()
            && (watch.cursor.receipt, &watch.subject) == (cursor.receipt, &wait.subject)
        {
            match std::mem::replace(&mut watch.holder, holder) {
                Holder::Request(earlier) => self.ready.push_back(earlier),
                Holder::NobodyUntil(end) => drop(self.watches.lapses.remove(&(end, id))),
            }
            return Ok(id);
        }
        self.remove_watch(id);
        let too_many = |why: String| Failure::new(ErrorCode::Overloaded, "too_many_watches", why);
        if self.watches.len() >= watches_max {
            return Err(too_many(format!("this sidecar has {watches_max} watches, its limit")));
        }
        if self.watches.subject_bytes + subject_bytes(&wait.subject) > BYTES_MAX {
            return Err(too_many(format!("the watched keys may take {BYTES_MAX} bytes in all")));
        }
        let watch = Watch {
            subject: wait.subject.clone(),
            cursor,
            backlog: Backlog::default(),
            is_behind: wait.cursor.is_some(),
            keys_max: READ_KEYS_MAX,
            reading: None,
            holder,
        };
        self.watches.insert(id, watch);
        Ok(id)
    }

    /// Ends a request. After a failure, the watch stays only if the client knows its cursor.
    pub(super) fn leave_watch(&mut self, id: u64, task: TaskId, has_succeeded: bool) {
        let end = self.now.elapsed + KEPT_FOR;
        let leave = |watch: &mut Watch| {
            watch.holder = Holder::NobodyUntil(end);
            has_succeeded || watch.cursor.receipt != 0
        };
        match self.watches.change(id, task, leave) {
            Some(true) => drop(self.watches.lapses.insert((end, id))),
            Some(false) => self.remove_watch(id),
            None => {}
        }
    }

    pub(super) fn remove_watch(&mut self, id: u64) {
        if let Some(watch) = self.watches.remove(id) {
            watch.wake(&mut self.ready);
        }
    }

    pub(crate) fn wake_watchers(&mut self) {
        self.watches.all.values().for_each(|watch| watch.wake(&mut self.ready));
    }

    /// Ends the abandoned watches, and tells the others what has changed in the node. This must run before each task.
    pub(crate) fn update_watches(&mut self, node: &mut Node) {
        if self.watches.all.is_empty() && !self.watches.is_subscribed && !self.queues.wants_news() {
            return;
        }
        while let Some(&(_, id)) =
            self.watches.lapses.first().filter(|(end, _)| *end <= self.now.elapsed)
        {
            self.remove_watch(id);
        }
        self.watches.is_subscribed = !self.watches.all.is_empty() || self.queues.wants_news();
        let Some(news) = node.take_news(self.watches.is_subscribed) else { return };
        self.note_for_queues(&news, &node.config().address);
        if news.has_gap {
            self.watches.all.values_mut().for_each(Watch::reset);
            self.watches.backlog_bytes = 0;
            return self.wake_watchers();
        }
        news.commits.iter().for_each(|commit| self.note_for_watches(commit));
    }

    fn note_for_watches(&mut self, commit: &Arc<Commit>) {
        for key in commit.keys.iter().map(|written| &written.key) {
            for id in self.watches.concerned_by(key) {
                let has_room = self.watches.backlog_bytes < BYTES_MAX;
                self.watches.change_any(id, |watch| {
                    if !watch.backlog.has_work() {
                        watch.wake(&mut self.ready);
                    }
                    watch.note(key, commit, has_room);
                });
            }
        }
    }
}
