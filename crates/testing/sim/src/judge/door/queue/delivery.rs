//! Which messages a group gets, and how often. These promises do not rest on clocks.

use super::repetitions;
use crate::door::queue::record::{FAR, Group};
use crate::judge::door::Judge;

const ONCE: &str = "an acknowledged transaction takes effect once";
pub(super) const ONE_ID: &str = "a message keeps its id";

impl Judge<'_> {
    pub(super) fn deliveries_have_commits(&mut self, group: &Group) {
        for delivery in &group.deliveries {
            if self.message_of(delivery).is_none_or(|message| message.emit.asked().is_none()) {
                self.broken_in(group, "no message without its commit", format!("{delivery:?}"));
            }
        }
    }

    pub(super) fn ids_are_those_of_the_emits(&mut self, group: &Group) {
        for delivery in &group.deliveries {
            let Some(message) = self.message_of(delivery) else { continue };
            let is_stored = message.emit.confirmed().is_some_and(|emit| self.is_stored(emit));
            // A replay whose result has expired tells no id.
            let is_untold = message.id.is_empty() && self.circumstances.had_wild_clock;
            if is_stored && !is_untold && message.id != delivery.id {
                self.broken_in(group, ONE_ID, format!("{delivery:?} is {message:?}"));
            }
        }
    }

    /// All messages are emitted after the declaration of the group.
    pub(super) fn all_is_handled(&mut self, group: &Group) {
        match &group.end {
            Some(Ok(())) => {}
            Some(Err(last)) => {
                return self.broken_in(group, "a group comes to an end", last.clone());
            }
            None => return,
        }
        for (number, message) in self.record.queue.messages.iter().enumerate() {
            let is_committed = message.emit.confirmed().is_some_and(|emit| self.is_stored(emit));
            let is_due = !self.may_be_withdrawn(group, Some(number)) && message.due < Some(FAR);
            let is_done = group.deliveries_of(number).any(|one| self.done(one).is_some());
            if is_committed && is_due && !is_done {
                let what = format!("message {number} is not handled: {message:?}");
                let promise = match group.deliveries_of(number).any(|one| one.is_refused) {
                    true => "a refused receipt acknowledges nothing",
                    false => "each group gets each message",
                };
                self.broken_in(group, promise, what);
            }
        }
    }

    /// No consumer of the run sends an `Ack` after its own report.
    pub(super) fn refusals_name_their_cause(&mut self, group: &Group) {
        for delivery in group.deliveries.iter().filter(|one| one.is_called_acknowledged) {
            if !self.may_be_undone(delivery) {
                self.broken_in(group, "a lost message is called lost", format!("{delivery:?}"));
            }
        }
    }

    pub(super) fn nothing_comes_back(&mut self, group: &Group) {
        for (first, second) in repetitions(group) {
            let done = first.acked.confirmed().or(first.handled.confirmed());
            if done.is_some_and(|done| self.is_stored(done) && done.until < second.got.from) {
                let what = format!("{second:?} follows {first:?}");
                self.broken_in(group, "a handled message does not come again", what);
            }
        }
        for delivery in &group.deliveries {
            // If a failover loses an emit, a duplicate of its request may emit the payload under another id.
            let message = self.message_of(delivery).filter(|message| {
                message.id == delivery.id
                    || message.emit.confirmed().is_some_and(|emit| self.is_stored(emit))
            });
            let cancel = message.and_then(|message| message.cancel.confirmed());
            let Some(cancel) = cancel.filter(|cancel| self.is_stored(*cancel)) else { continue };
            let acked = delivery.acked.confirmed().map(|acked| acked.from);
            if cancel.until < acked.unwrap_or(delivery.got.from) {
                let what = format!("{delivery:?} follows {cancel:?}");
                self.broken_in(group, "a cancelled message does not come", what);
            }
        }
    }

    pub(super) fn effects_are_once(&mut self, group: &Group) {
        for (first, second) in repetitions(group) {
            let Some(acked) = first.acked.confirmed().filter(|acked| self.is_stored(*acked)) else {
                continue;
            };
            let is_twice = second.acked.confirmed().is_some_and(|other| self.is_stored(other));
            // If a failover has lost the first delivery, the second one takes nothing over. Both then have the same receipt.
            let is_taken_over = first.consumer != second.consumer
                && self.is_stored(first.got)
                && first.got.until < second.got.from
                && second.got.until < acked.from
                && self.is_stored(second.got);
            if is_twice || is_taken_over {
                self.broken_in(group, ONCE, format!("{first:?} and {second:?}"));
            }
        }
    }
}
