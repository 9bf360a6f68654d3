//! Interprets a storage thread's answer for one key.

use bytes::Bytes;
use prost::Message;

use super::op::{Operation, ReadPolicy};
use crate::client::{ClientError, Damage, DamageKind};
use aft_wire::anna::{AnnaError, KeyAddressResponse, KeyResponse, KeyTuple, LatticeType};
use aft_wire::lattice::Lattice;

/// What an answer means for the operation.
#[derive(Debug, PartialEq)]
pub(super) enum ReplyOutcome {
    /// The replica returned this value.
    Found(Lattice),
    /// The replica has no value. If the value was deleted there, this holds the empty value with the deletion's
    /// timestamp. The timestamp matters because Anna's gossip does not carry deletions: another replica may still have
    /// the older value.
    Missing(Option<Lattice>),
    /// The replica stored the value.
    Stored,
    /// The operation cannot succeed, so it is not tried again.
    Failed(ClientError),
    /// The operation has to begin again.
    Retry {
        /// Whether the thread answered that it does not keep the key.
        wrong_thread: bool,
    },
}

pub(super) fn interpret_reply(operation: &Operation, tuple: KeyTuple) -> ReplyOutcome {
    let is_typeless = tuple.lattice_type == i32::from(LatticeType::None);
    match (operation, AnnaError::try_from(tuple.error)) {
        (Operation::Get { .. }, Ok(AnnaError::KeyDne)) => ReplyOutcome::Missing(deleted(tuple)),
        (Operation::Get { .. }, Ok(AnnaError::NoError)) => read(tuple),
        (Operation::Get { .. }, Ok(AnnaError::Lattice)) => damaged(tuple.key, DamageKind::Reported),
        (Operation::Put { .. }, Ok(AnnaError::NoError)) if !is_typeless => ReplyOutcome::Stored,
        // An acknowledgement without a type means that Anna has kept the old value.
        (Operation::Put { kind, .. }, Ok(AnnaError::NoError | AnnaError::Lattice)) => {
            ReplyOutcome::Failed(ClientError::NotStored { key: tuple.key, kind: *kind })
        }
        (_, error) => ReplyOutcome::Retry { wrong_thread: error == Ok(AnnaError::WrongThread) },
    }
}

fn read(tuple: KeyTuple) -> ReplyOutcome {
    let Ok(kind) = LatticeType::try_from(tuple.lattice_type) else {
        return damaged(tuple.key, DamageKind::Type(tuple.lattice_type));
    };
    match Lattice::from_payload(kind, tuple.payload) {
        Err(error) => damaged(tuple.key, error.into()),
        // Anna itself treats empty values as missing.
        Ok(lattice @ Lattice::Lww { .. }) if is_empty(&lattice) => {
            ReplyOutcome::Missing(Some(lattice))
        }
        Ok(lattice) if is_empty(&lattice) => ReplyOutcome::Missing(None),
        Ok(value) => ReplyOutcome::Found(value),
    }
}

fn is_empty(lattice: &Lattice) -> bool {
    match lattice {
        Lattice::Lww { value, .. } => value.is_empty(),
        Lattice::Set(values) => values.is_empty(),
        Lattice::Opaque { payload, .. } => payload.is_empty(),
    }
}

/// The empty value that marks a deletion, if the answer has one.
fn deleted(tuple: KeyTuple) -> Option<Lattice> {
    let is_lww = tuple.lattice_type == i32::from(LatticeType::Lww) && !tuple.payload.is_empty();
    let found = is_lww.then(|| Lattice::from_payload(LatticeType::Lww, tuple.payload))?;
    found.ok().filter(is_empty)
}

fn damaged(key: String, why: DamageKind) -> ReplyOutcome {
    ReplyOutcome::Failed(ClientError::Damaged(Damage { key, why }))
}

/// Decodes an answer of a routing or storage thread and interprets it, for the fuzzers.
pub fn parse(bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    drop(KeyAddressResponse::decode(bytes.clone()));
    let Ok(answer) = KeyResponse::decode(bytes) else { return };
    for tuple in answer.tuples {
        let get = Operation::Get { policy: ReadPolicy::All };
        drop(interpret_reply(&get, tuple.clone()));
        if let Ok(kind) = LatticeType::try_from(tuple.lattice_type) {
            drop(Lattice::from_payload(kind, tuple.payload));
        }
    }
}
