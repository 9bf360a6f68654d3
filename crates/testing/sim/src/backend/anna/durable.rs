//! Which writes are durable. The judge takes a commit for stored when its outcome is durable.
//!
//! - If one replica acknowledges a write, the write is durable as soon as one replica has it. No replica fails in this
//!   case.
//! - While servers may pause in turn, a write is durable as soon as a quorum has it.
//! - Otherwise at most one replica fails at a time. A write is durable as soon as all replicas have it except the one that
//!   failed last.

use std::collections::{BTreeMap, BTreeSet};

use aft_anna::server::{Member, Placement};
use aft_store_anna::Durability;
use aft_wire::lattice::Lattice;

/// Which replicas must have a write, so that no later read misses it.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// As many as a write waits for.
    Quorum,
    /// All but the server that failed last. No other one fails before this one has caught up.
    AllBut(Option<usize>),
}

pub(super) struct Durable {
    /// Where keys belong while all servers run.
    placement: Placement,
    members: Vec<Member>,
    durability: Durability,
    values: BTreeMap<String, Lattice>,
    /// Keys with a replica that lacks the durable value.
    behind: BTreeSet<String>,
}

impl Durable {
    pub(super) fn new(placement: Placement, members: Vec<Member>, durability: Durability) -> Self {
        Self { placement, members, durability, values: BTreeMap::new(), behind: BTreeSet::new() }
    }

    /// Replicas that must acknowledge a write.
    pub(super) fn durability(&self) -> Durability {
        self.durability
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

    /// Notes what the servers hold of a key after a change. Returns whether the durable value has changed.
    pub(super) fn note(
        &mut self,
        key: &str,
        rule: Rule,
        stored: impl Fn(usize) -> Option<Lattice>,
    ) -> bool {
        let replicas = self.placement.replicas(key);
        let server = |member: &Member| self.members.iter().position(|other| other == member);
        let servers = replicas.iter().filter_map(server);
        let held: Vec<_> = servers.map(|server| (server, stored(server))).collect();
        let all_but = |left_out: Option<usize>| {
            let counted = held.iter().filter(move |(server, _)| Some(*server) != left_out);
            counted.map(|(_, value)| value.clone())
        };
        let reached = match (self.durability, rule) {
            (Durability::Any, _) => all_but(None).flatten().reduce(Lattice::merge),
            (_, Rule::AllBut(failed)) => common_to_all(all_but(failed)),
            // A key has at most three replicas, so a majority leaves out at most one.
            (Durability::Majority, Rule::Quorum) if held.len() > 2 => held
                .iter()
                .filter_map(|(server, _)| common_to_all(all_but(Some(*server))))
                .reduce(Lattice::merge),
            (_, Rule::Quorum) => common_to_all(all_but(None)),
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

/// The part that all these replicas have.
fn common_to_all(mut held: impl Iterator<Item = Option<Lattice>>) -> Option<Lattice> {
    let first = held.next()??;
    held.try_fold(first, |so_far, next| Some(common(so_far, next?)))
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
