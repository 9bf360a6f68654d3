//! Pauses and resumes groups, and drops messages.
//!
//! A group drops a message by acknowledging it in a round, so a consumer that holds the message learns that it has lost it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::access::{self, Context, Result, list};
use super::dead_letters::{DeadLetters, end_of_messages};
use super::request::{Call, Reports};
use super::{dispatcher, ids, purge_pause, removal};
use crate::failure::invalid;
use crate::task::Task;
use aft_api::ids::unescaped;
use aft_api::v1::{Action, Manage, StepResult};
use aft_node::NewValue;
use aft_storage::queue::{DELAYED, Group, causes_key, message_key, messages_of};

/// The messages that one commit drops.
const PAGE: usize = 256;
/// The folders in which a request may look, in this order. Each has a character for the result's `next`. A drop begins with the
/// keys of its ids.
const KEYS: &str = "0";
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
        _ => {
            let mut dropping = Dropping {
                group,
                groups,
                manage,
                dropped: 0,
                paused: BTreeSet::new(),
                has_rest: false,
                last_restart_at: task.asked_at + task.shared.node.request_timeout,
            };
            let result = dropping.run(task).await;
            // The pauses of a purge last until its last request.
            let goes_on = result.as_ref().is_ok_and(|result| !result.next.is_empty());
            if !goes_on {
                if !manage.start_after.is_empty() && has_rivals(task) {
                    dropping.paused.clone_from(&dropping.groups);
                }
                dropping.end_pauses(task).await;
            }
            return result;
        }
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

/// Whether the rounds of other nodes can conflict with those of this one.
fn has_rivals(task: &Task) -> bool {
    task.shared.node.shares_store && task.shared.node.has_guards()
}

/// One request of a purge or a drop.
struct Dropping<'a> {
    group: &'a Group,
    groups: BTreeSet<Group>,
    manage: &'a Manage,
    dropped: usize,
    /// The groups that have a [pause](purge_pause) from this request.
    paused: BTreeSet<Group>,
    /// A round has left some messages of the present page to the next one.
    has_rest: bool,
    last_restart_at: Duration,
}

impl Dropping<'_> {
    async fn run(&mut self, task: &mut Task) -> Result<StepResult> {
        let manage = self.manage;
        // The last page may lose conflicts for half of a request's time.
        let ends_at = task.asked_at + task.shared.node.request_timeout / 4;
        let parts: Vec<_> = manage.start_after.splitn(3, '.').collect();
        let (end, from, start) = match parts[..] {
            [""] => (end_of_messages(task).await, KEYS, ""),
            [end, from @ (KEYS | PLAIN | LATER | DEAD), after] => (end.to_owned(), from, after),
            _ => return Err(invalid("start_after", "start_after is not the next of this step")),
        };
        let folders: &[&str] = match (manage.action(), manage.dead_letters) {
            (Action::Purge, true) => &[DEAD],
            (Action::Purge, false) => &[PLAIN, LATER],
            _ if from == KEYS && self.drop_by_keys(task).await? => &[],
            // A dead letter and a redriven message have other ids in their keys.
            _ => &[PLAIN, DEAD],
        };
        let is_late =
            manage.action() == Action::Drop && from == KEYS && task.now().elapsed >= ends_at;
        if self.has_rest || is_late && !folders.is_empty() {
            let folder = if self.has_rest { KEYS } else { PLAIN };
            return Ok(self.result(format!("{end}.{folder}.")));
        }
        for folder in folders.iter().filter(|folder| **folder >= from) {
            let mut next = Some(if *folder == from { start.to_owned() } else { String::new() });
            while let Some(after) = next {
                self.restart_deadline(task);
                next = self.drop_page(task, folder, &after, ids::due_ns(&end)).await?;
                if std::mem::take(&mut self.has_rest) {
                    next = Some(after);
                }
                if let Some(after) = next.as_ref().filter(|_| task.now().elapsed >= ends_at) {
                    return Ok(self.result(format!("{end}.{folder}.{after}")));
                }
            }
        }
        Ok(self.result(String::new()))
    }

    /// Gives the next step a deadline of its own. On a slow store these must not add up, or the reply would come too late.
    fn restart_deadline(&self, task: &mut Task) {
        task.asked_at = task.now().elapsed.min(self.last_restart_at);
    }

    fn result(&self, next: String) -> StepResult {
        let dropped = u32::try_from(self.dropped).unwrap_or(u32::MAX);
        StepResult { dropped, next, ..StepResult::default() }
    }

    /// Drops the named messages that wait under their own ids. Returns whether these were all.
    async fn drop_by_keys(&mut self, task: &mut Task) -> Result<bool> {
        let named: BTreeSet<_> = self.manage.message_ids.iter().cloned().collect();
        let (count, cx) = (named.len(), Context { task, group: self.group });
        let ids = cx.unhandled(named.into_iter().collect()).await?;
        let has_all = ids.len() == count;
        self.dropped += self.drop_in(task, self.group, ids).await?.len();
        Ok(has_all)
    }

    /// Returns the text after which the next page begins.
    async fn drop_page(
        &mut self,
        task: &mut Task,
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
            return self.drop_letters(task, after, is_meant).await;
        }
        let (topic, suffix) = (&self.group.topic, if folder == LATER { DELAYED } else { "" });
        let prefix = messages_of(topic, suffix);
        let (mut ids, next) = list(task, &prefix, (after, None), PAGE).await?;
        ids.retain(is_meant);
        let mut dropped = BTreeSet::new();
        for group in &self.groups.clone() {
            let own = ids.iter().filter(|id| group.gets(id)).cloned().collect();
            let (_, mut open) = Context { task, group }.acknowledged(own).await?;
            // A handled message may have left the store since the listing, and its acknowledgements with it. With guards, the round finds that out.
            if !open.is_empty() && !task.shared.node.has_guards() {
                let (stored, next) = list(task, &prefix, (after, None), PAGE).await?;
                open.retain(|id| stored.contains(id) || next.as_ref().is_some_and(|end| id > end));
            }
            dropped.extend(self.drop_in(task, group, open).await?);
        }
        self.dropped +=
            if self.groups.is_empty() { delete(task, topic, ids).await? } else { dropped.len() };
        // Messages that keep coming must not keep a purge going.
        Ok(next.filter(|next| folder == LATER || ids::due_ns(next) < end_ns))
    }

    /// Drops a page of each group's dead letters. The next page begins at the earliest end of these.
    async fn drop_letters(
        &mut self,
        task: &mut Task,
        after: &str,
        is_meant: impl Fn(&String) -> bool,
    ) -> Result<Option<String>> {
        let mut ends = Vec::new();
        for group in &self.groups {
            self.restart_deadline(task);
            let Some(letters) = DeadLetters::writable(Context { task, group }).await? else {
                continue;
            };
            let (mut ids, next) = letters.page(after, None, PAGE).await?;
            ids.retain(&is_meant);
            self.dropped += letters.delete(ids).await?;
            ends.extend(next);
        }
        Ok(ends.into_iter().min())
    }

    /// Drops messages of one group. Returns those that the group had not handled.
    async fn drop_in(
        &mut self,
        task: &mut Task,
        group: &Group,
        ids: Vec<String>,
    ) -> Result<Vec<String>> {
        if ids.is_empty() {
            return Ok(ids);
        }
        self.restart_deadline(task);
        if has_rivals(task) && self.paused.insert(group.clone()) {
            purge_pause::begin(Context { task, group }).await?;
            // The round must know all deliveries from before the pause.
            task.refresh().await?;
        }
        self.restart_deadline(task);
        let reports = Arc::new(Reports { dropped: ids, ..Reports::default() });
        let result =
            dispatcher::ask(Context { task, group }, &Call { reports, ..Call::default() }).await?;
        self.has_rest |= result.is_pending;
        // A drop may search a long backlog for its other ids, and the workers need not wait for that.
        if self.manage.action() == Action::Drop && !self.has_rest {
            self.end_pauses(task).await;
        }
        Ok(result.ended)
    }

    async fn end_pauses(&mut self, task: &mut Task) {
        for group in &std::mem::take(&mut self.paused) {
            self.restart_deadline(task);
            purge_pause::end(Context { task, group }).await;
        }
    }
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
