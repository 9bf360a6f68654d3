//! Changes the record of a lock in a serializable transaction, so that the store orders the changes of all nodes.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::rules::{Answer, DEPARTED_FOR};
use super::{Name, fence, millis};
use crate::attempt::{Attempt, Verdict};
use crate::contest::Contest;
use crate::failure::{mismatch, refused, unconfirmed};
use crate::plan::{Commit, Plan};
use crate::records::Lock;
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::{EarlyLookUp, Isolation, Lifetime, NewValue};

/// The keys of a lock that is not released stay this long after its lease. Tokens grow without them.
const KEPT_FOR: Duration = Duration::from_secs(24 * 3_600);

/// A decision that stands.
pub(super) struct Changed {
    pub(super) answer: Answer,
    /// The token of the lock's holder.
    pub(super) token: u64,
    /// When the decision was made, as [`Now::elapsed`](aft_node::Now::elapsed).
    pub(super) at: Duration,
}

impl Changed {
    fn is_grant(&self) -> bool {
        matches!(self.answer, Answer::Granted { .. })
    }
}

/// The time by which leases begin and end, and the same moment as [`Now::elapsed`](aft_node::Now::elapsed).
pub(super) async fn time(task: &Task) -> Result<(u64, Duration), Failure> {
    let time = task.consult(|now, node| node.agreed_time(now).map(|at_ns| (at_ns, now.elapsed)));
    time.await.map_err(|why| refused(&why))
}

/// Repeating a request about a lock does no harm, so an unknown outcome is a reason to try again.
pub(super) fn repeatable(failure: Failure, name: &Name) -> Failure {
    match failure.error_code() {
        ErrorCode::OutcomeUnknown => unconfirmed(&failure.reason, "lock"),
        ErrorCode::Conflict => {
            let why = "other nodes have changed the lock again and again; send the request again";
            Failure::new(ErrorCode::Conflict, &failure.reason, why).about(&name.text)
        }
        _ => failure,
    }
}

/// Makes one try for the first requests in the line of a lock. The flag says whether it has committed.
pub(super) async fn transact(
    task: &Task,
    plan: &Plan,
    name: &Name,
    contest: &mut Contest,
    look: Option<EarlyLookUp>,
) -> Result<(Vec<Changed>, bool), Failure> {
    // The client may have gone on at another node, and released the lock there. A late grant would have no holder.
    if task.now().elapsed >= task.asked_at + task.shared.node.request_timeout {
        let why = "the request about the lock has waited for too long; send it again";
        return Err(Failure::new(ErrorCode::Overloaded, "late", why));
    }
    let attempt = task.begin_own().await?;
    contest.enter(task, plan, &attempt, true).await;
    if let Some(look) = look {
        task.use_look_up(&attempt, look).await;
    }
    let mut decisions = match decide(task, name, &attempt).await {
        Ok((decisions, true)) => decisions,
        unchanged => {
            let _ = task.abort(&attempt).await;
            return unchanged;
        }
    };
    contest.before_commit(task, plan, &attempt).await;
    match task.commit(&attempt, &Commit::default(), Isolation::Serializable).await? {
        Verdict::Committed(token) => {
            if let Some(grant) = decisions.iter_mut().find(|one| one.is_grant()) {
                grant.token = token.ok_or_else(mismatch)?.at.0;
            }
            Ok((decisions, true))
        }
        Verdict::Aborted(failure) => {
            contest.note_failure(task, &attempt, &failure);
            Err(failure)
        }
    }
}

/// Reads the record, and writes what follows from the requests. The flag says whether anything was written.
async fn decide(
    task: &Task,
    name: &Name,
    attempt: &Attempt,
) -> Result<(Vec<Changed>, bool), Failure> {
    // The read must come after the requests, or it could miss a change that one of their clients knows of.
    let entries = task.state().lock_waiters.batches.next(&name.record);
    let txn = Some(&attempt.stored);
    let before = Lock::of(&task.get_one(txn, name.record.clone()).await?);
    let (now_ns, at) = time(task).await?;
    let mut lock = before.clone();
    let mut decisions: Vec<Changed> = Vec::new();
    let mut is_granted = false;
    for entry in &entries {
        // A grant has its token only after the commit. So a further request of the new holder waits for the next one.
        if is_granted && entry.holder == lock.holder {
            break;
        }
        let answer = lock.decide(&entry.holder, entry.wish, now_ns);
        let changed = Changed { answer, token: lock.token, at };
        is_granted |= changed.is_grant();
        decisions.push(changed);
    }
    if lock == before {
        return Ok((decisions, false));
    }
    if is_granted && fence::needs_claim(task) {
        task.get_one(txn, name.used.clone()).await?;
    }
    task.put(txn, writes(name, &lock, &decisions)).await?;
    Ok((decisions, true))
}

fn writes(name: &Name, lock: &Lock, decisions: &[Changed]) -> Vec<(Key, NewValue)> {
    let kept_for = if lock.is_unused() { DEPARTED_FOR } else { millis(lock.ttl_ms) + KEPT_FOR };
    let lifetime = Lifetime::For(kept_for);
    let record = match lock.is_unused() && lock.departed.is_empty() {
        true => NewValue::DELETION,
        false => NewValue { value: lock.encode_to_vec().into(), lifetime },
    };
    let fence = decisions.iter().rev().find_map(|changed| match changed.answer {
        Answer::Granted { .. } => Some(NewValue { value: Bytes::new(), lifetime }),
        Answer::Released => Some(NewValue::DELETION),
        _ => None,
    });
    let fence = fence.map(|fence| (name.fence.clone(), fence));
    [(name.record.clone(), record)].into_iter().chain(fence).collect()
}
