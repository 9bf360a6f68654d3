//! Transactions whose client carries their reads from request to request, and from node to node.
//!
//! Each request of such a transaction begins a new attempt, which takes the earlier reads over. So no node is asked for them.
//! ALGORITHM.md has the argument in "Carried transactions".

use std::time::Duration;

use super::Transactions;
use super::peer_calls::AfterMigration;
use crate::event::RequestId;
use crate::{Refusal, Turn};
use aft_core::{AttemptId, Key, Pinned, Timestamp};

/// Reads of a transaction that no node holds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CarriedReads {
    /// Each key with the version that was read. `None` if the key was missing.
    pub pins: Vec<(Key, Option<Pinned>)>,
    /// The time at which the transaction judges whether values have expired. Zero if no node has fixed it yet.
    pub began: Timestamp,
}

impl Transactions {
    /// Lets an attempt that has just begun go on after these reads.
    pub(crate) fn resume(
        &mut self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        txn: &AttemptId,
        reads: CarriedReads,
    ) {
        let then = AfterMigration::Reply(turn.pending(request_id));
        match self.take_reads_over(turn, txn, reads) {
            Ok(()) => self.continue_when_readable(turn, txn, then),
            Err(why) => self.not_handed_over(turn, txn, why, then),
        }
    }

    fn take_reads_over(
        &mut self,
        turn: &Turn<'_>,
        txn: &AttemptId,
        CarriedReads { pins, began }: CarriedReads,
    ) -> Result<(), Refusal> {
        self.attempts.use_attempt(turn, txn)?;
        let attempt = self.attempts.get_mut(txn).ok_or(Refusal::Unknown)?;
        if began > Timestamp(0) {
            let age = Duration::from_nanos(turn.now.wall_ns.saturating_sub(began.0));
            if age >= self.config.lifetime_max {
                return Err(Refusal::Lifetime(self.config.lifetime_max));
            }
            attempt.begun = turn.now.elapsed.saturating_sub(age);
            attempt.as_of = began;
        }
        attempt.is_resumed = true;
        attempt.reads.judge_at(attempt.as_of);
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        for (key, pinned) in pins {
            match pinned {
                Some(pinned) => found.push((key, pinned)),
                None => missing.push(key),
            }
        }
        attempt.reads.join(found, missing, Vec::new()).map_err(Refusal::Fractured)?;
        attempt.enforce_required();
        self.attempts.running.note_reads(txn);
        Ok(())
    }

    /// A key that a resumed attempt has read below the commit of one of its session tokens. A client may add a token between two
    /// requests, and the bound of such a commit would fracture the next read.
    pub(super) fn read_below_session(&self, txn: &AttemptId) -> Option<Key> {
        let attempt = self.attempts.get(txn).filter(|attempt| attempt.is_resumed)?;
        let mut commits = attempt.required.values().filter_map(|one| one.commit.as_ref());
        commits.find_map(|commit| attempt.reads.torn_by(commit))
    }

    /// What an attempt has read of these keys.
    pub(crate) fn reads_to_carry(&self, txn: &AttemptId, keys: Vec<Key>) -> Option<CarriedReads> {
        let attempt = self.attempts.get(txn)?;
        let pin = |key: Key| {
            let pinned = attempt.reads.pinned(&key).cloned();
            (key, pinned)
        };
        Some(CarriedReads { pins: keys.into_iter().map(pin).collect(), began: attempt.as_of })
    }
}
