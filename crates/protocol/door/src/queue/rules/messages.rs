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

/// How a delivery ends without an acknowledgement.
#[derive(Clone, Copy)]
pub(super) enum End<'a> {
    /// The message comes again after a pause: that of the request, or else that of the group.
    Failed(&'a Call),
    /// The consumer is gone or hangs. The message comes again without a pause.
    Expired,
    /// The consumer has not looked at the message, so the delivery does not count.
    Returned,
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
        // A delayed message can be cancelled. And another node may have removed the message with its acknowledgements: this node
        // can see their deletion in the store, and still have the payload.
        let may_be_gone = ids::is_delayed(id) || self.input.node.shares_store;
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
        let mut history = History {
            count: delivery.count.saturating_sub(u32::from(matches!(end, End::Returned))),
            ended: delivery.number.wrapping_add(1),
            past: self.history_of(id)?.past,
            ..History::default()
        };
        history.past.extend(self.past_delivery(delivery, end));
        history.past.drain(..history.past.len().saturating_sub(PAST_MAX));
        if declaration.is_exhausted_by(history.count) {
            if self.make_dead_letter(id, &history)? {
                return Ok(());
            }
        } else if let End::Failed(call) = end {
            history.failed_ns = self.input.now_ns;
            history.pause_ms = call.delay_ms.unwrap_or(declaration.pause_ms_after(history.count));
        }
        self.rely_on(id)?;
        // The acknowledgement deletes the history. Tidying finds one that a race leaves behind.
        self.put(self.input.group.history_key(id), Some(value_of(&history)));
        self.histories.insert(id.clone(), history);
        let in_order = |one: &&mut Consumer| !declaration.shared && !one.is_receive;
        let consumers = self.made.state.consumers.iter_mut().filter(in_order);
        let later = consumers.flat_map(|one| &mut one.held).filter(|it| it.message_id > *id);
        later.filter(|it| it.follows < *id).for_each(|it| it.follows.clone_from(id));
        self.made.changed.insert(id.clone());
        Ok(())
    }

    fn past_delivery(&self, delivery: &Delivery, end: End<'_>) -> Option<PastDelivery> {
        let error = match end {
            End::Returned => return None,
            End::Failed(call) => &call.error,
            End::Expired if delivery.is_overdue(self.input.now_ns) => "the job has timed out",
            End::Expired => "the consumer has ended, or has lost its lease",
        };
        let mut consumers = self.input.records.state.consumers.iter();
        let holder = consumers.find(|one| one.delivery_of(&delivery.message_id).is_some());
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
        let (id, history) = (id.to_owned(), history.clone());
        self.made.dead_letters.push(DeadLetter { id, payload, history });
        Ok(true)
    }
}
