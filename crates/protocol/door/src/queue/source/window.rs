//! The due messages that a group has probably not handled. A surplus entry does no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use crate::queue::ids::{due_ns, ordering_key};

#[derive(Default)]
pub(super) struct Window {
    pub(super) entries: BTreeMap<String, Entry>,
    /// The ordering key and the id of each message that has one.
    keyed: BTreeSet<(String, String)>,
    /// The place and the id of each message that is not paused, and has no earlier one with its key.
    ready: BTreeSet<(u64, String)>,
    /// The end of each pause, with the id.
    pub(super) paused: BTreeSet<(u64, String)>,
    /// Grows when a log scan is asked for.
    pub(super) epoch: u64,
}

pub(super) struct Entry {
    pub(super) epoch: u64,
    /// The time from which the message has waited.
    pub(super) place_ns: u64,
    paused_until_ns: Option<u64>,
}

/// Which messages a consumer may take.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::queue) enum Order {
    /// The oldest one, which it must wait for if it is paused.
    #[default]
    Strict,
    /// The oldest one that is not paused.
    SkipsPaused,
    /// The one that has waited longest, among those that are first with their keys.
    ByKey,
}

impl Window {
    /// Returns whether the message is new here.
    pub(super) fn insert(&mut self, id: &str) -> bool {
        if self.entries.contains_key(id) {
            return false;
        }
        let entry = Entry { epoch: self.epoch, place_ns: due_ns(id), paused_until_ns: None };
        self.entries.insert(id.to_owned(), entry);
        let overtaken = ordering_key(id).and_then(|key| self.first_of(key));
        self.keyed.extend(ordering_key(id).map(|key| (key.to_owned(), id.to_owned())));
        overtaken.iter().for_each(|other| self.update(other));
        self.update(id);
        true
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.set_pause(id, None);
        let Some(entry) = self.entries.remove(id) else { return };
        self.ready.remove(&(entry.place_ns, id.to_owned()));
        if let Some(key) = ordering_key(id) {
            self.keyed.remove(&(key.to_owned(), id.to_owned()));
            self.first_of(key).iter().for_each(|next| self.update(next));
        }
    }

    /// Puts a message behind those that are due before this time.
    pub(super) fn requeue(&mut self, id: &str, at_ns: u64) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        self.ready.remove(&(entry.place_ns, id.to_owned()));
        entry.place_ns = at_ns.max(due_ns(id));
        self.update(id);
    }

    pub(super) fn set_pause(&mut self, id: &str, until_ns: Option<u64>) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        if let Some(before) = std::mem::replace(&mut entry.paused_until_ns, until_ns) {
            self.paused.remove(&(before, id.to_owned()));
        }
        self.paused.extend(until_ns.map(|until| (until, id.to_owned())));
        self.update(id);
    }

    pub(super) fn end_pauses(&mut self, now_ns: u64) {
        while let Some((until_ns, id)) = self.paused.first().filter(|it| it.0 <= now_ns).cloned() {
            self.set_pause(&id, None);
            self.requeue(&id, until_ns);
        }
    }

    /// The places and the ids of the messages that a consumer may take, unless it or another one holds them.
    pub(super) fn candidates(&self, order: Order) -> Box<dyn Iterator<Item = (u64, &String)> + '_> {
        if order == Order::ByKey {
            return Box::new(self.ready.iter().map(|(place_ns, id)| (*place_ns, id)));
        }
        let counts = move |entry: &Entry| order == Order::Strict || entry.paused_until_ns.is_none();
        let entries = self.entries.iter().filter(move |(_, entry)| counts(entry));
        Box::new(entries.map(|(id, _)| (due_ns(id), id)))
    }

    /// Whether a later message has the same key.
    pub(super) fn has_successor(&self, id: &str) -> bool {
        let Some(key) = ordering_key(id) else { return false };
        let mut later = self.keyed.range((Excluded((key.to_owned(), id.to_owned())), Unbounded));
        later.next().is_some_and(|(other, _)| other == key)
    }

    fn first_of(&self, key: &str) -> Option<String> {
        let first = self.keyed.range((key.to_owned(), String::new())..).next();
        first.filter(|(other, _)| other == key).map(|(_, id)| id.clone())
    }

    fn update(&mut self, id: &str) {
        let Some(entry) = self.entries.get(id) else { return };
        let is_first = ordering_key(id).is_none_or(|key| self.first_of(key).as_deref() == Some(id));
        let placed = (entry.place_ns, id.to_owned());
        if entry.paused_until_ns.is_none() && is_first {
            self.ready.insert(placed);
        } else {
            self.ready.remove(&placed);
        }
    }
}
