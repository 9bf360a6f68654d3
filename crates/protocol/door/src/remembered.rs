//! Ids that protect for longer than the store keeps outcomes.
//!
//! Such work writes one more record, under the id that its caller has given. The record holds the id in use. That id may be
//! a successor, and a late retry could not derive it: the store has forgotten by then that the first id was aborted.

use std::time::Duration;

use aft_api::reserved::RESULTS;
use aft_api::v1::{Failure, ResultFormat, StoredResult};
use aft_core::{Key, TransactionId};
use aft_node::{ClientReply, EarlyLookUp, Event, NewValue, Refusal, SessionToken, ValueSource};

use crate::attempt::{Attempt, Found};
use crate::config::{Config, REMEMBER_MAX};
use crate::once;
use crate::plan::{Once, Plan, name_of};
use crate::task::{Task, failure_in};

/// The id in use, what is known of it, and the first reads.
type Begun = (String, Found, Option<EarlyLookUp>);

/// What a request finds when it begins.
pub(crate) enum Beginning {
    Usual(Begun),
    /// Only the record says that the work has taken effect: under this name, and in this commit.
    Remembered(TransactionId, SessionToken),
}

/// The time for which an id is remembered although the work does not ask for it.
pub(crate) fn default_time(once: &Once, config: &Config) -> Duration {
    // An id that tells its age is refused after the retry window, so it cannot take effect twice.
    let has_no_age = |id: &str| name_of(id).is_ok_and(|name| name.created_ns().is_none());
    if once.chosen_id().is_some_and(has_no_age) {
        config.id_lifetime.min(REMEMBER_MAX)
    } else {
        Duration::ZERO
    }
}

/// `None` if the work is not to be remembered. No name of an id has a dot.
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

/// Begins an attempt, unless the work has taken effect. The record is read beside the look at the id, so it adds no round trip.
pub(crate) async fn begin(task: &Task, plan: &Plan) -> Result<Beginning, Failure> {
    let keys = task.early_keys(plan);
    let Some(key) = key_of(task, &plan.once)? else {
        return task.begin_with_reads(plan, keys).await.map(Beginning::Usual);
    };
    let (begun, may_have_record) = begin_beside_record(task, plan, keys, &key).await;
    // A node that lacks a young record has found the outcome.
    let has_outcome = matches!(&begun, Ok((_, Found::Committed(_), _)));
    let found = match may_have_record {
        _ if has_outcome => Ok(None),
        Ok(true) => Box::pin(find(task, key)).await,
        Ok(false) => Ok(None),
        Err(failure) => Err(failure),
    };
    let Some(found) = found.transpose() else { return begun.map(Beginning::Usual) };
    if let Ok((_, Found::Running(attempt), _)) = &begun {
        // No client learns of this attempt, so it cannot commit even if the abort fails.
        let _ = task.abort(attempt).await;
    }
    match found {
        Ok((name, token)) => Ok(Beginning::Remembered(name, token)),
        Err(failure) => Err(begun.err().unwrap_or(failure)),
    }
}

/// Begins an attempt, and finds out meanwhile whether `record` may have a value.
async fn begin_beside_record(
    task: &Task,
    plan: &Plan,
    mut keys: Vec<Key>,
    record: &Key,
) -> (Result<Begun, Failure>, Result<bool, Failure>) {
    // A store may serve two look-ups one after the other, so the record joins the one of the first reads.
    if !keys.is_empty() {
        keys.push(record.clone());
        let begun = task.begin_with_reads(plan, keys).await;
        let is_missing = matches!(&begun, Ok((_, _, Some(early))) if early.has_missed(record));
        return (begun, Ok(!is_missing));
    }
    let asked = vec![record.clone()];
    let reading = task.ask_beside(|request_id| Event::Get { request_id, txn: None, keys: asked });
    let begun = task.begin_with_reads(plan, keys).await;
    let has_value = reading.await.and_then(|reply| match reply {
        ClientReply::Values(read) => Ok(read.iter().any(|entry| entry.value.is_some())),
        other => Err(failure_in(other)),
    });
    (begun, has_value)
}

/// The name under which the work of a record has taken effect, and its commit.
async fn find(task: &Task, key: Key) -> Result<Option<(TransactionId, SessionToken)>, Failure> {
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
