//! Deletes the messages that all groups have handled.
//!
//! A group that existed when a message committed must get the message. So the node may delete a message only if it knows all
//! groups that are older than the message. A node that shares its store knows them after a scan of the store's log that began
//! when the node had seen the message. Any other node knows them always.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::access::{Context, Result, delete, list, next_page, split_by_value};
use super::change::{Change, Tries};
use super::{MESSAGES_MAX, ids, partial_loss, source};
use crate::task::Task;
use aft_api::reserved::{ACKNOWLEDGED, GROUPS};
use aft_api::v1::StepResult;
use aft_storage::queue::{DECLARED, DELAYED, Group, causes_key, message_key};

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
        let work = self.of(topic);
        work.ids.extend(ids.into_iter().take(UNTIDY_MAX - work.ids.len()));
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

/// A topic with all its groups.
struct Topic<'a> {
    name: &'a str,
    groups: BTreeSet<Group>,
}

/// Messages, by what can be deleted of them.
struct Sorted {
    /// All groups have handled these, so they go with their acknowledgements.
    handled: Vec<String>,
    /// Only the acknowledgements of these go. This node may have committed such a message, and still wait for the store's answer.
    missing: Vec<String>,
    open: Vec<String>,
}

/// Adds to a change that a group has handled messages. Returns those that must be [noted](Untidy::note) after the commit.
pub(super) async fn acknowledge(
    Context { task, group }: Context<'_>,
    mut ids: Vec<String>,
    change: &mut Change,
) -> Result<Vec<String>> {
    if !task.shared.node.shares_store && !ids.is_empty() {
        let topic = Topic { name: &group.topic, groups: groups(task, &group.topic).await? };
        let Sorted { mut handled, mut missing, open } = topic.sort(task, ids, Some(group)).await?;
        ids = open;
        ids.extend(handled.drain(handled.len().min(topic.messages_at_once())..));
        ids.extend(missing.drain(missing.len().min(topic.messages_at_once() - handled.len())..));
        missing.iter().for_each(|id| change.guard(group.message_key(id), None));
        change.delete(missing.iter().flat_map(|id| topic.acknowledgements(id)));
        change.delete(handled.iter().flat_map(|id| topic.keys_of(id)));
    }
    ids.iter().for_each(|id| change.write(group.acknowledgement_key(id), Bytes::new().into()));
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
        let is_walking = !task.state().queues.untidy.of(&topic).walks.is_empty();
        if task.shared.node.has_ready_lists() && !is_walking {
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

async fn tidy_once(task: &mut Task, topic: &str, work: Work) -> Result<()> {
    let Work { mut ids, walks, has_unsettled } = work;
    // A walk that is under way removes settled messages, and does not wait.
    if has_unsettled && walks.values().all(String::is_empty) {
        partial_loss::pause(task).await;
    }
    let mut pages = Vec::new();
    for (folder, after) in walks {
        task.restart_deadline();
        let prefix = [ACKNOWLEDGED, topic, folder, "/"].concat();
        let (names, next) = list(task, &prefix, (&after, None), MESSAGES_MAX).await?;
        ids.extend(names.iter().map(|name| id_in(name).to_owned()));
        pages.push((folder, prefix, names, next));
    }
    let mut removed = 0;
    if !ids.is_empty() {
        if !knows_groups(task).await {
            return Ok(());
        }
        removed = remove(task, topic, ids.into_iter().collect()).await?;
    }
    for (folder, prefix, names, next) in pages {
        // The walk ends where messages are still needed.
        let next = next.filter(|_| removed > 0 || names.is_empty());
        task.restart_deadline();
        let (names, _) = split_by_value(task, names, |name| format!("{prefix}{name}")).await?;
        delete_leftovers(task, topic, names, |name| vec![format!("{prefix}{name}")]).await?;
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

/// Deletes the keys of those names, `ID` or `ID/GROUP`, whose messages are gone. The commit guards that: a failover can bring
/// a message back, and without its acknowledgements it would be handled again.
async fn delete_leftovers(
    task: &Task,
    topic: &str,
    names: Vec<String>,
    keys_of: impl Fn(&str) -> Vec<String>,
) -> Result<()> {
    let message_of = |name: &str| message_key(topic, id_in(name));
    let mut tries = Tries::new(task);
    loop {
        let mut change = Change::default();
        for name in split_by_value(task, names.clone(), message_of).await?.1 {
            change.guard(message_of(&name), None);
            change.delete(keys_of(&name));
        }
        if tries.finish(change).await? {
            return Ok(());
        }
    }
}

/// Returns the number of messages that are gone.
async fn remove(task: &mut Task, name: &str, ids: Vec<String>) -> Result<usize> {
    task.restart_deadline();
    let topic = Topic { name, groups: groups(task, name).await? };
    let mut removed = 0;
    for ids in ids.chunks(MESSAGES_MAX).filter(|_| !topic.groups.is_empty()) {
        task.restart_deadline();
        let Sorted { mut handled, missing, .. } = topic.sort(task, ids.to_vec(), None).await?;
        let unsettled = partial_loss::take_unsettled(task, &mut handled, &topic.groups).await?;
        if !unsettled.is_empty() {
            task.state().queues.untidy.note_unsettled(name, unsettled);
        }
        removed += handled.len() + missing.len();
        for ids in handled.chunks(topic.messages_at_once()) {
            task.restart_deadline();
            topic.delete_handled(task, ids.to_vec()).await?;
        }
        for ids in missing.chunks(topic.messages_at_once()) {
            task.restart_deadline();
            delete_leftovers(task, name, ids.to_vec(), |id| topic.acknowledgements(id)).await?;
        }
    }
    Ok(removed)
}

impl Topic<'_> {
    fn messages_at_once(&self) -> usize {
        (KEYS_AT_ONCE / (1 + self.groups.len())).max(1)
    }

    fn acknowledgements(&self, id: &str) -> Vec<String> {
        self.groups.iter().map(|group| group.acknowledgement_key(id)).collect()
    }

    fn keys_of(&self, id: &str) -> impl Iterator<Item = String> {
        let causes = ids::failed_in(id).map(|_| causes_key(self.name, id));
        [message_key(self.name, id)].into_iter().chain(causes).chain(self.acknowledgements(id))
    }

    /// A failover may have lost an acknowledgement, together with the consumer's writes or a dead letter. So the commit guards the
    /// acknowledgements.
    async fn delete_handled(&self, task: &Task, mut ids: Vec<String>) -> Result<()> {
        if !task.shared.node.shares_store || !task.shared.node.has_guards() {
            return delete(task, ids.iter().flat_map(|id| self.keys_of(id)).collect()).await;
        }
        let mut tries = Tries::new(task);
        loop {
            let mut change = Change::default();
            for id in &ids {
                for group in self.groups.iter().filter(|group| group.gets(id)) {
                    change.guard(group.acknowledgement_key(id), Some(Bytes::new()));
                }
                change.delete(self.keys_of(id));
            }
            if tries.finish(change).await? {
                return Ok(());
            }
            // Mostly, another node has removed some of the messages.
            ids = self.sort(task, ids, None).await?.handled;
        }
    }

    /// `handled_by` has handled all these messages.
    async fn sort(
        &self,
        task: &Task,
        mut handled: Vec<String>,
        handled_by: Option<&Group>,
    ) -> Result<Sorted> {
        let mut open = Vec::new();
        for group in self.groups.iter().filter(|group| Some(*group) != handled_by) {
            let own = handled.extract_if(.., |id| group.gets(id)).collect();
            let (done, left) = Context { task, group }.acknowledged(own).await?;
            handled.extend(done);
            open.extend(left);
        }
        // A message may be cancelled, or be acknowledged again after its removal.
        let (open, mut missing) =
            split_by_value(task, open, |id| message_key(self.name, id)).await?;
        if handled_by.is_none() {
            // Another node may have removed the acknowledgements already.
            let mut clean = missing.clone();
            for group in &self.groups {
                (_, clean) = Context { task, group }.acknowledged(clean).await?;
            }
            let clean = BTreeSet::from_iter(clean);
            missing.retain(|id| !clean.contains(id));
        }
        Ok(Sorted { handled, missing, open })
    }
}

/// Leaves out the messages that all groups of a topic have handled, and that only wait for their removal.
pub(super) async fn without_handled(
    task: &Task,
    topic: &str,
    mut ids: Vec<String>,
) -> Result<Vec<String>> {
    if ids.is_empty() {
        return Ok(ids);
    }
    let mut handled: Option<Vec<String>> = None;
    for group in &groups(task, topic).await? {
        let so_far = handled.unwrap_or_else(|| ids.clone());
        handled = Some(Context { task, group }.acknowledged(so_far).await?.0);
    }
    let handled = BTreeSet::from_iter(handled.unwrap_or_default());
    ids.retain(|id| !handled.contains(id));
    Ok(ids)
}

/// All groups of a topic.
pub(super) async fn groups(task: &Task, topic: &str) -> Result<BTreeSet<Group>> {
    let mut groups = BTreeSet::new();
    for folder in ["", DECLARED] {
        let (prefix, mut after) = ([GROUPS, topic, folder, "/"].concat(), Some(String::new()));
        while after.is_some() {
            let names = next_page(task, &prefix, &mut after).await?;
            groups.extend(names.iter().map(|name| Group::new(topic, name)));
        }
    }
    Ok(groups)
}

/// Deletes a group, what it has noted of messages, and then the messages that only this group has held up.
pub(super) async fn remove_group(task: &mut Task, group: &Group) -> Result<StepResult> {
    delete(task, group.own_keys()).await?;
    let shared = ["", DELAYED].map(|folder| [ACKNOWLEDGED, &group.topic, folder, "/"].concat());
    for prefix in shared.iter().chain(&[group.hold_key(""), group.lost_prefix()]) {
        let is_own = |rest: &&String| {
            let name = rest.rsplit('/').next().unwrap_or_default();
            !shared.contains(prefix) || name.split('.').next() == Some(group.name())
        };
        let mut after = Some(String::new());
        while after.is_some() {
            task.restart_deadline();
            let page = next_page(task, prefix, &mut after).await?;
            let own = page.iter().filter(is_own).map(|rest| format!("{prefix}{rest}")).collect();
            delete(task, own).await?;
        }
    }
    task.state().queues.untidy.walk(&group.topic);
    task.restart_deadline();
    source::drop_list(Context { task, group }).await.map(|()| StepResult::default())
}
