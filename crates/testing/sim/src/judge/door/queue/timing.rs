//! When a group gets its messages: exclusion, order, due times and pauses. The judge checks these only if all clocks are exact,
//! but for the order on a store with ready lists.

use std::time::Duration;

use super::{pairs, repetitions};
use crate::clock::EXACT_TO;
use crate::door::queue::record::{Delivery, Group, Message, Span};
use crate::judge::door::{Circumstances, Judge};

/// A waiting consumer gets a message within this time, which covers a scan of the log.
const WOKEN_WITHIN: Duration = Duration::from_secs(4);
/// The same if hints are lost. The time then covers a rare poll.
const POLLS_WITHIN: Duration = Duration::from_secs(14);

/// Whether the group gets these two messages in order, and one at a time.
fn share_a_line(group: &Group, one: &Message, other: &Message) -> bool {
    !group.is_shared || !one.key.is_empty() && one.key == other.key
}

impl Judge<'_> {
    pub(super) fn timing(&mut self, group: &Group) {
        self.due_times(group);
        if group.has_guards {
            pairs(group).for_each(|(first, second)| self.exclusion(group, first, second));
            repetitions(group).for_each(|(first, second)| self.pause(group, first, second));
            self.limit_holds(group);
        }
    }

    /// With ready lists, the store's order of commits decides. Otherwise the clocks do.
    pub(super) fn order(&mut self, group: &Group) {
        let margin = match self.circumstances {
            Circumstances { has_ready_lists: true, .. } => Duration::ZERO,
            Circumstances { has_exact_clocks: true, .. } => EXACT_TO,
            _ => return,
        };
        (0..group.deliveries.len()).for_each(|place| self.overtakes_none(group, place, margin));
    }

    pub(super) fn wake_up(&mut self) {
        let alarm = &self.record.queue.alarm;
        let Some((emit, waited)) = alarm.emit.confirmed().zip(alarm.waited) else { return };
        let within = if self.circumstances.loses_hints { POLLS_WITHIN } else { WOKEN_WITHIN };
        if waited.until > emit.until.max(waited.from) + within {
            self.broken("a message wakes a waiting consumer", format!("{alarm:?}"));
        }
    }

    fn due_times(&mut self, group: &Group) {
        for delivery in &group.deliveries {
            let due = self.message_of(delivery).and_then(|message| message.due);
            if due.is_some_and(|due| delivery.got.until + EXACT_TO < due) {
                let what = format!("{delivery:?} is due at {due:?}");
                self.broken_in(group, "no message comes before it is due", what);
            }
        }
    }

    fn pause(&mut self, group: &Group, first: &Delivery, second: &Delivery) {
        let Some(failed) = first.failed.confirmed() else { return };
        let is_later = first.got.until < second.got.from;
        if !is_later || self.may_be_lost(first.got.from, failed.until) {
            return;
        }
        if second.got.until + EXACT_TO < failed.from + first.pause || second.count <= first.count {
            let what = format!("{second:?} follows {first:?}");
            self.broken_in(group, "a failure counts, and pauses its message", what);
        }
    }

    fn exclusion(&mut self, group: &Group, first: &Delivery, second: &Delivery) {
        let Some((one, other)) = self.message_of(first).zip(self.message_of(second)) else {
            return;
        };
        let both = Span { from: second.got.until, until: first.held_until.min(second.held_until) };
        let since = first.got.from.min(second.got.from);
        if both.from + EXACT_TO >= both.until || self.may_be_lost(since, both.until) {
            return;
        }
        // A message that is cancelled or dropped blocks no other.
        let is_withdrawn =
            [first, second].iter().any(|delivery| self.may_be_withdrawn(group, delivery.message));
        let promise = match first.message == second.message {
            true => "one consumer holds a message",
            false if is_withdrawn || !share_a_line(group, one, other) => return,
            false if group.is_shared => "messages of a key come one at a time",
            false if first.consumer != second.consumer => "one consumer is active",
            false => return,
        };
        self.broken_in(group, promise, format!("{first:?} beside {second:?}"));
    }

    /// Checks that the delivery at this place overtakes no message that had committed this `margin` before it was sent.
    fn overtakes_none(&mut self, group: &Group, place: usize, margin: Duration) {
        let delivery = &group.deliveries[place];
        let Some(message) = self.message_of(delivery).filter(|one| one.due.is_none()) else {
            return;
        };
        for (number, earlier) in self.record.queue.messages.iter().enumerate() {
            let emit = earlier.emit.confirmed().filter(|emit| self.is_stored(*emit));
            let precedes =
                emit.is_some_and(|emit| Some(emit.until + margin) < message.emit.asked());
            if !precedes || earlier.due.is_some() || !share_a_line(group, earlier, message) {
                continue;
            }
            let mut before =
                group.deliveries[..place].iter().filter(|one| one.message == Some(number));
            let is_out_of_the_way = |one: &Delivery| {
                let is_in_batch =
                    (one.consumer, one.got.from) == (delivery.consumer, delivery.got.from);
                is_in_batch || self.done(one).is_some_and(|done| done <= delivery.got.until)
            };
            if !before.any(is_out_of_the_way) && !self.may_be_withdrawn(group, Some(number)) {
                let what = format!("{delivery:?} overtakes message {number}");
                self.broken_in(group, "messages come in order", what);
            }
        }
    }
}
