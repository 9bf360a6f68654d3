//! Guarded commits: what the store must check for a transaction that asks for more than read atomicity.
//!
//! The store decides about guards, not the node. The node only saves requests that cannot succeed, and draws a greater timestamp
//! if a guarded commit has claimed a key. It refuses a commit by itself if the attempt contradicts its own reads or writes.

use std::sync::Arc;

use super::Transactions;
use super::attempt_probe::SettleReason;
use super::chains::Fate;
use super::commit::Draft;
use super::store_continuation::StoreContinuation;
use crate::attempts::{Attempt, FastBallotRight};
use crate::event::{Isolation, OpId};
use crate::store_ops::StoreOp;
use crate::{Now, Refusal, StoreRequest, Turn};
use aft_core::{AttemptId, Commit, Key, KeyRange, Pinned, Timestamp, Write, reserved};
use aft_storage::{CommitBatch, GuardSupport, Guards, StorageError};

/// Most keys that a store checks for one commit. The check and the commit are one step, and other commits wait for it.
const GUARDS_MAX: usize = 10_000;

impl Attempt {
    /// Whether the store must check what the attempt has read, even if the attempt has written nothing. Even a single read
    /// may be outdated, because this node may not know the latest version.
    pub(super) fn relies_on_reads(&self) -> bool {
        let reads = &self.reads;
        let has_read = reads.key_count() > 0 || !reads.listed().is_empty();
        self.isolation == Isolation::Serializable && has_read || !self.guarded.is_empty()
    }

    /// Whether the commit carries guards.
    pub(super) fn has_guards(&self) -> bool {
        self.isolation > Isolation::ReadAtomic || !self.guarded.is_empty()
    }

    /// The guards for all that the attempt was shown.
    fn guards(&self, writes: &[(Key, Write)]) -> Result<Guards, Refusal> {
        let (reads, is_serializable) = (&self.reads, self.isolation == Isolation::Serializable);
        // At read-atomic, only the keys in `guarded` are checked.
        let checks_updates = self.isolation > Isolation::ReadAtomic;
        let writes = if checks_updates { writes } else { &[] };
        let is_written = |key: &Key| writes.binary_search_by(|(other, _)| other.cmp(key)).is_ok();
        if let Some(why) = self.lost_update().filter(|_| checks_updates) {
            return Err(why);
        }
        let checks_users = self.isolation == Isolation::SerializableIfWriting
            && writes.iter().any(|(key, _)| key.is_users());
        let is_checked_range = |range: &&KeyRange| {
            is_serializable || checks_users && reserved::is_users(&range.prefix)
        };
        let ranges: Vec<_> = reads.listed().iter().filter(is_checked_range).cloned().collect();
        let is_listed = |key: &Key| ranges.iter().any(|range| range.contains(key));
        // The guard of a range covers its keys without a value. So deleted keys do not count against the limit.
        let is_covered = |key: &Key| !reads.has_value(key) && is_listed(key);
        // The guard of a range fails on each value that has no guard of its own.
        let is_relied_on =
            |key: &Key| is_serializable || checks_users && (key.is_users() || is_listed(key));
        let is_checked = |key: &Key| {
            is_written(key) || (is_relied_on(key) && !is_covered(key)) || self.guarded.contains(key)
        };
        let mut keys = Vec::new();
        for (key, pinned) in reads.pins().into_iter().filter(|(key, _)| is_checked(key)) {
            match pinned {
                _ if self.is_presumed_forgotten(key) => keys.push((key.clone(), None)),
                Pinned::Committed(commit) => keys.push((key.clone(), Some(commit.version.clone()))),
                // A foreign value is older than all versions, so it holds while the key has none.
                Pinned::Foreign(_) => keys.push((key.clone(), None)),
            }
        }
        // By default, a key may be polled. But a listing has missed it for good, and a write may rest on its absence.
        let is_polled = |key: &Key| {
            !is_serializable && !is_written(key) && !is_listed(key) && !self.guarded.contains(key)
        };
        if let Some(key) = reads.appeared().find(|key| is_checked(key) && !is_polled(key)) {
            return Err(Refusal::Conflict(key.clone()));
        }
        let missing = reads.missing().into_iter().filter(|key| is_checked(key));
        // A listing has shown that a key in its range has no value, even if the client never asked for the key.
        let unlisted = writes.iter().map(|(key, _)| key).filter(|key| reads.is_unlisted(key));
        keys.extend(missing.chain(unlisted).map(|key| (key.clone(), None)));
        keys.extend(self.sum_bases().map(|(key, base)| (key.clone(), base.version.clone())));
        keys.sort_unstable();
        Ok(Guards { keys, ranges, is_exact: false })
    }

    /// Takes a missing key as read at this commit, if the key has had no value since before `forgotten_before`. Returns whether
    /// it does so.
    ///
    /// Nodes forget a deletion before the store does. Such a deletion is no rival: it is the reason why the key was missing.
    fn explain_missing(
        &mut self,
        key: &Key,
        commit: &Arc<Commit>,
        forgotten_before: Timestamp,
    ) -> bool {
        if self.find_not_forgotten(key, commit) || self.explain_missing_base(key, commit) {
            return true;
        }
        let explains = commit.version.timestamp < forgotten_before
            && !commit.has_value(key, forgotten_before.min(self.as_of))
            && self.reads.is_absent(key);
        if explains {
            self.reads.pin_committed(key.clone(), commit.clone());
        }
        explains
    }
}

impl Transactions {
    /// Notes the isolation that a commit request asks for. Refuses a level that the store does not support.
    pub(super) fn set_isolation(
        &mut self,
        txn: &AttemptId,
        isolation: Isolation,
    ) -> Result<(), Refusal> {
        if let (GuardSupport::Nothing(why), true) =
            (self.config.guards, isolation > Isolation::ReadAtomic)
        {
            return Err(Refusal::NotGuarded(why));
        }
        if let Some(attempt) = self.attempts.get_mut(txn) {
            attempt.isolation = attempt.isolation.max(isolation);
        }
        Ok(())
    }

    /// The guards of a commit that writes these keys. `None` if the transaction asks for none.
    pub(super) fn guards(
        &mut self,
        now: Now,
        txn: &AttemptId,
        writes: &[(Key, Write)],
    ) -> Result<Option<Guards>, Refusal> {
        let Some(attempt) = self.attempts.get_mut(txn) else { return Ok(None) };
        if !attempt.has_guards() {
            return Ok(None);
        }
        let is_default = attempt.isolation == Isolation::SerializableIfWriting;
        let mut guards = attempt.guards(writes)?;
        for (key, expected) in guards.keys.iter_mut().filter(|(_, expected)| expected.is_none()) {
            if let Some(newest) = self.replication.newest_confirmed(key)
                && !attempt.is_presumed_forgotten(key)
                && attempt.explain_missing(
                    key,
                    &newest,
                    self.replication.keys_forgotten_before(now),
                )
            {
                *expected = Some(newest.version.clone());
            }
        }
        self.guard_followed(txn, &mut guards)?;
        // A commit that relies on no read costs no more by default than at read-atomic.
        if is_default && guards.keys.is_empty() && guards.ranges.is_empty() {
            return Ok(None);
        }
        if !guards.ranges.is_empty() && self.config.guards != GuardSupport::KeysAndRanges {
            return Err(Refusal::RangeNotGuarded);
        }
        if guards.keys.len() > GUARDS_MAX {
            return Err(Refusal::TooManyGuards { found: guards.keys.len(), max: GUARDS_MAX });
        }
        match self.overtaken(txn, &guards) {
            Some(key) => Err(Refusal::Conflict(key)),
            None => Ok(Some(guards)),
        }
    }

    /// A key that has a newer version than the transaction has read. The store would refuse the commit.
    ///
    /// Only for a commit that was never sent: otherwise the newer version may be that of the commit itself.
    fn overtaken(&self, txn: &AttemptId, guards: &Guards) -> Option<Key> {
        let attempt = self.attempts.get(txn)?;
        // If Anna itself refuses the commit, it keeps the right to the fast ballot, and the next attempt takes no new names.
        let claims_plain_keys = self.config.plain_keys && self.config.guards == GuardSupport::Keys;
        if claims_plain_keys && attempt.fast_ballot_right == FastBallotRight::Here {
            return None;
        }
        let is_old = |(key, expected): &&(Key, Option<aft_core::Version>)| {
            let newest = self.replication.newest_confirmed(key);
            let newest = newest.filter(|_| !attempt.is_presumed_forgotten(key));
            newest.is_some_and(|newest| {
                newest.version.writer != *txn && Some(&newest.version) > expected.as_ref()
            })
        };
        // New sums would not help beside an outdated read.
        guards
            .keys
            .iter()
            .filter(is_old)
            .map(|(key, _)| key)
            .min_by_key(|key| attempt.has_sum(key))
            .cloned()
    }

    /// Handles a commit that the store refused because of guards: its own, or those of another commit. No copy of the request
    /// can take effect later, unless the store [lacks a version](super::lacking_versions) or forgets a key that is in the way.
    pub(super) fn guards_failed(&mut self, turn: &mut Turn<'_>, id: OpId, error: StorageError) {
        if self.came_early(turn, id, &error) {
            return;
        }
        let Some(StoreOp {
            continuation: StoreContinuation::Commit { attempt },
            request: StoreRequest::Commit(batch, _),
            last_error,
            ..
        }) = self.store_ops.close(turn, id)
        else {
            return;
        };
        self.end_in_flight_writes(turn, &batch.commit, Fate::Lost);
        match error {
            StorageError::Stale(floor) => self.send_again(turn, &attempt, batch, Some(floor)),
            StorageError::Conflict(commits) if commits.is_empty() => {
                let guards = batch.guards.as_deref().cloned().unwrap_or_default();
                match self.attempts.get_mut(&attempt).is_some_and(|attempt| {
                    attempt.presume_forgotten(&guards) | attempt.presume_bases_forgotten()
                }) {
                    true => self.send_again(turn, &attempt, batch, None),
                    false => self.version_is_lost(turn, &attempt, &guards),
                }
            }
            StorageError::Conflict(commits) => {
                // The next attempt must read these commits, even if gossip has not told of them yet.
                commits.iter().for_each(|commit| self.replication.learn_confirmed(turn, commit));
                if self.explain_conflict(turn.now, &attempt, &batch, &commits) {
                    return self.send_again(turn, &attempt, batch, None);
                }
                let key = self.key_in_conflict(&attempt, &batch, &commits);
                // An unconfirmed copy would pass when the key in the way has been deleted, and has left the store.
                if last_error.is_some() && self.config.forgets_keys() && guards_absence(&batch) {
                    let Some(sums) =
                        self.attempts.get_mut(&attempt).and_then(|running| running.sums.as_mut())
                    else {
                        let then =
                            SettleReason::Attempt { why: Refusal::Conflict(key), wrote: true };
                        return self.settle_unless_tried_again(turn, attempt, then);
                    };
                    sums.has_unconfirmed_round = true;
                }
                self.commit_conflicted(turn, &attempt, key, writes_of(batch));
            }
            error => self.commit_refused(turn, &attempt, error),
        }
    }

    /// Sends the writes of a refused commit again, with new guards and a new timestamp above `floor`.
    fn send_again(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        batch: CommitBatch,
        floor: Option<Timestamp>,
    ) {
        let writes = writes_of(batch);
        let draft = Draft { fast_ballot: false, writes, latest_versions: floor, held_since: None };
        self.send_draft(turn, txn, Some(draft));
    }

    /// Whether one of the commits in the way is only the [forgotten deletion](Attempt::explain_missing) of a guarded key. The
    /// commit is then worth another try.
    fn explain_conflict(
        &mut self,
        now: Now,
        txn: &AttemptId,
        batch: &CommitBatch,
        commits: &[Arc<Commit>],
    ) -> bool {
        let (Some(attempt), Some(guards)) = (self.attempts.get_mut(txn), &batch.guards) else {
            return false;
        };
        let forgotten_before = self.replication.keys_forgotten_before(now);
        let mut is_explained = false;
        for commit in commits {
            for key in commit.keys.iter().map(|written| &written.key) {
                is_explained |= guards.expected(key) == Some(&None)
                    && attempt.explain_missing(key, commit, forgotten_before);
                is_explained |= attempt.pass_over_token_key(key, commit);
            }
        }
        is_explained
    }

    /// One of the keys that the attempt has read and that these commits wrote.
    fn key_in_conflict(
        &self,
        txn: &AttemptId,
        batch: &CommitBatch,
        commits: &[Arc<Commit>],
    ) -> Key {
        let reads = self.attempts.get(txn).map(|attempt| &attempt.reads);
        let was_read = |key: &&Key| reads.is_some_and(|reads| reads.has_read(key));
        if let Some((key, _)) = self.attempts.get(txn).and_then(|one| one.chained.as_ref()) {
            return key.clone();
        }
        // These commits may also have written keys that the attempt has read and does not guard. If it guards one, the next
        // round finds that.
        if let Some(key) = self.attempts.get(txn).and_then(|attempt| attempt.outdated_sum(commits))
        {
            return key;
        }
        // The other keys of these commits are no business of this client.
        let written = commits.iter().flat_map(|commit| &commit.keys).map(|written| &written.key);
        // The door blames the function that has read the key, so a guarded key comes first.
        let is_guarded =
            |key: &Key| batch.guards.as_ref().is_some_and(|guards| guards.expected(key).is_some());
        written
            .filter(was_read)
            .min_by_key(|key| !is_guarded(key))
            .cloned()
            .unwrap_or_else(Key::unknown)
    }
}

fn writes_of(batch: CommitBatch) -> Vec<(Key, Write)> {
    let keys = batch.commit.keys.iter().zip(batch.values);
    keys.map(|(written, value)| (written.key.clone(), Write { value, expires: written.expires }))
        .collect()
}

/// Whether a commit relies on a key that has no version.
fn guards_absence(batch: &CommitBatch) -> bool {
    batch.guards.as_ref().is_some_and(|guards| {
        !guards.ranges.is_empty() || guards.keys.iter().any(|(_, read)| read.is_none())
    })
}
