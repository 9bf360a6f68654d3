//! What the tasks of the outbox wait for: new messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::task::{State, TaskId};
use aft_api::reserved::MESSAGES;
use aft_core::{Commit, Timestamp};

/// The most messages of a topic that wait for their removal. A later request of a consumer finds the others again.
const UNTIDY_MAX: usize = 65_536;

#[derive(Default)]
pub(crate) struct Topics {
    watched: BTreeMap<String, Watch>,
    /// The messages that may be removable, for each topic that has a task for them or is about to get one.
    untidy: BTreeMap<String, BTreeSet<String>>,
    without_task: Vec<String>,
    /// The time in the last id of a message.
    last_emit_ns: u64,
}

#[derive(Default)]
struct Watch {
    /// Changes with each new message.
    news: u64,
    tasks: BTreeSet<TaskId>,
}

impl Topics {
    pub(crate) fn is_empty(&self) -> bool {
        self.watched.is_empty() && self.untidy.is_empty()
    }

    pub(super) fn watch(&mut self, topic: &str, task: TaskId) {
        self.watched.entry(topic.to_owned()).or_default().tasks.insert(task);
    }

    pub(super) fn unwatch(&mut self, topic: &str, task: TaskId) {
        let Some(watch) = self.watched.get_mut(topic) else { return };
        watch.tasks.remove(&task);
        if watch.tasks.is_empty() {
            self.watched.remove(topic);
        }
    }

    pub(super) fn news(&self, topic: &str) -> u64 {
        self.watched.get(topic).map_or(0, |watch| watch.news)
    }

    /// Notes messages that a group has handled, or acknowledgements that may be left over.
    pub(super) fn tidy_later(&mut self, topic: &str, ids: Vec<String>) {
        if ids.is_empty() {
            return;
        }
        let untidy = self.untidy.entry(topic.to_owned()).or_insert_with(|| {
            self.without_task.push(topic.to_owned());
            BTreeSet::new()
        });
        untidy.extend(ids.into_iter().take(UNTIDY_MAX - untidy.len()));
    }

    /// A topic that needs a task for [`tidy`](super::tidy).
    pub(crate) fn next_to_tidy(&mut self) -> Option<String> {
        self.without_task.pop()
    }

    /// `None` ends the task of the topic.
    pub(super) fn take_untidy(&mut self, topic: &str) -> Option<Vec<String>> {
        let ids = std::mem::take(self.untidy.get_mut(topic)?);
        if ids.is_empty() {
            self.untidy.remove(topic);
            return None;
        }
        Some(ids.into_iter().collect())
    }
}

impl State {
    /// The ids of one node sort in the order of their emits, even if its clock is set back.
    pub(crate) fn new_message_id(&mut self) -> String {
        let at = self.now.wall_ns.max(self.topics.last_emit_ns + 1);
        self.topics.last_emit_ns = at;
        format!("{at:020}-{:06}-{:08x}", self.random.u32(..1_000_000), self.random.u32(..))
    }

    /// Wakes the consumers of the messages in these commits.
    pub(crate) fn note_messages(&mut self, commits: &[Arc<Commit>]) {
        if self.topics.watched.is_empty() {
            return;
        }
        let written = commits.iter().flat_map(|commit| &commit.keys);
        let emitted = written.filter(|written| written.expires != Timestamp(0));
        let topics =
            emitted.filter_map(|one| one.key.as_str().strip_prefix(MESSAGES)?.split_once('/'));
        for topic in topics.map(|(topic, _)| topic).collect::<BTreeSet<_>>() {
            if let Some(watch) = self.topics.watched.get_mut(topic) {
                watch.news += 1;
                self.ready.extend(&watch.tasks);
            }
        }
    }

    pub(crate) fn wake_consumers(&mut self) {
        self.ready.extend(self.topics.watched.values().flat_map(|watch| &watch.tasks));
    }
}
