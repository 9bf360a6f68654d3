//! What a decision reads and writes of single messages.

use bytes::Bytes;

use super::Rules;
use crate::queue::access::value_of;
use crate::queue::dead_letters::DeadLetter;
use crate::queue::records::{Need, Progress};
use crate::queue::request::Call;
use crate::queue::{NS_PER_MS, ids};
use crate::records::{Consumer, Delivery, History};
use aft_api::v1::PastDelivery;

/// The most deliveries in a history.
const PAST_MAX: usize = 5;
/// The causes that the sidecar itself writes into histories. The rules read them back, also from earlier releases.
pub(super) const TIMED_OUT: &str = "the job has timed out";
pub(super) const LEASE_LOST: &str = "the consumer has ended, or has lost its lease";

/// How a delivery ends without an acknowledgement.
#[derive(Clone, Copy)]
pub(super) enum End<'a> {
    /// The message comes again after a pause: that of the request, or else that of the group.
    Failed(&'a Call),
    /// The consumer is gone, and the message comes again without a pause. Or the job has timed out, which is a failure.
    Expired,
    /// The consumer has not looked at the message, so the delivery does not count.
    Returned,
}

impl History {
    pub(super) fn add(&mut self, delivery: PastDelivery) {
        self.past.push(delivery);
        self.past.drain(..self.past.len().saturating_sub(PAST_MAX));
    }

    pub(super) fn last_error(&self) -> &str {
        self.past.last().map_or("", |last| &last.error)
    }
}

impl<'a> Rules<'a> {
    pub(super) fn need_progress<'b>(
        &self,
        ids: impl Iterator<Item = &'b String>,
    ) -> Result<(), Need> {
        let known = &self.input.records.progress;
        let unknown: Vec<_> = ids.filter(|id| !known.contains_key(*id)).cloned().collect();
        if unknown.is_empty() { Ok(()) } else { Err(Need::Progress(unknown)) }
    }

    fn progress(&self, id: &str) -> Result<&'a Progress, Need> {
        self.input.records.progress.get(id).ok_or_else(|| Need::Progress(vec![id.to_owned()]))
    }

    pub(super) fn is_handled(&self, id: &str) -> Result<bool, Need> {
        Ok(self.made.acknowledged.contains(id) || self.progress(id)?.acknowledgement.is_some())
    }

    pub(super) fn history_of(&self, id: &str) -> Result<History, Need> {
        let stored = self.progress(id)?.history.as_ref();
        Ok(self.histories.get(id).cloned().unwrap_or_else(|| History::of(stored)))
    }

    /// The payload of a message that exists, and that the group has not handled.
    pub(super) fn open_payload(&self, id: &str) -> Result<Option<Bytes>, Need> {
        if self.is_handled(id)? {
            return Ok(None);
        }
        let known = self.input.records.payloads.get(id).cloned();
        known.ok_or_else(|| Need::Payloads(vec![id.to_owned()]))
    }

    /// Lets the round commit only if the message is as the round has read it.
    pub(super) fn rely_on(&mut self, id: &str) -> Result<(), Need> {
        let (group, records, progress) = (self.input.group, self.input.records, self.progress(id)?);
        self.made.change.guard(group.acknowledgement_key(id), progress.acknowledgement.clone());
        self.made.change.guard(group.history_key(id), progress.history.clone());
        // A delayed message can be cancelled, and a dead letter redriven. And another node may have removed the message with its acknowledgements: this node
        // can see their deletion in the store, and still have the payload.
        let may_be_gone =
            ids::is_delayed(id) || ids::failed_in(id).is_some() || self.input.node.shares_store;
        if let Some(payload) = records.payloads.get(id).filter(|_| may_be_gone) {
            self.made.change.guard(group.message_key(id), payload.clone());
        }
        Ok(())
    }

    pub(super) fn acknowledge(&mut self, id: &str, has_history: bool) {
        self.made.change.delete(has_history.then(|| self.input.group.history_key(id)));
        self.made.acknowledged.insert(id.to_owned());
        self.made.changed.insert(id.to_owned());
    }

    /// Ends deliveries that the group's state no longer has.
    pub(super) fn end_all(&mut self, ended: Vec<Delivery>, end: End<'_>) -> Result<(), Need> {
        self.need_progress(ended.iter().map(|one| &one.message_id))?;
        ended.iter().try_for_each(|delivery| self.end(delivery, end))
    }

    pub(super) fn end(&mut self, delivery: &Delivery, end: End<'_>) -> Result<(), Need> {
        let (id, declaration) = (&delivery.message_id, &self.input.records.declaration);
        if self.is_handled(id)? {
            self.made.passed.push(id.clone());
            return Ok(());
        }
        let is_free_try = match end {
            End::Returned => true,
            End::Failed(_) => false,
            End::Expired => self.may_be_bystander(delivery),
        };
        let mut history = History {
            count: delivery.count.saturating_sub(u32::from(is_free_try)),
            ended: delivery.number.wrapping_add(1),
            past: self.history_of(id)?.past,
            ..History::default()
        };
        if let Some(past) = self.past_delivery(delivery, end) {
            history.add(past);
        }
        let has_tries = !declaration.is_exhausted_by(history.count);
        if let Some(pause) = self.pause_after(delivery, end).filter(|_| has_tries) {
            (history.failed_ns, history.pause_ms) = pause;
        }
        self.retry_or_give_up(id, history)
    }

    /// Lets a message come again with this history, or makes it a dead letter after its last try.
    pub(super) fn retry_or_give_up(&mut self, id: &str, history: History) -> Result<(), Need> {
        let declaration = &self.input.records.declaration;
        if declaration.is_exhausted_by(history.count) && self.make_dead_letter(id, &history)? {
            return Ok(());
        }
        self.rely_on(id)?;
        // The acknowledgement deletes the history. Tidying finds one that a race leaves behind.
        self.put(self.input.group.history_key(id), Some(value_of(&history)));
        self.histories.insert(id.to_owned(), history);
        let in_order = |one: &&mut Consumer| !declaration.shared && !one.is_receive;
        let consumers = self.made.state.consumers.iter_mut().filter(in_order);
        let later =
            consumers.flat_map(|consumer| &mut consumer.held).filter(|held| *held.message_id > *id);
        later.filter(|held| *held.follows < *id).for_each(|held| id.clone_into(&mut held.follows));
        self.made.changed.insert(id.to_owned());
        Ok(())
    }

    /// The time of a failure, and the pause from then on. `None` if the end is no failure.
    fn pause_after(&self, delivery: &Delivery, end: End<'_>) -> Option<(u64, u32)> {
        let pause_ms = self.input.records.declaration.pause_ms_after(delivery.count);
        match end {
            End::Failed(call) => Some((self.input.now_ns, call.delay_ms.unwrap_or(pause_ms))),
            End::Expired if self.has_timed_out(delivery) => {
                // The job of a pool may only have waited for a thread.
                let holder = self.holder_of(delivery).filter(|holder| !holder.is_pool)?;
                Some((delivery.ends_ns, if holder.skips_timeout_pause { 0 } else { pause_ms }))
            }
            End::Expired | End::Returned => None,
        }
    }

    fn has_timed_out(&self, delivery: &Delivery) -> bool {
        // A living worker keeps its record for the overdue job. The job of a dead one has ended with its process.
        let is_gone = |holder: &Consumer| {
            self.made.state.consumers.iter().all(|other| other.name != holder.name)
        };
        let has_died =
            self.holder_of(delivery).is_some_and(|holder| holder.is_worker && is_gone(holder));
        delivery.is_overdue(self.input.now_ns) && !has_died
    }

    /// Whether a message's last try has ended with a worker that another job may have killed. It then gets that try again, alone.
    fn may_be_bystander(&self, delivery: &Delivery) -> bool {
        let is_of_worker = self.holder_of(delivery).is_some_and(|holder| holder.is_worker);
        let has_died_with_others =
            is_of_worker && !delivery.runs_alone && !self.has_timed_out(delivery);
        has_died_with_others && self.input.records.declaration.is_last_retry(delivery.count)
    }

    /// The consumer that held a delivery when the round began.
    fn holder_of(&self, delivery: &Delivery) -> Option<&'a Consumer> {
        let mut consumers = self.input.records.state.consumers.iter();
        consumers.find(|consumer| consumer.delivery_of(&delivery.message_id).is_some())
    }

    fn past_delivery(&self, delivery: &Delivery, end: End<'_>) -> Option<PastDelivery> {
        let error = match end {
            End::Returned => return None,
            End::Failed(call) => &call.error,
            End::Expired if self.has_timed_out(delivery) => TIMED_OUT,
            End::Expired => LEASE_LOST,
        };
        let holder = self.holder_of(delivery);
        Some(PastDelivery {
            host: holder.map(|consumer| consumer.host.clone()).unwrap_or_default(),
            began_ms: delivery.began_ms,
            ended_ms: self.input.now_ns / NS_PER_MS,
            error: error.to_owned(),
        })
    }

    /// Moves a message to the dead-letter topic. Returns `false` if the commit has no room, or if the message is gone.
    pub(super) fn make_dead_letter(&mut self, id: &str, history: &History) -> Result<bool, Need> {
        // The first letter fits in any case.
        let room = self.input.node.txn_bytes_max / 4;
        if self.dead_bytes >= room.max(1) {
            return Ok(false);
        }
        let Some(payload) = self.open_payload(id)? else { return Ok(false) };
        if self.dead_bytes > 0 && self.dead_bytes + payload.len() > room {
            self.dead_bytes = room;
            return Ok(false);
        }
        self.dead_bytes += payload.len();
        self.rely_on(id)?;
        self.acknowledge(id, true);
        let letter_id = self.note_letter_in_jobs(id, history)?;
        let (id, history) = (id.to_owned(), history.clone());
        self.made.dead_letters.push(DeadLetter { id, payload, history, letter_id });
        Ok(true)
    }
}
