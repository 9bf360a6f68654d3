//! Pauses and resumes groups, and drops messages.
//!
//! A group drops a message by acknowledging it in a round, so a consumer that holds the message learns that it has lost it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::group::{DELAYED, Group, causes_key, hiding_topic, message_key, messages_of, unescaped};
use super::request::{Call, Reports};
use super::{dead_letters, dispatcher, ids, list, removal};
use crate::failure::invalid;
use crate::task::Task;
use aft_api::v1::{Action, Failure, Manage, StepResult};
use aft_node::NewValue;

/// The messages that one commit drops.
const PAGE: usize = 256;
/// The folders in which a request may look, in this order. Each has a letter for the result's `next`.
const PLAIN: &str = "a";
const LATER: &str = "b";
const DEAD: &str = "c";

pub(super) async fn serve(
    task: &mut Task,
    group: &Group,
    manage: &Manage,
) -> Result<StepResult, Failure> {
    // The operator has seen the group and its messages through any node.
    task.refresh().await?;
    let mut groups = removal::groups(task, &group.topic).await?;
    if !group.name.is_empty() {
        groups.retain(|one| one == group);
        if groups.is_empty() {
            let (topic, name) = (unescaped(&group.topic), unescaped(&group.name));
            return Err(invalid(
                "unknown_group",
                format!("the topic {topic:?} has no group {name:?}"),
            ));
        }
    }
    let pause = match manage.action() {
        Action::Pause => Bytes::new().into(),
        Action::Resume => NewValue::DELETION,
        _ => return Dropping { group, groups, manage, dropped: 0 }.run(task).await,
    };
    task.put(None, vec![(group.pause_key()?, pause)]).await?;
    Ok(StepResult::default())
}

/// One request of a purge or a drop.
struct Dropping<'a> {
    group: &'a Group,
    groups: BTreeSet<Group>,
    manage: &'a Manage,
    dropped: usize,
}

impl Dropping<'_> {
    async fn run(mut self, task: &mut Task) -> Result<StepResult, Failure> {
        let (manage, ends_at) = (self.manage, task.last_round_at());
        let parts: Vec<_> = manage.start_after.splitn(3, '.').collect();
        let (end, from, start) = match parts[..] {
            [""] => (dead_letters::end_of_messages(task), PLAIN, ""),
            [end, from @ (PLAIN | LATER | DEAD), after] => (end.to_owned(), from, after),
            _ => return Err(invalid("start_after", "start_after is not the next of this step")),
        };
        let folders: &[&str] = match (manage.action(), manage.dead_letters) {
            (Action::Purge, true) => &[DEAD],
            (Action::Purge, false) => &[PLAIN, LATER],
            _ if manage.start_after.is_empty() && self.drop_by_keys(task).await? => &[],
            // A dead letter and a redriven message have other ids in their keys.
            _ => &[PLAIN, DEAD],
        };
        for folder in folders.iter().filter(|folder| **folder >= from) {
            let mut next = Some(if *folder == from { start.to_owned() } else { String::new() });
            while let Some(after) = next {
                task.restart_deadline();
                next = self.drop_page(task, folder, &after, ids::due_ns(&end)).await?;
                if let Some(after) = next.as_ref().filter(|_| task.now().elapsed >= ends_at) {
                    return Ok(self.result(format!("{end}.{folder}.{after}")));
                }
            }
        }
        Ok(self.result(String::new()))
    }

    fn result(&self, next: String) -> StepResult {
        StepResult {
            dropped: u32::try_from(self.dropped).unwrap_or(u32::MAX),
            next,
            ..StepResult::default()
        }
    }

    /// Drops the named messages that wait under their own ids. Returns whether these were all.
    async fn drop_by_keys(&mut self, task: &Task) -> Result<bool, Failure> {
        let named: BTreeSet<_> = self.manage.message_ids.iter().cloned().collect();
        let count = named.len();
        let ids = self.group.unhandled(task, named.into_iter().collect()).await?;
        self.dropped += ids.len();
        acknowledge(task, self.group, ids).await?;
        Ok(self.dropped == count)
    }

    /// Returns the text after which the next page begins.
    async fn drop_page(
        &mut self,
        task: &Task,
        folder: &str,
        after: &str,
        end_ns: u64,
    ) -> Result<Option<String>, Failure> {
        let named = &self.manage.message_ids;
        let is_meant = |id: &String| match named.is_empty() {
            true => ids::sent_ns(id) < end_ns,
            false => ids::is_among(id, named),
        };
        if folder == DEAD {
            let Some(topic) = self.group.dead_letter_topic(task).await? else { return Ok(None) };
            hiding_topic(task.caller.may_write(&messages_of(&topic, "")))?;
            let (mut ids, next) =
                self.group.dead_letters(task, &topic, (after, None), PAGE).await?;
            ids.retain(is_meant);
            self.dropped += delete(task, &topic, ids).await?;
            return Ok(next);
        }
        let (topic, suffix) = (&self.group.topic, if folder == LATER { DELAYED } else { "" });
        let prefix = messages_of(topic, suffix);
        let (mut ids, next) = list(task, &prefix, after, PAGE).await?;
        ids.retain(is_meant);
        let mut dropped = BTreeSet::new();
        for group in &self.groups {
            let own = ids.iter().filter(|id| group.gets(id)).cloned().collect();
            let (_, mut open) =
                super::split_by_value(task, own, |id| group.acknowledgement_key(id)).await?;
            retain_stored(task, &prefix, after, &mut open).await?;
            dropped.extend(open.iter().cloned());
            acknowledge(task, group, open).await?;
        }
        self.dropped +=
            if self.groups.is_empty() { delete(task, topic, ids).await? } else { dropped.len() };
        // Messages that keep coming must not keep a purge going.
        Ok(next.filter(|next| folder == LATER || ids::due_ns(next) < end_ns))
    }
}

/// Lists a page again. A handled message may have left the store meanwhile, and its acknowledgements with it.
async fn retain_stored(
    task: &Task,
    prefix: &str,
    after: &str,
    ids: &mut Vec<String>,
) -> Result<(), Failure> {
    if !ids.is_empty() {
        let (stored, next) = list(task, prefix, after, PAGE).await?;
        ids.retain(|id| stored.contains(id) || next.as_ref().is_some_and(|next| id > next));
    }
    Ok(())
}

async fn acknowledge(task: &Task, group: &Group, acknowledged: Vec<String>) -> Result<(), Failure> {
    if !acknowledged.is_empty() {
        let reports = Arc::new(Reports { acknowledged, ..Reports::default() });
        dispatcher::ask(task, group, &Call { reports, ..Call::default() }).await?;
    }
    Ok(())
}

/// Deletes messages for all groups, and returns their number.
async fn delete(task: &Task, topic: &str, ids: Vec<String>) -> Result<usize, Failure> {
    let letters =
        ids.iter().filter(|id| ids::failed_in(id).is_some()).map(|id| causes_key(topic, id));
    let keys = ids.iter().map(|id| message_key(topic, id)).chain(letters);
    removal::delete(task, keys.collect::<Result<_, _>>()?).await?;
    let count = ids.len();
    // The groups of a dead-letter topic may have acknowledged some.
    task.state().queues.untidy.note(topic, ids);
    Ok(count)
}
