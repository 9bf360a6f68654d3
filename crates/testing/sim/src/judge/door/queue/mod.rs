//! Judges the queue. `delivery` checks which messages come, and `timing` checks when they do. `reads` is about handlers,
//! `operators` about limits, pauses and drops, `overdue` about jobs that hang, and `failures` about messages that always fail.

mod delivery;
mod failures;
mod operators;
mod overdue;
mod reads;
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
            self.ids_are_those_of_the_emits(group);
            // Without its declaration, a group begins anew, and with other settings.
            if !self.is_stored(group.declared) {
                continue;
            }
            self.all_is_handled(group);
            // A node cannot learn of a commit whose entry in the log is damaged.
            if !self.circumstances.is_damaged {
                self.handlers_see_earlier_commits(group);
            }
            if group.has_guards {
                self.nothing_comes_back(group);
                self.effects_are_once(group);
                self.refusals_name_their_cause(group);
                self.order(group);
                self.pause_holds(group);
                self.dropped_messages_stay_away(group);
            }
            if self.circumstances.has_exact_clocks {
                self.timing(group);
            }
        }
        if !self.circumstances.had_wrong_clock {
            self.wake_up();
            self.good_messages_go_on();
            self.overdue_jobs();
        }
        self.dead_letter_keeps_its_id();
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
    let hung_copies = record.queue.hanging.jobs.iter().filter(|job| job.message == 0).count();
    let mut kinds = vec![
        (hung_copies > 1, "consumer: runs a job beside its overdue copy"),
        (is_woken, "consumer: is woken"),
        (record.queue.poisoned.has_ended, "consumer: gets past failing messages"),
        (record.queue.letter.delivered.len() > 1, "consumer: gets a redriven message"),
    ];
    for message in &record.queue.messages {
        kinds.push((message.cancel.confirmed().is_some(), "sender: cancels"));
    }
    for group in &record.queue.groups {
        kinds.push((group.end == Some(Ok(())), "group: is drained"));
        kinds.push((group.paused.confirmed().is_some(), "operator: pauses"));
        for dropping in &group.drops {
            let kind =
                if dropping.message.is_some() { "operator: drops" } else { "operator: purges" };
            kinds.push((dropping.fate.confirmed().is_some(), kind));
        }
        for delivery in &group.deliveries {
            let message = delivery.message.and_then(|number| record.queue.messages.get(number));
            kinds.extend([
                (group.is_shared, "consumer: gets a shared message"),
                (!group.is_shared, "consumer: gets an ordered message"),
                (message.is_some_and(|one| one.due.is_some()), "consumer: gets a delayed message"),
                (message.is_some_and(|one| one.is_from_sql), "consumer: gets a message from SQL"),
                (group.limit > 0, "consumer: gets a message under a limit"),
                (delivery.reading.is_some(), "consumer: reads"),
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
