//! What the door keeps in memory of groups: the requests that wait, and what saves work in the next round. The store has all that
//! promises depend on.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::access::Result;
use super::group::Receipt;
use super::idle::Idle;
use super::ids;
use super::keeper::Kept;
use super::outage::Outage;
use super::removal::Untidy;
use super::request::Call;
use super::source::Source;
use crate::task::{State, TaskId};
use aft_api::reserved::GROUPS;
use aft_api::v1::StepResult;
use aft_core::{Commit, Timestamp};
use aft_node::{News, NodeConfig};
use aft_storage::hints::{Hint, Subject};
use aft_storage::queue::{Group, PAUSED, QueueKey, STATES};

/// The most new messages that a group remembers by id between two rounds.
const ARRIVALS_MAX: usize = 1_024;
/// The most messages that a group remembers as acknowledged by transactions.
const COMMITTED_MAX: usize = 4_096;
/// The door forgets an idle group after this time, or earlier if it has this number of groups.
const IDLE_MAX: Duration = Duration::from_secs(600);
const GROUPS_MAX: usize = 1_024;

/// Background work that needs a task.
pub(crate) enum Job {
    Dispatch(Group),
    Tidy(String),
    /// Renews the lease of the consumer with this name.
    Keep(Group, String),
}

#[derive(Default)]
pub(crate) struct Queues {
    /// Tells this door from all others. Never 0.
    pub(super) door: u64,
    /// The time of the last emit.
    pub(super) last_emit_ns: u64,
    groups: BTreeMap<Group, Queue>,
    /// The jobs that have no task yet, but for tidying.
    pub(super) jobs: Vec<Job>,
    /// The results that their requests have not fetched yet.
    pub(super) results: BTreeMap<TaskId, Result<StepResult>>,
    pub(super) untidy: Untidy,
    next_cleaning: Duration,
}

/// One group on this node.
#[derive(Default)]
pub(super) struct Queue {
    /// The requests, oldest first.
    pub(super) waiting: BTreeMap<TaskId, Waiting>,
    pub(super) departures: Vec<Departure>,
    /// The connections that show whether consumers live, by consumer.
    pub(super) bound: BTreeMap<String, Binding>,
    /// Whether another round may have another result.
    pub(super) has_news: bool,
    /// Whether the reason is a commit or a hint, and not only a request.
    pub(super) has_changed: bool,
    /// Whether a dispatcher runs or is about to.
    pub(super) is_served: bool,
    pub(super) dispatcher: Option<TaskId>,
    /// The dispatcher has the source while it runs, and what its last round has left if that found nothing.
    pub(super) source: Option<Box<(Source, Option<Idle>)>>,
    /// The messages that transactions have acknowledged, until a round takes them from their consumers.
    pub(super) committed: BTreeSet<String>,
    /// Whether the last round has seen a pool, whose room and keys an acknowledgement frees.
    pub(super) has_pool: bool,
    /// Whether the group has a limit, and a round has moved all consumers into its state.
    pub(super) has_only_state: bool,
    pub(super) kept: BTreeMap<String, Kept>,
    pub(super) arrivals: Arrivals,
    pub(super) outage: Outage,
    used_at: Duration,
}

#[derive(Default)]
pub(super) struct Waiting {
    pub(super) call: Arc<Call>,
    /// The end of the wait that the request has asked for.
    pub(super) until: Duration,
    /// When a round took the request's reports. `None` before that.
    pub(super) reported_at: Option<Duration>,
    pub(super) lost: Vec<String>,
    /// The reply will not be read: the connection has closed, or the consumer has sent a newer request.
    pub(super) is_abandoned: bool,
    pub(super) is_disconnected: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Binding {
    pub(super) connection: u64,
    pub(super) is_receive: bool,
}

/// A consumer that this node can no longer reach on a connection.
pub(super) struct Departure {
    pub(super) consumer: String,
    pub(super) connection: u64,
    /// The deliveries that have not reached the consumer.
    pub(super) unseen: Vec<Receipt>,
    pub(super) ends_lease: bool,
}

/// The messages that have committed since a reader last asked.
#[derive(Default)]
pub(super) struct Arrivals {
    pub(super) ids: Vec<String>,
    /// The earliest due time of the messages for which `ids` had no room.
    pub(super) dropped_from_ns: Option<u64>,
    /// What the reader knows may be wrong.
    pub(super) has_gap: bool,
}

impl Arrivals {
    fn push(&mut self, id: &str) {
        if self.ids.len() < ARRIVALS_MAX {
            return self.ids.push(id.to_owned());
        }
        self.dropped_from_ns = self.dropped_from_ns.into_iter().chain([ids::due_ns(id)]).min();
    }
}

impl Queue {
    /// Notes a write of a commit to a key of the topic. Returns whether a round may have another result now.
    fn note_write(&mut self, group: &Group, key: QueueKey<'_>, is_deleted: bool) -> bool {
        match key {
            QueueKey::Message(id) if !is_deleted && group.gets(id) => self.arrivals.push(id),
            QueueKey::Group(name) if name == group.name() => self.arrivals.has_gap |= is_deleted,
            QueueKey::Acknowledgement(name, id) if !is_deleted && name == group.name() => {
                if self.committed.len() >= COMMITTED_MAX {
                    self.committed.pop_first();
                }
                self.committed.insert(id.to_owned());
                return self.has_pool;
            }
            _ => return false,
        }
        true
    }

    fn note_change(&mut self, ready: &mut VecDeque<TaskId>) {
        self.has_changed = true;
        self.wake(ready);
    }

    fn wake(&mut self, ready: &mut VecDeque<TaskId>) {
        if !std::mem::replace(&mut self.has_news, true) {
            ready.extend(self.dispatcher);
        }
    }
}

impl Queues {
    pub(crate) fn new(seed: u64) -> Self {
        Self { door: seed.max(1), ..Self::default() }
    }

    /// Whether no request and no background work is left. Idle groups do not count.
    pub(crate) fn is_empty(&self) -> bool {
        !self.is_served() && self.results.is_empty() && self.untidy.is_empty()
    }

    pub(crate) fn is_served(&self) -> bool {
        self.groups.values().any(|queue| queue.is_served)
    }

    pub(crate) fn wants_news(&self) -> bool {
        !self.groups.is_empty()
    }

    pub(crate) fn next_job(&mut self) -> Option<Job> {
        self.jobs.pop().or_else(|| self.untidy.next_topic().map(Job::Tidy))
    }

    pub(super) fn of(&mut self, group: &Group) -> &mut Queue {
        self.groups.entry(group.clone()).or_default()
    }

    pub(super) fn has_news(&self, group: &Group) -> bool {
        self.groups.get(group).is_some_and(|queue| queue.has_news)
    }

    pub(super) fn has_work(&self, group: &Group) -> bool {
        let has_work = |queue: &Queue| !queue.waiting.is_empty() || !queue.departures.is_empty();
        self.groups.get(group).is_some_and(has_work)
    }

    fn forget_idle(&mut self, now: Duration) {
        let is_full = self.groups.len() > GROUPS_MAX;
        if now < self.next_cleaning {
            return;
        }
        self.next_cleaning = now + Duration::from_secs(1);
        self.groups.retain(|_, queue| {
            let is_needed = queue.is_served || !queue.bound.is_empty() || !queue.kept.is_empty();
            is_needed || !is_full && now < queue.used_at + IDLE_MAX
        });
    }
}

fn is_state(key: &str) -> bool {
    key.strip_prefix(GROUPS).is_some_and(|names| names.starts_with(STATES))
}

impl State {
    /// Puts a request in line for the next round of its group.
    pub(super) fn line_up_call(&mut self, group: &Group, task: TaskId, call: Call) {
        let now = self.now.elapsed;
        self.queues.forget_idle(now);
        let queue = self.queues.of(group);
        if call.limit > 0 || call.closes {
            let is_earlier = |other: &Call| other.consumer == call.consumer && other.limit > 0;
            let earlier = queue.waiting.values_mut().filter(|one| is_earlier(&one.call));
            earlier.for_each(|waiting| waiting.is_abandoned = true);
        }
        let (until, call) = (now + call.wait, Arc::new(call));
        queue.waiting.insert(task, Waiting { call, until, ..Waiting::default() });
        queue.used_at = now;
        // A dispatcher with prefetched messages sleeps through all other news.
        queue.has_news = true;
        self.ready.extend(queue.dispatcher);
        if !std::mem::replace(&mut queue.is_served, true) {
            self.queues.jobs.push(Job::Dispatch(group.clone()));
        }
    }

    /// Ends the waits and the leases that depend on a connection.
    pub(crate) fn connection_closed(&mut self, connection: u64) {
        // The consumers outlive this sidecar, and go on at the next one.
        if self.is_draining {
            return;
        }
        for (group, queue) in &mut self.queues.groups {
            let mut is_concerned = false;
            for waiting in queue.waiting.values_mut().filter(|it| it.call.connection == connection)
            {
                (waiting.is_abandoned, waiting.is_disconnected, is_concerned) = (true, true, true);
            }
            queue.bound.retain(|consumer, binding| {
                // Released clients close idle connections while the body of a loop runs.
                if binding.connection == connection && !binding.is_receive {
                    let (consumer, unseen) = (consumer.clone(), Vec::new());
                    let departure = Departure { consumer, connection, unseen, ends_lease: true };
                    queue.departures.push(departure);
                    is_concerned = true;
                }
                binding.connection != connection
            });
            if is_concerned {
                queue.wake(&mut self.ready);
                if !std::mem::replace(&mut queue.is_served, true) {
                    self.queues.jobs.push(Job::Dispatch(group.clone()));
                }
            }
        }
    }

    /// Tells the groups of new messages, and of changes by other nodes.
    pub(crate) fn note_for_queues(&mut self, news: &News, node: &NodeConfig) {
        if news.has_gap {
            self.queues.groups.values_mut().for_each(|queue| queue.arrivals.has_gap = true);
            return self.wake_consumers();
        }
        if !self.queues.wants_news() {
            return;
        }
        for commit in &news.commits {
            self.note_commit(commit, &node.address);
            // The round of another node need not write the group's state if the store has ready lists.
            if node.has_ready_lists() && commit.replica != node.address {
                self.wake_hinted_consumers(&Hint::of(commit));
            }
        }
    }

    /// Returns whether the hint concerns a consumer that waits.
    pub(crate) fn wake_hinted_consumers(&mut self, hint: &Hint) -> bool {
        let mut has_woken = false;
        let queues = self.queues.groups.iter_mut().filter(|_| hint.has_work());
        for (Group { topic, group: name, .. }, queue) in queues {
            let is_concerned = hint.concerns(Subject::topic(topic))
                || hint.concerns(Subject::group(topic, name))
                || queue.has_pool && hint.concerns(Subject::pools(topic, name));
            if is_concerned {
                queue.note_change(&mut self.ready);
                has_woken |= !queue.waiting.is_empty();
            }
        }
        has_woken
    }

    fn note_commit(&mut self, commit: &Commit, own_address: &str) {
        let is_round = commit.keys.iter().any(|written| is_state(written.key.as_str()));
        for written in &commit.keys {
            let text = written.key.as_str();
            let Some((topic, key)) = QueueKey::parse(text) else { continue };
            // The dispatcher knows what its own rounds have written, and only a transaction's acknowledgement is news.
            let is_own =
                is_state(text) && *commit.replica == *own_address && !text.contains(PAUSED);
            if is_own || is_round && matches!(key, QueueKey::Acknowledgement(..)) {
                continue;
            }
            let is_deleted = written.expires == Timestamp(0) && !is_state(text);
            let first = Group { topic: topic.to_owned(), ..Group::default() };
            let queues = self.queues.groups.range_mut(first..);
            for (group, queue) in queues.take_while(|(group, _)| group.topic == topic) {
                if queue.note_write(group, key, is_deleted) {
                    queue.note_change(&mut self.ready);
                }
            }
        }
    }

    pub(crate) fn wake_consumers(&mut self) {
        self.queues.groups.values_mut().for_each(|queue| queue.note_change(&mut self.ready));
    }
}
