//! Clients that make one request without a transaction and go away. They come in bursts, or merge values of
//! other lattices.

use bytes::Bytes;

use super::{Actor, Clients, Outstanding, PendingRequest, record};
use crate::world::{World, decode};
use aft_core::{Key, TransactionId};
use aft_node::{ClientReply, Event, Refusal};
use aft_storage::LatticeType;
use aft_wire::lattice::Lattice;

/// Largest number of requests in one burst.
const BURST_MAX: usize = 40;
/// Number of keys that hold sets. The clients write nothing else to these keys.
const SET_KEYS: usize = 2;

/// A client that makes one request.
#[derive(Default)]
pub(super) struct OneShotClient {
    pub(super) outstanding: Option<Outstanding>,
    pub(super) told: Option<Reply>,
}

/// The parts of a reply that the simulation uses.
#[derive(Debug)]
pub(crate) enum Reply {
    /// The attempt with this index in the history runs.
    Started(usize),
    /// The attempt has committed.
    Committed,
    /// The attempt has not committed, and will not.
    Aborted(Option<Refusal>),
    /// Another kind of request was carried out.
    Done,
    /// The request was refused, or its outcome is unknown.
    Refused(Refusal),
}

impl Reply {
    pub(super) fn of(answer: &ClientReply) -> Option<Self> {
        Some(match answer {
            ClientReply::Decided { committed: true, .. } => Self::Committed,
            ClientReply::Decided { why, .. } => Self::Aborted(why.clone()),
            ClientReply::Undecided { why, .. } | ClientReply::Refused(why) => {
                Self::Refused(why.clone())
            }
            _ => Self::Done,
        })
    }
}

impl Clients {
    /// Adds a new client.
    pub(super) fn one_shot(&mut self) -> Actor {
        self.one_shots.push(OneShotClient::default());
        Actor::OneShotClient(self.one_shots.len() - 1)
    }

    pub(crate) fn is_waiting(&self, one_shot: usize) -> bool {
        self.one_shots[one_shot].outstanding.is_some()
    }

    pub(crate) fn take_reply(&mut self, one_shot: usize) -> Option<Reply> {
        self.one_shots[one_shot].outstanding = None;
        self.one_shots[one_shot].told.take()
    }

    fn one_more(&mut self) -> (Actor, usize) {
        (self.one_shot(), self.one_shots.len() - 1)
    }
}

/// A new client retries a transaction id.
pub(crate) fn begin_again(world: &mut World<'_>, site: usize, id: TransactionId) -> usize {
    let (actor, me) = world.clients.one_more();
    world.ask_start(actor, site, Some(id));
    me
}

/// A new client writes for an attempt.
pub(crate) fn write_again(world: &mut World<'_>, site: usize, attempt_index: usize) -> usize {
    let (actor, me) = world.clients.one_more();
    let id = world.name_of(attempt_index);
    world.ask_put(actor, site, attempt_index, id);
    me
}

/// A new client asks for the commit of an attempt.
pub(crate) fn commit_again(world: &mut World<'_>, site: usize, attempt_index: usize) -> usize {
    let (actor, me) = world.clients.one_more();
    if let Some(id) = world.name_of(attempt_index) {
        world.ask_commit(actor, site, attempt_index, id, Vec::new());
    }
    me
}

/// Many clients read or write on one node at the same time.
pub(crate) fn burst(world: &mut World<'_>) {
    let (site, count) = (world.any_site(), world.rng.usize(5..=BURST_MAX));
    world.report.counts.note("client: many requests at once");
    for _ in 0..count {
        let actor = world.clients.one_shot();
        let (expects, _) = world.clients.expects(actor, site, false);
        let attempt_index = record(world, None, site, expects);
        if world.rng.u32(0..4) > 0 {
            world.ask_put(actor, site, attempt_index, None);
        } else {
            let keys = world.some_keys();
            world.ask_get(actor, site, attempt_index, None, keys);
        }
    }
}

/// A client merges an element into a set. The sidecar passes the element on to the store.
pub(crate) fn merge(world: &mut World<'_>) {
    let site = world.any_site();
    let key = set_key(world.rng.usize(..SET_KEYS));
    let element = world.new_value();
    let value = Lattice::Set(vec![element.to_be_bytes().to_vec().into()]).to_payload();
    let values = vec![(key.clone(), LatticeType::Set, value)];
    let actor = world.clients.one_shot();
    let request_id = world.request(site, |request_id| Event::Merge { request_id, values });
    world.wait(actor, site, request_id, PendingRequest::Merge { key, element });
}

/// The keys that hold sets.
pub(crate) fn set_keys() -> Vec<Key> {
    (0..SET_KEYS).map(set_key).collect()
}

fn set_key(number: usize) -> Key {
    // The name is not empty, so it is a valid key.
    Key::parse(&format!("set{number}")).unwrap_or_else(|_| unreachable!())
}

/// The elements of a set.
pub(crate) fn elements(payload: &Bytes) -> Vec<u64> {
    match Lattice::from_payload(LatticeType::Set, payload.clone()) {
        Ok(Lattice::Set(values)) => values.iter().filter_map(|value| decode(value)).collect(),
        _ => Vec::new(),
    }
}
