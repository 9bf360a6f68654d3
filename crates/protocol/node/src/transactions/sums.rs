//! Commits with sums. ALGORITHM.md has the argument in "Additions".
//!
//! A commit guards the version to which each sum has added. If only such a guard fails, the attempt keeps its writes, and its
//! adder gets [`Refusal::OutdatedSum`]. The adder then commits with new sums, or aborts. All other requests see one long commit.

use std::sync::Arc;

use super::Transactions;
use super::commit::Draft;
use crate::attempts::{Attempt, SumBase, Sums, Wants, leave_undecided};
use crate::event::PendingRequest;
use crate::{NewValue, Node, Now, Refusal, RequestId, Turn};
use aft_core::{AttemptId, Commit, Key, Write};

impl Node {
    /// Says whether the door has additions for an attempt, which can then neither commit nor move without them. Returns whether
    /// the attempt runs here, and has run nowhere else.
    pub fn expect_sums(&mut self, txn: &AttemptId, has_additions: bool) -> bool {
        let Some(attempt) = self.parts.transactions.attempts.get_mut(txn) else { return false };
        attempt.sums = has_additions.then(Box::default);
        attempt.branch_clock.stayed_here()
    }

    /// Whether an attempt has read or written a key.
    pub fn has_touched(&self, txn: &AttemptId, key: &Key) -> bool {
        let attempt = self.parts.transactions.attempts.get(txn);
        attempt
            .is_some_and(|attempt| attempt.reads.has_read(key) || attempt.writes.get(key).is_some())
    }

    /// Names the bases of an attempt's sums, for the next commit of the request `adder`. The first sums must have been put. After
    /// a conflict, these values replace them. A write without a base goes with the sums, and is not guarded.
    pub fn set_sums(
        &mut self,
        now: Now,
        txn: &AttemptId,
        adder: RequestId,
        sums: Vec<(Key, NewValue, Option<SumBase>)>,
    ) {
        let Some(attempt) = self.parts.transactions.attempts.get_mut(txn) else { return };
        let earlier = *attempt.sums.take().unwrap_or_default();
        let mut new = Sums { adder: Some(adder), has_presumed: false, ..earlier };
        for (key, value, base) in sums {
            if let Some((_, writes)) = &mut new.outdated
                && let Ok(place) = writes.binary_search_by(|(written, _)| written.cmp(&key))
            {
                writes[place].1 = value.written_at(now.wall_ns);
            }
            new.bases.extend(base.map(|base| (key, base)));
        }
        attempt.sums = Some(Box::new(new));
    }
}

impl Attempt {
    /// Guards each base without a value as a key without a version. Returns whether the commit is worth another try.
    pub(super) fn presume_bases_forgotten(&mut self) -> bool {
        let Some(sums) = self.sums.as_mut().filter(|sums| !sums.has_presumed) else { return false };
        sums.has_presumed = true;
        let ended = sums.bases.values_mut().filter(|base| !base.has_value);
        ended.filter_map(|base| base.version.take()).count() > 0
    }

    /// Takes a deletion as the base of a key that had no version: the sum is the same. Returns whether it does so.
    pub(super) fn explain_missing_base(&mut self, key: &Key, commit: &Commit) -> bool {
        let base = self.sums.as_mut().and_then(|sums| sums.bases.get_mut(key));
        let Some(base) = base.filter(|base| base.version.is_none() && !base.has_value) else {
            return false;
        };
        base.version = (!commit.has_value(key, self.as_of)).then(|| commit.version.clone());
        base.version.is_some()
    }

    /// A key whose sum one of these commits has made outdated.
    pub(super) fn outdated_sum(&self, commits: &[Arc<Commit>]) -> Option<Key> {
        let is_outdated = |(key, base): &(&Key, &SumBase)| {
            let mut writers = commits.iter().filter(|commit| commit.written(key).is_some());
            writers.any(|commit| Some(&commit.version) > base.version.as_ref())
        };
        self.sum_bases().find(is_outdated).map(|(key, _)| key.clone())
    }
}

impl Transactions {
    /// Handles a conflict of a commit that can never take effect as it is. The attempt ends, unless new sums can help.
    pub(super) fn commit_conflicted(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        key: Key,
        writes: Vec<(Key, Write)>,
    ) {
        if !self.attempts.get(txn).is_some_and(|attempt| attempt.has_sum(&key)) {
            return self.commit_not_made(turn, txn, Refusal::Conflict(key));
        }
        // An adder that has reached its deadline would never come back.
        if let Some(attempt) = self.attempts.get_mut(txn)
            && let (Some(sums), Some(waiters)) = (&mut attempt.sums, attempt.phase.waiters())
            && let Some(place) =
                waiters.iter().position(|waiter| Some(waiter.request_id) == sums.adder)
        {
            sums.outdated = Some((key, writes));
            return leave_undecided(turn, waiters.remove(place), &Refusal::OutdatedSum);
        }
        self.commit_not_made(turn, txn, Refusal::BusySum(key));
    }

    /// Serves the request with which an adder comes back. Returns `false` for all other requests.
    pub(super) fn serve_adder(
        &mut self,
        turn: &mut Turn<'_>,
        asked: PendingRequest,
        txn: &AttemptId,
        commits: bool,
    ) -> bool {
        let sums = self.attempts.get_mut(txn).and_then(|attempt| attempt.sums.as_mut());
        let sums = sums.filter(|sums| sums.adder == Some(asked.request_id));
        let Some((key, writes)) = sums.and_then(|sums| sums.outdated.take()) else { return false };
        self.attempts.wait_for(turn, txn, asked, Wants::Outcome(txn.clone()));
        if commits {
            let draft =
                Draft { fast_ballot: false, writes, latest_versions: None, held_since: None };
            self.send_draft(turn, txn, Some(draft));
        } else {
            self.commit_not_made(turn, txn, Refusal::BusySum(key));
        }
        true
    }
}
