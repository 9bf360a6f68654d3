//! Checks of versions.
//!
//! This node may not know the latest version of a key yet, so the store has the last word both ways. A check that holds is a
//! guard of the commit. A check that fails is confirmed by a guarded commit of its own. Under a caller's id, that commit stores
//! the failure, and a repeated request fails in the same way. The id stays open.

use crate::attempt::{Attempt, Found, Verdict};
use crate::failure::{invalid, mismatch, refused};
use crate::once;
use crate::plan::{Commit, Plan};
use crate::records::Identity;
use crate::steps::Step;
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::{self, Failure, Versions};
use aft_core::Key;
use aft_node::{Isolation, ReadValue, Refusal, ValueSource};

pub(crate) struct Check {
    pub(crate) key: Key,
    one_of: Option<Versions>,
    none_of: Option<Versions>,
}

impl Check {
    pub(crate) fn new(key: Key, check: v1::Check) -> Result<Self, Failure> {
        let v1::Check { one_of, none_of, .. } = check;
        if one_of.is_none() && none_of.is_none() {
            return Err(invalid("check", "a check needs one_of or none_of"));
        }
        Ok(Self { key, one_of, none_of })
    }

    pub(crate) fn judge(&self, read: &ReadValue) -> Result<(), Failure> {
        let version = match &read.source {
            ValueSource::Committed(version) => Some(version.timestamp.0),
            ValueSource::Foreign(timestamp) => Some(*timestamp),
            _ => None,
        };
        let has_value = read.value.is_some();
        let is_in = |set: &Versions| {
            has_value && (set.any || version.is_some_and(|version| set.versions.contains(&version)))
        };
        let (reason, why) = match (&self.one_of, &self.none_of) {
            (Some(set), _) if !is_in(set) && has_value => {
                ("other_version", "the key has another version than the request expects")
            }
            (Some(set), _) if !is_in(set) => {
                ("no_value", "the request expects a version, and the key has no value")
            }
            (_, Some(set)) if is_in(set) => {
                ("excluded_version", "the key has a value that the request excludes")
            }
            _ => return Ok(()),
        };
        Err(Failure::new(ErrorCode::PreconditionFailed, reason, why).about(self.key.as_str()))
    }
}

/// Whether a failed check of this request is stored.
fn keeps_failure(task: &Task, plan: &Plan) -> bool {
    plan.once.steps.is_some() && !task.caller.is_read_only()
}

/// The failure that the same request has stored.
fn failure_before(plan: &Plan, identity: Option<Identity>) -> Option<Failure> {
    plan.once.steps.as_ref()?;
    identity.filter(|identity| identity.has_steps_of(&Identity::new(&plan.once)))?.failure
}

/// The failure of this request's check, if it has failed before. The attempt reads and writes the record, so it conflicts with
/// a duplicate that stores a failure meanwhile.
pub(crate) async fn earlier_failure(
    task: &Task,
    plan: &Plan,
    attempt: &Attempt,
) -> Result<Option<Failure>, Failure> {
    if !keeps_failure(task, plan) || !plan.steps.iter().any(|step| matches!(step, Step::Check(_))) {
        return Ok(None);
    }
    let read =
        task.get_one(Some(&attempt.stored), once::identity_key(task, &attempt.name)?).await?;
    Ok(failure_before(plan, Identity::of(&read)))
}

/// Lets the store confirm that a check has failed in the attempt `failed`. The result is a conflict if it does not.
pub(crate) async fn confirm(task: &Task, plan: &Plan, failed: &Attempt, check: &Check) -> Failure {
    let attempt = match task.begin_new(&plan.after).await {
        Ok((_, Found::Running(attempt))) => attempt,
        other => return other.err().unwrap_or_else(mismatch),
    };
    let failure = match fail_again(task, plan, failed, &attempt, check).await {
        Ok(failure) => failure,
        Err(other) => {
            let _ = task.abort(&attempt).await;
            return other;
        }
    };
    match task.commit(&attempt, &Commit::default(), Isolation::Serializable).await {
        Ok(Verdict::Committed(_)) => unless_committed(task, plan, failure).await,
        Ok(Verdict::Aborted(other)) => other,
        // The client's own work has taken no effect.
        Err(other) => Failure { code: ErrorCode::StoreTimeout.name().to_owned(), ..other },
    }
}

/// The version in the way may be that of an earlier copy of the request, which has committed since the beginning of this one.
/// A request that stores its failure has conflicted with such a copy.
async fn unless_committed(task: &Task, plan: &Plan, failure: Failure) -> Failure {
    let may_have_copy = !keeps_failure(task, plan) && plan.steps.iter().any(Step::writes);
    let Some(id) = plan.once.id.as_deref().filter(|_| may_have_copy) else { return failure };
    match task.outcome(id, true).await {
        Ok((_, Found::Committed(_))) => refused(&Refusal::AlreadyCommitted),
        Ok(_) => failure,
        Err(unknown) => unknown,
    }
}

async fn fail_again(
    task: &Task,
    plan: &Plan,
    failed: &Attempt,
    attempt: &Attempt,
    check: &Check,
) -> Result<Failure, Failure> {
    let (txn, record) = (Some(&attempt.stored), once::identity_key(task, &failed.name)?);
    let reads = task.get(txn, vec![check.key.clone(), record.clone()]).await?;
    let [read, before] = &reads[..] else { return Err(mismatch()) };
    let Err(failure) = check.judge(read) else {
        return Err(refused(&Refusal::Conflict(check.key.clone())));
    };
    let Some(id) = plan.once.id.as_deref().filter(|_| keeps_failure(task, plan)) else {
        return Ok(failure);
    };
    // The record of a success is that of a duplicate, unless the id is so old that it is free again.
    if Identity::of(before).is_some_and(|identity| identity.failure.is_none())
        && matches!(task.outcome(id, true).await?.1, Found::Committed(_))
    {
        return Err(refused(&Refusal::AlreadyCommitted));
    }
    let mut identity = Identity::new(&plan.once);
    identity.failure = Some(failure.clone());
    task.put(txn, vec![(record, identity.value(task, &plan.once))]).await?;
    Ok(failure)
}
