//! Commits a decision, on the condition that the keys behind it are unchanged.
//!
//! The door reads and decides outside of an attempt, so a look that changes nothing costs no transaction.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::attempt::{Attempt, Found, Verdict};
use crate::contest::Contest;
use crate::failure::{mismatch, refused};
use crate::plan::{Commit, Plan};
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::{self, Failure, TransactRequest};
use aft_core::Key;
use aft_node::{Isolation, NewValue, Refusal};
use aft_storage::GuardSupport;

/// How often a change is tried after conflicts, and after other aborts.
const CONFLICTS_MAX: usize = 32;
const ABORTS_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Change {
    /// The values that the decision rests on. A store without isolation levels ignores them.
    guards: BTreeMap<Key, Option<Bytes>>,
    writes: BTreeMap<Key, NewValue>,
}

impl Change {
    pub(super) fn guard(&mut self, key: Key, value: Option<Bytes>) {
        self.guards.entry(key).or_insert(value);
    }

    pub(super) fn write(&mut self, key: Key, value: NewValue) {
        self.writes.insert(key, value);
    }

    pub(super) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }
}

pub(super) fn has_guards(task: &Task) -> bool {
    !matches!(task.shared.node.guards, GuardSupport::Nothing(_))
}

/// The tries of one change.
#[derive(Default)]
pub(super) struct Tries {
    contest: Contest,
    /// An attempt with precedence, which has begun before the reads.
    attempt: Option<Attempt>,
    conflicts: usize,
    aborts: usize,
}

impl Tries {
    /// Prepares the reads of the next try. After conflicts, a busy node must not keep this one from its turn.
    pub(super) async fn prepare(&mut self, task: &Task) -> Result<(), Failure> {
        if self.conflicts < 2 {
            return Ok(());
        }
        let attempt = self.attempt.insert(begin(task).await?);
        self.contest.has_turn = true;
        self.contest.enter(task, &serializable(task)?, attempt, true).await;
        // A conflict shows only the commits in the way, and the node may lack many more.
        task.refresh().await
    }

    pub(super) async fn commit(&mut self, task: &Task, change: Change) -> Result<(), Failure> {
        if !has_guards(task) || change.guards.is_empty() {
            return task.put(None, change.writes.into_iter().collect()).await.map(drop);
        }
        let attempt = match self.attempt.take() {
            Some(attempt) => attempt,
            None => begin(task).await?,
        };
        let staged = stage(task, &attempt, change).await;
        if self.contest.retry.is_some() {
            self.contest.before_commit(task, &serializable(task)?, &attempt).await;
        }
        let failure = match staged {
            Ok(()) => {
                match task.commit(&attempt, &Commit::default(), Isolation::Serializable).await? {
                    Verdict::Committed(_) => return Ok(()),
                    Verdict::Aborted(failure) => failure,
                }
            }
            Err(failure) => {
                let _ = task.abort(&attempt).await;
                failure
            }
        };
        self.contest.note_failure(task, &attempt, &failure);
        Err(failure)
    }

    /// Ends a try. `Ok(None)` asks for another one.
    pub(super) async fn end<T>(
        &mut self,
        task: &Task,
        result: Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        if let Some(unused) = self.attempt.take() {
            let _ = task.abort(&unused).await;
        }
        let failure = match result {
            Ok(done) => return Ok(Some(done)),
            Err(failure) => failure,
        };
        match failure.error_code() {
            ErrorCode::Conflict => self.conflicts += 1,
            ErrorCode::Aborted => self.aborts += 1,
            _ => return Err(repeatable(failure)),
        }
        let has_tries = self.conflicts < CONFLICTS_MAX && self.aborts < ABORTS_MAX;
        match has_tries && task.now().elapsed < task.last_round_at() {
            true => Ok(None),
            false => Err(repeatable(failure)),
        }
    }
}

async fn begin(task: &Task) -> Result<Attempt, Failure> {
    let (_, Found::Running(attempt)) = task.begin_new(&[]).await? else { return Err(mismatch()) };
    Ok(attempt)
}

fn serializable(task: &Task) -> Result<Plan, Failure> {
    let isolation = v1::Isolation::Serializable.into();
    Plan::of(TransactRequest { isolation, ..Default::default() }, &task.caller, &task.shared)
}

/// Reads the guarded keys in the attempt, and hands the writes to it.
async fn stage(task: &Task, attempt: &Attempt, change: Change) -> Result<(), Failure> {
    let txn = Some(&attempt.stored);
    let reads = task.get(txn, change.guards.keys().cloned().collect()).await?;
    let mut guards = change.guards.into_iter().zip(reads);
    if let Some(((key, _), _)) = guards.find(|((_, expected), read)| read.value != *expected) {
        return Err(refused(&Refusal::Conflict(key)));
    }
    task.put(txn, change.writes.into_iter().collect()).await.map(drop)
}

/// Repeating a request about a group does no harm, so an unknown outcome is a reason to try again.
fn repeatable(failure: Failure) -> Failure {
    match failure.error_code() {
        ErrorCode::OutcomeUnknown => unconfirmed(&failure.reason),
        ErrorCode::Conflict => {
            let why = "other nodes have changed the group again and again; send the request again";
            Failure::new(ErrorCode::Overloaded, "contended", why)
        }
        _ => failure,
    }
}

pub(super) fn unconfirmed(reason: &str) -> Failure {
    let why = "the store has not confirmed the change of the group; send the request again";
    Failure::new(ErrorCode::StoreTimeout, reason, why)
}
