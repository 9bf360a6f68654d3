//! Which writes are durable. The judge takes a commit for stored when its outcome is durable.
//!
//! - If one replica acknowledges a write, the write is durable as soon as one replica has it. No replica fails in this
//!   case.
//! - Otherwise at most one replica fails at a time. A write is durable as soon as all replicas have it except the one that
//!   failed last.

use std::collections::{BTreeMap, BTreeSet};

use aft_anna::client::Acks;
use aft_anna::server::{Member, Placement};
use aft_wire::lattice::Lattice;

pub(super) struct Durable {
    /// Where keys belong while all servers run.
    placement: Placement,
    members: Vec<Member>,
    acks: Acks,
    values: BTreeMap<String, Lattice>,
    /// Keys with a replica that lacks the durable value.
    behind: BTreeSet<String>,
}

impl Durable {
    pub(super) fn new(placement: Placement, members: Vec<Member>, acks: Acks) -> Self {
        Self { placement, members, acks, values: BTreeMap::new(), behind: BTreeSet::new() }
    }

    /// Replicas that must acknowledge a write.
    pub(super) fn acks(&self) -> Acks {
        self.acks
    }

    /// The durable value of a key.
    pub(super) fn get(&self, key: &str) -> Option<Lattice> {
        self.values.get(key).cloned()
    }

    /// All keys with a durable value.
    pub(super) fn keys(&self) -> impl Iterator<Item = &String> {
        self.values.keys()
    }

    /// Whether every replica has all durable values. Deletions do not count, because Anna does not replicate them.
    pub(super) fn is_everywhere(&self) -> bool {
        self.behind.is_empty()
    }

    /// Notes what the servers hold of a key after a change. `failed` is the server that failed last. Returns whether the
    /// durable value has changed.
    pub(super) fn note(
        &mut self,
        key: &str,
        failed: Option<usize>,
        stored: impl Fn(usize) -> Option<Lattice>,
    ) -> bool {
        let replicas = self.placement.replicas(key);
        let server = |member: &Member| self.members.iter().position(|other| other == member);
        let servers = replicas.iter().filter_map(server);
        let held: Vec<_> = servers.map(|server| (server, stored(server))).collect();
        let counted = held.iter().filter(|(server, _)| Some(*server) != failed);
        let mut counted = counted.map(|(_, value)| value.clone());
        let reached = match self.acks {
            Acks::Any => counted.flatten().reduce(Lattice::merge),
            Acks::Living | Acks::All => counted
                .next()
                .and_then(|first| counted.try_fold(first?, |a, b| Some(common(a, b?)))),
        };
        let before = self.values.get(key);
        let is_new =
            reached.as_ref().is_some_and(|reached| !before.is_some_and(|b| has(b, reached)));
        if let Some(reached) = reached.filter(|_| is_new) {
            let merged = before.cloned().map_or(reached.clone(), |before| before.merge(reached));
            self.values.insert(key.to_owned(), merged);
        }
        let durable = self.values.get(key).filter(|value| !is_empty(value));
        let lacks = |stored: &Option<Lattice>| {
            durable
                .is_some_and(|durable| !stored.as_ref().is_some_and(|stored| has(stored, durable)))
        };
        match held.iter().any(|(_, stored)| lacks(stored)) {
            true => self.behind.insert(key.to_owned()),
            false => self.behind.remove(key),
        };
        is_new
    }
}

/// The part that two replicas have in common.
fn common(one: Lattice, other: Lattice) -> Lattice {
    match (one, other) {
        (Lattice::Set(one), Lattice::Set(other)) => {
            Lattice::Set(one.into_iter().filter(|element| other.contains(element)).collect())
        }
        (one, other) if has(&one, &other) => other,
        (one, _) => one,
    }
}

/// Whether a value contains all of another one. Values of types that the sidecar does not use count as equal.
fn has(value: &Lattice, other: &Lattice) -> bool {
    match (value, other) {
        (Lattice::Lww { timestamp, .. }, Lattice::Lww { timestamp: other, .. }) => {
            timestamp >= other
        }
        (Lattice::Set(elements), Lattice::Set(others)) => {
            others.iter().all(|element| elements.contains(element))
        }
        _ => true,
    }
}

fn is_empty(value: &Lattice) -> bool {
    matches!(value, Lattice::Lww { value, .. } if value.is_empty())
}
