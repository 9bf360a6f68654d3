//! Makes and finds the dead letters of a group, and sends them to the group again.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::access::{Context, Listed, Result, key, list, read, record_in, value_of};
use super::change::{Change, Tries};
use super::group::PAYLOADS_AT_ONCE;
use super::ids::{self, Tags};
use super::{MESSAGES_MAX, cancel, removal};
use crate::failure::{invalid, mismatch, refused};
use crate::records::{Declaration, GroupState, History};
use crate::task::Task;
use crate::topic_rights::hiding_topic;
use aft_api::v1::{self, StepResult};
use aft_node::Refusal;
use aft_storage::queue::{Group, causes_key, message_key, messages_of};

/// The messages of the dead-letter topic that one request looks at.
const PAGE: usize = 256;
/// The length of an id without tags.
const PLAIN_ID_BYTES: usize = 36;

/// A message whose last delivery has failed.
pub(super) struct DeadLetter {
    pub(super) id: String,
    pub(super) payload: Bytes,
    pub(super) history: History,
    /// The id of the letter, if the decision has noted it. Otherwise the letter gets a new one.
    pub(super) letter_id: Option<String>,
}

/// Makes the id for the dead letter of a message with this number of deliveries.
pub(super) async fn new_letter_id(cx: Context<'_>, id: &str, count: u32) -> String {
    let tags = Tags {
        ordering_key: ids::ordering_key(id),
        failed_in: Some((&cx.group.digest, count)),
        moved_from: Some(id),
        kept_key: ids::own_idempotency_key(id),
        ..Tags::default()
    };
    ids::new_id(cx.task, &tags).await
}

impl DeadLetter {
    /// Adds the letter to the commit that acknowledges its message.
    pub(super) async fn add(self, cx: Context<'_>, topic: &str, change: &mut Change) {
        let id = match self.letter_id {
            Some(id) => id,
            None => new_letter_id(cx, &self.id, self.history.count).await,
        };
        change.write(message_key(topic, &id), self.payload.into());
        change.write(causes_key(topic, &id), value_of(&self.history).into());
    }
}

/// Whether a message of the group's dead-letter topic has failed in this group.
fn has_failed_in(group: &Group, id: &str) -> bool {
    if let Some(digest) = ids::failed_in(id) {
        return digest == group.digest;
    }
    // Releases before 0.4.0 append the group to the id.
    let original = id.strip_suffix(group.name()).and_then(|rest| rest.strip_suffix('-'));
    original.is_some_and(|original| original.len() >= PLAIN_ID_BYTES)
}

/// Lets a change commit only if no redrive takes the dead letters among these messages of the group's topic.
pub(super) async fn guard_letters(
    cx: Context<'_>,
    mut ids: Vec<&String>,
    change: &mut Change,
) -> Result<()> {
    let Context { task, group } = cx;
    ids.retain(|id| ids::failed_in(id).is_some());
    if ids.is_empty() || !task.shared.node.has_guards() {
        return Ok(());
    }
    let all_causes =
        read(task, ids.iter().map(|id| causes_key(&group.topic, id)).collect()).await?;
    for (id, causes) in ids.into_iter().zip(all_causes) {
        if causes.is_some() {
            change.guard(causes_key(&group.topic, id), causes);
            continue;
        }
        // The letter is gone, or is of a release that has stored no causes.
        let letter_key = group.message_key(id);
        match read(task, vec![letter_key.clone()]).await?.pop().flatten() {
            None => return Err(refused(&Refusal::Conflict(key(&letter_key)?))),
            payload => change.guard(letter_key, payload),
        }
    }
    Ok(())
}

/// The dead letters of a group, in their escaped topic.
pub(super) struct DeadLetters<'a> {
    pub(super) cx: Context<'a>,
    pub(super) topic: String,
}

pub(super) async fn redrive(cx: Context<'_>, redrive: &v1::Redrive) -> Result<StepResult> {
    if cx.task.shared.node.shares_store {
        // Another node may just have cancelled or dropped a letter, and not each store guards the move.
        cx.task.refresh().await?;
    }
    let Some(letters) = DeadLetters::writable(cx).await? else { return Ok(StepResult::default()) };
    let (end, after) = match redrive.start_after.split_once('.') {
        Some((end, after)) => (end.to_owned(), after),
        None if redrive.start_after.is_empty() => (end_of_messages(cx.task).await, ""),
        None => return Err(invalid("start_after", "start_after is not the next of a redrive")),
    };
    let (ids, mut next) = match redrive.message_ids.is_empty() {
        true => letters.page(after, Some(&end), PAGE).await?,
        false => letters.named(&redrive.message_ids, after, &end).await?,
    };
    let (mut redriven, mut rest, mut tries) = (0, &ids[..], Tries::new(cx.task));
    let handlers = removal::groups(cx.task, &letters.topic).await?;
    while !rest.is_empty() {
        let counts = letters.send_again(rest, &handlers, &mut tries).await;
        let Some((looked_at, moved)) = tries.end(counts).await? else { continue };
        let done;
        ((done, rest), tries) = (rest.split_at(looked_at), Tries::new(cx.task));
        redriven += moved;
        // The groups of the dead-letter topic may have acknowledged the letters.
        cx.task.state().queues.untidy.note(&letters.topic, done.to_vec());
        if !rest.is_empty() && !cx.task.has_time() {
            next = done.last().cloned();
            break;
        }
    }
    let next = next.map(|after| format!("{end}.{after}")).unwrap_or_default();
    Ok(StepResult { redriven, next, ..StepResult::default() })
}

/// A redrive and a purge leave out the messages that come after their beginning, which could keep them going.
pub(super) async fn end_of_messages(task: &Task) -> String {
    // Ids come from the clock of commits, which stays ahead of a clock that was set back.
    let drawn_ns = task.consult(|now, node| node.draw_time(now)).await;
    let (state, node) = (task.state(), &task.shared.node);
    let ahead = if node.shares_store { node.clock_bound.as_nanos() } else { 0 };
    let now_ns = drawn_ns.max(state.now.wall_ns).max(state.queues.last_emit_ns) + 1;
    ids::position(now_ns.saturating_add(u64::try_from(ahead).unwrap_or(0)))
}

impl<'a> DeadLetters<'a> {
    /// For a caller that changes them. `None` if the group has no dead-letter topic.
    pub(super) async fn writable(cx: Context<'a>) -> Result<Option<Self>> {
        let declared = read(cx.task, vec![cx.group.declaration_key()]).await?.pop().flatten();
        Self::permitted(cx, record_in(declared.as_ref()), |keys| cx.task.caller.may_write(keys))
    }

    /// For a caller that passes this check of its rights. `None` if the group has no dead-letter topic.
    pub(super) fn permitted(
        cx: Context<'a>,
        declaration: Declaration,
        check: impl FnOnce(&str) -> Result<()>,
    ) -> Result<Option<Self>> {
        let Declaration { dead_letter_topic: topic, deliveries_max, .. } = declaration;
        if topic.is_empty() {
            return Ok(None);
        }
        match hiding_topic(check(&messages_of(&topic, ""))) {
            // A group without a limit demands no right to the topic that it once had.
            Err(_) if deliveries_max == 0 => Ok(None),
            checked => checked.map(|()| Some(Self { cx, topic })),
        }
    }

    pub(super) async fn page(
        &self,
        after: &str,
        up_to: Option<&str>,
        limit: usize,
    ) -> Result<Listed> {
        let prefix = messages_of(&self.topic, "");
        let (ids, next) = list(self.cx.task, &prefix, (after, up_to), limit).await?;
        let own = ids.into_iter().filter(|id| has_failed_in(self.cx.group, id)).collect();
        // The handler of a letter may have refunded its order, so the job must not run again.
        Ok((removal::without_handled(self.cx.task, &self.topic, own).await?, next))
    }

    /// The letters with these ids. Their keys have other ids, so this searches the topic for as long as a request may take.
    async fn named(&self, wanted: &[String], after: &str, end: &str) -> Result<Listed> {
        let (mut found, mut after) = (Vec::new(), after.to_owned());
        loop {
            let (page, next) = self.page(&after, Some(end), MESSAGES_MAX).await?;
            found.extend(page.into_iter().filter(|id| ids::is_among(id, wanted)));
            match next {
                Some(next) if self.cx.task.has_time() => after = next,
                next => return Ok((found, next)),
            }
        }
    }

    /// Deletes letters, and returns how many of them neither a redrive nor a handler has taken meanwhile.
    pub(super) async fn delete(&self, ids: Vec<String>) -> Result<usize> {
        if ids.is_empty() {
            return Ok(0);
        }
        let handlers = removal::groups(self.cx.task, &self.topic).await?;
        // The causes are small, and leave with their letter. The letters of older releases have none.
        let (mut deleted, without_causes) =
            self.delete_if_stored(&ids, &handlers, causes_key).await?;
        for ids in without_causes.chunks(PAYLOADS_AT_ONCE) {
            deleted += self.delete_if_stored(ids, &handlers, message_key).await?.0;
        }
        // The groups of the dead-letter topic may have acknowledged some.
        self.cx.task.state().queues.untidy.note(&self.topic, ids);
        Ok(deleted)
    }

    /// Deletes the unhandled letters that have a value under `key_of`, and guards that. Returns their number, and the other unhandled ones.
    async fn delete_if_stored(
        &self,
        ids: &[String],
        handlers: &BTreeSet<Group>,
        key_of: fn(&str, &str) -> String,
    ) -> Result<(usize, Vec<String>)> {
        let (task, topic) = (self.cx.task, &self.topic);
        let mut tries = Tries::new(task);
        loop {
            tries.prepare().await?;
            let mut change = Change::default();
            let ids = self.unhandled(ids.to_vec(), handlers, &mut change).await?;
            let values = read(task, ids.iter().map(|id| key_of(topic, id)).collect()).await?;
            let mut others = Vec::new();
            for (id, value) in ids.iter().zip(values) {
                if value.is_some() {
                    change.guard(key_of(topic, id), value);
                    change.delete([key_of(topic, id), message_key(topic, id)]);
                } else {
                    others.push(id.clone());
                }
            }
            if tries.finish(change).await? {
                return Ok((ids.len() - others.len(), others));
            }
        }
    }

    /// The letters that one of these groups has not handled, or all if there is no group. The change guards that.
    async fn unhandled(
        &self,
        ids: Vec<String>,
        handlers: &BTreeSet<Group>,
        change: &mut Change,
    ) -> Result<BTreeSet<String>> {
        if handlers.is_empty() {
            return Ok(ids.into_iter().collect());
        }
        let mut unhandled = BTreeSet::new();
        for group in handlers {
            let (_, open) = Context { task: self.cx.task, group }.acknowledged(ids.clone()).await?;
            open.iter().for_each(|id| change.guard(group.acknowledgement_key(id), None));
            unhandled.extend(open);
        }
        Ok(unhandled)
    }

    /// Moves the first letters in one commit. Returns how many ids it has looked at, and how many letters it has moved.
    async fn send_again(
        &self,
        ids: &[String],
        handlers: &BTreeSet<Group>,
        tries: &mut Tries<'_>,
    ) -> Result<(usize, u32)> {
        let (task, topic) = (self.cx.task, &self.topic);
        tries.prepare().await?;
        let first = || ids.iter().take(PAYLOADS_AT_ONCE);
        let payloads = read(task, first().map(|id| message_key(topic, id)).collect()).await?;
        let causes = read(task, first().map(|id| causes_key(topic, id)).collect()).await?;
        let mut change = Change::default();
        let unhandled = self.unhandled(first().cloned().collect(), handlers, &mut change).await?;
        let (mut looked_at, mut moved, mut bytes) = (0, 0, 0);
        for ((id, payload), history) in ids.iter().zip(payloads).zip(causes) {
            bytes += payload.as_ref().map_or(0, Bytes::len);
            if moved > 0 && bytes > task.shared.node.txn_bytes_max / 2 {
                break;
            }
            looked_at += 1;
            let Some(payload) = payload.filter(|_| unhandled.contains(id)) else { continue };
            // The counts begin again.
            let past = history.map(|causes| History::of(Some(&causes)).past);
            let history = past.map(|past| History { past, ..History::default() });
            moved += u32::from(self.move_back(id, payload, history, &mut change).await?);
        }
        tries.commit(change).await?;
        Ok((looked_at, moved))
    }

    /// Sends a letter to its group again, with the attempts that were blocked. A letter that is gone, or that a group of the
    /// dead-letter topic has received, stays as it is: its handler may have refunded the order.
    pub(super) async fn recall(&self, id: &str) -> Result<()> {
        let task = self.cx.task;
        if task.shared.node.shares_store {
            // Another node may just have made the letter, or a group that receives it.
            task.refresh().await?;
        }
        let mut tries = Tries::new(task);
        loop {
            tries.prepare().await?;
            let mut change = Change::default();
            let keys = vec![message_key(&self.topic, id), causes_key(&self.topic, id)];
            if let [Some(payload), Some(causes)] = &read(task, keys).await?[..]
                && !self.is_received(id, &mut change).await?
            {
                let History { count, blocked, past, .. } = History::of(Some(causes));
                let count = count.saturating_sub(blocked);
                let history = History { count, past, ..History::default() };
                self.move_back(id, payload.clone(), Some(history), &mut change).await?;
            } else {
                return tries.end(Ok(())).await.map(drop);
            }
            if tries.finish(change).await? {
                // A group of the dead-letter topic may have a history of deliveries that it has returned unseen.
                task.state().queues.untidy.note(&self.topic, vec![id.to_owned()]);
                return Ok(());
            }
        }
    }

    /// Whether a group of the dead-letter topic holds a letter, has handled it or has failed on it. Otherwise the change guards that.
    async fn is_received(&self, id: &str, change: &mut Change) -> Result<bool> {
        let task = self.cx.task;
        for group in &removal::groups(task, &self.topic).await? {
            let keys = vec![
                group.acknowledgement_key(id),
                group.history_key(id),
                group.state_key(),
                group.lease_key(id),
            ];
            let values = read(task, keys.clone()).await?;
            let [handled, history, state, _] = &values[..] else { return Err(mismatch()) };
            let mut consumers = record_in::<GroupState>(state.as_ref()).consumers;
            consumers.extend(Context { task, group }.holder_of(id).await?);
            let is_held = consumers.iter().any(|consumer| consumer.delivery_of(id).is_some());
            if is_held || handled.is_some() || History::of(history.as_ref()).count > 0 {
                return Ok(true);
            }
            keys.into_iter().zip(values).for_each(|(key, value)| change.guard(key, value));
        }
        Ok(false)
    }

    /// Adds to a change that a letter becomes a message for its group alone. Returns `false` if it is cancelled, and only goes.
    /// The letters of older releases have no history.
    async fn move_back(
        &self,
        id: &str,
        payload: Bytes,
        history: Option<History>,
        change: &mut Change,
    ) -> Result<bool> {
        let (Context { task, group }, topic) = (self.cx, &self.topic);
        if cancel::is_cancelled(task, id).await? {
            change.delete([message_key(topic, id), causes_key(topic, id)]);
            return Ok(false);
        }
        let tags = Tags {
            ordering_key: ids::ordering_key(id),
            only_for: Some(&group.digest),
            moved_from: Some(id),
            kept_key: ids::kept_key(id),
            ..Tags::default()
        };
        let new_id = ids::new_id(task, &tags).await;
        if let Some(history) = history {
            // Only a delivery with a number deletes the history.
            let kept = History { ended: 1, ..history };
            change.write(group.history_key(&new_id), value_of(&kept).into());
            change.delete([causes_key(topic, id)]);
        }
        change.write(group.message_key(&new_id), payload.clone().into());
        change.delete([message_key(topic, id)]);
        change.guard(message_key(topic, id), Some(payload));
        Ok(true)
    }
}
