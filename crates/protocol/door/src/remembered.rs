//! Ids that protect for longer than the store keeps outcomes.
//!
//! Such work writes one more record, under the id that its caller has given. The record holds the id in use. That id may be
//! a successor, and a late retry could not derive it: the store has forgotten by then that the first id was aborted.

use std::time::Duration;

use aft_api::reserved::RESULTS;
use aft_api::v1::{Failure, ResultFormat, StoredResult};
use aft_core::{Key, TransactionId};
use aft_node::{NewValue, Refusal, SessionToken, ValueSource};

use crate::attempt::{Attempt, Found};
use crate::config::REMEMBER_MAX;
use crate::once;
use crate::plan::{Once, Plan, name_of};
use crate::task::Task;

/// `None` if the work does not ask to be remembered. No name of an id has a dot.
fn key_of(task: &Task, once: &Once) -> Result<Option<Key>, Failure> {
    let Some(id) = once.chosen_id().filter(|_| !once.remember.is_zero()) else { return Ok(None) };
    task.caller.stored_key(&format!("{RESULTS}{}.remembered", name_of(id)?)).map(Some)
}

/// The least time for which a result must stay. After a hand-over, only the node knows what the beginning asked for.
pub(crate) async fn time_for(
    task: &Task,
    plan: &Plan,
    attempt: &Attempt,
    result: &StoredResult,
) -> Duration {
    let is_resumed = plan.resume.is_some() || plan.past.function.is_some();
    let may_have_moved = is_resumed || (task.shared.node.has_peers && !plan.is_whole());
    if !may_have_moved || result.format() == ResultFormat::None {
        return plan.once.remember;
    }
    let txn = attempt.stored.clone();
    let travelled = task.consult(move |_, node| node.demands(&txn).remember).await;
    travelled.min(REMEMBER_MAX).max(plan.once.remember)
}

/// The record that an attempt must write with its result.
pub(crate) fn record(
    task: &Task,
    once: &Once,
    attempt: &Attempt,
) -> Result<Option<(Key, NewValue)>, Failure> {
    let name = attempt.name.as_str();
    Ok(key_of(task, once)?.map(|key| (key, once::lasting(task, once.remember, name.into()))))
}

/// The name under which the work has taken effect, and its commit. A node that lacks a young record finds the outcome.
pub(crate) async fn find(
    task: &Task,
    once: &Once,
) -> Result<Option<(TransactionId, SessionToken)>, Failure> {
    let Some(key) = key_of(task, once)? else { return Ok(None) };
    let Some((name, token)) = read_record(task, key.clone()).await? else { return Ok(None) };
    // A read may show a commit that the store's replicas lack. An outcome waits for the replicas.
    match task.outcome_of(&name, true).await {
        Ok(Found::Committed(_)) => return Ok(Some((name, token))),
        Err(failure) if !has_no_outcome(&failure) => return Err(failure),
        _ => {}
    }
    // The store has forgotten the outcome, or a failover has lost the commit.
    task.refresh().await?;
    read_record(task, key).await
}

/// Whether a question for an outcome has failed because the id is too old, or because another attempt of the id runs.
fn has_no_outcome(failure: &Failure) -> bool {
    let reasons = [Refusal::TooOld(Duration::ZERO), Refusal::Superseded];
    reasons.iter().any(|why| failure.reason == why.label())
}

async fn read_record(
    task: &Task,
    key: Key,
) -> Result<Option<(TransactionId, SessionToken)>, Failure> {
    let read = task.get_one(None, key).await?;
    let (Some(name), ValueSource::Committed(version)) = (read.value, read.source) else {
        return Ok(None);
    };
    let name = std::str::from_utf8(&name).ok().and_then(|name| TransactionId::parse(name).ok());
    let token = SessionToken { attempt: version.writer, at: version.timestamp, place: None };
    Ok(name.map(|name| (name, token)))
}
