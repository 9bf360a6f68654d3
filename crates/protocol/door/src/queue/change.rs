//! Commits a decision, on the condition that the keys behind it are unchanged.
//!
//! The door reads and decides outside of an attempt, so a look that changes nothing costs no transaction.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::access::{self, Result, key, keys};
use super::partial_loss;
use crate::attempt::{Attempt, Verdict};
use crate::contest::Contest;
use crate::failure::{mismatch, refused, unconfirmed};
use crate::plan::{Commit, Plan};
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::{self, Failure, TransactRequest};
use aft_core::{AttemptId, Key};
use aft_node::{Demands, EarlyLookUp, Isolation, NewValue, ReadValue, Refusal};

/// How often a change is tried after conflicts, and after other aborts.
const CONFLICTS_MAX: usize = 32;
const ABORTS_MAX: usize = 3;
/// A try keeps no larger value in memory.
const KEPT_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Change {
    /// The values that the decision rests on. A store without isolation levels ignores them.
    guards: BTreeMap<String, Option<Bytes>>,
    writes: BTreeMap<String, NewValue>,
}

impl Change {
    pub(super) fn guard(&mut self, key: String, value: Option<Bytes>) {
        self.guards.entry(key).or_insert(value);
    }

    pub(super) fn write(&mut self, key: String, value: NewValue) {
        self.writes.insert(key, value);
    }

    pub(super) fn delete(&mut self, keys: impl IntoIterator<Item = String>) {
        self.writes.extend(keys.into_iter().map(|key| (key, NewValue::DELETION)));
    }

    #[cfg(test)]
    pub(super) fn writes(&self) -> &BTreeMap<String, NewValue> {
        &self.writes
    }

    pub(super) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }
}

/// The tries of one change.
pub(super) struct Tries<'a> {
    task: &'a Task,
    contest: Contest,
    /// An attempt that has begun before the reads: it has precedence, or it keeps the reads.
    attempt: Option<Attempt>,
    /// What that attempt has [read](Self::read). `None` for a large value, which is not kept here.
    reads: BTreeMap<Key, Option<ReadValue>>,
    pub(super) conflicts: usize,
    aborts: usize,
}

impl<'a> Tries<'a> {
    pub(super) fn new(task: &'a Task) -> Self {
        let (contest, reads) = Default::default();
        Self { task, contest, attempt: None, reads, conflicts: 0, aborts: 0 }
    }

    /// Prepares the reads of the next try. After conflicts, a busy node must not keep this one from its turn.
    pub(super) async fn prepare(&mut self) -> Result<()> {
        if self.conflicts < 2 {
            return Ok(());
        }
        let attempt = self.attempt.insert(self.task.begin_own().await?);
        self.contest.has_turn = true;
        self.contest.enter(self.task, &serializable(self.task)?, attempt, true).await;
        // A conflict shows only the commits in the way, and the node may lack many more.
        self.task.refresh().await
    }

    /// Lets the next read use an early look-up. A try that has waited for its turn reads what is stored now.
    pub(super) async fn use_look_up(&mut self, early: Option<EarlyLookUp>) -> Result<()> {
        if let Some(early) = early.filter(|_| self.attempt.is_none()) {
            self.task.use_look_up(self.attempt.insert(self.task.begin_own().await?), early).await;
        }
        Ok(())
    }

    /// Reads keys for the decision. A node that looks up each read does so in the attempt of the commit, and asks for no key twice.
    pub(super) async fn read(&mut self, texts: Vec<String>) -> Result<Vec<ReadValue>> {
        let keys = keys(&texts)?;
        if keys.is_empty() || !self.task.shared.node.mode().looks_up_each_read() {
            return partial_loss::read(self.task, keys).await;
        }
        let attempt = self.take_attempt().await?;
        let txn = self.attempt.insert(attempt).stored.clone();
        self.read_in(&txn, keys).await
    }

    async fn take_attempt(&mut self) -> Result<Attempt> {
        let Some(attempt) = self.attempt.take() else { return self.task.begin_own().await };
        Ok(attempt)
    }

    async fn read_in(&mut self, txn: &AttemptId, keys: Vec<Key>) -> Result<Vec<ReadValue>> {
        let kept = |key: &Key| self.reads.get(key).cloned().flatten();
        let unknown: BTreeSet<_> = keys.iter().filter(|key| kept(key).is_none()).cloned().collect();
        let mut found = BTreeMap::new();
        if !unknown.is_empty() {
            let reads = self.task.get(Some(txn), unknown.iter().cloned().collect()).await?;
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
    pub(super) async fn forget_reads(&mut self) {
        let has_read = !std::mem::take(&mut self.reads).is_empty();
        let Some(unused) = self.attempt.take() else { return };
        let txn = unused.stored.clone();
        // A commit without writes needs no store, and does not count as an abort.
        if has_read && self.task.consult(move |_, node| node.runs(&txn)).await {
            drop(self.task.commit(&unused, &Commit::default(), Isolation::ReadAtomic).await);
        } else if !has_read {
            drop(self.task.abort(&unused).await);
        }
    }

    pub(super) async fn commit(&mut self, change: Change) -> Result<()> {
        if !self.task.shared.node.has_guards() || change.guards.is_empty() {
            return access::put(self.task, None, change.writes.into_iter().collect()).await;
        }
        let attempt = self.take_attempt().await?;
        // An attempt that has kept the reads of a decision has read more than the decision rests on. It names its guards.
        let isolation =
            if self.reads.is_empty() { Isolation::Serializable } else { Isolation::ReadAtomic };
        let staged = self.stage(&attempt.stored, change).await;
        self.reads.clear();
        if self.contest.retry.is_some() {
            self.contest.before_commit(self.task, &serializable(self.task)?, &attempt).await;
        }
        let failure = match staged {
            Ok(()) => match self.task.commit(&attempt, &Commit::default(), isolation).await? {
                Verdict::Committed(_) => return Ok(()),
                Verdict::Aborted(failure) => failure,
            },
            Err(failure) => {
                let _ = self.task.abort(&attempt).await;
                failure
            }
        };
        self.contest.note_failure(self.task, &attempt, &failure);
        Err(failure)
    }

    /// Reads the guarded keys in the attempt, and hands the writes to it.
    async fn stage(&mut self, txn: &AttemptId, change: Change) -> Result<()> {
        let names_guards = !self.reads.is_empty();
        let guarded: Vec<_> = change.guards.keys().map(|text| key(text)).collect::<Result<_>>()?;
        let reads = self.read_in(txn, guarded.clone()).await?;
        let mut found = guarded.iter().zip(change.guards.values().zip(reads));
        if let Some((key, _)) = found.find(|(_, (expected, read))| read.value != **expected) {
            return Err(refused(&Refusal::Conflict(key.clone())));
        }
        if names_guards {
            // The commit would look up each written key that it does not guard.
            let written = self.reads.keys().filter(|key| change.writes.contains_key(key.as_str()));
            let guarded = guarded.into_iter().chain(written.cloned()).collect();
            let (txn, demands) = (txn.clone(), Demands { guarded, ..Demands::default() });
            self.task.consult(move |_, node| drop(node.demand(&txn, demands))).await;
        }
        access::put(self.task, Some(txn), change.writes.into_iter().collect()).await
    }

    /// Commits a change as a whole try. `Ok(false)` asks for another one.
    pub(super) async fn finish(&mut self, change: Change) -> Result<bool> {
        let result = self.commit(change).await;
        Ok(self.end(result).await?.is_some())
    }

    /// Ends a try. `Ok(None)` asks for another one.
    pub(super) async fn end<T>(&mut self, result: Result<T>) -> Result<Option<T>> {
        self.forget_reads().await;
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
        if has_tries && self.task.has_time() { Ok(None) } else { Err(repeatable(failure)) }
    }
}

fn serializable(task: &Task) -> Result<Plan> {
    let isolation = Some(v1::Isolation::Serializable.into());
    Plan::of(TransactRequest { isolation, ..Default::default() }, &task.caller, &task.shared)
}

/// Repeating a request about a group does no harm, so an unknown outcome is a reason to try again.
fn repeatable(failure: Failure) -> Failure {
    match failure.error_code() {
        ErrorCode::OutcomeUnknown => unconfirmed(&failure.reason, "group"),
        ErrorCode::Conflict => {
            let why = "other nodes have changed the group again and again; send the request again";
            Failure::new(ErrorCode::Overloaded, "contended", why)
        }
        _ => failure,
    }
}
