//! The due messages that a group has probably not handled, in the order of their ids. A round checks a message in the store
//! before it delivers the message, so a surplus entry does no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use super::ids::lane;

#[derive(Default)]
pub(super) struct Window {
    entries: BTreeMap<String, Entry>,
    /// The lane and the id of each message with a key.
    lanes: BTreeSet<(String, String)>,
    /// The messages that are not paused, and have no earlier one in their lane.
    ready: BTreeSet<String>,
    /// The end of each pause, with the id.
    paused: BTreeSet<(u64, String)>,
    /// Grows when a log scan is asked for.
    epoch: u64,
}

struct Entry {
    epoch: u64,
    paused_until_ns: Option<u64>,
}

/// Which messages a consumer may take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// The oldest one, which it must wait for if it is paused.
    Strict,
    /// The oldest one that is not paused.
    SkipsPaused,
    /// The oldest one of any lane.
    ByLane,
}

impl Window {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn first(&self) -> Option<&String> {
        self.entries.keys().next()
    }

    /// Returns whether the message is new here.
    pub(super) fn insert(&mut self, id: &str) -> bool {
        if self.entries.contains_key(id) {
            return false;
        }
        self.entries.insert(id.to_owned(), Entry { epoch: self.epoch, paused_until_ns: None });
        let overtaken = lane(id).and_then(|lane| self.first_of(lane));
        self.lanes.extend(lane(id).map(|lane| (lane.to_owned(), id.to_owned())));
        overtaken.iter().for_each(|other| self.update(other));
        self.update(id);
        true
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.set_pause(id, None);
        self.entries.remove(id);
        self.ready.remove(id);
        if let Some(lane) = lane(id) {
            self.lanes.remove(&(lane.to_owned(), id.to_owned()));
            self.first_of(lane).iter().for_each(|next| self.update(next));
        }
    }

    pub(super) fn set_pause(&mut self, id: &str, until_ns: Option<u64>) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        let before = std::mem::replace(&mut entry.paused_until_ns, until_ns);
        if before == until_ns {
            return;
        }
        if let Some(before) = before {
            self.paused.remove(&(before, id.to_owned()));
        }
        self.paused.extend(until_ns.map(|until| (until, id.to_owned())));
        self.update(id);
    }

    /// The pause that ends first.
    pub(super) fn first_pause(&self) -> Option<(u64, String)> {
        self.paused.first().cloned()
    }

    pub(super) fn end_pauses(&mut self, now_ns: u64) {
        while let Some((_, id)) = self.first_pause().filter(|(until, _)| *until <= now_ns) {
            self.set_pause(&id, None);
        }
    }

    /// The ids behind `after` that a consumer may take, unless it or another one holds them.
    pub(super) fn candidates<'a>(
        &'a self,
        order: Order,
        after: &str,
    ) -> Box<dyn Iterator<Item = &'a String> + 'a> {
        let range = (Excluded(after), Unbounded);
        if order == Order::ByLane {
            return Box::new(self.ready.range::<str, _>(range));
        }
        let entries = self.entries.range::<str, _>(range);
        let counts = move |entry: &Entry| order == Order::Strict || entry.paused_until_ns.is_none();
        Box::new(entries.filter(move |(_, entry)| counts(entry)).map(|(id, _)| id))
    }

    /// Ends the present epoch, and returns the number of the next one.
    pub(super) fn next_epoch(&mut self) -> u64 {
        self.epoch += 1;
        self.epoch
    }

    pub(super) fn came_before(&self, id: &str, epoch: u64) -> bool {
        self.entries.get(id).is_some_and(|entry| entry.epoch < epoch)
    }

    /// Whether a later message has the same key.
    pub(super) fn has_successor(&self, id: &str) -> bool {
        let Some(lane) = lane(id) else { return false };
        let mut later = self.lanes.range((Excluded((lane.to_owned(), id.to_owned())), Unbounded));
        later.next().is_some_and(|(other, _)| other == lane)
    }

    fn first_of(&self, lane: &str) -> Option<String> {
        let first = self.lanes.range((lane.to_owned(), String::new())..).next();
        first.filter(|(other, _)| other == lane).map(|(_, id)| id.clone())
    }

    fn update(&mut self, id: &str) {
        let is_awake = self.entries.get(id).is_some_and(|entry| entry.paused_until_ns.is_none());
        let is_first = lane(id).is_none_or(|lane| self.first_of(lane).as_deref() == Some(id));
        if is_awake && is_first {
            self.ready.insert(id.to_owned());
        } else {
            self.ready.remove(id);
        }
    }
}
