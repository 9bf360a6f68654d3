//! Chooses the messages for the consumers that wait, and says why the other candidates go back to the source.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::messages::{End, LEASE_LOST, TIMED_OUT};
use super::{ReleaseReason, Rules};
use crate::config::PAGE_BYTES;
use crate::queue::batch::Reply;
use crate::queue::group::{Receipt, is_far_ahead};
use crate::queue::purge_pause::is_for_purge;
use crate::queue::records::{Need, deliveries_of};
use crate::queue::request::{Call, HELD_MAX};
use crate::queue::source::{Demand, Order, RESERVED_MS, Rest};
use crate::queue::{MESSAGES_MAX, NS_PER_MS, ids};
use crate::records::{Consumer, Delivery, History};
use aft_api::v1::QueuedMessage;

/// A consumer that does not wait polls so often while another node has reserved a message.
const RESERVED_POLL_NS: u64 = 25 * NS_PER_MS;
/// The same for one that waits: no hint tells that a node has given prefetched messages back. And a consumer whose request waits
/// keeps its messages beyond its lease, so the source offers them again after this time.
const POLL_NS: u64 = 100 * NS_PER_MS;
/// No source hears of the end of an overdue job. So it offers a message that waits for one again after this time.
const OVERDUE_POLL_NS: u64 = 1_000 * NS_PER_MS;

/// One consumer's search for messages.
struct Search<'a> {
    call: &'a Call,
    reply: &'a mut Reply,
    order: Order,
    limit: usize,
    /// The pool, or the group with its limit, has no room. The search only finds out whether a message waits.
    is_full: bool,
    is_pool_full: bool,
    /// The search has sent a candidate back to a later place, from which the next fetch may bring it.
    has_requeued: bool,
    bytes: usize,
}

impl Search<'_> {
    fn wanted(&self) -> usize {
        self.limit.saturating_sub(self.reply.messages.len())
    }

    /// Notes that a message waits for room.
    fn note_waiting(&mut self) {
        self.reply.is_held_up |= self.is_pool_full;
        self.reply.is_blocked |= self.is_full && !self.is_pool_full;
    }
}

impl Rules<'_> {
    pub(super) fn deliver(&mut self, replies: &mut [Reply]) -> Result<(), Need> {
        self.end_leases()?;
        self.serve_takers(replies)?;
        // A sweep reads all that pools hold, so it waits until a consumer finds nothing.
        let mut pairs = self.input.batch.requests.iter().zip(replies.iter());
        let has_none = pairs.any(|(request, reply)| request.takes && reply.messages.is_empty());
        if has_none && self.sweep_pools()? {
            self.made.demand = None;
            self.serve_takers(replies)?;
        }
        let consumers = &self.made.state.consumers;
        let grace_end_ns = self.input.grace_end_ns;
        let job_ends = consumers.iter().flat_map(|consumer| {
            consumer.held.iter().map(move |held| consumer.job_end_with(held, grace_end_ns))
        });
        let lease_ends = consumers.iter().map(|consumer| consumer.lease_end_with(grace_end_ns));
        let ends = lease_ends.chain(job_ends);
        let end_ns = ends.filter(|end_ns| *end_ns > self.input.now_ns).min();
        let next_ns = self.input.fetched.rest.and_then(|rest| rest.next_ns);
        next_ns.into_iter().chain(end_ns).for_each(|at_ns| self.expect_change_at(at_ns));
        Ok(())
    }

    fn serve_takers(&mut self, replies: &mut [Reply]) -> Result<(), Need> {
        self.note_held();
        for (request, reply) in self.input.batch.requests.iter().zip(replies) {
            if request.takes && reply.messages.is_empty() {
                (reply.is_blocked, reply.is_held_up) = (false, false);
                self.serve(&request.call, reply)?;
                reply.is_blocked |= self.is_briefly_held_back();
            }
        }
        Ok(())
    }

    /// Whether a purge or the grace after an outage keeps messages back. Both end soon, so no loop must end because of them.
    fn is_briefly_held_back(&self) -> bool {
        let super::Input { records, now_ns, grace_end_ns, .. } = *self.input;
        let has_grace = |consumer: &Consumer| {
            let is_spared = |held: &Delivery| {
                held.is_overdue(now_ns) && !consumer.is_late(held, now_ns, grace_end_ns)
            };
            (consumer.lease_end_ns()..grace_end_ns).contains(&now_ns)
                || consumer.held.iter().any(is_spared)
        };
        records.pause.as_ref().is_some_and(is_for_purge)
            || self.made.state.consumers.iter().any(has_grace)
    }

    fn note_held(&mut self) {
        self.made.held = deliveries_of(&self.made.state.consumers).map(|it| it.1.clone()).collect();
        self.busy_keys =
            self.made.held.iter().filter_map(|id| ids::ordering_key(id)).map(Into::into).collect();
    }

    fn serve(&mut self, call: &Call, reply: &mut Reply) -> Result<(), Need> {
        // The reply with the last delivery may have been lost. New messages must not overtake it.
        if !call.is_receive {
            self.send_again(call, reply)?;
        }
        let is_paused = self.input.records.pause.is_some();
        if !reply.messages.is_empty() || is_paused || self.stands_by(call, reply) {
            return Ok(());
        }
        self.search(call, reply)?;
        reply.is_held_up |= reply.messages.is_empty() && self.holds_up_a_key(call);
        let is_at_end =
            reply.messages.is_empty() && !reply.is_unfinished && self.made.demand.is_none();
        let Some(own) = self.consumer(&call.consumer).filter(|_| call.is_receive && is_at_end)
        else {
            return Ok(());
        };
        // A loop of Receive steps has no other way to say that a message has failed.
        let unacknowledged = std::mem::take(&mut own.held);
        if !unacknowledged.is_empty() {
            own.skips_paused = true;
            self.end_all(unacknowledged, End::Failed(call))?;
            self.note_held();
            self.search(call, reply)?;
        }
        if reply.messages.is_empty() && !reply.is_blocked && !reply.is_unfinished {
            self.made.state.consumers.retain(|consumer| consumer.name != call.consumer);
        }
        Ok(())
    }

    /// Whether another consumer is the active one.
    fn stands_by(&self, call: &Call, reply: &mut Reply) -> bool {
        let is_active = |one: &&Consumer| {
            let is_idle_loop = (one.is_receive || one.is_closing) && one.held.is_empty();
            !self.input.records.declaration.shared && one.name != call.consumer && !is_idle_loop
        };
        let active = self.made.state.consumers.iter().find(is_active);
        // A released loop does not know of standing by, and would take an empty result for the end of the messages.
        reply.is_blocked = call.is_receive && active.is_some_and(|one| !one.held.is_empty());
        active.is_some()
    }

    /// Puts the messages into the reply that the consumer holds and does not know of.
    fn send_again(&mut self, call: &Call, reply: &mut Reply) -> Result<(), Need> {
        let Some(own) = self.consumer(&call.consumer) else { return Ok(()) };
        let unknown: Vec<_> =
            own.held.iter().filter(|one| !call.reports.is_holding(one)).cloned().collect();
        let ids: Vec<_> = unknown.iter().map(|one| &one.message_id).collect();
        let mut bytes = 0;
        for (place, delivery) in unknown.iter().enumerate() {
            // A message that is handled or gone does not count. Otherwise new messages would overtake the rest.
            if reply.messages.len() >= call.limit {
                break;
            }
            let id = &delivery.message_id;
            self.read_ahead(ids.iter().copied().skip(place), call.limit - reply.messages.len())?;
            let payload = self.open_payload(id)?;
            let is_gone = payload.is_none() && !self.is_handled(id)?;
            if is_gone && self.input.may_lack_deliveries {
                return Err(Need::LogScan);
            }
            self.rely_on(id)?;
            let Some(payload) = payload else {
                // A sidecar of 0.5.0 may deliver a message before it has committed. Its real delivery has the same receipt.
                if is_gone && !ids::is_delayed(id) {
                    self.made.settled.insert(id.clone());
                }
                self.take_from(&call.consumer, &Receipt::of(delivery));
                self.note_held();
                continue;
            };
            // A failover can undo an acknowledgement. That message must wait for an earlier one that has come back.
            let earlier = &delivery.follows;
            let is_at_hand = call.reports.holding.iter().any(|receipt| receipt.id == *earlier);
            if !earlier.is_empty() && !is_at_hand && self.open_payload(earlier)?.is_some() {
                self.rely_on(earlier)?;
                continue;
            }
            bytes += payload.len();
            if bytes > PAGE_BYTES && !reply.messages.is_empty() {
                break;
            }
            self.renew(call);
            reply.messages.push(self.shown(call, delivery, payload));
        }
        Ok(())
    }

    fn search(&mut self, call: &Call, reply: &mut Reply) -> Result<(), Need> {
        let declaration = &self.input.records.declaration;
        let skips_paused = self.consumer(&call.consumer).is_some_and(|own| own.skips_paused);
        let order = match (declaration.shared, skips_paused) {
            (true, _) => Order::ByKey,
            (false, true) => Order::SkipsPaused,
            (false, false) => Order::Strict,
        };
        // A Receive cannot return messages, so those of a batch would fail without having been reached.
        let limit = if call.is_receive && declaration.deliveries_max > 0 { 1 } else { call.limit };
        let (in_pool, in_group) = (self.room_of(call), self.room_of_group());
        let mut room = in_pool.min(in_group);
        // A delivery that is withheld must neither be overtaken, nor take the room of the message that it waits for.
        let is_withheld = |one: &Delivery| !one.follows.is_empty() && !call.reports.is_holding(one);
        if self.consumer(&call.consumer).is_some_and(|own| own.held.iter().any(is_withheld)) {
            room = usize::from(room > 0 || call.reports.holding.is_empty());
        }
        let (limit, is_full, is_pool_full) = (limit.min(room.max(1)), room == 0, in_pool == 0);
        let (has_requeued, bytes) = (false, 0);
        let mut search =
            Search { call, reply, order, limit, is_full, is_pool_full, has_requeued, bytes };
        let ids = &self.input.fetched.ids;
        for (place, id) in ids.iter().enumerate() {
            // The client asks again at once.
            let is_commit_full = self.messages >= MESSAGES_MAX;
            search.reply.is_unfinished |= is_commit_full && search.wanted() > 0;
            if search.wanted() == 0 || self.made.held.len() >= HELD_MAX || is_commit_full {
                return Ok(());
            }
            if self.is_free(id, order) {
                let next = ids.iter().skip(place).filter(|id| self.is_free(id, order));
                self.read_ahead(next, search.wanted() + self.made.releases.len())?;
                if !self.consider(&mut search, id)? {
                    return Ok(());
                }
            }
        }
        if search.reply.messages.is_empty() && self.made.held.len() < HELD_MAX {
            self.look_behind_candidates(&mut search);
        }
        Ok(())
    }

    /// The number of further messages that the group's limit allows, without those that earlier consumers want.
    fn room_of_group(&self) -> usize {
        let jobs: usize = self.made.state.consumers.iter().map(Consumer::jobs).sum();
        let wanted = self.made.demand.as_ref().map_or(0, |demand| demand.count);
        let limit = self.input.records.declaration.limit as usize;
        if limit == 0 { usize::MAX } else { limit.saturating_sub(jobs + wanted) }
    }

    fn is_free(&self, id: &str, order: Order) -> bool {
        let is_busy = |key| order == Order::ByKey && self.busy_keys.contains(key);
        !self.made.held.contains(id) && !ids::ordering_key(id).is_some_and(is_busy)
    }

    /// Stops if the first of these messages is not read yet, and asks for it together with the next ones.
    fn read_ahead<'a>(
        &self,
        ids: impl Iterator<Item = &'a String> + Clone,
        count: usize,
    ) -> Result<(), Need> {
        let records = self.input.records;
        let Some(first) = ids.clone().next() else { return Ok(()) };
        if !records.progress.contains_key(first) {
            return self.need_progress(ids);
        }
        let lacks = |id: &&String| {
            !records.payloads.contains_key(*id) && matches!(self.is_handled(id), Ok(false))
        };
        match lacks(&first) {
            true => Err(Need::Payloads(ids.filter(lacks).take(count).cloned().collect())),
            false => Ok(()),
        }
    }

    /// Delivers a candidate, or finds out why not. Returns whether the search goes on.
    fn consider(&mut self, search: &mut Search<'_>, id: &str) -> Result<bool, Need> {
        let now_ns = self.input.now_ns;
        let Some(payload) = self.open_payload(id)? else {
            if !self.made.changed.contains(id) {
                self.made.passed.push(id.to_owned());
                self.release(id, ReleaseReason::Gone);
            }
            return Ok(true);
        };
        // A list goes by the time of the last node that has asked, whose clock may be ahead.
        let due_ns = ids::due_ns(id);
        if ids::is_delayed(id) && due_ns > now_ns {
            self.expect_change_at(due_ns);
            self.release(id, ReleaseReason::Held(due_ns.div_ceil(NS_PER_MS)));
            return Ok(true);
        }
        let history = self.history_of(id)?;
        if let Some(until_ns) = history.paused_until_ns(now_ns) {
            self.expect_change_at(until_ns);
            search.reply.is_blocked = true;
            // In a strict order, the paused message keeps its place, and all later ones wait for it.
            let may_pass = search.order != Order::Strict;
            if may_pass {
                self.busy_keys.extend(ids::ordering_key(id).map(Into::into));
                self.release(id, ReleaseReason::Paused(until_ns.div_ceil(NS_PER_MS)));
            }
            return Ok(may_pass);
        }
        let may_requeue = search.order == Order::ByKey && !search.is_full;
        if let Some(place_ms) = self.later_place_ms(id, &history).filter(|_| may_requeue) {
            self.release(id, ReleaseReason::Paused(place_ms));
            search.has_requeued = true;
            return Ok(true);
        }
        self.messages += 1;
        // The last delivery has ended in a round that had no room for the dead letter, or the limit was lowered since.
        if self.input.records.declaration.is_exhausted_by(history.count) {
            let has_moved = self.make_dead_letter(id, &history)?;
            search.reply.is_unfinished = !has_moved;
            return Ok(has_moved);
        }
        if search.order == Order::ByKey && self.waits_for_overdue(id) {
            let until_ns = now_ns + OVERDUE_POLL_NS;
            self.expect_change_at(until_ns);
            self.release(id, ReleaseReason::Held(until_ns / NS_PER_MS));
            return Ok(true);
        }
        search.bytes += payload.len();
        if search.is_full || search.bytes > PAGE_BYTES && !search.reply.messages.is_empty() {
            search.note_waiting();
            return Ok(false);
        }
        // A process that has let a delivery expire may be frozen. Each of its waiting requests would use up a further one.
        let Call { host, consumer, .. } = search.call;
        let has_expired = history.failed_ns == 0 || history.last_error() == TIMED_OUT;
        let is_same_host =
            !host.is_empty() && history.past.last().is_some_and(|last| last.host == *host);
        let is_suspect = has_expired && is_same_host;
        if is_suspect && !self.input.batch.new_calls().any(|call| call.consumer == *consumer) {
            search.reply.is_unfinished = true;
            return Ok(false);
        }
        self.hand_out(search, id, payload)?;
        Ok(true)
    }

    /// When a message has come again, if the source has missed that. The failure may have reached another node, or an earlier process.
    fn later_place_ms(&self, id: &str, history: &History) -> Option<u64> {
        let now_ns = self.input.now_ns;
        let ended_ns = history.past.last()?.ended_ms.saturating_mul(NS_PER_MS);
        let place_ms = ended_ns.min(now_ns) / NS_PER_MS;
        let fetched = self.input.fetched;
        let is_early = match fetched.places_ns.get(id) {
            Some(place_ns) => *place_ns < place_ms * NS_PER_MS,
            // A list hears of a failure in this round only from the round's commit.
            None => history.failed_ns == now_ns && !fetched.released.contains(id),
        };
        (is_early && !is_far_ahead(ended_ns, now_ns)).then_some(place_ms)
    }

    /// Ends a search that has found nothing among the candidates.
    fn look_behind_candidates(&mut self, search: &mut Search<'_>) {
        let (fetched, now_ns) = (self.input.fetched, self.input.now_ns);
        let only_asks = search.order == Order::ByKey && search.is_full;
        let is_at_end = |rest: &Rest| only_asks || !rest.has_more && !search.has_requeued;
        let Some(rest) = fetched.rest.filter(is_at_end) else {
            search.reply.is_unfinished = !self.input.may_fetch;
            if self.input.may_fetch {
                // The more candidates were of no use, the more the next fetch brings.
                let more = search.wanted() + fetched.ids.len().min(1) * (1 << fetched.count.min(8));
                let new = || Demand { count: 0, order: search.order, held: self.made.held.clone() };
                let demand = self.made.demand.get_or_insert_with(new);
                demand.count += if only_asks { 0 } else { more };
            }
            return;
        };
        if rest.has_more {
            search.note_waiting();
        }
        search.reply.is_blocked |= rest.has_paused;
        if search.order == Order::ByKey && self.frees_messages() {
            // The source learns of that only from this round's commit.
            search.reply.is_blocked = true;
            self.expect_change_at(now_ns);
        } else if rest.has_reserved && search.call.wait.is_zero() {
            // The other node may give the message back, so the loop must not end yet.
            search.reply.is_blocked = true;
            self.expect_change_at(now_ns + RESERVED_POLL_NS);
        } else if rest.has_reserved {
            self.expect_change_at(now_ns + POLL_NS);
        }
    }

    /// Whether this round lets a message come again, or lets the next one with a key move up.
    fn frees_messages(&self) -> bool {
        let made = &self.made;
        let earlier = deliveries_of(&self.input.records.state.consumers).map(|(_, id)| id);
        let ended = earlier.filter(|id| !made.held.contains(*id));
        let gone = made.releases.iter().filter(|(_, reason)| **reason == ReleaseReason::Gone);
        let mut done = ended.chain(&made.changed).chain(gone.map(|(id, _)| id));
        made.changed.len() > made.acknowledged.len()
            || self.ended_overdue_jobs().any(|job| !job.dead_letter_id.is_empty())
            || done.any(|id| ids::ordering_key(id).is_some())
    }

    fn hand_out(&mut self, search: &mut Search<'_>, id: &str, payload: Bytes) -> Result<(), Need> {
        let (call, history) = (search.call, self.history_of(id)?);
        self.rely_on(id)?;
        self.rely_on_lease(id);
        let number = history.ended;
        // The message is no longer blocked, so only the attempts that have begun count.
        let count = history.count.saturating_sub(history.blocked).saturating_add(1);
        let (message_id, began_ms) = (id.to_owned(), self.input.now_ns / NS_PER_MS);
        // Only a try without other jobs shows whether this message is the one that kills its workers.
        let follows_death = history.last_error() == LEASE_LOST;
        let must_run_alone =
            call.is_worker && follows_death && self.input.records.declaration.is_last_retry(count);
        let delivery =
            Delivery { message_id, number, count, began_ms, must_run_alone, ..Delivery::default() };
        search.reply.messages.push(self.shown(call, &delivery, payload));
        search.reply.receipts.push(Receipt::of(&delivery));
        if self.consumer(&call.consumer).is_none() {
            let (name, is_receive) = (call.consumer.clone(), call.is_receive);
            self.made.state.consumers.push(Consumer { name, is_receive, ..Consumer::default() });
        }
        if let Some(own) = self.consumer(&call.consumer) {
            own.held.push(delivery);
        }
        self.renew(call);
        self.busy_keys.extend(ids::ordering_key(id).map(Into::into));
        self.made.delivered.insert(id.to_owned());
        self.made.held.insert(id.to_owned());
        Ok(())
    }

    fn shown(&self, call: &Call, delivery: &Delivery, payload: Bytes) -> QueuedMessage {
        let message = ids::message(&delivery.message_id, payload);
        // A Receive acknowledges by the id, which must lead to the key.
        let id = if call.is_receive { message.id.clone() } else { ids::origin(&message.id) };
        let receipt = Receipt::of(delivery).text(self.input.group);
        let must_run_alone = delivery.must_run_alone;
        QueuedMessage { id, deliveries: delivery.count, receipt, must_run_alone, ..message }
    }

    /// Releases each candidate of a shared group that an earlier delivery keeps from being delivered.
    pub(super) fn release_held(&mut self) {
        self.note_held();
        if !self.input.records.declaration.shared {
            return;
        }
        let mut ends = BTreeMap::new();
        for consumer in &self.made.state.consumers {
            for held in &consumer.held {
                let id = held.message_id.as_str();
                ends.insert(ids::ordering_key(id).unwrap_or(id), self.next_poll_ms(consumer, held));
            }
        }
        for id in self.input.fetched.ids.iter().filter(|id| !self.made.delivered.contains(*id)) {
            let until_ms = ends.get(ids::ordering_key(id).unwrap_or(id));
            if let Some(until_ms) = until_ms.filter(|_| !self.made.acknowledged.contains(id)) {
                self.made.releases.entry(id.clone()).or_insert(ReleaseReason::Held(*until_ms));
            }
        }
    }

    /// When the source must offer a held message again, if nothing changes.
    fn next_poll_ms(&self, consumer: &Consumer, held: &Delivery) -> u64 {
        let super::Input { now_ns, grace_end_ns, .. } = *self.input;
        let is_timed =
            held.ends_ns > 0 && !consumer.must_confirm(held, &self.input.records.declaration);
        let job_end_ns =
            if is_timed { consumer.job_end_with(held, grace_end_ns) } else { u64::MAX };
        let mut end_ns = consumer.lease_end_with(grace_end_ns).min(job_end_ns);
        // No lease record tells a list when a delivery in the group's state ends.
        if !self.input.records.is_apart(&consumer.name) {
            end_ns = end_ns.min(now_ns + RESERVED_MS * NS_PER_MS);
        }
        (if end_ns > now_ns { end_ns } else { now_ns + POLL_NS }).div_ceil(NS_PER_MS)
    }
}
