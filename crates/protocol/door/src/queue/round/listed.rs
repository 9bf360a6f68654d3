//! The part of a round that deals with the store's ready list: asks for more messages, and says why picked ones are not delivered.

use std::collections::BTreeMap;

use super::Round;
use super::deliveries::{LOOKS_MAX, Search};
use crate::queue::picks::RESERVED_MS;
use crate::queue::window::{Order, Window};
use crate::queue::{NS_PER_MS, ids};
use crate::records::{Consumer, Delivery};
use aft_api::v1::Failure;
use aft_storage::ready::Finding;

/// A consumer that does not wait looks again so often while another node has reserved a message.
const RESERVED_LOOK_NS: u64 = 25 * NS_PER_MS;
/// The same for one that waits. No hint tells that a node has given [prefetched](crate::queue::prefetch) messages back.
const PREFETCHED_LOOK_NS: u64 = 100 * NS_PER_MS;
/// A consumer whose request waits keeps its messages beyond its lease. The list looks at them again after this time.
const OVERDUE_LOOK_NS: u64 = 100 * NS_PER_MS;

/// What a round has for the list.
#[derive(Default)]
pub(super) struct Listed {
    /// The number of further messages that the consumers could take. `None` if they need no further pick.
    wanted: Option<usize>,
    /// The picked messages that are handled, gone, paused or not due.
    pub(super) findings: BTreeMap<String, Finding>,
}

/// How a round goes on before its commit.
pub(super) enum Next {
    Commit,
    /// The round begins again, after a pick of this number of messages.
    Again(Option<usize>),
}

impl Round<'_> {
    pub(super) fn has_list(&self) -> bool {
        self.task.shared.node.has_ready_lists()
    }

    /// Makes the picked messages the candidates of this round.
    pub(super) fn take_picks(&mut self) {
        let picks = &self.finder.picks;
        let mut window = Window::default();
        picks.tickets.keys().for_each(|id| _ = window.insert(id));
        let next_ms = picks.last.as_ref().and_then(|last| last.next_ms);
        self.finder.reader.window = window;
        next_ms.into_iter().for_each(|at_ms| self.expect_change_at(at_ms * NS_PER_MS));
    }

    /// Ends a search that has no candidate left.
    pub(super) fn look_in_list(&mut self, search: &mut Search<'_>) {
        if !search.reply.messages.is_empty() {
            return;
        }
        let picks = &self.finder.picks;
        let is_shared = search.order == Order::ByLane;
        let last = picks.last.clone().filter(|last| !last.is_behind);
        let Some(last) = last.filter(|last| !last.has_more || is_shared && search.is_full) else {
            let is_late = picks.count > 0 && self.task.now().elapsed >= self.task.last_round_at();
            search.reply.is_unfinished = is_late || picks.count >= LOOKS_MAX;
            if !search.reply.is_unfinished {
                // The more picked messages were of no use, the more the next pick brings.
                let more = search.wanted() + picks.tickets.len().min(1) * (1 << picks.count.min(8));
                let wanted = if is_shared && search.is_full { 0 } else { more };
                *self.listed.wanted.get_or_insert(0) += wanted;
            }
            return;
        };
        search.reply.is_held_up |= last.has_more;
        search.reply.is_blocked |= last.has_paused;
        if is_shared && self.frees_messages() {
            // The list learns of that only from this round's commit.
            search.reply.is_blocked = true;
            self.expect_change_at(self.now_ns);
        } else if last.has_reserved && search.call.wait.is_zero() {
            // The other node may give the message back, so the loop must not end yet.
            search.reply.is_blocked = true;
            self.expect_change_at(self.now_ns + RESERVED_LOOK_NS);
        } else if last.has_reserved {
            self.expect_change_at(self.now_ns + PREFETCHED_LOOK_NS);
        }
    }

    /// Whether this round lets a message come again, or lets the next one of a lane move up.
    fn frees_messages(&self) -> bool {
        let is_open = |id: &String| self.progress.get(id).is_some_and(|one| !one.is_handled);
        let earlier = self.stored.state.consumers.iter().flat_map(|consumer| &consumer.held);
        let ended = earlier.map(|held| &held.message_id).filter(|id| !self.held.contains(*id));
        let gone = self.listed.findings.iter().filter(|(_, finding)| **finding == Finding::Gone);
        let mut done = ended.chain(&self.touched).chain(gone.map(|(id, _)| id));
        self.touched.iter().any(is_open) || done.any(|id| ids::lane(id).is_some())
    }

    /// Whether the list's answer says that a message waits for one with the same key that a pool holds.
    pub(super) fn list_has_successor(&self) -> bool {
        self.finder.picks.last.as_ref().is_some_and(|last| last.has_successor)
    }

    /// Decides whether the round can commit.
    pub(super) async fn next_step(&mut self) -> Result<Next, Failure> {
        self.find_holders();
        // The list is up to date, and the index of this node may not be. So a message may only seem gone, held or paused.
        let may_lag = !self.task.shared.node.mode().looks_up_each_read();
        if may_lag && !self.finder.picks.has_scanned && !self.listed.findings.is_empty() {
            self.task.refresh().await?;
            self.finder.picks.has_scanned = true;
            return Ok(Next::Again(None));
        }
        let Some(wanted) = self.listed.wanted else { return Ok(Next::Commit) };
        self.finder.picks.judge(std::mem::take(&mut self.listed.findings));
        Ok(Next::Again(Some(wanted)))
    }

    /// Notes, after the commit, which picked messages need not go back to the list.
    pub(super) fn end_picks(&mut self) {
        let picks = &mut self.finder.picks;
        picks.judge(std::mem::take(&mut self.listed.findings));
        self.handed_out.iter().for_each(|id| _ = picks.tickets.remove(id));
        let is_handled = |id: &String| self.progress.get(id).is_some_and(|one| one.is_handled);
        picks.tickets.retain(|id, _| !is_handled(id));
    }

    /// Adds a finding for each picked message that an earlier delivery keeps from being delivered.
    fn find_holders(&mut self) {
        if !self.stored.declaration.shared {
            return;
        }
        let mut ends = BTreeMap::new();
        for consumer in &self.state.consumers {
            for held in &consumer.held {
                let id = held.message_id.as_str();
                ends.insert(ids::lane(id).unwrap_or(id), self.next_look_ms(consumer, held));
            }
        }
        for id in self.finder.picks.tickets.keys().filter(|id| !self.handed_out.contains(*id)) {
            if let Some(until_ms) = ends.get(ids::lane(id).unwrap_or(id)) {
                self.listed.findings.entry(id.clone()).or_insert(Finding::Held(*until_ms));
            }
        }
    }

    /// When the list must offer a held message again, if nothing changes.
    fn next_look_ms(&self, consumer: &Consumer, held: &Delivery) -> u64 {
        let job_end_ns = Some(held.ends_ns).filter(|end_ns| *end_ns > 0).unwrap_or(u64::MAX);
        let mut end_ns = consumer.lease_end_ns().min(job_end_ns);
        // No hold tells the list when a delivery in the group's state ends.
        if !self.stored.is_apart(&consumer.name) {
            end_ns = end_ns.min(self.now_ns + RESERVED_MS * NS_PER_MS);
        }
        if end_ns <= self.now_ns {
            end_ns = self.now_ns + OVERDUE_LOOK_NS;
        }
        end_ns.div_ceil(NS_PER_MS)
    }
}
