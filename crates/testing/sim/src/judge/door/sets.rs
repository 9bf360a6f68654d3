//! Judges sets: members go with their commits, and claims and updates exclude each other.

use aft_api::ErrorCode;
use aft_api::v1::State;

use super::Judge;
use crate::Counts;
use crate::door::record::{Exchange, Record};
use crate::door::sets::{Join, own_member};

const WITH_COMMIT: &str = "no member without its commit";
const KEPT: &str = "a committed member stays";
const PUBLISHED: &str = "a committed member reaches the plain set";
const ONE_CLAIM: &str = "only one transaction claims a member";
const UPDATES: &str = "an update of a set has seen the earlier ones";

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
            for (earlier, other) in joins.iter().enumerate().take(number) {
                self.rivals_in_set((earlier, other), (number, join));
            }
        }
    }

    fn committed_member(&mut self, number: usize, join: &Join) {
        let ends = &self.record.sets.ends;
        let Some(end) = ends.iter().find(|end| end.set == join.set) else { return };
        for member in join.claim.iter().cloned().chain([own_member(number)]) {
            if !end.members.contains(&member) {
                self.broken(KEPT, format!("{} lacks {member:?}", join.set));
            }
            if self.circumstances.has_plain_sets && !end.published.contains(&member) {
                self.broken(PUBLISHED, format!("{} lacks {member:?}", join.set));
            }
        }
    }

    fn aborted_member(&mut self, number: usize) {
        let sets = &self.record.sets;
        let at_end = sets.ends.iter().flat_map(|end| [&end.members, &end.published]);
        let mut reads = sets.joins.iter().map(|join| &join.seen).chain(at_end);
        if reads.any(|members| members.contains(&own_member(number))) {
            self.broken(WITH_COMMIT, format!("a read has shown {:?}", own_member(number)));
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
        let have_met =
            one.seen.contains(&own_member(second)) || other.seen.contains(&own_member(first));
        if one.is_update && other.is_update && !have_met {
            self.broken(UPDATES, both());
        }
    }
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
            (has_effect && join.is_update, "update: commits"),
            (join.is_update && code == Some(ErrorCode::Conflict), "update: has a conflict"),
            (has_effect && !is_told, "merge: commits without a reply"),
        ];
        kinds.into_iter().filter(|(happened, _)| *happened).for_each(|(_, kind)| counts.note(kind));
    }
}
