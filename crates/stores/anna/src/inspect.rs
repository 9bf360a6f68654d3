//! Reads stored objects from outside the store, for the simulator.

use aft_core::{Commit, Key, Outcome, TransactionId};
use aft_storage::codec;
use aft_storage::outcome_object::ValueLocation;
use aft_wire::lattice::Lattice;
use bytes::Bytes;

use super::names;
use super::objects::lww;
use super::pack::DecodedOutcome;
use super::plain::{self, PlainObject};

/// Returns the outcome of a transaction id, if it is decided. `find` returns an object as it is stored.
pub fn stored_outcome(
    id: &TransactionId,
    find: impl Fn(&str) -> Option<Lattice>,
) -> Option<Outcome> {
    let (accepted_at, stored) = lww(find(&names::outcome(id))).ok()??;
    let promised = lww(find(&names::promise(id))).ok()?.map_or(0, |(ballot, _)| ballot);
    let is_decided = promised < accepted_at;
    let found = is_decided.then(|| DecodedOutcome::decode(id, stored).ok())?;
    found.map(|found| found.outcome)
}

/// Returns the stored values of a commit, in the order of its write set. `find` returns an object as it is stored.
pub fn stored_values(
    commit: &Commit,
    find: impl Fn(&str) -> Option<Lattice>,
) -> Vec<Option<Bytes>> {
    let id = commit.version.writer.transaction_id();
    let stored = lww(find(&names::outcome(&id))).ok().flatten();
    let found = stored.and_then(|(_, stored)| DecodedOutcome::decode(&id, stored).ok());
    let value = |key: &Key| match found.as_ref()?.location(key) {
        ValueLocation::Inline(value) => Some(value),
        ValueLocation::Missing => None,
        ValueLocation::OutOfLine(name) => {
            let (_, stored) = lww(find(&name)).ok()??;
            codec::decode_version(key, &commit.version, stored).ok()
        }
    };
    commit.keys.iter().map(|written| value(&written.key)).collect()
}

/// Returns the committed value in an object, if the object is a plain value that a sidecar has published.
pub fn published_value(name: &str, object: &Lattice) -> Option<Bytes> {
    let key = Key::parse(name).ok().filter(plain::may_be_written)?;
    match plain::found(&key, object.clone()) {
        PlainObject::Value(found) if found.published => Some(found.value),
        PlainObject::Value(_) | PlainObject::ByOriginal(..) => None,
    }
}
