//! Judges which value counts if several branches wrote one key. The deeper write counts. Of two equally deep
//! writes, the one on the node with the greater name counts.
//!
//! What clients saw determines the depth of a write only within bounds. A `continue` without an answer may
//! have happened, and one that brought no news does not count. The judge says that a write outranks another
//! one only if it does so for all depths within these bounds.

use super::reads::sure_writes;
use super::view::{Certainty, View};
use crate::history::{Attempt, LogicalTime, Operation, OperationKind};
use aft_core::Key;

/// With more `continue`s than this, the paths are not followed one by one.
const CONTINUES_MAX: usize = 14;

/// A write of this key that the view knows, and that outranks `write`.
pub(super) fn outranking<'a>(
    attempt: &'a Attempt,
    view: &View,
    key: &Key,
    write: &Operation,
) -> Option<&'a Operation> {
    let mut others = sure_writes(attempt, view, key).filter(|other| other.site != write.site);
    let first = others.next()?;
    let deepest = at_most(attempt, write);
    // The names of simulated nodes have the order of their numbers.
    let outranks = |other: &&Operation| {
        let least = at_least(attempt, other.site, other.asked);
        least > deepest || (least == deepest && other.site > write.site)
    };
    std::iter::once(first).chain(others).find(outranks)
}

fn continues(attempt: &Attempt, at: usize) -> impl Iterator<Item = (&Operation, usize)> {
    attempt.operations.iter().filter_map(move |operation| match operation.what {
        OperationKind::Continue { upstream } if operation.site == at => Some((operation, upstream)),
        _ => None,
    })
}

/// Upper bound of an operation's depth: the length of the longest possible path to it.
fn at_most(attempt: &Attempt, operation: &Operation) -> usize {
    let all =
        attempt.operations.iter().filter(|o| matches!(o.what, OperationKind::Continue { .. }));
    let count = all.count();
    if count > CONTINUES_MAX {
        return count;
    }
    longest_way(
        attempt,
        operation.site,
        operation.done.unwrap_or(LogicalTime::MAX),
        &mut Vec::new(),
    )
}

/// Length of the longest path to a node, over `continue`s that may have been done before `until`. Each one is
/// used once.
fn longest_way<'a>(
    attempt: &'a Attempt,
    site: usize,
    until: LogicalTime,
    taken: &mut Vec<&'a Operation>,
) -> usize {
    let mut longest = 0;
    for (operation, upstream) in continues(attempt, site) {
        if operation.asked >= until || taken.contains(&operation) {
            continue;
        }
        taken.push(operation);
        let before = until.min(operation.done.unwrap_or(LogicalTime::MAX));
        longest = longest.max(1 + longest_way(attempt, upstream, before, taken));
        taken.pop();
    }
    longest
}

/// Lower bound of the depth of an operation that ran on a node at the time `until`.
fn at_least(attempt: &Attempt, site: usize, until: LogicalTime) -> usize {
    let sure = continues(attempt, site).filter(|(operation, upstream)| {
        !operation.is_abandoned
            && operation.done.is_some_and(|done| done < until)
            && has_brought_news(attempt, operation, *upstream)
    });
    let ways = sure.map(|(operation, from)| 1 + at_least(attempt, from, operation.asked));
    ways.max().unwrap_or(0)
}

/// Whether the attempt was not on the node before, or surely learned something new by this `continue`.
fn has_brought_news(attempt: &Attempt, operation: &Operation, upstream: usize) -> bool {
    let done = operation.done.unwrap_or(LogicalTime::MAX);
    let others = continues(attempt, operation.site);
    let before = others.filter(|(other, _)| *other != operation && other.asked < done);
    let before: Vec<View> = before
        .map(|(other, from)| {
            View::of(attempt, from, other.done.unwrap_or(LogicalTime::MAX), Certainty::Possible)
        })
        .collect();
    if before.is_empty() && operation.site != attempt.site {
        return true;
    }
    let brought = View::of(attempt, upstream, operation.asked, Certainty::Sure);
    attempt.operations.iter().any(|step| {
        matches!(step.what, OperationKind::Read { .. } | OperationKind::Write { .. })
            && step.site != operation.site
            && brought.knows(step)
            && !before.iter().any(|view| view.knows(step))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Floor;

    /// An attempt that began on node 0 and did these steps one after the other. A step has its node, and
    /// either the node that the attempt came from or the value that it wrote to `k`.
    fn attempt(steps: &[(usize, Result<usize, u64>)]) -> Attempt {
        let key = Key::parse("k").unwrap();
        let operations = (1..).zip(steps).map(|(number, (site, step))| Operation {
            site: *site,
            function: None,
            asked: 2 * number,
            done: Some(2 * number + 1),
            is_abandoned: false,
            what: match *step {
                Ok(upstream) => OperationKind::Continue { upstream },
                Err(value) => OperationKind::Write { writes: vec![(key.clone(), value)] },
            },
        });
        let floor = Floor { promise: "", versions: Default::default() };
        let operations = operations.collect();
        Attempt {
            id: None,
            site: 0,
            floor,
            reported_commits: Vec::new(),
            operations,
            verdicts: Vec::new(),
        }
    }

    fn winner(attempt: &Attempt, at: usize) -> u64 {
        let view = View::of(attempt, at, LogicalTime::MAX, Certainty::Sure);
        let key = Key::parse("k").unwrap();
        let writes = attempt.operations.iter().filter_map(|operation| match &operation.what {
            OperationKind::Write { writes } => Some((operation, writes[0].1)),
            _ => None,
        });
        let mut last = writes.filter(|(w, _)| outranking(attempt, &view, &key, w).is_none());
        let (_, value) = last.next().expect("one counts");
        assert_eq!(last.next(), None, "only one");
        value
    }

    #[test]
    fn the_deeper_write_counts_and_then_the_greater_name() {
        // The attempt goes from node 0 to nodes 1 and 2. Both write, and node 3 joins them.
        let flat =
            attempt(&[(2, Ok(0)), (2, Err(2)), (1, Ok(0)), (1, Err(1)), (3, Ok(1)), (3, Ok(2))]);
        assert_eq!(winner(&flat, 3), 2);
        // The attempt goes from node 0 over node 2 to node 1, and from node 0 to node 3.
        let deep =
            [(2, Ok(0)), (1, Ok(2)), (1, Err(1)), (3, Ok(0)), (3, Err(3)), (4, Ok(1)), (4, Ok(3))];
        assert_eq!(winner(&attempt(&deep), 4), 1);
        // The attempt goes from node 0 to node 3, then to node 1 and back. The way back gives node 0 a depth of two.
        let back = [
            (3, Ok(0)),
            (3, Err(3)),
            (1, Ok(0)),
            (1, Err(9)),
            (0, Ok(1)),
            (0, Err(1)),
            (4, Ok(0)),
            (4, Ok(3)),
        ];
        let back = attempt(&back);
        let view = View::of(&back, 4, LogicalTime::MAX, Certainty::Sure);
        let key = Key::parse("k").unwrap();
        let outranked = |place: usize| outranking(&back, &view, &key, &back.operations[place]);
        assert!(outranked(1).is_some() && outranked(5).is_none());
    }
}
