//! Promises that a store breaks when it loses acknowledged commits. Nodes cannot repair the loss, so the
//! judge excuses these commits and the transactions that were in progress during the time span that the store has lost.

use std::collections::BTreeSet;

use super::Judge;
use crate::history::{
    Attempt, History, LogicalTime, LostSpan, Operation, ReportedVerdict, Verdict,
};
use aft_core::{AttemptId, TransactionId, Version};

/// The transaction ids whose outcome a failover may have lost.
pub(super) fn excused(history: &History) -> BTreeSet<TransactionId> {
    let lost = history.lost.iter().map(|lost| lost.commit.version.writer.transaction_id());
    let exposed = history.attempts.iter().filter(|attempt| is_exposed(history, attempt));
    let ids = exposed.filter_map(|attempt| attempt.id.as_ref().map(AttemptId::transaction_id));
    ids.chain(lost).collect()
}

/// Whether an attempt was in progress at some time whose changes the store has lost.
fn is_exposed(history: &History, attempt: &Attempt) -> bool {
    let overlaps =
        |span: &LostSpan| began(attempt) < span.moments.end && !has_ended_before(attempt, span);
    history.lost_spans.iter().any(overlaps)
}

/// Time of an attempt's first request.
fn began(attempt: &Attempt) -> LogicalTime {
    attempt.operations.iter().map(|operation| operation.asked).min().unwrap_or_default()
}

fn has_ended_before(attempt: &Attempt, span: &LostSpan) -> bool {
    let is_earlier =
        |operation: &Operation| operation.done.unwrap_or(operation.asked) < span.moments.start;
    // Until a client hears the outcome of the id, a node may store that outcome at any time.
    let settles = |told: &ReportedVerdict| told.verdict != Verdict::Aborted && told.at < span.began;
    let is_settled = attempt.id.is_none() || attempt.verdicts.iter().any(settles);
    is_settled && attempt.operations.iter().all(is_earlier)
}

impl Judge<'_> {
    /// Whether a failover has voided the promises about an attempt.
    pub(super) fn is_excused(&self, attempt: &Attempt) -> bool {
        let id = attempt.id.as_ref().map(AttemptId::transaction_id);
        is_exposed(self.history, attempt) || id.is_some_and(|id| self.excused.contains(&id))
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use aft_node::Isolation;

    use super::*;
    use crate::history::{Floor, OperationKind};
    use crate::judge::judge;

    /// Whether the judge objects if a commit that was acknowledged in this second is in no log. The store has lost
    /// the seconds 10 to 11 and 20 to 21.
    fn misses_commit_of(second: u64) -> bool {
        let commit = Operation {
            site: 0,
            function: None,
            asked: second,
            done: Some(second),
            is_abandoned: false,
            what: OperationKind::Commit { named: Vec::new(), isolation: Isolation::ReadAtomic },
        };
        let told = ReportedVerdict { verdict: Verdict::Committed, at: Duration::from_secs(second) };
        let attempt = Attempt {
            id: AttemptId::parse("order.1").ok(),
            site: 0,
            floor: Floor { promise: "", versions: BTreeMap::new() },
            reported_commits: Vec::new(),
            operations: vec![commit],
            verdicts: vec![told],
        };
        let span = |from| LostSpan { moments: from..from + 1, began: Duration::from_secs(from) };
        let lost_spans = vec![span(10), span(20)];
        let history = History { attempts: vec![attempt], lost_spans, ..History::default() };
        !judge(&history).is_empty()
    }

    #[test]
    fn a_failover_excuses_only_the_time_that_it_has_lost() {
        assert_eq!([5, 10, 15, 20, 25].map(misses_commit_of), [true, false, true, false, true]);
    }
}
