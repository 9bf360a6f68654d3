//! Decodes the tuples of a get or put. A tuple that cannot be served gets its own error in the reply.

use std::fmt::Display;

use bytes::Bytes;
use prost::Message;

use super::request::ReplyTuple;
use aft_core::Key;
use aft_node::{Lifetime, NewValue};
use aft_wire::anna::{AnnaError, KeyTuple, LatticeType, LwwValue};
use aft_wire::{lattice, scan};

/// The most fields of one `LWWValue`. A valid value has two.
const VALUE_FIELDS_MAX: usize = 16;

pub(super) fn untouched(tuples: Vec<KeyTuple>) -> Vec<ReplyTuple> {
    tuples.into_iter().map(|tuple| ReplyTuple::of(tuple.key)).collect()
}

pub(super) fn reads(tuples: Vec<KeyTuple>) -> (Vec<ReplyTuple>, Vec<Key>) {
    let mut keys = Vec::with_capacity(tuples.len());
    let reply_tuples = tuples.into_iter().map(|tuple| {
        let refused = match Key::parse(&tuple.key) {
            Ok(key) => {
                keys.push(key);
                None
            }
            Err(why) => Some((AnnaError::Invalid, why.to_string())),
        };
        ReplyTuple { refused, ..ReplyTuple::of(tuple.key) }
    });
    (reply_tuples.collect(), keys)
}

pub(super) fn writes(
    tuples: Vec<KeyTuple>,
    message_bytes: usize,
) -> (Vec<ReplyTuple>, Vec<(Key, NewValue)>) {
    let mut writes = Vec::with_capacity(tuples.len());
    let reply_tuples = tuples.into_iter().map(|tuple| {
        let refused = match write(&tuple, message_bytes) {
            Ok(write) => {
                writes.push(write);
                None
            }
            Err(refused) => Some(refused),
        };
        ReplyTuple { refused, ..ReplyTuple::of(tuple.key) }
    });
    (reply_tuples.collect(), writes)
}

pub(super) fn is_lww(tuple: &KeyTuple) -> bool {
    tuple.lattice_type == LatticeType::Lww as i32
}

/// A key, a lattice type, and a serialized value of that type.
type Merge = (Key, LatticeType, Bytes);

/// Decodes values that the store merges.
pub(super) fn merges(tuples: Vec<KeyTuple>) -> (Vec<ReplyTuple>, Vec<Merge>) {
    let mut values = Vec::with_capacity(tuples.len());
    let reply_tuples = tuples.into_iter().map(|tuple| {
        let refused = match merge(&tuple) {
            Ok(value) => {
                values.push(value);
                None
            }
            Err(refused) => Some(refused),
        };
        ReplyTuple { lattice: tuple.lattice_type(), key: tuple.key, refused }
    });
    (reply_tuples.collect(), values)
}

fn merge(tuple: &KeyTuple) -> Result<Merge, (AnnaError, String)> {
    let key = Key::parse(&tuple.key).map_err(|why| (AnnaError::Invalid, why.to_string()))?;
    let unusable = |why: String| (AnnaError::Lattice, why);
    let kind = LatticeType::try_from(tuple.lattice_type);
    let kind =
        kind.map_err(|_| unusable(format!("there is no lattice type {}", tuple.lattice_type)))?;
    match kind {
        LatticeType::None => Err(unusable("the tuple names no lattice type".to_owned())),
        LatticeType::Lww => Err(unusable(
            "last-writer-wins values take effect together, values of other lattice types do not: \
             write last-writer-wins values in a separate request"
                .to_owned(),
        )),
        kind => {
            let checked = lattice::check(kind, &tuple.payload);
            checked.map_err(|why| unusable(why.to_string()))?;
            Ok((key, kind, tuple.payload.clone()))
        }
    }
}

fn write(tuple: &KeyTuple, message_bytes: usize) -> Result<(Key, NewValue), (AnnaError, String)> {
    let key = Key::parse(&tuple.key).map_err(|why| (AnnaError::Invalid, why.to_string()))?;
    let lifetime = aft_door::lifetime(tuple.ttl_ms, tuple.expires_ms, tuple.deletes)
        .map_err(|why| (AnnaError::Invalid, why))?;
    if lifetime == Lifetime::Ended {
        return Ok((key, NewValue::DELETION));
    }
    if !is_lww(tuple) {
        let why = format!(
            "lattice type {} cannot be written in a transaction, only last-writer-wins values can; \
             write it without a transaction id, if the store merges values of this type",
            tuple.lattice_type
        );
        return Err((AnnaError::Lattice, why));
    }
    let unusable =
        |why: &dyn Display| (AnnaError::Lattice, format!("the payload is not an LWWValue: {why}"));
    if !scan::has_at_most(tuple.payload.clone(), VALUE_FIELDS_MAX) {
        return Err(unusable(&"too many fields"));
    }
    let value = LwwValue::decode(tuple.payload.clone()).map_err(|why| unusable(&why))?.value;
    // A small value is copied, because it would keep the whole large message in memory.
    let value =
        if value.len() * 2 < message_bytes { Bytes::copy_from_slice(&value) } else { value };
    Ok((key, NewValue { value, lifetime }))
}
