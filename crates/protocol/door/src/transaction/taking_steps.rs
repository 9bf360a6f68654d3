//! Takes the steps of a request, together with what a function of a chain needs before and after them.

use crate::attempt::Attempt;
use crate::dag::Function;
use crate::failure::invalid;
use crate::once;
use crate::plan::{End, Plan, Target};
use crate::steps::Work;
use crate::task::Task;
use aft_api::v1::{Failure, TransactResponse};

/// Takes the steps of a request in an attempt, and writes what its end must store.
pub(super) async fn take_steps(
    task: &Task,
    plan: &Plan,
    attempt: &Attempt,
    function: Option<&Function>,
    work: &mut Work<'_>,
    reply: &mut TransactResponse,
) -> Result<(), Failure> {
    // A request without anything to do keeps the attempt alive, and tells whether it still runs.
    if plan.steps.is_empty()
        && matches!((&plan.target, &plan.end), (Target::Running { .. }, End::None))
    {
        if let Some(function) = function {
            Box::pin(function.prepare(task, plan, &attempt.stored)).await?;
        }
        return task.get(Some(&attempt.stored), Vec::new()).await.map(drop);
    }
    let also = if let End::Commit(commit) = &plan.end { commit.tokens.as_ref() } else { None };
    match function {
        Some(function) => Box::pin(function.prepare(task, plan, &attempt.stored)).await?,
        None if also.is_some() => {
            // If the attempt has ended, the refusal of a read says so.
            task.get(Some(&attempt.stored), Vec::new()).await?;
            return Err(invalid(
                "request",
                "a commit with tokens needs an attempt that began with resume",
            ));
        }
        None => {}
    }
    reply.results = work.take(&plan.steps).await?;
    reply.warnings.extend(work.warning.take());
    reply.result = once::write_with(task, plan, attempt, work, &reply.results).await?;
    let Some(function) = function else { return Ok(()) };
    function.note(&plan.steps);
    if let Some(tokens) = also {
        Box::pin(function.join(task, &attempt.stored, tokens)).await?;
    }
    if matches!(plan.end, End::Commit(_)) {
        reply.warnings.extend(Box::pin(function.check_commit(task, plan.level)).await?);
    }
    Ok(())
}
