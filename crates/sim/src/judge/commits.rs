//! Judges the commits. A commit must hold everything that the merged branches wrote, and its reads must fit together.
//!
//! The merged branches depend on the node where the commit was requested, and on the nodes that the request
//! named. The request may have been repeated, or sent to a node that the transaction had left. Then several
//! outcomes are possible, and one of them must fit.

use std::collections::{BTreeMap, BTreeSet};

use super::depth::outranking;
use super::reads::{Known, is_missing, is_surely_before, may_have_ended, sure_writes, value_of};
use super::view::{Certainty, View};
use super::{Judge, Seen, name};
use crate::history::{Attempt, DurableCommit, LogicalTime, Operation, OperationKind, Value};
use aft_core::{Key, Version};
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
        let Some(landed) = self.commit_of(attempt) else {
            return self.read_only(attempt);
        };
        if attempt.id.is_none() {
            return self.lone_write(attempt, landed);
        }
        // The last candidate knows the most branches. So its fault is the most telling one.
        let mut last = None;
        for candidate in candidates(attempt) {
            let broken = self.fits(attempt, landed, &candidate);
            let fits = broken.is_none();
            last = Some((candidate, broken));
            if fits {
                break;
            }
        }
        match last {
            Some((candidate, broken)) => self.conclude(attempt, &candidate, broken),
            None => self
                .broken("all or nothing", format!("{} committed without a request", name(attempt))),
        }
    }

    /// Notes the reads of a committed attempt for the search for cycles, and the promise that the commit breaks.
    fn conclude(&mut self, attempt: &'a Attempt, candidate: &Candidate, broken: Option<Broken>) {
        if let Some(id) = &attempt.id {
            let known = self.known(attempt, &candidate.sure, &candidate.possible);
            self.note_dependencies(id, isolation_of(attempt), &known);
        }
        if let Some((promise, what)) = broken {
            self.broken(promise, what);
        }
    }

    /// Checks the isolation of a committed attempt without writes. Its place is the newest version that it read.
    fn read_only(&mut self, attempt: &'a Attempt) {
        if !attempt.id.as_ref().is_some_and(|id| self.history.empty.contains(id)) {
            return;
        }
        let mut last = None;
        for candidate in candidates(attempt) {
            let known = self.known(attempt, &candidate.sure, &candidate.possible);
            let read = known.values().flatten().filter_map(|(_, seen)| seen.version());
            let Some(place) = read.max().cloned() else { return };
            match self.isolation(attempt, |_| false, |version| *version <= place, &known) {
                None => return self.conclude(attempt, &candidate, None),
                broken => last = Some((candidate, broken)),
            }
        }
        if let Some((candidate, broken)) = last {
            self.conclude(attempt, &candidate, broken);
        }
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

    /// The promise that the commit breaks if it came about in this way.
    fn fits(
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
            .or_else(|| self.committed_reads(attempt, landed, candidate))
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
        let (is_written, is_before) = (
            |key: &Key| landed.commit.written(key).is_some(),
            |version: &Version| *version < landed.commit.version,
        );
        if let Some(broken) = self.isolation(attempt, is_written, is_before, &known) {
            return Some(broken);
        }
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

    /// Checks a guarded commit: no version of a checked key lies between the version that the attempt read and its own place.
    /// This holds for commits of every level, whenever they took effect.
    fn isolation(
        &self,
        attempt: &Attempt,
        is_written: impl Fn(&Key) -> bool,
        is_before_place: impl Fn(&Version) -> bool,
        known: &Known<'a>,
    ) -> Option<Broken> {
        let isolation = isolation_of(attempt);
        let is_checked = |key: &Key| match isolation {
            Isolation::ReadAtomic => false,
            Isolation::UpdateAtomic => is_written(key),
            Isolation::Serializable => true,
        };
        for (key, seen) in known.iter().filter(|(key, _)| is_checked(key)) {
            let Some((_, seen)) = seen.first() else { continue };
            let of_key = self.history.landed.iter().filter(|l| l.commit.written(key).is_some());
            let lies_between = |other: &&DurableCommit| {
                let version = &other.commit.version;
                Some(version) > seen.version() && is_before_place(version)
            };
            let newest = of_key.filter(lies_between).max_by_key(|landed| &landed.commit.version);
            // A deletion leaves a missing key as it was.
            let was_missing = match seen {
                Seen::Committed(read) => may_have_ended(read, key),
                seen => is_missing(seen),
            };
            // The store may have forgotten a deletion before the clock was set back and the read version was written.
            let was_forgotten = |other: &DurableCommit| match seen {
                Seen::Committed(read) => other.at < read.at,
                _ => false,
            };
            let newest = newest.filter(|other| {
                !(may_have_ended(other, key) && (was_missing || was_forgotten(other)))
            });
            if let Some(other) = newest {
                let (name, at) = (name(attempt), other.at);
                let other = Seen::Committed(other);
                let what = format!(
                    "{name} ({isolation:?}) read {key} as {seen}, but not {other}, durable at {at:?}"
                );
                return Some(("guarded commits", what));
            }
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

/// The strongest level that a commit request of the attempt has asked for.
fn isolation_of(attempt: &Attempt) -> Isolation {
    let asked = attempt.operations.iter().filter_map(|operation| match operation.what {
        OperationKind::Commit { isolation, .. } => Some(isolation),
        _ => None,
    });
    asked.max().unwrap_or_default()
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
    let is_certain = |operation: &Operation| {
        operation.done.is_some_and(|done| done < commit.asked) && !operation.is_abandoned
    };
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
    // A return counts only if the transaction did not leave again afterwards.
    let came_back = attempt.operations.iter().filter(continues).any(|operation| {
        operation.site == commit.site
            && is_certain(operation)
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
