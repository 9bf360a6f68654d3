//! How a guarded attempt gets past others that want its keys: by turns in the door, and by precedence in the node.

use crate::attempt::Attempt;
use crate::failure::is_fault_of_program;
use crate::losses::Retry;
use crate::plan::{End, Plan};
use crate::steps::Step;
use crate::task::{State, Task};
use crate::turns::{Subject, Turn};
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::Isolation;

/// What an attempt holds against its rivals. It must be [ended](State::end_contest).
#[derive(Default)]
pub(crate) struct Contest {
    /// The turn on contended keys.
    pub(crate) turn: Option<Turn>,
    pub(crate) retry: Option<Box<Retry>>,
    /// The attempt runs, and has a turn from an earlier request.
    pub(crate) has_turn: bool,
}

impl Contest {
    /// Waits until the steps of a request may read. `is_new`: the request has begun the attempt.
    pub(crate) async fn enter(
        &mut self,
        task: &Task,
        plan: &Plan,
        attempt: &Attempt,
        is_new: bool,
    ) {
        if plan.level.in_force() == Isolation::ReadAtomic && self.retry.is_none() {
            return;
        }
        let deadline = task.asked_at + task.shared.node.request_timeout / 4;
        let lost = self.retry.as_ref().filter(|_| is_new).map(|retry| retry.loss.key.clone());
        if self.turn.is_none() && !self.has_turn {
            let keys = contended(&task.state(), plan);
            self.turn = match lost {
                Some(key) if !plan.is_whole() => Some(task.take_next_turn(key, deadline).await),
                _ if keys.is_empty() => None,
                _ => Some(task.take_turn(keys, deadline).await),
            };
        }
        if let Some(retry) = self.retry.as_mut().filter(|_| is_new) {
            Box::pin(task.favour(attempt, plan, retry)).await;
        }
    }

    /// Whether the attempt may have waited for others, so that it must read what they have written.
    pub(crate) fn has_rivals(&self) -> bool {
        self.turn.is_some() || self.retry.is_some()
    }

    /// Leaves the losses to a later function, because the attempt has ended in a token.
    pub(crate) fn hand_on(&mut self, task: &Task, attempt: &Attempt) {
        if let Some(retry) = self.retry.take() {
            task.state().keep_loss(retry.handed_on(attempt));
        }
    }

    /// Gives a later function that runs again without the earlier ones what a first function would get.
    pub(crate) async fn enter_rerun(&mut self, task: &Task, plan: &Plan, attempt: &Attempt) {
        self.retry = task.state().take_loss_for_rerun(attempt).map(Box::new);
        if self.retry.is_some() {
            Box::pin(self.enter(task, plan, attempt, true)).await;
        }
    }

    /// Lets a later function go on with the losses of its transaction.
    pub(crate) fn take_over(&mut self, task: &Task, attempt: &Attempt) {
        if self.retry.is_none() {
            self.retry = task.state().take_loss_of(attempt).map(Box::new);
        }
    }

    /// Prepares the commit. The next update of a chain need not wait for the store's answer.
    pub(crate) async fn before_commit(&mut self, task: &Task, plan: &Plan, attempt: &Attempt) {
        if let Some(retry) = &mut self.retry {
            task.note_reliance(attempt, plan.level.in_force(), retry).await;
        }
        if let Some(turn) = self.turn.take_if(|_| plan.chained_key(task).is_some()) {
            task.state().leave(turn);
        }
    }

    /// Counts the failure of a commit, if it is a conflict.
    pub(crate) fn note_failure(&mut self, task: &Task, attempt: &Attempt, failure: &Failure) {
        let before = self.retry.take().map(|retry| *retry);
        if let (ErrorCode::Conflict, Ok(key)) = (failure.error_code(), Key::parse(&failure.key)) {
            self.retry = Some(Box::new(task.loss(attempt, key, before).into()));
        }
    }

    /// Completes a conflict that the client gets. `is_in_tokens`: a later function has lost.
    pub(crate) fn report(&mut self, plan: &Plan, is_in_tokens: bool, conflict: &mut Failure) {
        let Some(retry) = &mut self.retry else { return };
        retry.loss.connection.take_if(|_| is_in_tokens);
        let can_advise = !plan.is_whole() && !is_fault_of_program(conflict);
        if let Some(advice) = retry.loss.advice().filter(|_| can_advise) {
            conflict.detail.extend([". ", &advice]);
        }
    }
}

/// The keys on which a request takes turns. One that begins and commits does so on all that it guards. Others join only those
/// that wait for a key already.
fn contended(state: &State, plan: &Plan) -> Vec<Subject> {
    if plan.is_whole() {
        // The commit takes a turn for its additions. It must not wait for that one while it holds another.
        let guarded: Vec<_> = plan.steps.iter().filter_map(Step::guarded_key).collect();
        let added = plan.steps.iter().filter_map(Step::summed_key).filter(|_| !guarded.is_empty());
        return guarded.iter().chain(added).cloned().map(Subject::Key).collect();
    }
    let read =
        plan.steps.iter().filter(|_| matches!(plan.end, End::None)).flat_map(Step::read_keys);
    read.filter(|key| state.is_contended(key)).cloned().map(Subject::Key).collect()
}

impl State {
    /// `has_lost`: the client gets a conflict, and will probably try again.
    pub(crate) fn end_contest(&mut self, contest: Contest, has_lost: bool) {
        contest.turn.into_iter().for_each(|turn| self.leave(turn));
        contest.retry.filter(|_| has_lost).into_iter().for_each(|retry| self.keep_loss(retry.loss));
    }
}
