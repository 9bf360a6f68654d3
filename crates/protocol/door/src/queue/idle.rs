//! Serves consumers that have found nothing and keep waiting, at one cheap call to the store for each look.
//!
//! A round reads the group's keys. But if nothing has stirred the group since a round that found nothing, a look at the ready list
//! tells whether the next round could have another result.

use std::collections::BTreeMap;
use std::time::Duration;

use super::group::Group;
use super::picks::Picks;
use super::round::{Batch, Outcome, Reply, Ticket};
use super::{NS_PER_MS, time};
use crate::task::Task;
use aft_storage::hints::Reach;

/// The pause between two looks while hints arrive. Clients send a new request each 5 s.
pub(super) const RARE_LOOK: Duration = Duration::from_secs(10);
/// A round comes at least so often, and finds what the list does not show, such as a new declaration.
const ROUND_EACH: Duration = Duration::from_secs(120);
/// The request that continues a wait needs no look of its own if the last one is so young.
const LOOK_COUNTS_FOR: Duration = Duration::from_millis(250);

/// What the last round has left, if it had nothing for anybody.
pub(super) struct Idle {
    /// The consumers that have waited in it, each with its connection.
    takers: BTreeMap<String, u64>,
    outcome: Outcome,
    /// A request that would wait beyond this time needs a round, which renews its lease and the lifetime of its group.
    renewal_at: Duration,
    looked_at: Duration,
}

impl Idle {
    /// `earlier` is what the round before has left.
    pub(super) fn after(
        task: &Task,
        batch: &Batch,
        outcome: &Outcome,
        earlier: Option<Self>,
    ) -> Option<Self> {
        let is_idle = batch.only_waits() && outcome.replies.iter().all(Reply::is_empty);
        if !is_idle || !task.shared.node.has_ready_lists() {
            return None;
        }
        let now = task.now().elapsed;
        // Of those who hold nothing, only the active consumer of a group that is not shared has a lease.
        let active =
            batch.tickets.iter().find(|one| outcome.consumers.contains(&one.call.consumer));
        let renewal_at = match active {
            Some(one) if one.is_new => {
                now + Duration::from_millis(one.call.lease_ms.into()) * 2 / 3
            }
            None if batch.tickets.iter().any(|one| one.is_new) => now + ROUND_EACH,
            _ => earlier.map_or(now, |earlier| earlier.renewal_at),
        };
        let takers =
            batch.tickets.iter().map(|one| (one.call.consumer.clone(), one.call.connection));
        let outcome = Outcome { replies: Vec::new(), ..outcome.clone() };
        Some(Self { takers: takers.collect(), outcome, renewal_at, looked_at: now })
    }

    /// The outcome of a batch, unless it needs a round.
    pub(super) async fn serve(
        &mut self,
        task: &Task,
        group: &Group,
        picks: &mut Picks,
        batch: &Batch,
    ) -> Option<Outcome> {
        let now = task.now().elapsed;
        let needs_round = |ticket: &Ticket| {
            let is_known = self.takers.get(&ticket.call.consumer) == Some(&ticket.call.connection);
            !is_known || ticket.is_new && now + ticket.call.wait > self.renewal_at
        };
        let is_due = self.outcome.next_change.is_some_and(|at| now >= at);
        if batch.is_stirred
            || is_due
            || !batch.only_waits()
            || batch.tickets.iter().any(needs_round)
        {
            return None;
        }
        let continues = batch.tickets.iter().all(|ticket| ticket.is_new)
            && now < self.looked_at + LOOK_COUNTS_FOR
            && task.state().hints.arrive_for(Reach::Work);
        if !continues && !self.list_is_empty(task, group, picks).await {
            return None;
        }
        let replies = batch.tickets.iter().map(|_| Reply::default()).collect();
        Some(Outcome { replies, ..self.outcome.clone() })
    }

    async fn list_is_empty(&mut self, task: &Task, group: &Group, picks: &mut Picks) -> bool {
        let (Ok(list), Ok(now_ns)) = (picks.peek(task, group).await, time(task).await) else {
            return false;
        };
        let mut state = task.state();
        let now = state.now.elapsed;
        self.looked_at = now;
        if let Some(at_ms) = list.next_ms {
            let at = now + Duration::from_nanos((at_ms * NS_PER_MS).saturating_sub(now_ns));
            self.outcome.next_change =
                Some(self.outcome.next_change.map_or(at, |other| other.min(at)));
        }
        // A standby always finds the messages of the active consumer, so only a group without one can have missed a hint.
        let has_standby = self.outcome.consumers.iter().any(|name| !self.takers.contains_key(name));
        if list.has_more && !has_standby && !state.queues.of(group).is_stirred {
            state.hints.note_missed(now);
        }
        !list.has_more && !list.is_behind
    }
}
