//! What a round reads and writes of single messages.

use bytes::Bytes;

use super::Round;
use crate::failure::mismatch;
use crate::queue::group::message_key;
use crate::queue::ids::{self, Tags};
use crate::queue::value_of;
use crate::records::{Delivery, History};
use aft_api::v1::Failure;
use aft_node::NewValue;

/// How far a group has got with a message.
#[derive(Clone, Default)]
pub(super) struct Progress {
    pub(super) is_handled: bool,
    pub(super) history: History,
    /// The values before this round.
    stored_acknowledgement: Option<Bytes>,
    stored_history: Option<Bytes>,
}

/// How a delivery ends without an acknowledgement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The message comes again after a pause: of this number of milliseconds, or else that of the group.
    Failed(Option<u32>),
    /// The consumer is gone. The message comes again at once.
    Expired,
    /// The consumer has not looked at the message, so the delivery does not count.
    Returned,
}

impl Round<'_> {
    /// Reads the progress of those messages that the round has not read yet.
    pub(super) async fn load_progress(&mut self, mut ids: Vec<String>) -> Result<(), Failure> {
        ids.retain(|id| !self.progress.contains_key(id));
        let keys = |id: &String| [self.group.acknowledgement_key(id), self.group.history_key(id)];
        let keys = ids.iter().flat_map(keys).collect::<Result<_, _>>()?;
        let mut values = self.tries.read(self.task, keys).await?.into_iter().map(|read| read.value);
        for id in ids {
            let (stored_acknowledgement, stored_history) =
                values.next().zip(values.next()).ok_or_else(mismatch)?;
            let progress = Progress {
                is_handled: stored_acknowledgement.is_some(),
                history: History::of(stored_history.as_ref()),
                stored_acknowledgement,
                stored_history,
            };
            self.progress.insert(id, progress);
        }
        Ok(())
    }

    pub(super) async fn progress_of(&mut self, id: &str) -> Result<Progress, Failure> {
        if !self.progress.contains_key(id) {
            self.load_progress(vec![id.to_owned()]).await?;
        }
        self.progress.get(id).cloned().ok_or_else(mismatch)
    }

    /// Reads payloads. Their progress must be read first: a removal deletes a message together with its acknowledgements, so an
    /// earlier payload and a later progress would show a handled message as open.
    pub(super) async fn load_payloads(&mut self, mut ids: Vec<String>) -> Result<(), Failure> {
        ids.retain(|id| !self.payloads.contains_key(id));
        let keys = ids.iter().map(|id| message_key(&self.group.topic, id));
        let reads = self.tries.read(self.task, keys.collect::<Result<_, _>>()?).await?;
        self.payloads.extend(ids.into_iter().zip(reads.into_iter().map(|read| read.value)));
        Ok(())
    }

    /// The payload of a message that exists, and that the group has not handled.
    pub(super) async fn open_payload(&mut self, id: &str) -> Result<Option<Bytes>, Failure> {
        if self.progress_of(id).await?.is_handled {
            return Ok(None);
        }
        self.load_payloads(vec![id.to_owned()]).await?;
        Ok(self.payloads.get(id).cloned().flatten())
    }

    /// Lets the round commit only if the message is as the round has read it.
    pub(super) fn rely_on(&mut self, id: &str) -> Result<(), Failure> {
        let progress = self.progress.get(id).cloned().ok_or_else(mismatch)?;
        self.change.guard(self.group.acknowledgement_key(id)?, progress.stored_acknowledgement);
        self.change.guard(self.group.history_key(id)?, progress.stored_history);
        // A delayed message can be cancelled. And another node may have removed the message with its acknowledgements: this node
        // can see their deletion in the store, and still have the payload.
        let may_be_gone = ids::is_delayed(id) || self.task.shared.node.shares_store;
        if let Some(payload) = self.payloads.get(id).filter(|_| may_be_gone) {
            self.change.guard(message_key(&self.group.topic, id)?, payload.clone());
        }
        Ok(())
    }

    pub(super) fn acknowledge(&mut self, id: &str, has_history: bool) -> Result<(), Failure> {
        if has_history {
            self.change.write(self.group.history_key(id)?, NewValue::DELETION);
        }
        self.progress.entry(id.to_owned()).or_default().is_handled = true;
        self.acknowledged.push(id.to_owned());
        self.touched.push(id.to_owned());
        self.finder.reader.pass(id);
        Ok(())
    }

    /// Drops a message that is handled or gone from the window.
    pub(super) fn pass(&mut self, id: &str) {
        self.finder.reader.pass(id);
        self.task.state().queues.untidy.note(&self.group.topic, vec![id.to_owned()]);
    }

    /// Ends deliveries that the group's state no longer has.
    pub(super) async fn end_all(&mut self, ended: Vec<Delivery>, end: End) -> Result<(), Failure> {
        self.load_progress(ended.iter().map(|one| one.message_id.clone()).collect()).await?;
        for delivery in &ended {
            self.end(delivery, end).await?;
        }
        Ok(())
    }

    pub(super) async fn end(&mut self, delivery: &Delivery, end: End) -> Result<(), Failure> {
        let id = &delivery.message_id;
        if self.progress_of(id).await?.is_handled {
            self.pass(id);
            return Ok(());
        }
        let count = delivery.count.saturating_sub(u32::from(end == End::Returned));
        let mut history =
            History { count, ended: delivery.number.wrapping_add(1), ..History::default() };
        if self.stored.declaration.is_exhausted_by(count) {
            if self.make_dead_letter(id, count).await? {
                return Ok(());
            }
        } else if let End::Failed(delay_ms) = end {
            history.failed_ns = self.now_ns;
            history.pause_ms = delay_ms.unwrap_or(self.stored.declaration.pause_ms_after(count));
        }
        self.rely_on(id)?;
        // The acknowledgement deletes the history. Tidying finds one that a race leaves behind.
        let lifetime = self.lifetime_of_records();
        self.change
            .write(self.group.history_key(id)?, NewValue { value: value_of(&history), lifetime });
        self.progress.entry(id.clone()).or_default().history = history;
        self.touched.push(id.clone());
        Ok(())
    }

    /// Moves a message to the dead-letter topic. Returns `false` if the commit has no room, or if the message is gone.
    pub(super) async fn make_dead_letter(&mut self, id: &str, count: u32) -> Result<bool, Failure> {
        let room = self.task.shared.node.txn_bytes_max / 4;
        if self.budget.dead_bytes >= room {
            return Ok(false);
        }
        let Some(payload) = self.open_payload(id).await? else { return Ok(false) };
        if self.budget.dead_bytes > 0 && self.budget.dead_bytes + payload.len() > room {
            self.budget.dead_bytes = room;
            return Ok(false);
        }
        self.budget.dead_bytes += payload.len();
        self.rely_on(id)?;
        let failed_in = Some((self.group.digest.as_str(), count));
        let tags = Tags { lane: ids::lane(id), failed_in, ..Tags::default() };
        let dead = ids::new_id(self.task, &tags).await;
        let key = message_key(&self.stored.declaration.dead_letter_topic, &dead)?;
        self.change.write(key, payload.into());
        self.acknowledge(id, true)?;
        Ok(true)
    }
}
