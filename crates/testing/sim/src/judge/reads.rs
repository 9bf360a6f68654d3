//! Judges the reads.

use std::collections::BTreeMap;
use std::time::Duration;

use super::depth::outranking;
use super::view::{Certainty, View};
use super::{Judge, Seen, name};
use crate::history::{
    Attempt, DurableCommit, LogicalTime, OWN_DELETION, Operation, OperationKind, ReportedVerdict,
    Value, Verdict, is_deletion,
};
use aft_core::{Key, Timestamp};

/// A deleted key may be forgotten when all transactions have ended that ran at the deletion.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(8);
/// Longest time from the choice of a version to the answer of a read.
const ANSWERED_WITHIN: Duration = Duration::from_secs(4);

/// The reads that an attempt knows of: for each key, the operations and what they saw.
pub(super) type Known<'a> = BTreeMap<&'a Key, Vec<(&'a Operation, Seen<'a>)>>;

impl<'a> Judge<'a> {
    pub(super) fn reads(&mut self, attempt: &'a Attempt) {
        for operation in &attempt.operations {
            let (OperationKind::Read { seen, at, .. }, Some(done)) =
                (&operation.what, operation.done)
            else {
                continue;
            };
            let view = View::before(attempt, operation);
            let possible = View::of(attempt, operation.site, done, Certainty::Possible);
            let mut known = self.known(attempt, &view, &possible);
            for (key, value) in seen {
                if let Some(seen) = self.read(attempt, operation, &view, &known, (key, *value), *at)
                {
                    self.is_repeated(attempt, &known, key, &seen);
                    known.insert(key, vec![(operation, seen)]);
                }
            }
            self.fractures(attempt, &known);
        }
    }

    /// The reads that a view knows. A later read of a key replaces an earlier one.
    ///
    /// A missing key no longer counts as missing when the attempt asks for it again, whether an answer comes or not.
    pub(super) fn known(&self, attempt: &'a Attempt, view: &View, possible: &View) -> Known<'a> {
        let mut known = Known::new();
        for operation in attempt.operations.iter().filter(|operation| view.knows(operation)) {
            let OperationKind::Read { seen, at, .. } = &operation.what else { continue };
            let before = View::before(attempt, operation);
            for (key, value) in seen {
                if value.is_some_and(|value| own_write(attempt, key, value).is_some()) {
                    continue;
                }
                let Some(seen) = self.classify(key, *value, *at) else { continue };
                let of_key = known.entry(key).or_default();
                // Two reads on one node at the same time may have been done in either order. But a key that
                // had a value once is not missing later.
                let is_first = |(earlier, other): &(&Operation, Seen<'_>)| {
                    earlier.site == operation.site && !before.knows(earlier) && !is_missing(other)
                };
                if is_missing(&seen) && of_key.iter().any(is_first) {
                    continue;
                }
                of_key.retain(|(earlier, _)| {
                    !before.knows(earlier) && earlier.site != operation.site
                });
                of_key.push((operation, seen));
            }
        }
        for (key, all) in &mut known {
            all.retain(|(earlier, seen)| {
                !is_missing(seen) || !is_asked_again(attempt, possible, key, earlier)
            });
        }
        known
    }

    /// What a value is, if it is neither the attempt's own write nor a dirty read. `at` is the time of the answer.
    fn classify(&self, key: &Key, value: Option<Value>, at: Duration) -> Option<Seen<'a>> {
        let Some(value) = value else {
            // Nodes and stores forget a deleted key some time after its deletion.
            return Some(self.forgotten(key, at).map_or(Seen::Missing, Seen::Forgotten));
        };
        if self.history.foreign.get(&value) == Some(key) {
            return Some(Seen::Foreign(value));
        }
        let (landed, of) = self.writer_of(value, at)?;
        (of == key).then_some(Seen::Committed(landed))
    }

    /// Judges one key of a read. Returns what was read, unless it was the attempt's own write.
    fn read(
        &mut self,
        attempt: &'a Attempt,
        operation: &'a Operation,
        view: &View,
        known: &Known<'a>,
        (key, value): (&'a Key, Option<Value>),
        at: Duration,
    ) -> Option<Seen<'a>> {
        if value == Some(OWN_DELETION) {
            self.own_deletion_is_right(attempt, operation, view, key);
            return None;
        }
        let own = value.and_then(|value| own_write(attempt, key, value));
        if let (Some(write), Some(value)) = (own, value) {
            self.own_write_is_right(attempt, operation, view, key, write, value);
            return None;
        }
        if let Some(lost) = sure_writes(attempt, view, key).next() {
            let what = format!(
                "{} wrote {:?} to {key} and read {value:?}",
                name(attempt),
                value_of(lost, key)
            );
            self.broken("read your writes", what);
            return None;
        }
        let Some(seen) = self.classify(key, value, at) else {
            let what =
                format!("{} read {value:?} of {key}, which was never committed", name(attempt));
            self.broken("no dirty reads", what);
            return None;
        };
        if let Seen::Committed(landed) = &seen
            && landed.at > at
        {
            let what =
                format!("{} read {value:?} of {key}, which was not committed yet", name(attempt));
            self.broken("no dirty reads", what);
        }
        // A listing promises only the keys that have a commit.
        let is_get = matches!(operation.what, OperationKind::Read { is_listing: false, .. });
        if is_get && matches!(seen, Seen::Missing) && self.history.always_there.contains(key) {
            let what =
                format!("{} read {key} as missing, which has always had a value", name(attempt));
            self.broken("no value is only for a key that had none", what);
        }
        self.is_above_floor(attempt, key, &seen, at);
        self.is_as_told(attempt, operation, known, key, &seen, at);
        Some(seen)
    }

    /// The deletion that explains why a key is missing at the time `at`. If the newest version of the key only expires, it must
    /// have had no value for longer than a transaction runs.
    fn forgotten(&self, key: &Key, at: Duration) -> Option<&'a DurableCommit> {
        let deletion = self.newest_deletion(key, at)?;
        // A value may have expired before its commit, because of a wrong clock.
        let is_deleted = deletion.commit.written(key)?.expires <= deletion.commit.version.timestamp;
        // A clock that was set forward may have passed the end of a value at once.
        let may_be_old = !self.history.is_fair || deletion.at + FORGOTTEN_AFTER <= at;
        (is_deleted || may_be_old).then_some(deletion)
    }

    /// The newest commit that wrote the key, if the commit deleted the key or its value expires. A node chooses what it reads
    /// before it answers at the time `at`, so the commit may have been the newest one shortly before.
    pub(super) fn newest_deletion(&self, key: &Key, at: Duration) -> Option<&'a DurableCommit> {
        let mut of_key: Vec<_> =
            self.history.landed.iter().filter(|l| l.commit.written(key).is_some()).collect();
        of_key.sort_by_key(|landed| &landed.commit.version);
        let may_be_newest = |deletion: &&&DurableCommit| {
            let chosen = deletion.at.max(at.saturating_sub(ANSWERED_WITHIN));
            let is_newer = |other: &&DurableCommit| {
                other.at <= chosen
                    && other.commit.version > deletion.commit.version
                    && self.was_shown(other, at)
            };
            !of_key.iter().any(is_newer)
        };
        let mut deletions =
            of_key.iter().filter(|landed| landed.at <= at && may_have_ended(landed, key));
        deletions.rfind(may_be_newest).copied()
    }

    /// Whether a client has learned of a commit by the time `at`, from its answer or from a read. On S3, the request of a dead
    /// node can store an outcome that is in no log. No node knows such a commit before a sweep finds it.
    fn was_shown(&self, landed: &DurableCommit, at: Duration) -> bool {
        let id = landed.commit.version.writer.transaction_id();
        let has = |value: Option<Value>| value.is_some() && landed.values.contains(&value);
        self.history.attempts.iter().any(|attempt| {
            let is_told =
                |told: &ReportedVerdict| told.verdict == Verdict::Committed && told.at <= at;
            let is_its = attempt.id.as_ref().is_some_and(|own| own.transaction_id() == id);
            let shows = |operation: &Operation| match &operation.what {
                OperationKind::Read { seen, at: read_at, .. } => {
                    *read_at <= at && seen.iter().any(|(_, value)| has(*value))
                }
                // A put without a transaction has no id that its client knows.
                OperationKind::Write { writes } if attempt.id.is_none() => {
                    attempt.verdicts.iter().any(is_told)
                        && writes.iter().any(|(_, value)| has(Some(*value)))
                }
                _ => false,
            };
            (is_its && attempt.verdicts.iter().any(is_told)) || attempt.operations.iter().any(shows)
        })
    }

    /// A transaction may read a key as deleted only if it has deleted the key, and has written no newer value.
    fn own_deletion_is_right(
        &mut self,
        attempt: &'a Attempt,
        operation: &Operation,
        view: &View,
        key: &Key,
    ) {
        let until = operation.done.unwrap_or(LogicalTime::MAX);
        let possible = View::of(attempt, operation.site, until, Certainty::Possible);
        let is_right = |write: &&Operation| {
            value_of(write, key).is_some_and(is_deletion)
                && possible.knows(write)
                && outranking(attempt, view, key, write).is_none()
                && !sure_writes(attempt, view, key)
                    .any(|newer| is_surely_before(attempt, write, newer))
        };
        if !attempt.operations.iter().any(|write| is_right(&write)) {
            let what = format!("{} read {key} as deleted, which it is not", name(attempt));
            self.broken("read your writes", what);
        }
    }

    fn own_write_is_right(
        &mut self,
        attempt: &'a Attempt,
        operation: &Operation,
        view: &View,
        key: &Key,
        write: &Operation,
        value: Value,
    ) {
        let until = operation.done.unwrap_or(LogicalTime::MAX);
        let possible = View::of(attempt, operation.site, until, Certainty::Possible);
        let name = name(attempt);
        if !possible.knows(write) {
            let what = format!("{name} read {value} of {key}, from a branch that was not merged");
            return self.broken("branches are apart until they are merged", what);
        }
        let newer =
            sure_writes(attempt, view, key).find(|newer| is_surely_before(attempt, write, newer));
        if value_of(write, key) != Some(value) || newer.is_some() {
            let what =
                format!("{name} read its own {value} of {key}, although it wrote a later value");
            self.broken("read your writes", what);
        }
        if let Some(other) = outranking(attempt, view, key, write) {
            let other = value_of(other, key);
            let what =
                format!("{name} read its own {value} of {key}, although {other:?} was deeper");
            self.broken("the deeper write counts", what);
        }
    }

    /// A repeated read returns the same version, on every node.
    fn is_repeated(&mut self, attempt: &Attempt, known: &Known<'a>, key: &Key, seen: &Seen<'a>) {
        let before = known.get(key).map(Vec::as_slice).unwrap_or_default();
        let differs = before.iter().any(|(_, before)| match (before, seen) {
            (Seen::Missing | Seen::Forgotten(_), _) => false,
            (Seen::Committed(before), Seen::Committed(after)) => {
                before.commit.version != after.commit.version
            }
            (Seen::Foreign(before), Seen::Foreign(after)) => before != after,
            _ => true,
        });
        if differs {
            let what = format!("{} read two versions of {key}", name(attempt));
            self.broken("repeatable reads", what);
        }
    }

    /// A read version must not stand beside an older version, or the absence, of a key that the same commit wrote.
    pub(super) fn fractures(&mut self, attempt: &Attempt, known: &Known<'a>) {
        if let Some(what) = self.fracture(known, true) {
            self.broken("no fractured reads", format!("{} read {what}", name(attempt)));
        }
    }

    /// The first contradiction between the known reads. `has_expired` says whether a value that expires counts as missing:
    /// the judge does not know the exact time at which a transaction decides about that.
    pub(super) fn fracture(&self, known: &Known<'a>, has_expired: bool) -> Option<String> {
        for (key, all) in known {
            if let Some(((_, one), (_, other))) = all.first().zip(all.last())
                && !one.is_same(other)
            {
                return Some(format!("{key} as {one} and as {other}"));
            }
            for (_, seen) in all {
                let Seen::Committed(landed) = seen else { continue };
                if self.is_lost(&landed.commit.version) {
                    continue;
                }
                for written in landed.commit.keys.iter().filter(|written| written.key != **key) {
                    let others = known.get(&written.key).map(Vec::as_slice).unwrap_or_default();
                    let is_older = |seen: &Seen<'_>| match seen {
                        seen if is_missing(seen) && written.expires == Timestamp(0) => false,
                        seen if is_missing(seen)
                            && has_expired
                            && written.expires != Timestamp::NEVER =>
                        {
                            false
                        }
                        seen => seen.version().is_none_or(|older| *older < landed.commit.version),
                    };
                    if let Some((_, other)) = others.iter().find(|(_, other)| is_older(other)) {
                        let of = &written.key;
                        return Some(format!("{key} as {seen}, but {of} as {other}"));
                    }
                }
            }
        }
        None
    }
}

/// Whether a commit deleted the key, or wrote a value that expires. The judge does not know when a node takes it for expired.
pub(super) fn may_have_ended(landed: &DurableCommit, key: &Key) -> bool {
    landed.commit.written(key).is_some_and(|written| written.expires != Timestamp::NEVER)
}

pub(super) fn is_missing(seen: &Seen<'_>) -> bool {
    matches!(seen, Seen::Missing | Seen::Forgotten(_))
}

/// The write of this attempt that wrote the value.
pub(super) fn own_write<'a>(
    attempt: &'a Attempt,
    key: &Key,
    value: Value,
) -> Option<&'a Operation> {
    attempt.id.as_ref()?;
    attempt.operations.iter().find(|operation| {
        matches!(&operation.what, OperationKind::Write { writes }
            if writes.iter().any(|(of, wrote)| of == key && *wrote == value))
    })
}

/// Whether the attempt may have asked for the key again after an operation. A read that returns the attempt's
/// own write says nothing about a missing key.
fn is_asked_again(attempt: &Attempt, possible: &View, key: &Key, earlier: &Operation) -> bool {
    let is_own = |value: Option<Value>| {
        value == Some(OWN_DELETION) || value.and_then(|v| own_write(attempt, key, v)).is_some()
    };
    let is_later = |operation: &Operation, value: Option<Value>| {
        operation.asked > earlier.asked
            || (value.is_some() && overlaps_merge_of(attempt, operation, earlier))
    };
    attempt.operations.iter().any(|operation| {
        possible.knows(operation)
            && matches!(&operation.what, OperationKind::Read { seen, .. } if seen.iter().any(
                |(asked, value)| asked == key && !is_own(*value) && is_later(operation, *value)
            ))
    })
}

/// Whether a read was still under way when its node merged the branch with `other`. The read may then come after that merge.
fn overlaps_merge_of(attempt: &Attempt, read: &Operation, other: &Operation) -> bool {
    let knows_at = |done| View::of(attempt, read.site, done, Certainty::Possible).knows(other);
    read.site != other.site && read.done.is_some_and(knows_at)
}

/// The writes of a key that a view knows.
pub(super) fn sure_writes<'a>(
    attempt: &'a Attempt,
    view: &View,
    key: &Key,
) -> impl Iterator<Item = &'a Operation> {
    attempt
        .operations
        .iter()
        .filter(|operation| value_of(operation, key).is_some() && view.knows(operation))
}

/// The last value that an operation wrote to a key.
pub(super) fn value_of(operation: &Operation, key: &Key) -> Option<Value> {
    let OperationKind::Write { writes } = &operation.what else { return None };
    writes.iter().rev().find(|(of, _)| of == key).map(|(_, value)| *value)
}

/// Whether the client of the second operation surely knew of the first.
pub(super) fn is_surely_before(attempt: &Attempt, one: &Operation, other: &Operation) -> bool {
    let view = View::before(attempt, other);
    let done = Operation { is_abandoned: false, ..one.clone() };
    view.knows(&done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Floor;

    fn done_at(
        site: usize,
        asked: LogicalTime,
        done: LogicalTime,
        what: OperationKind,
    ) -> Operation {
        Operation { site, function: None, asked, done: Some(done), is_abandoned: false, what }
    }

    #[test]
    fn a_key_may_appear_only_in_a_read_that_ends_after_the_merge_has_begun() {
        let key = Key::parse("k").unwrap();
        let read = |value| OperationKind::Read {
            seen: vec![(key.clone(), value)],
            observations: Vec::new(),
            at: Duration::ZERO,
            is_listing: false,
        };
        for (done, may_appear) in [(25, false), (40, true)] {
            let missing = done_at(1, 20, 21, read(None));
            let operations = vec![
                done_at(0, 10, done, read(Some(7))),
                missing.clone(),
                done_at(0, 30, 31, OperationKind::Continue { upstream: 1 }),
            ];
            let attempt = Attempt {
                id: None,
                site: 0,
                floor: Floor { promise: "", versions: BTreeMap::new() },
                reported_commits: Vec::new(),
                operations,
                verdicts: Vec::new(),
            };
            let possible = View::of(&attempt, 0, 50, Certainty::Possible);
            assert_eq!(is_asked_again(&attempt, &possible, &key, &missing), may_appear);
        }
    }
}
