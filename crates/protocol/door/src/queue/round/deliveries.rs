//! Chooses the messages for the consumers that wait.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::messages::End;
use super::{Batch, Reply, Round};
use crate::config::PAGE_BYTES;
use crate::queue::group::Receipt;
use crate::queue::request::Call;
use crate::queue::window::Order;
use crate::queue::{MESSAGES_MAX, NS_PER_MS, ids};
use crate::records::{Consumer, Delivery};
use aft_api::v1::{Failure, QueuedMessage};
use aft_storage::ready::Finding;

/// The most messages that the consumers of a group hold together. Each round writes all their ids.
const HELD_MAX: usize = 4_096;
/// The most searches in the store in one round.
pub(super) const LOOKS_MAX: usize = 32;
/// The most messages whose progress, and whose payloads, one get reads.
const PROGRESS_AT_ONCE: usize = 256;
const PAYLOADS_AT_ONCE: usize = 16;

/// What a round has used of its limits.
#[derive(Default)]
pub(super) struct Budget {
    looks: usize,
    /// The messages that the round has delivered, or has made dead letters.
    messages: usize,
    pub(super) dead_bytes: usize,
    /// The messages that were in the window, and that the group had handled already.
    stale: usize,
}

/// One consumer's search for messages.
pub(super) struct Search<'a> {
    pub(super) call: &'a Call,
    pub(super) reply: &'a mut Reply,
    pub(super) order: Order,
    limit: usize,
    /// The consumer is a pool without room. The search only finds out whether a message waits.
    pub(super) is_full: bool,
    /// The search has dealt with the messages up to this id.
    after: String,
    bytes: usize,
}

impl Search<'_> {
    pub(super) fn wanted(&self) -> usize {
        self.limit.saturating_sub(self.reply.messages.len())
    }

    fn has_room_for(&self, payload: &Bytes) -> bool {
        self.reply.messages.is_empty() || self.bytes + payload.len() <= PAGE_BYTES
    }
}

impl Round<'_> {
    pub(super) async fn deliver(
        &mut self,
        batch: &Batch,
        replies: &mut [Reply],
    ) -> Result<(), Failure> {
        // What lies below the floor is older than all else, so a new reader looks there first.
        if !self.has_list() && !self.finder.reader.has_begun_second_pass() {
            self.finder.reader.second_pass(self.task, self.group).await?;
        }
        self.end_leases(batch).await?;
        self.serve_takers(batch, replies).await?;
        // A sweep reads all that pools hold, so it waits until a consumer finds nothing.
        let mut pairs = batch.tickets.iter().zip(replies.iter());
        let has_none = pairs.any(|(ticket, reply)| ticket.takes && reply.messages.is_empty());
        if has_none && self.sweep_pools().await? {
            self.serve_takers(batch, replies).await?;
        }
        let pause_end_ns = self.finder.reader.window.first_pause().map(|(until_ns, _)| until_ns);
        let lease_ends = self.state.consumers.iter().map(Consumer::lease_end_ns);
        let held = self.state.consumers.iter().flat_map(|consumer| &consumer.held);
        let ends = lease_ends.chain(held.map(|delivery| delivery.ends_ns));
        let lease_end_ns = ends.filter(|end_ns| *end_ns > self.now_ns).min();
        for at_ns in
            [self.finder.reader.next_due_ns(), pause_end_ns, lease_end_ns].into_iter().flatten()
        {
            self.expect_change_at(at_ns);
        }
        Ok(())
    }

    async fn serve_takers(&mut self, batch: &Batch, replies: &mut [Reply]) -> Result<(), Failure> {
        self.note_held();
        for (ticket, reply) in batch.tickets.iter().zip(replies) {
            if ticket.takes && reply.messages.is_empty() {
                (reply.is_blocked, reply.is_held_up) = (false, false);
                self.serve(&ticket.call, reply).await?;
            }
        }
        Ok(())
    }

    fn note_held(&mut self) {
        let deliveries = self.state.consumers.iter().flat_map(|consumer| &consumer.held);
        self.held = deliveries.map(|delivery| delivery.message_id.clone()).collect();
        self.busy_lanes = self.held.iter().filter_map(|id| ids::lane(id)).map(Into::into).collect();
    }

    async fn serve(&mut self, call: &Call, reply: &mut Reply) -> Result<(), Failure> {
        // The reply with the last delivery may have been lost. New messages must not overtake it.
        if !call.is_receive {
            self.send_again(call, reply).await?;
        }
        if !reply.messages.is_empty() || self.stands_by(call, reply) {
            return Ok(());
        }
        self.search(call, reply).await?;
        reply.is_held_up |= reply.messages.is_empty() && self.holds_up_a_key(call);
        let is_at_end = reply.messages.is_empty() && !reply.is_unfinished;
        let Some(own) = self.consumer(&call.consumer).filter(|_| call.is_receive && is_at_end)
        else {
            return Ok(());
        };
        // A loop of Receive steps has no other way to say that a message has failed.
        let unacknowledged = std::mem::take(&mut own.held);
        if !unacknowledged.is_empty() {
            own.skips_paused = true;
            self.end_all(unacknowledged, End::Failed(None)).await?;
            self.note_held();
            self.search(call, reply).await?;
        }
        if reply.messages.is_empty() && !reply.is_blocked && !reply.is_unfinished {
            self.state.consumers.retain(|consumer| consumer.name != call.consumer);
        }
        Ok(())
    }

    /// Whether another consumer is the active one.
    fn stands_by(&mut self, call: &Call, reply: &mut Reply) -> bool {
        if self.stored.declaration.shared {
            return false;
        }
        let is_active = |one: &&Consumer| {
            let is_idle_loop = (one.is_receive || one.is_closing) && one.held.is_empty();
            one.name != call.consumer && !is_idle_loop
        };
        let active = self.state.consumers.iter().find(is_active);
        // A released loop does not know of standing by, and would take an empty result for the end of the messages.
        reply.is_blocked = call.is_receive && active.is_some_and(|one| !one.held.is_empty());
        active.is_some()
    }

    /// Puts the messages into the reply that the consumer holds and does not know of.
    async fn send_again(&mut self, call: &Call, reply: &mut Reply) -> Result<(), Failure> {
        let Some(own) = self.consumer(&call.consumer) else { return Ok(()) };
        let known: BTreeSet<_> =
            call.reports.holding.iter().map(|one| (&one.id, one.number)).collect();
        let unknown = own.held.iter().filter(|one| !known.contains(&(&one.message_id, one.number)));
        let mut bytes = 0;
        for delivery in unknown.cloned().collect::<Vec<_>>() {
            // A message that is handled or gone does not count. Otherwise new messages would overtake the rest.
            if reply.messages.len() >= call.limit {
                break;
            }
            let id = &delivery.message_id;
            let mut payload = self.open_payload(id).await?;
            if payload.is_none() && !self.progress_of(id).await?.is_handled {
                // Another node may have made the delivery, of a message that this node has not heard of.
                self.task.refresh().await?;
                self.payloads.remove(id);
                self.progress.remove(id);
                payload = self.open_payload(id).await?;
            }
            // An offered message that is missing may still commit.
            self.rely_on(id)?;
            let Some(payload) = payload else {
                // Its real delivery would have the same receipt, which must not count as lost.
                if !ids::is_delayed(id) && !self.progress_of(id).await?.is_handled {
                    self.settled.insert(id.clone());
                }
                self.release(&call.consumer, &Receipt { id: id.clone(), number: delivery.number });
                self.note_held();
                continue;
            };
            bytes += payload.len();
            if bytes > PAGE_BYTES && !reply.messages.is_empty() {
                break;
            }
            self.renew(call);
            reply.messages.push(self.shown(&delivery, payload));
        }
        Ok(())
    }

    async fn search(&mut self, call: &Call, reply: &mut Reply) -> Result<(), Failure> {
        let skips_paused = self.consumer(&call.consumer).is_some_and(|own| own.skips_paused);
        let declaration = &self.stored.declaration;
        let order = match (declaration.shared, skips_paused) {
            (true, _) => Order::ByLane,
            (false, true) => Order::SkipsPaused,
            (false, false) => Order::Strict,
        };
        // A Receive cannot return messages, so those of a batch would fail without having been reached.
        let limit = if call.is_receive && declaration.deliveries_max > 0 { 1 } else { call.limit };
        let room = self.room_of(call);
        let (limit, is_full) = (limit.min(room.max(1)), room == 0);
        let mut search =
            Search { call, reply, order, limit, is_full, after: String::new(), bytes: 0 };
        while search.wanted() > 0 && self.held.len() < HELD_MAX {
            // The client asks again at once, so a long search holds up neither the reply nor the other consumers.
            if self.is_spent() {
                search.reply.is_unfinished = true;
                break;
            }
            let goes_on = match self.candidates(&search, 1).pop() {
                Some(id) => self.consider(&mut search, id).await?,
                None => self.look_further(&mut search).await?,
            };
            if !goes_on {
                break;
            }
        }
        Ok(())
    }

    fn is_spent(&self) -> bool {
        let is_late = self.budget.looks > 0 && self.task.now().elapsed >= self.task.last_round_at();
        is_late || self.budget.looks >= LOOKS_MAX || self.budget.messages >= MESSAGES_MAX
    }

    /// The next messages that the consumer may take, as far as the window knows.
    fn candidates(&self, search: &Search<'_>, count: usize) -> Vec<String> {
        // A message beyond the horizon could overtake one that is not listed yet. A pick has the oldest messages.
        let horizon = self.finder.reader.horizon().filter(|_| !self.has_list());
        let is_free = |id: &&String| {
            let is_busy = |lane| search.order == Order::ByLane && self.busy_lanes.contains(lane);
            !self.held.contains(*id) && !ids::lane(id).is_some_and(is_busy)
        };
        let ids = self.finder.reader.window.candidates(search.order, &search.after);
        let listed = ids.take_while(|id| horizon.is_none_or(|horizon| id.as_str() <= horizon));
        listed.filter(is_free).take(count).cloned().collect()
    }

    /// Looks for further candidates. Returns whether there may be some.
    async fn look_further(&mut self, search: &mut Search<'_>) -> Result<bool, Failure> {
        if self.has_list() {
            self.look_in_list(search);
            return Ok(false);
        }
        // A listing may bring messages before those that the search has dealt with.
        search.after.clear();
        if self.finder.reader.can_read_on() {
            self.budget.looks += 1;
            self.finder.reader.read_on(self.task, self.group, self.now_ns).await?;
            return Ok(true);
        }
        let Some((_, id)) = self.finder.reader.window.first_pause() else { return Ok(false) };
        // The message may have been handled or cancelled during its pause.
        let is_paused = self.progress_of(&id).await?.history.paused_until_ns(self.now_ns).is_some();
        if is_paused && self.open_payload(&id).await?.is_some() {
            search.reply.is_blocked = true;
            return Ok(false);
        }
        self.budget.looks += 1;
        self.finder.reader.window.set_pause(&id, None);
        Ok(true)
    }

    /// Delivers a candidate, or finds out why not. Returns whether the search goes on.
    async fn consider(&mut self, search: &mut Search<'_>, id: String) -> Result<bool, Failure> {
        let is_ordered = search.order != Order::ByLane || ids::lane(&id).is_some();
        // Gossip may bring a later message before an earlier one. A ready list has all messages, in order.
        if is_ordered && !self.has_list() && !self.finder.reader.knows_all_before(self.task, &id) {
            self.budget.looks += 1;
            self.finder.reader.scan_log(self.task, self.group, self.now_ns).await?;
            search.after.clear();
            return Ok(true);
        }
        self.read_ahead(search, &id).await?;
        search.after.clone_from(&id);
        let Some(payload) = self.open_payload(&id).await? else {
            self.budget.stale += 1;
            self.pass(&id);
            if self.has_list() && !self.touched.contains(&id) {
                self.listed.findings.insert(id, Finding::Gone);
            }
            return Ok(true);
        };
        // The list goes by the time of the last node that has asked, whose clock may be ahead.
        let due_ns = ids::due_ns(&id);
        if self.has_list() && ids::is_delayed(&id) && due_ns > self.now_ns {
            self.expect_change_at(due_ns);
            self.listed.findings.insert(id, Finding::Held(due_ns.div_ceil(NS_PER_MS)));
            return Ok(true);
        }
        let history = self.progress_of(&id).await?.history;
        if let Some(until_ns) = history.paused_until_ns(self.now_ns) {
            self.budget.stale += 1;
            self.finder.reader.window.set_pause(&id, Some(until_ns));
            search.reply.is_blocked = true;
            // In a strict order, the paused message keeps its place, and all later ones wait for it.
            let may_pass = search.order != Order::Strict;
            if may_pass && self.has_list() {
                self.listed.findings.insert(id, Finding::Paused(until_ns.div_ceil(NS_PER_MS)));
            }
            return Ok(may_pass);
        }
        self.budget.messages += 1;
        // The last delivery has ended in a round that had no room for the dead letter, or the limit was lowered since.
        if self.stored.declaration.is_exhausted_by(history.count) {
            let has_moved = self.make_dead_letter(&id, history.count).await?;
            search.reply.is_unfinished = !has_moved;
            return Ok(has_moved);
        }
        search.reply.is_held_up = search.is_full;
        if search.is_full || !search.has_room_for(&payload) {
            return Ok(false);
        }
        let count = history.count.saturating_add(1);
        let delivery = Delivery { message_id: id, number: history.ended, count, ends_ns: 0 };
        search.bytes += payload.len();
        self.hand_out(search.call, search.reply, delivery, payload)?;
        Ok(true)
    }

    /// Reads a candidate together with the next ones. The more entries were of no use, the more it reads.
    async fn read_ahead(&mut self, search: &Search<'_>, id: &str) -> Result<(), Failure> {
        if !self.progress.contains_key(id) {
            let count = (search.wanted() + self.budget.stale).min(PROGRESS_AT_ONCE);
            self.budget.looks += usize::from(self.budget.stale > 0);
            self.load_progress(self.candidates(search, count)).await?;
        }
        let is_open = |id: &str| self.progress.get(id).is_some_and(|one| !one.is_handled);
        if is_open(id) && !self.payloads.contains_key(id) {
            let count = (search.wanted() + self.budget.stale).min(PAYLOADS_AT_ONCE);
            let mut ids = self.candidates(search, count);
            ids.retain(|id| is_open(id));
            self.load_payloads(ids).await?;
        }
        Ok(())
    }

    pub(super) fn hand_out(
        &mut self,
        call: &Call,
        reply: &mut Reply,
        delivery: Delivery,
        payload: Bytes,
    ) -> Result<(), Failure> {
        let id = delivery.message_id.clone();
        self.rely_on(&id)?;
        self.rely_on_hold(&id)?;
        self.handed_out.insert(id.clone());
        self.finder.reader.window.set_pause(&id, None);
        reply.messages.push(self.shown(&delivery, payload));
        reply.receipts.push(Receipt { id: id.clone(), number: delivery.number });
        match self.consumer(&call.consumer) {
            Some(own) => own.held.push(delivery),
            None => self.state.consumers.push(Consumer {
                name: call.consumer.clone(),
                is_receive: call.is_receive,
                held: vec![delivery],
                ..Consumer::default()
            }),
        }
        self.renew(call);
        self.busy_lanes.extend(ids::lane(&id).map(Into::into));
        self.held.insert(id);
        Ok(())
    }

    fn shown(&self, delivery: &Delivery, payload: Bytes) -> QueuedMessage {
        let id = &delivery.message_id;
        QueuedMessage {
            id: id.clone(),
            payload,
            key: ids::emit_key(id),
            deliveries: delivery.count,
            receipt: self.group.receipt_text(id, delivery.number),
            due_ms: ids::due_ns(id) / NS_PER_MS,
            consumer: String::new(),
        }
    }
}
