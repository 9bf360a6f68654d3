//! What becomes of transactions when the store [begins a new history](crate::new_history).

use std::time::Duration;

use super::Transactions;
use crate::attempts::Phase;
use crate::{Mode, Refusal, Turn};

impl Transactions {
    /// Ends the attempts whose commit was not sent. The new server decides about the others, and checks their guards.
    pub(crate) fn begin_history(&mut self, turn: &mut Turn<'_>) {
        self.replication.begin_history(turn.now.elapsed, &self.hasher);
        self.replication.doubts.outdate();
        self.store_ops.outdate();
        self.attempts.outcomes.forget_decided();
        let mut running: Vec<_> = self.attempts.running.iter().map(|(id, _)| id.clone()).collect();
        running.sort_unstable();
        for txn in running {
            match self.attempts.get(&txn).map(|attempt| &attempt.phase) {
                Some(Phase::Running { .. }) => {
                    self.attempts.end_aborted(turn, &txn, Refusal::FailedOver);
                }
                Some(Phase::Preparing(_)) => self.give_up_attempt(turn, &txn, Refusal::FailedOver),
                Some(Phase::HandedOut { .. } | Phase::Committing { .. }) | None => {}
            }
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        self.config.mode()
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.config.request_timeout
    }
}
