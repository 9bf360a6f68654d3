//! Serves consumers that have found nothing and keep waiting, at one cheap call to the store for each look.
//!
//! A round reads the group's keys. But if nothing has stirred the group since a round that found nothing, a look at the ready list
//! tells whether the next round could have another result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::group::Group;
use super::picks::Picks;
use super::round::{Batch, Outcome, Reply, Ticket};
use super::{NS_PER_MS, time};
use crate::task::Task;
use aft_storage::hints::Reach;

/// The pause between two looks while hints arrive.
pub(super) const RARE_LOOK: Duration = Duration::from_secs(10);
/// A round comes at least so often, and finds what the list does not show, such as a new declaration.
const ROUND_EACH: Duration = Duration::from_secs(120);
/// Clients split a long wait into requests of this length.
const REQUEST_WAIT: Duration = Duration::from_secs(5);

/// What the last round has left, if it had nothing for anybody.
pub(super) struct Idle {
    /// The consumers that have waited in it, each with its connection.
    takers: BTreeMap<String, u64>,
    outcome: Outcome,
    /// A request that would wait beyond this time needs a round, which renews its lease and the lifetime of its group.
    renewal_at: Duration,
    looked_at: Duration,
    /// The consumers whose last requests have ended without a look.
    put_off: BTreeSet<String>,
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
                now + Duration::from_millis(one.call.lease_ms.into()) * 9 / 10
            }
            None if batch.tickets.iter().any(|one| one.is_new) => now + ROUND_EACH,
            _ => earlier.map_or(now, |earlier| earlier.renewal_at),
        };
        let takers =
            batch.tickets.iter().map(|one| (one.call.consumer.clone(), one.call.connection));
        let outcome = Outcome { replies: Vec::new(), ..outcome.clone() };
        Some(Self {
            takers: takers.collect(),
            outcome,
            renewal_at,
            looked_at: now,
            put_off: BTreeSet::new(),
        })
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
        // Only a look can say that no message has come. But the client may be told to ask again, though not twice in a row.
        let ending: Vec<_> = batch.tickets.iter().filter(|ticket| ticket.until <= now).collect();
        let can_ask_again = |ticket: &&Ticket| {
            let call = &ticket.call;
            call.wait == REQUEST_WAIT && !call.is_receive && !self.put_off.contains(&call.consumer)
        };
        let can_put_off = now < self.looked_at + RARE_LOOK
            && task.state().hints.arrive_for(Reach::Work)
            && ending.iter().all(can_ask_again);
        if !can_put_off && !self.list_is_empty(task, group, picks).await {
            return None;
        }
        for name in ending.iter().map(|ticket| &ticket.call.consumer) {
            _ = if can_put_off {
                self.put_off.insert(name.clone())
            } else {
                self.put_off.remove(name)
            };
        }
        let reply = |ticket: &Ticket| Reply {
            is_unfinished: can_put_off && ticket.until <= now,
            ..Reply::default()
        };
        Some(Outcome { replies: batch.tickets.iter().map(reply).collect(), ..self.outcome.clone() })
    }

    /// The time until the next look, while hints arrive.
    pub(super) fn pause_at(&self, now: Duration) -> Duration {
        // The end of the second request comes a little late, and must not need a look of its own.
        (self.looked_at + RARE_LOOK + REQUEST_WAIT / 10).saturating_sub(now)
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
