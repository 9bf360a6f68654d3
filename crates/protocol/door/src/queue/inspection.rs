//! Shows groups and their messages to operators. Nothing here writes.

use std::time::Duration;

use super::access::{Context, Listed, Result, keys, list, next_page, read, record_in};
use super::dead_letters::DeadLetters;
use super::group::PAYLOADS_AT_ONCE;
use super::ids::{self, position};
use super::purge_pause::is_for_purge;
use super::{MESSAGES_MAX, NS_PER_MS, source, topics};
use crate::config::PAGE_BYTES;
use crate::failure::{invalid, mismatch};
use crate::records::{Consumer, Declaration, GroupState, History};
use crate::task::Task;
use aft_api::ids::unescaped;
use aft_api::reserved::GROUPS;
use aft_api::v1::{self, GroupDetails, GroupStatus, StepResult};
use aft_storage::queue::{DECLARED, DELAYED, Group, causes_key, message_key, messages_of};

/// The most keys of groups that one request looks at.
const GROUP_KEYS_MAX: usize = 200;
/// One count ends after this number of pages or this time.
const PAGES_MAX: usize = 100;
pub(super) const COUNT_TIME: Duration = Duration::from_millis(300);
/// After this number of pages of handled messages, a walk goes on at the group's head. It then misses late commits before the head.
const HANDLED_PAGES_MAX: usize = 2;
const DEFAULT_PEEK_LIMIT: usize = 100;
/// The `next` of a peek begins with one of these, for the folder in which it goes on.
const IN_PLAIN: &str = "p.";
const IN_DELAYED: &str = "d.";

/// A group with its stored records.
struct View<'a> {
    cx: Context<'a>,
    declaration: Option<Declaration>,
    state: GroupState,
    is_paused: bool,
    now_ns: u64,
    /// A peek shows only the message with this id, if there is one.
    wanted: Vec<String>,
    result: StepResult,
}

/// A walk through the messages of one folder that a group has not handled.
struct Walk {
    folder: &'static str,
    /// `None` at the end.
    after: Option<String>,
    up_to: Option<String>,
    handled_pages: usize,
}

pub(super) async fn groups(task: &mut Task, asked: &v1::Groups) -> Result<StepResult> {
    let (names, next) = group_keys(task, &asked.topic, &asked.start_after).await?;
    let mut result = StepResult { next: next.unwrap_or_default(), ..StepResult::default() };
    let ends_at = task.now().elapsed + COUNT_TIME;
    let mut found = Vec::new();
    for (place, name) in names.iter().enumerate() {
        task.restart_deadline();
        found.extend(status_of(task, name).await?);
        if task.now().elapsed >= ends_at && place + 1 < names.len() {
            result.next.clone_from(name);
            break;
        }
    }
    found.sort_by(|(one, _), (other, _)| {
        (&one.topic, &one.group).cmp(&(&other.topic, &other.group))
    });
    (result.groups, result.group_details) = found.into_iter().unzip();
    Ok(result)
}

/// One page of the names `TOPIC.declared/GROUP` and `TOPIC/GROUP`, in this order. It keeps to the topics that the caller may
/// read, because the cursor is a name.
async fn group_keys(task: &Task, topic: &str, start_after: &str) -> Result<Listed> {
    let folders = topics::folders(task, topic, DECLARED);
    if folders == [""] {
        let (mut names, mut next) = list(task, GROUPS, (start_after, None), GROUP_KEYS_MAX).await?;
        // Locks and states lie below a dot, with which no topic begins.
        if next.as_ref().is_some_and(|next| next.starts_with('.')) {
            let more;
            (more, next) = list(task, GROUPS, ("/", None), GROUP_KEYS_MAX).await?;
            names.extend(more);
        }
        names.retain(|name| !name.starts_with('.'));
        return Ok((names, next));
    }
    let mut names = Vec::new();
    for folder in folders {
        let Some(after) = topics::start_in(&folder, start_after) else { continue };
        let prefix = [GROUPS, &folder].concat();
        let (page, next) = list(task, &prefix, (after, None), GROUP_KEYS_MAX).await?;
        names.extend(page.iter().map(|name| format!("{folder}{name}")));
        let last = names.last().filter(|_| names.len() >= GROUP_KEYS_MAX).cloned();
        if let Some(next) = next.map(|next| format!("{folder}{next}")).or(last) {
            return Ok((names, Some(next)));
        }
    }
    Ok((names, None))
}

/// `None` if the caller may not see the group, or if its other key stands for it.
async fn status_of(task: &Task, name: &str) -> Result<Option<(GroupStatus, GroupDetails)>> {
    let Some((folder, name)) = name.split_once('/') else { return Ok(None) };
    let topic = folder.strip_suffix(DECLARED).unwrap_or(folder);
    if task.caller.may_read(&messages_of(topic, "")).is_err() {
        return Ok(None);
    }
    let group = Group::new(topic, name);
    let view = View::read(Context { task, group: &group }).await?;
    if view.declaration.is_some() != folder.ends_with(DECLARED) {
        return Ok(None);
    }
    Ok(Some((view.status().await?, view.details())))
}

pub(super) async fn peek(cx: Context<'_>, peek: &v1::Peek) -> Result<StepResult> {
    let limit = if peek.limit == 0 { DEFAULT_PEEK_LIMIT } else { peek.limit as usize };
    let (mark, after) = match peek.start_after.split_at_checked(IN_PLAIN.len()) {
        Some((mark @ (IN_PLAIN | IN_DELAYED), after)) => (mark, after),
        None if peek.start_after.is_empty() => (IN_PLAIN, ""),
        _ => return Err(invalid("start_after", "start_after is not the next of a peek")),
    };
    let wanted = Vec::from_iter(Some(peek.message_id.clone()).filter(|id| !id.is_empty()));
    let mut view = View { wanted, ..View::read(cx).await? };
    if peek.dead_letters {
        view.peek_dead_letters(after, limit).await?;
    } else if !view.peek_by_key().await? {
        if mark == IN_PLAIN {
            view.peek_folder("", after, limit).await?;
        }
        // A redriven message has no delay.
        if view.result.next.is_empty() && view.wanted.is_empty() {
            let after = if mark == IN_DELAYED { after } else { "" };
            view.peek_folder(DELAYED, after, limit).await?;
        }
    }
    view.result.messages.iter_mut().for_each(|message| message.id = ids::origin(&message.id));
    Ok(view.result)
}

impl<'a> View<'a> {
    async fn read(cx: Context<'a>) -> Result<Self> {
        let Context { task, group } = cx;
        let keys = vec![group.declaration_key(), group.state_key(), group.pause_key()];
        let values = read(task, keys).await?;
        let [declared, state, pause] = &values[..] else { return Err(mismatch()) };
        let declaration = declared.as_ref().map(|value| record_in(Some(value)));
        // An operator may look at the queue just because a clock is wrong.
        let now_ns = task.time().await.unwrap_or_else(|_| task.now().wall_ns);
        let mut state: GroupState = record_in(state.as_ref());
        state.consumers.extend(cx.holders().await?);
        // A floor from a clock that was ahead must not hide messages.
        state.floor_ns = state.floor_ns.min(task.shared.node.superseded_before(now_ns).0);
        // Rounds keep no position if the store has a ready list. The list is only an index, so it gives no floor.
        state.head_ns = source::head_ns(cx).await.unwrap_or(state.head_ns);
        let (wanted, result) = Default::default();
        let is_paused = pause.as_ref().is_some_and(|pause| !is_for_purge(pause));
        Ok(Self { cx, declaration, state, is_paused, now_ns, wanted, result })
    }

    fn is_wanted(&self, id: &str) -> bool {
        self.wanted.is_empty() || ids::is_among(id, &self.wanted)
    }

    /// Shows the wanted message, if it waits under its own id. Returns whether it does.
    async fn peek_by_key(&mut self) -> Result<bool> {
        let ids = self.cx.unhandled(self.wanted.clone()).await?;
        self.show(&self.cx.group.topic, ("", &ids), 1).await?;
        self.add_progress().await?;
        Ok(!self.result.messages.is_empty())
    }

    fn walk(&self, folder: &'static str, after: &str, up_to: Option<String>) -> Walk {
        let after = Some(position(self.state.floor_ns).max(after.to_owned()));
        Walk { folder, after, up_to, handled_pages: 0 }
    }

    async fn next_page(&self, walk: &mut Walk, limit: usize) -> Result<Vec<String>> {
        let Some(after) = &walk.after else { return Ok(Vec::new()) };
        let page = self.cx.page(walk.folder, (after, walk.up_to.as_deref()), limit).await?;
        walk.handled_pages += usize::from(page.open.is_empty());
        walk.after = page.next;
        if walk.handled_pages >= HANDLED_PAGES_MAX {
            let head = position(self.state.head_ns.min(self.now_ns));
            walk.after = walk.after.take().map(|after| after.max(head));
        }
        Ok(page.open)
    }

    fn living(&self) -> impl Iterator<Item = &Consumer> {
        self.state.consumers.iter().filter(|consumer| consumer.lease_end_ns() > self.now_ns)
    }

    fn details(&self) -> GroupDetails {
        // A delivery stays held beyond its time-out until the next round.
        let held = self.living().flat_map(|consumer| &consumer.held);
        let late = held.filter(|delivery| delivery.is_overdue(self.now_ns));
        let ended = self.living().flat_map(|consumer| &consumer.overdue);
        GroupDetails { overdue: late.chain(ended).count() as u64 }
    }

    async fn status(&self) -> Result<GroupStatus> {
        let Context { task, group } = self.cx;
        let settings = self.declaration.clone().unwrap_or_default();
        let dead_letters = messages_of(&settings.dead_letter_topic, "");
        let is_shown = settings.deliveries_max > 0 && task.caller.may_read(&dead_letters).is_ok();
        let shown = if is_shown { &*settings.dead_letter_topic } else { "" };
        let mut status = GroupStatus {
            topic: unescaped(&group.topic),
            group: unescaped(group.name()),
            is_declared: self.declaration.is_some(),
            shared: settings.shared,
            deliveries_max: settings.deliveries_max,
            dead_letter_topic: unescaped(shown),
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
        status.held = self
            .living()
            .map(|consumer| consumer.held.len() as u64)
            .sum::<u64>()
            .min(status.backlog);
        status.held += self.living().map(|consumer| consumer.overdue.len() as u64).sum::<u64>();
        let delayed = messages_of(&group.topic, DELAYED);
        status.is_partial |= count(task, &delayed, due, |_| status.delayed += 1).await?;
        if !settings.dead_letter_topic.is_empty() {
            self.count_dead_letters(&settings.dead_letter_topic, &mut status).await?;
        }
        Ok(status)
    }

    async fn count_dead_letters(&self, topic: &str, status: &mut GroupStatus) -> Result<()> {
        let letters = DeadLetters { cx: self.cx, topic: topic.to_owned() };
        let mut allows_page = page_budget(self.cx.task);
        let mut next = Some(String::new());
        while let Some(after) = next.as_ref().filter(|_| allows_page()) {
            let (ids, rest) = letters.page(after, None, MESSAGES_MAX).await?;
            status.dead_letters += ids.len() as u64;
            next = rest;
        }
        status.is_partial |= next.is_some();
        Ok(())
    }

    async fn count_backlog(&self, mut walk: Walk, status: &mut GroupStatus) -> Result<()> {
        let mut allows_page = page_budget(self.cx.task);
        while walk.after.is_some() && allows_page() {
            let ids = self.next_page(&mut walk, MESSAGES_MAX).await?;
            let age_ns = ids.first().map_or(0, |id| self.now_ns.saturating_sub(ids::due_ns(id)));
            status.oldest_age_ms = status.oldest_age_ms.max(age_ns / NS_PER_MS);
            status.backlog += ids.len() as u64;
        }
        status.is_partial |= walk.after.is_some();
        Ok(())
    }

    async fn peek_folder(&mut self, folder: &'static str, after: &str, limit: usize) -> Result<()> {
        let mut walk = self.walk(folder, after, None);
        let mut ids = Vec::new();
        let wanted = limit.saturating_sub(self.result.messages.len());
        // One more than wanted shows whether a further page exists.
        for _ in 0..2 * HANDLED_PAGES_MAX {
            if ids.len() <= wanted {
                let page = self.next_page(&mut walk, MESSAGES_MAX.min(wanted + 256)).await?;
                ids.extend(page.into_iter().filter(|id| self.is_wanted(id)));
            }
        }
        let next = self.show(&self.cx.group.topic, (after, &ids), wanted).await?.or(walk.after);
        let mark = if folder.is_empty() { IN_PLAIN } else { IN_DELAYED };
        self.result.next = next.map(|next| format!("{mark}{next}")).unwrap_or_default();
        self.add_progress().await
    }

    async fn peek_dead_letters(&mut self, after: &str, limit: usize) -> Result<()> {
        let cx = self.cx;
        let declaration = self.declaration.clone().unwrap_or_default();
        let letters = DeadLetters::permitted(cx, declaration, |keys| cx.task.caller.may_read(keys));
        let Some(letters) = letters? else { return Ok(()) };
        let topic = &letters.topic;
        let (mut ids, next) = letters.page(after, None, MESSAGES_MAX).await?;
        ids.retain(|id| self.is_wanted(id));
        let next = self.show(topic, (after, &ids), limit).await?.or(next);
        self.result.next = next.map(|next| format!("{IN_PLAIN}{next}")).unwrap_or_default();
        let messages = &mut self.result.messages;
        let keys = messages.iter().map(|message| causes_key(topic, &message.id)).collect();
        for (message, causes) in messages.iter_mut().zip(read(self.cx.task, keys).await?) {
            message.deliveries = ids::failed_deliveries(&message.id);
            message.history = History::of(causes.as_ref()).past;
        }
        Ok(())
    }

    /// Adds up to `limit` of the messages behind a position to a self.result. If some are left out, returns the position before them.
    async fn show<'b>(
        &mut self,
        topic: &str,
        (mut after, ids): (&'b str, &'b [String]),
        limit: usize,
    ) -> Result<Option<String>> {
        let mut bytes: usize = self.result.messages.iter().map(|it| it.payload.len()).sum();
        for ids in ids[..limit.min(ids.len())].chunks(PAYLOADS_AT_ONCE) {
            let texts: Vec<_> = ids.iter().map(|id| message_key(topic, id)).collect();
            for (id, read) in ids.iter().zip(self.cx.task.get(None, keys(&texts)?).await?) {
                bytes += read.value.as_ref().map_or(0, |payload| payload.len());
                if bytes > PAGE_BYTES && !self.result.messages.is_empty() {
                    return Ok(Some(after.to_owned()));
                }
                after = id;
                self.result.messages.extend(read.value.map(|payload| ids::message(id, payload)));
            }
        }
        Ok((ids.len() > limit).then(|| after.to_owned()))
    }

    /// Adds the counts, the pauses and the consumers.
    async fn add_progress(&mut self) -> Result<()> {
        let messages = &mut self.result.messages;
        let keys = messages.iter().map(|message| self.cx.group.history_key(&message.id)).collect();
        for (message, value) in messages.iter_mut().zip(read(self.cx.task, keys).await?) {
            let history = History::of(value.as_ref());
            message.deliveries = history.count;
            if history.pause_ms > 0 {
                message.due_ms = history.failed_ns / NS_PER_MS + u64::from(history.pause_ms);
            }
            message.history = history.past;
            for consumer in &self.state.consumers {
                let Some(held) = consumer.delivery_of(&message.id) else { continue };
                message.deliveries = held.count;
                if consumer.lease_end_ns() > self.now_ns {
                    message.consumer.clone_from(&consumer.name);
                }
            }
        }
        Ok(())
    }
}

/// Tells before each page of a count whether it may go on.
fn page_budget(task: &Task) -> impl FnMut() -> bool {
    let (mut pages, ends_at) = (0..PAGES_MAX, task.now().elapsed + COUNT_TIME);
    move || pages.next().is_some_and(|it| it <= HANDLED_PAGES_MAX || task.now().elapsed < ends_at)
}

/// Hands the ids below a prefix to `add`, for a limited time. Returns whether some are left.
pub(super) async fn count(
    task: &Task,
    prefix: &str,
    after: String,
    mut add: impl FnMut(&str),
) -> Result<bool> {
    let (mut after, mut allows_page) = (Some(after), page_budget(task));
    while after.is_some() && allows_page() {
        next_page(task, prefix, &mut after).await?.iter().for_each(|id| add(id));
    }
    Ok(after.is_some())
}
