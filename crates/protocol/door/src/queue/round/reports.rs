//! Takes what consumers say about their messages, and keeps their leases.

use std::collections::BTreeSet;

use super::messages::End;
use super::{Batch, Reply, Round, Ticket};
use crate::queue::change::has_guards;
use crate::queue::group::{Receipt, is_far_ahead};
use crate::queue::registry::Departure;
use crate::queue::request::Call;
use crate::queue::{MESSAGES_MAX, NS_PER_MS};
use crate::records::{Consumer, Delivery, History};
use aft_api::v1::Failure;

impl Consumer {
    /// Whether the reports of a request with this name concern this consumer. Those without a name concern all.
    pub(super) fn is_meant_by(&self, name: &str) -> bool {
        name.is_empty() || self.name == name
    }

    /// Whether the consumer's jobs hang. A pool may still work on other messages.
    fn hangs(&self, now_ns: u64, is_present: bool) -> bool {
        let overdue = self.held.iter().filter(|one| one.is_overdue(now_ns)).count();
        overdue > 0 && (!self.is_pool || overdue == self.held.len() && !is_present)
    }

    pub(in crate::queue) fn place_of(&self, receipt: &Receipt) -> Option<usize> {
        let is_it = |one: &Delivery| one.message_id == receipt.id && one.number == receipt.number;
        self.held.iter().position(is_it)
    }

    pub(in crate::queue) fn lease_end_ns(&self) -> u64 {
        match self.lease_ms {
            0 => 0,
            lease_ms => self.seen_ns.saturating_add(u64::from(lease_ms) * NS_PER_MS),
        }
    }
}

impl Delivery {
    fn is_overdue(&self, now_ns: u64) -> bool {
        (1..=now_ns).contains(&self.ends_ns)
    }

    fn has_history(&self) -> bool {
        self.number > 0 || self.count > 1
    }
}

impl Round<'_> {
    pub(super) fn consumer(&mut self, name: &str) -> Option<&mut Consumer> {
        self.state.consumers.iter_mut().find(|consumer| consumer.name == name)
    }

    /// Takes a delivery away from a consumer, if the consumer holds it.
    pub(super) fn release(&mut self, name: &str, receipt: &Receipt) -> Option<Delivery> {
        let mut meant = self.state.consumers.iter_mut().filter(|one| one.is_meant_by(name));
        meant.find_map(|consumer| Some(consumer.held.remove(consumer.place_of(receipt)?)))
    }

    async fn end_receipts(
        &mut self,
        name: &str,
        receipts: &[Receipt],
        end: End,
    ) -> Result<(), Failure> {
        let ended = receipts.iter().filter_map(|receipt| self.release(name, receipt)).collect();
        self.end_all(ended, end).await
    }

    /// Removes consumers from the state, and ends their deliveries.
    async fn remove(
        &mut self,
        mut is_removed: impl FnMut(&Consumer) -> bool,
        end: End,
    ) -> Result<(), Failure> {
        let removed = self.state.consumers.extract_if(.., |consumer| is_removed(consumer));
        let ended = removed.flat_map(|consumer| consumer.held).collect();
        self.end_all(ended, end).await
    }

    /// Renews the lease of a consumer that the state has.
    pub(super) fn renew(&mut self, call: &Call) {
        let now_ns = self.now_ns;
        let is_anonymous = call.is_receive && !call.is_bound;
        let door = if is_anonymous { 0 } else { self.task.state().queues.door };
        let Some(consumer) = self.consumer(&call.consumer) else { return };
        consumer.seen_ns = now_ns;
        consumer.lease_ms = call.lease_ms;
        consumer.is_pool = call.held_max > 0;
        let ends_ns = now_ns.saturating_add(u64::from(call.job_timeout_ms) * NS_PER_MS);
        for delivery in consumer.held.iter_mut().filter(|_| call.job_timeout_ms > 0) {
            // An end that is further ahead comes from a clock that has been corrected since.
            if !(1..=ends_ns).contains(&delivery.ends_ns) {
                delivery.ends_ns = ends_ns;
            }
        }
        if call.limit > 0 || call.is_bound {
            consumer.door = door;
            consumer.connection = call.connection;
        }
    }

    pub(super) async fn depart(&mut self, departure: &Departure) -> Result<(), Failure> {
        let door = self.task.state().queues.door;
        let Some(consumer) = self.consumer(&departure.consumer) else { return Ok(()) };
        // The consumer may have gone on with another connection.
        if consumer.connection != departure.connection || ![0, door].contains(&consumer.door) {
            return Ok(());
        }
        if departure.ends_lease {
            consumer.lease_ms = 0;
        }
        let name = &departure.consumer;
        self.end_receipts(name, &departure.unseen, End::Returned).await?;
        // No other round would read this record before the lease that the ready list has heard of ends.
        let ends_now = departure.ends_lease && self.stored.is_apart(name);
        self.remove(|consumer| ends_now && consumer.name == *name, End::Expired).await
    }

    pub(super) async fn report(
        &mut self,
        ticket: &Ticket,
        reply: &mut Reply,
    ) -> Result<(), Failure> {
        let call = &*ticket.call;
        let (name, reports) = (&call.consumer, &call.reports);
        self.renew(call);
        self.acknowledge_ids(&reports.acknowledged).await?;
        for receipt in &reports.handled {
            if !self.acknowledge_receipt(name, receipt).await? {
                reply.lost.push(self.group.receipt_text(&receipt.id, receipt.number));
            }
        }
        self.take_back(call).await?;
        for receipt in &reports.holding {
            let is_held = self.consumer(name).is_some_and(|own| own.place_of(receipt).is_some());
            if !is_held && self.is_taken_over(receipt).await? {
                reply.lost.push(self.group.receipt_text(&receipt.id, receipt.number));
            }
        }
        if call.held_max > 0 && call.limit == 0 {
            self.sweep_pools().await?;
        }
        if call.closes {
            self.close(call).await?;
        }
        if call.begins_loop && ticket.takes {
            self.replace_loops(call).await?;
        }
        Ok(())
    }

    /// Ends a consumer. A pool keeps the messages on which it still works.
    async fn close(&mut self, call: &Call) -> Result<(), Failure> {
        let Some(pool) = self.consumer(&call.consumer).filter(|own| own.is_pool) else {
            return self.remove(|consumer| consumer.name == call.consumer, End::Returned).await;
        };
        pool.is_closing = true;
        let known: BTreeSet<_> =
            call.reports.holding.iter().map(|one| (&one.id, one.number)).collect();
        let is_unseen = |one: &mut Delivery| !known.contains(&(&one.message_id, one.number));
        let unseen = pool.held.extract_if(.., is_unseen).collect();
        self.end_all(unseen, End::Returned).await
    }

    /// Ends the deliveries that the consumer has failed to handle, or returns.
    async fn take_back(&mut self, call: &Call) -> Result<(), Failure> {
        let (name, reports) = (&call.consumer, &call.reports);
        let is_ordered = !self.stored.declaration.shared && !call.is_receive;
        let own = self.consumer(name);
        // A request that is repeated or late ends nothing, and says nothing about what the consumer has got since.
        let mut ended = reports.failed.iter().chain(&reports.returned);
        let ends_any = own.is_some_and(|own| ended.any(|receipt| own.place_of(receipt).is_some()));
        self.end_receipts(name, &reports.failed, End::Failed(call.delay_ms)).await?;
        self.end_receipts(name, &reports.returned, End::Returned).await?;
        let Some(own) = self.consumer(name).filter(|_| is_ordered && ends_any) else {
            return Ok(());
        };
        // The messages of a lost reply would be sent again, and overtake those that have just come back.
        let known: BTreeSet<_> = reports.holding.iter().map(|receipt| &receipt.id).collect();
        let unseen = own.held.extract_if(.., |one| !known.contains(&one.message_id)).collect();
        self.end_all(unseen, End::Returned).await
    }

    /// Acknowledges messages, also those that another consumer holds.
    async fn acknowledge_ids(&mut self, ids: &[String]) -> Result<(), Failure> {
        let mut unheld: BTreeSet<&String> = ids.iter().collect();
        let mut released = Vec::new();
        for consumer in self.state.consumers.iter_mut().filter(|_| !ids.is_empty()) {
            released.extend(consumer.held.extract_if(.., |one| unheld.remove(&one.message_id)));
        }
        for delivery in released {
            self.acknowledge(&delivery.message_id, delivery.has_history())?;
        }
        self.load_progress(unheld.iter().map(|id| (*id).clone()).collect()).await?;
        for id in unheld {
            let has_history = self.progress_of(id).await?.history != History::default();
            self.acknowledge(id, has_history)?;
        }
        Ok(())
    }

    /// Returns `false` if the consumer has lost the message.
    async fn acknowledge_receipt(
        &mut self,
        name: &str,
        receipt: &Receipt,
    ) -> Result<bool, Failure> {
        let id = &receipt.id;
        if let Some(delivery) = self.release(name, receipt) {
            return self.acknowledge_held(&delivery).await;
        }
        let mut deliveries = self.state.consumers.iter().flat_map(|consumer| &consumer.held);
        if deliveries.any(|delivery| delivery.message_id == *id) {
            return Ok(!self.is_taken_over(receipt).await?);
        }
        let progress = self.progress_of(id).await?;
        // Without guards, the round of another node can overwrite the state. The history still tells a present receipt.
        if !has_guards(self.task)
            && !progress.is_handled
            && progress.history.ended == receipt.number
        {
            self.acknowledge(id, true)?;
            return Ok(true);
        }
        // The receipt is outdated: the request is repeated, or late. The work of a late one may not have taken effect, because
        // its Ack was refused. So the message stays. The guards show whether this node knows what has become of it.
        let is_open = self.open_payload(id).await?.is_some();
        self.rely_on(id)?;
        self.payloads.remove(id);
        Ok(!is_open)
    }

    /// Returns `false` if the message must come again.
    async fn acknowledge_held(&mut self, delivery: &Delivery) -> Result<bool, Failure> {
        let id = &delivery.message_id;
        let is_committed = self.task.state().queues.of(self.group).committed.contains(id);
        // A failover can lose the consumer's transaction. An acknowledgement of this round would outlive the transaction's
        // writes, and the message would be gone without its effect.
        if !is_committed || !self.task.shared.node.shares_store {
            self.acknowledge(id, delivery.has_history())?;
        } else if self.open_payload(id).await?.is_none() {
            self.pass(id);
        } else {
            self.end(delivery, End::Returned).await?;
            return Ok(false);
        }
        self.settled.insert(id.clone());
        Ok(true)
    }

    /// Whether the group gets the message of an ended delivery again.
    async fn is_taken_over(&mut self, receipt: &Receipt) -> Result<bool, Failure> {
        let id = &receipt.id;
        if self.open_payload(id).await?.is_some() {
            return Ok(true);
        }
        // This node may lack the message only because it is behind.
        let mut deliveries = self.state.consumers.iter().flat_map(|consumer| &consumer.held);
        let is_held = deliveries.any(|delivery| delivery.message_id == *id);
        Ok(is_held && !self.progress_of(id).await?.is_handled)
    }

    /// Ends the earlier loops of Receive steps, unless they are on another open connection.
    async fn replace_loops(&mut self, call: &Call) -> Result<(), Failure> {
        let shares_store = self.task.shared.node.shares_store;
        let (door, bound) = {
            let queues = &mut self.task.state().queues;
            (queues.door, queues.of(self.group).bound.clone())
        };
        let began_ns = self.now_ns;
        let is_replaced = move |earlier: &Consumer| {
            let is_open = match earlier.door {
                0 => false,
                other if other != door => shares_store,
                _ => bound.get(&earlier.name).is_some_and(|one| one.connection != call.connection),
            };
            // A loop with a request in this round lives.
            earlier.is_receive && !is_open && earlier.seen_ns != began_ns
        };
        self.remove(is_replaced, End::Failed(None)).await
    }

    /// Takes the messages away from consumers whose leases have ended, or whose jobs hang. A consumer whose request waits here lives.
    pub(super) async fn end_leases(&mut self, batch: &Batch) -> Result<(), Failure> {
        let takers = batch.tickets.iter().filter(|ticket| ticket.takes);
        let present: BTreeSet<&String> = takers.map(|ticket| &ticket.call.consumer).collect();
        let now_ns = self.now_ns;
        for consumer in &mut self.state.consumers {
            if is_far_ahead(consumer.seen_ns, now_ns) {
                consumer.seen_ns = now_ns;
            }
        }
        // The size of a commit is limited. The next round comes at once for the rest.
        let mut ended = 0;
        let has_ended = |consumer: &Consumer| {
            let is_present = present.contains(&consumer.name);
            let is_over = consumer.lease_end_ns() <= now_ns && !is_present;
            let ends = (is_over || consumer.hangs(now_ns, is_present)) && ended < MESSAGES_MAX;
            ended += if ends { consumer.held.len() } else { 0 };
            ends
        };
        self.remove(has_ended, End::Expired).await?;
        let held = self.state.consumers.iter_mut().map(|consumer| &mut consumer.held);
        let overdue = held.flat_map(|held| held.extract_if(.., |one| one.is_overdue(now_ns)));
        let overdue: Vec<_> = overdue.take(MESSAGES_MAX.saturating_sub(ended)).collect();
        ended += overdue.len();
        self.end_all(overdue, End::Expired).await?;
        if ended >= MESSAGES_MAX {
            self.expect_change_at(now_ns);
        }
        Ok(())
    }

    /// Drops the consumers without messages, except for the active one of a group that is not shared.
    pub(super) fn drop_idle_consumers(&mut self) {
        let has_active = !self.stored.declaration.shared && self.state.consumers.len() == 1;
        self.state.consumers.retain(|consumer| {
            // Nothing tells when a loop of Receive steps ends.
            let goes_on = (!consumer.is_receive || consumer.skips_paused) && !consumer.is_closing;
            !consumer.held.is_empty() || has_active && goes_on && consumer.lease_ms > 0
        });
    }
}
