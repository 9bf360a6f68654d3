//! Deletes the messages that all groups have handled.
//!
//! A group that existed when a message committed must get the message. So the node may delete a message only if it knows all
//! groups that are older than the message. A node that shares its store knows them after a scan of the store's log that began
//! when the node had seen the message. Any other node knows them always.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::change::{Change, Tries, has_guards};
use super::group::{DECLARED, DELAYED, Group, causes_key, message_key};
use super::{MESSAGES_MAX, ids, key, list, partial_loss, source, split_by_value};
use crate::task::Task;
use aft_api::reserved::{ACKNOWLEDGED, GROUPS};
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::NewValue;

/// The pause between two rounds of tidying, unless a log scan makes it.
const TIDY_EACH: Duration = Duration::from_secs(1);
/// With fewer messages than this, a node with ready lists makes up to this number of pauses.
const TIDY_MESSAGES_MIN: usize = 16;
const TIDY_PAUSES_MAX: usize = 4;
/// Tidying is given up if the log cannot be read for this time. The next consumer finds the messages again.
const LOG_WAIT_MAX: Duration = Duration::from_secs(600);
/// About the most keys in one commit that removes messages.
const KEYS_AT_ONCE: usize = 1_000;
/// The most messages of a topic that wait for their removal. A later request of a consumer finds the others again.
const UNTIDY_MAX: usize = 65_536;

/// What waits for its removal, for each topic that has a task for that or is about to get one.
#[derive(Default)]
pub(super) struct Untidy {
    topics: BTreeMap<String, Work>,
    without_task: Vec<String>,
}

#[derive(Default)]
struct Work {
    /// Messages that may be removable.
    ids: BTreeSet<String>,
    /// How far the acknowledgements are walked through, by folder.
    walks: BTreeMap<&'static str, String>,
    /// Some of the messages must wait until the store can no longer lose their acknowledgements.
    has_unsettled: bool,
}

impl Untidy {
    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Notes messages that a group has handled, or that are gone.
    pub(super) fn note(&mut self, topic: &str, ids: Vec<String>) {
        if !ids.is_empty() {
            let noted = &mut self.of(topic).ids;
            noted.extend(ids.into_iter().take(UNTIDY_MAX - noted.len()));
        }
    }

    fn note_unsettled(&mut self, topic: &str, ids: Vec<String>) {
        if ids.is_empty() {
            return;
        }
        self.note(topic, ids);
        let work = self.of(topic);
        work.has_unsettled = true;
        // A walk finds the messages for which there was no room.
        if work.ids.len() >= UNTIDY_MAX {
            self.walk(topic);
        }
    }

    /// Asks for a walk through the oldest acknowledgements. One of them outlives its message if its group has expired, or if it
    /// was repeated on a node that died before it could tidy. The others may be of messages that only a former group held up.
    pub(super) fn walk(&mut self, topic: &str) {
        for folder in ["", DELAYED] {
            self.of(topic).walks.insert(folder, String::new());
        }
    }

    /// Whether a walk is under way or due.
    fn walks(&self, topic: &str) -> bool {
        self.topics.get(topic).is_some_and(|work| !work.walks.is_empty())
    }

    /// A topic that needs a task for [`tidy`].
    pub(super) fn next_topic(&mut self) -> Option<String> {
        self.without_task.pop()
    }

    fn of(&mut self, topic: &str) -> &mut Work {
        self.topics.entry(topic.to_owned()).or_insert_with(|| {
            self.without_task.push(topic.to_owned());
            Work::default()
        })
    }

    /// `None` ends the task of the topic.
    fn take(&mut self, topic: &str) -> Option<Work> {
        let work = std::mem::take(self.topics.get_mut(topic)?);
        if work.ids.is_empty() && work.walks.is_empty() {
            self.topics.remove(topic);
            return None;
        }
        Some(work)
    }
}

/// A message whose acknowledgements can be deleted.
#[derive(Clone)]
struct Removal {
    id: String,
    /// Whether all groups have handled the message, so that it is deleted, too. A message that only seems missing is not: this
    /// node may have committed it, and still wait for the store's answer.
    is_handled: bool,
}

/// Adds to a change that a group has handled messages. Returns those that must be [noted](Untidy::note) after the commit.
pub(super) async fn acknowledge(
    task: &Task,
    group: &Group,
    mut ids: Vec<String>,
    change: &mut Change,
) -> Result<Vec<String>, Failure> {
    if !task.shared.node.shares_store && !ids.is_empty() {
        let groups = groups(task, &group.topic).await?;
        let mut done;
        (done, ids) = sort_out(task, &group.topic, ids, &groups, Some(group)).await?;
        ids.extend(done.drain(done.len().min(messages_at_once(&groups))..).map(|one| one.id));
        for gone in done.iter().filter(|removal| !removal.is_handled) {
            change.guard(message_key(&group.topic, &gone.id)?, None);
        }
        for key in deletions(&group.topic, &done, &groups)? {
            change.write(key, NewValue::DELETION);
        }
    }
    for id in &ids {
        change.write(group.acknowledgement_key(id)?, Bytes::new().into());
    }
    Ok(ids)
}

/// Removes what was noted of a topic, until nothing is left.
pub(super) async fn tidy(mut task: Task, topic: String) {
    loop {
        let Some(work) = task.state().queues.untidy.take(&topic) else { return };
        if task.state().is_draining {
            continue;
        }
        // A drain ends the work on purpose, and another node does the rest.
        if let Err(failure) = tidy_once(&mut task, &topic, work).await
            && !task.state().is_draining
        {
            tracing::warn!(
                event = "outbox.not_tidied",
                code = failure.code,
                topic,
                "handled messages stay until the next request of a consumer: {}",
                failure.detail
            );
        }
        // Such a store may answer at once, and each message would get a commit of its own. If this node ends during the pause, the
        // ready list names the messages to another one.
        if task.shared.node.has_ready_lists() && !task.state().queues.untidy.walks(&topic) {
            gather(&task, &topic).await;
        }
    }
}

/// Pauses until the messages are worth a commit, or no further ones come.
async fn gather(task: &Task, topic: &str) {
    let mut before = 0;
    for _ in 0..TIDY_PAUSES_MAX {
        task.wait(task.now().elapsed + TIDY_EACH, |_| false).await;
        let count = task.state().queues.untidy.of(topic).ids.len();
        if count == std::mem::replace(&mut before, count) || count >= TIDY_MESSAGES_MIN {
            break;
        }
    }
}

async fn tidy_once(task: &mut Task, topic: &str, work: Work) -> Result<(), Failure> {
    let Work { mut ids, walks, has_unsettled } = work;
    // A walk that is under way removes settled messages, and does not wait.
    if has_unsettled && walks.values().all(String::is_empty) {
        partial_loss::pause(task).await;
    }
    let mut pages = Vec::new();
    for (folder, after) in walks {
        task.restart_deadline();
        let prefix = [ACKNOWLEDGED, topic, folder, "/"].concat();
        let (names, next) = list(task, &prefix, &after, MESSAGES_MAX).await?;
        ids.extend(names.iter().map(|name| id_in(name).to_owned()));
        pages.push((folder, names, next));
    }
    let mut removed = 0;
    if !ids.is_empty() {
        if !knows_groups(task).await {
            return Ok(());
        }
        removed = remove(task, topic, ids.into_iter().collect()).await?;
    }
    for (folder, names, next) in pages {
        // The walk ends where messages are still needed.
        let next = next.filter(|_| removed > 0 || names.is_empty());
        remove_leftovers(task, topic, folder, names).await?;
        if let Some(next) = next {
            task.state().queues.untidy.of(topic).walks.insert(folder, next);
        }
    }
    Ok(())
}

/// Waits until the node knows all groups that exist now. The wait also collects further messages for the next commit.
async fn knows_groups(task: &Task) -> bool {
    let knows = match task.shared.node.shares_store {
        true => task.read_log(LOG_WAIT_MAX).await,
        false => !task.wait(task.now().elapsed + TIDY_EACH, |_| false).await,
    };
    knows && !task.state().is_draining
}

/// The message of an acknowledgement with the name `ID/GROUP`.
fn id_in(name: &str) -> &str {
    name.split('/').next().unwrap_or_default()
}

/// Deletes those acknowledgements and histories whose messages are gone.
async fn remove_leftovers(
    task: &mut Task,
    topic: &str,
    folder: &str,
    names: Vec<String>,
) -> Result<(), Failure> {
    task.restart_deadline();
    let key_of = |name: &str| key(&[ACKNOWLEDGED, topic, folder, "/", name]);
    let (names, _) = split_by_value(task, names, key_of).await?;
    delete_leftovers(task, topic, names, |name| Ok(vec![key_of(name)?])).await
}

/// Deletes the keys of those names, `ID` or `ID/GROUP`, whose messages are gone. The commit guards that: a failover can bring
/// a message back, and without its acknowledgements it would be handled again.
async fn delete_leftovers(
    task: &Task,
    topic: &str,
    names: Vec<String>,
    keys_of: impl Fn(&str) -> Result<Vec<Key>, Failure>,
) -> Result<(), Failure> {
    let message_of = |name: &str| message_key(topic, id_in(name));
    let mut tries = Tries::default();
    loop {
        let (_, left) = split_by_value(task, names.clone(), message_of).await?;
        let mut change = Change::default();
        for name in &left {
            change.guard(message_of(name)?, None);
            keys_of(name)?.into_iter().for_each(|key| change.write(key, NewValue::DELETION));
        }
        let result = tries.commit(task, change).await;
        if tries.end(task, result).await?.is_some() {
            return Ok(());
        }
    }
}

/// Returns the number of messages that are gone.
async fn remove(task: &mut Task, topic: &str, ids: Vec<String>) -> Result<usize, Failure> {
    task.restart_deadline();
    let groups = groups(task, topic).await?;
    let mut removed = 0;
    for ids in ids.chunks(MESSAGES_MAX).filter(|_| !groups.is_empty()) {
        task.restart_deadline();
        let (done, _) = sort_out(task, topic, ids.to_vec(), &groups, None).await?;
        removed += done.len();
        let (handled, gone): (Vec<_>, Vec<_>) = done.into_iter().partition(|one| one.is_handled);
        let mut handled = handled.into_iter().map(|one| one.id).collect();
        let unsettled = partial_loss::take_unsettled(task, &mut handled, &groups).await?;
        removed -= unsettled.len();
        task.state().queues.untidy.note_unsettled(topic, unsettled);
        let handled: Vec<_> =
            handled.into_iter().map(|id| Removal { id, is_handled: true }).collect();
        for handled in handled.chunks(messages_at_once(&groups)) {
            task.restart_deadline();
            delete_handled(task, topic, handled.to_vec(), &groups).await?;
        }
        for gone in gone.chunks(messages_at_once(&groups)) {
            task.restart_deadline();
            let ids = gone.iter().map(|one| one.id.clone()).collect();
            let keys_of =
                |id: &str| groups.iter().map(|group| group.acknowledgement_key(id)).collect();
            delete_leftovers(task, topic, ids, keys_of).await?;
        }
    }
    Ok(removed)
}

/// Deletes handled messages with their acknowledgements. A failover may have lost an acknowledgement, together with the consumer's
/// writes or a dead letter. So the commit guards the acknowledgements.
async fn delete_handled(
    task: &Task,
    topic: &str,
    mut handled: Vec<Removal>,
    groups: &BTreeSet<Group>,
) -> Result<(), Failure> {
    if !task.shared.node.shares_store || !has_guards(task) {
        return delete(task, deletions(topic, &handled, groups)?).await;
    }
    let mut tries = Tries::default();
    loop {
        let mut change = Change::default();
        for Removal { id, .. } in &handled {
            for group in groups.iter().filter(|group| group.gets(id)) {
                change.guard(group.acknowledgement_key(id)?, Some(Bytes::new()));
            }
        }
        for key in deletions(topic, &handled, groups)? {
            change.write(key, NewValue::DELETION);
        }
        let result = tries.commit(task, change).await;
        if tries.end(task, result).await?.is_some() {
            return Ok(());
        }
        // Mostly, another node has removed some of the messages.
        let ids = handled.into_iter().map(|one| one.id).collect();
        (handled, _) = sort_out(task, topic, ids, groups, None).await?;
        handled.retain(|one| one.is_handled);
    }
}

pub(super) async fn delete(task: &Task, keys: Vec<Key>) -> Result<(), Failure> {
    task.put(None, keys.into_iter().map(|key| (key, NewValue::DELETION)).collect()).await.map(drop)
}

fn messages_at_once(groups: &BTreeSet<Group>) -> usize {
    (KEYS_AT_ONCE / (1 + groups.len())).max(1)
}

/// All groups of a topic.
pub(super) async fn groups(task: &Task, topic: &str) -> Result<BTreeSet<Group>, Failure> {
    let mut groups = BTreeSet::new();
    for folder in ["", DECLARED] {
        let prefix = [GROUPS, topic, folder, "/"].concat();
        let mut after = Some(String::new());
        while let Some(start) = after {
            let page;
            (page, after) = list(task, &prefix, &start, MESSAGES_MAX).await?;
            groups.extend(page.iter().map(|name| Group::new(topic, name)));
        }
    }
    Ok(groups)
}

/// Splits messages into those that no group needs any more, and the others. `handled_by` has handled all of them.
async fn sort_out(
    task: &Task,
    topic: &str,
    mut done: Vec<String>,
    groups: &BTreeSet<Group>,
    handled_by: Option<&Group>,
) -> Result<(Vec<Removal>, Vec<String>), Failure> {
    let mut open = Vec::new();
    for group in groups.iter().filter(|group| Some(*group) != handled_by) {
        let own = done.extract_if(.., |id| group.gets(id)).collect();
        let (handled, needed) =
            split_by_value(task, own, |id| group.acknowledgement_key(id)).await?;
        done.extend(handled);
        open.extend(needed);
    }
    // A message may be cancelled, or be acknowledged again after its removal.
    let (open, removed) = split_by_value(task, open, |id| message_key(topic, id)).await?;
    let done = done.into_iter().map(|id| Removal { id, is_handled: true });
    let mut removed: Vec<_> =
        removed.into_iter().map(|id| Removal { id, is_handled: false }).collect();
    if handled_by.is_none() {
        retain_acknowledged(task, &mut removed, groups).await?;
    }
    Ok((done.chain(removed).collect(), open))
}

/// Leaves out the messages that another node has removed already.
async fn retain_acknowledged(
    task: &Task,
    removals: &mut Vec<Removal>,
    groups: &BTreeSet<Group>,
) -> Result<(), Failure> {
    let mut clean: Vec<_> = removals.iter().map(|removal| removal.id.clone()).collect();
    for group in groups {
        (_, clean) = split_by_value(task, clean, |id| group.acknowledgement_key(id)).await?;
    }
    let clean: BTreeSet<_> = clean.into_iter().collect();
    removals.retain(|removal| !clean.contains(&removal.id));
    Ok(())
}

/// The keys of messages and of their acknowledgements.
fn deletions(
    topic: &str,
    removals: &[Removal],
    groups: &BTreeSet<Group>,
) -> Result<Vec<Key>, Failure> {
    let mut keys = Vec::new();
    for Removal { id, is_handled } in removals {
        keys.extend(is_handled.then(|| message_key(topic, id)));
        keys.extend(ids::failed_in(id).filter(|_| *is_handled).map(|_| causes_key(topic, id)));
        keys.extend(groups.iter().map(|group| group.acknowledgement_key(id)));
    }
    keys.into_iter().collect()
}

/// Deletes what a removed group has noted of messages, and then the messages that only this group has held up.
pub(super) async fn forget_group(task: &mut Task, group: &Group) -> Result<(), Failure> {
    let is_own = |rest: &str| {
        let name = rest.rsplit('/').next().unwrap_or_default();
        name.split('.').next() == Some(group.name.as_str())
    };
    for folder in ["", DELAYED] {
        delete_below(task, &[ACKNOWLEDGED, &group.topic, folder, "/"].concat(), is_own).await?;
    }
    for prefix in [group.holders_prefix(), group.lost_prefix()] {
        delete_below(task, &prefix, |_| true).await?;
    }
    task.state().queues.untidy.walk(&group.topic);
    task.restart_deadline();
    source::drop_list(task, group).await
}

/// Deletes those keys with a prefix whose rest fulfils a condition.
async fn delete_below(
    task: &mut Task,
    prefix: &str,
    is_meant: impl Fn(&str) -> bool,
) -> Result<(), Failure> {
    let mut after = Some(String::new());
    while let Some(start) = after {
        task.restart_deadline();
        let page;
        (page, after) = list(task, prefix, &start, MESSAGES_MAX).await?;
        let meant = page.iter().filter(|rest| is_meant(rest)).map(|rest| key(&[prefix, rest]));
        delete(task, meant.collect::<Result<_, _>>()?).await?;
    }
    Ok(())
}
