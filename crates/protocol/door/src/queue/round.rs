//! One round of a group: reads records and fetches candidates until the [rules](super::rules) can decide, and commits the decision.
//!
//! The commit guards the records that say who holds its messages. So the store orders the rounds that deal with one message, and no
//! two consumers hold it.

use std::time::Duration;

use futures_util::future::join;

use super::batch::{Batch, Outcome};
use super::change::{Tries, has_guards};
use super::group::Group;
use super::records::{Reads, Records};
use super::rules::{self, Decision, Input, Stop};
use super::source::Source;
use super::{dead_letters, receipts, removal, time};
use crate::task::Task;
use aft_api::v1::Failure;

pub(super) struct Round<'a> {
    reads: Reads<'a>,
    source: &'a mut Source,
    batch: &'a Batch,
    /// The records are younger than a log scan that has followed the requests.
    is_fresh: bool,
    /// The time of the records, by the store's clock and as [`Now::elapsed`](aft_node::Now::elapsed).
    now_ns: u64,
    began: Duration,
}

impl<'a> Round<'a> {
    pub(super) fn new(
        task: &'a Task,
        group: &'a Group,
        source: &'a mut Source,
        batch: &'a Batch,
        tries: &'a mut Tries,
    ) -> Self {
        let reads = Reads { task, group, tries };
        Self { reads, source, batch, is_fresh: false, now_ns: 0, began: Duration::ZERO }
    }

    pub(super) async fn run(mut self) -> Result<Outcome, Failure> {
        let Reads { task, group, .. } = self.reads;
        self.source.fetch_early(task, group, self.batch).await?;
        let mut records = self.read().await?;
        loop {
            let decision = match self.decide(&records) {
                Ok(decision) => decision,
                Err(Stop::Failed(failure)) => return Err(failure),
                Err(Stop::Needs(need)) => {
                    self.reads.supply(&mut records, need).await?;
                    continue;
                }
                Err(Stop::MayLag) => {
                    records = self.refresh().await?;
                    continue;
                }
            };
            let Some(demand) = &decision.demand else {
                return self.commit(&records, decision).await;
            };
            self.source.release(task, group, &decision);
            if self.source.fetch(task, group, self.batch, demand).await? {
                records = self.read_again().await?;
            }
        }
    }

    /// Whether other nodes may have made commits that this one does not know.
    fn may_lag(&self) -> bool {
        let node = &self.reads.task.shared.node;
        node.shares_store && !node.mode().looks_up_each_read()
    }

    fn decide(&self, records: &Records) -> Result<Decision, Stop> {
        let Reads { task, group, .. } = self.reads;
        let fetched = &self.source.fetched;
        let (may_fetch, position) =
            (fetched.may_go_on(task), self.source.position(task, self.now_ns));
        let queues = &mut task.state().queues;
        let (door, queue) = (queues.door, queues.of(group));
        rules::decide(&Input {
            group,
            batch: self.batch,
            records,
            fetched,
            position,
            may_fetch,
            now_ns: self.now_ns,
            door,
            committed: &queue.committed,
            bound: &queue.bound,
            shares_store: task.shared.node.shares_store,
            has_guards: has_guards(task),
            may_lack_deliveries: self.may_lag() && !self.is_fresh,
            may_lack_candidates: self.may_lag() && !fetched.is_covered,
            dead_bytes_max: task.shared.node.txn_bytes_max / 4,
        })
    }

    async fn read(&mut self) -> Result<Records, Failure> {
        let (task, batch) = (self.reads.task, self.batch);
        let look_up = self.source.take_look_up();
        self.reads.tries.prepare(task).await?;
        self.reads.tries.use_look_up(task, look_up).await?;
        let mut records = self.read_group().await?;
        let may_mislead = batch.new_calls().any(|call| records.may_mislead(task, call));
        // Without the log, an empty result says nothing. But reports and renewals must not wait for the log.
        let may_wait = batch.has_taker() && !batch.has_reports();
        let is_blind = may_wait && task.state().is_log_stuck();
        let may_lack_declaration =
            may_wait && self.source.needs_declaration() && !records.declaration.shared;
        if self.may_lag() && !self.is_fresh && (may_mislead || is_blind || may_lack_declaration) {
            self.scan_log().await?;
            records = self.read_group().await?;
        }
        self.source.begin(&records);
        (self.now_ns, self.began) = (time(task).await?, task.now().elapsed);
        Ok(records)
    }

    async fn read_group(&mut self) -> Result<Records, Failure> {
        let may_have_holders = !self.reads.task.state().queues.of(self.reads.group).has_only_state;
        self.reads.group(self.batch, &self.source.fetched.ids, may_have_holders).await
    }

    async fn read_again(&mut self) -> Result<Records, Failure> {
        self.reads.tries.forget_reads(self.reads.task).await;
        self.read().await
    }

    async fn scan_log(&mut self) -> Result<(), Failure> {
        self.reads.task.refresh().await?;
        (self.is_fresh, self.source.fetched.is_covered) = (true, true);
        Ok(())
    }

    async fn refresh(&mut self) -> Result<Records, Failure> {
        self.scan_log().await?;
        self.read_again().await
    }

    async fn commit(
        &mut self,
        records: &Records,
        mut decision: Decision,
    ) -> Result<Outcome, Failure> {
        let Reads { task, group, .. } = self.reads;
        let mut change = std::mem::take(&mut decision.change);
        let acknowledged = decision.acknowledged.iter().cloned().collect();
        let untidy = removal::acknowledge(task, group, acknowledged, &mut change).await?;
        receipts::note_lost(task, group, &decision.lost, &mut change, self.reads.tries).await?;
        for letter in std::mem::take(&mut decision.dead_letters) {
            dead_letters::add(task, group, &records.declaration, letter, &mut change).await?;
        }
        // A handler must see what was acknowledged before its message. The scan for that runs beside the commit.
        let needs_scan = self.may_lag() && self.lacks_scan(&decision);
        let scan = async { if needs_scan { task.refresh().await } else { Ok(()) } };
        let (scanned, committed) = join(scan, self.reads.tries.commit(task, change)).await;
        committed?;
        self.source.settle(task, group, &decision);
        self.note_commit(records, &decision, untidy);
        scanned?;
        self.source.fetched.is_covered |= needs_scan;
        Ok(self.outcome(records, decision))
    }

    fn lacks_scan(&self, decision: &Decision) -> bool {
        let is_covered = self.source.fetched.is_covered;
        let has_scanned = self.is_fresh || self.source.fetched.has_scanned;
        decision.replies.iter().any(|reply| {
            // The previous message of a key may have been acknowledged long after the source found this one.
            let has_key = reply.messages.iter().any(|message| !message.key.is_empty());
            let is_repeated = reply.messages.len() > reply.receipts.len();
            !reply.messages.is_empty() && (!is_covered || !has_scanned && (has_key || is_repeated))
        })
    }

    fn note_commit(&self, records: &Records, decision: &Decision, untidy: Vec<String>) {
        let (group, mut state) = (self.reads.group, self.reads.task.state());
        let queue = state.queues.of(group);
        for id in decision.settled.iter().chain(decision.lost.iter().map(|receipt| &receipt.id)) {
            queue.committed.remove(id);
        }
        let has_moved_all = queue.has_only_state || self.batch.has_taker();
        queue.has_only_state = records.declaration.limit > 0 && has_moved_all;
        state.queues.untidy.note(&group.topic, untidy);
        if decision.renews_group {
            state.queues.untidy.walk(&group.topic);
        }
    }

    fn outcome(&self, records: &Records, decision: Decision) -> Outcome {
        let consumers = &decision.state.consumers;
        let next_change = decision.next_change_ns.map(|at_ns| {
            // Both clocks tick on their own, so the time must not be just short of the change.
            self.began + Duration::from_nanos(at_ns.saturating_sub(self.now_ns).max(100_000))
        });
        let has_records =
            super::source::has_lease_records(self.reads.task) && records.declaration.shared;
        Outcome {
            consumers: consumers.iter().map(|one| one.name.clone()).collect(),
            looked_for: has_records.then(|| records.consumers.keys().cloned().collect()),
            has_pool: consumers.iter().any(|one| one.is_pool),
            is_paused: records.pause.is_some(),
            next_change,
            replies: decision.replies,
        }
    }
}
