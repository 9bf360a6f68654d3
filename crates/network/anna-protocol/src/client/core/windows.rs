//! Bounds the answers that each thread of the store owes this client.
//!
//! A thread of Anna keeps 1,000 messages for a client that does not take them, and then stands still for all clients. So a
//! client that may be killed must never leave that many answers open. Each key counts as one answer, also after its
//! try has timed out. A message that does not fit into the thread's *window* waits here.
//!
//! A thread answers the keys that it has served before in the order of their requests. For a *new* key, it asks another
//! thread first, which may be dead. So new keys get only a part of the window, and cannot hold up the other keys.
//!
//! Requests and answers can be lost. So the client writes a debt off when the thread has answered a later request. If a full
//! window gets no answers, single requests still pass, at growing intervals.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::hash::BuildHasher;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::Effect;
use super::addresses::Addr;
use crate::metadata::is_metadata;

/// Size of a window. The rest of Anna's 1,000 messages is for the single requests, and lasts for hours.
pub(super) const OWED_MAX: usize = 576;
/// The part of a window that new keys may fill.
pub(super) const OWED_NEW_MAX: usize = 384;
/// How long the answer for a new key may still come, although the thread answers later requests.
pub(super) const NEW_KEY_WITHIN: Duration = Duration::from_secs(10);
/// The pause between single requests doubles after this many of them, up to a limit.
const SINGLES_PER_DOUBLING: usize = 16;
const SINGLES_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Time between two searches for debts to write off.
const REVIEW: Duration = Duration::from_millis(100);
/// Number of served keys after which the client begins to forget the oldest ones.
const SERVED_MAX: usize = 32 * 1024;

/// A message to a thread of the store.
pub(super) struct Outgoing {
    pub(super) to: Addr,
    pub(super) message: Vec<u8>,
    pub(super) number: u64,
    /// Time after which the message must not leave.
    pub(super) until: Duration,
    /// Number of keys in the message.
    pub(super) keys: usize,
    /// Whether one of the keys may be new to the thread.
    pub(super) is_new: bool,
}

/// The open answers to one message.
struct Debt {
    to: Addr,
    keys: usize,
    is_new: bool,
    sent_at: Duration,
    until: Duration,
    departed: bool,
}

#[derive(Default)]
struct Window {
    owed: usize,
    owed_new: usize,
    /// When the last message left.
    sent_at: Duration,
    /// When the latest message left that the thread has answered.
    answered_up_to: Duration,
    /// When the latest answer arrived.
    heard_at: Duration,
    /// The messages that wait: those with served keys, and those with new keys.
    held: [VecDeque<Outgoing>; 2],
}

/// The windows of all threads; see the [module's page](self).
pub(super) struct Windows {
    windows: BTreeMap<Addr, Window>,
    /// By the number of the message.
    debts: BTreeMap<u64, Debt>,
    /// Hashes of thread and key for the answered keys: the latest ones, and the ones before.
    served: [HashSet<u64, FixedState>; 2],
    /// First pause between two single requests.
    pause: Duration,
    reviewed_at: Duration,
}

impl Windows {
    pub(super) fn new(pause: Duration) -> Self {
        Self {
            windows: BTreeMap::new(),
            debts: BTreeMap::new(),
            served: Default::default(),
            pause,
            reviewed_at: Duration::ZERO,
        }
    }

    /// Whether the thread may have to ask for the key's replication factor first.
    pub(super) fn is_new(&self, to: &str, key: &str) -> bool {
        let hash = hash(to, key);
        !is_metadata(key) && !self.served.iter().any(|served| served.contains(&hash))
    }

    /// Whether this many keys might have to wait.
    pub(super) fn is_crowded(&self, to: &Addr, keys: usize) -> bool {
        self.windows.get(to).map_or(0, |window| window.owed) + keys > OWED_NEW_MAX
    }

    /// Sends a message if its thread's window has room. Returns whether the message has to wait.
    pub(super) fn send(&mut self, now: Duration, one: Outgoing, effects: &mut Vec<Effect>) -> bool {
        let window = self.windows.entry(one.to.clone()).or_default();
        let must_wait = !window.queue(one.is_new).is_empty() || !window.has_room(&one);
        if must_wait {
            window.queue(one.is_new).push_back(one);
        } else {
            window.let_out(now, one, &mut self.debts, effects);
        }
        must_wait
    }

    /// Sends the waiting messages that have room by now.
    pub(super) fn release(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        if now >= self.reviewed_at + REVIEW {
            self.review(now);
        }
        for window in self.windows.values_mut() {
            while let Some(one) = window.next(now, self.pause) {
                window.let_out(now, one, &mut self.debts, effects);
            }
        }
    }

    /// Notes that a message was handed to the network.
    pub(super) fn departed(&mut self, number: u64) {
        if let Some(debt) = self.debts.get_mut(&number) {
            debt.departed = true;
        }
    }

    /// Notes that an answer to a message has arrived. Returns since when the thread has owed it and has sent nothing.
    pub(super) fn heard(&mut self, now: Duration, number: u64) -> Option<Duration> {
        let debt = self.debts.get(&number)?;
        let window = self.windows.get_mut(&debt.to)?;
        Some(std::mem::replace(&mut window.heard_at, now).max(debt.sent_at))
    }

    /// Notes the answer for some keys of a message. An answer without keys stands for the whole message.
    pub(super) fn answered<'a>(
        &mut self,
        number: u64,
        keys: impl ExactSizeIterator<Item = &'a str>,
    ) {
        let Some(debt) = self.debts.get_mut(&number) else { return };
        let paid = if keys.len() == 0 { debt.keys } else { keys.len().min(debt.keys) };
        debt.keys -= paid;
        if let Some(window) = self.windows.get_mut(&debt.to) {
            window.pay(paid, debt.is_new);
            window.answered_up_to = window.answered_up_to.max(debt.sent_at);
        }
        let [latest, before] = &mut self.served;
        if latest.len() >= SERVED_MAX {
            *before = std::mem::take(latest);
        }
        latest.extend(keys.take(paid).map(|key| hash(&debt.to, key)));
        if debt.keys == 0 {
            self.debts.remove(&number);
        }
    }

    /// Writes off the debts that no answer will pay, and drops the messages whose time is over.
    fn review(&mut self, now: Duration) {
        self.reviewed_at = now;
        self.debts.retain(|_, debt| {
            let Some(window) = self.windows.get_mut(&debt.to) else { return false };
            let is_void = debt.is_void(now, window.answered_up_to);
            if is_void {
                window.pay(debt.keys, debt.is_new);
            }
            !is_void
        });
        self.windows.retain(|_, window| {
            window.held.iter_mut().for_each(|held| held.retain(|one| now < one.until));
            window.owed > 0 || window.held.iter().any(|held| !held.is_empty())
        });
    }
}

impl Debt {
    fn is_void(&self, now: Duration, answered_up_to: Duration) -> bool {
        if now < self.until {
            return false;
        }
        let is_overtaken = answered_up_to > self.sent_at;
        let may_be_deferred = self.is_new && now < self.sent_at + NEW_KEY_WITHIN;
        !self.departed || is_overtaken && !may_be_deferred
    }
}

impl Window {
    fn queue(&mut self, is_new: bool) -> &mut VecDeque<Outgoing> {
        let [served, new] = &mut self.held;
        if is_new { new } else { served }
    }

    fn has_room(&self, one: &Outgoing) -> bool {
        let fits_part = !one.is_new || self.owed_new + one.keys <= OWED_NEW_MAX;
        fits_part && self.owed + one.keys <= OWED_MAX
    }

    /// Takes the next waiting message that may leave.
    fn next(&mut self, now: Duration, first_pause: Duration) -> Option<Outgoing> {
        for is_new in [false, true] {
            while let Some(one) = self.queue(is_new).pop_front() {
                if now >= one.until {
                    continue;
                }
                if self.has_room(&one) {
                    return Some(one);
                }
                self.queue(is_new).push_front(one);
                break;
            }
        }
        let doublings = self.owed.saturating_sub(OWED_MAX) / SINGLES_PER_DOUBLING;
        let pause = first_pause.saturating_mul(1 << doublings.min(16)).min(SINGLES_PAUSE_MAX);
        if now < self.sent_at + pause {
            return None;
        }
        self.held.iter_mut().find_map(|held| {
            let place = held.iter().position(|one| one.keys == 1 && now < one.until)?;
            held.remove(place)
        })
    }

    fn let_out(
        &mut self,
        now: Duration,
        one: Outgoing,
        debts: &mut BTreeMap<u64, Debt>,
        effects: &mut Vec<Effect>,
    ) {
        let Outgoing { to, message, number, until, keys, is_new } = one;
        self.sent_at = now;
        self.owed += keys;
        self.owed_new += if is_new { keys } else { 0 };
        let debt = Debt { to: to.clone(), keys, is_new, sent_at: now, until, departed: false };
        debts.insert(number, debt);
        effects.push(Effect::Send { to, message, number, until });
    }

    fn pay(&mut self, keys: usize, is_new: bool) {
        self.owed -= keys;
        self.owed_new -= if is_new { keys } else { 0 };
    }
}

fn hash(to: &str, key: &str) -> u64 {
    FixedState::default().hash_one((to, key))
}
