//! All watches of a door, and the news that they get from the node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::Cursor;
use super::backlog::{Backlog, Listing, Written};
use super::request::{Subject, Wait};
use super::subjects::Subjects;
use super::tail::Tail;
use super::waves::Waves;
use crate::task::{State, TaskId};
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::{Commit, Timestamp};
use aft_node::{Node, Now};

/// A watch ends if its client sends no request for this time.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// The most memory of all backlogs, and that of all watched keys and prefixes.
const BYTES_MAX: usize = 256 << 20;
/// The most keys of one read.
pub(super) const READ_KEYS_MAX: usize = 10_000;
/// The most keys in one page of a listing.
pub(super) const PAGE_KEYS: usize = 1_000;
/// An expiry may be late by a smaller jump of the wall clock.
const JUMP_MIN: Duration = Duration::from_secs(1);

pub(super) struct Watch {
    subject: Arc<Subject>,
    /// The cursor of the last result.
    pub(super) cursor: Cursor,
    pub(super) backlog: Backlog,
    /// The client may have seen commits that this node does not know yet.
    pub(super) is_behind: bool,
    pub(super) has_clock_jumped: bool,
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

    pub(super) fn has_news(&self) -> bool {
        self.has_clock_jumped || self.backlog.has_work()
    }

    fn note(&mut self, commit: &Arc<Commit>, written: &Arc<Written>, has_room: bool) {
        self.reading.iter_mut().for_each(|reading| reading.commits.push(commit.clone()));
        // The next read has all keys anyway.
        match (&*self.subject, &self.reading) {
            (_, None) if self.backlog.listing == Listing::NotBegun => return,
            (Subject::Keys(_), _) if self.backlog.changed() > 0 => return,
            _ => {}
        }
        self.backlog.note_commit(written);
        if !has_room || self.backlog.is_full() {
            self.reset();
        }
    }

    /// The number of keys that the watch reads after `changed` keys have changed.
    fn keys_read(&self, changed: usize) -> usize {
        match &*self.subject {
            Subject::Keys(keys) => keys.len(),
            Subject::Prefix(_) => changed,
        }
    }

    fn request(&self) -> Option<TaskId> {
        match self.holder {
            Holder::Request(task) => Some(task),
            Holder::NobodyUntil(_) => None,
        }
    }
}

#[derive(Default)]
pub(crate) struct Watches {
    all: BTreeMap<u64, Watch>,
    subjects: Subjects,
    waves: Waves,
    pub(crate) tail: Tail,
    /// The watches without a request, each with its end.
    lapses: BTreeSet<(Duration, u64)>,
    backlog_bytes: usize,
    /// The number of watches that read.
    readers: usize,
    /// Whether the node collects news.
    is_subscribed: bool,
    /// What the wall clock showed, as far as the watches know, when the other clock began.
    clock_origin: i128,
    /// The latest time by which the node has judged lifetimes.
    pub(super) expiry_time: Timestamp,
}

impl Watches {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn has_any(&self) -> bool {
        !self.all.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.subjects.is_empty() && self.backlog_bytes + self.readers == 0
    }

    /// When the next watch lapses, or the next wave begins.
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        let lapse = self.lapses.first().map(|(at, _)| *at);
        lapse.into_iter().chain(self.waves.next_at(self.readers)).min()
    }

    /// The next request whose watch has news, if it may go on now.
    pub(crate) fn next_to_wake(&mut self, now: Duration) -> Option<TaskId> {
        let mut due = std::iter::from_fn(|| self.waves.pop(now, self.readers));
        due.find_map(|id| self.all.get(&id)?.request())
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
        self.readers -= usize::from(watch.reading.is_some());
        let result = change(watch);
        self.backlog_bytes += watch.backlog.bytes();
        self.readers += usize::from(watch.reading.is_some());
        Some(result)
    }

    fn remove(&mut self, id: u64) -> Option<Watch> {
        let watch = self.all.remove(&id)?;
        self.subjects.remove(id, &watch.subject);
        self.backlog_bytes -= watch.backlog.bytes();
        self.readers -= usize::from(watch.reading.is_some());
        if let Holder::NobodyUntil(end) = watch.holder {
            self.lapses.remove(&(end, id));
        }
        Some(watch)
    }

    /// Lets all watches list their keys anew, because any key may have changed.
    pub(super) fn note_gap(&mut self) {
        self.tail.lose_position();
        self.reset_all();
    }

    pub(super) fn reset_all(&mut self) {
        self.all.values_mut().for_each(Watch::reset);
        self.backlog_bytes = 0;
        self.wake_all();
    }

    pub(super) fn note(&mut self, commit: &Arc<Commit>) {
        for (id, written) in self.subjects.concerned_by(commit) {
            let has_room = self.backlog_bytes < BYTES_MAX;
            let wakes = self.change_any(id, |watch| {
                let sleeps = !watch.backlog.has_work() && watch.request().is_some();
                watch.note(commit, &written, has_room);
                sleeps.then(|| watch.keys_read(written.len()))
            });
            wakes.flatten().into_iter().for_each(|keys| self.waves.push(id, keys));
        }
    }

    /// Lets all waiting requests look at their watches. Each may have to list a page.
    pub(crate) fn wake_all(&mut self) {
        for (id, watch) in self.all.iter().filter(|(_, watch)| watch.request().is_some()) {
            self.waves.push(*id, watch.keys_read(PAGE_KEYS));
        }
    }

    /// A request waits for an expiry by the clock that never jumps. It must set its time anew if the wall clock does.
    fn follow_clock(&mut self, now: Now) {
        let origin = i128::from(now.wall_ns) - now.elapsed.as_nanos() as i128;
        if origin.abs_diff(self.clock_origin) > JUMP_MIN.as_nanos() {
            self.clock_origin = origin;
            self.all.values_mut().for_each(|watch| watch.has_clock_jumped = true);
            self.wake_all();
        }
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
            return Err(too_many(format!(
                "this sidecar has {watches_max} watches, the limit of --watches-max"
            )));
        }
        if self.watches.subjects.bytes_with(&wait.subject) > BYTES_MAX {
            return Err(too_many(format!("the watched keys may take {BYTES_MAX} bytes in all")));
        }
        let watch = Watch {
            subject: wait.subject.clone(),
            cursor,
            backlog: Backlog::default(),
            is_behind: wait.cursor.is_some(),
            has_clock_jumped: false,
            keys_max: READ_KEYS_MAX,
            reading: None,
            holder,
        };
        self.watches.subjects.insert(id, &wait.subject);
        self.watches.all.insert(id, watch);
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
        self.ready.extend(self.watches.remove(id).and_then(|watch| watch.request()));
        if self.watches.all.is_empty() {
            // That ends the task which follows the log.
            self.want_tail();
        }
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
        self.watches.expiry_time = node.expiry_time();
        self.watches.follow_clock(self.now);
        let Some(news) = node.take_news(self.watches.is_subscribed) else { return };
        self.note_for_queues(&news, node.config());
        if news.has_gap {
            return self.watches.note_gap();
        }
        if node.config().mode().hears_of_commits() {
            return news.commits.iter().for_each(|commit| self.watches.note(commit));
        }
        // The watches of such a node take commits only in the order of the log. No hint tells of the node's own ones.
        let is_watched =
            |commit: &Arc<Commit>| !self.watches.subjects.concerned_by(commit).is_empty();
        if news.commits.iter().any(is_watched) {
            self.want_tail();
        }
    }
}
