//! Finds the messages that a group has not handled, on a store without ready lists, at a cost that does not grow with the handled and the delayed ones.
//!
//! The reader lists each of the topic's two folders once, from the group's floor on. A transaction may commit a message behind
//! the reader's position. The node's news name such a message. A slow second pass finds what both have missed.

use std::time::Duration;

use super::group::{DELAYED, Group, Page};
use super::ids::{self, position};
use super::registry::Arrivals;
use super::window::Window;
use super::{MESSAGES_MAX, NS_PER_MS};
use crate::records::GroupState;
use crate::task::Task;
use aft_api::v1::Failure;

/// The most messages in the window. A shared group looks so far ahead for a message whose key is free.
const WINDOW_MAX: usize = 65_536;
/// The messages in a page, unless the last page had only handled ones.
const PAGE: usize = 256;
/// One listing looks so far ahead for the next delayed message.
const LOOK_AHEAD_NS: u64 = 60_000 * NS_PER_MS;
/// The pause between two pages of the second pass.
const SECOND_PASS_PAUSE: Duration = Duration::from_secs(10);
/// A higher floor is worth a commit of its own if it rises by this time, and the reader has passed [`MESSAGES_MAX`] messages.
const FLOOR_STEP_NS: u64 = 60_000 * NS_PER_MS;

#[derive(Default)]
pub(super) struct Reader {
    pub(super) window: Window,
    plain: Cursor,
    delayed: Cursor,
    /// No delayed message behind the cursor is due before this time.
    next_due_ns: u64,
    /// The floor that the reader has last read.
    floor_ns: u64,
    /// The number of handled messages that the reader has passed, and the time of the newest one.
    passed: usize,
    last_passed_ns: u64,
    /// The messages that entered the window before this epoch have had their log scan.
    scanned_epoch: u64,
    /// When the second pass goes on. `None` before its first page.
    second_pass_at: Option<Duration>,
}

/// How far one folder is listed.
#[derive(Default)]
struct Cursor {
    after: String,
    /// No due message follows.
    is_at_end: bool,
    /// The last page had no unhandled message.
    is_in_handled: bool,
    second_pass_after: String,
}

impl Cursor {
    fn rewind(&mut self, time_ns: u64) {
        self.after = position(time_ns).min(std::mem::take(&mut self.after));
        self.is_at_end = false;
    }

    fn advance(&mut self, to: String) {
        self.after = to.max(std::mem::take(&mut self.after));
    }
}

impl Reader {
    /// Begins a round that looks for messages.
    pub(super) fn begin(&mut self, task: &Task, group: &Group, floor_ns: u64, now_ns: u64) {
        self.take_arrivals(task, group, now_ns);
        // A floor from a clock that was ahead must not hide new messages.
        let floor_ns = floor_ns.min(task.shared.node.superseded_before(now_ns).0);
        // Other nodes have handled all messages below a floor that has risen.
        if floor_ns > std::mem::replace(&mut self.floor_ns, floor_ns) {
            self.plain.advance(position(floor_ns));
            self.delayed.advance(position(floor_ns));
        }
        self.window.end_pauses(now_ns);
    }

    /// Takes in the messages that have committed since the last call.
    fn take_arrivals(&mut self, task: &Task, group: &Group, now_ns: u64) {
        let Arrivals { ids, dropped_from_ns, has_gap } = task.state().queues.take_arrivals(group);
        if has_gap {
            // The cursors begin at the stored floor again, which a failover may have lowered.
            *self = Self::default();
            return;
        }
        self.delayed.is_at_end &= now_ns < self.next_due_ns;
        // The messages for which the list of arrivals had no room are found by a listing from the earliest of them.
        if let Some(time_ns) = dropped_from_ns {
            self.plain.rewind(time_ns);
            self.delayed.rewind(time_ns);
        }
        ids.iter().for_each(|id| self.arrive(id, now_ns));
    }

    fn arrive(&mut self, id: &str, now_ns: u64) {
        let (due_ns, is_delayed) = (ids::due_ns(id), ids::is_delayed(id));
        let cursor = if is_delayed { &mut self.delayed } else { &mut self.plain };
        // A message that is not due stays out of the window. The listing at its due time must begin before it.
        if is_delayed && due_ns > now_ns {
            self.next_due_ns = self.next_due_ns.min(due_ns);
            cursor.after = position(due_ns).min(std::mem::take(&mut cursor.after));
            return;
        }
        // No listing would find a message behind the cursor, so such a message gets all the room that the window has.
        let is_late = id <= cursor.after.as_str();
        let room = if is_late { WINDOW_MAX } else { MESSAGES_MAX };
        if self.window.len() >= room {
            match is_late {
                true => cursor.rewind(due_ns),
                false => cursor.is_at_end = false,
            }
        } else if is_late || cursor.is_at_end {
            // Otherwise unlisted messages lie before this one, and the listing brings it in its turn.
            cursor.advance(id.to_owned());
            self.window.insert(id);
        }
    }

    /// The window may lack messages behind this position. `None` if it has all due ones.
    pub(super) fn horizon(&self) -> Option<&str> {
        let unfinished = [&self.plain, &self.delayed].into_iter().filter(|one| !one.is_at_end);
        unfinished.map(|cursor| cursor.after.as_str()).min()
    }

    pub(super) fn can_read_on(&self) -> bool {
        self.horizon().is_some() && self.window.len() < WINDOW_MAX
    }

    /// Lists the next page behind the horizon.
    pub(super) async fn read_on(
        &mut self,
        task: &Task,
        group: &Group,
        now_ns: u64,
    ) -> Result<(), Failure> {
        // The folder that is further behind comes first, because no message beyond the horizon may be delivered.
        if !self.delayed.is_at_end && self.horizon() == Some(&self.delayed.after) {
            self.read_delayed(task, group, now_ns).await?;
        } else {
            let limit = if self.plain.is_in_handled { MESSAGES_MAX } else { PAGE };
            let page = group.page(task, "", (&self.plain.after, None), limit).await?;
            let last = page.next.iter().chain(&page.open).chain(&page.handled).max();
            last.into_iter().for_each(|last| self.plain.advance(last.clone()));
            self.plain.is_at_end = page.next.is_none();
            self.plain.is_in_handled = !self.take_page(&page);
        }
        self.take_arrivals(task, group, now_ns);
        Ok(())
    }

    async fn read_delayed(
        &mut self,
        task: &Task,
        group: &Group,
        now_ns: u64,
    ) -> Result<(), Failure> {
        let (due, ahead_ns) = (position(now_ns + 1), now_ns + LOOK_AHEAD_NS);
        let ahead = position(ahead_ns);
        // As a rule, one message has become due, and a second one tells the next time.
        let limit = if self.delayed.is_in_handled { MESSAGES_MAX } else { PAGE / 8 };
        let mut page =
            group.page(task, DELAYED, (&self.delayed.after, Some(&ahead)), limit).await?;
        let first_later = page.open.iter().chain(&page.next).filter(|id| **id > due).min();
        match (first_later, &page.next) {
            (None, Some(next)) => self.delayed.after.clone_from(next),
            (later, _) => {
                self.next_due_ns = later.map_or(ahead_ns, |id| ids::due_ns(id));
                self.delayed.after.clone_from(&due);
                self.delayed.is_at_end = true;
            }
        }
        page.open.retain(|id| *id < due);
        let has_news = self.take_page(&page);
        self.delayed.is_in_handled = !has_news && !self.delayed.is_at_end;
        Ok(())
    }

    /// Returns whether the page had a message that the window lacked.
    fn take_page(&mut self, page: &Page) -> bool {
        let new = page.open.iter().filter(|id| self.window.insert(id)).count();
        page.handled.iter().for_each(|id| self.pass(id));
        new > 0
    }

    /// Notes that the group has handled a message, or that the message is gone.
    pub(super) fn pass(&mut self, id: &str) {
        self.window.remove(id);
        self.passed += 1;
        self.last_passed_ns = self.last_passed_ns.max(ids::due_ns(id));
    }

    pub(super) fn has_begun_second_pass(&self) -> bool {
        self.second_pass_at.is_some()
    }

    /// Lists one page before each cursor, if it is time. Returns whether that has found a message.
    pub(super) async fn second_pass(
        &mut self,
        task: &Task,
        group: &Group,
    ) -> Result<bool, Failure> {
        let now = task.now().elapsed;
        if self.second_pass_at.is_some_and(|at| now < at) || self.window.len() >= WINDOW_MAX {
            return Ok(false);
        }
        self.second_pass_at = Some(now + SECOND_PASS_PAUSE);
        let mut has_found = false;
        for (cursor, folder) in [(&mut self.plain, ""), (&mut self.delayed, DELAYED)] {
            let range = (cursor.second_pass_after.as_str(), Some(cursor.after.as_str()));
            let page = group.page(task, folder, range, PAGE).await?;
            cursor.second_pass_after = page.next.unwrap_or_default();
            has_found |= page.open.iter().filter(|id| self.window.insert(id)).count() > 0;
            // A node may have died before it removed them, or the last other group may have expired.
            task.state().queues.untidy.note(&group.topic, page.handled);
        }
        Ok(has_found)
    }

    /// Whether the node knows all messages that had committed when it first saw this one.
    pub(super) fn knows_all_before(&self, task: &Task, id: &str) -> bool {
        !task.shared.node.shares_store || self.window.came_before(id, self.scanned_epoch)
    }

    pub(super) async fn scan_log(
        &mut self,
        task: &Task,
        group: &Group,
        now_ns: u64,
    ) -> Result<(), Failure> {
        let epoch = self.window.next_epoch();
        task.refresh().await?;
        self.scanned_epoch = epoch;
        self.take_arrivals(task, group, now_ns);
        Ok(())
    }

    /// When the reader must look for delayed messages again.
    pub(super) fn next_due_ns(&self) -> Option<u64> {
        self.delayed.is_at_end.then_some(self.next_due_ns)
    }

    /// Writes the reader's position into the state. Returns whether that alone is worth a commit.
    pub(super) fn note_position(&self, task: &Task, state: &mut GroupState, now_ns: u64) -> bool {
        let unhandled = self.window.first().map(String::as_str).into_iter().chain(self.horizon());
        state.head_ns = unhandled.map(ids::due_ns).fold(now_ns, u64::min);
        // A running transaction may still commit a message below the head, but none below the age of all transactions.
        let floor_ns = state.head_ns.min(task.shared.node.superseded_before(now_ns).0);
        let before_ns = std::mem::replace(&mut state.floor_ns, floor_ns);
        let saves_work = self.passed >= MESSAGES_MAX && before_ns < self.last_passed_ns;
        saves_work && floor_ns > before_ns.saturating_add(FLOOR_STEP_NS)
    }
}
