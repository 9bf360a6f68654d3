//! The source of a group's messages: the store's ready list, or a reader of the topic's keys on the other stores.
//!
//! A source only proposes *candidates*. The round reads their keys, and its commit guards them. So a source that is wrong costs time,
//! and an *audit* finds what it has missed: it compares the stored messages with the source, page by page.

mod list;
mod prefetch;
mod reader;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::batch::Batch;
use super::group::{DELAYED, Group};
use super::records::Records;
use super::rules::Decision;
use crate::task::Task;
use aft_api::v1::Failure;
use aft_node::EarlyLookUp;
use list::List;
use reader::Reader;

pub(super) use list::{RESERVED_MS, drop_list, head_ns};
pub(super) use reader::Position;
pub(super) use window::Order;

/// The most searches in the store for one batch.
const FETCHES_MAX: usize = 32;
/// The messages in one page of an audit.
const AUDIT_PAGE: usize = 256;
/// The pause between two pages of an audit. A list needs none of them as a rule, so it rests longer between two audits.
const AUDIT_PAUSE: Duration = Duration::from_secs(10);
const IDLE_AUDIT_PAUSE: Duration = Duration::from_secs(1);
const LIST_AUDITED_EACH: Duration = Duration::from_secs(30);

/// Whether the consumers of a shared group have [records of their own](super::leases). Only a list can find those records.
pub(super) fn has_lease_records(task: &Task) -> bool {
    task.shared.node.has_ready_lists()
}

pub(super) struct Source {
    pub(super) fetched: Fetched,
    kind: Kind,
    /// When the audit goes on, and where in each folder. `None` before its first page.
    audit_at: Option<Duration>,
    audit_after: [String; 2],
}

enum Kind {
    List(List),
    Reader(Reader),
}

/// What the source has given to the present batch.
#[derive(Default)]
pub(super) struct Fetched {
    /// The candidates, in the order of delivery.
    pub(super) ids: Vec<String>,
    /// Since when the source thinks that candidates have waited, if it may have missed that they have come again.
    pub(super) places_ns: BTreeMap<String, u64>,
    /// `None` if the source has not looked behind the candidates.
    pub(super) rest: Option<Rest>,
    /// The number of searches in the store.
    pub(super) count: usize,
    /// Whether the node knows all commits that were acknowledged before the source found the candidates.
    pub(super) is_covered: bool,
    /// Whether the source has waited for a log scan since the round read the group.
    pub(super) has_scanned: bool,
}

/// What lies behind the candidates.
#[derive(Default, Clone, Copy)]
pub(super) struct Rest {
    pub(super) has_more: bool,
    pub(super) has_paused: bool,
    /// Another node has reserved a message, and may give it back.
    pub(super) has_reserved: bool,
    /// A message waits for one with the same key that a pool of the batch holds.
    pub(super) has_successor: bool,
    /// When the next delay, pause or lease ends.
    pub(super) next_ns: Option<u64>,
}

/// A request for further candidates.
#[derive(Default)]
pub(super) struct Demand {
    pub(super) count: usize,
    pub(super) order: Order,
    /// The messages that consumers hold.
    pub(super) held: BTreeSet<String>,
}

impl Fetched {
    /// Whether the batch may search the store again. A long search must hold up neither the reply nor the other consumers.
    pub(super) fn may_go_on(&self, task: &Task) -> bool {
        self.count == 0 || self.count < FETCHES_MAX && task.now().elapsed < task.last_round_at()
    }
}

impl Source {
    pub(super) fn new(task: &Task) -> Self {
        let kind = match task.shared.node.has_ready_lists() {
            true => Kind::List(List::default()),
            false => Kind::Reader(Reader::default()),
        };
        Self { fetched: Fetched::default(), kind, audit_at: None, audit_after: Default::default() }
    }

    /// Fetches what a batch will probably take, if the source can tell that before the round has read the group.
    pub(super) async fn fetch_early(
        &mut self,
        task: &Task,
        group: &Group,
        batch: &Batch,
    ) -> Result<(), Failure> {
        match &mut self.kind {
            Kind::List(list) => list.fetch_early(task, group, batch, &mut self.fetched).await,
            Kind::Reader(_) => Ok(()),
        }
    }

    /// Fetches further candidates. Returns whether the round must read the group again.
    pub(super) async fn fetch(
        &mut self,
        task: &Task,
        group: &Group,
        batch: &Batch,
        demand: &Demand,
    ) -> Result<bool, Failure> {
        let fetched = &mut self.fetched;
        match &mut self.kind {
            // The reads must be younger than the fetch. Otherwise the list could be told of a lease that has ended.
            Kind::List(it) => {
                it.fetch(task, group, batch, demand.count, fetched).await.map(|()| true)
            }
            Kind::Reader(it) => it.fetch(task, group, batch, demand, fetched).await.map(|()| false),
        }
    }

    /// The latest versions that have come along with the last fetch.
    pub(super) fn take_look_up(&mut self) -> Option<EarlyLookUp> {
        match &mut self.kind {
            Kind::List(list) => list.look_up.take(),
            Kind::Reader(_) => None,
        }
    }

    /// Whether the source would suffer if this node had missed the group's declaration.
    pub(super) fn needs_declaration(&self) -> bool {
        matches!(&self.kind, Kind::List(list) if list.is_shared.is_none())
    }

    /// Takes in the group's records, each time the round has read them. What it has decided before is void.
    pub(super) fn begin(&mut self, records: &Records) {
        match &mut self.kind {
            Kind::List(list) => list.begin(records, &mut self.fetched),
            Kind::Reader(reader) => reader.begin(records.state.floor_ns, &mut self.fetched),
        }
    }

    /// How far the group has got, if the source needs that in the group's state.
    pub(super) fn position(&self, task: &Task, now_ns: u64) -> Option<Position> {
        match &self.kind {
            Kind::Reader(reader) if self.fetched.count > 0 => Some(reader.position(task, now_ns)),
            _ => None,
        }
    }

    /// Takes back the candidates that a decision has no use for.
    pub(super) fn release(&mut self, task: &Task, group: &Group, decision: &Decision) {
        self.fetched.ids.retain(|id| !decision.releases.contains_key(id));
        task.state().queues.untidy.note(&group.topic, decision.passed.clone());
        match &mut self.kind {
            Kind::List(list) => list.release(decision.releases.clone()),
            Kind::Reader(reader) => reader.release(decision),
        }
    }

    /// Notes that a decision has committed.
    pub(super) fn settle(&mut self, task: &Task, group: &Group, decision: &Decision) {
        self.release(task, group, decision);
        let is_used = |id| decision.delivered.contains(id) || decision.acknowledged.contains(id);
        let unused = self.fetched.ids.iter().filter(|id| !is_used(*id)).cloned().collect();
        self.fetched.ids = unused;
        if let Kind::Reader(reader) = &mut self.kind {
            reader.settle(decision);
        }
    }

    pub(super) fn begin_batch(&mut self, now: Duration) {
        if let Kind::List(list) = &mut self.kind {
            list.begin_batch(now);
        }
    }

    /// Gives back what a batch has not used. `goes_on`: all its consumers have their answers, and may soon ask again.
    pub(super) async fn end_batch(&mut self, task: &Task, group: &Group, goes_on: bool) {
        let fetched = std::mem::take(&mut self.fetched);
        if let Kind::List(list) = &mut self.kind {
            list.end_batch(task, group, fetched, goes_on).await;
        }
    }

    /// Looks for messages with one call to the store, and without a read. `None` if that is not possible.
    pub(super) async fn poll(&mut self, task: &Task, group: &Group) -> Option<Rest> {
        match &mut self.kind {
            Kind::List(list) => list.poll(task, group).await.ok()?,
            Kind::Reader(_) => None,
        }
    }

    /// Audits the next page, if it is time. `is_idle`: a consumer waits, and has found nothing. Returns whether a round may find more now.
    pub(super) async fn audit(
        &mut self,
        task: &Task,
        group: &Group,
        is_idle: bool,
    ) -> Result<bool, Failure> {
        let now = task.now().elapsed;
        let is_first = self.audit_at.is_none();
        // The backlog comes first, and a short script pays for no audit.
        let waits = self.audit_at.map_or(!is_idle && !self.is_old(now), |at| now < at);
        if waits || task.state().is_draining {
            return Ok(false);
        }
        self.audit_at = Some(now + AUDIT_PAUSE);
        let mut open = Vec::new();
        for (after, folder) in self.audit_after.iter_mut().zip(["", DELAYED]) {
            let end =
                if let Kind::Reader(it) = &self.kind { Some(it.cursor(folder)) } else { None };
            let page = group.page(task, folder, (after, end), AUDIT_PAGE).await?;
            *after = page.next.unwrap_or_default();
            open.extend(page.open);
            // A node may have ended before it removed them, or the last other group may have expired.
            let untidy = &mut task.state().queues.untidy;
            if is_first && !page.handled.is_empty() && !after.is_empty() {
                untidy.walk(&group.topic);
            }
            untidy.note(&group.topic, page.handled);
        }
        match &mut self.kind {
            Kind::Reader(reader) => Ok(reader.take_in(&open)),
            Kind::List(list) => {
                if self.audit_after.iter().all(String::is_empty) {
                    self.audit_at = Some(now + LIST_AUDITED_EACH);
                } else if is_idle {
                    self.audit_at = Some(now + IDLE_AUDIT_PAUSE);
                }
                list.take_in(task, group, open).await
            }
        }
    }

    fn is_old(&mut self, now: Duration) -> bool {
        match &mut self.kind {
            Kind::List(list) => now >= *list.first_used_at.get_or_insert(now) + LIST_AUDITED_EACH,
            Kind::Reader(_) => true,
        }
    }
}
