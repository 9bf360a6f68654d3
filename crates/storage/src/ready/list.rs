//! Ready lists in memory.
//!
//! Two numbers order a list:
//!
//! - The *rank* of a message is the position of its commit in the store's log. It orders each lane, and a group that is not shared.
//!   So no clock decides which of two messages was sent first.
//! - The *place* of a free message orders a shared group. It is the time from which the message has waited, so a message that
//!   comes again goes behind the others.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Finding, LANE_HOLD, ListName, MESSAGE_HOLD, Pick, Picked, Purpose, QueueKey, Verdict, due_ms,
    ids, time_ms,
};

/// A handled message is named to a node after this time. As a rule, the node of its consumer has deleted it by then.
const HANDLED_FOR_MS: u64 = 10_000;
/// The most handled messages in one answer.
const HANDLED_MAX: usize = 256;
/// A list notes the time of a pick if it is later than the noted one by this time.
const USE_STEP_MS: u64 = 30_000;
/// A pick that is earlier by more than this time shows that a clock was corrected.
const BACK_MAX_MS: u64 = 60_000;
/// A delayed message that becomes due gets the greatest rank among this number of messages with the next smaller ids. The nearest
/// one alone may have committed before the others.
const NEIGHBOURS: usize = 32;

/// Whether a key has a value.
type HasValue<'a> = &'a dyn Fn(&str) -> bool;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// A pick can take the message.
    Free,
    /// An older message of the lane is unhandled.
    Behind,
    // The other states end at the entry's time.
    Delayed,
    Reserved,
    Held,
    Paused,
    /// The group has handled the message, and no node has deleted it yet.
    Handled,
}

const WAITING: [State; 4] = [State::Delayed, State::Reserved, State::Held, State::Paused];

/// Keys that were written since the last pick, in the order in which the list takes them in. The messages decide which one is
/// first in a lane, and a history gives the place.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Message(String),
    Hold(String),
    History(String),
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    state: State,
    /// When the state ends. Of a free message: its place, or its rank if the group is not shared.
    at: u64,
    rank: u64,
    /// The place of a message that has come again. It outlasts a reservation.
    place_ms: Option<u64>,
}

/// The ready lists of a store, by digest.
#[derive(Debug, Clone, Default)]
pub struct Lists(BTreeMap<String, List>);

#[derive(Debug, Clone, Default)]
struct List {
    name: ListName,
    is_shared: bool,
    used_ms: u64,
    changes: BTreeSet<Change>,
    /// The rank of the last commit of each stored message, and the greatest rank so far.
    ranks: BTreeMap<String, u64>,
    last_rank: u64,
    entries: BTreeMap<String, Entry>,
    by_state: BTreeSet<(State, u64, String)>,
    /// The lane, the rank and the id of each due message with a key.
    lanes: BTreeSet<(String, u64, String)>,
}

impl Lists {
    /// Whether there is no list.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that a commit has written or deleted a key. The keys must come in the order of the log.
    pub fn note(&mut self, key: &str) {
        let Some((topic, meaning)) = QueueKey::parse(key) else { return };
        let (group, change) = match meaning {
            QueueKey::Message(id) => (None, Change::Message(id.into())),
            QueueKey::Acknowledgement(group, id) => (Some(group), Change::Message(id.into())),
            QueueKey::History(group, id) => (Some(group), Change::History(id.into())),
            QueueKey::Hold(group, name) => (Some(group), Change::Hold(name.into())),
            QueueKey::Consumer | QueueKey::Group(_) => return,
        };
        for list in self.0.values_mut().filter(|list| list.name.topic == topic) {
            if group.is_none_or(|group| group == list.name.group) {
                list.changes.insert(change.clone());
            }
            if let QueueKey::Message(id) = meaning {
                list.rank(id);
            }
        }
    }

    /// Lets the lists of all shared groups forget a message, as a fault of the store would.
    pub fn lose(&mut self, id: &str) {
        for list in self.0.values_mut().filter(|list| list.is_shared) {
            list.changes.remove(&Change::Message(id.into()));
            list.leave(id);
        }
    }

    /// Whether a pick needs a new list.
    pub fn lacks(&self, pick: &Pick) -> bool {
        let fits = |list: &List| {
            // Times from a clock that was ahead would hide messages.
            list.is_shared == pick.is_shared && list.used_ms <= pick.now_ms + BACK_MAX_MS
        };
        pick.purpose == Purpose::Take && !self.0.get(&pick.list.digest).is_some_and(fits)
    }

    /// Makes the list of a pick anew, from the stored keys of the topic's messages in the order of the log.
    pub fn build<'a>(&mut self, pick: &Pick, keys: impl Iterator<Item = &'a str>) {
        let mut list = List {
            name: pick.list.clone(),
            is_shared: pick.is_shared,
            used_ms: pick.now_ms,
            ..List::default()
        };
        for (topic, meaning) in keys.filter_map(QueueKey::parse) {
            if let (true, QueueKey::Message(id)) = (topic == pick.list.topic, meaning) {
                list.changes.insert(Change::Message(id.into()));
                list.rank(id);
            }
        }
        self.0.insert(pick.list.digest.clone(), list);
    }

    /// The keys about which [`pick`](Self::pick) may ask.
    pub fn keys_needed_by(&self, pick: &Pick) -> BTreeSet<String> {
        let name = &pick.list;
        let of_message = |id: &str| vec![name.message_key(id), name.acknowledgement_key(id)];
        let changes = self.0.get(&name.digest).into_iter().flat_map(|list| &list.changes);
        let changed = changes.flat_map(|change| match change {
            Change::Message(id) => of_message(id),
            Change::History(_) => Vec::new(),
            Change::Hold(hold) => vec![name.hold_key(hold)],
        });
        let gone = pick.verdicts.iter().filter(|verdict| verdict.finding == Finding::Gone);
        changed.chain(gone.flat_map(|verdict| of_message(&verdict.id))).collect()
    }

    /// Serves a pick for which no list is [lacking](Self::lacks).
    pub fn pick(&mut self, pick: &Pick, has_value: HasValue<'_>) -> Picked {
        if pick.purpose == Purpose::Drop {
            self.0.remove(&pick.list.digest);
            return Picked::default();
        }
        let Some(list) = self.0.get_mut(&pick.list.digest) else { return Picked::behind() };
        if pick.purpose == Purpose::Inspect {
            return list.inspect();
        }
        list.catch_up(pick.now_ms, has_value);
        pick.verdicts.iter().for_each(|verdict| list.obey(verdict, pick.now_ms, has_value));
        list.end_waits(pick.now_ms);
        list.take(pick)
    }
}

impl List {
    fn rank(&mut self, id: &str) {
        self.last_rank += 1;
        self.ranks.insert(id.to_owned(), self.last_rank);
    }

    fn catch_up(&mut self, now_ms: u64, has_value: HasValue<'_>) {
        use State::{Free, Held, Paused, Reserved};
        for change in std::mem::take(&mut self.changes) {
            match change {
                Change::Message(id) => self.examine(&id, now_ms, has_value),
                Change::Hold(name) => self.examine_hold(&name, has_value),
                // A delivery has ended without an acknowledgement. The next pick finds out whether the message pauses.
                Change::History(id) if self.is_in(&id, &[Free, Reserved, Held, Paused]) => {
                    self.line_up_at(&id, now_ms);
                }
                Change::History(_) => {}
            }
        }
    }

    /// Makes the entry of a message fit its keys. The keys count, and not the order of their changes.
    fn examine(&mut self, id: &str, now_ms: u64, has_value: HasValue<'_>) {
        if !self.name.gets(id) {
            return;
        }
        let is_listed = self.state_of(id).is_some_and(|state| state != State::Handled);
        if !has_value(&self.name.message_key(id)) {
            self.leave(id);
            self.ranks.remove(id);
        } else if has_value(&self.name.acknowledgement_key(id)) {
            if is_listed {
                self.leave(id);
                self.set(id, State::Handled, now_ms + HANDLED_FOR_MS);
            }
        } else if !is_listed {
            match due_ms(id) {
                Some(due_ms) => self.set(id, State::Delayed, due_ms),
                None => self.join(id, self.ranks.get(id).copied().unwrap_or(0)),
            }
        }
    }

    fn examine_hold(&mut self, name: &str, has_value: HasValue<'_>) {
        let lane = name.strip_prefix(LANE_HOLD);
        let first = lane.and_then(|lane| self.in_lane(lane).next());
        let Some(id) = first.or(name.strip_prefix(MESSAGE_HOLD)).map(str::to_owned) else { return };
        if has_value(&self.name.hold_key(name)) {
            if let Some(&Entry { state: State::Reserved, at, .. }) = self.entries.get(&id) {
                self.set(&id, State::Held, at);
            }
        } else if lane.is_some() {
            self.wake(&id, &[State::Reserved, State::Held]);
        }
    }

    fn obey(&mut self, verdict: &Verdict, now_ms: u64, has_value: HasValue<'_>) {
        let id = &verdict.id;
        let is_unchanged = match self.entries.get(id).map(|entry| (entry.state, entry.at)) {
            Some((State::Reserved | State::Held, at_ms)) => at_ms == verdict.ticket,
            Some((State::Free, _)) => !self.is_shared,
            _ => false,
        };
        match verdict.finding {
            Finding::Gone => {
                self.examine(id, now_ms, has_value);
                if is_unchanged {
                    self.wake(id, &[State::Reserved, State::Held]);
                }
            }
            _ if !is_unchanged => {}
            Finding::Free => self.line_up(id),
            Finding::Held(until_ms) => self.set(id, State::Held, until_ms),
            Finding::Paused(until_ms) => self.set(id, State::Paused, until_ms),
        }
    }

    fn end_waits(&mut self, now_ms: u64) {
        for state in WAITING {
            for id in self.due(state, now_ms, usize::MAX) {
                let ended_ms = self.entries.get(&id).map_or(0, |entry| entry.at);
                match state {
                    // A delayed message enters its lane only now, so it blocks no other before.
                    State::Delayed => self.join(&id, self.rank_before(&id)),
                    State::Reserved => self.line_up(&id),
                    _ => self.line_up_at(&id, ended_ms),
                }
            }
        }
    }

    fn rank_before(&self, id: &str) -> u64 {
        let earlier = self.entries.range(..id.to_owned()).rev().map(|(_, entry)| entry);
        let due = earlier.filter(|entry| !matches!(entry.state, State::Delayed | State::Handled));
        due.take(NEIGHBOURS).map(|entry| entry.rank).max().unwrap_or(0)
    }

    fn take(&mut self, pick: &Pick) -> Picked {
        if pick.now_ms > self.used_ms + USE_STEP_MS {
            self.used_ms = pick.now_ms;
        }
        let limit = pick.limit as usize;
        let mut ids = self.due(State::Free, u64::MAX, limit + 1);
        let has_more = ids.len() > limit;
        ids.truncate(limit);
        let first_end = |state| self.in_state(state).next().map(|(at_ms, _)| at_ms);
        let picked = Picked {
            has_more,
            has_paused: first_end(State::Paused).is_some(),
            has_reserved: first_end(State::Reserved).is_some(),
            has_successor: pick.lanes.iter().any(|lane| self.in_lane(lane).nth(1).is_some()),
            next_ms: WAITING.into_iter().filter_map(first_end).min(),
            handled: self.due(State::Handled, pick.now_ms, HANDLED_MAX),
            ids,
            ..Picked::default()
        };
        picked.handled.iter().for_each(|id| self.leave(id));
        if self.is_shared {
            picked.ids.iter().for_each(|id| self.set(id, State::Reserved, pick.reserved_until_ms));
        }
        picked
    }

    fn inspect(&self) -> Picked {
        let oldest = self.entries.iter().find(|(_, entry)| entry.state != State::Handled);
        Picked {
            oldest: oldest.map(|(id, _)| id.clone()),
            next_ms: (!self.changes.is_empty()).then_some(self.used_ms),
            ..Picked::default()
        }
    }

    /// Adds a due message. It comes before the first one of its lane if it was delayed, or if the list had lost it.
    fn join(&mut self, id: &str, rank: u64) {
        self.set(id, State::Behind, 0);
        self.entries.entry(id.to_owned()).and_modify(|entry| entry.rank = rank);
        if let Some(lane) = self.lane_of(id) {
            let first = self.in_lane(lane).next().map(str::to_owned);
            self.lanes.insert((lane.to_owned(), rank, id.to_owned()));
            let overtaken = first.filter(|_| self.in_lane(lane).next() == Some(id));
            overtaken.iter().for_each(|first| self.wake(first, &[State::Free]));
        }
        self.line_up(id);
    }

    fn leave(&mut self, id: &str) {
        let Some(Entry { state, at, rank, .. }) = self.entries.remove(id) else { return };
        self.by_state.remove(&(state, at, id.to_owned()));
        if let Some(lane) = self.lane_of(id) {
            self.lanes.remove(&(lane.to_owned(), rank, id.to_owned()));
            let first = self.in_lane(lane).next().map(str::to_owned);
            first.iter().for_each(|first| self.wake(first, &[State::Behind]));
        }
    }

    /// Lines a message up again if it is in one of these states.
    fn wake(&mut self, id: &str, states: &[State]) {
        if self.is_in(id, states) {
            self.line_up(id);
        }
    }

    fn line_up_at(&mut self, id: &str, place_ms: u64) {
        self.entries.entry(id.to_owned()).and_modify(|entry| entry.place_ms = Some(place_ms));
        self.line_up(id);
    }

    /// Only the first message of a lane is free, so no pick walks through a long lane.
    fn line_up(&mut self, id: &str) {
        let place_ms = self.place_of(id).unwrap_or_else(|| time_ms(id));
        let is_first = self.lane_of(id).is_none_or(|lane| self.in_lane(lane).next() == Some(id));
        match (is_first, self.is_shared) {
            (false, _) => self.set(id, State::Behind, 0),
            (true, true) => self.set(id, State::Free, place_ms),
            (true, false) => self.set(id, State::Free, self.rank_of(id)),
        }
    }

    fn set(&mut self, id: &str, state: State, at: u64) {
        let entry = Entry { state, at, rank: self.rank_of(id), place_ms: self.place_of(id) };
        if let Some(before) = self.entries.insert(id.to_owned(), entry) {
            self.by_state.remove(&(before.state, before.at, id.to_owned()));
        }
        self.by_state.insert((state, at, id.to_owned()));
    }

    fn rank_of(&self, id: &str) -> u64 {
        self.entries.get(id).map_or(0, |entry| entry.rank)
    }

    fn place_of(&self, id: &str) -> Option<u64> {
        self.entries.get(id)?.place_ms
    }

    fn state_of(&self, id: &str) -> Option<State> {
        self.entries.get(id).map(|entry| entry.state)
    }

    fn is_in(&self, id: &str, states: &[State]) -> bool {
        self.state_of(id).is_some_and(|state| states.contains(&state))
    }

    fn lane_of<'a>(&self, id: &'a str) -> Option<&'a str> {
        ids::ordering_key(id).filter(|_| self.is_shared)
    }

    fn in_lane<'a>(&'a self, lane: &'a str) -> impl Iterator<Item = &'a str> {
        let from = self.lanes.range((lane.to_owned(), 0, String::new())..);
        from.take_while(move |(other, ..)| other == lane).map(|(.., id)| id.as_str())
    }

    fn in_state(&self, state: State) -> impl Iterator<Item = (u64, &String)> {
        let from = self.by_state.range((state, 0, String::new())..);
        from.take_while(move |(other, ..)| *other == state).map(|(_, at_ms, id)| (*at_ms, id))
    }

    /// The first messages in a state whose time has come.
    fn due(&self, state: State, now_ms: u64, count: usize) -> Vec<String> {
        let due = self.in_state(state).take_while(|(at_ms, _)| *at_ms <= now_ms);
        due.take(count).map(|(_, id)| id.clone()).collect()
    }
}
