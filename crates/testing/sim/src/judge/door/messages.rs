//! Judges the queue. The payload of a message is the number of the try that has emitted it.

use std::collections::BTreeSet;

use aft_api::reserved::MESSAGES;
use aft_api::v1::{Entry, State};

use super::{Effect, Judge};
use crate::door::record::{
    Change, DELIVERIES_MAX, Exchange, Group, GroupKind, Try, is_poison, number_in,
};

const DEAD: &str = "a message that keeps failing is a dead letter";

fn sender(message: &Entry) -> Option<usize> {
    number_in(message.value.as_deref()?)
}

/// The tries whose messages a group has received.
fn received(group: &Group) -> BTreeSet<usize> {
    group.receives.iter().flat_map(Exchange::entries).filter_map(sender).collect()
}

/// Whether a group existed before a try sent its first commit.
fn is_owed(one: &Try, group: &Group) -> bool {
    let commits = one.exchanges.iter().filter(|exchange| exchange.commits());
    let first = commits.map(|exchange| exchange.sent).min();
    group.exists_since.zip(first).is_some_and(|(since, sent)| since <= sent)
}

impl Judge<'_> {
    /// Checks that no group has received a message of a try without effect.
    pub(super) fn messages_have_commits(&mut self) {
        let receives = self.record.groups.iter().flat_map(|group| &group.receives);
        let senders: BTreeSet<_> = receives.flat_map(Exchange::entries).map(sender).collect();
        for number in senders {
            let effect = number.and_then(|number| self.effects.get(number));
            if effect.is_none_or(|effect| *effect == Effect::None) {
                let what = format!("a group received the message of try {number:?}");
                self.broken("no message without its commit", what);
            }
        }
    }

    pub(super) fn messages(&mut self) {
        let groups = &self.record.groups;
        let must_end = self.circumstances.expects_commits && !self.record.is_unlisted;
        let burying = groups.iter().find(|group| group.kind == GroupKind::Burying);
        let dead = burying.map(received).unwrap_or_default();
        let emitted = self.tries().filter(|(_, one)| one.change == Change::Emit);
        let emitted: Vec<_> =
            emitted.filter(|(at, _)| self.effects[*at] == Effect::Taken).collect();
        for (number, one) in &emitted {
            self.one_message(*number, one);
        }
        for (place, group) in groups.iter().enumerate() {
            let is_lasting = match group.kind {
                GroupKind::Declared | GroupKind::Failing => true,
                GroupKind::Undeclared => !self.circumstances.had_wild_clock,
                GroupKind::Burying | GroupKind::Leaving => false,
            };
            let owed = emitted.iter().filter(|(_, one)| is_lasting && is_owed(one, group));
            owed.for_each(|(number, _)| self.delivery(*number, place, &dead));
            if group.kind == GroupKind::Failing {
                dead.iter().for_each(|number| self.dead_letter(*number, group));
            }
            if must_end && !group.is_done {
                let last = group.receives.last().and_then(Exchange::response);
                self.broken("a group comes to an end", format!("group {place}: {last:?}"));
            }
        }
        let left = self.record.queue_left.iter().flatten().map(|entry| &entry.key);
        let left: Vec<_> = left.collect();
        if must_end && !left.is_empty() && groups.iter().all(|group| group.is_done) {
            self.broken("handled messages are deleted", format!("{left:?} stay"));
        }
    }

    /// Checks that the sender and all groups know the message of a try under one id.
    fn one_message(&mut self, number: usize, one: &Try) {
        let groups = self.record.groups.iter().filter(|group| group.kind != GroupKind::Burying);
        let messages = groups.flat_map(|group| &group.receives).flat_map(Exchange::entries);
        let mut ids: BTreeSet<_> =
            messages.filter(|one| sender(one) == Some(number)).map(|one| &one.key).collect();
        let responses = one.exchanges.iter().filter_map(Exchange::success);
        let responses = responses.filter(|told| !one.is_whole || told.state() == State::Committed);
        let told = responses.flat_map(|response| &response.results).map(|one| &one.message_id);
        ids.extend(told.filter(|id| !id.is_empty()));
        if ids.len() > 1 {
            self.broken("once", format!("try {number} emitted {ids:?}"));
        }
    }

    /// Checks that a group has received a message, or still can.
    fn delivery(&mut self, number: usize, place: usize, dead: &BTreeSet<usize>) {
        let (groups, left) = (&self.record.groups, self.record.queue_left.as_ref());
        let group = &groups[place];
        let is_failing = group.kind == GroupKind::Failing;
        let is_concerned = |one: &&Group| is_failing && one.kind == GroupKind::Burying;
        let is_done = group.is_done && groups.iter().filter(is_concerned).all(|one| one.is_done);
        let is_it =
            |entry: &Entry| entry.key.starts_with(MESSAGES) && sender(entry) == Some(number);
        let may_come = !is_done && left.is_none_or(|left| left.iter().any(is_it));
        if may_come || is_failing && dead.contains(&number) {
            return;
        }
        if !received(group).contains(&number) {
            let what = format!("group {place} lacks the message of try {number}");
            self.broken("each group gets each message", what);
        } else if is_failing && is_poison(number) {
            self.broken(DEAD, format!("the message of try {number} is gone"));
        }
    }

    /// Checks that a dead letter had all its deliveries. A request without a good reply may have been one.
    fn dead_letter(&mut self, number: usize, group: &Group) {
        let may_deliver = |exchange: &&Exchange| {
            exchange.success().is_none()
                || exchange.entries().any(|one| sender(one) == Some(number))
        };
        let deliveries = group.receives.iter().filter(may_deliver).count();
        if deliveries < DELIVERIES_MAX as usize {
            self.broken(
                DEAD,
                format!("try {number} is a dead letter after {deliveries} deliveries"),
            );
        }
    }
}
