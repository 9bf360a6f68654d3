//! Judges the lock: the order of its tokens, and its fence.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::State;

use super::Judge;
use crate::Counts;
use crate::door::holders::{FencedWrite, Hold};
use crate::door::record::{Exchange, Record};

const GROW: &str = "tokens grow";
const FENCED: &str = "no commit after a later holder";
const SEES: &str = "a holder sees all earlier writes";

/// The commit of a write, if it has taken effect.
fn committed(write: &FencedWrite) -> Option<&Exchange> {
    write.commit.as_ref().filter(|commit| commit.state() == State::Committed)
}

impl Judge<'_> {
    pub(super) fn locks(&mut self) {
        let holds = &self.record.holds;
        for (number, hold) in holds.iter().enumerate() {
            if let Some(other) = hold.renewed.iter().find(|token| **token != hold.token) {
                self.broken(GROW, format!("a renewal has changed {} to {other}", hold.token));
            }
            for (_, other) in holds.iter().enumerate().filter(|(other, _)| *other != number) {
                self.token_order(hold, other);
                self.fence(hold, other);
            }
        }
        self.writes_form_a_chain();
    }

    /// Whether a failover may have lost a commit that was asked for at this time.
    fn may_be_lost(&self, asked: Duration) -> bool {
        self.circumstances.failed_over.is_some_and(|at| asked <= at)
    }

    /// This holds even if the store has lost the earlier grant.
    fn token_order(&mut self, one: &Hold, other: &Hold) {
        if one.token == other.token || one.granted < other.asked && one.token > other.token {
            self.broken(GROW, format!("the token {} came after {}", other.token, one.token));
        }
    }

    /// A token is the timestamp of its grant, so a commit can be late by the time or by its own timestamp.
    fn fence(&mut self, hold: &Hold, later: &Hold) {
        if later.token <= hold.token || self.may_be_lost(later.asked) {
            return;
        }
        for commit in hold.writes.iter().filter_map(committed) {
            let at = commit.response().map_or(0, |response| response.timestamp_ns);
            if commit.sent > later.granted || at > later.token && !self.may_be_lost(commit.sent) {
                let what = format!("{} has committed at {at}, after {}", hold.token, later.token);
                self.broken(FENCED, what);
            }
        }
    }

    /// No two commits have replaced the same value, at any isolation level.
    fn writes_form_a_chain(&mut self) {
        let mut replaced = BTreeMap::new();
        for hold in &self.record.holds {
            for write in hold.writes.iter().filter(|write| committed(write).is_some()) {
                let value = write.read.entries().next().and_then(|entry| entry.value.clone());
                if !self.may_be_lost(write.read.sent)
                    && let Some(other) = replaced.insert(value.clone(), hold.token)
                {
                    self.broken(
                        SEES,
                        format!("{other} and {} have replaced {value:?}", hold.token),
                    );
                }
            }
        }
    }
}

pub(super) fn count(record: &Record, counts: &mut Counts) {
    let is_lost = |exchange: &Exchange| exchange.code() == Some(ErrorCode::LockLost);
    for hold in &record.holds {
        let mut kinds = vec![
            (true, "lock: is granted"),
            (hold.has_waited, "lock: is granted after a wait"),
            (!hold.renewed.is_empty(), "lock: is renewed"),
        ];
        for write in &hold.writes {
            let has_moved = |commit: &Exchange| commit.site != write.read.site;
            let refused = write.commit.as_ref().filter(|commit| is_lost(commit));
            kinds.extend([
                (committed(write).is_some(), "lock: a fenced commit"),
                (committed(write).is_some_and(has_moved), "lock: a fenced commit on another node"),
                (is_lost(&write.read), "lock: is lost at the fence"),
                (refused.is_some(), "lock: is lost at the commit"),
                (refused.is_some_and(has_moved), "lock: is lost at the commit on another node"),
            ]);
        }
        kinds.into_iter().filter(|(happened, _)| *happened).for_each(|(_, kind)| counts.note(kind));
    }
}
