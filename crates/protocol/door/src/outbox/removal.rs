//! Deletes the messages that all groups have handled.
//!
//! A group that existed when a message committed must get the message. So the node may delete a message only if it knows all
//! groups that are older than the message. A node that shares its store knows them after a scan of the store's log that began
//! when the node had seen the message. Any other node knows them always.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::{Group, MESSAGES_MAX, acknowledgement_key, key, list, message_key, split_by_value};
use crate::task::Task;
use crate::turns::Subject;
use aft_api::reserved::{ACKNOWLEDGED, GROUPS};
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::NewValue;

/// The pause between two rounds of tidying on a store that is not shared.
const TIDY_EACH: Duration = Duration::from_secs(1);
/// Tidying is given up if the log cannot be read for this time. The next consumer finds the messages again.
const LOG_WAIT_MAX: Duration = Duration::from_secs(600);
/// About the most keys in one commit that removes messages.
const KEYS_AT_ONCE: usize = 1_000;

/// A message whose acknowledgements can be deleted.
struct Removal {
    id: String,
    /// Whether all groups have handled the message, so that it is deleted, too. A message that only seems missing is not: this
    /// node may have committed it, and still wait for the store's answer.
    is_handled: bool,
}

/// Notes that a group has handled messages, in one commit with `writes`.
pub(super) async fn acknowledge(
    task: &Task,
    group: &Group,
    ids: &[String],
    mut writes: Vec<(Key, NewValue)>,
) -> Result<(), Failure> {
    let Group { topic, name } = group;
    let acknowledgements = |ids: &[String]| {
        let write = |id: &String| Ok((acknowledgement_key(topic, id, name)?, Bytes::new().into()));
        ids.iter().map(write).collect::<Result<Vec<_>, Failure>>()
    };
    if task.shared.node.shares_store {
        writes.extend(acknowledgements(ids)?);
        task.put(None, writes).await?;
        task.state().topics.tidy_later(topic, ids.to_vec());
        return Ok(());
    }
    // Of two groups that acknowledge at the same time, the second one must see the first.
    let turn =
        task.take_turn(vec![Subject::Key(key(&[GROUPS, topic])?)], task.last_round_at()).await;
    let done = async {
        let groups = groups(task, topic).await?;
        let (mut done, mut open) = sort_out(task, topic, ids.to_vec(), &groups, Some(name)).await?;
        open.extend(done.drain(done.len().min(messages_at_once(&groups))..).map(|one| one.id));
        writes.extend(acknowledgements(&open)?);
        writes.extend(deletions(topic, &done, &groups)?);
        task.put(None, writes).await.map(drop)
    };
    let done = done.await;
    task.state().leave(turn);
    done
}

/// Removes the messages of a topic that were [noted](super::Topics::tidy_later), until none are left.
pub(crate) async fn tidy(mut task: Task, topic: String) {
    loop {
        let Some(ids) = task.state().topics.take_untidy(&topic) else { return };
        let knows_groups = if task.shared.node.shares_store {
            task.read_log(LOG_WAIT_MAX).await
        } else {
            !task.wait(task.now().elapsed + TIDY_EACH, |_| false).await
        };
        if !knows_groups || task.state().is_draining {
            continue;
        }
        if let Err(failure) = remove(&mut task, &topic, ids).await {
            tracing::warn!(
                event = "outbox.not_tidied",
                code = failure.code,
                topic,
                "handled messages stay until the next request of a consumer: {}",
                failure.detail
            );
        }
    }
}

/// Notes the oldest acknowledgements of a topic, as `ID/GROUP`. One of them outlives its message if its group has expired, or if
/// it was repeated on a node that died before it could tidy. No search for messages finds such a key.
pub(super) async fn look_for_leftovers(task: &Task, topic: &str) -> Result<(), Failure> {
    let (oldest, _) = list(task, &format!("{ACKNOWLEDGED}{topic}/"), "", MESSAGES_MAX).await?;
    task.state().topics.tidy_later(topic, oldest);
    Ok(())
}

async fn remove_leftovers(task: &mut Task, topic: &str, noted: &[String]) -> Result<(), Failure> {
    for noted in noted.chunks(KEYS_AT_ONCE) {
        task.restart_deadline();
        let message = |rest: &str| message_key(topic, rest.split('/').next().unwrap_or_default());
        let (_, left) = split_by_value(task, noted.to_vec(), message).await?;
        let deletion =
            |rest: &String| Ok((key(&[ACKNOWLEDGED, topic, "/", rest])?, NewValue::DELETION));
        task.put(None, left.iter().map(deletion).collect::<Result<_, Failure>>()?).await?;
    }
    Ok(())
}

async fn remove(task: &mut Task, topic: &str, noted: Vec<String>) -> Result<(), Failure> {
    let (leftovers, ids): (Vec<_>, Vec<_>) = noted.into_iter().partition(|one| one.contains('/'));
    remove_leftovers(task, topic, &leftovers).await?;
    task.restart_deadline();
    let groups = groups(task, topic).await?;
    if groups.is_empty() {
        return Ok(());
    }
    for ids in ids.chunks(MESSAGES_MAX) {
        task.restart_deadline();
        let (done, _) = sort_out(task, topic, ids.to_vec(), &groups, None).await?;
        for done in done.chunks(messages_at_once(&groups)) {
            task.restart_deadline();
            task.put(None, deletions(topic, done, &groups)?).await?;
        }
    }
    Ok(())
}

fn messages_at_once(groups: &BTreeSet<String>) -> usize {
    (KEYS_AT_ONCE / (1 + groups.len())).max(1)
}

/// All groups of a topic.
async fn groups(task: &Task, topic: &str) -> Result<BTreeSet<String>, Failure> {
    let mut groups = BTreeSet::new();
    for prefix in [format!("{GROUPS}{topic}/"), format!("{GROUPS}{topic}.declared/")] {
        let mut after = Some(String::new());
        while let Some(start) = after {
            let page;
            (page, after) = list(task, &prefix, &start, MESSAGES_MAX).await?;
            groups.extend(page);
        }
    }
    Ok(groups)
}

/// Splits messages into those that no group needs any more, and the others. `handled_by` has handled all of them.
async fn sort_out(
    task: &Task,
    topic: &str,
    mut done: Vec<String>,
    groups: &BTreeSet<String>,
    handled_by: Option<&String>,
) -> Result<(Vec<Removal>, Vec<String>), Failure> {
    let mut open = Vec::new();
    for group in groups.iter().filter(|group| Some(*group) != handled_by) {
        let needed;
        (done, needed) =
            split_by_value(task, done, |id| acknowledgement_key(topic, id, group)).await?;
        open.extend(needed);
    }
    // A message that was delivered twice may be acknowledged after its removal.
    let (open, removed) = split_by_value(task, open, |id| message_key(topic, id)).await?;
    let done = done.into_iter().map(|id| Removal { id, is_handled: true });
    let removed = removed.into_iter().map(|id| Removal { id, is_handled: false });
    Ok((done.chain(removed).collect(), open))
}

/// The deletions of messages and of their acknowledgements.
fn deletions(
    topic: &str,
    removals: &[Removal],
    groups: &BTreeSet<String>,
) -> Result<Vec<(Key, NewValue)>, Failure> {
    let mut keys = Vec::new();
    for Removal { id, is_handled } in removals {
        keys.extend(is_handled.then(|| message_key(topic, id)));
        keys.extend(groups.iter().map(|group| acknowledgement_key(topic, id, group)));
    }
    keys.into_iter().map(|key| Ok((key?, NewValue::DELETION))).collect()
}

/// Deletes what a removed group has noted of messages. The messages that it has held up go with the next request of a consumer.
pub(super) async fn forget_group(task: &mut Task, group: &Group) -> Result<(), Failure> {
    let prefix = format!("{ACKNOWLEDGED}{}/", group.topic);
    let is_own = |rest: &&String| {
        let name = rest.rsplit('/').next().unwrap_or_default();
        name.split('.').next() == Some(group.name.as_str())
    };
    let mut after = Some(String::new());
    while let Some(start) = after {
        task.restart_deadline();
        let page;
        (page, after) = list(task, &prefix, &start, MESSAGES_MAX).await?;
        let own =
            page.iter().filter(is_own).map(|rest| Ok((key(&[&prefix, rest])?, NewValue::DELETION)));
        task.put(None, own.collect::<Result<_, Failure>>()?).await?;
    }
    Ok(())
}
