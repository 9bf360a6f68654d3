//! Requests that would get in each other's way take turns, oldest first. As a rule, a request that has waited long enough
//! goes on, and the node or the store decides between the two.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::task::{State, Task, TaskId};
use aft_core::{AttemptId, Key, TransactionId};

/// An attempt loses its turn on a key if its client needs this long. The client may have gone.
const CLIENT_PATIENCE: Duration = Duration::from_millis(100);

/// What requests take turns on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// Attempts at one id fence each other.
    Id(TransactionId),
    /// The repetition of a commit must not take the steps again.
    Commit(AttemptId),
    /// Requests of one attempt must not come between each other's reads and writes. This is the only turn on which a
    /// promise depends: a request that does not get it takes no step.
    Steps(AttemptId),
    /// Guarded commits of one key conflict.
    Key(Key),
}

/// For each subject, the task that has the turn and those that wait.
pub(crate) type Turns = BTreeMap<Subject, Queue>;

#[derive(Default)]
pub(crate) struct Queue {
    tasks: VecDeque<TaskId>,
    /// Since when the first task's attempt has waited for its client.
    left_at: Option<Duration>,
}

/// The place of a task in some queues. It must be [left](State::leave).
#[derive(Debug)]
pub(crate) struct Turn {
    task: TaskId,
    subjects: Vec<Subject>,
}

impl Task {
    /// Waits for the turn on all subjects, at most until `deadline`. A task joins all queues at once, so no two tasks wait
    /// for each other.
    pub(crate) async fn take_turn(&self, subjects: Vec<Subject>, deadline: Duration) -> Turn {
        self.join(subjects, deadline, VecDeque::len).await
    }

    /// Takes the next turn on a key, because the work has had a turn and has lost.
    pub(crate) async fn take_next_turn(&self, key: Key, deadline: Duration) -> Turn {
        self.join(vec![Subject::Key(key)], deadline, |tasks| tasks.len().min(1)).await
    }

    async fn join(
        &self,
        subjects: Vec<Subject>,
        deadline: Duration,
        place: fn(&VecDeque<TaskId>) -> usize,
    ) -> Turn {
        let turn = self.line_up_at(subjects, place);
        self.wait_for_turn(&turn, deadline).await;
        turn
    }

    /// Takes the last place in a queue, without waiting.
    pub(crate) fn line_up(&self, subject: Subject) -> Turn {
        self.line_up_at(vec![subject], VecDeque::len)
    }

    fn line_up_at(
        &self,
        mut subjects: Vec<Subject>,
        place: fn(&VecDeque<TaskId>) -> usize,
    ) -> Turn {
        subjects.sort_unstable();
        subjects.dedup();
        for subject in &subjects {
            let mut state = self.state();
            let tasks = &mut state.turns.entry(subject.clone()).or_default().tasks;
            tasks.insert(place(tasks), self.id);
        }
        Turn { task: self.id, subjects }
    }

    /// Waits until the task is the first in its queues, at most until `deadline`. Returns whether its turn has come.
    pub(crate) async fn wait_for_turn(&self, turn: &Turn, deadline: Duration) -> bool {
        let subjects = &turn.subjects;
        let is_first = |state: &State| state.is_first(turn);
        while !self.wait(deadline.min(self.now().elapsed + CLIENT_PATIENCE), is_first).await {
            let mut state = self.state();
            if state.now.elapsed >= deadline {
                // Those that still wait now wait for this task.
                subjects.iter().for_each(|subject| state.put_first(subject, self.id));
                return false;
            }
            subjects.iter().for_each(|subject| state.skip_slow_client(subject));
        }
        true
    }
}

impl State {
    pub(crate) fn is_first(&self, turn: &Turn) -> bool {
        let first = |subject| self.turns.get(subject).and_then(|queue| queue.tasks.front());
        turn.subjects.iter().all(|subject| first(subject) == Some(&turn.task))
    }

    /// Whether requests take turns on a key now.
    pub(crate) fn is_contended(&self, key: &Key) -> bool {
        !self.turns.is_empty() && self.turns.contains_key(&Subject::Key(key.clone()))
    }

    /// Notes that a turn stays with an attempt whose request has ended.
    pub(crate) fn leave_to_client(&mut self, turn: &Turn) {
        for subject in turn.subjects.iter().filter(|subject| matches!(subject, Subject::Key(_))) {
            let queue =
                self.turns.get_mut(subject).filter(|one| one.tasks.front() == Some(&turn.task));
            queue.into_iter().for_each(|queue| queue.left_at = Some(self.now.elapsed));
        }
    }

    pub(crate) fn leave(&mut self, turn: Turn) {
        turn.subjects.iter().for_each(|subject| self.remove(subject, turn.task));
    }

    fn put_first(&mut self, subject: &Subject, task: TaskId) {
        let queue = self.turns.entry(subject.clone()).or_default();
        // A turn that was left to a client ends, or it would have no end.
        if queue.left_at.take().is_some() {
            queue.tasks.pop_front();
        }
        queue.tasks.retain(|other| *other != task);
        queue.tasks.push_front(task);
    }

    fn skip_slow_client(&mut self, subject: &Subject) {
        let is_slow = |queue: &&Queue| {
            queue.left_at.is_some_and(|at| self.now.elapsed >= at + CLIENT_PATIENCE)
        };
        if let Some(first) =
            self.turns.get(subject).filter(is_slow).and_then(|queue| queue.tasks.front())
        {
            self.remove(subject, *first);
        }
    }

    fn remove(&mut self, subject: &Subject, task: TaskId) {
        let Some(queue) = self.turns.get_mut(subject) else { return };
        let Some(place) = queue.tasks.iter().position(|other| *other == task) else { return };
        queue.tasks.remove(place);
        queue.left_at.take_if(|_| place == 0);
        match queue.tasks.front() {
            Some(next) => self.ready.push_back(*next),
            None => drop(self.turns.remove(subject)),
        }
    }
}
