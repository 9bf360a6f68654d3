//! The records of a group and of its messages, as a round has read them.
//!
//! Consumers lie in the group's state, unless they have [records of their own](Source::finds_holders). A round reads only those of
//! these records that it can need: of its own consumers, and of the holders of the messages that it deals with.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::access::{Context, Result, list, record_in};
use super::batch::Batch;
use super::change::Tries;
use super::group::{GROUP_LIFETIME, Receipt};
use super::purge_pause::is_stranded;
use super::request::Call;
use super::source::{Source, consumer_key, holder_in};
use super::{MESSAGES_MAX, ids};
use crate::config::PAGE_BYTES;
use crate::failure::mismatch;
use crate::records::{Consumer, Declaration, GroupState};
use crate::task::Task;
use aft_node::{Lifetime, NodeConfig, ReadValue};
use aft_storage::queue::{DELAYED, Group, messages_of};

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
    pub(super) pause_value: Option<Bytes>,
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
    pub(super) leases: BTreeMap<String, Option<Bytes>>,
    pub(super) progress: BTreeMap<String, Progress>,
    pub(super) payloads: BTreeMap<String, Option<Bytes>>,
    /// The messages that are known to be stored, and whose payloads were not read.
    pub(super) stored: BTreeSet<String>,
    /// All consumers with records of their own, if the decision has asked for them.
    pub(super) holders: Option<Vec<Consumer>>,
    /// The ids that dead letters will get, by the ids of their messages, if the decision has asked for them.
    pub(super) letter_ids: BTreeMap<String, String>,
}

/// The keys that say how far a group has got with a message.
pub(super) struct Progress {
    pub(super) acknowledgement: Option<Bytes>,
    pub(super) history: Option<Bytes>,
}

/// What a decision lacks. The progress of messages must be read first: a removal deletes a message together with its
/// acknowledgements, so an earlier payload and a later progress would show a handled message as open.
pub(super) enum Need {
    Progress(Vec<String>),
    /// At least the first payload.
    Payloads(Vec<String>),
    /// Whether the messages are stored.
    Presence(Vec<String>),
    /// All consumers with records of their own.
    Holders,
    /// The id for the dead letter of a message with this number of deliveries.
    LetterId(String, u32),
    /// The records may only seem as they are, because the node is behind.
    LogScan,
}

/// Reads records for one try of a round.
pub(super) struct Reads<'a> {
    pub(super) cx: Context<'a>,
    pub(super) tries: Tries<'a>,
    pub(super) records: Records,
}

impl Reads<'_> {
    async fn values(&mut self, keys: Vec<String>) -> Result<Vec<Option<Bytes>>> {
        Ok(self.tries.read(keys).await?.into_iter().map(|read| read.value).collect())
    }

    /// Begins the records anew.
    pub(super) async fn group(&mut self, batch: &Batch, source: &Source) -> Result<()> {
        let (Context { task, group }, candidates) = (self.cx, &source.fetched.ids);
        // Consumers may have records from before the group got its limit.
        let may_have_holders = !self.cx.queue().has_only_state;
        if task.shared.node.mode().looks_up_each_read() {
            self.tries.read(expected_keys(group, batch, candidates)).await?;
        }
        let reads = self.tries.read(group.own_keys()).await?;
        let [own, declared, state, pause]: [ReadValue; 4] =
            reads.try_into().map_err(|_| mismatch())?;
        let left = Duration::from_nanos(own.expires.0.saturating_sub(task.now().wall_ns));
        let state_record: GroupState = record_in(state.value.as_ref());
        self.records = Records {
            is_due_for_renewal: own.value.is_none() || left < GROUP_LIFETIME - RENEWED_EACH,
            declaration: record_in(declared.value.as_ref()),
            declaration_value: declared.value,
            pause: pause.value.clone().filter(|_| !is_stranded(&pause, task.now().wall_ns)),
            pause_value: pause.value,
            common: state_record.consumers.clone(),
            state: state_record,
            state_value: state.value,
            ..Records::default()
        };
        if !source.finds_holders() {
            return Ok(());
        }
        self.consumers(batch.consumers().cloned().collect()).await?;
        let mut names = self.leases(batch.reported_ids().chain(candidates).collect()).await?;
        // No candidate leads to a dead consumer whose messages transactions have acknowledged. So each hour, one round looks at all.
        let is_hourly = self.records.is_due_for_renewal && own.value.is_some();
        let Declaration { shared, limit, .. } = self.records.declaration;
        if shared && batch.has_taker() && (is_hourly || may_have_holders && limit > 0) {
            names.extend(self.cx.holders().await?.into_iter().map(|consumer| consumer.name));
        }
        self.consumers(names).await
    }

    /// Reads the lease records of those messages whose holders are not known, and returns the names in them.
    async fn leases(&mut self, mut ids: Vec<&String>) -> Result<BTreeSet<String>> {
        let held: BTreeSet<_> =
            deliveries_of(&self.records.state.consumers).map(|(_, id)| id).collect();
        ids.retain(|id| !held.contains(id));
        let keys: BTreeSet<_> = ids.into_iter().map(|id| self.cx.group.lease_key(id)).collect();
        let values = self.values(keys.iter().cloned().collect()).await?;
        self.records.leases = keys.into_iter().zip(values).collect();
        Ok(self.records.leases.values().flatten().map(holder_in).collect())
    }

    async fn consumers(&mut self, mut names: BTreeSet<String>) -> Result<()> {
        names.retain(|name| !self.records.consumers.contains_key(name));
        let keys = names.iter().map(|name| consumer_key(self.cx.group, name)).collect();
        for (name, value) in names.into_iter().zip(self.values(keys).await?) {
            if value.is_some() {
                let mut consumer: Consumer = record_in(value.as_ref());
                // The consumer may have used a sidecar before 0.5.0 in between, which knows only the group's state.
                let twins = self.records.state.consumers.extract_if(.., |other| other.name == name);
                let mut more: Vec<_> = twins.flat_map(|twin| twin.held).collect();
                more.retain(|one| consumer.delivery_of(&one.message_id).is_none());
                consumer.held.append(&mut more);
                self.records.state.consumers.push(consumer);
            }
            self.records.consumers.insert(name, value);
        }
        Ok(())
    }

    pub(super) async fn progress(&mut self, ids: Vec<String>) -> Result<()> {
        let group = self.cx.group;
        let keys = ids.iter().flat_map(|id| [group.acknowledgement_key(id), group.history_key(id)]);
        let mut values = self.values(keys.collect()).await?.into_iter();
        for id in ids {
            let (acknowledgement, history) = (values.next().flatten(), values.next().flatten());
            self.records.progress.insert(id, Progress { acknowledgement, history });
        }
        Ok(())
    }

    /// Reads the first payloads, until they would fill a reply.
    pub(super) async fn payloads(&mut self, ids: &[String]) -> Result<()> {
        let (mut bytes, mut chunks) = (0, ids.chunks(READ_AHEAD_MAX));
        while let Some(ids) = chunks.next().filter(|_| bytes < PAGE_BYTES) {
            let keys = ids.iter().map(|id| self.cx.group.message_key(id)).collect();
            let payloads = self.values(keys).await?;
            bytes += payloads.iter().flatten().map(Bytes::len).sum::<usize>();
            self.records.payloads.extend(ids.iter().cloned().zip(payloads));
        }
        Ok(())
    }

    /// A listing brings no payloads. Only a read can show that a message is gone, because the commit guards that.
    pub(super) async fn presence(&mut self, ids: Vec<String>) -> Result<()> {
        let ids: BTreeSet<_> = ids.into_iter().collect();
        for folder in ["", DELAYED] {
            let prefix = messages_of(&self.cx.group.topic, folder);
            let mut left: Vec<_> =
                ids.iter().filter(|id| ids::is_delayed(id) != folder.is_empty()).collect();
            while let Some((first, last)) = left.first().copied().zip(left.last().copied()) {
                let after = first.get(..first.len() - 1).unwrap_or_default();
                let count = MESSAGES_MAX.min(4 * left.len());
                let (listed, next) =
                    list(self.cx.task, &prefix, (after, Some(last)), count).await?;
                self.records.stored.extend(listed.into_iter().filter(|id| ids.contains(id)));
                left.retain(|id| *id > first && next.as_ref().is_some_and(|next| *id > next));
            }
        }
        let unlisted: Vec<_> = ids.difference(&self.records.stored).cloned().collect();
        self.payloads(&unlisted).await
    }
}

/// The consumer's name and the message of each delivery.
pub(super) fn deliveries_of(consumers: &[Consumer]) -> impl Iterator<Item = (&String, &String)> {
    consumers.iter().flat_map(|one| one.held.iter().map(move |held| (&one.name, &held.message_id)))
}

impl Records {
    /// The lifetime of a state, a history and lost receipts. Without them, an outdated receipt could pass for another one. So they
    /// last as long as a declared group does, if guards keep a round from writing them after the group's removal.
    pub(super) fn lifetime(&self, node: &NodeConfig) -> Lifetime {
        let lasts = self.declaration_value.is_some() && node.has_guards();
        if lasts { Lifetime::Unlimited } else { Lifetime::For(GROUP_LIFETIME) }
    }

    /// Whether a consumer has a record of its own.
    pub(super) fn is_apart(&self, name: &str) -> bool {
        self.consumers.get(name).is_some_and(Option::is_some)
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
        let is_held = |receipt: &Receipt| holders().any(|one| one.holds(receipt));
        let reports_unknown =
            !task.shared.node.has_guards() && !call.reports.receipts().all(is_held);
        ends_unknown || may_end_too_early || reports_unknown
    }
}

/// The keys that the usual round reads or writes. A node that looks up each read gets all in one trip.
pub(super) fn expected_keys(group: &Group, batch: &Batch, candidates: &[String]) -> Vec<String> {
    let mut keys = group.own_keys();
    keys.extend(batch.consumers().map(|name| consumer_key(group, name)));
    let holding = batch.requests.iter().flat_map(|request| &request.call.reports.holding);
    let holding: BTreeSet<_> = holding.map(|receipt| &receipt.id).collect();
    let ending = batch.new_calls().flat_map(|call| call.reports.ending()).map(|it| &it.id);
    for id in ending.take(READ_AHEAD_MAX).chain(candidates.iter().take(READ_AHEAD_MAX)) {
        let needs_payload = candidates.contains(id) && !holding.contains(id);
        keys.extend(group.keys_of(id).into_iter().take(if needs_payload { 4 } else { 3 }));
    }
    keys
}
