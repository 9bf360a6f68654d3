//! Turns the new state of a group into the writes and the guards of its records.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Rules;
use crate::queue::access::{record_in, value_of};
use crate::queue::group::{GROUP_LIFETIME, Receipt};
use crate::queue::records::deliveries_of;
use crate::queue::request::Call;
use crate::queue::source::{consumer_key, holder_in};
use crate::records::{Consumer, GroupState};
use aft_node::{Lifetime, NewValue};

impl Rules<'_> {
    pub(super) fn write(&mut self) {
        let (group, batch, records) = (self.input.group, self.input.batch, self.input.records);
        self.made.lost = self.lost_receipts();
        self.write_consumers();
        // On a shared store, only the guards show that the receipts were judged by the latest records.
        let mut has_receipts = false;
        for call in batch.new_calls().filter(|call| call.reports.receipts().next().is_some()) {
            has_receipts = true;
            self.rely_on_record(&call.consumer);
        }
        batch.reported_ids().for_each(|id| self.rely_on_lease(id));
        let made = &mut self.made;
        let has_writes = made.change.has_writes() || !made.acknowledged.is_empty();
        if has_writes || has_receipts && self.input.node.shares_store {
            made.change.guard(group.state_key(), records.state_value.clone());
            made.change.guard(group.declaration_key(), records.declaration_value.clone());
        }
        if !made.delivered.is_empty() {
            made.change.guard(group.pause_key(), records.pause_value.clone());
        }
        let goes_on = |call: &Call| !call.closes && !call.is_by_receipt();
        made.renews_group = batch.new_calls().any(goes_on) && records.is_due_for_renewal;
        if made.renews_group {
            // This never writes the declaration, which this node may not know yet.
            let lifetime = Lifetime::For(GROUP_LIFETIME);
            made.change.write(group.key(), NewValue { value: Bytes::new(), lifetime });
        }
    }

    fn lost_receipts(&self) -> Vec<Receipt> {
        fn receipts_in(state: &GroupState) -> impl Iterator<Item = (&String, u32)> {
            // A loop of Receive steps gets no receipts.
            let consumers = state.consumers.iter().filter(|one: &&Consumer| !one.is_receive);
            consumers.flat_map(|one| &one.held).map(|held| (&held.message_id, held.number))
        }
        let kept: BTreeSet<_> = receipts_in(&self.made.state).collect();
        let ended = receipts_in(&self.input.records.state).filter(|one| !kept.contains(one));
        let lost = ended.filter(|(id, _)| !self.made.settled.contains(*id));
        lost.map(|(id, number)| Receipt { id: id.clone(), number }).collect()
    }

    pub(super) fn put(&mut self, key: String, value: Option<Bytes>) {
        let lifetime = self.input.records.lifetime(self.input.node);
        let value = value.map_or(NewValue::DELETION, |value| NewValue { value, lifetime });
        self.made.change.write(key, value);
    }

    /// Lets the round commit only if no other consumer has taken a message or its ordering key, and if its holder is as the round
    /// has read it.
    pub(super) fn rely_on_lease(&mut self, id: &str) {
        let key = self.input.group.lease_key(id);
        let Some(lease) = self.input.records.leases.get(&key).cloned() else { return };
        if let Some(name) = lease.as_ref().map(holder_in) {
            self.rely_on_record(&name);
        }
        self.made.change.guard(key, lease);
    }

    fn rely_on_record(&mut self, name: &str) {
        if let Some(value) = self.input.records.consumers.get(name) {
            self.made.change.guard(consumer_key(self.input.group, name), value.clone());
        }
    }

    /// Splits the consumers into those that get records of their own, and those of the group's state.
    fn place_consumers(&self) -> (Vec<Consumer>, Vec<Consumer>) {
        let records = self.input.records;
        let earlier: BTreeSet<_> = deliveries_of(&records.state.consumers).collect();
        self.made.state.consumers.iter().cloned().partition(|consumer| {
            let name = &consumer.name;
            let stays = consumer.held.iter().any(|one| earlier.contains(&(name, &one.message_id)));
            match stays {
                // Only rounds that write one key can keep a limit together.
                _ if records.declaration.limit > 0 => false,
                // The retry of an overdue job takes its lease record, and each round must still find the job.
                _ if !consumer.overdue.is_empty() => false,
                // A delivery stays in its record, also if the group was declared anew.
                true => records.is_apart(name),
                // The next loop of Receive steps must find the earlier ones, whose names it does not know.
                false if consumer.is_receive => false,
                false => records.consumers.contains_key(name) && records.declaration.shared,
            }
        })
    }

    /// Writes each consumer that has changed to its place, and the lease records that follow from that.
    fn write_consumers(&mut self) {
        let super::Input { group, records, position, .. } = *self.input;
        let (apart, consumers) = self.place_consumers();
        if consumers != records.common || position.is_some_and(|position| position.saves_work) {
            let stored = (records.state.floor_ns, records.state.head_ns);
            let (floor_ns, head_ns) = position.map_or(stored, |it| (it.floor_ns, it.head_ns));
            let state = GroupState { consumers, floor_ns, head_ns };
            self.put(group.state_key(), Some(value_of(&state)));
        }
        for (name, before) in &records.consumers {
            let after = apart.iter().find(|consumer| consumer.name == *name).map(value_of);
            if after != *before {
                self.rely_on_record(name);
                self.put(consumer_key(group, name), after);
            }
        }
        let stored = records.consumers.values().flatten().map(|value| record_in(Some(value)));
        let stored: Vec<_> = stored.collect();
        let (before, after) = (self.leases_of(&stored), self.leases_of(&apart));
        self.made.change.delete(before.keys().filter(|key| !after.contains_key(*key)).cloned());
        for (key, lease) in after.into_iter().filter(|(key, it)| before.get(key) != Some(it)) {
            self.put(key, Some(lease.0.clone().into()));
        }
    }

    /// The lease records that these consumers have, each with the consumer's name and the message.
    fn leases_of<'a>(&self, all: &'a [Consumer]) -> BTreeMap<String, (&'a String, &'a String)> {
        deliveries_of(all).map(|lease| (self.input.group.lease_key(lease.1), lease)).collect()
    }
}
