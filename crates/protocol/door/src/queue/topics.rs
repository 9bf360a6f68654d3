//! Finds the topics that have messages and no group. The store keeps such messages for ever, and the cause is usually a typing
//! error.

use super::group::{DELAYED, messages_of, unescaped};
use super::inspection::{COUNT_TIME, Count};
use super::{MESSAGES_MAX, NS_PER_MS, ids, list, removal, time};
use crate::task::Task;
use aft_api::reserved::MESSAGES;
use aft_api::v1::{Failure, GroupStatus, StepResult};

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

/// A text that sorts behind all keys of a topic, and before those of the next one.
fn behind(topic: &str) -> String {
    format!("{topic}/\u{7f}")
}

pub(super) async fn without_group(
    task: &mut Task,
    topic: &str,
    start_after: &str,
) -> Result<StepResult, Failure> {
    let mut result = StepResult::default();
    let ends_at = task.now().elapsed + COUNT_TIME;
    let (mut last, mut looked_at) = (start_after.to_owned(), 0);
    for folder in folders(task, topic, DELAYED) {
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
async fn next_topic(task: &Task, folder: &str, last: &str) -> Result<Option<String>, Failure> {
    let position = if last.is_empty() { String::new() } else { behind(last) };
    let after = match position.strip_prefix(folder) {
        Some(after) => after,
        None if position.as_str() < folder => "",
        None => return Ok(None),
    };
    let (names, next) = list(task, &[MESSAGES, folder].concat(), after, 1).await?;
    let name = names.into_iter().chain(next).next().map(|name| format!("{folder}{name}"));
    Ok(name.and_then(|name| name.split(['.', '/']).next().map(str::to_owned)).filter(|topic| {
        // A key that no sidecar has written must not keep the listing in place.
        !topic.is_empty() && topic != last
    }))
}

/// `None` if the topic has only dead letters.
async fn status_of(task: &Task, topic: &str) -> Result<Option<GroupStatus>, Failure> {
    let now_ns = time(task).await.unwrap_or_else(|_| task.now().wall_ns);
    let mut status = GroupStatus { topic: unescaped(topic), ..GroupStatus::default() };
    for folder in ["", DELAYED] {
        let mut count = Count::new(task, Some(String::new()));
        let mut delayed = 0;
        while let Some(after) = count.goes_on(task) {
            let (mut ids, next) =
                list(task, &messages_of(topic, folder), &after, MESSAGES_MAX).await?;
            ids.retain(|id| ids::failed_in(id).is_none());
            let is_later = |id: &mut String| folder == DELAYED && ids::due_ns(id) > now_ns;
            delayed += ids.extract_if(.., is_later).count() as u64;
            let age_ns = ids.first().map_or(0, |id| now_ns.saturating_sub(ids::due_ns(id)));
            status.oldest_age_ms = status.oldest_age_ms.max(age_ns / NS_PER_MS);
            count.add((ids, next));
        }
        status.delayed += delayed;
        status.backlog += count.end(&mut status.is_partial);
    }
    Ok(Some(status).filter(|status| status.backlog + status.delayed > 0))
}
