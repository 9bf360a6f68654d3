//! The source of a group's messages: the store's ready list, or a reader of the topic's keys on the other stores.
//!
//! A source only proposes *candidates*. The round reads their keys, and its commit guards them. So a source that is wrong costs time,
//! and an *audit* finds what it has missed: it compares the stored messages with the source, page by page.

mod leases;
mod list;
mod prefetch;
mod reader;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::access::{Context, Result};
use super::batch::Batch;
use super::records::Records;
use super::rules::Decision;
use crate::task::Task;
use aft_node::EarlyLookUp;
use aft_storage::queue::DELAYED;
use list::List;
use reader::Reader;

pub(super) use leases::{consumer_key, holder_in};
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

/// What a fetch is for, and where its candidates go.
struct Fetch<'a> {
    cx: Context<'a>,
    batch: &'a Batch,
    fetched: &'a mut Fetched,
}

/// What the source has given to the present batch.
#[derive(Default)]
pub(super) struct Fetched {
    /// The candidates, in the order of delivery.
    pub(super) ids: Vec<String>,
    /// Since when the source thinks that candidates have waited, if it may have missed that they have come again.
    pub(super) places_ns: BTreeMap<String, u64>,
    /// The candidates that have gone back to the source.
    pub(super) released: BTreeSet<String>,
    /// The latest versions that have come along with the last fetch.
    pub(super) look_up: Option<EarlyLookUp>,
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
        self.count == 0 || self.count < FETCHES_MAX && task.has_time()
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

    /// Fetches further candidates. Without a demand, these are what the batch will probably take, if the source can tell that before
    /// the round has read the group. Returns whether the round must read the group again.
    pub(super) async fn fetch(
        &mut self,
        cx: Context<'_>,
        batch: &Batch,
        demand: Option<&Demand>,
    ) -> Result<bool> {
        let fetch = Fetch { cx, batch, fetched: &mut self.fetched };
        match (&mut self.kind, demand) {
            // The reads must be younger than the fetch. Otherwise the list could be told of a lease that has ended.
            (Kind::List(it), Some(demand)) => it.fetch(fetch, demand.count).await.map(|()| true),
            (Kind::List(it), None) => it.fetch_early(fetch).await.map(|()| true),
            (Kind::Reader(it), Some(demand)) => it.fetch(fetch, demand).await.map(|()| false),
            (Kind::Reader(_), None) => Ok(false),
        }
    }

    /// Whether the source can find consumers that have [records of their own](leases).
    pub(super) fn finds_holders(&self) -> bool {
        matches!(self.kind, Kind::List(_))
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
        let Kind::Reader(reader) = &self.kind else { return None };
        (self.fetched.count > 0).then(|| reader.position(task, now_ns))
    }

    /// Takes back the candidates that a decision has no use for.
    pub(super) fn release(&mut self, cx: Context<'_>, decision: &Decision) {
        self.fetched.ids.retain(|id| !decision.releases.contains_key(id));
        self.fetched.released.extend(decision.releases.keys().cloned());
        cx.task.state().queues.untidy.note(&cx.group.topic, decision.passed.clone());
        match &mut self.kind {
            Kind::List(list) => list.release(decision.releases.clone()),
            Kind::Reader(reader) => reader.release(decision),
        }
    }

    /// Notes that a decision has committed.
    pub(super) fn settle(&mut self, cx: Context<'_>, decision: &Decision) {
        self.release(cx, decision);
        let Decision { delivered, acknowledged, .. } = decision;
        self.fetched.ids.retain(|id| !delivered.contains(id) && !acknowledged.contains(id));
        if let Kind::Reader(reader) = &mut self.kind {
            reader.settle(decision);
        }
    }

    pub(super) fn begin_batch(&mut self, now: Duration) {
        if let Kind::List(list) = &mut self.kind {
            list.prefetch.begin_batch(now);
        }
    }

    /// Gives back what a batch has not used. `goes_on`: all its consumers have their answers, and may soon ask again.
    pub(super) async fn end_batch(&mut self, cx: Context<'_>, goes_on: bool) {
        let fetched = std::mem::take(&mut self.fetched);
        if let Kind::List(list) = &mut self.kind {
            list.end_batch(cx, fetched, goes_on).await;
        }
    }

    /// Looks for messages with one call to the store, and without a read. `None` if that is not possible.
    pub(super) async fn poll(&mut self, cx: Context<'_>) -> Option<Rest> {
        if let Kind::List(list) = &mut self.kind { list.poll(cx).await.ok()? } else { None }
    }

    /// Audits the next page, if it is time. `is_idle`: a consumer waits, and has found nothing. Returns whether a round may find more now.
    pub(super) async fn audit(&mut self, cx: Context<'_>, is_idle: bool) -> bool {
        let now = cx.task.now().elapsed;
        let waits = match (self.audit_at, &mut self.kind) {
            (Some(at), _) => now < at,
            // The backlog comes first, and a short script pays for no audit.
            (None, Kind::List(it)) if !is_idle => {
                now < *it.first_used_at.get_or_insert(now) + LIST_AUDITED_EACH
            }
            _ => false,
        };
        if waits || cx.task.state().is_draining {
            return false;
        }
        self.audit_page(cx, is_idle).await.unwrap_or_else(|failure| {
            tracing::debug!(group = cx.group.name(), "the audit has failed: {}", failure.detail);
            false
        })
    }

    async fn audit_page(&mut self, cx: Context<'_>, is_idle: bool) -> Result<bool> {
        let (now, is_first) = (cx.task.now().elapsed, self.audit_at.is_none());
        self.audit_at = Some(now + AUDIT_PAUSE);
        let mut open = Vec::new();
        for (after, folder) in self.audit_after.iter_mut().zip(["", DELAYED]) {
            let end = if let Kind::Reader(r) = &self.kind { Some(r.cursor(folder)) } else { None };
            let page = cx.page(folder, (after, end), AUDIT_PAGE).await?;
            *after = page.next.unwrap_or_default();
            open.extend(page.open);
            // A node may have ended before it removed them, or the last other group may have expired.
            let untidy = &mut cx.task.state().queues.untidy;
            if is_first && !page.handled.is_empty() && !after.is_empty() {
                untidy.walk(&cx.group.topic);
            }
            untidy.note(&cx.group.topic, page.handled);
        }
        match &mut self.kind {
            Kind::Reader(reader) => Ok(reader.take_in(&open)),
            Kind::List(list) => {
                if self.audit_after.iter().all(String::is_empty) {
                    self.audit_at = Some(now + LIST_AUDITED_EACH);
                } else if is_idle {
                    self.audit_at = Some(now + IDLE_AUDIT_PAUSE);
                }
                list.heal(cx, &open).await
            }
        }
    }
}
