//! Takes messages from the store's [ready list](aft_storage::ready) of a group, for the requests of one batch.
//!
//! A pick only proposes messages. The round reads their keys, which the pick brings along, and its commit guards them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::group::Group;
use super::prefetch::Prefetch;
use super::request::Call;
use super::round::{Batch, reads_along};
use super::{NS_PER_MS, ids, time};
use crate::failure::mismatch;
use crate::task::Task;
use aft_api::v1::Failure;
use aft_node::{EarlyLookUp, Errand, Report, Reported};
use aft_storage::ready::{Finding, ListName, Pick, Picked, Purpose, Verdict};

/// The longest reservation. If this node dies before its commit, others get the messages after this time.
pub(super) const RESERVED_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct Picks {
    /// Whether the last round has found the group shared.
    pub(super) is_shared: Option<bool>,
    /// The messages of this batch, each with its ticket.
    pub(super) tickets: BTreeMap<String, u64>,
    /// The rest of the last answer in this batch.
    pub(super) last: Option<Picked>,
    /// The number of picks in this batch.
    pub(super) count: usize,
    /// Whether the node has read the log since the last pick.
    pub(super) has_scanned: bool,
    /// What has come along with the last pick, until the round reads.
    pub(super) early: Option<EarlyLookUp>,
    pub(super) prefetch: Prefetch,
    /// What the store has not heard yet.
    verdicts: Vec<Verdict>,
}

impl Group {
    fn pick(&self, purpose: Purpose, now_ns: u64) -> Pick {
        let Self { topic, name, digest } = self.clone();
        let list = ListName { topic, group: name, digest };
        Pick { list, purpose, now_ms: now_ns / NS_PER_MS, ..Pick::default() }
    }

    /// The oldest due message that the group has not handled, or else the present time. `None` if no ready list tells.
    pub(super) async fn head_ns(&self, task: &Task) -> Option<u64> {
        let now_ns = time(task).await.ok().filter(|_| task.shared.node.has_ready_lists())?;
        let (picked, _) = ask(task, self.pick(Purpose::Inspect, now_ns), false).await.ok()?;
        let head_ns = picked.oldest.map_or(now_ns, |id| ids::due_ns(&id).min(now_ns));
        (!picked.is_behind).then_some(head_ns)
    }

    pub(super) async fn drop_list(&self, task: &Task) -> Result<(), Failure> {
        if task.shared.node.has_ready_lists() {
            ask(task, self.pick(Purpose::Drop, task.now().wall_ns), false).await?;
        }
        Ok(())
    }
}

async fn ask(
    task: &Task,
    pick: Pick,
    is_idle: bool,
) -> Result<(Picked, Option<EarlyLookUp>), Failure> {
    match task.errand(Errand::Pick(Arc::new(pick)), is_idle).await? {
        Reported { report: Report::Picked(picked), early } => Ok((picked, early)),
        _ => Err(mismatch()),
    }
}

fn takers(batch: &Batch) -> impl Iterator<Item = &Call> {
    batch.tickets.iter().filter(|ticket| ticket.takes).map(|ticket| &*ticket.call)
}

/// A reservation must not outlast the delivery, or the message would come again too late.
fn reserved_ms(batch: &Batch) -> u64 {
    let ends = takers(batch).flat_map(|call| [call.lease_ms, call.job_timeout_ms]);
    ends.filter(|ms| *ms > 0).map(u64::from).fold(RESERVED_MS, u64::min)
}

impl Picks {
    /// The number of messages that a batch will probably take, if a pick can come before its round. That saves a read.
    pub(super) fn expected_of(&self, task: &Task, group: &Group, batch: &Batch) -> Option<usize> {
        let is_shared = self.is_shared.filter(|_| self.count == 0 && batch.has_taker())?;
        let committed = task.state().queues.of(group).committed.len();
        let wanted = takers(batch).map(|call| {
            let holding = call.reports.holding.len();
            match (is_shared, call.held_max) {
                // Such a list also names the messages that are held.
                (false, _) => call.limit + holding + call.reports.ends(),
                (true, 0) => call.limit,
                (true, held_max) => call.limit.min((held_max + committed).saturating_sub(holding)),
            }
        });
        Some(wanted.sum())
    }

    /// Gets this number of further messages: prefetched ones, and the rest from the store.
    pub(super) async fn pick(
        &mut self,
        task: &Task,
        group: &Group,
        batch: &Batch,
        wanted: usize,
    ) -> Result<(), Failure> {
        let now_ms = time(task).await? / NS_PER_MS;
        let may_prefetch = self.is_shared == Some(true) && reserved_ms(batch) == RESERVED_MS;
        if !may_prefetch || !self.prefetch.is_fresh(now_ms) {
            self.cancel_prefetch();
        }
        let prefetched = self.prefetch.take(wanted);
        let missing = wanted - prefetched.len();
        self.tickets.extend(prefetched);
        self.has_scanned = false;
        if wanted > 0 && missing == 0 {
            self.count += 1;
            self.early = self.prefetch.look_up(task).await;
            return Ok(());
        }
        self.pick_in_store(task, group, batch, missing).await
    }

    async fn pick_in_store(
        &mut self,
        task: &Task,
        group: &Group,
        batch: &Batch,
        wanted: usize,
    ) -> Result<(), Failure> {
        let is_shared = self.is_shared.unwrap_or_default();
        // Without reservations, each pick begins at the oldest message again. So it also finds one that has committed late.
        let limit =
            if is_shared { wanted } else { wanted + std::mem::take(&mut self.tickets).len() };
        if limit == 0 {
            // A pool has no room. The list must say whether a message waits.
            self.cancel_prefetch();
        }
        let pools = takers(batch).filter(|call| call.held_max > 0 && is_shared);
        let held = pools.flat_map(|call| &call.reports.holding);
        let lanes: BTreeSet<_> = held.filter_map(|receipt| ids::lane(&receipt.id)).collect();
        let mut pick = self.request(task, group).await?;
        pick.limit = u32::try_from(limit + self.prefetch.size()).unwrap_or(u32::MAX);
        pick.reserved_until_ms = pick.now_ms + reserved_ms(batch);
        pick.lanes = lanes.into_iter().map(str::to_owned).collect();
        pick.reads = reads_along(task, group, batch, self)?;
        let ticket = pick.reserved_until_ms;
        let mut picked = self.send(task, group, pick, false).await?;
        self.prefetch.keep(&mut picked, self.early.as_ref(), limit, ticket);
        self.tickets.extend(picked.ids.drain(..).map(|id| (id, ticket)));
        // A list that is being built takes many calls, and none of them is a search.
        self.count += usize::from(!picked.is_behind || self.count == 0);
        self.last = Some(picked);
        Ok(())
    }

    /// Lets the next call to the store give the prefetched messages back.
    pub(super) fn cancel_prefetch(&mut self) {
        let free = |(id, ticket)| Verdict { id, ticket, finding: Finding::Free };
        self.verdicts.extend(self.prefetch.cancel().into_iter().map(free));
    }

    /// Whether the list has nothing for a consumer. That takes one call to the store, and no read.
    pub(super) async fn peek(&mut self, task: &Task, group: &Group) -> Result<Picked, Failure> {
        let pick = self.request(task, group).await?;
        let is_idle = task.state().hints.arrive_for(aft_storage::hints::Reach::Work);
        self.send(task, group, pick, is_idle).await
    }

    /// Notes why messages of this batch are not delivered.
    pub(super) fn judge(&mut self, findings: impl IntoIterator<Item = (String, Finding)>) {
        for (id, finding) in findings {
            if let Some(ticket) = self.tickets.remove(&id) {
                self.verdicts.push(Verdict { id, ticket, finding });
            }
        }
    }

    /// Ends a batch, and gives back the messages that are still reserved for it.
    pub(super) async fn end_batch(&mut self, task: &Task, group: &Group) {
        if self.is_shared == Some(true) {
            let unused: Vec<_> =
                self.tickets.keys().map(|id| (id.clone(), Finding::Free)).collect();
            self.judge(unused);
        }
        if !self.verdicts.is_empty()
            && let Err(failure) = self.peek(task, group).await
        {
            // The reservations end by themselves.
            tracing::debug!(
                group = group.name,
                "picked messages are not given back: {}",
                failure.detail
            );
        }
        let mut prefetch = std::mem::take(&mut self.prefetch);
        prefetch.end_batch(task.now().elapsed);
        *self = Self { is_shared: self.is_shared, prefetch, ..Self::default() };
    }

    async fn request(&mut self, task: &Task, group: &Group) -> Result<Pick, Failure> {
        Ok(Pick {
            is_shared: self.is_shared.unwrap_or_default(),
            verdicts: std::mem::take(&mut self.verdicts),
            ..group.pick(Purpose::Take, time(task).await?)
        })
    }

    async fn send(
        &mut self,
        task: &Task,
        group: &Group,
        pick: Pick,
        is_idle: bool,
    ) -> Result<Picked, Failure> {
        let (mut picked, early) = ask(task, pick, is_idle).await?;
        self.early = early;
        // The node that has handled these may have ended before it removed them.
        task.state().queues.untidy.note(&group.topic, std::mem::take(&mut picked.handled));
        Ok(picked)
    }
}
