//! Turns the story of an ended call into a trace.

use std::time::Duration;

use aft_ops::traces::{CallTrace, RunTrace};
use aft_scheduler::{Fate, Outcome, Story};

use super::facts::outcome_name;

/// `epoch` is the Unix time at which the scheduler's clock has started. `None` for an unfinished call.
pub(crate) fn of_story(story: &Story, epoch: Duration) -> Option<CallTrace> {
    let Fate::Ended { at, outcome, .. } = story.state else { return None };
    let runs = story.attempts.iter().flat_map(|attempt| &attempt.runs).map(|run| RunTrace {
        function: run.function.clone(),
        executor: run.executor.clone(),
        time: epoch + run.began_at..epoch + run.began_at + run.took,
    });
    Some(CallTrace {
        id: story.id.clone(),
        name: story.subject.name.clone(),
        time: epoch + story.arrived_at..epoch + at,
        attempts: story.attempt_count,
        outcome: outcome_name(outcome),
        has_failed: outcome != Outcome::Succeeded,
        runs: runs.collect(),
    })
}
