//! Ids that this incarnation has handed out and that no client has used yet.
//!
//! A client must know its id before it sends a commit, or it cannot ask for a lost reply. An id of the client's own costs a
//! look at the store. A handed-out id is like a first attempt that has been idle since it was handed out: no outcome of the id
//! is older, and no other attempt has the fast-ballot right. This holds for one start only.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Transactions;
use crate::Turn;
use aft_core::TransactionId;

/// The most ids that wait for their use.
const IDS_MAX: usize = 65_536;
/// How long an id waits for its use.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Each id with the time at which it was handed out. Ids begin with the time, so the first one is the oldest.
pub(crate) type HandedOut = BTreeMap<TransactionId, Duration>;

impl Transactions {
    pub(crate) fn hand_out_id(&mut self, now: Duration, id: TransactionId) {
        let is_over = |(_, at): (_, &Duration)| now >= *at + WAIT_MAX;
        if self.handed_out.len() >= IDS_MAX
            || self.handed_out.first_key_value().is_some_and(is_over)
        {
            self.handed_out.pop_first();
        }
        self.handed_out.insert(id, now);
    }

    /// Whether the first attempt at an id may begin now. The answer is yes at most once.
    pub(super) fn take_handed_out(&mut self, turn: &Turn<'_>, id: &TransactionId) -> bool {
        let Some(at) = self.handed_out.remove(id) else { return false };
        // Another node may have decided the id, and the store must still know that at the commit.
        let wait_max = WAIT_MAX.min(self.config.idle_max).min(self.config.retry_window / 4);
        turn.now.elapsed < at + wait_max
            && !self.is_too_old(turn, id)
            && self.attempts.outcomes.decided(id).is_none()
            && self.attempts.running.of_id(id).is_empty()
            && !self.attempts.running.is_opening(id)
    }
}
