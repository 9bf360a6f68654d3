//! Counts the patterns that put the isolation levels to the test. A pattern that never occurs proves nothing.

use super::{branches, level_of, observations};
use crate::Counts;
use crate::history::{Attempt, History, Operation, OperationKind};
use crate::judge::view::View;
use aft_node::Isolation;

/// Counts the repeated reads and the parallel updates of the attempts that asked for a guarded commit.
pub(crate) fn count_rereads(history: &History, counts: &mut Counts) {
    for attempt in history.attempts.iter().filter(|one| level_of(one) > Isolation::ReadAtomic) {
        let answered: Vec<_> = attempt.operations.iter().filter(|one| one.done.is_some()).collect();
        for (number, second) in answered.iter().enumerate() {
            answered[..number].iter().for_each(|first| count_pair(attempt, first, second, counts));
        }
        if branches::parallel_update(attempt, &answered).is_some() {
            counts.note("branches: update one key on two nodes");
        }
        if branches::overwritten_update(attempt, &answered).is_some() {
            counts.note("branches: update one key on one node");
        }
    }
}

fn count_pair(attempt: &Attempt, first: &Operation, second: &Operation, counts: &mut Counts) {
    let pairs = observations(first).iter().flat_map(|one| {
        let same_key = observations(second).iter().filter(|other| other.key == one.key);
        same_key.map(|other| (one.value, other.value))
    });
    if pairs.clone().next().is_none() {
        return;
    }
    counts.note(match (is_scan(first), is_scan(second)) {
        (false, false) => "reread: get, then get",
        (false, true) => "reread: get, then scan",
        (true, false) => "reread: scan, then get",
        (true, true) => "reread: scan, then scan",
    });
    if first.site != second.site {
        let follows = View::before(attempt, second).knows(first);
        counts.note(if follows {
            "reread: after a migration"
        } else {
            "reread: in another branch"
        });
    }
    if pairs.into_iter().any(|(before, after)| before.is_none() && after.is_some()) {
        counts.note("reread: a missing key has appeared");
    }
}

fn is_scan(operation: &Operation) -> bool {
    matches!(operation.what, OperationKind::Read { is_listing: true, .. })
}
