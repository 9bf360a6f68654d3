//! Scripts that put the isolation levels to the test. A transaction reads a key or its range twice, a rival writes in
//! between, and the transaction writes the key. Random requests seldom do that with a missing key: the ordinary keys get
//! values in the first moments of a run.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Actor, record};
use crate::history::{Value, deletion};
use crate::judge::pages::{AskedPage, Page};
use crate::world::{SimEvent, World, key};
use aft_core::{AttemptId, Key};
use aft_node::Isolation;

/// The prefix of the ordinary keys.
pub(super) const ORDINARY: &str = "k";
/// Number of keys in a room.
const ROOM_KEYS: usize = 2;

/// The key that a script is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Target {
    /// A room is a prefix that was first used a moment ago. `None` stands for the ordinary keys.
    room: Option<usize>,
    number: usize,
}

/// One step of a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Get(Target),
    /// Lists all keys with the target's prefix.
    Scan(Target),
    Put(Target),
    /// Another client writes the key.
    RivalPuts(Target),
    /// Another client deletes the first ordinary keys.
    RivalDeletes,
    /// Lists the first one or two ordinary keys.
    ScanHead,
}

impl Target {
    fn prefix(self) -> String {
        self.room.map_or(ORDINARY.to_owned(), |room| format!("room/{room}/"))
    }

    fn key(self) -> Key {
        key_below(&self.prefix(), self.number)
    }
}

fn key_below(prefix: &str, number: usize) -> Key {
    // The name is not empty, so it is a valid key.
    Key::parse(&format!("{prefix}{number}")).unwrap_or_else(|_| unreachable!())
}

impl World<'_> {
    /// All keys that a page covers, and that clients may write.
    pub(super) fn keys_in(&self, page: &Page) -> Vec<Key> {
        let count = if page.asked.prefix == ORDINARY { self.options.keys } else { ROOM_KEYS };
        let keys = (0..count).map(|number| key_below(&page.asked.prefix, number));
        keys.filter(|key| page.covers(key)).collect()
    }

    /// Draws whether an attempt follows a script, and the script's key.
    pub(super) fn draw_target(&mut self, attempt_index: usize) -> Option<Target> {
        let is_guarded = self.level_of(attempt_index) > Isolation::ReadAtomic;
        if !self.chance(if is_guarded { 35 } else { 8 }) {
            return None;
        }
        if self.chance(45) {
            return Some(Target { room: None, number: self.rng.usize(..self.options.keys) });
        }
        // Transactions that share a room are each other's rivals.
        self.clients.rooms += usize::from(self.chance(50));
        Some(Target { room: Some(self.clients.rooms), number: self.rng.usize(..ROOM_KEYS) })
    }

    /// The script of a transaction on one node.
    pub(super) fn script(&mut self, target: Target) -> VecDeque<Step> {
        let steps = if target.room.is_none() && self.chance(25) {
            let rival = self.rival(target, 50);
            [Some(Step::RivalDeletes), Some(Step::ScanHead), rival, Some(Step::ScanHead)]
        } else {
            [None, Some(self.look(target)), self.rival(target, 65), Some(self.look(target))]
        };
        steps.into_iter().chain([self.chance(80).then_some(Step::Put(target))]).flatten().collect()
    }

    /// The script of one function of a DAG. All functions of the DAG have the same target.
    pub(super) fn script_of_function(
        &mut self,
        target: Target,
    ) -> impl Iterator<Item = Step> + use<> {
        let look = self.look(target);
        let (looks, puts) = (self.chance(85), self.chance(55));
        let steps =
            [looks.then_some(look), self.rival(target, 15), puts.then_some(Step::Put(target))];
        steps.into_iter().flatten()
    }

    fn look(&mut self, target: Target) -> Step {
        if self.chance(60) { Step::Get(target) } else { Step::Scan(target) }
    }

    /// A rival who writes the target, or now and then its neighbour.
    fn rival(&mut self, target: Target, percent: u32) -> Option<Step> {
        let number = if self.chance(75) { target.number } else { usize::from(target.number == 0) };
        let number = number.min(self.options.keys - 1);
        self.chance(percent).then_some(Step::RivalPuts(Target { number, ..target }))
    }

    pub(super) fn chance(&mut self, percent: u32) -> bool {
        self.rng.u32(0..100) < percent
    }

    /// Takes one step of a script.
    pub(super) fn follow_script(
        &mut self,
        actor: Actor,
        site: usize,
        attempt_index: usize,
        id: AttemptId,
        step: Step,
    ) {
        match step {
            Step::Get(target) => {
                let key = target.key();
                let is_single = matches!(actor, Actor::Client(_));
                let is_forgotten = is_single && self.forgets_missing(attempt_index, &key);
                self.ask_get(actor, site, attempt_index, (!is_forgotten).then_some(id), vec![key]);
            }
            Step::Scan(target) => {
                let asked = AskedPage {
                    prefix: target.prefix(),
                    after: None,
                    // The bound is the neighbour that rivals write now and then.
                    before: (target.number == 0 && self.varies_range(40))
                        .then(|| key_below(&target.prefix(), 1)),
                    reverse: self.varies_range(40),
                    keys_max: self.options.keys + ROOM_KEYS,
                };
                self.ask_range(actor, site, attempt_index, Some(id), asked);
            }
            Step::ScanHead => {
                let first = key(0);
                if self.newest.get(&first).is_some_and(|new| self.end_of(&first, new).is_some()) {
                    self.report.counts.note("client: lists a few keys behind deleted ones");
                }
                let reverse = self.varies_range(30);
                let asked = AskedPage {
                    prefix: ORDINARY.to_owned(),
                    after: None,
                    // In reverse, the scan begins right above the deleted keys.
                    before: reverse.then(|| key(self.rng.usize(2..=4))),
                    reverse,
                    keys_max: self.rng.usize(1..=2),
                };
                self.ask_range(actor, site, attempt_index, Some(id), asked);
            }
            Step::Put(target) => {
                let writes = vec![self.write_of(target.key())];
                self.ask_writes(actor, site, attempt_index, Some(id), writes);
            }
            Step::RivalPuts(target) => {
                let writes = vec![self.write_of(target.key())];
                self.let_rival_write(actor, site, writes);
            }
            Step::RivalDeletes => {
                let first = (0..self.rng.usize(1..=self.options.keys.min(4))).map(key);
                let writes = first.map(|key| (key, deletion(self.new_value()))).collect();
                self.let_rival_write(actor, site, writes);
            }
        }
    }

    /// A new client writes without a transaction, mostly on the same node. The actor goes on a moment later.
    fn let_rival_write(&mut self, actor: Actor, site: usize, writes: Vec<(Key, Value)>) {
        let site = if self.chance(70) { site } else { self.any_site() };
        let rival = self.clients.one_shot();
        let (expects, _) = self.clients.expects(rival, site, false);
        let attempt_index = record(self, None, site, expects);
        self.ask_writes(rival, site, attempt_index, None, writes);
        let pause = Duration::from_millis(self.rng.u64(1..60));
        self.schedule(pause, SimEvent::Step(actor));
    }
}
