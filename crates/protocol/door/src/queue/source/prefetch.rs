//! Fetches messages ahead for consumers that work through a backlog of short jobs, so that a message costs only its round's commit.
//!
//! Such a message is only reserved. A later round guards its keys like those of any other. A message with a key is never
//! kept: an earlier one with that key could come back meanwhile.

use std::collections::VecDeque;
use std::time::Duration;

use super::RESERVED_MS;
use crate::queue::ids;
use crate::task::Task;
use aft_node::EarlyLookUp;
use aft_storage::ready::Picked;

/// A longer job ends the prefetch, and other nodes can have the messages.
pub(super) const SHORT_JOB: Duration = Duration::from_millis(50);
/// Short jobs use up this number of messages within half of their reservation.
const MESSAGES_MAX: usize = 7;

/// The id of a message, and the end of its reservation.
type Reserved = (String, u64);

#[derive(Default)]
pub(super) struct Prefetch {
    pub(super) messages: VecDeque<Reserved>,
    /// The keys of the group and of these messages, as the fetch has brought them along.
    look_up: Option<EarlyLookUp>,
    /// The number of batches in a row that have followed a short job.
    streak: usize,
    /// Whether the last fetch has left messages, and has found none with a key.
    has_backlog: bool,
    pub(super) served_at: Duration,
}

impl Prefetch {
    /// The number of messages that the next fetch brings beyond the wanted ones.
    pub(super) fn size(&self) -> usize {
        (self.streak / 2).min(MESSAGES_MAX)
    }

    pub(super) fn begin_batch(&mut self, now: Duration) {
        let goes_on = self.has_backlog && now < self.served_at + SHORT_JOB;
        self.streak = if goes_on { self.streak.saturating_add(1) } else { 0 };
    }

    /// Takes the messages behind the `wanted` ones out of an answer.
    pub(super) fn keep(
        &mut self,
        answer: &mut Picked,
        early: Option<&EarlyLookUp>,
        wanted: usize,
        until_ms: u64,
    ) {
        let has_key = answer.ids.iter().any(|id| ids::ordering_key(id).is_some());
        self.look_up = None;
        self.has_backlog = answer.has_more && !has_key;
        if !has_key && answer.ids.len() > wanted {
            answer.has_more = true;
            self.look_up = early.cloned();
            self.messages.extend(answer.ids.drain(wanted..).map(|id| (id, until_ms)));
        }
    }

    /// Whether the reservations leave a round the time for its commit.
    pub(super) fn is_fresh(&self, now_ms: u64) -> bool {
        let ends = now_ms + RESERVED_MS / 2..=now_ms + RESERVED_MS;
        self.messages.iter().all(|(_, until_ms)| ends.contains(until_ms))
    }

    pub(super) fn take(&mut self, count: usize) -> Vec<Reserved> {
        self.messages.drain(..count.min(self.messages.len())).collect()
    }

    /// The reads for a round that has taken messages from here.
    pub(super) async fn look_up(&mut self, task: &Task) -> Option<EarlyLookUp> {
        let kept = self.look_up.take()?;
        let updated = task.consult(move |_, node| node.update_look_up(kept)).await;
        self.look_up = (!self.messages.is_empty()).then(|| updated.clone());
        Some(updated)
    }
}
