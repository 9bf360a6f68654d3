//! What operators have set: the limit of a group, its pause, and dropped messages.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::clock::EXACT_TO;
use crate::door::queue::record::{Delivery, Dropping, Group, Message};
use crate::judge::door::Judge;

impl Judge<'_> {
    /// Whether a cancellation, a drop or a purge may have taken a message from the group. Its consumer may not know that yet.
    pub(super) fn may_be_withdrawn(&self, group: &Group, number: Option<usize>) -> bool {
        let Some(message) = number.and_then(|number| self.record.queue.messages.get(number)) else {
            return false;
        };
        let may_drop = |one: &Dropping| match one.message {
            Some(_) => one.message == number,
            // A purge without a reply may begin at any time.
            None => {
                one.fate.confirmed().is_none_or(|purge| message.emit.asked() <= Some(purge.until))
            }
        };
        message.cancel.asked().is_some() || group.drops.iter().any(may_drop)
    }

    /// Counts the messages that consumers hold at the beginning of each delivery. This needs exact clocks.
    pub(super) fn limit_holds(&mut self, group: &Group) {
        for delivery in group.deliveries.iter().filter(|_| group.limit > 0) {
            let now = delivery.got.until;
            let held = group.deliveries.iter().filter(|one| {
                let is_held = one.got.until <= now && now + EXACT_TO < one.held_until;
                is_held
                    && !self.may_be_withdrawn(group, one.message)
                    && !self.may_be_lost(one.began_after, now)
            });
            let held: BTreeSet<_> = held.map(|one| one.message).collect();
            if held.len() > group.limit as usize {
                let what = format!("consumers hold {held:?} after {delivery:?}");
                self.broken_in(group, "consumers hold no more than the limit", what);
            }
        }
    }

    pub(super) fn pause_holds(&mut self, group: &Group) {
        let Some(paused) = group.paused.confirmed() else { return };
        let resumed = group.resumed.asked().unwrap_or(Duration::MAX);
        for delivery in &group.deliveries {
            let is_in_pause = paused.until < delivery.began_after && delivery.got.until < resumed;
            // A failover can lose the pause. An earlier one can give a consumer a message back, which is then sent again.
            if is_in_pause && !self.may_be_lost(Duration::ZERO, delivery.got.until) {
                let what = format!("{delivery:?} follows {paused:?}");
                self.broken_in(group, "a paused group gets no message", what);
            }
        }
    }

    pub(super) fn dropped_messages_stay_away(&mut self, group: &Group) {
        for delivery in &group.deliveries {
            let Some(message) = self.message_of(delivery) else { continue };
            let last_use = delivery.acked.confirmed().unwrap_or(delivery.got).from;
            let is_before = |one: &&Dropping| {
                one.fate.confirmed().is_some_and(|drop| drop.until < last_use)
                    && self.has_dropped(one, message, delivery)
            };
            if let Some(dropping) = group.drops.iter().find(is_before) {
                let what = format!("{delivery:?} follows {dropping:?}");
                self.broken_in(group, "a dropped message does not come", what);
            }
        }
    }

    fn has_dropped(&self, dropping: &Dropping, message: &Message, delivery: &Delivery) -> bool {
        let Some((emit, drop)) = message.emit.confirmed().zip(dropping.fate.confirmed()) else {
            return false;
        };
        let is_meant = match dropping.message {
            Some(_) => dropping.message == delivery.message,
            // A purge ends at a time, and the id from a wrong clock may be far beyond that time.
            None => !self.circumstances.had_wrong_clock,
        };
        // SQL returns an id before its message exists.
        is_meant && emit.until < drop.from && self.is_stored(emit) && self.is_stored(drop)
    }
}
