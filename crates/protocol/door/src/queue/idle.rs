//! Serves consumers that have found nothing and keep waiting, at one cheap call to the store for each poll.
//!
//! A round reads the group's keys. But if nothing has changed the group since a round that found nothing, a poll of the source
//! tells whether the next round could have another result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::access::Context;
use super::batch::{Batch, Outcome, Pending, Reply};
use super::source::Source;
use crate::task::Task;
use aft_storage::hints::Reach;

/// The pause between two polls while hints arrive.
pub(super) const RARE_POLL: Duration = Duration::from_secs(10);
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
    polled_at: Duration,
    /// The consumers whose last requests have ended without a poll.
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
        if !is_idle || outcome.is_paused {
            return None;
        }
        let now = task.now().elapsed;
        // Of those who hold nothing, only the active consumer of a group that is not shared has a lease.
        let active =
            batch.requests.iter().find(|one| outcome.consumers.contains(&one.call.consumer));
        let renewal_at = match active {
            Some(one) if one.is_new => {
                now + Duration::from_millis(one.call.lease_ms.into()) * 9 / 10
            }
            None if batch.requests.iter().any(|one| one.is_new) => now + ROUND_EACH,
            _ => earlier.map_or(now, |earlier| earlier.renewal_at),
        };
        let takers =
            batch.requests.iter().map(|one| (one.call.consumer.clone(), one.call.connection));
        let outcome = Outcome { replies: Vec::new(), ..outcome.clone() };
        let (takers, put_off) = (takers.collect(), BTreeSet::new());
        Some(Self { takers, outcome, renewal_at, polled_at: now, put_off })
    }

    /// The outcome of a batch, unless it needs a round.
    pub(super) async fn serve(
        &mut self,
        cx: Context<'_>,
        source: &mut Source,
        batch: &Batch,
    ) -> Option<Outcome> {
        let now = cx.task.now().elapsed;
        let needs_round = |request: &Pending| {
            let is_known =
                self.takers.get(&request.call.consumer) == Some(&request.call.connection);
            !is_known || request.is_new && now + request.call.wait > self.renewal_at
        };
        let is_due = self.outcome.next_change.is_some_and(|at| now >= at);
        let has_news = batch.has_changed || is_due || !batch.only_waits();
        if has_news || batch.requests.iter().any(needs_round) {
            return None;
        }
        // Only a poll can say that no message has come. But the client may be told to ask again, though not twice in a row.
        let ending: Vec<_> = batch.requests.iter().filter(|request| request.until <= now).collect();
        let can_ask_again = |request: &&Pending| {
            let call = &request.call;
            call.wait == REQUEST_WAIT && !call.is_receive && !self.put_off.contains(&call.consumer)
        };
        let can_put_off = now < self.polled_at + RARE_POLL
            && cx.task.state().hints.arrive_for(Reach::Work)
            && ending.iter().all(can_ask_again);
        if !can_put_off && !self.source_is_empty(cx, source).await {
            return None;
        }
        for name in ending.iter().map(|request| &request.call.consumer) {
            self.put_off.remove(name);
            self.put_off.extend(can_put_off.then(|| name.clone()));
        }
        let ask_again = batch.requests.iter().map(|request| can_put_off && request.until <= now);
        let replies = ask_again.map(|is_unfinished| Reply { is_unfinished, ..Reply::default() });
        Some(Outcome { replies: replies.collect(), ..self.outcome.clone() })
    }

    /// The time until the next poll, while hints arrive.
    pub(super) fn pause_at(&self, now: Duration) -> Duration {
        // The end of the second request comes a little late, and must not need a poll of its own.
        (self.polled_at + RARE_POLL + REQUEST_WAIT / 10).saturating_sub(now)
    }

    async fn source_is_empty(&mut self, cx: Context<'_>, source: &mut Source) -> bool {
        let (rest, now_ns) = (source.poll(cx).await, cx.task.time().await);
        let (Some(rest), Ok(now_ns)) = (rest, now_ns) else { return false };
        let now = cx.task.now().elapsed;
        self.polled_at = now;
        let next = rest.next_ns.map(|ns| now + Duration::from_nanos(ns.saturating_sub(now_ns)));
        self.outcome.next_change = self.outcome.next_change.into_iter().chain(next).min();
        // A standby always finds the messages of the active consumer, so only a group without one can have missed a hint.
        let has_standby = self.outcome.consumers.iter().any(|name| !self.takers.contains_key(name));
        if rest.has_more && !has_standby && !cx.queue().has_changed {
            cx.task.state().hints.note_missed(now);
        }
        !rest.has_more
    }
}
