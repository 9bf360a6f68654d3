//! Ends an attempt by handing all that it has done to the door, which seals it in a token.

use std::time::Duration;

use super::Transactions;
use crate::attempts::{Attempt, Phase, Shown};
use crate::event::nanos;
use crate::{AttemptEnd, ClientReply, Demands, Now, Refusal, Turn};
use aft_core::{AttemptId, Key, KeyRange, Pinned, Timestamp, Version, Write};

/// Old versions stay at least this long after a function has ended, so that the next one finds them.
const LINGER_MIN: Duration = Duration::from_secs(2);

/// The reads of a function, and of the functions before it.
#[derive(Debug, Clone, Default)]
pub struct PackedReads {
    /// The keys that were read, each with its version.
    pub pins: Vec<(Key, Pinned)>,
    /// The keys that were read as missing.
    pub missing: Vec<Key>,
    /// The keys that were read as missing, and later with a value.
    pub appeared: Vec<Key>,
    /// The ranges that were listed.
    pub listed: Vec<KeyRange>,
    /// The keys that were deleted after a version, and have left the store.
    pub forgotten: Vec<(Key, Version)>,
}

/// What the first function of a transaction has fixed for all later ones.
#[derive(Debug, Clone, Copy, Default)]
pub struct Beginning {
    /// When the transaction began, by the clock on which the nodes agree best.
    pub at: Timestamp,
    /// The time at which the transaction judges whether values have expired.
    pub as_of: Timestamp,
    /// A part of the name of the store's history. 0 if it is not known.
    pub history: u32,
}

/// What an attempt has done.
#[derive(Debug, Clone)]
pub struct Packed {
    /// The beginning, as this node sees it.
    pub beginning: Beginning,
    /// A timestamp that no commit exceeds which this node knows or can know.
    pub moment: Timestamp,
    /// All reads, the inherited ones included.
    pub reads: PackedReads,
    /// The writes of this function alone.
    pub writes: Vec<(Key, Write)>,
    /// What the transaction has asked for.
    pub demands: Demands,
    /// What this function has read. `None` for a first function, which has made all reads.
    pub shown: Option<Shown>,
    /// The keys whose newer version this function has passed over because of its moment.
    pub passed_over: Vec<Key>,
}

impl Attempt {
    fn packed_reads(&self) -> PackedReads {
        let pins = self.reads.pins().into_iter();
        PackedReads {
            pins: pins.map(|(key, pinned)| (key.clone(), pinned.clone())).collect(),
            missing: self.reads.missing().into_iter().cloned().collect(),
            appeared: self.reads.appeared().cloned().collect(),
            listed: self.reads.listed().to_vec(),
            forgotten: self.reads.forgotten(),
        }
    }
}

impl Transactions {
    /// What an attempt has done so far. `None` if it takes no more steps.
    pub(crate) fn packed(&mut self, now: Now, txn: &AttemptId) -> Option<Packed> {
        let attempt = self.attempts.get(txn);
        let attempt = attempt.filter(|attempt| matches!(attempt.phase, Phase::Running { .. }))?;
        let age = now.elapsed.saturating_sub(attempt.begun);
        let inherited = attempt.inherited.as_ref();
        Some(Packed {
            beginning: Beginning {
                at: Timestamp(self.replication.best_time(now).saturating_sub(nanos(age))),
                as_of: attempt.as_of,
                history: self.replication.short_history(),
            },
            moment: self.replication.draw_moment(now).max(attempt.reads.newest()),
            reads: attempt.packed_reads(),
            writes: attempt.own_writes(),
            demands: attempt.demands(),
            shown: inherited.map(|inherited| inherited.shown.clone()),
            passed_over: inherited
                .iter()
                .flat_map(|inherited| &inherited.passed_over)
                .cloned()
                .collect(),
        })
    }

    /// See [`TokenRequest::Pack`](super::TokenRequest::Pack).
    pub(super) fn pack(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        first: &AttemptId,
    ) -> Result<ClientReply, Refusal> {
        let now = turn.now;
        self.attempts.end_overdue(turn, txn);
        self.attempts.use_attempt(turn, txn)?;
        let attempt = self.attempts.get(txn).ok_or(Refusal::Unknown)?;
        // A token would lack what other nodes hold of the attempt, and would hide an update that one of its branches has lost.
        let has_branches = !attempt.branch_clock.stayed_here() || attempt.updates.lost().is_some();
        if attempt.inherited.is_none() && has_branches {
            return Err(Refusal::OnNodes);
        }
        let age = now.elapsed.saturating_sub(attempt.begun);
        let epoch = attempt.epoch;
        let packed = self.packed(now, txn).ok_or(Refusal::Unknown)?;
        // No node hears of the transaction's end. A transaction that has been slow so far probably goes on slowly.
        let linger = age.max(LINGER_MIN).min(self.config.lifetime_max.saturating_sub(age));
        self.attempts.running.epochs.hold(epoch, now.elapsed + linger);
        self.attempts.forget_attempt(turn, txn);
        self.attempts.outcomes.note_aborted(txn.clone(), Refusal::Sealed, true);
        self.attempts.outcomes.note_aborted(first.clone(), Refusal::Sealed, true);
        turn.ended(txn, AttemptEnd::Elsewhere);
        Ok(ClientReply::Packed(Box::new(packed)))
    }
}
