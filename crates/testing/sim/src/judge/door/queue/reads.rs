//! What a handler sees: all that was acknowledged before its message was sent, and before the previous message of its key was
//! acknowledged.

use std::time::Duration;

use crate::door::queue::record::{Delivery, Group, Message, effect_key, order_key};
use crate::judge::door::Judge;

impl Judge<'_> {
    pub(super) fn handlers_see_earlier_commits(&mut self, group: &Group) {
        for delivery in &group.deliveries {
            let Some(reading) = &delivery.reading else { continue };
            for key in &reading.missing {
                let written = self.owed_since(group, delivery, key);
                if written.is_some_and(|from| !self.may_be_lost(from, reading.span.until)) {
                    let what = format!("{delivery:?} misses {key}");
                    self.broken_in(group, "a handler sees what came before its message", what);
                }
            }
        }
    }

    /// When the commit of a key was asked for. `None` if the handler need not see the key.
    fn owed_since(&self, group: &Group, delivery: &Delivery, key: &str) -> Option<Duration> {
        let message = self.message_of(delivery)?;
        let sent = message.emit.asked()?;
        if key == order_key(delivery.message?) {
            return Some(sent);
        }
        let (_, write) = self.record.queue.writes.iter().find(|(written, _)| written == key)?;
        let is_before_predecessor = |(place, earlier): (usize, &Delivery)| {
            self.is_predecessor(group, earlier, message, delivery)
                && (key == effect_key(group.name, place)
                    || Some(write.until) <= first_acknowledgement(group, earlier))
        };
        let is_owed =
            write.until <= sent || group.deliveries.iter().enumerate().any(is_before_predecessor);
        is_owed.then_some(write.from)
    }

    /// Whether `earlier` has ended another message of the same key before `delivery` was made.
    fn is_predecessor(
        &self,
        group: &Group,
        earlier: &Delivery,
        message: &Message,
        delivery: &Delivery,
    ) -> bool {
        let Some(ended) = earlier.acked.confirmed().or(earlier.handled.confirmed()) else {
            return false;
        };
        let is_same_request =
            earlier.consumer == delivery.consumer && ended.until == delivery.got.until;
        let has_same_key = self.message_of(earlier).is_some_and(|one| one.key == message.key);
        let is_in_lane = has_same_key && !message.key.is_empty();
        // Without guards, two nodes may deliver the messages of a key at once.
        group.has_guards
            && is_in_lane
            && earlier.message != delivery.message
            && (ended.until <= delivery.got.from || is_same_request)
            && !self.may_be_withdrawn(group, earlier.message)
    }
}

/// The earliest time at which any consumer may have acknowledged the message of a delivery.
fn first_acknowledgement(group: &Group, delivery: &Delivery) -> Option<Duration> {
    let all = group.deliveries_of(delivery.message?);
    all.filter_map(|one| one.acked.asked().or(one.handled.asked())).min()
}
