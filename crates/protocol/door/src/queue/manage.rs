//! Pauses and resumes groups, and drops messages.
//!
//! A group drops a message by acknowledging it in a round, so a consumer that holds the message learns that it has lost it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::access::{self, Context, Result, list};
use super::dead_letters::{DeadLetters, end_of_messages};
use super::request::{Call, Reports};
use super::{dispatcher, ids, removal};
use crate::failure::invalid;
use crate::task::Task;
use aft_api::ids::unescaped;
use aft_api::v1::{Action, Manage, StepResult};
use aft_node::NewValue;
use aft_storage::queue::{DELAYED, Group, causes_key, message_key, messages_of};

/// The messages that one commit drops.
const PAGE: usize = 256;
/// The folders in which a request may look, in this order. Each has a letter for the result's `next`.
const PLAIN: &str = "a";
const LATER: &str = "b";
const DEAD: &str = "c";

pub(super) async fn serve(task: &mut Task, group: &Group, manage: &Manage) -> Result<StepResult> {
    // The operator has seen the group and its messages through any node.
    task.refresh().await?;
    let groups = match group.name().is_empty() {
        true => removal::groups(task, &group.topic).await?,
        false => BTreeSet::from([existing(task, group).await?]),
    };
    let pause = match manage.action() {
        Action::Pause => Bytes::new().into(),
        Action::Resume => NewValue::DELETION,
        _ => return Dropping { group, groups, manage, dropped: 0 }.run(task).await,
    };
    access::put(task, None, vec![(group.pause_key(), pause)]).await?;
    Ok(StepResult::default())
}

/// Reads the group's keys. A listing would fail on a node that can still serve the group's consumers.
async fn existing(task: &Task, group: &Group) -> Result<Group> {
    let values = access::read(task, vec![group.key(), group.declaration_key()]).await?;
    let (topic, name) = (unescaped(&group.topic), unescaped(group.name()));
    let unknown = || invalid("unknown_group", format!("the topic {topic:?} has no group {name:?}"));
    values.iter().any(Option::is_some).then(|| group.clone()).ok_or_else(unknown)
}

/// One request of a purge or a drop.
struct Dropping<'a> {
    group: &'a Group,
    groups: BTreeSet<Group>,
    manage: &'a Manage,
    dropped: usize,
}

impl Dropping<'_> {
    async fn run(mut self, task: &mut Task) -> Result<StepResult> {
        let (manage, ends_at) = (self.manage, task.last_round_at());
        let parts: Vec<_> = manage.start_after.splitn(3, '.').collect();
        let (end, from, start) = match parts[..] {
            [""] => (end_of_messages(task).await, PLAIN, ""),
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
        let dropped = u32::try_from(self.dropped).unwrap_or(u32::MAX);
        StepResult { dropped, next, ..StepResult::default() }
    }

    /// Drops the named messages that wait under their own ids. Returns whether these were all.
    async fn drop_by_keys(&mut self, task: &Task) -> Result<bool> {
        let named: BTreeSet<_> = self.manage.message_ids.iter().cloned().collect();
        let (count, cx) = (named.len(), Context { task, group: self.group });
        let ids = cx.unhandled(named.into_iter().collect()).await?;
        self.dropped += ids.len();
        acknowledge(cx, ids).await?;
        Ok(self.dropped == count)
    }

    /// Returns the text after which the next page begins.
    async fn drop_page(
        &mut self,
        task: &Task,
        folder: &str,
        after: &str,
        end_ns: u64,
    ) -> Result<Option<String>> {
        let named = &self.manage.message_ids;
        let is_meant = |id: &String| match named.is_empty() {
            true => ids::sent_ns(id) < end_ns,
            false => ids::is_among(id, named),
        };
        if folder == DEAD {
            let letters = DeadLetters::writable(Context { task, group: self.group }).await?;
            let Some(letters) = letters else { return Ok(None) };
            let (mut ids, next) = letters.page(after, None, PAGE).await?;
            ids.retain(is_meant);
            self.dropped += delete(task, &letters.topic, ids).await?;
            return Ok(next);
        }
        let (topic, suffix) = (&self.group.topic, if folder == LATER { DELAYED } else { "" });
        let prefix = messages_of(topic, suffix);
        let (mut ids, next) = list(task, &prefix, (after, None), PAGE).await?;
        ids.retain(is_meant);
        let mut dropped = BTreeSet::new();
        for group in &self.groups {
            let own = ids.iter().filter(|id| group.gets(id)).cloned().collect();
            let (_, mut open) = Context { task, group }.acknowledged(own).await?;
            // A handled message may have left the store since the listing, and its acknowledgements with it.
            if !open.is_empty() {
                let (stored, next) = list(task, &prefix, (after, None), PAGE).await?;
                open.retain(|id| stored.contains(id) || next.as_ref().is_some_and(|end| id > end));
            }
            dropped.extend(open.iter().cloned());
            acknowledge(Context { task, group }, open).await?;
        }
        self.dropped +=
            if self.groups.is_empty() { delete(task, topic, ids).await? } else { dropped.len() };
        // Messages that keep coming must not keep a purge going.
        Ok(next.filter(|next| folder == LATER || ids::due_ns(next) < end_ns))
    }
}

async fn acknowledge(cx: Context<'_>, acknowledged: Vec<String>) -> Result<()> {
    if !acknowledged.is_empty() {
        let reports = Arc::new(Reports { acknowledged, ..Reports::default() });
        dispatcher::ask(cx, &Call { reports, ..Call::default() }).await?;
    }
    Ok(())
}

/// Deletes messages for all groups, and returns their number.
async fn delete(task: &Task, topic: &str, ids: Vec<String>) -> Result<usize> {
    let letters =
        ids.iter().filter(|id| ids::failed_in(id).is_some()).map(|id| causes_key(topic, id));
    let keys = ids.iter().map(|id| message_key(topic, id)).chain(letters);
    access::delete(task, keys.collect()).await?;
    let count = ids.len();
    // The groups of a dead-letter topic may have acknowledged some.
    task.state().queues.untidy.note(topic, ids);
    Ok(count)
}
