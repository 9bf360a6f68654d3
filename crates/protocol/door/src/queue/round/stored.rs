//! The records of a group as a round has read them, and how the round writes its consumers back.
//!
//! Consumers lie in the group's state, unless they have [records of their own](crate::queue::holds). A round reads only those of
//! these records that it can need: of its own consumers, and of the holders of the messages that it deals with.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Batch, RENEWED_EACH, Round};
use crate::failure::mismatch;
use crate::first_reads::EARLY_KEYS_MAX;
use crate::queue::change::{Tries, has_guards};
use crate::queue::group::{GROUP_LIFETIME, Group, Receipt, message_key};
use crate::queue::holds::holder_in;
use crate::queue::picks::Picks;
use crate::queue::request::Call;
use crate::queue::{record_in, value_of};
use crate::records::{Consumer, Declaration, GroupState};
use crate::task::Task;
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::{NewValue, ReadValue};
use aft_storage::ready::ReadsAlong;

/// The most messages whose keys the first read of a round brings.
const READ_AHEAD_MAX: usize = 16;

pub(super) struct Stored {
    pub(super) own: ReadValue,
    pub(super) declaration_value: Option<Bytes>,
    pub(super) declaration: Declaration,
    pub(super) state_value: Option<Bytes>,
    /// The group's state, with the consumers of all records that were read.
    pub(super) state: GroupState,
    /// The consumers that the group's state has itself.
    common: Vec<Consumer>,
    /// The records of single consumers that were read, by name.
    records: BTreeMap<String, Option<Bytes>>,
    /// The holds that were read.
    holds: BTreeMap<Key, Option<Bytes>>,
}

impl Stored {
    pub(super) async fn read(
        task: &Task,
        group: &Group,
        batch: &Batch,
        picks: &Picks,
        tries: &mut Tries,
    ) -> Result<Self, Failure> {
        if tries.keeps_reads(task) {
            tries.read(task, expected_keys(group, batch, picks)?).await?;
        }
        let reads = tries.read(task, group_keys(group)?).await?;
        let [own, declared, state] = <[ReadValue; 3]>::try_from(reads).map_err(|_| mismatch())?;
        let state_record: GroupState = record_in(state.value.as_ref());
        let mut stored = Self {
            own,
            declaration: record_in(declared.value.as_ref()),
            declaration_value: declared.value,
            common: state_record.consumers.clone(),
            state: state_record,
            state_value: state.value,
            records: BTreeMap::new(),
            holds: BTreeMap::new(),
        };
        if task.shared.node.has_ready_lists() {
            stored.read_consumers(task, group, batch, picks, tries).await?;
        }
        Ok(stored)
    }

    async fn read_consumers(
        &mut self,
        task: &Task,
        group: &Group,
        batch: &Batch,
        picks: &Picks,
        tries: &mut Tries,
    ) -> Result<(), Failure> {
        self.read_records(task, group, batch.consumers().cloned().collect(), tries).await?;
        let held: BTreeSet<_> = self.deliveries().map(|(_, id)| id).collect();
        let ids = batch.reported_ids().chain(picks.tickets.keys()).filter(|id| !held.contains(id));
        let keys: BTreeSet<_> = ids.map(|id| group.hold_key(id)).collect::<Result<_, _>>()?;
        let reads = tries.read(task, keys.iter().cloned().collect()).await?;
        self.holds = keys.into_iter().zip(reads.into_iter().map(|read| read.value)).collect();
        let mut names: BTreeSet<_> = self.holds.values().flatten().map(holder_in).collect();
        // No pick leads to a dead consumer whose messages transactions have acknowledged. So each hour, one round looks at all.
        if self.is_due_for_renewal(task) && self.state_has_begun() && batch.has_taker() {
            names.extend(group.holders(task).await?.into_iter().map(|consumer| consumer.name));
        }
        self.read_records(task, group, names, tries).await
    }

    fn state_has_begun(&self) -> bool {
        self.own.value.is_some() && self.declaration.shared
    }

    async fn read_records(
        &mut self,
        task: &Task,
        group: &Group,
        mut names: BTreeSet<String>,
        tries: &mut Tries,
    ) -> Result<(), Failure> {
        names.retain(|name| !self.records.contains_key(name));
        let keys = names.iter().map(|name| group.consumer_key(name)).collect::<Result<_, _>>()?;
        for (name, read) in names.into_iter().zip(tries.read(task, keys).await?) {
            if read.value.is_some() {
                let mut consumer: Consumer = record_in(read.value.as_ref());
                // The consumer may have used a sidecar before 0.5.0 in between, which knows only the group's state.
                let twins = self.state.consumers.extract_if(.., |other| other.name == name);
                let mut more: Vec<_> = twins.flat_map(|twin| twin.held).collect();
                more.retain(|one| consumer.held.iter().all(|own| own.message_id != one.message_id));
                consumer.held.append(&mut more);
                self.state.consumers.push(consumer);
            }
            self.records.insert(name, read.value);
        }
        Ok(())
    }

    /// The consumer's name and the message of each delivery.
    fn deliveries(&self) -> impl Iterator<Item = (&String, &String)> {
        let consumers = self.state.consumers.iter();
        consumers.flat_map(|one| one.held.iter().map(move |held| (&one.name, &held.message_id)))
    }

    /// Whether a consumer has a record of its own.
    pub(super) fn is_apart(&self, name: &str) -> bool {
        self.records.get(name).is_some_and(Option::is_some)
    }

    /// The consumers whose records were looked for.
    pub(super) fn looked_for(&self) -> BTreeSet<String> {
        self.records.keys().cloned().collect()
    }

    pub(super) fn is_due_for_renewal(&self, task: &Task) -> bool {
        let left =
            std::time::Duration::from_nanos(self.own.expires.0.saturating_sub(task.now().wall_ns));
        self.own.value.is_none() || left < GROUP_LIFETIME - RENEWED_EACH
    }

    /// Whether a request hints that this node lacks the latest state, and no guard would show that.
    pub(super) fn may_mislead(&self, task: &Task, call: &Call) -> bool {
        let consumers = &self.state.consumers;
        let own = consumers.iter().find(|consumer| consumer.name == call.consumer);
        let stands_by = own.is_none() && !consumers.is_empty() && !self.declaration.shared;
        let ends_unknown = call.closes && own.is_none();
        let may_end_as_standby = stands_by && call.limit > 0 && call.wait.is_zero();
        let holders = || consumers.iter().filter(|one| one.is_meant_by(&call.consumer));
        let is_held = |receipt: &Receipt| holders().any(|one| one.place_of(receipt).is_some());
        let reports_unknown = !has_guards(task) && !call.reports.receipts().all(is_held);
        ends_unknown || may_end_as_standby || reports_unknown
    }
}

/// What the next pick brings along for the round. A node that follows the log needs only messages that its index may
/// still lack, and the payloads of prefetched ones.
pub(in crate::queue) fn reads_along(
    task: &Task,
    group: &Group,
    batch: &Batch,
    picks: &Picks,
) -> Result<ReadsAlong, Failure> {
    let node = &task.shared.node;
    let may_lag = batch.is_stirred && task.state().log_scans.are_catching_up();
    let mut keys = match node.mode().looks_up_each_read() {
        true => expected_keys(group, batch, picks)?,
        false if may_lag || picks.prefetch.size() > 0 => Vec::new(),
        false => return Ok(ReadsAlong::default()),
    };
    keys.truncate(EARLY_KEYS_MAX);
    let bytes_max = u32::try_from(node.room_for_values()).unwrap_or(u32::MAX);
    Ok(ReadsAlong { keys, messages_max: READ_AHEAD_MAX as u16, bytes_max })
}

fn group_keys(group: &Group) -> Result<Vec<Key>, Failure> {
    Ok(vec![group.key()?, group.declaration_key()?, group.state_key()?])
}

/// The keys that the usual round reads or writes. A node that looks up each read gets all in one trip.
pub(super) fn expected_keys(
    group: &Group,
    batch: &Batch,
    picks: &Picks,
) -> Result<Vec<Key>, Failure> {
    let mut keys: Vec<_> = batch.consumers().map(|name| group.consumer_key(name)).collect();
    let ending = batch.new_calls().flat_map(|call| {
        let reports = &call.reports;
        [&reports.handled, &reports.failed, &reports.returned].into_iter().flatten()
    });
    let ending = ending.map(|receipt| &receipt.id).take(READ_AHEAD_MAX);
    for id in ending.chain(picks.tickets.keys().take(READ_AHEAD_MAX)) {
        keys.extend([group.hold_key(id), group.acknowledgement_key(id), group.history_key(id)]);
        // The round reads the payload of a message that it has handed out only to see whether a transaction has dealt with it.
        keys.extend(picks.tickets.contains_key(id).then(|| message_key(&group.topic, id)));
    }
    group_keys(group)?.into_iter().map(Ok).chain(keys).collect()
}

impl Round<'_> {
    /// Lets the round commit only if no other consumer has taken a message or its lane, and if its holder is as the round has read it.
    pub(super) fn rely_on_hold(&mut self, id: &str) -> Result<(), Failure> {
        let key = self.group.hold_key(id)?;
        let Some(hold) = self.stored.holds.get(&key).cloned() else { return Ok(()) };
        if let Some(name) = hold.as_ref().map(holder_in) {
            self.rely_on_record(&name)?;
        }
        self.change.guard(key, hold);
        Ok(())
    }

    pub(super) fn rely_on_record(&mut self, name: &str) -> Result<(), Failure> {
        if let Some(value) = self.stored.records.get(name) {
            self.change.guard(self.group.consumer_key(name)?, value.clone());
        }
        Ok(())
    }

    /// Writes each consumer that has changed to its place, and the holds that follow from that. `moves_floor`: the group's state is
    /// written in any case.
    pub(super) fn write_consumers(&mut self, moves_floor: bool) -> Result<(), Failure> {
        let earlier: BTreeSet<_> = self.stored.deliveries().collect();
        let belongs_apart = |consumer: &Consumer| {
            let stays = consumer
                .held
                .iter()
                .any(|one| earlier.contains(&(&consumer.name, &one.message_id)));
            // A delivery stays in its record, also if the group was declared anew. The next loop of Receive steps must find the
            // earlier ones, whose names it does not know.
            match stays {
                true => self.stored.is_apart(&consumer.name),
                false => {
                    self.stored.records.contains_key(&consumer.name)
                        && self.stored.declaration.shared
                        && !consumer.is_receive
                }
            }
        };
        let (apart, common): (Vec<_>, Vec<_>) =
            self.state.consumers.iter().cloned().partition(belongs_apart);
        let lifetime = self.lifetime_of_records();
        let lasting = |value: Bytes| NewValue { value, lifetime };
        if moves_floor || common != self.stored.common {
            let state = GroupState { consumers: common, ..self.state.clone() };
            self.change.write(self.group.state_key()?, lasting(value_of(&state)));
        }
        for (name, before) in &self.stored.records {
            let after = apart.iter().find(|consumer| consumer.name == *name).map(value_of);
            if after != *before {
                let key = self.group.consumer_key(name)?;
                self.change.guard(key.clone(), before.clone());
                self.change.write(key, after.map_or(NewValue::DELETION, lasting));
            }
        }
        let stored = self.stored.records.values().flatten();
        let stored: Vec<Consumer> = stored.map(|value| record_in(Some(value))).collect();
        let (before, after) =
            (self.group.holds_of(stored.iter())?, self.group.holds_of(apart.iter())?);
        for key in before.keys().filter(|key| !after.contains_key(*key)) {
            self.change.write(key.clone(), NewValue::DELETION);
        }
        for (key, hold) in after.iter().filter(|(key, hold)| before.get(*key) != Some(*hold)) {
            self.change.write(key.clone(), lasting(Bytes::copy_from_slice(hold.0.as_bytes())));
        }
        Ok(())
    }
}
