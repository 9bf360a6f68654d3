//! Put within a transaction: only a node with a right clock dates lifetimes.

use super::Transactions;
use crate::event::{Lifetime, NewValue, RequestId};
use crate::{Refusal, Turn};
use aft_core::{AttemptId, Key};

impl Transactions {
    /// Buffers writes. A node with a wrong clock aborts the attempt instead if a value expires. It would not commit the attempt
    /// itself, but the next node of the transaction might, with a value that has ended years ago.
    pub(crate) fn put(
        &mut self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        txn: &AttemptId,
        writes: Vec<(Key, NewValue)>,
    ) {
        let expires = |(_, new): &(Key, NewValue)| {
            matches!(new.lifetime, Lifetime::For(_) | Lifetime::Until(_))
        };
        if writes.iter().any(expires)
            && let Some(skew) = self.replication.clock_off(turn.now)
            && self.attempts.use_attempt(turn, txn).is_ok()
        {
            self.attempts.end_aborted(turn, txn, Refusal::ClockSkew(skew));
        }
        self.attempts.put(turn, request_id, txn, writes);
    }
}
