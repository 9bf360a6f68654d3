//! Clients that carry the reads of their transactions, as the executors of Cloudburst do.
//!
//! Each get has an attempt of its own, on any node. The last attempt also writes, and commits. The history has all of them as one
//! attempt that was handed over, so the judge demands the same as of any other transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use super::session::Session;
use super::{Actor, Expectations, Outstanding, PendingRequest, RequestResult};
use super::{note_asked, note_done, record};
use crate::Flaw;
use crate::history::OperationKind;
use crate::world::{SimEvent, World};
use aft_core::{AttemptId, Key, Pinned, Timestamp};
use aft_node::{CarriedReads, Event, Isolation, SessionToken};

/// No site has this number. So a session shows all its tokens there, and expects all its commits.
const ANY_SITE: usize = usize::MAX;

#[derive(Default)]
pub(super) struct Carrier {
    pub(super) session: Session,
    pub(super) outstanding: Option<Outstanding>,
    call: Option<Call>,
}

/// A transaction of a [`Carrier`].
struct Call {
    /// Index of the attempt in the history.
    index: usize,
    site: usize,
    after: Vec<SessionToken>,
    pins: BTreeMap<Key, Option<Pinned>>,
    began: Timestamp,
    /// Number of attempts that only read, before the last one.
    gets_left: usize,
    next: Next,
}

#[derive(Clone)]
enum Next {
    Start,
    Resume,
    Get,
    /// The get of these keys has its answer.
    Carry(Vec<Key>),
    Put,
    Commit,
    End,
}

impl Carrier {
    /// `was_lost`: the last request has no answer.
    pub(super) fn next(world: &mut World<'_>, me: usize, was_lost: bool) {
        let call = world.clients.carriers[me].call.take().filter(|_| !was_lost);
        let mut call = call.unwrap_or_else(|| Call::new(world, me));
        let goes_on = call.step(world, Actor::Carrier(me));
        world.clients.carriers[me].call = goes_on.then_some(call);
        if !goes_on {
            world.schedule(Duration::from_millis(1), SimEvent::Step(Actor::Carrier(me)));
        }
    }

    pub(super) fn on_result(world: &mut World<'_>, me: usize, result: &RequestResult) {
        if !matches!(result, RequestResult::Done) {
            world.clients.carriers[me].call = None;
        }
    }
}

impl Call {
    fn new(world: &mut World<'_>, me: usize) -> Self {
        // A scheduler hears of all commits.
        for _ in 0..20 {
            world.pass_on(Actor::Carrier(me));
        }
        let session = &world.clients.carriers[me].session;
        let (floor, mut after) = (session.floor(ANY_SITE, true), session.tokens(ANY_SITE));
        let expects = Expectations { floor, reported_commits: Vec::new() };
        if world.chance(80) {
            let placed = after.iter_mut().filter(|token| token.place.is_some());
            placed.for_each(|token| token.at = SessionToken::CUMULATIVE);
        }
        let (site, gets_left) = (world.any_site(), world.rng.usize(..5));
        let index = record(world, None, site, expects);
        let (pins, began) = Default::default();
        Self { index, site, after, pins, began, gets_left, next: Next::Start }
    }

    /// Makes the next request. Returns `false` if there is none.
    fn step(&mut self, world: &mut World<'_>, actor: Actor) -> bool {
        let (index, site) = (self.index, self.site);
        match (self.next.clone(), world.name_of(index)) {
            (Next::Start, _) => self.start(world, actor),
            (Next::Resume, Some(txn)) => self.resume(world, actor, txn),
            (Next::Get, Some(txn)) => {
                let keys = world.some_keys();
                world.ask_get(actor, site, index, Some(txn), keys.clone());
                self.next = if self.gets_left > 0 { Next::Carry(keys) } else { Next::Put };
            }
            (Next::Carry(keys), Some(txn)) => return self.carry(world, actor, txn, keys),
            (Next::Put, Some(txn)) => {
                world.ask_put(actor, site, index, Some(txn));
                self.next = Next::Commit;
            }
            (Next::Commit, Some(txn)) => {
                world.ask_commit_at(actor, site, index, txn, (Vec::new(), Isolation::ReadAtomic));
                self.next = Next::End;
            }
            _ => return false,
        }
        true
    }

    fn start(&mut self, world: &mut World<'_>, actor: Actor) {
        let is_dropped = world.options.flaw == Some(Flaw::DropsTokens) && !self.pins.is_empty();
        let after = if is_dropped { Vec::new() } else { self.after.clone() };
        let start = |request_id| Event::Start { request_id, id: None, after };
        let request_id = world.request(self.site, start);
        let asked = PendingRequest::NextAttempt { attempt_index: self.index };
        world.wait(actor, self.site, request_id, asked);
        self.next = Next::Resume;
    }

    fn resume(&mut self, world: &mut World<'_>, actor: Actor, txn: AttemptId) {
        let mut reads =
            CarriedReads { pins: self.pins.clone().into_iter().collect(), began: self.began };
        if world.options.flaw == Some(Flaw::DropsPins) {
            reads.pins.clear();
        }
        let request_id =
            world.request(self.site, |request_id| Event::Resume { request_id, txn, reads });
        world.wait(actor, self.site, request_id, PendingRequest::Resume);
        self.next = if self.gets_left > 0 || world.chance(30) { Next::Get } else { Next::Put };
    }

    /// Takes the pins of a get, ends its attempt, and goes on after a pause, often on another node.
    fn carry(
        &mut self,
        world: &mut World<'_>,
        actor: Actor,
        txn: AttemptId,
        keys: Vec<Key>,
    ) -> bool {
        let node = world.sites[self.site].node.as_ref();
        let Some(reads) = node.and_then(|node| node.reads_to_carry(&txn, keys)) else {
            return false;
        };
        world.report.counts.note("client: carries its reads");
        self.pins.extend(reads.pins);
        self.began = reads.began;
        let (addresses, isolation) = Default::default();
        world.request(self.site, |request_id| Event::Commit {
            request_id,
            txn,
            addresses,
            isolation,
        });
        let next_site = if world.chance(60) { world.any_site() } else { self.site };
        let upstream = std::mem::replace(&mut self.site, next_site);
        if upstream != next_site {
            let moved = OperationKind::Continue { upstream };
            let operation = note_asked(world, actor, self.index, next_site, moved);
            note_done(world, self.index, operation);
        }
        // A long pause lets collection take what the transaction needs.
        let longest_ms = if world.chance(4) { 12_000 } else { 30 };
        let pause = Duration::from_millis(world.rng.u64(..longest_ms));
        world.schedule(pause, SimEvent::Step(actor));
        (self.gets_left, self.next) = (self.gets_left - 1, Next::Start);
        true
    }
}
