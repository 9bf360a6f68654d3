//! Judges sets: members go with their commits, gets are read-atomic and repeatable, and only readers have conflicts.

use std::collections::BTreeSet;

use aft_api::ErrorCode;
use aft_api::v1::State;
use bytes::Bytes;

use super::Judge;
use crate::Counts;
use crate::door::record::{Exchange, Record};
use crate::door::sets::{Join, own_member};

const WITH_COMMIT: &str = "no member without its commit";
const KEPT: &str = "a committed member stays";
const PUBLISHED: &str = "a committed member reaches the plain set";
const ONE_CLAIM: &str = "only one transaction claims a member";
const UPDATES: &str = "a writer that has read a set has seen all earlier members";
const ATOMIC: &str = "a get of a set fits the other reads";
const REPEATABLE: &str = "a second get of a set adds only the own members";
const OWN: &str = "a transaction sees its own members";
const BLIND: &str = "a transaction that only adds has no conflict";

impl Judge<'_> {
    pub(super) fn sets(&mut self) {
        let around = self.circumstances;
        // A lost commit leaves its members in the records of later commits, or takes those of earlier ones with it.
        if !around.failovers.is_empty() || around.is_damaged {
            return;
        }
        let joins = &self.record.sets.joins;
        for (number, join) in joins.iter().enumerate() {
            match join.has_effect {
                Some(true) => self.committed_member(number, join),
                Some(false) => self.aborted_member(number),
                None => {}
            }
            self.own_members(number, join);
            if !self.record.sets.has_levels {
                continue;
            }
            self.marked_state(number, join);
            let reason = join.commit.as_ref().map(Exchange::reason);
            if is_blind(join) && reason == Some("conflict") {
                self.broken(BLIND, format!("the attempt {number}"));
            }
            for (earlier, other) in joins.iter().enumerate().take(number) {
                self.rivals_in_set((earlier, other), (number, join));
            }
        }
    }

    fn committed_member(&mut self, number: usize, join: &Join) {
        let ends = &self.record.sets.ends;
        let Some(end) = ends.iter().find(|end| end.set == join.set) else { return };
        let lack = || format!("{} lacks a member of the attempt {number}", join.set);
        for member in added_by(number, join) {
            if !end.members.contains(&member) {
                self.broken(KEPT, lack());
            }
            if self.circumstances.has_plain_sets && !end.published.contains(&member) {
                self.broken(PUBLISHED, lack());
            }
        }
    }

    fn aborted_member(&mut self, number: usize) {
        let sets = &self.record.sets;
        let at_end = sets.ends.iter().flat_map(|end| [&end.members, &end.published]);
        let mut reads = sets
            .joins
            .iter()
            .enumerate()
            .flat_map(|(reader, join)| {
                join.seen.iter().chain(join.seen_after.iter().filter(move |_| reader != number))
            })
            .chain(at_end);
        if reads.any(|members| members.contains(&own_member(number))) {
            self.broken(
                WITH_COMMIT,
                format!("a read has shown the member of the attempt {number}"),
            );
        }
    }

    fn own_members(&mut self, number: usize, join: &Join) {
        let Some(after) = &join.seen_after else { return };
        let own = added_by(number, join);
        if !after.is_superset(&own) {
            self.broken(OWN, format!("the attempt {number}"));
        }
        // A missing key may appear.
        let before =
            join.seen.as_ref().filter(|seen| self.record.sets.has_levels && !seen.is_empty());
        if before.is_some_and(|before| *after != before | &own) {
            self.broken(REPEATABLE, format!("the attempt {number}"));
        }
    }

    /// Each commit of a set writes its marker. So the set has the member of the marker's attempt, and none of a later commit.
    fn marked_state(&mut self, number: usize, join: &Join) {
        let (Some(marker), Some(seen)) = (join.marker, &join.seen) else { return };
        let joins = &self.record.sets.joins;
        let fits = match marker {
            None => seen.is_empty(),
            Some(last) => {
                let is_later = |other: &Join| {
                    committed_at(&joins[last]).is_some_and(|at| committed_at(other) > Some(at))
                };
                let mut later = joins.iter().enumerate().filter(|(_, other)| is_later(other));
                seen.contains(&own_member(last))
                    && !later.any(|(other, _)| seen.contains(&own_member(other)))
            }
        };
        if !fits {
            self.broken(ATOMIC, format!("the attempt {number} has read the marker {marker:?}"));
        }
    }

    fn rivals_in_set(&mut self, (first, one): (usize, &Join), (second, other): (usize, &Join)) {
        let have_committed = one.has_effect == Some(true) && other.has_effect == Some(true);
        if !have_committed || one.set != other.set {
            return;
        }
        let both = || format!("the attempts {first} and {second} at {}", one.set);
        if one.claim.is_some() && one.claim == other.claim {
            self.broken(ONE_CLAIM, both());
        }
        let has_missed = |reader: &Join, number| {
            reader.seen.as_ref().is_some_and(|seen| !seen.contains(&own_member(number)))
        };
        let times = committed_at(one).zip(committed_at(other));
        let is_wrong = match times {
            Some((left, right)) if left < right => has_missed(other, first),
            Some((left, right)) if left > right => has_missed(one, second),
            _ => has_missed(other, first) && has_missed(one, second),
        };
        if is_wrong {
            self.broken(UPDATES, both());
        }
    }
}

fn added_by(number: usize, join: &Join) -> BTreeSet<Bytes> {
    join.claim.iter().cloned().chain([own_member(number)]).collect()
}

/// The timestamp of the attempt's commit, if a reply has told it.
fn committed_at(join: &Join) -> Option<u64> {
    Some(join.commit.as_ref()?.success()?.timestamp_ns).filter(|at| *at > 0)
}

fn is_blind(join: &Join) -> bool {
    join.seen.is_none() && join.seen_after.is_none()
}

pub(super) fn count(record: &Record, counts: &mut Counts) {
    for join in &record.sets.joins {
        let commit = join.commit.as_ref();
        let has_effect = join.has_effect == Some(true);
        let is_told = commit.map(Exchange::state) == Some(State::Committed);
        let code = commit.and_then(Exchange::code);
        let kinds = [
            (has_effect && join.claim.is_some(), "claim: commits"),
            (commit.map(Exchange::reason) == Some("member_exists"), "claim: is refused"),
            (has_effect && is_blind(join), "merge: commits without a read"),
            (has_effect && join.is_sealed, "merge: commits from a token"),
            (join.gives_up && join.seen_after.is_some(), "merge: is seen and aborted"),
            (has_effect && join.seen.is_some(), "update: commits"),
            (join.seen.is_some() && code == Some(ErrorCode::Conflict), "update: has a conflict"),
            (has_effect && !is_told, "merge: commits without a reply"),
        ];
        kinds.into_iter().filter(|(happened, _)| *happened).for_each(|(_, kind)| counts.note(kind));
    }
}
