//! Takes what consumers say about their messages, and keeps their leases.

use std::collections::BTreeSet;

use super::Rules;
use super::messages::End;
use crate::queue::batch::{Pending, Reply};
use crate::queue::group::{Receipt, is_far_ahead};
use crate::queue::records::Need;
use crate::queue::registry::Departure;
use crate::queue::request::Call;
use crate::queue::{MESSAGES_MAX, NS_PER_MS};
use crate::records::{Consumer, Delivery, History};

impl Consumer {
    /// Whether the reports of a request with this name concern this consumer. Those without a name concern all.
    pub(in crate::queue) fn is_meant_by(&self, name: &str) -> bool {
        name.is_empty() || self.name == name
    }

    /// Whether the consumer's jobs hang. A pool may still work on other messages.
    fn hangs(&self, now_ns: u64, grace_end_ns: u64, is_present: bool) -> bool {
        let overdue =
            self.held.iter().filter(|held| self.is_late(held, now_ns, grace_end_ns)).count();
        let has_no_other = !self.is_pool || overdue == self.held.len() && !is_present;
        overdue > 0 && has_no_other && !self.counts_overdue
    }

    /// The number of messages on which the consumer works.
    pub(super) fn jobs(&self) -> usize {
        self.held.len() + self.overdue.len()
    }

    pub(in crate::queue) fn holds(&self, receipt: &Receipt) -> bool {
        self.held.iter().any(|one| receipt.names(one))
    }

    pub(in crate::queue) fn delivery_of(&self, id: &str) -> Option<&Delivery> {
        self.held.iter().find(|one| one.message_id == id)
    }

    pub(in crate::queue) fn lease_end_ns(&self) -> u64 {
        let lease_ns = u64::from(self.lease_ms) * NS_PER_MS;
        if lease_ns == 0 { 0 } else { self.seen_ns.saturating_add(lease_ns) }
    }

    /// The end of the lease, with the grace after an outage. A consumer whose connection has closed gets no grace.
    pub(super) fn lease_end_with(&self, grace_end_ns: u64) -> u64 {
        if self.lease_ms == 0 { 0 } else { self.lease_end_ns().max(grace_end_ns) }
    }

    /// The time-out of a delivery, with the grace after an outage: the job may have ended in time, and wait to say so. 0 if there is none.
    pub(super) fn job_end_with(&self, held: &Delivery, grace_end_ns: u64) -> u64 {
        // A drain waits for nothing, so it would leave the message behind.
        let has_grace = held.ends_ns > 0 && !self.skips_timeout_pause;
        if has_grace { held.ends_ns.max(grace_end_ns) } else { held.ends_ns }
    }

    pub(super) fn is_late(&self, held: &Delivery, now_ns: u64, grace_end_ns: u64) -> bool {
        (1..=now_ns).contains(&self.job_end_with(held, grace_end_ns))
    }
}

impl Delivery {
    pub(in crate::queue) fn is_overdue(&self, now_ns: u64) -> bool {
        (1..=now_ns).contains(&self.ends_ns)
    }

    fn has_history(&self) -> bool {
        self.number > 0 || self.count > 1
    }
}

impl Rules<'_> {
    /// Takes a delivery away from a consumer, if the consumer holds it.
    pub(super) fn take_from(&mut self, name: &str, receipt: &Receipt) -> Option<Delivery> {
        let mut meant = self.made.state.consumers.iter_mut().filter(|one| one.is_meant_by(name));
        meant.find_map(|consumer| consumer.held.extract_if(.., |one| receipt.names(one)).next())
    }

    fn end_receipts(&mut self, name: &str, receipts: &[Receipt], end: End<'_>) -> Result<(), Need> {
        let ended = receipts.iter().filter_map(|receipt| self.take_from(name, receipt)).collect();
        self.end_all(ended, end)
    }

    /// Removes consumers from the state, and ends their deliveries.
    fn remove(&mut self, mut goes: impl FnMut(&Consumer) -> bool, end: End) -> Result<(), Need> {
        let removed = self.made.state.consumers.extract_if(.., |consumer| goes(consumer));
        let ended = removed.flat_map(|consumer| consumer.held).collect();
        self.end_all(ended, end)
    }

    /// Renews the lease of a consumer that the state has.
    pub(super) fn renew(&mut self, call: &Call) {
        let now_ns = self.input.now_ns;
        let is_anonymous = call.is_receive && !call.is_bound;
        let door = if is_anonymous { 0 } else { self.input.door };
        let is_shared = self.input.records.declaration.shared;
        let Some(consumer) = self.consumer(&call.consumer) else { return };
        consumer.seen_ns = now_ns;
        consumer.lease_ms = call.lease_ms;
        consumer.is_pool = call.held_max > 0;
        // An active consumer whose job hangs must make way for one that stands by.
        consumer.counts_overdue = call.counts_overdue && is_shared;
        consumer.is_worker = call.is_worker && is_shared;
        consumer.skips_timeout_pause = call.skips_timeout_pause;
        if !call.host.is_empty() {
            consumer.host.clone_from(&call.host);
        }
        let ends_ns = now_ns.saturating_add(u64::from(call.job_timeout_ms) * NS_PER_MS);
        for delivery in &mut consumer.held {
            if delivery.must_run_alone && call.runs_alone && call.reports.is_holding(delivery) {
                delivery.must_run_alone = false;
                delivery.runs_alone = true;
                delivery.began_ms = now_ns / NS_PER_MS;
            }
            let is_timed = call.job_timeout_ms > 0 && !delivery.must_run_alone;
            // An end that is further ahead comes from a clock that has been corrected since.
            if is_timed && !(1..=ends_ns).contains(&delivery.ends_ns) {
                delivery.ends_ns = ends_ns;
            }
        }
        if call.limit > 0 || call.is_bound {
            consumer.door = door;
            consumer.connection = call.connection;
        }
    }

    pub(super) fn depart(&mut self, departure: &Departure) -> Result<(), Need> {
        let door = self.input.door;
        let Some(consumer) = self.consumer(&departure.consumer) else { return Ok(()) };
        // The consumer may have gone on with another connection.
        if consumer.connection != departure.connection || ![0, door].contains(&consumer.door) {
            return Ok(());
        }
        if departure.ends_lease {
            consumer.lease_ms = 0;
        }
        let name = &departure.consumer;
        self.end_receipts(name, &departure.unseen, End::Returned)?;
        // No other round would read this record before the lease that the ready list has heard of ends.
        let ends_now = departure.ends_lease && self.input.records.is_apart(name);
        self.remove(|consumer| ends_now && consumer.name == *name, End::Expired)
    }

    pub(super) fn report(&mut self, request: &Pending, reply: &mut Reply) -> Result<(), Need> {
        let call = &*request.call;
        let (name, reports) = (&call.consumer, &call.reports);
        if call.is_from_keeper {
            let now_ns = self.input.now_ns;
            self.consumer(name).into_iter().for_each(|own| own.seen_ns = now_ns);
            return Ok(());
        }
        self.renew(call);
        if let Some(own) = self.consumer(name) {
            own.overdue.retain(|one| reports.is_holding(one));
        }
        self.acknowledge_ids(&reports.acknowledged)?;
        self.drop_messages(&reports.dropped, reply)?;
        for receipt in &reports.handled {
            if !self.acknowledge_receipt(name, receipt)? {
                reply.lost.push(receipt.text(self.input.group));
            }
        }
        self.take_back(call)?;
        self.note_running_jobs(call)?;
        for receipt in &reports.holding {
            let own = self.consumer(name).map(|own| &*own);
            let is_overdue = own.is_some_and(|own| own.overdue.iter().any(|it| receipt.names(it)));
            let is_held = own.is_some_and(|own| own.holds(receipt));
            if is_overdue || !is_held && self.is_taken_over(&receipt.id)? {
                reply.lost.push(receipt.text(self.input.group));
            }
        }
        if call.held_max > 0 && call.limit == 0 {
            self.sweep_pools()?;
        }
        if call.closes {
            self.close(call)?;
        }
        if call.begins_loop && request.takes {
            self.replace_loops(call)?;
        }
        Ok(())
    }

    /// Ends a consumer. A pool keeps the messages on which it still works.
    fn close(&mut self, call: &Call) -> Result<(), Need> {
        let Some(pool) = self.consumer(&call.consumer).filter(|own| own.is_pool) else {
            return self.remove(|consumer| consumer.name == call.consumer, End::Returned);
        };
        pool.is_closing = true;
        let unseen = pool.held.extract_if(.., |one| !call.reports.is_holding(one)).collect();
        self.end_all(unseen, End::Returned)
    }

    /// Ends the deliveries that the consumer has failed to handle, or returns.
    fn take_back(&mut self, call: &Call) -> Result<(), Need> {
        let (name, reports) = (&call.consumer, &call.reports);
        let is_ordered = !self.input.records.declaration.shared && !call.is_receive;
        let own = self.consumer(name);
        // A request that is repeated or late ends nothing, and says nothing about what the consumer has got since.
        let mut ended = reports.failed.iter().chain(&reports.returned);
        let ends_any = own.is_some_and(|own| ended.any(|receipt| own.holds(receipt)));
        self.end_receipts(name, &reports.failed, End::Failed(call))?;
        self.end_receipts(name, &reports.returned, End::Returned)?;
        let Some(own) = self.consumer(name).filter(|_| is_ordered && ends_any) else {
            return Ok(());
        };
        // The messages of a lost reply would be sent again, and overtake those that have just come back.
        let unseen = own.held.extract_if(.., |one| !reports.is_holding(one)).collect();
        self.end_all(unseen, End::Returned)
    }

    /// Acknowledges messages, also those that another consumer holds.
    pub(super) fn acknowledge_ids(&mut self, ids: &[String]) -> Result<(), Need> {
        let mut unheld: BTreeSet<&String> = ids.iter().collect();
        let mut released = Vec::new();
        for consumer in self.made.state.consumers.iter_mut().filter(|_| !ids.is_empty()) {
            released.extend(consumer.held.extract_if(.., |one| unheld.remove(&one.message_id)));
        }
        released.iter().for_each(|one| self.acknowledge(&one.message_id, one.has_history()));
        self.need_progress(unheld.iter().copied())?;
        for id in unheld {
            self.acknowledge(id, self.history_of(id)? != History::default());
        }
        Ok(())
    }

    /// Returns `false` if the consumer has lost the message.
    fn acknowledge_receipt(&mut self, name: &str, receipt: &Receipt) -> Result<bool, Need> {
        let id = &receipt.id;
        let is_far_pool = |one: &Consumer| one.is_pool && one.door != self.input.door;
        let mut holders = self.made.state.consumers.iter().filter(|one| one.holds(receipt));
        let wakes_pool = name.is_empty() && holders.any(is_far_pool);
        if let Some(delivery) = self.take_from(name, receipt) {
            // The deletion of a history gives the commit a hint for pools.
            return self.acknowledge_held(&delivery, delivery.has_history() || wakes_pool);
        }
        if self.is_held(id) {
            return Ok(!self.is_taken_over(id)?);
        }
        // Without guards, the round of another node can overwrite the state. The history still tells a present receipt.
        let is_unguarded = !self.input.node.has_guards() && !self.is_handled(id)?;
        if is_unguarded && self.history_of(id)?.ended == receipt.number {
            self.acknowledge(id, true);
            return Ok(true);
        }
        // The receipt is outdated: the request is repeated, or late. The work of a late one may not have taken effect, because
        // its Ack was refused. So the message stays. The guards show whether this node knows what has become of it.
        let is_open = self.open_payload(id)?.is_some();
        self.rely_on(id)?;
        Ok(!is_open)
    }

    /// Returns `false` if the message must come again.
    fn acknowledge_held(&mut self, held: &Delivery, deletes_history: bool) -> Result<bool, Need> {
        let id = &held.message_id;
        let is_committed = self.input.committed.contains(id);
        // A failover can lose the consumer's transaction. An acknowledgement of this round would outlive the transaction's
        // writes, and the message would be gone without its effect.
        if !is_committed || !self.input.node.shares_store {
            self.acknowledge(id, deletes_history);
        } else if self.open_payload(id)?.is_none() {
            self.made.passed.push(id.clone());
        } else {
            self.end(held, End::Returned)?;
            return Ok(false);
        }
        self.made.settled.insert(id.clone());
        Ok(true)
    }

    /// Whether the group gets the message of an ended delivery again.
    fn is_taken_over(&self, id: &str) -> Result<bool, Need> {
        // This node may lack a held message only because it is behind.
        Ok(self.open_payload(id)?.is_some() || self.is_held(id) && !self.is_handled(id)?)
    }

    /// Ends the earlier loops of Receive steps, unless they are on another open connection.
    fn replace_loops(&mut self, call: &Call) -> Result<(), Need> {
        let super::Input { node, door, bound, now_ns: began_ns, .. } = *self.input;
        let is_replaced = move |earlier: &Consumer| {
            let is_open = match earlier.door {
                0 => false,
                other if other != door => node.shares_store,
                _ => bound.get(&earlier.name).is_some_and(|one| one.connection != call.connection),
            };
            // A loop with a request in this round lives.
            earlier.is_receive && !is_open && earlier.seen_ns != began_ns
        };
        self.remove(is_replaced, End::Failed(call))
    }

    /// Takes the messages away from consumers whose leases have ended, or whose jobs hang. A consumer whose request waits here lives.
    pub(super) fn end_leases(&mut self) -> Result<(), Need> {
        let present: BTreeSet<_> = self.input.batch.takers().map(|call| &call.consumer).collect();
        let super::Input { now_ns, grace_end_ns, .. } = *self.input;
        for consumer in &mut self.made.state.consumers {
            if is_far_ahead(consumer.seen_ns, now_ns) {
                consumer.seen_ns = now_ns;
            }
        }
        // The size of a commit is limited. The next round comes at once for the rest.
        let mut ended = 0;
        let has_ended = |consumer: &Consumer| {
            let is_present = present.contains(&consumer.name);
            let is_over = consumer.lease_end_with(grace_end_ns) <= now_ns && !is_present;
            let hangs = consumer.hangs(now_ns, grace_end_ns, is_present);
            let ends = (is_over || hangs) && ended < MESSAGES_MAX;
            ended += if ends { consumer.held.len() } else { 0 };
            ends
        };
        self.remove(has_ended, End::Expired)?;
        ended += self.time_out("", MESSAGES_MAX.saturating_sub(ended))?;
        if ended >= MESSAGES_MAX {
            self.expect_change_at(now_ns);
        }
        Ok(())
    }

    /// Drops the consumers without messages, except for the active one of a group that is not shared.
    pub(super) fn drop_idle_consumers(&mut self) {
        let has_active =
            !self.input.records.declaration.shared && self.made.state.consumers.len() == 1;
        self.made.state.consumers.retain(|consumer| {
            // Nothing tells when a loop of Receive steps ends.
            let goes_on = (!consumer.is_receive || consumer.skips_paused) && !consumer.is_closing;
            consumer.jobs() > 0 || has_active && goes_on && consumer.lease_ms > 0
        });
    }
}
