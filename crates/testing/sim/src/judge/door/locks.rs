//! Judges the lock: the order of its tokens, its leases, and its fence.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::State;

use super::Judge;
use crate::Counts;
use crate::clock::EXACT_TO;
use crate::door::holders::{FencedWrite, Hold};
use crate::door::record::{Exchange, Record};

const GROW: &str = "tokens grow";
const FENCED: &str = "no commit after a later holder";
const LEASED: &str = "a lease excludes other holders";
/// The longest way of a request to its door, and of the reply back.
const WAYS: Duration = Duration::from_millis(1);
const SEES: &str = "a holder sees all earlier writes";

/// The commit of a write, if it has taken effect.
fn committed(write: &FencedWrite) -> Option<&Exchange> {
    write.commit.as_ref().filter(|commit| commit.state() == State::Committed)
}

impl Judge<'_> {
    /// Whether the request has arrived while its ephemeral node was frozen. Such a node dates a request by its thaw.
    fn waited_for_thaw(&self, hold: &Hold) -> bool {
        let (site, sent) = hold.sent;
        let mut freezes = self.circumstances.freezes.iter().filter(|(frozen, _)| *frozen == site);
        site >= self.circumstances.first_ephemeral
            && freezes.any(|(_, time)| time.start <= sent + WAYS && sent < time.end)
    }

    pub(super) fn locks(&mut self) {
        let holds = &self.record.holds;
        for (number, hold) in holds.iter().enumerate() {
            if let Some(other) = hold.renewed.iter().find(|token| **token != hold.token) {
                self.broken(GROW, format!("a renewal has changed {} to {other}", hold.token));
            }
            // To a door, a freeze that it cannot measure is a slow way. Clients ask again if a lease has ended on its way.
            let is_unmeasured = self.circumstances.hides_time || self.waited_for_thaw(hold);
            if hold.granted > hold.first_lease_ends + WAYS && !is_unmeasured {
                self.broken("no lease has ended at its grant", hold.token.to_string());
            }
            for (_, other) in holds.iter().enumerate().filter(|(other, _)| *other != number) {
                self.token_order(hold, other);
                self.lease(hold, other);
                self.fence(hold, other);
            }
        }
        self.writes_form_a_chain();
        let denied = self.record.denied.as_ref().filter(|_| self.circumstances.expects_commits);
        if let Some(last) = denied {
            self.broken("a lock comes free", format!("{:?}", last.response()));
        }
    }

    /// Unlike tokens and fences, leases rest on clocks.
    fn lease(&mut self, hold: &Hold, later: &Hold) {
        let is_stored = !self.may_be_lost(hold.asked, hold.until) && !self.may_lack_grant(later);
        let is_promised = self.circumstances.has_exact_clocks && is_stored;
        if is_promised && later.token > hold.token && later.granted + EXACT_TO < hold.until {
            let Hold { token, until, .. } = hold;
            self.broken(LEASED, format!("{token} lasts until {until:?}, not {:?}", later.granted));
        }
    }

    fn may_lack_grant(&self, hold: &Hold) -> bool {
        self.may_be_lost(hold.asked, hold.granted)
    }

    pub(super) fn may_lack(&self, commit: &Exchange) -> bool {
        commit.reply.as_ref().is_none_or(|reply| self.may_be_lost(commit.sent, reply.at))
    }

    fn token_order(&mut self, one: &Hold, other: &Hold) {
        let is_earlier = match self.may_lack_grant(one) {
            // No record of the token is left, so only the clocks order it.
            true => self.circumstances.has_exact_clocks && one.granted + EXACT_TO < other.asked,
            false => one.granted < other.asked,
        };
        if one.token == other.token || is_earlier && one.token > other.token {
            self.broken(GROW, format!("the token {} came after {}", other.token, one.token));
        }
    }

    /// A token is the timestamp of its grant, so a commit can be late by the time or by its own timestamp.
    fn fence(&mut self, hold: &Hold, later: &Hold) {
        if later.token <= hold.token || self.may_lack_grant(later) {
            return;
        }
        for commit in hold.writes.iter().filter_map(committed) {
            let at = commit.response().map_or(0, |response| response.timestamp_ns);
            if commit.sent > later.granted || at > later.token && !self.may_lack(commit) {
                let what = format!("{} has committed at {at}, after {}", hold.token, later.token);
                self.broken(FENCED, what);
            }
        }
    }

    /// No two commits have replaced the same value, at any isolation level.
    fn writes_form_a_chain(&mut self) {
        let mut replaced = BTreeMap::new();
        for hold in &self.record.holds {
            for write in &hold.writes {
                let value = write.read.entries().next().and_then(|entry| entry.value.clone());
                if committed(write).is_some_and(|commit| !self.may_lack(commit))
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
            (true, "holder: gets the lock"),
            (hold.has_waited, "holder: gets the lock after a wait"),
            (!hold.renewed.is_empty(), "holder: renews"),
        ];
        for write in &hold.writes {
            let has_moved = |commit: &Exchange| commit.site != write.read.site;
            let refused = write.commit.as_ref().filter(|commit| is_lost(commit));
            kinds.extend([
                (committed(write).is_some(), "holder: commits"),
                (committed(write).is_some_and(has_moved), "holder: commits on another node"),
                (is_lost(&write.read), "holder: is stopped at the fence"),
                (refused.is_some(), "holder: is stopped at the commit"),
                (
                    refused.is_some_and(has_moved),
                    "holder: is stopped at the commit on another node",
                ),
            ]);
        }
        kinds.into_iter().filter(|(happened, _)| *happened).for_each(|(_, kind)| counts.note(kind));
    }
}
