//! Shows groups and their messages to operators. Nothing here writes.

use std::time::Duration;

use super::group::{
    DECLARED, DELAYED, Group, causes_key, hiding_topic, message_key, messages_of, unescaped,
};
use super::ids::{self, position};
use super::{MESSAGES_MAX, NS_PER_MS, list, partial_loss, record_in, source, time, topics};
use crate::config::PAGE_BYTES;
use crate::failure::{invalid, mismatch};
use crate::records::{Consumer, Declaration, Delivery, GroupState, History};
use crate::task::Task;
use aft_api::reserved::GROUPS;
use aft_api::v1::{self, Failure, GroupStatus, QueuedMessage, StepResult};

/// The most keys of groups that one request looks at.
const GROUP_KEYS_MAX: usize = 200;
/// One count ends after this number of pages or this time.
const PAGES_MAX: usize = 100;
pub(super) const COUNT_TIME: Duration = Duration::from_millis(300);
/// After this number of pages of handled messages, a walk goes on at the group's head. It then misses late commits before the head.
const HANDLED_PAGES_MAX: usize = 2;
const DEFAULT_PEEK_LIMIT: usize = 100;
const PAYLOADS_AT_ONCE: usize = 16;
/// The `next` of a peek begins with one of these, for the folder in which it goes on.
const IN_PLAIN: &str = "p.";
const IN_DELAYED: &str = "d.";

/// A group with its stored records.
struct View<'a> {
    task: &'a Task,
    group: &'a Group,
    declaration: Option<Declaration>,
    state: GroupState,
    is_paused: bool,
    now_ns: u64,
    /// A peek shows only the message with this id, if there is one.
    wanted: Vec<String>,
}

/// A walk through the messages of one folder that a group has not handled.
struct Walk {
    folder: &'static str,
    /// `None` at the end.
    after: Option<String>,
    up_to: Option<String>,
    handled_pages: usize,
}

pub(super) async fn groups(
    task: &mut Task,
    topic: &str,
    start_after: &str,
) -> Result<StepResult, Failure> {
    let (names, next) = group_keys(task, topic, start_after).await?;
    let mut result = StepResult { next: next.unwrap_or_default(), ..StepResult::default() };
    let ends_at = task.now().elapsed + COUNT_TIME;
    for (place, name) in names.iter().enumerate() {
        task.restart_deadline();
        result.groups.extend(status_of(task, name).await?);
        if task.now().elapsed >= ends_at && place + 1 < names.len() {
            result.next.clone_from(name);
            break;
        }
    }
    result.groups.sort_by(|one, other| (&one.topic, &one.group).cmp(&(&other.topic, &other.group)));
    Ok(result)
}

/// One page of the names `TOPIC.declared/GROUP` and `TOPIC/GROUP`, in this order. It keeps to the topics that the caller may
/// read, because the cursor is a name.
async fn group_keys(
    task: &Task,
    topic: &str,
    start_after: &str,
) -> Result<(Vec<String>, Option<String>), Failure> {
    let folders = topics::folders(task, topic, DECLARED);
    if folders == [""] {
        let (mut names, mut next) = list(task, GROUPS, start_after, GROUP_KEYS_MAX).await?;
        // Locks and states lie below a dot, with which no topic begins.
        if next.as_ref().is_some_and(|next| next.starts_with('.')) {
            let more;
            (more, next) = list(task, GROUPS, "/", GROUP_KEYS_MAX).await?;
            names.extend(more);
        }
        names.retain(|name| !name.starts_with('.'));
        return Ok((names, next));
    }
    let mut names = Vec::new();
    for folder in folders {
        let after = match start_after.strip_prefix(&folder) {
            Some(after) => after,
            None if start_after < folder.as_str() => "",
            None => continue,
        };
        let (page, next) = list(task, &[GROUPS, &folder].concat(), after, GROUP_KEYS_MAX).await?;
        names.extend(page.iter().map(|name| format!("{folder}{name}")));
        if let Some(next) = next {
            return Ok((names, Some(format!("{folder}{next}"))));
        }
        if names.len() >= GROUP_KEYS_MAX {
            let last = names.last().cloned();
            return Ok((names, last));
        }
    }
    Ok((names, None))
}

/// `None` if the caller may not see the group, or if its other key stands for it.
async fn status_of(task: &Task, name: &str) -> Result<Option<GroupStatus>, Failure> {
    let Some((folder, name)) = name.split_once('/') else { return Ok(None) };
    let topic = folder.strip_suffix(DECLARED).unwrap_or(folder);
    if task.caller.may_read(&messages_of(topic, "")).is_err() {
        return Ok(None);
    }
    let group = Group::new(topic, name);
    let view = View::read(task, &group).await?;
    if view.declaration.is_some() != folder.ends_with(DECLARED) {
        return Ok(None);
    }
    view.status().await.map(Some)
}

pub(super) async fn peek(
    task: &Task,
    group: &Group,
    peek: &v1::Peek,
) -> Result<StepResult, Failure> {
    let limit = usize::try_from(peek.limit).ok().filter(|limit| *limit > 0);
    let limit = limit.unwrap_or(DEFAULT_PEEK_LIMIT);
    let (mark, after) = match peek.start_after.split_at_checked(IN_PLAIN.len()) {
        Some((mark @ (IN_PLAIN | IN_DELAYED), after)) => (mark, after),
        None if peek.start_after.is_empty() => (IN_PLAIN, ""),
        _ => return Err(invalid("start_after", "start_after is not the next of a peek")),
    };
    let wanted = Vec::from_iter(Some(peek.message_id.clone()).filter(|id| !id.is_empty()));
    let view = View { wanted, ..View::read(task, group).await? };
    let mut result = StepResult::default();
    if peek.dead_letters {
        view.peek_dead_letters(after, limit, &mut result).await?;
    } else if !view.peek_by_key(&mut result).await? {
        if mark == IN_PLAIN {
            view.peek_folder("", after, limit, &mut result).await?;
        }
        // A redriven message has no delay.
        if result.next.is_empty() && view.wanted.is_empty() {
            let after = if mark == IN_DELAYED { after } else { "" };
            view.peek_folder(DELAYED, after, limit, &mut result).await?;
        }
    }
    result.messages.iter_mut().for_each(|message| message.id = ids::origin(&message.id));
    Ok(result)
}

impl<'a> View<'a> {
    async fn read(task: &'a Task, group: &'a Group) -> Result<Self, Failure> {
        let reads = partial_loss::read(
            task,
            vec![group.declaration_key()?, group.state_key()?, group.pause_key()?],
        )
        .await?;
        let [declared, state, pause] = &reads[..] else { return Err(mismatch()) };
        let declaration = declared.value.as_ref().map(|value| record_in(Some(value)));
        // An operator may look at the queue just because a clock is wrong.
        let now_ns = time(task).await.unwrap_or_else(|_| task.now().wall_ns);
        let mut state: GroupState = record_in(state.value.as_ref());
        state.consumers.extend(group.holders(task).await?);
        // A floor from a clock that was ahead must not hide messages.
        state.floor_ns = state.floor_ns.min(task.shared.node.superseded_before(now_ns).0);
        // Rounds keep no position if the store has a ready list. The list is only an index, so it gives no floor.
        state.head_ns = source::head_ns(task, group).await.unwrap_or(state.head_ns);
        let is_paused = pause.value.is_some();
        Ok(Self { task, group, declaration, state, is_paused, now_ns, wanted: Vec::new() })
    }

    fn is_wanted(&self, id: &str) -> bool {
        self.wanted.is_empty() || ids::is_among(id, &self.wanted)
    }

    /// Shows the wanted message, if it waits under its own id. Returns whether it does.
    async fn peek_by_key(&self, result: &mut StepResult) -> Result<bool, Failure> {
        let ids = self.group.unhandled(self.task, self.wanted.clone()).await?;
        self.show(&self.group.topic, &ids, 1, result).await?;
        self.add_progress(&mut result.messages).await?;
        Ok(!result.messages.is_empty())
    }

    fn walk(&self, folder: &'static str, after: &str, up_to: Option<String>) -> Walk {
        let after = Some(position(self.state.floor_ns).max(after.to_owned()));
        Walk { folder, after, up_to, handled_pages: 0 }
    }

    async fn next_page(&self, walk: &mut Walk, limit: usize) -> Result<Vec<String>, Failure> {
        let Some(after) = &walk.after else { return Ok(Vec::new()) };
        let range = (after.as_str(), walk.up_to.as_deref());
        let page = self.group.page(self.task, walk.folder, range, limit).await?;
        walk.handled_pages += usize::from(page.open.is_empty());
        walk.after = page.next;
        if walk.handled_pages >= HANDLED_PAGES_MAX {
            let head = position(self.state.head_ns.min(self.now_ns));
            walk.after = walk.after.take().map(|after| after.max(head));
        }
        Ok(page.open)
    }

    /// The deliveries whose leases last.
    fn held(&self) -> impl Iterator<Item = (&Consumer, &Delivery)> {
        let living = self.state.consumers.iter().filter(|one| one.lease_end_ns() > self.now_ns);
        living.flat_map(|consumer| consumer.held.iter().map(move |delivery| (consumer, delivery)))
    }

    async fn status(&self) -> Result<GroupStatus, Failure> {
        let settings = self.declaration.clone().unwrap_or_default();
        let dead_letters = messages_of(&settings.dead_letter_topic, "");
        let shows_topic = self.task.caller.may_read(&dead_letters).is_ok();
        let mut status = GroupStatus {
            topic: unescaped(&self.group.topic),
            group: unescaped(&self.group.name),
            is_declared: self.declaration.is_some(),
            shared: settings.shared,
            deliveries_max: settings.deliveries_max,
            dead_letter_topic: unescaped(if shows_topic {
                &settings.dead_letter_topic
            } else {
                ""
            }),
            pause_ms: settings.first_pause_ms(),
            pause_max_ms: settings.longest_pause_ms(),
            limit: settings.limit,
            is_paused: self.is_paused,
            ..GroupStatus::default()
        };
        let due = position(self.now_ns + 1);
        self.count_backlog(self.walk("", "", None), &mut status).await?;
        self.count_backlog(self.walk(DELAYED, "", Some(due.clone())), &mut status).await?;
        // A transaction may have acknowledged a message that its consumer still holds.
        status.held = (self.held().count() as u64).min(status.backlog);
        let delayed = messages_of(&self.group.topic, DELAYED);
        let mut count = Count::new(self.task, Some(due));
        while let Some(after) = count.goes_on(self.task) {
            count.add(list(self.task, &delayed, &after, MESSAGES_MAX).await?);
        }
        status.delayed = count.end(&mut status.is_partial);
        let topic = &settings.dead_letter_topic;
        let mut count = Count::new(self.task, (!topic.is_empty()).then(String::new));
        while let Some(after) = count.goes_on(self.task) {
            count.add(
                self.group.dead_letters(self.task, topic, (&after, None), MESSAGES_MAX).await?,
            );
        }
        status.dead_letters = count.end(&mut status.is_partial);
        Ok(status)
    }

    async fn count_backlog(&self, mut walk: Walk, status: &mut GroupStatus) -> Result<(), Failure> {
        let mut count = Count::new(self.task, walk.after.clone());
        while count.goes_on(self.task).is_some() {
            let ids = self.next_page(&mut walk, MESSAGES_MAX).await?;
            let age_ns = ids.first().map_or(0, |id| self.now_ns.saturating_sub(ids::due_ns(id)));
            status.oldest_age_ms = status.oldest_age_ms.max(age_ns / NS_PER_MS);
            count.add((ids, walk.after.clone()));
        }
        status.backlog += count.end(&mut status.is_partial);
        Ok(())
    }

    async fn peek_folder(
        &self,
        folder: &'static str,
        after: &str,
        limit: usize,
        result: &mut StepResult,
    ) -> Result<(), Failure> {
        let mut walk = self.walk(folder, after, None);
        let mut ids = Vec::new();
        let wanted = limit.saturating_sub(result.messages.len());
        // One more than wanted shows whether a further page exists.
        for _ in 0..2 * HANDLED_PAGES_MAX {
            if ids.len() <= wanted {
                let page = self.next_page(&mut walk, MESSAGES_MAX.min(wanted + 256)).await?;
                ids.extend(page.into_iter().filter(|id| self.is_wanted(id)));
            }
        }
        let cut = self.show(&self.group.topic, &ids, wanted, result).await?;
        let next = cut.map(|shown| shown.unwrap_or(after).to_owned()).or(walk.after);
        let mark = if folder.is_empty() { IN_PLAIN } else { IN_DELAYED };
        result.next = next.map(|next| format!("{mark}{next}")).unwrap_or_default();
        self.add_progress(&mut result.messages).await
    }

    async fn peek_dead_letters(
        &self,
        after: &str,
        limit: usize,
        result: &mut StepResult,
    ) -> Result<(), Failure> {
        let topic = self.declaration.as_ref().map(|declared| &declared.dead_letter_topic);
        let Some(topic) = topic.filter(|topic| !topic.is_empty()) else { return Ok(()) };
        hiding_topic(self.task.caller.may_read(&messages_of(topic, "")))?;
        let (mut ids, next) =
            self.group.dead_letters(self.task, topic, (after, None), MESSAGES_MAX).await?;
        ids.retain(|id| self.is_wanted(id));
        let cut = self.show(topic, &ids, limit, result).await?;
        let next = cut.map(|shown| shown.unwrap_or(after).to_owned()).or(next);
        result.next = next.map(|next| format!("{IN_PLAIN}{next}")).unwrap_or_default();
        let keys = result.messages.iter().map(|message| causes_key(topic, &message.id));
        let reads = partial_loss::read(self.task, keys.collect::<Result<_, _>>()?).await?;
        for (message, read) in result.messages.iter_mut().zip(reads) {
            message.deliveries = ids::failed_deliveries(&message.id);
            message.history = History::of(read.value.as_ref()).past;
        }
        Ok(())
    }

    /// Adds up to `limit` messages to a result. If some are left out, returns the last id before them, if there is one.
    async fn show<'b>(
        &self,
        topic: &str,
        ids: &'b [String],
        limit: usize,
        result: &mut StepResult,
    ) -> Result<Option<Option<&'b str>>, Failure> {
        let mut bytes: usize = result.messages.iter().map(|message| message.payload.len()).sum();
        let mut last = None;
        let (shown, left_out) = ids.split_at(limit.min(ids.len()));
        for ids in shown.chunks(PAYLOADS_AT_ONCE) {
            let keys = ids.iter().map(|id| message_key(topic, id)).collect::<Result<_, _>>()?;
            for (id, read) in ids.iter().zip(self.task.get(None, keys).await?) {
                bytes += read.value.as_ref().map_or(0, |payload| payload.len());
                if bytes > PAGE_BYTES && !result.messages.is_empty() {
                    return Ok(Some(last));
                }
                last = Some(id.as_str());
                result.messages.extend(read.value.map(|payload| QueuedMessage {
                    id: id.clone(),
                    payload,
                    key: ids::emit_key(id),
                    due_ms: ids::due_ns(id) / NS_PER_MS,
                    ..QueuedMessage::default()
                }));
            }
        }
        Ok((!left_out.is_empty()).then_some(last))
    }

    /// Adds the counts, the pauses and the consumers.
    async fn add_progress(&self, messages: &mut [QueuedMessage]) -> Result<(), Failure> {
        let keys = messages.iter().map(|message| self.group.history_key(&message.id));
        let reads = partial_loss::read(self.task, keys.collect::<Result<_, _>>()?).await?;
        for (message, read) in messages.iter_mut().zip(reads) {
            let history = History::of(read.value.as_ref());
            message.deliveries = history.count;
            if history.pause_ms > 0 {
                message.due_ms = history.failed_ns / NS_PER_MS + u64::from(history.pause_ms);
            }
            message.history = history.past;
            for consumer in &self.state.consumers {
                if let Some(held) = consumer.held.iter().find(|one| one.message_id == message.id) {
                    message.deliveries = held.count;
                    if consumer.lease_end_ns() > self.now_ns {
                        message.consumer.clone_from(&consumer.name);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Counts ids page by page, for a limited time.
pub(super) struct Count {
    total: u64,
    pages: usize,
    ends_at: Duration,
    next: Option<String>,
}

impl Count {
    pub(super) fn new(task: &Task, after: Option<String>) -> Self {
        Self { total: 0, pages: 0, ends_at: task.now().elapsed + COUNT_TIME, next: after }
    }

    /// The text after which the next page begins, unless the count ends.
    pub(super) fn goes_on(&self, task: &Task) -> Option<String> {
        let has_time = self.pages <= HANDLED_PAGES_MAX || task.now().elapsed < self.ends_at;
        self.next.clone().filter(|_| has_time && self.pages < PAGES_MAX)
    }

    pub(super) fn add(&mut self, (ids, next): (Vec<String>, Option<String>)) {
        self.total += ids.len() as u64;
        self.pages += 1;
        self.next = next;
    }

    pub(super) fn end(self, is_partial: &mut bool) -> u64 {
        *is_partial |= self.next.is_some();
        self.total
    }
}
