//! One round of a group: reads records and fetches candidates until the [rules](super::rules) can decide, and commits the decision.
//!
//! The commit guards the records that say who holds its messages. So the store orders the rounds that deal with one message, and no
//! two consumers hold it.

use std::time::Duration;

use futures_util::future::join;

use super::access::{Context, Result};
use super::batch::{Batch, Outcome};
use super::change::Tries;
use super::dead_letters::{DeadLetters, guard_letters, new_letter_id};
use super::records::{Need, Reads, Records};
use super::rules::{self, Decision, Input};
use super::source::Source;
use super::{receipts, removal};

struct Round<'a> {
    reads: Reads<'a>,
    source: &'a mut Source,
    batch: &'a Batch,
    /// The records are younger than a log scan that has followed the requests.
    is_fresh: bool,
    /// The time of the records, by the store's clock and as [`Now::elapsed`](aft_node::Now::elapsed).
    now_ns: u64,
    began: Duration,
}

pub(super) async fn run(cx: Context<'_>, source: &mut Source, batch: &Batch) -> Result<Outcome> {
    let reads = Reads { cx, tries: Tries::new(cx.task), records: Records::default() };
    let mut round =
        Round { reads, source, batch, is_fresh: false, now_ns: 0, began: Duration::ZERO };
    loop {
        let outcome = round.try_once().await;
        if let Some(outcome) = round.reads.tries.end(outcome).await? {
            return Ok(outcome);
        }
    }
}

impl Round<'_> {
    async fn try_once(&mut self) -> Result<Outcome> {
        let (cx, batch) = (self.reads.cx, self.batch);
        self.is_fresh = false;
        self.source.fetch(cx, batch, None).await?;
        self.read().await?;
        loop {
            match self.decide() {
                Err(Need::Progress(ids)) => self.reads.progress(ids).await?,
                Err(Need::Payloads(ids)) => self.reads.payloads(&ids).await?,
                Err(Need::Presence(ids)) => self.reads.presence(ids).await?,
                Err(Need::Holders) => self.reads.records.holders = Some(cx.holders().await?),
                Err(Need::LetterId(id, count)) => {
                    let letter_id = new_letter_id(cx, &id, count).await;
                    self.reads.records.letter_ids.insert(id, letter_id);
                }
                Err(Need::LogScan) => {
                    self.scan_log().await?;
                    self.read_again().await?;
                }
                Ok(decision) => {
                    let Some(demand) = &decision.demand else { return self.commit(decision).await };
                    self.source.release(cx, &decision);
                    if self.source.fetch(cx, batch, Some(demand)).await? {
                        self.read_again().await?;
                    }
                }
            }
        }
    }

    fn decide(&self) -> Result<Decision, Need> {
        let (Context { task, group }, fetched) = (self.reads.cx, &self.source.fetched);
        let (may_fetch, door) = (fetched.may_go_on(task), task.state().queues.door);
        let grace_end_ns = self.grace_end_ns();
        let queue = self.reads.cx.queue();
        rules::decide(&Input {
            group,
            batch: self.batch,
            records: &self.reads.records,
            fetched,
            position: self.source.position(task, self.now_ns),
            may_fetch,
            conflicts: self.reads.tries.conflicts,
            now_ns: self.now_ns,
            grace_end_ns,
            door,
            committed: &queue.committed,
            bound: &queue.bound,
            node: &task.shared.node,
            may_lack_deliveries: task.may_lag() && !self.is_fresh,
            may_lack_candidates: task.may_lag() && !fetched.is_covered,
        })
    }

    fn grace_end_ns(&self) -> u64 {
        let now = self.reads.cx.task.now().elapsed;
        let Some(end) = self.reads.cx.queue().outage.grace_end(now) else { return 0 };
        let left_ns = u64::try_from(end.saturating_sub(self.began).as_nanos()).unwrap_or(0);
        self.now_ns.saturating_add(left_ns)
    }

    async fn read(&mut self) -> Result<()> {
        let (task, batch) = (self.reads.cx.task, self.batch);
        let look_up = self.source.fetched.look_up.take();
        self.reads.tries.prepare().await?;
        self.reads.tries.use_look_up(look_up).await?;
        self.reads.group(batch, self.source).await?;
        let may_mislead = batch.new_calls().any(|call| self.reads.records.may_mislead(task, call));
        // Without the log, an empty result says nothing. But reports and renewals must not wait for the log.
        let may_wait = batch.has_taker() && !batch.has_reports();
        let is_blind = may_wait && task.state().is_log_stuck();
        let may_lack_declaration =
            may_wait && self.source.needs_declaration() && !self.reads.records.declaration.shared;
        if task.may_lag() && !self.is_fresh && (may_mislead || is_blind || may_lack_declaration) {
            self.scan_log().await?;
            self.reads.group(batch, self.source).await?;
        }
        self.source.begin(&self.reads.records);
        (self.now_ns, self.began) = (task.time().await?, task.now().elapsed);
        Ok(())
    }

    async fn read_again(&mut self) -> Result<()> {
        self.reads.tries.forget_reads().await;
        self.read().await
    }

    async fn scan_log(&mut self) -> Result<()> {
        self.reads.cx.task.refresh().await?;
        (self.is_fresh, self.source.fetched.is_covered) = (true, true);
        Ok(())
    }

    async fn commit(&mut self, mut decision: Decision) -> Result<Outcome> {
        let (cx, mut change) = (self.reads.cx, std::mem::take(&mut decision.change));
        // Only the record of the ended job leads to its letter. So the letter moves first, and a round that fails repeats this.
        for letter_id in &decision.recalled_letters {
            let topic = self.reads.records.declaration.dead_letter_topic.clone();
            DeadLetters { cx, topic }.recall(letter_id).await?;
        }
        let dropped = self.batch.new_calls().flat_map(|call| &call.reports.dropped);
        let counted = dropped.filter(|id| decision.acknowledged.contains(*id)).collect();
        guard_letters(cx, counted, &mut change).await?;
        let acknowledged = decision.acknowledged.iter().cloned().collect();
        let untidy = removal::acknowledge(cx, acknowledged, &mut change).await?;
        receipts::note_lost(&mut self.reads, &decision.lost, &mut change).await?;
        for letter in std::mem::take(&mut decision.dead_letters) {
            letter.add(cx, &self.reads.records.declaration.dead_letter_topic, &mut change).await;
        }
        // A handler must see what was acknowledged before its message. The scan for that runs beside the commit.
        let needs_scan = cx.task.may_lag() && self.lacks_scan(&decision);
        let scan = async { if needs_scan { cx.task.refresh().await } else { Ok(()) } };
        let (scanned, committed) = join(scan, self.reads.tries.commit(change)).await;
        committed?;
        self.source.settle(cx, &decision);
        self.note_commit(&decision, untidy);
        scanned?;
        self.source.fetched.is_covered |= needs_scan;
        Ok(self.outcome(decision))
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

    fn note_commit(&self, decision: &Decision, untidy: Vec<String>) {
        let (group, mut state) = (self.reads.cx.group, self.reads.cx.task.state());
        let queue = state.queues.of(group);
        for id in decision.settled.iter().chain(decision.lost.iter().map(|receipt| &receipt.id)) {
            queue.committed.remove(id);
        }
        for job in &decision.overdue {
            tracing::warn!(
                event = "outbox.job_overdue",
                topic = group.topic,
                group = group.name(),
                "the job of the message {} on {:?} is overdue: it keeps its place until it ends",
                job.id,
                job.host
            );
        }
        queue.has_pool = decision.state.consumers.iter().any(|one| one.is_pool);
        let has_moved_all = queue.has_only_state || self.batch.has_taker();
        queue.has_only_state = self.reads.records.declaration.limit > 0 && has_moved_all;
        state.queues.untidy.note(&group.topic, untidy);
        if decision.renews_group {
            state.queues.untidy.walk(&group.topic);
        }
    }

    fn outcome(&self, decision: Decision) -> Outcome {
        let (records, consumers) = (&self.reads.records, &decision.state.consumers);
        let next_change = decision.next_change_ns.map(|at_ns| {
            // Both clocks tick on their own, so the time must not be just short of the change.
            self.began + Duration::from_nanos(at_ns.saturating_sub(self.now_ns).max(100_000))
        });
        let has_records = self.source.finds_holders() && records.declaration.shared;
        Outcome {
            consumers: consumers.iter().map(|one| one.name.clone()).collect(),
            looked_for: has_records.then(|| records.consumers.keys().cloned().collect()),
            is_paused: records.pause.is_some(),
            next_change,
            replies: decision.replies,
        }
    }
}
