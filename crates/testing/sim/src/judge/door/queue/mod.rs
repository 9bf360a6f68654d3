//! Judges the queue. `delivery` checks which messages come, and `timing` checks when they do.

mod delivery;
mod timing;

use std::time::Duration;

use super::Judge;
use crate::Counts;
use crate::door::queue::record::{Delivery, Group, Message, Span};
use crate::door::record::Record;

impl<'a> Judge<'a> {
    pub(super) fn queue(&mut self) {
        for group in &self.record.queue.groups {
            self.deliveries_have_commits(group);
            // Without its declaration, a group begins anew, and with other settings.
            if !self.is_stored(group.declared) {
                continue;
            }
            self.all_is_handled(group);
            if group.has_guards {
                self.nothing_comes_back(group);
                self.effects_are_once(group);
                self.refusals_name_their_cause(group);
            }
            if self.circumstances.has_exact_clocks {
                self.timing(group);
            }
        }
        if !self.circumstances.had_wrong_clock {
            self.wake_up();
        }
    }

    /// Whether no failover can have lost what has happened in this time.
    fn is_stored(&self, span: Span) -> bool {
        !self.may_be_lost(span.from, span.until)
    }

    /// Whether a failover may have lost the delivery or its end, before the consumer's last word on it.
    fn may_be_undone(&self, delivery: &Delivery) -> bool {
        let last_word = delivery.handled.confirmed().or(delivery.failed.confirmed());
        self.may_be_lost(delivery.got.from, last_word.map_or(Duration::MAX / 2, |span| span.until))
    }

    /// When the consumer first said that the message is done. After a refusal, that counts only if a failover has made its
    /// receipt the present one again.
    fn done(&self, delivery: &Delivery) -> Option<Duration> {
        let said = delivery.acked.asked().or(delivery.handled.asked());
        said.filter(|_| !delivery.is_refused || self.may_be_undone(delivery))
    }

    fn message_of(&self, delivery: &Delivery) -> Option<&'a Message> {
        self.record.queue.messages.get(delivery.message?)
    }

    fn broken_in(&mut self, group: &Group, promise: &'static str, what: String) {
        self.broken(promise, format!("in the group {}, {what}", group.name));
    }
}

/// All pairs of deliveries of one message. Consumers have got the first one first.
fn repetitions(group: &Group) -> impl Iterator<Item = (&Delivery, &Delivery)> {
    pairs(group).filter(|(first, second)| first.message == second.message)
}

fn pairs(group: &Group) -> impl Iterator<Item = (&Delivery, &Delivery)> {
    let all = &group.deliveries;
    all.iter()
        .enumerate()
        .flat_map(|(place, first)| all[place + 1..].iter().map(move |second| (first, second)))
}

pub(super) fn count(record: &Record, counts: &mut Counts) {
    let alarm = &record.queue.alarm;
    let is_woken = alarm.waited.is_some() && alarm.emit.confirmed().is_some();
    let mut kinds = vec![(is_woken, "consumer: is woken")];
    for message in &record.queue.messages {
        kinds.push((message.cancel.confirmed().is_some(), "sender: cancels"));
    }
    for group in &record.queue.groups {
        kinds.push((group.end == Some(Ok(())), "group: is drained"));
        for delivery in &group.deliveries {
            let message = delivery.message.and_then(|number| record.queue.messages.get(number));
            kinds.extend([
                (group.is_shared, "consumer: gets a shared message"),
                (!group.is_shared, "consumer: gets an ordered message"),
                (message.is_some_and(|one| one.due.is_some()), "consumer: gets a delayed message"),
                (delivery.is_renewed, "consumer: renews"),
                (delivery.is_refused, "consumer: goes on after a refusal"),
                (delivery.is_lost, "consumer: loses a message"),
                (delivery.acked.confirmed().is_some(), "consumer: acknowledges in a transaction"),
            ]);
        }
        for (first, second) in repetitions(group) {
            let has_lapsed = first.held_until == first.lease_ends;
            kinds.extend([
                (has_lapsed && first.consumer != second.consumer, "consumer: takes a message over"),
                (first.failed.confirmed().is_some(), "consumer: gets a message after its pause"),
            ]);
        }
    }
    kinds.into_iter().filter(|(happened, _)| *happened).for_each(|(_, kind)| counts.note(kind));
}
