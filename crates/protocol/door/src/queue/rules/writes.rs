//! Turns the new state of a group into the writes and the guards of its records.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Rules;
use crate::queue::group::{GROUP_LIFETIME, Receipt};
use crate::queue::leases::holder_in;
use crate::queue::request::Call;
use crate::queue::{record_in, value_of};
use crate::records::{Consumer, GroupState};
use aft_api::v1::Failure;
use aft_node::{Lifetime, NewValue};

impl Rules<'_> {
    pub(super) fn write(&mut self) -> Result<(), Failure> {
        let (group, batch, records) = (self.input.group, self.input.batch, self.input.records);
        self.made.lost = self.lost_receipts();
        self.write_consumers()?;
        // On a shared store, only the guards show that the receipts were judged by the latest records.
        let mut has_receipts = false;
        for call in batch.new_calls().filter(|call| call.reports.receipts().next().is_some()) {
            has_receipts = true;
            self.rely_on_record(&call.consumer)?;
        }
        batch.reported_ids().try_for_each(|id| self.rely_on_lease(id))?;
        let made = &mut self.made;
        let has_writes = made.change.has_writes() || !made.acknowledged.is_empty();
        if has_writes || has_receipts && self.input.shares_store {
            made.change.guard(group.state_key()?, records.state_value.clone());
            made.change.guard(group.declaration_key()?, records.declaration_value.clone());
        }
        if !made.delivered.is_empty() {
            made.change.guard(group.pause_key()?, None);
        }
        let goes_on = |call: &Call| !call.closes && !call.is_by_receipt();
        made.renews_group = batch.new_calls().any(goes_on) && records.is_due_for_renewal;
        if made.renews_group {
            // This never writes the declaration, which this node may not know yet.
            let lifetime = Lifetime::For(GROUP_LIFETIME);
            made.change.write(group.key()?, NewValue { value: Bytes::new(), lifetime });
        }
        Ok(())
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

    /// The value of a state or a history. Without them, a new delivery would get the receipt of an earlier one. So they last as
    /// long as a declared group does, if guards keep a round from writing them after the group's removal.
    pub(super) fn lasting(&self, value: Bytes) -> NewValue {
        match self.input.records.declaration_value.is_some() && self.input.has_guards {
            true => value.into(),
            false => NewValue { value, lifetime: Lifetime::For(GROUP_LIFETIME) },
        }
    }

    /// Lets the round commit only if no other consumer has taken a message or its ordering key, and if its holder is as the round
    /// has read it.
    pub(super) fn rely_on_lease(&mut self, id: &str) -> Result<(), Failure> {
        let key = self.input.group.lease_key(id)?;
        let Some(lease) = self.input.records.leases.get(&key).cloned() else { return Ok(()) };
        if let Some(name) = lease.as_ref().map(holder_in) {
            self.rely_on_record(&name)?;
        }
        self.made.change.guard(key, lease);
        Ok(())
    }

    fn rely_on_record(&mut self, name: &str) -> Result<(), Failure> {
        if let Some(value) = self.input.records.consumers.get(name) {
            self.made.change.guard(self.input.group.consumer_key(name)?, value.clone());
        }
        Ok(())
    }

    /// Splits the consumers into those that get records of their own, and those of the group's state.
    fn place_consumers(&self) -> (Vec<Consumer>, Vec<Consumer>) {
        let records = self.input.records;
        let earlier: BTreeSet<_> = records.deliveries().collect();
        self.made.state.consumers.iter().cloned().partition(|consumer| {
            let name = &consumer.name;
            let stays = consumer.held.iter().any(|one| earlier.contains(&(name, &one.message_id)));
            match stays {
                // Only rounds that write one key can keep a limit together.
                _ if records.declaration.limit > 0 => false,
                // A delivery stays in its record, also if the group was declared anew.
                true => records.is_apart(name),
                // The next loop of Receive steps must find the earlier ones, whose names it does not know.
                false => {
                    records.consumers.contains_key(name)
                        && records.declaration.shared
                        && !consumer.is_receive
                }
            }
        })
    }

    /// Writes each consumer that has changed to its place, and the lease records that follow from that.
    fn write_consumers(&mut self) -> Result<(), Failure> {
        let (group, records, position) =
            (self.input.group, self.input.records, self.input.position);
        let (apart, consumers) = self.place_consumers();
        let mut writes = Vec::new();
        if consumers != records.common || position.is_some_and(|position| position.saves_work) {
            let stored = (records.state.floor_ns, records.state.head_ns);
            let (floor_ns, head_ns) = position.map_or(stored, |it| (it.floor_ns, it.head_ns));
            writes.push((
                group.state_key()?,
                Some(value_of(&GroupState { consumers, floor_ns, head_ns })),
            ));
        }
        for (name, before) in &records.consumers {
            let after = apart.iter().find(|consumer| consumer.name == *name).map(value_of);
            if after != *before {
                self.rely_on_record(name)?;
                writes.push((group.consumer_key(name)?, after));
            }
        }
        let stored = records.consumers.values().flatten();
        let stored: Vec<Consumer> = stored.map(|value| record_in(Some(value))).collect();
        let (before, after) = (group.leases_of(&stored)?, group.leases_of(&apart)?);
        writes.extend(
            before.keys().filter(|key| !after.contains_key(*key)).map(|key| (key.clone(), None)),
        );
        for (key, lease) in after.iter().filter(|(key, lease)| before.get(*key) != Some(*lease)) {
            writes.push((key.clone(), Some(Bytes::copy_from_slice(lease.0.as_bytes()))));
        }
        for (key, value) in writes {
            let value = value.map_or(NewValue::DELETION, |value| self.lasting(value));
            self.made.change.write(key, value);
        }
        Ok(())
    }
}
