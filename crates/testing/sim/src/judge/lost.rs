//! Promises that a store breaks when it loses acknowledged commits. Nodes cannot repair the loss, so the
//! judge excuses these commits and the transaction ids that were in use before the failover.

use std::collections::BTreeSet;

use super::Judge;
use crate::history::{Attempt, History, LogicalTime};
use aft_core::{AttemptId, TransactionId, Version};

/// The transaction ids that were in use before the last failover.
pub(super) fn excused(history: &History) -> BTreeSet<TransactionId> {
    let lost = history.lost.iter().map(|lost| lost.commit.version.writer.transaction_id());
    let before = history.attempts.iter().filter(|attempt| began(attempt) < history.failed_over);
    let ids = before.filter_map(|attempt| attempt.id.as_ref().map(AttemptId::transaction_id));
    ids.chain(lost).collect()
}

/// Time of an attempt's first request.
fn began(attempt: &Attempt) -> LogicalTime {
    attempt.operations.iter().map(|operation| operation.asked).min().unwrap_or_default()
}

impl Judge<'_> {
    /// Whether a failover has voided the promises about an attempt.
    pub(super) fn is_excused(&self, attempt: &Attempt) -> bool {
        let id = attempt.id.as_ref().map(AttemptId::transaction_id);
        began(attempt) < self.history.failed_over || id.is_some_and(|id| self.excused.contains(&id))
    }

    /// Whether this version, or another version of the same transaction id, was lost. A node that knows the
    /// lost version still treats the id as readable. The lost commit may have had no writes.
    pub(super) fn is_lost(&self, version: &Version) -> bool {
        let id = version.writer.transaction_id();
        // An id commits with writes after its stored commit without writes only if the store has lost that outcome.
        let was_empty = self.history.without_effect.get(&id).is_some_and(|empty| empty.is_stored);
        (was_empty && self.excused.contains(&id))
            || self
                .history
                .lost
                .iter()
                .any(|lost| lost.commit.version.writer.transaction_id() == id)
    }
}
