//! Fetches candidates from the store's [ready list](aft_storage::ready) of a group. A fetch brings their keys along.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::prefetch::{Prefetch, SHORT_JOB};
use super::{Fetched, Rest, has_lease_records};
use crate::failure::mismatch;
use crate::first_reads::EARLY_KEYS_MAX;
use crate::queue::batch::Batch;
use crate::queue::group::Group;
use crate::queue::records::{READ_AHEAD_MAX, Records, expected_keys};
use crate::queue::{NS_PER_MS, ids, time};
use crate::task::Task;
use aft_api::v1::Failure;
use aft_node::{EarlyLookUp, Errand, Report, Reported};
use aft_storage::hints::Reach;
use aft_storage::ready::{Finding, ListName, Pick, Picked, Purpose, ReadsAlong, Verdict};

/// The longest reservation. If this node dies before its commit, others get the messages after this time.
pub(in crate::queue) const RESERVED_MS: u64 = 1_000;
/// The list may name messages that a pool holds already. So a fetch for such a pool brings only this number of bytes along.
const POOL_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(super) struct List {
    /// Whether the last round has found the group shared.
    pub(super) is_shared: Option<bool>,
    /// The group is paused or has a limit, so only a round can tell how many messages it may take.
    is_gated: bool,
    /// The end of the reservation of each candidate.
    reservations: BTreeMap<String, u64>,
    pub(super) look_up: Option<EarlyLookUp>,
    prefetch: Prefetch,
    /// Whether a log scan has followed the fetch of the prefetched messages.
    is_covered: bool,
    /// What the store has not heard yet.
    releases: Vec<Verdict>,
    pub(super) first_used_at: Option<Duration>,
}

fn request(group: &Group, purpose: Purpose, now_ns: u64) -> Pick {
    let Group { topic, name, digest } = group.clone();
    let list = ListName { topic, group: name, digest };
    Pick { list, purpose, now_ms: now_ns / NS_PER_MS, ..Pick::default() }
}

async fn ask(
    task: &Task,
    request: Pick,
    is_idle: bool,
) -> Result<(Picked, Option<EarlyLookUp>), Failure> {
    match task.errand(Errand::Pick(Arc::new(request)), is_idle).await? {
        Reported { report: Report::Picked(answer), early } => Ok((answer, early)),
        _ => Err(mismatch()),
    }
}

/// A time before which the group has probably handled all messages. `None` if no ready list tells.
pub(in crate::queue) async fn head_ns(task: &Task, group: &Group) -> Option<u64> {
    let now_ns = time(task).await.ok().filter(|_| has_lease_records(task))?;
    let (list, _) = ask(task, request(group, Purpose::Inspect, now_ns), false).await.ok()?;
    let times = [list.oldest.map(|id| ids::due_ns(&id)), list.next_ms.map(|ms| ms * NS_PER_MS)];
    (!list.is_behind).then(|| times.into_iter().flatten().fold(now_ns, u64::min))
}

pub(in crate::queue) async fn drop_list(task: &Task, group: &Group) -> Result<(), Failure> {
    if has_lease_records(task) {
        ask(task, request(group, Purpose::Drop, task.now().wall_ns), false).await?;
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
    Some(Rest { has_more, has_paused, has_reserved, has_successor, next_ns })
        .filter(|_| !answer.is_behind)
}

impl List {
    pub(super) fn begin_batch(&mut self, now: Duration) {
        self.prefetch.begin_batch(now);
    }

    pub(super) fn begin(&mut self, records: &Records, fetched: &mut Fetched) {
        self.is_gated = records.pause.is_some() || records.declaration.limit > 0;
        let is_shared = Some(records.declaration.shared);
        if std::mem::replace(&mut self.is_shared, is_shared) != is_shared {
            // The list of the other kind of group is of no use.
            (fetched.ids, fetched.rest) = (Vec::new(), None);
        }
    }

    pub(super) async fn fetch_early(
        &mut self,
        task: &Task,
        group: &Group,
        batch: &Batch,
        fetched: &mut Fetched,
    ) -> Result<(), Failure> {
        let can_tell = !self.is_gated && fetched.count == 0 && batch.has_taker();
        let Some(is_shared) = self.is_shared.filter(|_| can_tell) else { return Ok(()) };
        let committed = task.state().queues.of(group).committed.len();
        let wanted = batch.takers().map(|call| {
            let holding = call.reports.holding.len();
            match (is_shared, call.held_max) {
                // Such a list also names the messages that are held.
                (false, _) => call.limit + holding + call.reports.ends(),
                (true, 0) => call.limit,
                (true, held_max) => call.limit.min((held_max + committed).saturating_sub(holding)),
            }
        });
        let wanted = wanted.sum();
        self.fetch(task, group, batch, wanted, fetched).await
    }

    /// Gets this number of further candidates: prefetched ones, and the rest from the store.
    pub(super) async fn fetch(
        &mut self,
        task: &Task,
        group: &Group,
        batch: &Batch,
        wanted: usize,
        fetched: &mut Fetched,
    ) -> Result<(), Failure> {
        let now_ms = time(task).await? / NS_PER_MS;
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
            self.look_up = self.prefetch.look_up(task).await;
            return Ok(());
        }
        // Without reservations, each fetch begins at the first message again.
        let again = if is_shared { 0 } else { std::mem::take(&mut fetched.ids).len() };
        self.fetch_from_store(task, group, batch, missing + again, fetched).await
    }

    async fn fetch_from_store(
        &mut self,
        task: &Task,
        group: &Group,
        batch: &Batch,
        wanted: usize,
        fetched: &mut Fetched,
    ) -> Result<(), Failure> {
        let keys: BTreeSet<_> = batch.held_by_pools().filter_map(ids::ordering_key).collect();
        let mut request = self.request(task, group).await?;
        request.limit = u32::try_from(wanted + self.prefetch.size()).unwrap_or(u32::MAX);
        request.reserved_until_ms = request.now_ms + reserved_ms(batch);
        request.lanes = keys.into_iter().filter(|_| request.is_shared).map(Into::into).collect();
        request.reads = self.reads_along(task, group, batch, fetched)?;
        let reservation = request.reserved_until_ms;
        let mut answer = self.send(task, group, request, false).await?;
        self.prefetch.keep(&mut answer, self.look_up.as_ref(), wanted, reservation);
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
    fn reads_along(
        &self,
        task: &Task,
        group: &Group,
        batch: &Batch,
        fetched: &Fetched,
    ) -> Result<ReadsAlong, Failure> {
        let node = &task.shared.node;
        let may_lag = batch.has_changed && task.state().log_scans.are_catching_up();
        let mut keys = match node.mode().looks_up_each_read() {
            true => expected_keys(group, batch, &fetched.ids)?,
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
        self.releases.extend(self.prefetch.cancel().into_iter().map(free));
    }

    pub(super) async fn poll(
        &mut self,
        task: &Task,
        group: &Group,
    ) -> Result<Option<Rest>, Failure> {
        let request = self.request(task, group).await?;
        let is_idle = task.state().hints.arrive_for(Reach::Work);
        Ok(rest_of(&self.send(task, group, request, is_idle).await?))
    }

    /// Lets the store add those of these messages that the list lacks. Returns whether a message may be free.
    pub(super) async fn take_in(
        &mut self,
        task: &Task,
        group: &Group,
        ids: Vec<String>,
    ) -> Result<bool, Failure> {
        if ids.is_empty() {
            return Ok(false);
        }
        let examine = |id| Verdict { id, ticket: 0, finding: Finding::Gone };
        self.releases.extend(ids.into_iter().map(examine));
        Ok(self.poll(task, group).await?.is_none_or(|rest| rest.has_more))
    }

    pub(super) fn release(&mut self, reasons: impl IntoIterator<Item = (String, Finding)>) {
        for (id, finding) in reasons {
            if let Some(ticket) = self.reservations.remove(&id) {
                self.releases.push(Verdict { id, ticket, finding });
            }
        }
    }

    /// Prefetched messages wait a moment for the next request, if the batch `goes_on`.
    pub(super) async fn end_batch(
        &mut self,
        task: &Task,
        group: &Group,
        fetched: Fetched,
        goes_on: bool,
    ) {
        if self.is_shared == Some(true) {
            self.release(fetched.ids.into_iter().map(|id| (id, Finding::Free)));
        }
        self.reservations.clear();
        self.is_covered = fetched.is_covered;
        if goes_on {
            self.give_back(task, group).await;
            self.prefetch.end_batch(task.now().elapsed);
            let until = task.now().elapsed + SHORT_JOB;
            if self.prefetch.is_empty() || task.wait(until, |it| it.queues.has_work(group)).await {
                return;
            }
        }
        self.cancel_prefetch();
        self.give_back(task, group).await;
    }

    async fn give_back(&mut self, task: &Task, group: &Group) {
        if !self.releases.is_empty()
            && let Err(failure) = self.poll(task, group).await
        {
            // The reservations end by themselves.
            tracing::debug!(group = group.name, "messages are not given back: {}", failure.detail);
        }
        self.look_up = None;
    }

    async fn request(&mut self, task: &Task, group: &Group) -> Result<Pick, Failure> {
        Ok(Pick {
            is_shared: self.is_shared.unwrap_or_default(),
            verdicts: std::mem::take(&mut self.releases),
            ..request(group, Purpose::Take, time(task).await?)
        })
    }

    async fn send(
        &mut self,
        task: &Task,
        group: &Group,
        request: Pick,
        is_idle: bool,
    ) -> Result<Picked, Failure> {
        let (mut answer, look_up) = ask(task, request, is_idle).await?;
        self.look_up = look_up;
        // The node that has handled these may have ended before it removed them.
        task.state().queues.untidy.note(&group.topic, std::mem::take(&mut answer.handled));
        Ok(answer)
    }
}
