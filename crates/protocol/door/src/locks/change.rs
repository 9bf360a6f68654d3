//! Changes the record of a lock in a serializable transaction, so that the store orders the changes of all nodes.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::rules::{Answer, Wish};
use super::{Name, Request, fence, millis};
use crate::attempt::{Attempt, Found, Verdict};
use crate::contest::Contest;
use crate::failure::{mismatch, refused};
use crate::plan::{Commit, Plan};
use crate::records::Lock;
use crate::task::Task;
use crate::turns::Subject;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::{Isolation, Lifetime, NewValue};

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

/// The time by which leases begin and end, and the same moment as [`Now::elapsed`](aft_node::Now::elapsed).
pub(super) async fn time(task: &Task) -> Result<(u64, Duration), Failure> {
    let time = task.consult(|now, node| node.agreed_time(now).map(|at_ns| (at_ns, now.elapsed)));
    time.await.map_err(|why| refused(&why))
}

pub(super) async fn apply(task: &Task, plan: &Plan, request: &Request) -> Result<Changed, Failure> {
    let mut contest = Contest { has_turn: true, ..Contest::default() };
    let mut is_fresh = !task.shared.node.shares_store;
    loop {
        let failure = match in_turn(task, plan, request, &mut contest).await {
            Ok((changed, is_stored)) if is_stored || is_fresh => return Ok(changed),
            // No guard has checked the record, and another node may have changed it.
            Ok(_) => {
                task.refresh().await?;
                is_fresh = true;
                continue;
            }
            Err(failure) => failure,
        };
        if failure.error_code() != ErrorCode::Conflict || task.now().elapsed >= task.last_round_at()
        {
            return Err(repeatable(failure, &request.name));
        }
    }
}

/// Repeating a request about a lock does no harm, so an unknown outcome is a reason to try again.
fn repeatable(failure: Failure, name: &Name) -> Failure {
    match failure.error_code() {
        ErrorCode::OutcomeUnknown => {
            let why = "the store has not confirmed the change of the lock; send the request again";
            Failure::new(ErrorCode::StoreTimeout, &failure.reason, why)
        }
        ErrorCode::Conflict => {
            let why = "other nodes have changed the lock again and again; send the request again";
            Failure::new(ErrorCode::Conflict, &failure.reason, why).about(&name.text)
        }
        _ => failure,
    }
}

/// Makes one try. The flag says whether it has committed.
async fn in_turn(
    task: &Task,
    plan: &Plan,
    request: &Request,
    contest: &mut Contest,
) -> Result<(Changed, bool), Failure> {
    let (key, deadline) = (request.name.record.clone(), task.last_round_at());
    let turn = match request.wish {
        Wish::Take { .. } if contest.retry.is_none() => {
            task.take_turn(vec![Subject::Key(key)], deadline).await
        }
        // A crowd of new waiters must not let a lease run out.
        _ => task.take_next_turn(key, deadline).await,
    };
    let result = transact(task, plan, request, contest).await;
    task.state().leave(turn);
    result
}

async fn transact(
    task: &Task,
    plan: &Plan,
    request: &Request,
    contest: &mut Contest,
) -> Result<(Changed, bool), Failure> {
    // The client may have gone on at another node, and released the lock there. A late grant would have no holder.
    if task.now().elapsed >= task.asked_at + task.shared.node.request_timeout {
        let why = "the request about the lock has waited for too long; send it again";
        return Err(Failure::new(ErrorCode::Overloaded, "late", why));
    }
    let (_, Found::Running(attempt)) = task.begin_new(&[]).await? else { return Err(mismatch()) };
    contest.enter(task, plan, &attempt, true).await;
    let mut changed = match decide(task, request, &attempt).await {
        Ok((changed, true)) => changed,
        unchanged => {
            let _ = task.abort(&attempt).await;
            return unchanged;
        }
    };
    contest.before_commit(task, plan, &attempt).await;
    match task.commit(&attempt, &Commit::default(), Isolation::Serializable).await? {
        Verdict::Committed(token) => {
            if matches!(changed.answer, Answer::Granted { .. }) {
                changed.token = token.ok_or_else(mismatch)?.at.0;
            }
            Ok((changed, true))
        }
        Verdict::Aborted(failure) => {
            contest.note_failure(task, &attempt, &failure);
            Err(failure)
        }
    }
}

/// Reads the record, and writes what follows from the request. The flag says whether anything was written.
async fn decide(
    task: &Task,
    request: &Request,
    attempt: &Attempt,
) -> Result<(Changed, bool), Failure> {
    let (name, txn) = (&request.name, Some(&attempt.stored));
    let before = Lock::of(&task.get_one(txn, name.record.clone()).await?);
    let (now_ns, at) = time(task).await?;
    let mut lock = before.clone();
    let answer = lock.decide(&request.holder, request.wish, now_ns);
    let changed = Changed { answer, token: lock.token, at };
    if lock == before {
        return Ok((changed, false));
    }
    if matches!(answer, Answer::Granted { .. }) && fence::needs_claim(task) {
        task.get_one(txn, name.used.clone()).await?;
    }
    task.put(txn, writes(name, &lock, answer)).await?;
    Ok((changed, true))
}

fn writes(name: &Name, lock: &Lock, answer: Answer) -> Vec<(Key, NewValue)> {
    let lifetime = Lifetime::For(millis(lock.ttl_ms) + KEPT_FOR);
    let record = match lock.is_unused() {
        true => NewValue::DELETION,
        false => NewValue { value: lock.encode_to_vec().into(), lifetime },
    };
    let fence = match answer {
        Answer::Granted { .. } => Some(NewValue { value: Bytes::new(), lifetime }),
        Answer::Released => Some(NewValue::DELETION),
        _ => None,
    };
    let fence = fence.map(|fence| (name.fence.clone(), fence));
    [(name.record.clone(), record)].into_iter().chain(fence).collect()
}
