//! Gossip: the writes that a server has yet to send to the other servers that keep the same keys.
//!
//! As in Anna, the one server that receives a write acknowledges it alone. At intervals it sends the written keys to
//! the other servers, each with its present value. The receiving server merges these values like any other write, so
//! their order and repetitions do not matter. Gossip is not acknowledged.
//!
//! Gossip carries no values that read as missing. A deletion therefore reaches only the servers to which a client sends
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use prost::Message;

use super::cluster::Member;
use super::outgoing::Reply;
use super::placement::Placement;
use super::store::Store;
use aft_wire::anna::{KeyRequest, KeyTuple, RequestType};

/// Approximate limit for the keys and values of one message, in bytes.
const BYTES_MAX: usize = 1 << 20;
/// Number of keys that Anna sends to a server that returns.
const SHORT_REJOIN_KEYS: usize = 50;

/// Writes that are still to be sent; see the [module's page](self).
pub(super) struct Gossip {
    every: Duration,
    /// Keys to send, by the server that they go to.
    changes: BTreeMap<(std::net::Ipv4Addr, u16), BTreeSet<String>>,
    /// Time at which the keys are sent; `None` if no time is set.
    due: Option<Duration>,
    is_urgent: bool,
}

impl Gossip {
    pub fn new(every: Duration) -> Self {
        Self { every, changes: BTreeMap::new(), due: None, is_urgent: false }
    }

    /// Notes that a client wrote a key on this server.
    pub fn changed(&mut self, key: &str, placement: &Placement) {
        for member in placement.others(key) {
            self.tell(member, key);
        }
    }

    /// Notes that another server has started. That server gets the keys that it keeps at once: all, or the first few.
    pub fn joined<'a>(
        &mut self,
        member: Member,
        keys: impl Iterator<Item = &'a str>,
        placement: &Placement,
        is_short: bool,
    ) {
        let kept: BTreeSet<_> =
            keys.filter(|key| placement.replicas(key).contains(&member)).collect();
        for key in kept.into_iter().take(if is_short { SHORT_REJOIN_KEYS } else { usize::MAX }) {
            self.tell(member, key);
        }
        self.hurry();
    }

    /// Sends the waiting keys without the usual pause.
    pub fn hurry(&mut self) {
        self.is_urgent = !self.changes.is_empty();
    }

    /// Number of keys that are still to be sent. A key counts once for each server that it goes to.
    pub fn waiting(&self) -> usize {
        self.changes.values().map(BTreeSet::len).sum()
    }

    /// Time at which the next messages are due.
    pub fn next_due(&self) -> Option<Duration> {
        self.due
    }

    /// Messages that are due now, each with its number of keys.
    pub fn messages(
        &mut self,
        now: Duration,
        store: &Store,
        placement: &Placement,
    ) -> Vec<(Reply, usize)> {
        if self.changes.is_empty() {
            return Vec::new();
        }
        let wait = if std::mem::take(&mut self.is_urgent) { Duration::ZERO } else { self.every };
        let due = self.due.map_or(now + wait, |due| due.min(now + wait));
        self.due = Some(due);
        if due > now {
            return Vec::new();
        }
        self.due = None;
        let mut messages = Vec::new();
        for ((ip, port_offset), keys) in std::mem::take(&mut self.changes) {
            let member = Member { ip, port_offset };
            let mut threads: BTreeMap<usize, Vec<KeyTuple>> = BTreeMap::new();
            for key in keys {
                let thread = placement.thread(&key);
                threads.entry(thread).or_default().extend(tuple(key, store));
            }
            for (thread, tuples) in threads {
                messages.extend(cut(tuples).into_iter().map(|part| message(&member, thread, part)));
            }
        }
        messages
    }

    /// Discards everything that is still to be sent.
    pub fn clear(&mut self) {
        self.changes.clear();
        self.due = None;
    }

    fn tell(&mut self, member: Member, key: &str) {
        let keys = self.changes.entry((member.ip, member.port_offset)).or_default();
        if !keys.contains(key) {
            keys.insert(key.to_owned());
        }
    }
}

fn tuple(key: String, store: &Store) -> Option<KeyTuple> {
    let value = store.get(&key).filter(|value| !value.reads_as_missing())?;
    let (lattice_type, payload) = (value.kind().into(), value.encode());
    Some(KeyTuple { key, lattice_type, payload, ..KeyTuple::default() })
}

fn cut(tuples: Vec<KeyTuple>) -> Vec<Vec<KeyTuple>> {
    let mut parts: Vec<Vec<KeyTuple>> = Vec::new();
    let mut bytes = BYTES_MAX;
    for tuple in tuples {
        if bytes >= BYTES_MAX {
            parts.push(Vec::new());
            bytes = 0;
        }
        bytes += tuple.key.len() + tuple.payload.len();
        if let Some(part) = parts.last_mut() {
            part.push(tuple);
        }
    }
    parts
}

fn message(member: &Member, thread: usize, tuples: Vec<KeyTuple>) -> (Reply, usize) {
    let count = tuples.len();
    let request = KeyRequest { r#type: RequestType::Put.into(), tuples, ..KeyRequest::default() };
    (Reply { to: member.gossip(thread), message: request.encode_to_vec() }, count)
}
