//! Finds updates that the parallel branches of one transaction take from each other.
//!
//! - Two branches write one key, and neither knows the other's write. Only one write can count. That loses an update if one
//!   of the branches had read the key in the state in which the branches parted.
//! - A function reads a key, a parallel function's write of the key reaches its node, and the first function overwrites it.

use crate::history::{Attempt, LogicalTime, Operation, OperationKind};
use crate::judge::view::{Certainty, View};
use aft_core::Key;

/// A write, with the operations that its branch surely knew and may have known.
struct Write<'a> {
    operation: &'a Operation,
    sure: View,
    possible: View,
}

/// A key that a function has read and then written, over a write among these operations that came in between.
pub(super) fn overwritten_update<'a>(
    attempt: &'a Attempt,
    operations: &[&'a Operation],
) -> Option<&'a Key> {
    let overwrites = |write: &Operation, key: &Key| {
        let own = operations.iter().filter(|own| own.function == write.function);
        let read = own.rev().find(|read| read.asked < write.asked && is_read(read, key));
        read.is_some_and(|read| {
            let (at_read, at_write) = (possible_at(attempt, read), View::before(attempt, write));
            let others = operations.iter().filter(|other| other.function != write.function);
            let mut writes = others.filter(|other| is_written(other, key));
            writes.any(|other| at_write.knows(other) && !at_read.knows(other))
        })
    };
    let mut of_functions = operations.iter().filter(|operation| operation.function.is_some());
    of_functions.find_map(|write| written(write).find(|key| overwrites(write, key)))
}

/// A key that two of these operations wrote in parallel, although one of the branches had read the key.
pub(super) fn parallel_update<'a>(
    attempt: &'a Attempt,
    operations: &[&'a Operation],
) -> Option<&'a Key> {
    if operations.iter().all(|operation| operation.site == attempt.site) {
        return None;
    }
    let write = |operation: &&'a Operation| Write {
        operation,
        sure: View::before(attempt, operation),
        possible: possible_at(attempt, operation),
    };
    let writes = operations.iter().filter(|operation| written(operation).next().is_some());
    let writes: Vec<_> = writes.map(write).collect();
    let pairs = writes.iter().flat_map(|one| writes.iter().map(move |other| (one, other)));
    let mut parallel = pairs.filter(|(one, other)| {
        !one.possible.knows(other.operation) && !other.possible.knows(one.operation)
    });
    parallel.find_map(|(one, other)| {
        let mut shared = written(one.operation).filter(|key| is_written(other.operation, key));
        shared.find(|key| was_read_at_the_fork(attempt, key, one, other))
    })
}

/// Whether the branch of `one` has read the key after all writes that the branches share, and before any other write.
fn was_read_at_the_fork(attempt: &Attempt, key: &Key, one: &Write<'_>, other: &Write<'_>) -> bool {
    let known = attempt.operations.iter().filter(|read| one.sure.knows(read));
    let mut reads = known.filter(|read| is_read(read, key));
    reads.any(|read| {
        let (sure, possible) = (View::before(attempt, read), possible_at(attempt, read));
        attempt.operations.iter().filter(|write| is_written(write, key)).all(|write| {
            let may_be_shared = one.possible.knows(write) && other.possible.knows(write);
            (!may_be_shared || sure.knows(write))
                && (!possible.knows(write) || other.sure.knows(write))
        })
    })
}

fn possible_at(attempt: &Attempt, operation: &Operation) -> View {
    let done = operation.done.unwrap_or(LogicalTime::MAX);
    View::of(attempt, operation.site, done, Certainty::Possible)
}

fn written(operation: &Operation) -> impl Iterator<Item = &Key> {
    let writes = match &operation.what {
        OperationKind::Write { writes } => writes.as_slice(),
        _ => &[],
    };
    writes.iter().map(|(key, _)| key)
}

fn is_read(operation: &Operation, key: &Key) -> bool {
    matches!(&operation.what, OperationKind::Read { seen, .. } if seen.iter().any(|(of, _)| of == key))
}

fn is_written(operation: &Operation, key: &Key) -> bool {
    written(operation).any(|of| of == key)
}
