//! Commits a decision, on the condition that the keys behind it are unchanged.
//!
//! The door reads and decides outside of an attempt, so a look that changes nothing costs no transaction.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::partial_loss;
use crate::attempt::{Attempt, Found, Verdict};
use crate::contest::Contest;
use crate::failure::{mismatch, refused};
use crate::plan::{Commit, Plan};
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::{self, Failure, TransactRequest};
use aft_core::{AttemptId, Key};
use aft_node::{Demands, EarlyLookUp, Isolation, NewValue, ReadValue, Refusal};
use aft_storage::GuardSupport;

/// How often a change is tried after conflicts, and after other aborts.
const CONFLICTS_MAX: usize = 32;
const ABORTS_MAX: usize = 3;
/// A try keeps no larger value in memory.
const KEPT_BYTES_MAX: usize = 16 << 10;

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
    /// An attempt that has begun before the reads: it has precedence, or it keeps the reads.
    attempt: Option<Attempt>,
    /// What that attempt has [read](Self::read). `None` for a large value, which is not kept here.
    reads: BTreeMap<Key, Option<ReadValue>>,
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

    /// Lets the next read use an early look-up. A try that has waited for its turn reads what is stored now.
    pub(super) async fn use_look_up(
        &mut self,
        task: &Task,
        early: Option<EarlyLookUp>,
    ) -> Result<(), Failure> {
        if let Some(early) = early.filter(|_| self.attempt.is_none()) {
            task.use_look_up(self.attempt.insert(begin(task).await?), early).await;
        }
        Ok(())
    }

    /// Reads keys for the decision. A node that looks up each read does so in the attempt of the commit, and asks for no key twice.
    pub(super) async fn read(
        &mut self,
        task: &Task,
        keys: Vec<Key>,
    ) -> Result<Vec<ReadValue>, Failure> {
        if keys.is_empty() || !task.shared.node.mode().looks_up_each_read() {
            return partial_loss::read(task, keys).await;
        }
        let attempt = match self.attempt.take() {
            Some(attempt) => attempt,
            None => begin(task).await?,
        };
        let txn = self.attempt.insert(attempt).stored.clone();
        self.read_in(task, &txn, keys).await
    }

    async fn read_in(
        &mut self,
        task: &Task,
        txn: &AttemptId,
        keys: Vec<Key>,
    ) -> Result<Vec<ReadValue>, Failure> {
        let kept = |key: &Key| self.reads.get(key).cloned().flatten();
        let unknown: BTreeSet<_> = keys.iter().filter(|key| kept(key).is_none()).cloned().collect();
        let mut found = BTreeMap::new();
        if !unknown.is_empty() {
            let reads = task.get(Some(txn), unknown.iter().cloned().collect()).await?;
            found.extend(unknown.into_iter().zip(reads));
        }
        let values: Option<Vec<_>> =
            keys.iter().map(|key| found.get(key).cloned().or_else(|| kept(key))).collect();
        let is_small = |read: &ReadValue| {
            read.value.as_ref().is_none_or(|value| value.len() <= KEPT_BYTES_MAX)
        };
        self.reads.extend(found.into_iter().map(|(key, read)| (key, Some(read).filter(is_small))));
        values.ok_or_else(mismatch)
    }

    /// Forgets the reads so far, so that the next ones are up to date.
    pub(super) async fn forget_reads(&mut self, task: &Task) {
        let has_read = !std::mem::take(&mut self.reads).is_empty();
        let Some(unused) = self.attempt.take() else { return };
        let txn = unused.stored.clone();
        // A commit without writes needs no store, and does not count as an abort.
        if has_read && task.consult(move |_, node| node.runs(&txn)).await {
            drop(task.commit(&unused, &Commit::default(), Isolation::ReadAtomic).await);
        } else if !has_read {
            drop(task.abort(&unused).await);
        }
    }

    pub(super) async fn commit(&mut self, task: &Task, change: Change) -> Result<(), Failure> {
        if !has_guards(task) || change.guards.is_empty() {
            return task.put(None, change.writes.into_iter().collect()).await.map(drop);
        }
        let attempt = match self.attempt.take() {
            Some(attempt) => attempt,
            None => begin(task).await?,
        };
        // An attempt that has kept the reads of a decision has read more than the decision rests on. It names its guards.
        let isolation =
            if self.reads.is_empty() { Isolation::Serializable } else { Isolation::ReadAtomic };
        let staged = self.stage(task, &attempt, change).await;
        self.reads.clear();
        if self.contest.retry.is_some() {
            self.contest.before_commit(task, &serializable(task)?, &attempt).await;
        }
        let failure = match staged {
            Ok(()) => match task.commit(&attempt, &Commit::default(), isolation).await? {
                Verdict::Committed(_) => return Ok(()),
                Verdict::Aborted(failure) => failure,
            },
            Err(failure) => {
                let _ = task.abort(&attempt).await;
                failure
            }
        };
        self.contest.note_failure(task, &attempt, &failure);
        Err(failure)
    }

    /// Reads the guarded keys in the attempt, and hands the writes to it.
    async fn stage(
        &mut self,
        task: &Task,
        attempt: &Attempt,
        change: Change,
    ) -> Result<(), Failure> {
        let txn = attempt.stored.clone();
        let names_guards = !self.reads.is_empty();
        let reads = self.read_in(task, &txn, change.guards.keys().cloned().collect()).await?;
        let mut guards = change.guards.iter().zip(reads);
        if let Some(((key, _), _)) = guards.find(|((_, expected), read)| read.value != **expected) {
            return Err(refused(&Refusal::Conflict(key.clone())));
        }
        if names_guards {
            // The commit would look up each written key that it does not guard.
            let written = change.writes.keys().filter(|key| self.reads.contains_key(*key));
            let guarded = change.guards.keys().chain(written).cloned().collect();
            let (txn, demands) = (txn.clone(), Demands { guarded, ..Demands::default() });
            task.consult(move |_, node| drop(node.demand(&txn, demands))).await;
        }
        task.put(Some(&txn), change.writes.into_iter().collect()).await.map(drop)
    }

    /// Ends a try. `Ok(None)` asks for another one.
    pub(super) async fn end<T>(
        &mut self,
        task: &Task,
        result: Result<T, Failure>,
    ) -> Result<Option<T>, Failure> {
        self.forget_reads(task).await;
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
