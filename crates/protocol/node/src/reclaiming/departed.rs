//! Attempts that have moved on to another node, and may have ended there.
//!
//! The node that ends a transaction tells the others. That message may be lost, or the node may die before it. The attempt would
//! then stay here for its whole lifetime, and no grace period could end. So the node asks the store from time to time whether the
//! id has an outcome.

use foldhash::fast::FixedState;

use crate::event::{OpId, StoreResult};
use crate::store_ops::StoreOps;
use crate::transactions::Transactions;
use crate::{Refusal, StoreRequest, Turn};
use aft_core::{AttemptId, Outcome};

/// See the [module documentation](self).
pub(crate) struct Departed {
    pub(crate) store_ops: StoreOps<AttemptId>,
}

impl Departed {
    pub(crate) fn new(hasher: &FixedState) -> Self {
        Self { store_ops: StoreOps::new(hasher) }
    }

    /// Asks the store about an attempt that has moved on, and has been idle here since.
    pub(crate) fn ask(&mut self, turn: &mut Turn<'_>, txn: AttemptId) {
        self.store_ops.send(turn, StoreRequest::Outcome(txn.transaction_id()), txn, None);
    }

    /// Ends the attempt if its id has an outcome. A failed request is not repeated, because the next one follows anyway.
    pub(crate) fn stored(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        id: OpId,
        result: StoreResult,
    ) {
        let Some(op) = self.store_ops.close(turn, id) else { return };
        let why = match result {
            StoreResult::Outcome(Ok(Some(Outcome::Committed(commit)))) => {
                txns.replication.learn_confirmed(turn, &commit);
                Refusal::AlreadyCommitted
            }
            StoreResult::Outcome(Ok(Some(Outcome::Aborted))) => Refusal::SettledAborted,
            _ => return,
        };
        txns.attempts.end_elsewhere(turn, &op.continuation, why);
    }
}
