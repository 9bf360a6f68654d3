//! Requests that would get in each other's way take turns, oldest first. No promise depends on this: a request that has waited
//! long enough goes on, and the node or the store decides between the two.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::task::{State, Task, TaskId};
use aft_core::{AttemptId, Key, TransactionId};

/// What requests take turns on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// Attempts at one id fence each other.
    Id(TransactionId),
    /// The repetition of a commit must not take the steps again.
    Commit(AttemptId),
    /// Guarded commits of one key conflict.
    Key(Key),
}

/// For each subject, the task that has the turn and those that wait.
pub(crate) type Turns = BTreeMap<Subject, VecDeque<TaskId>>;

/// The place of a task in some queues. It must be [left](State::leave).
#[derive(Debug)]
pub(crate) struct Turn {
    task: TaskId,
    subjects: Vec<Subject>,
}

impl Task {
    /// Waits for the turn on all subjects, at most until `deadline`. A task joins all queues at once, so no two tasks wait
    /// for each other.
    pub(crate) async fn take_turn(&self, mut subjects: Vec<Subject>, deadline: Duration) -> Turn {
        subjects.sort_unstable();
        subjects.dedup();
        for subject in &subjects {
            self.state().turns.entry(subject.clone()).or_default().push_back(self.id);
        }
        let is_first = |state: &State| {
            let first = |subject| state.turns.get(subject).and_then(VecDeque::front);
            subjects.iter().all(|subject| first(subject) == Some(&self.id))
        };
        if !self.wait(deadline, is_first).await {
            // Those that still wait now wait for this task.
            let turns = &mut self.state().turns;
            for subject in &subjects {
                let queue = turns.entry(subject.clone()).or_default();
                queue.retain(|task| *task != self.id);
                queue.push_front(self.id);
            }
        }
        Turn { task: self.id, subjects }
    }
}

impl State {
    pub(crate) fn leave(&mut self, turn: Turn) {
        for subject in turn.subjects {
            let Some(queue) = self.turns.get_mut(&subject) else { continue };
            if let Some(place) = queue.iter().position(|task| *task == turn.task) {
                queue.remove(place);
            }
            match queue.front() {
                Some(next) => self.ready.push_back(*next),
                None => drop(self.turns.remove(&subject)),
            }
        }
    }
}
