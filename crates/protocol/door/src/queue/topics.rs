//! Finds the topics that have messages and no group. The store keeps such messages for ever, and the cause is usually a typing
//! error.

use super::access::{Result, list};
use super::inspection::{COUNT_TIME, count};
use super::{NS_PER_MS, ids, removal};
use crate::task::Task;
use aft_api::ids::unescaped;
use aft_api::reserved::MESSAGES;
use aft_api::v1::{self, GroupStatus, StepResult};
use aft_storage::queue::{DELAYED, messages_of};

/// The most topics that one request looks at.
const TOPICS_MAX: usize = 100;

/// The beginnings of the keys of one topic, or of all topics that the caller may read, in order and without the reserved prefix.
/// A topic has the folders `TOPIC/` and `TOPIC` + `suffix` + `/`.
pub(super) fn folders(task: &Task, topic: &str, suffix: &str) -> Vec<String> {
    let starts = match topic.is_empty() {
        true => task.caller.readable_below(MESSAGES),
        false => vec![format!("{topic}/")],
    };
    let mut folders = Vec::new();
    // No topic has a dot, and a right to a part of a topic's messages is no right to the topic.
    for start in starts.into_iter().filter(|start| !start.contains('.')) {
        match start.split_once('/') {
            None => folders.push(start),
            Some((topic, "")) if !topic.is_empty() => {
                folders.extend([format!("{topic}{suffix}/"), start.clone()]);
            }
            Some(_) => {}
        }
    }
    folders.sort_unstable();
    folders
}

/// Where a listing from a position on begins in a folder. `None` if the folder lies before the position.
pub(super) fn start_in<'a>(folder: &str, position: &'a str) -> Option<&'a str> {
    position.strip_prefix(folder).or((position < folder).then_some(""))
}

pub(super) async fn without_group(task: &mut Task, asked: &v1::Groups) -> Result<StepResult> {
    let mut result = StepResult::default();
    let ends_at = task.now().elapsed + COUNT_TIME;
    let (mut last, mut looked_at) = (asked.start_after.clone(), 0);
    for folder in folders(task, &asked.topic, DELAYED) {
        while let Some(topic) = next_topic(task, &folder, &last).await? {
            task.restart_deadline();
            if removal::groups(task, &topic).await?.is_empty() {
                result.groups.extend(status_of(task, &topic).await?);
            }
            last = topic;
            looked_at += 1;
            if looked_at >= TOPICS_MAX || task.now().elapsed >= ends_at {
                return Ok(StepResult { next: last, ..result });
            }
        }
    }
    Ok(result)
}

/// The first topic behind `last` that has a key in a folder. The key may be that of a deleted message.
async fn next_topic(task: &Task, folder: &str, last: &str) -> Result<Option<String>> {
    // This sorts behind all keys of a topic, and before those of the next one.
    let position = if last.is_empty() { String::new() } else { format!("{last}/\u{7f}") };
    let Some(after) = start_in(folder, &position) else { return Ok(None) };
    let (names, next) = list(task, &[MESSAGES, folder].concat(), (after, None), 1).await?;
    let name = names.into_iter().chain(next).next().map(|name| format!("{folder}{name}"));
    Ok(name.and_then(|name| name.split(['.', '/']).next().map(str::to_owned)).filter(|topic| {
        // A key that no sidecar has written must not keep the listing in place.
        !topic.is_empty() && topic != last
    }))
}

/// `None` if the topic has only dead letters.
async fn status_of(task: &Task, topic: &str) -> Result<Option<GroupStatus>> {
    let now_ns = task.time().await.unwrap_or_else(|_| task.now().wall_ns);
    let mut status = GroupStatus { topic: unescaped(topic), ..GroupStatus::default() };
    for folder in ["", DELAYED] {
        let add = |id: &str| match now_ns.checked_sub(ids::due_ns(id)) {
            _ if ids::failed_in(id).is_some() => {}
            None if folder == DELAYED => status.delayed += 1,
            age_ns => {
                status.backlog += 1;
                status.oldest_age_ms = status.oldest_age_ms.max(age_ns.unwrap_or(0) / NS_PER_MS);
            }
        };
        status.is_partial |= count(task, &messages_of(topic, folder), String::new(), add).await?;
    }
    Ok(Some(status).filter(|status| status.backlog + status.delayed > 0))
}
