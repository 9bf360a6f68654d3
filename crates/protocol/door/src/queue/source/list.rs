//! Fetches candidates from the store's [ready list](aft_storage::ready) of a group. A fetch brings their keys along.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::prefetch::{Prefetch, SHORT_JOB};
use super::{Fetch, Fetched, Rest};
use crate::failure::mismatch;
use crate::first_reads::EARLY_KEYS_MAX;
use crate::queue::access::{Context, Result, keys};
use crate::queue::batch::Batch;
use crate::queue::records::{READ_AHEAD_MAX, Records, expected_keys};
use crate::queue::{NS_PER_MS, ids};
use crate::task::Task;
use aft_node::{EarlyLookUp, Errand, Report, Reported};
use aft_storage::hints::Reach;
use aft_storage::queue::Group;
use aft_storage::ready::{Finding, Pick, Picked, Purpose, ReadsAlong, Verdict};

/// The longest reservation. If this node dies before its commit, others get the messages after this time.
pub(in crate::queue) const RESERVED_MS: u64 = 1_000;
/// The list may name messages that a pool holds already. So a fetch for such a pool brings only this number of bytes along.
const POOL_BYTES_MAX: usize = 16 << 10;

/// The candidates of a list, and the reads that have come along.
type Answer = (Picked, Option<EarlyLookUp>);

#[derive(Default)]
pub(super) struct List {
    /// Whether the last round has found the group shared.
    pub(super) is_shared: Option<bool>,
    /// The group is paused or has a limit, so only a round can tell how many messages it may take.
    is_gated: bool,
    /// The end of the reservation of each candidate.
    reservations: BTreeMap<String, u64>,
    pub(super) prefetch: Prefetch,
    /// Whether a log scan has followed the fetch of the prefetched messages.
    is_covered: bool,
    /// What the store has not heard yet.
    releases: Vec<Verdict>,
    pub(super) first_used_at: Option<Duration>,
}

fn request(group: &Group, purpose: Purpose, now_ns: u64) -> Pick {
    Pick { list: group.clone(), purpose, now_ms: now_ns / NS_PER_MS, ..Pick::default() }
}

async fn ask(task: &Task, request: Pick, is_idle: bool) -> Result<Answer> {
    match task.errand(Errand::Pick(Arc::new(request)), is_idle).await? {
        Reported { report: Report::Picked(answer), early } => Ok((answer, early)),
        _ => Err(mismatch()),
    }
}

/// A time before which the group has probably handled all messages. `None` if no ready list tells.
pub(in crate::queue) async fn head_ns(cx: Context<'_>) -> Option<u64> {
    let now_ns = cx.task.time().await.ok().filter(|_| cx.task.shared.node.has_ready_lists())?;
    let (list, _) = ask(cx.task, request(cx.group, Purpose::Inspect, now_ns), false).await.ok()?;
    let times = [list.oldest.map(|id| ids::due_ns(&id)), list.next_ms.map(|ms| ms * NS_PER_MS)];
    (!list.is_behind).then(|| times.into_iter().flatten().fold(now_ns, u64::min))
}

pub(in crate::queue) async fn drop_list(cx: Context<'_>) -> Result<()> {
    if cx.task.shared.node.has_ready_lists() {
        ask(cx.task, request(cx.group, Purpose::Drop, cx.task.now().wall_ns), false).await?;
    }
    Ok(())
}

/// A reservation must not outlast the delivery, or the message would come again too late.
fn reserved_ms(batch: &Batch) -> u64 {
    let ends = batch.takers().flat_map(|call| [call.lease_ms, call.job_timeout_ms]);
    ends.filter(|ms| *ms > 0).map(u64::from).fold(RESERVED_MS, u64::min)
}

fn rest_of(answer: &Picked) -> Option<Rest> {
    let Picked { has_more, has_paused, has_reserved, has_successor, .. } = *answer;
    let next_ns = answer.next_ms.map(|at_ms| at_ms * NS_PER_MS);
    let rest = Rest { has_more, has_paused, has_reserved, has_successor, next_ns };
    (!answer.is_behind).then_some(rest)
}

impl List {
    pub(super) fn begin(&mut self, records: &Records, fetched: &mut Fetched) {
        self.is_gated = records.pause.is_some() || records.declaration.limit > 0;
        let is_shared = Some(records.declaration.shared);
        if mem::replace(&mut self.is_shared, is_shared) != is_shared {
            // The list of the other kind of group is of no use.
            (fetched.ids, fetched.rest) = (Vec::new(), None);
        }
    }

    pub(super) async fn fetch_early(&mut self, fetch: Fetch<'_>) -> Result<()> {
        let Fetch { cx, batch, .. } = fetch;
        let can_tell = !self.is_gated && fetch.fetched.count == 0 && batch.has_taker();
        let Some(is_shared) = self.is_shared.filter(|_| can_tell) else { return Ok(()) };
        let committed = cx.queue().committed.len();
        let wanted = batch.takers().map(|call| {
            let holding = call.reports.holding.len();
            match (is_shared, call.held_max) {
                // Such a list also names the messages that are held.
                (false, _) => call.limit + holding + call.reports.ends(),
                (true, 0) => call.limit,
                (true, held_max) => call.limit.min((held_max + committed).saturating_sub(holding)),
            }
        });
        self.fetch(fetch, wanted.sum()).await
    }

    /// Gets this number of further candidates: prefetched ones, and the rest from the store.
    pub(super) async fn fetch(&mut self, fetch: Fetch<'_>, wanted: usize) -> Result<()> {
        let Fetch { cx, batch, fetched } = fetch;
        let now_ms = cx.task.time().await? / NS_PER_MS;
        let is_shared = self.is_shared == Some(true);
        let may_prefetch = is_shared && !self.is_gated && reserved_ms(batch) == RESERVED_MS;
        // A pool without room must hear from the list whether a message waits.
        if !may_prefetch || !self.prefetch.is_fresh(now_ms) || wanted == 0 {
            self.cancel_prefetch();
        }
        let prefetched = self.prefetch.take(wanted);
        let missing = wanted - prefetched.len();
        self.add(prefetched, fetched);
        if wanted > 0 && missing == 0 {
            fetched.is_covered = self.is_covered && (fetched.count == 0 || fetched.is_covered);
            fetched.count += 1;
            fetched.look_up = self.prefetch.look_up(cx.task).await;
            return Ok(());
        }
        // Without reservations, each fetch begins at the first message again.
        let again = if is_shared { 0 } else { mem::take(&mut fetched.ids).len() };
        self.fetch_from_store(Fetch { cx, batch, fetched }, missing + again).await
    }

    async fn fetch_from_store(&mut self, fetch: Fetch<'_>, wanted: usize) -> Result<()> {
        let Fetch { cx, batch, fetched } = fetch;
        let keys: BTreeSet<_> = batch.held_by_pools().filter_map(ids::ordering_key).collect();
        let mut request = self.request(cx).await?;
        request.limit = u32::try_from(wanted + self.prefetch.size()).unwrap_or(u32::MAX);
        request.reserved_until_ms = request.now_ms + reserved_ms(batch);
        request.lanes = keys.into_iter().filter(|_| request.is_shared).map(Into::into).collect();
        request.reads = self.along(cx, batch, &fetched.ids)?;
        let reservation = request.reserved_until_ms;
        let mut answer;
        (answer, fetched.look_up) = self.send(cx, request, false).await?;
        self.prefetch.keep(&mut answer, fetched.look_up.as_ref(), wanted, reservation);
        self.add(answer.ids.drain(..).map(|id| (id, reservation)), fetched);
        // A list that is being built takes many calls, and none of them is a search.
        fetched.count += usize::from(!answer.is_behind || fetched.count == 0);
        fetched.rest = rest_of(&answer);
        (fetched.is_covered, self.is_covered) = (false, false);
        Ok(())
    }

    fn add(&mut self, reserved: impl IntoIterator<Item = (String, u64)>, fetched: &mut Fetched) {
        let known: BTreeSet<_> = fetched.ids.iter().cloned().collect();
        for (id, until_ms) in reserved {
            fetched.ids.extend((!known.contains(&id)).then(|| id.clone()));
            self.reservations.insert(id, until_ms);
        }
    }

    /// What a fetch brings along for the round. A node that follows the log needs only messages that its index may still lack,
    /// and the payloads of prefetched ones.
    fn along(&self, cx: Context, batch: &Batch, ids: &[String]) -> Result<ReadsAlong> {
        let node = &cx.task.shared.node;
        let may_lag = batch.has_changed && cx.task.state().log_scans.are_catching_up();
        let mut keys = match node.mode().looks_up_each_read() {
            true => keys(&expected_keys(cx.group, batch, ids))?,
            false if may_lag || self.prefetch.size() > 0 => Vec::new(),
            false => return Ok(ReadsAlong::default()),
        };
        keys.truncate(EARLY_KEYS_MAX);
        let names_held = self.is_shared != Some(true) || self.is_gated || !batch.has_changed;
        let is_small = names_held && batch.held_by_pools().next().is_some();
        let room = node.room_for_values().min(if is_small { POOL_BYTES_MAX } else { usize::MAX });
        let bytes_max = u32::try_from(room).unwrap_or(u32::MAX);
        Ok(ReadsAlong { keys, messages_max: READ_AHEAD_MAX as u16, bytes_max })
    }

    /// Lets the next call to the store give the prefetched messages back.
    fn cancel_prefetch(&mut self) {
        let free = |(id, ticket)| Verdict { id, ticket, finding: Finding::Free };
        self.releases.extend(mem::take(&mut self.prefetch).messages.into_iter().map(free));
    }

    pub(super) async fn poll(&mut self, cx: Context<'_>) -> Result<Option<Rest>> {
        let request = self.request(cx).await?;
        let is_idle = cx.task.state().hints.arrive_for(Reach::Work);
        Ok(rest_of(&self.send(cx, request, is_idle).await?.0))
    }

    /// Lets the store add those of these messages that the list lacks. Returns whether a message may be free.
    pub(super) async fn heal(&mut self, cx: Context<'_>, ids: &[String]) -> Result<bool> {
        let examine = |id| Verdict { id, ticket: 0, finding: Finding::Gone };
        self.releases.extend(ids.iter().cloned().map(examine));
        Ok(!ids.is_empty() && self.poll(cx).await?.is_none_or(|rest| rest.has_more))
    }

    pub(super) fn release(&mut self, reasons: impl IntoIterator<Item = (String, Finding)>) {
        for (id, finding) in reasons {
            if let Some(ticket) = self.reservations.remove(&id) {
                self.releases.push(Verdict { id, ticket, finding });
            }
        }
    }

    /// Prefetched messages wait a moment for the next request, if the batch `goes_on`.
    pub(super) async fn end_batch(&mut self, cx: Context<'_>, fetched: Fetched, goes_on: bool) {
        if self.is_shared == Some(true) {
            self.release(fetched.ids.into_iter().map(|id| (id, Finding::Free)));
        }
        self.reservations.clear();
        self.is_covered = fetched.is_covered;
        if goes_on {
            self.give_back(cx).await;
            self.prefetch.served_at = cx.task.now().elapsed;
            let until = self.prefetch.served_at + SHORT_JOB;
            let next = cx.task.wait(until, |state| state.queues.has_work(cx.group));
            if self.prefetch.messages.is_empty() || next.await {
                return;
            }
        }
        self.cancel_prefetch();
        self.give_back(cx).await;
    }

    async fn give_back(&mut self, cx: Context<'_>) {
        if !self.releases.is_empty()
            && let Err(failure) = self.poll(cx).await
        {
            // The reservations end by themselves.
            tracing::debug!(group = cx.group.name(), "nothing is given back: {}", failure.detail);
        }
    }

    async fn request(&mut self, cx: Context<'_>) -> Result<Pick> {
        let (is_shared, verdicts) = (self.is_shared == Some(true), mem::take(&mut self.releases));
        Ok(Pick { is_shared, verdicts, ..request(cx.group, Purpose::Take, cx.task.time().await?) })
    }

    async fn send(&self, cx: Context<'_>, request: Pick, is_idle: bool) -> Result<Answer> {
        let (mut answer, look_up) = ask(cx.task, request, is_idle).await?;
        // The node that has handled these may have ended before it removed them.
        cx.task.state().queues.untidy.note(&cx.group.topic, mem::take(&mut answer.handled));
        Ok((answer, look_up))
    }
}
