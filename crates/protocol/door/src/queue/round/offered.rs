//! Hands an [offered](crate::queue::offers) message to a waiting consumer in one round trip.
//!
//! The round decides by the keys as this node has seen them last, and the store checks each of them as a guard. The payload is read
//! beside the commit. If anything is amiss, a usual round follows. It treats a delivery from here like one whose reply was lost.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;

use super::stored::{Stored, expected_keys};
use super::{Batch, Finder, Outcome, Reply, Round, Ticket};
use crate::queue::change::Tries;
use crate::queue::group::{Group, Receipt, message_key};
use crate::queue::time;
use crate::records::{Delivery, History};
use crate::task::Task;
use aft_api::v1::Failure;
use aft_node::{ClientReply, Errand, Event};

/// The longest wait for the hint that follows an advance notice.
const PENDING_MAX: Duration = Duration::from_millis(25);

impl Batch {
    fn usable_offer(&self) -> Option<&String> {
        let can_take = |ticket: &Ticket| !ticket.is_new && ticket.call.can_take_offer();
        self.offer.as_ref().filter(|_| self.only_waits() && self.tickets.iter().all(can_take))
    }

    /// Lets an offered message that a usual round sends count as a new delivery. It goes back if its consumer has left.
    pub(super) fn note_offer_in(&self, replies: &mut [Reply]) {
        if let Some((id, reply)) = self.usable_offer().zip(replies.first_mut())
            && reply.receipts.is_empty()
            && reply.messages.iter().any(|message| message.id == *id)
        {
            reply.receipts.push(Receipt { id: id.clone(), number: 0 });
        }
    }
}

/// The outcome of a batch, unless it needs a usual round.
pub(in crate::queue) async fn take_offer(
    task: &Task,
    group: &Group,
    batch: &Batch,
) -> Result<Option<Outcome>, Failure> {
    let Some(id) = batch.usable_offer() else { return Ok(None) };
    let mut tries = Tries::keeping_reads();
    task.state().log_scans.is_put_off = true;
    let outcome = try_once(task, group, batch, id, &mut tries).await;
    task.state().log_scans.is_put_off = false;
    Ok(tries.end(task, outcome).await?.flatten())
}

async fn try_once(
    task: &Task,
    group: &Group,
    batch: &Batch,
    id: &str,
    tries: &mut Tries,
) -> Result<Option<Outcome>, Failure> {
    let mut finder = Finder::default();
    finder.picks.tickets.insert(id.to_owned(), 0);
    let keys = expected_keys(group, batch, &finder.picks)?;
    tries.use_look_up(task, task.last_known(keys).await).await?;
    let stored = Stored::read(task, group, batch, &finder.picks, tries).await?;
    // Without consumers, the message has no holder, and no earlier delivery must come first.
    if !stored.declaration.shared || !stored.state.consumers.is_empty() {
        return Ok(None);
    }
    let now_ns = time(task).await?;
    Round::new(task, group, &mut finder, tries, stored, now_ns).deliver_offer(batch, id).await
}

impl Round<'_> {
    async fn deliver_offer(&mut self, batch: &Batch, id: &str) -> Result<Option<Outcome>, Failure> {
        let progress = self.progress_of(id).await?;
        let is_untouched = !progress.is_handled && progress.history == History::default();
        let Some(ticket) = batch.tickets.first().filter(|_| is_untouched) else { return Ok(None) };
        // The commit guards the message only if this node knows it already.
        if self.open_payload(id).await?.is_none() {
            self.payloads.remove(id);
        }
        let mut reply = Reply::default();
        let delivery = Delivery { message_id: id.to_owned(), count: 1, ..Delivery::default() };
        self.hand_out(&ticket.call, &mut reply, delivery, Bytes::new())?;
        let reading = read_payload(self.task, self.group, id);
        let (payload, committed) = join(reading, self.commit(batch)).await;
        committed?;
        let Some((message, payload)) = reply.messages.first_mut().zip(payload) else {
            return Ok(None);
        };
        message.payload = payload;
        // The hint may stand for further messages, so no other wait may end without a pick.
        self.expect_change_at(self.now_ns);
        let now = self.task.now().elapsed;
        let other = |one: &Ticket| Reply { is_unfinished: one.until <= now, ..Reply::default() };
        let others = batch.tickets.iter().skip(1).map(other);
        Ok(Some(self.outcome(std::iter::once(reply).chain(others).collect())))
    }
}

/// `None` also after a failure, which the next round meets again and reports.
async fn read_payload(task: &Task, group: &Group, id: &str) -> Option<Bytes> {
    let until = task.now().elapsed + PENDING_MAX;
    task.wait(until, |state| !state.queues.has_pending_offer(group)).await;
    let (node, keys) = (&task.shared.node, vec![message_key(&group.topic, id).ok()?]);
    if !node.mode().looks_up_each_read() {
        // This brings the commit into the index, so the consumer can read its other keys, too.
        let errand = Errand::LookUp(keys.clone(), node.room_for_values());
        let look_up = |request_id| Event::Errand { request_id, errand, is_idle: false };
        task.ask_beside(look_up).await.ok()?;
    }
    match task.ask_beside(|request_id| Event::Get { request_id, txn: None, keys }).await {
        Ok(ClientReply::Values(mut values)) => values.pop()?.value,
        _ => None,
    }
}
