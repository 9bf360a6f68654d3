//! Faults of the servers: they hang, die and restart with or without their values, and misplace keys.
//!
//! With a quorum, servers hang in turn, whatever they have missed and whichever replicas the clients skip (ALGORITHM.md,
//! "The quorum"). A death may lose a server's data. So before and after it, and around each outage without a quorum, every
//! replica has all durable values, and all clients use all replicas. More than that is not promised ("What a dead replica can
//! lose"). Only at the end of a run is data lost for good.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::time::Duration;

use aft_anna::server::{Misbehaviour, Store};
use aft_store_anna::Durability;
use foldhash::fast::FixedState;

use super::cluster::{Cluster, Happening, LATENCY_MS_MAX, ServerState, Waiting};
use super::durable::Rule;

/// Longest outage of a server, in milliseconds.
const OUT_MS_MAX: u64 = 12_000;
/// Longest hang of a server that takes its turn, in milliseconds. Clients give a replica up after a second.
const TURN_MS_MAX: u64 = 5_000;
/// Longest time until the next fault, in milliseconds.
const PAUSE_MS_MAX: u64 = 5_000;
/// Longest time without a known storage server, in milliseconds. Operations take at most 3 s.
const HIDDEN_MS_MAX: u64 = 5_000;
/// Fraction of the names whose replication factors a dead server has.
const LOST_FACTORS: f64 = 0.3;

#[derive(Default)]
pub(super) struct Outages {
    has_ended: bool,
    /// Whether each read overlaps each acknowledged write.
    has_quorum: bool,
    /// The server that failed last. With a quorum, only a server that has died and has not caught up yet.
    last: Option<usize>,
    /// Number of threads that each client does without, if there are any.
    given_up: BTreeMap<u64, u64>,
    /// Time at which all servers know that the last server is back.
    over_at: Duration,
    /// Number of threads by which keys have moved.
    rotated_by: usize,
}

impl Outages {
    pub(super) fn new(has_quorum: bool) -> Self {
        Self { has_quorum, ..Self::default() }
    }

    /// What makes a write durable now.
    pub(super) fn rule(&self) -> Rule {
        if self.may_take_turns() { Rule::Quorum } else { Rule::AllBut(self.last) }
    }

    fn may_take_turns(&self) -> bool {
        self.has_quorum && self.last.is_none()
    }
}

impl Cluster {
    /// Notes how many threads a client does without.
    pub(super) fn note_given_up(&mut self, client: u64, given_up: u64) {
        match given_up {
            0 => drop(self.outages.given_up.remove(&client)),
            some => drop(self.outages.given_up.insert(client, some)),
        }
    }

    /// Ends all faults of the servers.
    pub(super) fn end_faults(&mut self) {
        self.outages.has_ended = true;
        self.misbehaviour = Misbehaviour::default();
        self.servers.iter_mut().for_each(|s| s.machine.misbehave(Misbehaviour::default()));
        (0..self.servers.len()).for_each(|server| self.returns(server));
    }

    pub(super) fn expect_outages(&mut self) {
        let pause = Duration::from_millis(self.rng.u64(0..PAUSE_MS_MAX));
        self.schedule(pause, Happening::MayFail);
    }

    pub(super) fn may_fail(&mut self) {
        if self.outages.has_ended {
            return;
        }
        self.expect_outages();
        if self.outages.has_quorum && self.can_lose_one() {
            self.outages.last = None;
        }
        match self.rng.u8(0..8) {
            0 if self.all_run() => self.rotate(),
            1 => self.hide_servers(true),
            2 | 3 if self.outages.may_take_turns() && self.all_run() => {
                let server = self.rng.usize(0..self.servers.len());
                self.takes_turn(server);
            }
            _ if self.can_lose_one() => self.fail(),
            _ => {}
        }
    }

    fn all_run(&self) -> bool {
        self.servers.iter().all(|server| matches!(server.state, ServerState::Runs))
    }

    /// Whether one server can fail without a loss.
    fn can_lose_one(&self) -> bool {
        self.durability() != Durability::Any
            && self.all_run()
            && self.now > self.outages.over_at
            && self.outages.given_up.is_empty()
            && self.durable.is_everywhere()
    }

    fn fail(&mut self) {
        let server = self.rng.usize(0..self.servers.len());
        let out = Duration::from_millis(self.rng.u64(100..OUT_MS_MAX));
        let hangs = self.rng.bool();
        // With a quorum, nothing has to wait until a server that only hangs has caught up.
        self.outages.last = (!(hangs && self.outages.has_quorum)).then_some(server);
        self.schedule(out, Happening::Returns(server));
        if hangs {
            self.news.events.push("anna: a server hangs");
            self.servers[server].state = ServerState::Hangs(Vec::new());
        } else {
            self.news.events.push("anna: a server dies");
            self.servers[server].state = ServerState::IsDown(Vec::new());
            match self.rng.u8(0..4) {
                0 | 1 => self.others_take_over(server, out),
                2 => self.lose_factors(LOST_FACTORS),
                _ => {}
            }
        }
        // A write that only this server lacked is durable now.
        self.note_all();
    }

    /// A server hangs, although the others may lack writes that it has.
    fn takes_turn(&mut self, server: usize) {
        self.news.events.push("anna: a server hangs");
        if !self.durable.is_everywhere() || !self.outages.given_up.is_empty() {
            self.news.events.push("anna: a server hangs before another has caught up");
        }
        self.servers[server].state = ServerState::Hangs(Vec::new());
        let out = Duration::from_millis(self.rng.u64(100..TURN_MS_MAX));
        self.schedule(out, Happening::Returns(server));
    }

    /// A server returns. With a quorum, another one may hang at the same moment.
    pub(super) fn ends_outage(&mut self, server: usize) {
        if self.outages.may_take_turns() && !self.outages.has_ended && self.rng.bool() {
            let others = self.rng.usize(1..self.servers.len());
            self.takes_turn((server + others) % self.servers.len());
        }
        self.returns(server);
    }

    /// Routing leaves look-ups of this fraction of the new names waiting for the dead server.
    fn lose_factors(&mut self, lost_factors: f64) {
        if lost_factors > 0.0 {
            self.news.events.push("anna: look-ups wait for a dead server");
        }
        self.misbehaviour.lost_factors = lost_factors;
        let misbehaviour = Misbehaviour { seed: None, ..self.misbehaviour.clone() };
        self.servers.iter_mut().for_each(|s| s.machine.misbehave(misbehaviour.clone()));
    }

    pub(super) fn ends_with_loss(&mut self) -> bool {
        self.rng.u8(0..3) == 0
    }

    /// Loses what one of two to five storage nodes would keep if each name had one replica.
    pub(super) fn lose_data(&mut self) {
        self.news.events.push("anna: a storage node loses data");
        let hasher = FixedState::with_seed(self.rng.u64(..));
        let nodes = self.rng.u64(2..=5);
        let is_lost = |name: &str| hasher.hash_one(name).is_multiple_of(nodes);
        self.hurry();
        self.servers.iter_mut().for_each(|server| server.machine.lose(is_lost));
    }

    /// An operator tells the other servers that this one is gone for good.
    fn others_take_over(&mut self, gone: usize, within: Duration) {
        self.news.events.push("anna: others take over from a server");
        for told in (0..self.servers.len()).filter(|told| *told != gone) {
            let after = within.mul_f64(self.rng.f64());
            self.schedule(after, Happening::Departs { told, gone });
        }
    }

    pub(super) fn departs(&mut self, told: usize, gone: usize) {
        if matches!(self.servers[gone].state, ServerState::IsDown(_)) {
            let gone = self.servers[gone].member;
            // Both are members of this cluster.
            let _ = self.servers[told].machine.depart(gone);
        }
    }

    /// A server goes on, or starts again.
    fn returns(&mut self, number: usize) {
        let state = std::mem::replace(&mut self.servers[number].state, ServerState::Runs);
        let waiting = match state {
            ServerState::Runs => return,
            ServerState::Hangs(waiting) => waiting,
            ServerState::IsDown(waiting) => {
                if self.misbehaviour.lost_factors > 0.0 {
                    self.lose_factors(0.0);
                }
                self.restart(number);
                waiting
            }
        };
        self.outages.over_at = self.now + Duration::from_millis(LATENCY_MS_MAX);
        for message in waiting {
            match message {
                Waiting::OfServer(socket, message) => drop(self.handle(number, socket, &message)),
                Waiting::OfClient(parcel) => {
                    let replies = self.receive(self.now, &parcel);
                    parcel.mailbox.push(replies);
                }
            }
        }
    }

    fn restart(&mut self, number: usize) {
        let keeps_values = self.rng.bool();
        self.news.events.push(match keeps_values {
            true => "anna: a server restarts with its values",
            false => "anna: a server restarts empty",
        });
        let empty = self.start(self.servers[number].member, Store::default());
        let before = std::mem::replace(&mut self.servers[number].machine, empty);
        if keeps_values {
            let store = before.into_store();
            self.servers[number].machine = self.start(self.servers[number].member, store);
        }
        self.servers[number].starts += 1;
        self.servers[number].machine.rotate(self.outages.rotated_by);
        // The server tells the others that it has started.
        self.settle(number);
        self.note_all();
    }

    /// All keys move to other threads. Clients learn of it when a thread answers `WRONG_THREAD`.
    fn rotate(&mut self) {
        // A server ignores messages of others for the wrong thread, and Anna does not.
        self.hurry();
        self.news.events.push("anna: keys move to other threads");
        self.outages.rotated_by += 1;
        self.servers.iter_mut().for_each(|server| server.machine.rotate(1));
    }

    /// The routing threads answer that there are no storage servers, as when Anna starts.
    pub(super) fn hide_servers(&mut self, is_hidden: bool) {
        let no_servers = is_hidden && !self.outages.has_ended;
        let misbehaviour = Misbehaviour { no_servers, seed: None, ..self.misbehaviour.clone() };
        self.servers.iter_mut().for_each(|s| s.machine.misbehave(misbehaviour.clone()));
        if no_servers {
            self.news.events.push("anna: routing knows no servers");
            let hidden = Duration::from_millis(self.rng.u64(100..HIDDEN_MS_MAX));
            self.schedule(hidden, Happening::ShowsServers);
        }
    }
}
