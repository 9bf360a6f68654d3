//! Requests to routing threads, and their answers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use smallvec::SmallVec;

use super::addresses::Addrs;
use super::lookups::{Lookup, Targets};
use super::op::Stage;
use super::peers::Silence;
use super::questions::{Admission, Question, Standing};
use super::timers::Timer;
use super::windows::Outgoing;
use super::{Core, Effect, OpId, PAUSE_MAX};
use crate::client::endpoint::is_address;
use crate::metadata::{is_metadata, key_of_factor};
use aft_wire::anna::{KeyAddressRequest, KeyAddressResponse};

/// First pause after the routing tier has answered that it knows no storage servers.
const NO_SERVERS_PAUSE: Duration = Duration::from_millis(50);
/// Number of latest tries of a look-up whose answers the client still accepts.
const LOOKUP_NUMBERS_MAX: usize = 4;
/// Number of tries of a look-up that no operation waits for.
const PREFETCH_TRIES: u32 = 2;
/// Largest number of replicas of one key. The client ignores further addresses.
const REPLICAS_MAX: usize = 64;

/// What the open questions allow a look-up to do.
#[derive(Default)]
struct Room {
    admitted: Targets,
    /// Whether the look-up has to wait for answers that will probably come soon.
    is_busy: bool,
    /// The endpoints that only a vetted look-up can reach. Empty if the look-up can do without them.
    jammed: SmallVec<usize, 4>,
}

/// The number of the message in which a try of a look-up asks one endpoint.
fn message_number(of_try: u64, endpoint: usize) -> u64 {
    of_try.saturating_add(endpoint as u64)
}

impl Core {
    pub(super) fn prefetch(&mut self, now: Duration, key: Arc<str>, effects: &mut Vec<Effect>) {
        if !self.cache.contains(&key) && self.lookups.len() < self.lookups_max {
            self.look_up(now, key, None, effects);
        }
    }

    /// Looks up the key's addresses, or joins the look-up that is already open for the key.
    pub(super) fn look_up(
        &mut self,
        now: Duration,
        key: Arc<str>,
        waiter: Option<OpId>,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(lookup) = self.lookups.get_mut(&key) {
            lookup.waiters.extend(waiter);
            // Earlier time-outs may have made the current try's time-out long. A new operation should not wait that
            // long, so an old try is repeated at once.
            if !lookup.is_pausing && now >= lookup.since + self.try_timeout {
                self.ask_routing(now, key, effects);
            }
            return;
        }
        let lookup = Lookup {
            numbers: SmallVec::new(),
            tries: 0,
            since: now,
            asked: SmallVec::new(),
            is_pausing: false,
            no_servers: false,
            is_parked: false,
            is_vetted: false,
            waiters: waiter.into_iter().collect(),
            timer: self.timers.set(now, Timer::Lookup(key.clone())),
        };
        self.lookups.insert(key.clone(), lookup);
        self.ask_routing(now, key, effects);
    }

    /// Begins the next try of a look-up, as far as the open questions allow it.
    pub(super) fn ask_routing(&mut self, now: Duration, key: Arc<str>, effects: &mut Vec<Effect>) {
        let room = self.room_for(now, &key);
        let Some(lookup) = self.lookups.get_mut(&key) else {
            return;
        };
        if room.is_busy && !lookup.is_parked {
            self.parked.push_back(key.clone());
        }
        lookup.is_parked = room.is_busy;
        let targets = self.routing.choose(now, room.admitted, lookup.tries > 0, &key);
        self.begin_try(now, &key, &targets, effects);
        if !room.jammed.is_empty() {
            self.vet(now, &key, effects);
        }
        for endpoint in room.jammed {
            self.audit(now, endpoint, effects);
        }
    }

    /// Sends the parked look-ups that have room by now.
    pub(super) fn unpark(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        while let Some(key) = self.parked.front().cloned() {
            let is_parked = self.lookups.get(&key).is_some_and(|lookup| lookup.is_parked);
            if is_parked && self.room_for(now, &key).is_busy {
                return;
            }
            self.parked.pop_front();
            if is_parked {
                self.ask_routing(now, key, effects);
            }
        }
    }

    fn room_for(&mut self, now: Duration, key: &str) -> Room {
        let mut room = Room::default();
        for endpoint in 0..self.routing.len() {
            let standings = self.standings(endpoint, key);
            match self.questions.admit(now, endpoint, key, standings) {
                Admission::Admitted(standing) => room.admitted.push((endpoint, standing)),
                Admission::Busy => room.is_busy = true,
                Admission::Jammed => room.jammed.push(endpoint),
            }
        }
        // An endpoint at which nothing listens always has room, so only a living one settles the matter.
        if room.admitted.iter().any(|(endpoint, _)| self.routing.is_alive(*endpoint)) {
            return Room { admitted: room.admitted, ..Room::default() };
        }
        if room.is_busy { Room { is_busy: true, ..Room::default() } } else { room }
    }

    /// The shares in which a look-up may count at an endpoint, the best one first.
    fn standings(&self, endpoint: usize, key: &str) -> &'static [Standing] {
        let is_vetted = self.lookups.get(key).is_some_and(|lookup| lookup.is_vetted);
        let is_served = self.routing.addr(endpoint).is_some_and(|to| !self.windows.is_new(to, key));
        if is_metadata(key) {
            &[Standing::Metadata]
        } else if is_vetted {
            &[Standing::Vetted]
        } else if self.questions.is_deferred(key) {
            // Each try at a storage thread follows a look-up. So a refused look-up keeps that thread from asking, too.
            &[]
        } else if is_served {
            &[Standing::Served, Standing::New]
        } else {
            &[Standing::New]
        }
    }

    /// Asks `targets`. Without targets, the look-up only waits for its timer.
    fn begin_try(
        &mut self,
        now: Duration,
        key: &Arc<str>,
        targets: &Targets,
        effects: &mut Vec<Effect>,
    ) {
        let number = self.next_number();
        let tries = self.lookups.get(key).map_or(0, |lookup| lookup.tries);
        let until = now + self.reply_timeout(if targets.is_empty() { 0 } else { tries });
        let Some(lookup) = self.lookups.get_mut(key) else {
            return;
        };
        self.timers.cancel(lookup.timer);
        lookup.since = now;
        lookup.is_pausing = false;
        lookup.asked = targets.iter().map(|(endpoint, _)| *endpoint).collect();
        lookup.timer = self.timers.set(until, Timer::Lookup(key.clone()));
        // A vetting says nothing about a later try, because the factor's thread may have died meanwhile.
        lookup.is_vetted &= lookup.is_parked;
        if targets.is_empty() {
            return;
        }
        if lookup.numbers.len() >= LOOKUP_NUMBERS_MAX {
            self.lookup_numbers.remove(&lookup.numbers.remove(0));
        }
        lookup.numbers.push(number);
        self.lookup_numbers.insert(number, key.clone());
        lookup.tries += 1;
        for &(endpoint, standing) in targets {
            self.send_lookup(now, (number, endpoint), key, until, effects);
            let number = message_number(number, endpoint);
            let question = Question { key: key.clone(), standing, number, until, departed: false };
            self.questions.asked(endpoint, question);
        }
    }

    /// Sends the message in which the try with a number asks one endpoint.
    pub(super) fn send_lookup(
        &mut self,
        now: Duration,
        (number, endpoint): (u64, usize),
        key: &str,
        until: Duration,
        effects: &mut Vec<Effect>,
    ) {
        let Some(to) = self.routing.addr(endpoint).cloned() else { return };
        let request = KeyAddressRequest {
            response_address: self.reply_to.addresses.clone(),
            keys: vec![key.to_owned()],
            request_id: format!("{}:{number}:{endpoint}", self.prefix),
        };
        let message = request.encode_to_vec();
        let number = message_number(number, endpoint);
        self.numbers = self.numbers.max(number);
        self.counters.lookups += 1;
        let is_new = self.windows.is_new(&to, key);
        self.windows.send(now, Outgoing { to, message, number, until, keys: 1, is_new }, effects);
    }

    pub(super) fn lookup_due(&mut self, now: Duration, key: Arc<str>, effects: &mut Vec<Effect>) {
        let Some(lookup) = self.lookups.get_mut(&key) else {
            return;
        };
        let was_sent = !lookup.asked.is_empty();
        if was_sent && !lookup.is_pausing {
            self.counters.timeouts += 1;
            lookup.no_servers = false;
            for endpoint in &lookup.asked {
                let Some(addr) = self.routing.addr(*endpoint) else {
                    continue;
                };
                let silence = self.peers.timed_out(now, addr, lookup.since);
                Self::reset_if_silent(&mut self.counters, silence, addr, effects);
                if silence != Silence::None {
                    self.routing.set_alive(*endpoint, false);
                }
            }
        }
        let waits = |id: &mut OpId| {
            let op = self.ops.get(id);
            op.is_some_and(|op| op.stage == Stage::ResolvingAddresses && op.key == key)
        };
        lookup.waiters.retain_mut(waits);
        if lookup.waiters.is_empty() && (lookup.tries >= PREFETCH_TRIES || !was_sent) {
            self.end_lookup(&key);
        } else {
            self.ask_routing(now, key, effects);
        }
    }

    pub(super) fn end_lookup(&mut self, key: &str) -> Option<Lookup> {
        let lookup = self.lookups.remove(key)?;
        for number in &lookup.numbers {
            self.lookup_numbers.remove(number);
        }
        self.timers.cancel(lookup.timer);
        Some(lookup)
    }

    pub(super) fn address_answer(
        &mut self,
        now: Duration,
        bytes: Bytes,
        effects: &mut Vec<Effect>,
    ) {
        let Ok(answer) = KeyAddressResponse::decode(bytes) else {
            self.counters.malformed += 1;
            return;
        };
        let Some((number, endpoint)) = self.number_in(&answer.response_id) else {
            self.counters.late += 1;
            return;
        };
        if let Ok(endpoint) = endpoint.parse() {
            let keys = answer.addresses.iter().map(|address| address.key.as_str());
            self.windows.answered(message_number(number, endpoint), keys);
            self.routing.set_alive(endpoint, true);
            if let Some(addr) = self.routing.addr(endpoint) {
                self.peers.answered(now, addr);
            }
            for address in &answer.addresses {
                self.questions.answered(endpoint, &address.key);
                self.audit_next(now, endpoint, &address.key, effects);
            }
        }
        let Some(key) = self.lookup_numbers.get(&number).cloned() else {
            self.counters.late += 1;
            return;
        };
        let named = answer.addresses.into_iter().find(|address| address.key == *key);
        let ips = named.map(|address| address.ips).unwrap_or_default();
        let addrs = self.replicas(&ips);
        match addrs.is_empty() {
            false => self.found(now, key, addrs, effects),
            true if ips.is_empty() => self.no_servers(now, key),
            // The answer has no usable address. The look-up's timer starts the next try.
            true => self.counters.malformed += 1,
        }
    }

    /// The usable addresses, without duplicates.
    pub(super) fn replicas(&mut self, ips: &[String]) -> Addrs {
        let mut addrs = Addrs::new();
        for ip in ips.iter().filter(|ip| is_address(ip)).take(REPLICAS_MAX) {
            let addr = self.peers.intern(ip);
            if !addrs.contains(&addr) {
                addrs.push(addr);
            }
        }
        addrs
    }

    pub(super) fn found(
        &mut self,
        now: Duration,
        key: Arc<str>,
        addrs: Addrs,
        effects: &mut Vec<Effect>,
    ) {
        self.quorums.note_route(now, &key, addrs.len());
        // A factor is read once. The route of a deferred key serves only the operations that its vetting has covered.
        if key_of_factor(&key).is_none() && !self.questions.is_deferred(&key) {
            self.cache.insert(key.clone(), addrs.clone());
        }
        let waiters = self.end_lookup(&key).map(|lookup| lookup.waiters).unwrap_or_default();
        for id in waiters {
            let op = self.ops.get(&id);
            if op.is_some_and(|op| op.stage == Stage::ResolvingAddresses && op.key == key) {
                self.routed(now, id, addrs.clone(), effects);
            }
        }
    }

    pub(super) fn no_servers(&mut self, now: Duration, key: Arc<str>) {
        let tries = self.lookups.get(&key).map_or(0, |lookup| lookup.tries);
        let pause = self.backoff(NO_SERVERS_PAUSE, tries.saturating_sub(1), PAUSE_MAX);
        let Some(lookup) = self.lookups.get_mut(&key).filter(|lookup| !lookup.is_pausing) else {
            return;
        };
        self.counters.empty_routings += 1;
        lookup.no_servers = true;
        lookup.is_pausing = true;
        self.timers.cancel(lookup.timer);
        lookup.timer = self.timers.set(now + pause, Timer::Lookup(key));
    }
}
