//! Merges the answers of replicas as Anna's gossip would, for each lattice type.

use crate::server::value::Value;
use aft_wire::lattice::Lattice;

/// Merges the values of two replicas. Keeps the first one if their types differ.
pub(super) fn merged(first: Lattice, second: Lattice) -> Lattice {
    match decode_opaque(&first).zip(decode_opaque(&second)) {
        Some((mut value, other)) if value != other => {
            value.merge(other);
            Lattice::Opaque { kind: value.kind(), payload: value.encode() }
        }
        _ => first.merge(second),
    }
}

/// Whether a replica has only a part of a value that grows by merges, such as a set.
pub(super) fn is_part(held: &Lattice, whole: &Lattice) -> bool {
    if let (Lattice::Set(some), Lattice::Set(all)) = (held, whole) {
        return some.len() < all.len();
    }
    decode_opaque(held).zip(decode_opaque(whole)).is_some_and(|(held, whole)| {
        let mut repaired = held.clone();
        repaired.merge(whole) && repaired != held
    })
}

fn decode_opaque(lattice: &Lattice) -> Option<Value> {
    let Lattice::Opaque { kind, payload } = lattice else { return None };
    Value::decode(*kind, payload.clone()).ok().flatten()
}
