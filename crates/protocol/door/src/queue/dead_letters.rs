//! Makes and finds the dead letters of a group, and sends them to the group again.

use bytes::Bytes;

use super::change::{Change, Tries};
use super::group::{Group, causes_key, hiding_topic, message_key, messages_of};
use super::ids::{self, Tags};
use super::{MESSAGES_MAX, list_up_to, record_in, value_of};
use crate::failure::invalid;
use crate::records::{Declaration, History};
use crate::task::Task;
use aft_api::v1::{self, Failure, StepResult};
use aft_node::NewValue;

/// The messages of the dead-letter topic that one request looks at.
const PAGE: usize = 256;
/// The most payloads in one commit.
const MOVED_AT_ONCE: usize = 16;
/// The length of an id without tags.
const PLAIN_ID_BYTES: usize = 36;

/// A message whose last delivery has failed.
pub(super) struct DeadLetter {
    pub(super) id: String,
    pub(super) payload: Bytes,
    pub(super) history: History,
}

/// Adds a dead letter to the commit that acknowledges its message.
pub(super) async fn add(
    task: &Task,
    group: &Group,
    declaration: &Declaration,
    DeadLetter { id, payload, history }: DeadLetter,
    change: &mut Change,
) -> Result<(), Failure> {
    let (topic, failed_in) =
        (&declaration.dead_letter_topic, Some((&*group.digest, history.count)));
    let tags = Tags {
        ordering_key: ids::ordering_key(&id),
        failed_in,
        moved_from: Some(&id),
        ..Tags::default()
    };
    let dead = ids::new_id(task, &tags).await;
    change.write(message_key(topic, &dead)?, payload.into());
    change.write(causes_key(topic, &dead)?, value_of(&history).into());
    Ok(())
}

impl Group {
    /// Whether a message of the group's dead-letter topic has failed in this group.
    fn owns_dead_letter(&self, id: &str) -> bool {
        if let Some(digest) = ids::failed_in(id) {
            return digest == self.digest;
        }
        // Releases before 0.4.0 append the group to the id.
        let original = id.strip_suffix(&self.name).and_then(|rest| rest.strip_suffix('-'));
        original.is_some_and(|original| original.len() >= PLAIN_ID_BYTES)
    }

    /// The escaped topic. `None` if the group has none.
    pub(super) async fn dead_letter_topic(&self, task: &Task) -> Result<Option<String>, Failure> {
        let declared = task.get_one(None, self.declaration_key()?).await?;
        let topic = record_in::<Declaration>(declared.value.as_ref()).dead_letter_topic;
        Ok((!topic.is_empty()).then_some(topic))
    }

    /// The group's dead letters in one page of their topic, and the text after which the next page begins.
    pub(super) async fn dead_letters(
        &self,
        task: &Task,
        topic: &str,
        (after, up_to): (&str, Option<&str>),
        limit: usize,
    ) -> Result<(Vec<String>, Option<String>), Failure> {
        let (mut ids, next) =
            list_up_to(task, &messages_of(topic, ""), after, up_to, limit).await?;
        ids.retain(|id| self.owns_dead_letter(id));
        Ok((ids, next))
    }
}

pub(super) async fn redrive(
    task: &mut Task,
    group: &Group,
    redrive: &v1::Redrive,
) -> Result<StepResult, Failure> {
    let Some(topic) = group.dead_letter_topic(task).await? else {
        return Ok(StepResult::default());
    };
    hiding_topic(task.caller.may_write(&messages_of(&topic, "")))?;
    let (end, after) = match redrive.start_after.split_once('.') {
        Some((end, after)) => (end.to_owned(), after),
        None if redrive.start_after.is_empty() => (end_of_messages(task), ""),
        None => return Err(invalid("start_after", "start_after is not the next of a redrive")),
    };
    let (ids, mut next) = match redrive.message_ids.is_empty() {
        true => group.dead_letters(task, &topic, (after, Some(&end)), PAGE).await?,
        false => named(task, group, &topic, &redrive.message_ids, (after, &end)).await?,
    };
    let (mut redriven, mut rest) = (0, &ids[..]);
    while !rest.is_empty() {
        let (looked_at, moved) = send_again(task, group, &topic, rest).await?;
        redriven += moved;
        let done;
        (done, rest) = rest.split_at(looked_at);
        if !rest.is_empty() && task.now().elapsed >= task.last_round_at() {
            next = done.last().cloned();
            break;
        }
    }
    let next = next.map(|after| format!("{end}.{after}")).unwrap_or_default();
    Ok(StepResult { redriven, next, ..StepResult::default() })
}

/// A redrive and a purge leave out the messages that come after their beginning, which could keep them going.
pub(super) fn end_of_messages(task: &Task) -> String {
    let state = task.state();
    let node = &task.shared.node;
    let ahead = if node.shares_store { node.clock_bound.as_nanos() } else { 0 };
    let now_ns = state.now.wall_ns.max(state.queues.last_emit_ns) + 1;
    ids::position(now_ns.saturating_add(u64::try_from(ahead).unwrap_or(0)))
}

/// The letters with these ids. Their keys have other ids, so this searches the topic for as long as a request may take.
async fn named(
    task: &Task,
    group: &Group,
    topic: &str,
    wanted: &[String],
    (after, end): (&str, &str),
) -> Result<(Vec<String>, Option<String>), Failure> {
    let (mut found, mut next) = (Vec::new(), Some(after.to_owned()));
    while let Some(after) = &next {
        let (page, rest) =
            group.dead_letters(task, topic, (after, Some(end)), MESSAGES_MAX).await?;
        found.extend(page.into_iter().filter(|id| ids::is_among(id, wanted)));
        next = rest;
        if task.now().elapsed >= task.last_round_at() {
            break;
        }
    }
    Ok((found, next))
}

/// Moves the first letters in one commit. Returns how many ids it has looked at, and how many letters it has moved.
async fn send_again(
    task: &Task,
    group: &Group,
    topic: &str,
    ids: &[String],
) -> Result<(usize, u32), Failure> {
    let mut tries = Tries::default();
    loop {
        let counts = try_once(task, group, topic, ids, &mut tries).await;
        if let Some((looked_at, moved)) = tries.end(task, counts).await? {
            // The groups of the dead-letter topic may have acknowledged the letters.
            let gone = ids.iter().take(looked_at).cloned().collect();
            task.state().queues.untidy.note(topic, gone);
            return Ok((looked_at, moved));
        }
    }
}

async fn try_once(
    task: &Task,
    group: &Group,
    topic: &str,
    ids: &[String],
    tries: &mut Tries,
) -> Result<(usize, u32), Failure> {
    tries.prepare(task).await?;
    let keys = ids.iter().take(MOVED_AT_ONCE).map(|id| message_key(topic, id));
    let keys: Vec<_> = keys.collect::<Result<_, _>>()?;
    let reads = task.get(None, keys.clone()).await?;
    let causes = ids.iter().take(MOVED_AT_ONCE).map(|id| causes_key(topic, id));
    let mut causes = task.get(None, causes.collect::<Result<_, _>>()?).await?.into_iter();
    let mut change = Change::default();
    let (mut looked_at, mut moved, mut bytes) = (0, 0, 0);
    for ((id, key), read) in ids.iter().zip(keys).zip(reads) {
        bytes += read.value.as_ref().map_or(0, |payload| payload.len());
        if moved > 0 && bytes > task.shared.node.txn_bytes_max / 2 {
            break;
        }
        looked_at += 1;
        let history = causes.next().and_then(|read| read.value);
        let Some(payload) = read.value else { continue };
        let (only_for, moved_from) = (Some(&*group.digest), Some(&**id));
        let tags =
            Tags { ordering_key: ids::ordering_key(id), only_for, moved_from, ..Tags::default() };
        let new_id = ids::new_id(task, &tags).await;
        if history.is_some() {
            // The counts begin again. Only a delivery with a number deletes the history.
            let past = History::of(history.as_ref()).past;
            let kept = History { ended: 1, past, ..History::default() };
            change.write(group.history_key(&new_id)?, value_of(&kept).into());
            change.write(causes_key(topic, id)?, NewValue::DELETION);
        }
        change.write(message_key(&group.topic, &new_id)?, payload.clone().into());
        change.write(key.clone(), NewValue::DELETION);
        change.guard(key, Some(payload));
        moved += 1;
    }
    tries.commit(task, change).await?;
    Ok((looked_at, moved))
}
