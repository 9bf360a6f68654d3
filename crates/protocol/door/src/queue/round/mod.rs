//! One round of a group: takes the reports of its consumers, ends leases, delivers messages, and commits all of that at once.
//!
//! The commit guards the group's state. So the store orders the rounds of all nodes, and no two consumers hold one message.

mod deliveries;
mod messages;
mod pools;
mod reports;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::change::{Change, Tries, has_guards};
use super::group::{GROUP_LIFETIME, Group, Receipt};
use super::reader::Reader;
use super::registry::Departure;
use super::request::Call;
use super::{partial_loss, receipts, record_in, removal, time, value_of};
use crate::failure::mismatch;
use crate::records::{Consumer, Declaration, GroupState};
use crate::task::{Task, TaskId};
use aft_api::v1::{Failure, QueuedMessage};
use aft_node::{Lifetime, NewValue, ReadValue};
use deliveries::Budget;
use messages::Progress;

/// How often a consumer renews the lifetime of its group.
const RENEWED_EACH: Duration = Duration::from_secs(3_600);

/// What a round serves.
pub(super) struct Batch {
    pub(super) tickets: Vec<Ticket>,
    pub(super) departures: Vec<Departure>,
}

/// A request in a round.
pub(super) struct Ticket {
    pub(super) task: TaskId,
    pub(super) call: Arc<Call>,
    /// No earlier round has taken the request's reports.
    pub(super) is_new: bool,
    /// The request waits for messages.
    pub(super) takes: bool,
}

/// What a round has for one request.
#[derive(Default)]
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

pub(super) struct Outcome {
    /// One reply for each ticket.
    pub(super) replies: Vec<Reply>,
    /// The names in the group's state.
    pub(super) consumers: BTreeSet<String>,
    pub(super) has_pool: bool,
    /// When a lease, a pause or a delay ends, as [`Now::elapsed`](aft_node::Now::elapsed).
    pub(super) next_change: Option<Duration>,
}

impl Batch {
    pub(super) fn has_taker(&self) -> bool {
        self.tickets.iter().any(|ticket| ticket.takes)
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
    reader: &'a mut Reader,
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
    budget: Budget,
    next_change_ns: Option<u64>,
}

/// The records of a group before a round.
struct Stored {
    own: ReadValue,
    declaration_value: Option<Bytes>,
    declaration: Declaration,
    state_value: Option<Bytes>,
    state: GroupState,
}

impl Stored {
    async fn read(task: &Task, group: &Group) -> Result<Self, Failure> {
        let keys = vec![group.key()?, group.declaration_key()?, group.state_key()?];
        let reads = partial_loss::read(task, keys).await?;
        let [own, declared, state] = <[ReadValue; 3]>::try_from(reads).map_err(|_| mismatch())?;
        Ok(Self {
            own,
            declaration: record_in(declared.value.as_ref()),
            declaration_value: declared.value,
            state: record_in(state.value.as_ref()),
            state_value: state.value,
        })
    }

    /// Whether a request hints that this node lacks the latest state, and no guard would show that.
    fn may_mislead(&self, task: &Task, call: &Call) -> bool {
        let consumers = &self.state.consumers;
        let own = consumers.iter().find(|consumer| consumer.name == call.consumer);
        let stands_by = own.is_none() && !consumers.is_empty() && !self.declaration.shared;
        let ends_unknown = call.closes && own.is_none();
        let may_end_as_standby = stands_by && call.limit > 0 && call.wait.is_zero();
        let holders = || consumers.iter().filter(|one| one.is_meant_by(&call.consumer));
        let is_held = |receipt: &Receipt| holders().any(|one| one.place_of(receipt).is_some());
        let reports_unknown = !has_guards(task) && !call.reports.receipts().all(is_held);
        ends_unknown || may_end_as_standby || reports_unknown
    }
}

pub(super) async fn run(
    task: &Task,
    group: &Group,
    reader: &mut Reader,
    batch: &Batch,
    tries: &mut Tries,
) -> Result<Outcome, Failure> {
    tries.prepare(task).await?;
    let mut stored = Stored::read(task, group).await?;
    let follows_others = task.shared.node.shares_store && !task.shared.node.follows_no_log();
    let may_mislead = batch.new_calls().any(|call| stored.may_mislead(task, call));
    // Without the log, an empty result says nothing. But reports and renewals must not wait for the log.
    let is_blind = batch.has_taker() && !batch.has_reports() && task.state().is_log_stuck();
    if follows_others && (may_mislead || is_blind) {
        task.refresh().await?;
        stored = Stored::read(task, group).await?;
    }
    let mut round = Round::new(task, group, reader, stored, time(task).await?);
    let outcome = round.run(batch, tries).await;
    if outcome.is_err() {
        round.restore_window();
    }
    outcome
}

impl<'a> Round<'a> {
    fn new(
        task: &'a Task,
        group: &'a Group,
        reader: &'a mut Reader,
        stored: Stored,
        now_ns: u64,
    ) -> Self {
        Self {
            task,
            group,
            reader,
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
            budget: Budget::default(),
            next_change_ns: None,
        }
    }

    async fn run(&mut self, batch: &Batch, tries: &mut Tries) -> Result<Outcome, Failure> {
        if batch.has_taker() {
            self.reader.begin(self.task, self.group, self.state.floor_ns, self.now_ns);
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
        self.commit(batch, tries).await?;
        let consumers = self.state.consumers.iter().map(|one| one.name.clone()).collect();
        let next_change = self.next_change_ns.map(|at_ns| {
            // Both clocks tick on their own, so the time must not be just short of the change.
            self.began + Duration::from_nanos(at_ns.saturating_sub(self.now_ns).max(100_000))
        });
        let has_pool = self.state.consumers.iter().any(|one| one.is_pool);
        Ok(Outcome { replies, consumers, has_pool, next_change })
    }

    async fn commit(&mut self, batch: &Batch, tries: &mut Tries) -> Result<(), Failure> {
        let (task, group) = (self.task, self.group);
        let ids = std::mem::take(&mut self.acknowledged);
        let untidy = removal::acknowledge(task, group, ids, &mut self.change).await?;
        let lost = self.lost_receipts();
        receipts::note_lost(task, group, &lost, &mut self.change).await?;
        let moves_floor =
            batch.has_taker() && self.reader.note_position(task, &mut self.state, self.now_ns);
        if moves_floor || self.state.consumers != self.stored.state.consumers {
            let lifetime = self.lifetime_of_records();
            self.change
                .write(group.state_key()?, NewValue { value: value_of(&self.state), lifetime });
        }
        // On a shared store, only the guard shows that the receipts were judged by the latest state.
        let has_receipts = batch.new_calls().any(|call| call.reports.receipts().next().is_some());
        if self.change.has_writes() || has_receipts && task.shared.node.shares_store {
            self.change.guard(group.state_key()?, self.stored.state_value.clone());
            self.change.guard(group.declaration_key()?, self.stored.declaration_value.clone());
        }
        let goes_on = |call: &Call| !call.closes && !call.is_by_receipt();
        let renews = batch.new_calls().any(goes_on) && self.is_due_for_renewal();
        if renews {
            // This never writes the declaration, which this node may not know yet.
            let lifetime = Lifetime::For(GROUP_LIFETIME);
            self.change.write(group.key()?, NewValue { value: Bytes::new(), lifetime });
        }
        tries.commit(task, std::mem::take(&mut self.change)).await?;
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

    fn is_due_for_renewal(&self) -> bool {
        let own = &self.stored.own;
        let left = Duration::from_nanos(own.expires.0.saturating_sub(self.task.now().wall_ns));
        own.value.is_none() || left < GROUP_LIFETIME - RENEWED_EACH
    }

    /// Takes back what a round without a commit has done to the window.
    fn restore_window(&mut self) {
        for id in &self.touched {
            self.reader.window.insert(id);
            self.reader.window.set_pause(id, None);
        }
    }

    fn expect_change_at(&mut self, at_ns: u64) {
        self.next_change_ns = Some(self.next_change_ns.map_or(at_ns, |other| other.min(at_ns)));
    }
}
