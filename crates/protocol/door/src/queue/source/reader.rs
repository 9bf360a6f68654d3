//! Finds the messages that a group has not handled, on a store without ready lists, at a cost that does not grow with the handled and the delayed ones.
//!
//! The reader lists each of the topic's two folders once, from the group's floor on. A transaction may commit a message behind
//! the reader's position. The node's news name such a message. The audit finds what both have missed.

use std::collections::BTreeSet;

use super::window::{Order, Window};
use super::{AUDIT_PAGE, Demand, Fetch, Fetched, Rest};
use crate::queue::access::{Context, Result};
use crate::queue::group::Page;
use crate::queue::ids::{self, position};
use crate::queue::registry::Arrivals;
use crate::queue::rules::Decision;
use crate::queue::{MESSAGES_MAX, NS_PER_MS};
use crate::task::Task;
use aft_storage::queue::DELAYED;
use aft_storage::ready::Finding;

/// The most messages in the window. A shared group looks so far ahead for a message whose key is free.
const WINDOW_MAX: usize = 65_536;
/// The messages in a page, unless the last page had only handled ones.
const PAGE: usize = 256;
/// One listing looks so far ahead for the next delayed message.
const LOOK_AHEAD_NS: u64 = 60_000 * NS_PER_MS;
/// A higher floor is worth a commit of its own if it rises by this time, and the reader has passed [`MESSAGES_MAX`] messages.
const FLOOR_STEP_NS: u64 = 60_000 * NS_PER_MS;

#[derive(Default)]
pub(super) struct Reader {
    window: Window,
    /// The messages whose entries in the window rest on a decision that has not committed.
    tentative: BTreeSet<String>,
    plain: Cursor,
    delayed: Cursor,
    /// No delayed message behind the cursor is due before this time.
    next_due_ns: u64,
    /// The floor in the group's state, and the last one that the cursors have followed.
    stored_floor_ns: u64,
    floor_ns: u64,
    /// Whether the reader has listed the first page below the floor.
    has_looked_below: bool,
    /// The number of handled messages that the reader has passed, and the time of the newest one.
    passed: usize,
    last_passed_ns: u64,
    /// The messages that entered the window before this epoch have had their log scan.
    scanned_epoch: u64,
}

/// How far a group has got. The floor lets another reader begin there.
#[derive(Clone, Copy)]
pub(in crate::queue) struct Position {
    pub(in crate::queue) head_ns: u64,
    pub(in crate::queue) floor_ns: u64,
    /// The position alone is worth a commit.
    pub(in crate::queue) saves_work: bool,
}

/// How far one folder is listed.
#[derive(Default)]
struct Cursor {
    after: String,
    /// No due message follows.
    is_at_end: bool,
    /// The last page had no unhandled message.
    is_in_handled: bool,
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
    /// Takes back what a decision without a commit has done to the window.
    pub(super) fn begin(&mut self, floor_ns: u64, fetched: &mut Fetched) {
        for id in std::mem::take(&mut self.tentative) {
            self.window.insert(&id);
            self.window.set_pause(&id, None);
        }
        self.stored_floor_ns = floor_ns;
        *fetched = Fetched::default();
    }

    pub(super) async fn fetch(&mut self, fetch: Fetch<'_>, demand: &Demand) -> Result<()> {
        let Fetch { cx, batch, fetched } = fetch;
        let now_ns = cx.task.time().await?;
        self.catch_up(cx, now_ns).await?;
        // The decision rests on those candidates that it has made dead letters.
        let earlier =
            fetched.ids.len().max(demand.held.len() * usize::from(demand.order != Order::ByKey));
        let entries = &self.window.entries;
        fetched.ids.retain(|id| self.tentative.contains(id) && !entries.contains_key(id));
        let wanted = (demand.count + earlier).max(1);
        let (mut ids, is_unfinished) = loop {
            fetched.count += 1;
            let ids = self.candidates(demand, wanted + 1);
            // Gossip may bring a message before an earlier one, and before the commits that its handler must see.
            let is_scanned = |id: &&String| self.window.entries[*id].epoch < self.scanned_epoch;
            let shares_store = cx.task.shared.node.shares_store;
            let known = ids.iter().take_while(|id| !shares_store || is_scanned(id)).count();
            if known >= wanted || known == ids.len() && !self.can_read_on() {
                break (ids, false);
            } else if !fetched.may_go_on(cx.task) {
                break (ids.into_iter().take(known).collect(), true);
            } else if known < ids.len() {
                self.scan_log(cx, now_ns).await?;
                fetched.has_scanned = true;
            } else {
                self.read_on(cx, now_ns).await?;
            }
        };
        let has_more = is_unfinished || ids.len() > wanted || self.can_read_on();
        ids.truncate(wanted);
        let places = ids.iter().map(|id| (id.clone(), self.window.entries[id].place_ns));
        fetched.places_ns = places.collect();
        let first_pause = self.window.paused.first().cloned();
        // A message may have been handled or cancelled during its pause, which only its keys tell.
        let paused = first_pause.clone().filter(|_| ids.is_empty() && !has_more);
        fetched.ids.extend(ids.into_iter().chain(paused.map(|(_, id)| id)));
        let ends = first_pause.map(|(until_ns, _)| until_ns).into_iter();
        let has_paused = self.window.paused.iter().any(|(_, id)| !fetched.ids.contains(id));
        fetched.rest = Some(Rest {
            has_more,
            has_paused: has_paused && demand.order != Order::Strict,
            has_reserved: false,
            has_successor: batch.held_by_pools().any(|id| self.window.has_successor(id)),
            next_ns: ends.chain(self.delayed.is_at_end.then_some(self.next_due_ns)).min(),
        });
        fetched.is_covered = true;
        Ok(())
    }

    async fn catch_up(&mut self, cx: Context<'_>, now_ns: u64) -> Result<()> {
        self.take_arrivals(cx, now_ns);
        // A floor from a clock that was ahead must not hide new messages.
        let floor_ns = self.stored_floor_ns.min(cx.task.shared.node.superseded_before(now_ns).0);
        // Other nodes have handled all messages below a floor that has risen.
        if floor_ns > std::mem::replace(&mut self.floor_ns, floor_ns) {
            self.plain.advance(position(floor_ns));
            self.delayed.advance(position(floor_ns));
        }
        self.window.end_pauses(now_ns);
        // What lies below the floor is older than all else, so a new reader looks there first.
        for folder in ["", DELAYED].into_iter().take(2 * usize::from(!self.has_looked_below)) {
            let page = cx.page(folder, ("", Some(self.cursor(folder))), AUDIT_PAGE).await?;
            self.take_in(&page.open);
        }
        self.has_looked_below = true;
        Ok(())
    }

    /// The first messages that a consumer may take. In a group that is not shared, the held ones count, too.
    fn candidates(&self, demand: &Demand, count: usize) -> Vec<String> {
        let busy: BTreeSet<_> = demand.held.iter().filter_map(|id| ids::ordering_key(id)).collect();
        let is_free = |id: &String| {
            let is_held = demand.held.contains(id)
                || ids::ordering_key(id).is_some_and(|it| busy.contains(it));
            demand.order != Order::ByKey || !is_held
        };
        // A message beyond the horizon could overtake one that is not listed yet.
        let horizon = self.horizon().map(|id| (ids::due_ns(id), id));
        let may_wait = self.can_read_on() || demand.order != Order::ByKey;
        let placed = self.window.candidates(demand.order);
        let listed = placed
            .take_while(|(ns, id)| !may_wait || horizon.is_none_or(|end| (*ns, id.as_str()) <= end))
            .filter(|(_, id)| horizon.is_none_or(|(_, end)| id.as_str() <= end));
        listed.map(|(_, id)| id).filter(|id| is_free(id)).take(count).cloned().collect()
    }

    pub(super) fn release(&mut self, decision: &Decision) {
        for id in decision.passed.iter().chain(&decision.acknowledged) {
            self.pass(id);
        }
        // Another node may end these deliveries, and this one would not hear when.
        for id in decision.changed.iter().chain(&decision.held) {
            self.window.requeue(id, decision.now_ns);
        }
        self.tentative.extend(decision.changed.iter().cloned());
        for (id, reason) in &decision.releases {
            if let Finding::Paused(until_ms) | Finding::Held(until_ms) = reason
                && !decision.held.contains(id)
            {
                self.window.set_pause(id, Some(until_ms * NS_PER_MS));
            }
        }
    }

    pub(super) fn settle(&mut self, decision: &Decision) {
        self.tentative.clear();
        decision.delivered.iter().for_each(|id| self.window.set_pause(id, None));
    }

    /// How far a folder is listed.
    pub(super) fn cursor(&self, folder: &str) -> &str {
        if folder.is_empty() { &self.plain.after } else { &self.delayed.after }
    }

    /// Adds unhandled messages before the cursors. Returns whether the window has lacked one.
    pub(super) fn take_in(&mut self, ids: &[String]) -> bool {
        let room = WINDOW_MAX.saturating_sub(self.window.entries.len());
        ids.iter().take(room).filter(|id| self.window.insert(id)).count() > 0
    }

    /// Takes in the messages that have committed since the last call.
    fn take_arrivals(&mut self, cx: Context<'_>, now_ns: u64) {
        let Arrivals { ids, dropped_from_ns, has_gap } = std::mem::take(&mut cx.queue().arrivals);
        if has_gap {
            // The cursors begin at the stored floor again, which a failover may have lowered.
            let tentative = std::mem::take(&mut self.tentative);
            *self = Self { tentative, stored_floor_ns: self.stored_floor_ns, ..Self::default() };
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
        if self.window.entries.len() >= room {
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
    fn horizon(&self) -> Option<&str> {
        let unfinished = [&self.plain, &self.delayed].into_iter().filter(|one| !one.is_at_end);
        unfinished.map(|cursor| cursor.after.as_str()).min()
    }

    fn can_read_on(&self) -> bool {
        self.horizon().is_some() && self.window.entries.len() < WINDOW_MAX
    }

    /// Lists the next page behind the horizon.
    async fn read_on(&mut self, cx: Context<'_>, now_ns: u64) -> Result<()> {
        // The folder that is further behind comes first, because no message beyond the horizon may be delivered.
        if !self.delayed.is_at_end && self.horizon() == Some(&self.delayed.after) {
            self.read_delayed(cx, now_ns).await?;
        } else {
            let limit = if self.plain.is_in_handled { MESSAGES_MAX } else { PAGE };
            let page = cx.page("", (&self.plain.after, None), limit).await?;
            let last = page.next.iter().chain(&page.open).chain(&page.handled).max();
            last.into_iter().for_each(|last| self.plain.advance(last.clone()));
            self.plain.is_at_end = page.next.is_none();
            self.plain.is_in_handled = !self.take_page(&page);
        }
        self.take_arrivals(cx, now_ns);
        Ok(())
    }

    async fn read_delayed(&mut self, cx: Context<'_>, now_ns: u64) -> Result<()> {
        let (due, ahead_ns) = (position(now_ns + 1), now_ns + LOOK_AHEAD_NS);
        let ahead = position(ahead_ns);
        // As a rule, one message has become due, and a second one tells the next time.
        let limit = if self.delayed.is_in_handled { MESSAGES_MAX } else { PAGE / 8 };
        let mut page = cx.page(DELAYED, (&self.delayed.after, Some(&ahead)), limit).await?;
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
    fn pass(&mut self, id: &str) {
        self.window.remove(id);
        self.passed += 1;
        self.last_passed_ns = self.last_passed_ns.max(ids::due_ns(id));
    }

    async fn scan_log(&mut self, cx: Context<'_>, now_ns: u64) -> Result<()> {
        self.window.epoch += 1;
        cx.task.refresh().await?;
        self.scanned_epoch = self.window.epoch;
        self.take_arrivals(cx, now_ns);
        Ok(())
    }

    pub(super) fn position(&self, task: &Task, now_ns: u64) -> Position {
        let unhandled =
            self.window.entries.keys().take(1).map(String::as_str).chain(self.horizon());
        let head_ns = unhandled.map(ids::due_ns).fold(now_ns, u64::min);
        // A running transaction may still commit a message below the head, but none below the age of all transactions.
        let floor_ns = head_ns.min(task.shared.node.superseded_before(now_ns).0);
        let has_passed = self.passed >= MESSAGES_MAX && self.stored_floor_ns < self.last_passed_ns;
        let saves_work =
            has_passed && floor_ns > self.stored_floor_ns.saturating_add(FLOOR_STEP_NS);
        Position { head_ns, floor_ns, saves_work }
    }
}
