//! Gathers the requests about one lock, so that a crowd of them costs one commit.
//!
//! The requests stand in the order of their arrival. The first one leads: it decides all of them in that order, commits, and
//! hands out the results. So a release never overtakes the request that it takes back.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::change::{self, Changed};
use super::rules::Wish;
use super::{Ask, Name};
use crate::contest::Contest;
use crate::plan::Plan;
use crate::task::{State, Task, TaskId};
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::Key;

/// The most requests in one commit.
const BATCH_MAX: usize = 256;

/// The undecided requests, by the record of their lock.
#[derive(Default)]
pub(super) struct Batches {
    lines: BTreeMap<Key, VecDeque<Entry>>,
    /// The decisions that their requests have not fetched yet. The flag says whether a commit has checked them.
    results: BTreeMap<TaskId, (Changed, bool)>,
}

#[derive(Clone)]
pub(super) struct Entry {
    task: TaskId,
    pub(super) holder: Bytes,
    pub(super) wish: Wish,
}

impl Batches {
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.results.is_empty()
    }

    fn leader(&self, record: &Key) -> Option<TaskId> {
        Some(self.lines.get(record)?.front()?.task)
    }

    /// The requests of the next commit.
    pub(super) fn next(&self, record: &Key) -> Vec<Entry> {
        self.lines.get(record).into_iter().flatten().take(BATCH_MAX).cloned().collect()
    }
}

impl State {
    /// Takes the first requests out of their line, and wakes the next leader.
    fn leave_line(&mut self, record: &Key, count: usize) -> Vec<TaskId> {
        let lines = &mut self.lock_waiters.batches.lines;
        let Some(line) = lines.get_mut(record) else { return Vec::new() };
        let left = line.drain(..count.min(line.len())).map(|entry| entry.task).collect();
        match line.front() {
            Some(next) => self.ready.push_back(next.task),
            None => drop(lines.remove(record)),
        }
        left
    }
}

pub(super) async fn apply(task: &Task, plan: &Plan, ask: &Ask) -> Result<Changed, Failure> {
    let (changed, is_stored) = line_up(task, plan, ask).await?;
    if is_stored || !task.shared.node.shares_store {
        return Ok(changed);
    }
    // No guard has checked the record, and another node may have changed it.
    task.refresh().await?;
    Ok(line_up(task, plan, ask).await?.0)
}

async fn line_up(task: &Task, plan: &Plan, ask: &Ask) -> Result<(Changed, bool), Failure> {
    let record = &ask.name.record;
    let entry = Entry { task: task.id, holder: ask.holder.clone(), wish: ask.wish };
    task.state().lock_waiters.batches.lines.entry(record.clone()).or_default().push_back(entry);
    let may_go_on = |state: &State| {
        let batches = &state.lock_waiters.batches;
        batches.results.contains_key(&task.id) || batches.leader(record) == Some(task.id)
    };
    // The leader's own deadlines end this wait.
    while !task.wait(task.now().elapsed + task.shared.node.request_timeout, may_go_on).await {}
    let decided = task.state().lock_waiters.batches.results.remove(&task.id);
    match decided {
        Some(result) => Ok(result),
        None => lead(task, plan, &ask.name).await,
    }
}

async fn lead(task: &Task, plan: &Plan, name: &Name) -> Result<(Changed, bool), Failure> {
    let mut contest = Contest { has_turn: true, ..Contest::default() };
    let mut look = task.state().lock_waiters.take_look(&name.record);
    let outcome = loop {
        let may_be_old = look.is_some();
        let outcome = change::transact(task, plan, name, &mut contest, look.take()).await;
        // Only a commit shows that the record is still the one of that look.
        if may_be_old && matches!(outcome, Ok((_, false))) {
            continue;
        }
        let has_lost = outcome.as_ref().is_err_and(|why| why.error_code() == ErrorCode::Conflict);
        if !has_lost || task.now().elapsed >= task.last_round_at() {
            break outcome;
        }
    };
    let mut state = task.state();
    // A failure may be the leader's alone, such as its deadline. The others stay in line, which is like a repeated request.
    let decided = state.leave_line(&name.record, outcome.as_ref().map_or(1, |(all, _)| all.len()));
    let (decisions, is_stored) = outcome.map_err(|failure| change::repeatable(failure, name))?;
    state.ready.extend(decided.iter().filter(|other| **other != task.id));
    let results = &mut state.lock_waiters.batches.results;
    results.extend(decided.into_iter().zip(decisions.into_iter().map(|one| (one, is_stored))));
    results.remove(&task.id).ok_or_else(crate::failure::mismatch)
}
