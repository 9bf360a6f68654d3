//! The records of a group and of its messages, as a round has read them.
//!
//! Consumers lie in the group's state, unless they have [records of their own](super::leases). A round reads only those of
//! these records that it can need: of its own consumers, and of the holders of the messages that it deals with.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::batch::Batch;
use super::change::{Tries, has_guards};
use super::group::{DELAYED, GROUP_LIFETIME, Group, Receipt, message_key, messages_of};
use super::leases::holder_in;
use super::request::Call;
use super::source::has_lease_records;
use super::{MESSAGES_MAX, ids, list_up_to, record_in};
use crate::config::PAGE_BYTES;
use crate::failure::mismatch;
use crate::records::{Consumer, Declaration, GroupState, History};
use crate::task::Task;
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::ReadValue;

/// The most messages whose keys the first read of a round brings, and the most payloads in one read.
pub(super) const READ_AHEAD_MAX: usize = 16;
/// How often a consumer renews the lifetime of its group.
const RENEWED_EACH: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub(super) struct Records {
    /// The group's own key is missing, or was written a while ago.
    pub(super) is_due_for_renewal: bool,
    pub(super) declaration_value: Option<Bytes>,
    pub(super) declaration: Declaration,
    /// `Some` while the group is paused.
    pub(super) pause: Option<Bytes>,
    pub(super) state_value: Option<Bytes>,
    /// The group's state, with the consumers of all records that were read.
    pub(super) state: GroupState,
    /// The consumers that the group's state has itself.
    pub(super) common: Vec<Consumer>,
    /// The records of single consumers that were read, by name.
    pub(super) consumers: BTreeMap<String, Option<Bytes>>,
    /// The lease records that were read.
    pub(super) leases: BTreeMap<Key, Option<Bytes>>,
    pub(super) progress: BTreeMap<String, Progress>,
    pub(super) payloads: BTreeMap<String, Option<Bytes>>,
    /// The messages that are known to be stored, and whose payloads were not read.
    pub(super) stored: BTreeSet<String>,
}

/// The keys that say how far a group has got with a message.
pub(super) struct Progress {
    pub(super) acknowledgement: Option<Bytes>,
    pub(super) history: Option<Bytes>,
}

/// What a decision lacks of these messages. Their progress must be read first: a removal deletes a message together with its
/// acknowledgements, so an earlier payload and a later progress would show a handled message as open.
pub(super) enum Need {
    Progress(Vec<String>),
    /// At least the first payload.
    Payloads(Vec<String>),
    /// Whether the messages are stored.
    Presence(Vec<String>),
}

/// Reads for one try of a round.
pub(super) struct Reads<'a> {
    pub(super) task: &'a Task,
    pub(super) group: &'a Group,
    pub(super) tries: &'a mut Tries,
}

impl Reads<'_> {
    /// `may_have_holders`: consumers may have records from before the group got its limit.
    pub(super) async fn group(
        &mut self,
        batch: &Batch,
        candidates: &[String],
        may_have_holders: bool,
    ) -> Result<Records, Failure> {
        let (task, group) = (self.task, self.group);
        if task.shared.node.mode().looks_up_each_read() {
            self.tries.read(task, expected_keys(group, batch, candidates)?).await?;
        }
        let reads = self.tries.read(task, group_keys(group)?).await?;
        let [own, declared, state, pause] =
            <[ReadValue; 4]>::try_from(reads).map_err(|_| mismatch())?;
        let left = Duration::from_nanos(own.expires.0.saturating_sub(task.now().wall_ns));
        let state_record: GroupState = record_in(state.value.as_ref());
        let mut records = Records {
            is_due_for_renewal: own.value.is_none() || left < GROUP_LIFETIME - RENEWED_EACH,
            declaration: record_in(declared.value.as_ref()),
            declaration_value: declared.value,
            pause: pause.value,
            common: state_record.consumers.clone(),
            state: state_record,
            state_value: state.value,
            ..Records::default()
        };
        if has_lease_records(task) {
            // No candidate leads to a dead consumer whose messages transactions have acknowledged. So each hour, one round looks at all.
            let is_hourly = records.is_due_for_renewal && own.value.is_some();
            let wants_all = is_hourly || may_have_holders && records.declaration.limit > 0;
            let reads_all = wants_all && records.declaration.shared && batch.has_taker();
            self.holders(&mut records, batch, candidates, reads_all).await?;
        }
        Ok(records)
    }

    async fn holders(
        &mut self,
        records: &mut Records,
        batch: &Batch,
        candidates: &[String],
        reads_all: bool,
    ) -> Result<(), Failure> {
        let (task, group) = (self.task, self.group);
        self.consumers(records, batch.consumers().cloned().collect()).await?;
        let held: BTreeSet<_> = records.deliveries().map(|(_, id)| id).collect();
        let ids = batch.reported_ids().chain(candidates).filter(|id| !held.contains(id));
        let keys: BTreeSet<_> = ids.map(|id| group.lease_key(id)).collect::<Result<_, _>>()?;
        let reads = self.tries.read(task, keys.iter().cloned().collect()).await?;
        records.leases = keys.into_iter().zip(reads.into_iter().map(|read| read.value)).collect();
        let mut names: BTreeSet<_> = records.leases.values().flatten().map(holder_in).collect();
        if reads_all {
            names.extend(group.holders(task).await?.into_iter().map(|consumer| consumer.name));
        }
        self.consumers(records, names).await
    }

    async fn consumers(
        &mut self,
        records: &mut Records,
        mut names: BTreeSet<String>,
    ) -> Result<(), Failure> {
        names.retain(|name| !records.consumers.contains_key(name));
        let keys = names.iter().map(|name| self.group.consumer_key(name));
        let keys = keys.collect::<Result<_, _>>()?;
        for (name, read) in names.into_iter().zip(self.tries.read(self.task, keys).await?) {
            if read.value.is_some() {
                let mut consumer: Consumer = record_in(read.value.as_ref());
                // The consumer may have used a sidecar before 0.5.0 in between, which knows only the group's state.
                let twins = records.state.consumers.extract_if(.., |other| other.name == name);
                let mut more: Vec<_> = twins.flat_map(|twin| twin.held).collect();
                more.retain(|one| consumer.held.iter().all(|own| own.message_id != one.message_id));
                consumer.held.append(&mut more);
                records.state.consumers.push(consumer);
            }
            records.consumers.insert(name, read.value);
        }
        Ok(())
    }

    pub(super) async fn supply(
        &mut self,
        records: &mut Records,
        need: Need,
    ) -> Result<(), Failure> {
        match need {
            Need::Progress(ids) => self.progress(records, ids).await,
            Need::Payloads(ids) => self.payloads(records, &ids).await,
            Need::Presence(ids) => self.presence(records, ids).await,
        }
    }

    async fn progress(&mut self, records: &mut Records, ids: Vec<String>) -> Result<(), Failure> {
        let keys = |id: &String| [self.group.acknowledgement_key(id), self.group.history_key(id)];
        let keys = ids.iter().flat_map(keys).collect::<Result<_, _>>()?;
        let mut values = self.tries.read(self.task, keys).await?.into_iter().map(|read| read.value);
        for id in ids {
            let (acknowledgement, history) =
                values.next().zip(values.next()).ok_or_else(mismatch)?;
            records.progress.insert(id, Progress { acknowledgement, history });
        }
        Ok(())
    }

    /// Reads the first payloads, until they would fill a reply.
    async fn payloads(&mut self, records: &mut Records, ids: &[String]) -> Result<(), Failure> {
        let mut bytes = 0;
        for ids in ids.chunks(READ_AHEAD_MAX) {
            let keys = ids.iter().map(|id| message_key(&self.group.topic, id));
            let keys = keys.collect::<Result<_, _>>()?;
            for (id, read) in ids.iter().zip(self.tries.read(self.task, keys).await?) {
                bytes += read.value.as_ref().map_or(0, Bytes::len);
                records.payloads.insert(id.clone(), read.value);
            }
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        Ok(())
    }

    /// A listing brings no payloads. Only a read can show that a message is gone, because the commit guards that.
    async fn presence(&mut self, records: &mut Records, ids: Vec<String>) -> Result<(), Failure> {
        let ids: BTreeSet<_> = ids.into_iter().collect();
        for folder in ["", DELAYED] {
            let prefix = messages_of(&self.group.topic, folder);
            let mut left: Vec<_> =
                ids.iter().filter(|id| ids::is_delayed(id) != folder.is_empty()).collect();
            while let Some((first, last)) = left.first().copied().zip(left.last().copied()) {
                let after = first.get(..first.len() - 1).unwrap_or_default();
                let count = MESSAGES_MAX.min(4 * left.len());
                let (listed, next) =
                    list_up_to(self.task, &prefix, after, Some(last), count).await?;
                records.stored.extend(listed.into_iter().filter(|id| ids.contains(id)));
                left.retain(|id| *id > first && next.as_ref().is_some_and(|next| *id > next));
            }
        }
        let unlisted: Vec<_> = ids.into_iter().filter(|id| !records.stored.contains(id)).collect();
        self.payloads(records, &unlisted).await
    }
}

impl Records {
    /// The consumer's name and the message of each delivery.
    pub(super) fn deliveries(&self) -> impl Iterator<Item = (&String, &String)> {
        let consumers = self.state.consumers.iter();
        consumers.flat_map(|one| one.held.iter().map(move |held| (&one.name, &held.message_id)))
    }

    /// Whether a consumer has a record of its own.
    pub(super) fn is_apart(&self, name: &str) -> bool {
        self.consumers.get(name).is_some_and(Option::is_some)
    }

    pub(super) fn history_of(&self, id: &str) -> Option<History> {
        self.progress.get(id).map(|progress| History::of(progress.history.as_ref()))
    }

    /// Whether a request hints that this node lacks the latest state, and no guard would show that.
    pub(super) fn may_mislead(&self, task: &Task, call: &Call) -> bool {
        let consumers = &self.state.consumers;
        let own = consumers.iter().find(|consumer| consumer.name == call.consumer);
        let stands_by = own.is_none() && !consumers.is_empty() && !self.declaration.shared;
        let ends_unknown = call.closes && own.is_none();
        let is_kept_back = stands_by || self.pause.is_some();
        let may_end_too_early = is_kept_back && call.limit > 0 && call.wait.is_zero();
        let holders = || consumers.iter().filter(|one| one.is_meant_by(&call.consumer));
        let is_held = |receipt: &Receipt| holders().any(|one| one.place_of(receipt).is_some());
        let reports_unknown = !has_guards(task) && !call.reports.receipts().all(is_held);
        ends_unknown || may_end_too_early || reports_unknown
    }
}

fn group_keys(group: &Group) -> Result<Vec<Key>, Failure> {
    Ok(vec![group.key()?, group.declaration_key()?, group.state_key()?, group.pause_key()?])
}

/// The keys that the usual round reads or writes. A node that looks up each read gets all in one trip.
pub(super) fn expected_keys(
    group: &Group,
    batch: &Batch,
    candidates: &[String],
) -> Result<Vec<Key>, Failure> {
    let mut keys: Vec<_> = batch.consumers().map(|name| group.consumer_key(name)).collect();
    let reports = || batch.requests.iter().map(|request| &request.call.reports);
    let holding: BTreeSet<_> = reports().flat_map(|it| &it.holding).map(|one| &one.id).collect();
    let ending = batch.new_calls().flat_map(|call| {
        let reports = &call.reports;
        [&reports.handled, &reports.failed, &reports.returned].into_iter().flatten()
    });
    let ending = ending.map(|receipt| &receipt.id).take(READ_AHEAD_MAX);
    for id in ending.chain(candidates.iter().take(READ_AHEAD_MAX)) {
        keys.extend([group.lease_key(id), group.acknowledgement_key(id), group.history_key(id)]);
        let needs_payload = candidates.contains(id) && !holding.contains(id);
        keys.extend(needs_payload.then(|| message_key(&group.topic, id)));
    }
    group_keys(group)?.into_iter().map(Ok).chain(keys).collect()
}
