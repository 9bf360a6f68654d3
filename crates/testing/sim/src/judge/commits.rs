//! Judges the commits. A commit must hold everything that the merged branches wrote, and its reads must fit together.
//!
//! The merged branches depend on the node where the commit was requested, and on the nodes that the request
//! named. The request may have been repeated, or sent to a node that the transaction had left. Then several
//! outcomes are possible, and one of them must fit.

use std::collections::{BTreeMap, BTreeSet};

use super::depth::outranking;
use super::reads::{is_surely_before, sure_writes, value_of};
use super::view::{Certainty, View};
use super::{Judge, Seen, name};
use crate::history::{Attempt, DurableCommit, LogicalTime, Operation, OperationKind, Value};
use aft_core::Key;
use aft_node::Isolation;

/// One possible way in which a commit came about.
struct Candidate {
    sure: View,
    possible: View,
    asked: LogicalTime,
}

type Broken = (&'static str, String);

impl<'a> Judge<'a> {
    pub(super) fn commit(&mut self, attempt: &'a Attempt) {
        let Some(landed) = self.commit_of(attempt) else { return };
        if attempt.id.is_none() {
            return self.lone_write(attempt, landed);
        }
        // The last candidate knows the most branches. So its fault is the most telling one.
        let mut last = ("all or nothing", format!("{} committed without a request", name(attempt)));
        for candidate in candidates(attempt) {
            let broken = self.committed_writes(attempt, landed, &candidate);
            match broken.or_else(|| self.committed_reads(attempt, landed, &candidate)) {
                Some(broken) => last = broken,
                None => return,
            }
        }
        self.broken(last.0, last.1);
    }

    /// The operations that are a part of the attempt's commit, in whichever way the commit came about. `landed` is `None` for
    /// a commit without writes.
    pub(super) fn committed_operations(
        &self,
        attempt: &'a Attempt,
        landed: Option<&'a DurableCommit>,
        level: Isolation,
    ) -> Vec<&'a Operation> {
        let is_write =
            |operation: &Operation| matches!(operation.what, OperationKind::Write { .. });
        let explains_writes = |candidate: &Candidate| match landed {
            Some(landed) => self.committed_writes(attempt, landed, candidate).is_none(),
            None => !attempt.operations.iter().any(|o| is_write(o) && candidate.sure.knows(o)),
        };
        let candidates: Vec<_> = candidates(attempt).filter(explains_writes).collect();
        // A guarded commit also answers for what a function read on a node after the transaction had left that node.
        let is_late_read = |candidate: &Candidate, operation: &Operation| {
            level > Isolation::ReadAtomic
                && !is_write(operation)
                && !operation.is_abandoned
                && operation.done.is_some_and(|done| done < candidate.asked)
                && candidate.sure.has_visited(operation.site)
        };
        let is_part = |operation: &&Operation| {
            let has_it =
                |one: &Candidate| one.sure.knows(operation) || is_late_read(one, operation);
            !candidates.is_empty() && candidates.iter().all(has_it)
        };
        attempt.operations.iter().filter(is_part).collect()
    }

    fn lone_write(&mut self, attempt: &Attempt, landed: &DurableCommit) {
        let mut wrote = BTreeMap::new();
        for operation in &attempt.operations {
            if let OperationKind::Write { writes } = &operation.what {
                wrote.extend(writes.iter().map(|(key, value)| (key, *value)));
            }
        }
        let stored = stored(landed);
        if stored != wrote {
            let what =
                format!("a put without a transaction wrote {wrote:?} and committed {stored:?}");
            self.broken("all or nothing", what);
        }
    }

    /// The promise that the commit's writes break if the commit came about in this way.
    fn committed_writes(
        &self,
        attempt: &'a Attempt,
        landed: &'a DurableCommit,
        candidate: &Candidate,
    ) -> Option<Broken> {
        let name = name(attempt);
        let stored = stored(landed);
        let mut sites = BTreeSet::new();
        for (key, value) in &stored {
            let write = attempt.operations.iter().find(|o| value_of(o, key) == Some(*value));
            let Some(write) = write else {
                return Some(("all or nothing", format!("{name} committed {value} of {key}")));
            };
            if !candidate.possible.knows(write) {
                let what =
                    format!("{name} committed {value} of {key}, from a branch that was not merged");
                return Some(("all or nothing", what));
            }
            let mut sure = sure_writes(attempt, &candidate.sure, key);
            if let Some(newer) = sure.find(|newer| is_surely_before(attempt, write, newer)) {
                let newer = value_of(newer, key);
                let what =
                    format!("{name} committed {value} of {key}, although it wrote {newer:?} later");
                return Some(("all or nothing", what));
            }
            if let Some(other) = outranking(attempt, &candidate.sure, key, write) {
                let other = value_of(other, key);
                let what =
                    format!("{name} committed {value} of {key}, although {other:?} was deeper");
                return Some(("the deeper write counts", what));
            }
            sites.insert(write.site);
        }
        for operation in attempt.operations.iter().filter(|o| candidate.sure.knows(o)) {
            let OperationKind::Write { writes } = &operation.what else { continue };
            if let Some((key, value)) = writes.iter().find(|(key, _)| !stored.contains_key(key)) {
                let what = format!("{name} committed without {key}, to which it wrote {value}");
                return Some(("all or nothing", what));
            }
        }
        self.late_writes(attempt, candidate, &sites)
    }

    /// A write must not be lost because the transaction had left the write's node before.
    fn late_writes(
        &self,
        attempt: &Attempt,
        candidate: &Candidate,
        sites: &BTreeSet<usize>,
    ) -> Option<Broken> {
        let is_lost = |operation: &&Operation| {
            matches!(operation.what, OperationKind::Write { .. })
                && operation.done.is_some_and(|done| done < candidate.asked)
                && !candidate.possible.knows(operation)
                // When the commit was made, data was collected only from the nodes that contributed to it.
                && sites.contains(&operation.site)
        };
        let lost = attempt.operations.iter().find(is_lost)?;
        let what =
            format!("{} committed without what it wrote late: {:?}", name(attempt), lost.what);
        Some(("all or nothing", what))
    }

    fn committed_reads(
        &self,
        attempt: &'a Attempt,
        landed: &DurableCommit,
        candidate: &Candidate,
    ) -> Option<Broken> {
        let known = self.known(attempt, &candidate.sure, &candidate.possible);
        if let Some(what) = self.fracture(&known, true) {
            return Some(("no fractured reads", format!("{} read {what}", name(attempt))));
        }
        // A node that has forgotten a deletion does not know its timestamp.
        let read = known.values().flatten().map(|(_, seen)| seen);
        let read = read.filter(|seen| !matches!(seen, Seen::Forgotten(_)));
        let newest = read.filter_map(Seen::version).max();
        if newest.is_some_and(|newest| newest.timestamp >= landed.commit.version.timestamp) {
            let what = format!("{} is not newer than what it read", name(attempt));
            return Some(("committed means newer", what));
        }
        None
    }

    /// The commit of an attempt. The commit of a request without a transaction is found by the written values.
    pub(super) fn commit_of(&self, attempt: &Attempt) -> Option<&'a DurableCommit> {
        if let Some(id) = &attempt.id {
            return self.by_attempt.get(id).copied();
        }
        let values = attempt.operations.iter().flat_map(|operation| match &operation.what {
            OperationKind::Write { writes } => writes.as_slice(),
            _ => &[],
        });
        values
            .into_iter()
            .find_map(|(_, value)| {
                self.by_value.get(value).or_else(|| self.lost_by_value.get(value))
            })
            .map(|(landed, _)| *landed)
    }
}

fn stored(landed: &DurableCommit) -> BTreeMap<&Key, Value> {
    let pairs = landed.commit.keys.iter().zip(&landed.values);
    pairs.filter_map(|(written, value)| Some((&written.key, (*value)?))).collect()
}

/// All possible ways in which an attempt committed.
fn candidates(attempt: &Attempt) -> impl Iterator<Item = Candidate> {
    attempt.operations.iter().flat_map(move |operation| {
        let OperationKind::Commit { named, isolation } = &operation.what else { return Vec::new() };
        let sites = coordinators(attempt, operation, named);
        let candidate = |site| {
            let mut candidate = candidate(attempt, operation.asked, site, named);
            if *isolation > Isolation::ReadAtomic {
                candidate.possible.merge_visited(attempt);
            }
            candidate
        };
        sites.into_iter().map(candidate).collect()
    })
}

fn candidate(attempt: &Attempt, asked: LogicalTime, site: usize, named: &[usize]) -> Candidate {
    let mut sure = View::of(attempt, site, asked, Certainty::Sure);
    let mut possible = View::of(attempt, site, LogicalTime::MAX, Certainty::Possible);
    for other in named {
        sure.merge(attempt, *other, asked);
        possible.merge(attempt, *other, LogicalTime::MAX);
    }
    Candidate { sure, possible, asked }
}

/// The nodes that can have made a commit that was requested on one of them. These are that node itself, the nodes to
/// which the transaction had gone on, and the named nodes if the transaction did not run on the first one.
fn coordinators(attempt: &Attempt, commit: &Operation, named: &[usize]) -> Vec<usize> {
    let continues =
        |operation: &&Operation| matches!(operation.what, OperationKind::Continue { .. });
    let gone_on = |site: usize| {
        let out = attempt.operations.iter().filter(continues).filter(move |operation| {
            matches!(operation.what, OperationKind::Continue { upstream } if upstream == site)
                && operation.site != site
        });
        out.map(|operation| operation.site)
    };
    let is_answered =
        |operation: &Operation| operation.done.is_some_and(|done| done < commit.asked);
    let is_certain = |operation: &Operation| is_answered(operation) && !operation.is_abandoned;
    let departures: Vec<_> = attempt
        .operations
        .iter()
        .filter(continues)
        .filter(|operation| {
            matches!(operation.what, OperationKind::Continue { upstream } if upstream == commit.site)
                && operation.site != commit.site
                && is_certain(operation)
        })
        .collect();
    let surely_gone = !departures.is_empty();
    // A return counts only if the transaction did not leave again afterwards. No node learns that a client has given a function up,
    // so the return of such a function counts, too.
    let came_back = attempt.operations.iter().filter(continues).any(|operation| {
        operation.site == commit.site
            && is_answered(operation)
            && departures.iter().all(|left| operation.done.is_some_and(|done| done > left.asked))
    });
    let mut sites = Vec::new();
    if !surely_gone || came_back || !named.is_empty() {
        sites.push(commit.site);
    }
    let mut open: Vec<_> = gone_on(commit.site).chain(named.iter().copied()).collect();
    while let Some(site) = open.pop() {
        if !sites.contains(&site) {
            sites.push(site);
            open.extend(gone_on(site));
        }
    }
    sites
}

impl Seen<'_> {
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Seen::Missing, Seen::Missing) => true,
            (Seen::Foreign(one), Seen::Foreign(other)) => one == other,
            (
                Seen::Committed(one) | Seen::Forgotten(one),
                Seen::Committed(other) | Seen::Forgotten(other),
            ) => one.commit.version == other.commit.version,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Floor;

    fn answered(site: usize, asked: LogicalTime, what: OperationKind) -> Operation {
        Operation { site, function: None, asked, done: Some(asked + 1), is_abandoned: false, what }
    }

    #[test]
    fn a_node_that_was_left_commits_only_after_an_answered_return() {
        let commit = OperationKind::Commit { named: Vec::new(), isolation: Isolation::ReadAtomic };
        let commit = answered(1, 40, commit);
        for (done, expected) in [(Some(31), vec![1, 2]), (None, vec![2])] {
            let back = answered(1, 30, OperationKind::Continue { upstream: 0 });
            let operations = vec![
                answered(1, 10, OperationKind::Continue { upstream: 0 }),
                answered(2, 20, OperationKind::Continue { upstream: 1 }),
                Operation { done, is_abandoned: true, ..back },
            ];
            let attempt = Attempt {
                id: None,
                site: 0,
                floor: Floor { promise: "", versions: BTreeMap::new() },
                reported_commits: Vec::new(),
                operations,
                verdicts: Vec::new(),
            };
            assert_eq!(coordinators(&attempt, &commit, &[]), expected);
        }
    }
}
