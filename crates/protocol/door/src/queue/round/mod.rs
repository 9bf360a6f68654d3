//! One round of a group: takes the reports of its consumers, ends leases, delivers messages, and commits all of that at once.
//!
//! The commit guards the records that say who holds its messages. So the store orders the rounds that deal with one message, and no
//! two consumers hold it.

mod deliveries;
mod listed;
mod messages;
mod offered;
mod pools;
mod reports;
mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::change::{Change, Tries, has_guards};
use super::group::{GROUP_LIFETIME, Group, Receipt};
use super::idle::Idle;
use super::picks::Picks;
use super::reader::Reader;
use super::registry::Departure;
use super::request::Call;
use super::{receipts, removal, time};
use crate::records::{Consumer, GroupState};
use crate::task::{Task, TaskId};
use aft_api::v1::{Failure, QueuedMessage};
use aft_node::{Lifetime, NewValue};
use deliveries::Budget;
use listed::{Listed, Next};
use messages::Progress;
pub(super) use offered::take_offer;
use stored::Stored;
pub(super) use stored::reads_along;

/// How often a consumer renews the lifetime of its group.
const RENEWED_EACH: Duration = Duration::from_secs(3_600);

/// What finds the messages of a group, and is kept between its rounds.
#[derive(Default)]
pub(super) struct Finder {
    /// On a store with ready lists, only its window is used.
    pub(super) reader: Reader,
    pub(super) picks: Picks,
    pub(super) idle: Option<Idle>,
}

/// What a round serves.
pub(super) struct Batch {
    pub(super) tickets: Vec<Ticket>,
    pub(super) departures: Vec<Departure>,
    /// A commit or a hint has concerned the group since the last batch.
    pub(super) is_stirred: bool,
    /// The id of a message that is on [offer](super::offers).
    pub(super) offer: Option<String>,
}

/// A request in a round.
pub(super) struct Ticket {
    pub(super) task: TaskId,
    pub(super) call: Arc<Call>,
    /// No earlier round has taken the request's reports.
    pub(super) is_new: bool,
    /// The request waits for messages.
    pub(super) takes: bool,
    /// The end of that wait.
    pub(super) until: Duration,
}

/// What a round has for one request.
#[derive(Default, Clone)]
pub(super) struct Reply {
    pub(super) messages: Vec<QueuedMessage>,
    /// The deliveries that have begun in this round.
    pub(super) receipts: Vec<Receipt>,
    pub(super) lost: Vec<String>,
    /// The receipts of a pool whose deliveries have ended.
    pub(super) ended: Vec<String>,
    /// A message is left that waits for the end of one that the pool holds.
    pub(super) is_held_up: bool,
    /// A message is left that the consumer must wait for.
    pub(super) is_blocked: bool,
    /// The round has not looked at all messages.
    pub(super) is_unfinished: bool,
}

impl Reply {
    /// Whether the consumer has nothing to do, and nothing to wait for.
    pub(super) fn is_empty(&self) -> bool {
        let has_reason = self.is_held_up || self.is_blocked || self.is_unfinished;
        self.messages.is_empty() && self.lost.is_empty() && self.ended.is_empty() && !has_reason
    }
}

#[derive(Clone)]
pub(super) struct Outcome {
    /// One reply for each ticket.
    pub(super) replies: Vec<Reply>,
    /// The names of the stored consumers.
    pub(super) consumers: BTreeSet<String>,
    /// The consumers whose records the round has looked for, if consumers have records of their own.
    pub(super) looked_for: Option<BTreeSet<String>>,
    pub(super) has_pool: bool,
    /// When a lease, a pause or a delay ends, as [`Now::elapsed`](aft_node::Now::elapsed).
    pub(super) next_change: Option<Duration>,
}

impl Batch {
    pub(super) fn has_taker(&self) -> bool {
        self.tickets.iter().any(|ticket| ticket.takes)
    }

    /// Whether all requests wait for messages, and say nothing about any.
    pub(super) fn only_waits(&self) -> bool {
        let only_waits = |ticket: &Ticket| {
            let (call, reports) = (&ticket.call, &ticket.call.reports);
            let is_silent = !ticket.is_new || reports.ends() == 0;
            ticket.takes && !call.wait.is_zero() && is_silent && reports.holding.is_empty()
        };
        self.departures.is_empty() && self.tickets.iter().all(only_waits)
    }

    /// The names in the requests and the departures.
    pub(super) fn consumers(&self) -> impl Iterator<Item = &String> {
        let asking = self.tickets.iter().map(|ticket| &ticket.call.consumer);
        let departed = self.departures.iter().map(|departure| &departure.consumer);
        asking.chain(departed).filter(|name| !name.is_empty())
    }

    /// The messages that the new requests name.
    fn reported_ids(&self) -> impl Iterator<Item = &String> {
        self.new_calls().flat_map(|call| {
            call.reports.receipts().map(|receipt| &receipt.id).chain(&call.reports.acknowledged)
        })
    }

    fn has_reports(&self) -> bool {
        let reports = |call: &Call| call.limit == 0 || call.reports.ends() > 0;
        !self.departures.is_empty() || self.new_calls().any(reports)
    }

    fn new_calls(&self) -> impl Iterator<Item = &Call> {
        self.tickets.iter().filter(|ticket| ticket.is_new).map(|ticket| &*ticket.call)
    }
}

struct Round<'a> {
    task: &'a Task,
    group: &'a Group,
    finder: &'a mut Finder,
    tries: &'a mut Tries,
    now_ns: u64,
    /// The same moment as `now_ns`.
    began: Duration,
    stored: Stored,
    state: GroupState,
    change: Change,
    /// What the round knows of messages, including its own changes.
    progress: BTreeMap<String, Progress>,
    payloads: BTreeMap<String, Option<Bytes>>,
    acknowledged: Vec<String>,
    /// The messages whose deliveries end because their own consumers have acknowledged them.
    settled: BTreeSet<String>,
    has_swept: bool,
    /// The messages whose entries in the window rest on this round's commit.
    touched: Vec<String>,
    /// The messages that consumers hold, and their lanes.
    held: BTreeSet<String>,
    busy_lanes: BTreeSet<String>,
    /// The messages whose deliveries begin in this round.
    handed_out: BTreeSet<String>,
    listed: Listed,
    budget: Budget,
    next_change_ns: Option<u64>,
}

pub(super) async fn run(
    task: &Task,
    group: &Group,
    finder: &mut Finder,
    batch: &Batch,
    tries: &mut Tries,
) -> Result<Outcome, Failure> {
    let has_list = task.shared.node.has_ready_lists();
    let mut wanted = finder.picks.expected_of(task, group, batch).filter(|_| has_list);
    loop {
        // The reads must be younger than the pick. Otherwise the list could be told of a hold that has ended.
        if let Some(count) = wanted {
            finder.picks.pick(task, group, batch, count).await?;
        }
        let stored = read(task, group, &mut finder.picks, batch, tries).await?;
        let is_shared = Some(stored.declaration.shared);
        if std::mem::replace(&mut finder.picks.is_shared, is_shared) != is_shared {
            // The list of the other kind of group is of no use.
            finder.picks.tickets.clear();
            finder.picks.last = None;
        }
        let mut round = Round::new(task, group, finder, tries, stored, time(task).await?);
        match round.run(batch).await {
            Ok(Ok(outcome)) => return Ok(outcome),
            Ok(Err(Again(more))) => wanted = more,
            Err(failure) => {
                round.restore_window();
                return Err(failure);
            }
        }
        tries.forget_reads(task).await;
    }
}

/// A round has committed nothing, and must begin again: after a pick of this number of messages, or after a log scan.
struct Again(Option<usize>);

async fn read(
    task: &Task,
    group: &Group,
    picks: &mut Picks,
    batch: &Batch,
    tries: &mut Tries,
) -> Result<Stored, Failure> {
    let early = picks.early.take();
    tries.prepare(task).await?;
    tries.use_look_up(task, early).await?;
    let stored = Stored::read(task, group, batch, picks, tries).await?;
    let may_lag = task.shared.node.shares_store && task.shared.node.mode().hears_of_commits();
    let may_mislead = batch.new_calls().any(|call| stored.may_mislead(task, call));
    // Without the log, an empty result says nothing. But reports and renewals must not wait for the log.
    let may_wait = batch.has_taker() && !batch.has_reports();
    let is_blind = may_wait && task.state().is_log_stuck();
    // A node that has not heard of a shared group's declaration would replace the group's ready list with each pick.
    let is_first = task.shared.node.has_ready_lists() && picks.is_shared.is_none();
    let may_lack_declaration = may_wait && is_first && !stored.declaration.shared;
    if !may_lag || !(may_mislead || is_blind || may_lack_declaration) {
        return Ok(stored);
    }
    task.refresh().await?;
    Stored::read(task, group, batch, picks, tries).await
}

impl<'a> Round<'a> {
    fn new(
        task: &'a Task,
        group: &'a Group,
        finder: &'a mut Finder,
        tries: &'a mut Tries,
        stored: Stored,
        now_ns: u64,
    ) -> Self {
        Self {
            task,
            group,
            finder,
            tries,
            now_ns,
            began: task.now().elapsed,
            state: stored.state.clone(),
            stored,
            change: Change::default(),
            progress: BTreeMap::new(),
            payloads: BTreeMap::new(),
            acknowledged: Vec::new(),
            settled: BTreeSet::new(),
            has_swept: false,
            touched: Vec::new(),
            held: BTreeSet::new(),
            busy_lanes: BTreeSet::new(),
            handed_out: BTreeSet::new(),
            listed: Listed::default(),
            budget: Budget::default(),
            next_change_ns: None,
        }
    }

    async fn run(&mut self, batch: &Batch) -> Result<Result<Outcome, Again>, Failure> {
        if self.has_list() {
            self.take_picks();
        } else if batch.has_taker() {
            self.finder.reader.begin(self.task, self.group, self.state.floor_ns, self.now_ns);
        }
        for departure in &batch.departures {
            self.depart(departure).await?;
        }
        let mut replies = Vec::new();
        for ticket in &batch.tickets {
            let mut reply = Reply::default();
            if ticket.is_new {
                self.report(ticket, &mut reply).await?;
            }
            replies.push(reply);
        }
        if batch.has_taker() {
            self.deliver(batch, &mut replies).await?;
        }
        for (ticket, reply) in batch.tickets.iter().zip(&mut replies) {
            reply.ended = self.ended_of(&ticket.call);
        }
        self.drop_idle_consumers();
        if let Next::Again(wanted) = self.next_step().await? {
            return Ok(Err(Again(wanted)));
        }
        self.commit(batch).await?;
        self.end_picks();
        batch.note_offer_in(&mut replies);
        Ok(Ok(self.outcome(replies)))
    }

    fn outcome(&self, replies: Vec<Reply>) -> Outcome {
        let consumers = self.state.consumers.iter().map(|one| one.name.clone()).collect();
        let next_change = self.next_change_ns.map(|at_ns| {
            // Both clocks tick on their own, so the time must not be just short of the change.
            self.began + Duration::from_nanos(at_ns.saturating_sub(self.now_ns).max(100_000))
        });
        let has_pool = self.state.consumers.iter().any(|one| one.is_pool);
        let has_records = self.has_list() && self.stored.declaration.shared;
        let looked_for = has_records.then(|| self.stored.looked_for());
        Outcome { replies, consumers, looked_for, has_pool, next_change }
    }

    async fn commit(&mut self, batch: &Batch) -> Result<(), Failure> {
        let (task, group) = (self.task, self.group);
        let ids = std::mem::take(&mut self.acknowledged);
        let untidy = removal::acknowledge(task, group, ids, &mut self.change).await?;
        let lost = self.lost_receipts();
        receipts::note_lost(task, group, &lost, &mut self.change, self.tries).await?;
        let has_listed = batch.has_taker() && !self.has_list();
        let moves_floor =
            has_listed && self.finder.reader.note_position(task, &mut self.state, self.now_ns);
        self.write_consumers(moves_floor)?;
        // On a shared store, only the guards show that the receipts were judged by the latest records.
        for call in batch.new_calls().filter(|call| call.reports.receipts().next().is_some()) {
            self.rely_on_record(&call.consumer)?;
        }
        for id in batch.reported_ids() {
            self.rely_on_hold(id)?;
        }
        let has_receipts = batch.new_calls().any(|call| call.reports.receipts().next().is_some());
        if self.change.has_writes() || has_receipts && task.shared.node.shares_store {
            self.change.guard(group.state_key()?, self.stored.state_value.clone());
            self.change.guard(group.declaration_key()?, self.stored.declaration_value.clone());
        }
        let goes_on = |call: &Call| !call.closes && !call.is_by_receipt();
        let renews = batch.new_calls().any(goes_on) && self.stored.is_due_for_renewal(task);
        if renews {
            // This never writes the declaration, which this node may not know yet.
            let lifetime = Lifetime::For(GROUP_LIFETIME);
            self.change.write(group.key()?, NewValue { value: Bytes::new(), lifetime });
        }
        self.tries.commit(task, std::mem::take(&mut self.change)).await?;
        let mut state = task.state();
        let committed = &mut state.queues.of(group).committed;
        for id in self.settled.iter().chain(lost.iter().map(|receipt| &receipt.id)) {
            committed.remove(id);
        }
        state.queues.untidy.note(&group.topic, untidy);
        if renews {
            state.queues.untidy.walk(&group.topic);
        }
        Ok(())
    }

    /// The deliveries that this round has ended otherwise than by their consumer's acknowledgement.
    fn lost_receipts(&self) -> Vec<Receipt> {
        fn receipts_in(state: &GroupState) -> impl Iterator<Item = (&String, u32)> {
            // A loop of Receive steps gets no receipts.
            let consumers = state.consumers.iter().filter(|one: &&Consumer| !one.is_receive);
            consumers.flat_map(|one| &one.held).map(|held| (&held.message_id, held.number))
        }
        let kept: BTreeSet<_> = receipts_in(&self.state).collect();
        let ended = receipts_in(&self.stored.state).filter(|one| !kept.contains(one));
        let lost = ended.filter(|(id, _)| !self.settled.contains(*id));
        lost.map(|(id, number)| Receipt { id: id.clone(), number }).collect()
    }

    /// The lifetime of the state and the histories. Without them, a new delivery would get the receipt of an earlier one. So they
    /// last as long as a declared group does, if guards keep a round from writing them after the group's removal.
    fn lifetime_of_records(&self) -> Lifetime {
        match self.stored.declaration_value.is_some() && has_guards(self.task) {
            true => Lifetime::Unlimited,
            false => Lifetime::For(GROUP_LIFETIME),
        }
    }

    /// Takes back what a round without a commit has done to the window.
    fn restore_window(&mut self) {
        for id in &self.touched {
            self.finder.reader.window.insert(id);
            self.finder.reader.window.set_pause(id, None);
        }
    }

    fn expect_change_at(&mut self, at_ns: u64) {
        self.next_change_ns = Some(self.next_change_ns.map_or(at_ns, |other| other.min(at_ns)));
    }
}
