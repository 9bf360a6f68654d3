//! When a transaction ends, the node tells all nodes where the transaction ran, so that they can drop it. No promise
//! depends on these messages: a node that misses the message holds the transaction until its time is up.
//!
//! A node accepts the message only from a node that the transaction visited, as far as the receiver knows. The message
//! only ends the attempt on the receiving node. The outcome comes from the store: a request that waits for the outcome
//! is answered only after the store was asked.

use super::Transactions;
use crate::attempts::Phase;
use crate::peer::Finished;
use crate::{Refusal, Turn};

impl Transactions {
    /// Handles the message of another node that an attempt has ended there.
    pub(crate) fn on_finished(&mut self, turn: &mut Turn<'_>, told: Finished) {
        let Finished { from, attempt: txn, end } = told;
        let Some(attempt) = self.attempts.get(&txn) else { return };
        let mut others = attempt.branch_clock.others();
        let is_coordinator = matches!(&attempt.phase,
            Phase::HandedOut { coordinator, .. } if coordinator.node == from);
        if !others.remove(&from) && !is_coordinator {
            self.replication.gossip.count_refused();
            return;
        }
        let has_written = attempt.has_written();
        let is_awaited = matches!(attempt.phase, Phase::Preparing(_));
        if matches!(attempt.phase, Phase::Committing { .. }) {
            return;
        }
        if let Some(Some(commit)) = &end
            && commit.replica == from
        {
            self.replication.learn_unconfirmed(turn, commit);
        }
        let has_no_effect = end == Some(None);
        if is_awaited || (has_no_effect && has_written) {
            return self.give_up_attempt(turn, &txn, Refusal::EndedElsewhere(from));
        }
        let is_committed = end.is_some();
        let why =
            if is_committed { Refusal::AlreadyCommitted } else { Refusal::EndedElsewhere(from) };
        self.attempts.end_elsewhere(turn, &txn, why);
        self.attempts.send_finished(turn, &txn, others, end);
    }
}
