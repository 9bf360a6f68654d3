//! Translates between one tuple of Anna's protocol and the scheduler's request and reply.

use aft_anna::FORMAT_OF_SCHEDULER;
use aft_api::v1::{Entry, Merge};
use aft_door::fields::FLAT;
use aft_scheduler::{Reply, Request};
use aft_wire::anna::{AnnaError, KeyTuple, LatticeType, LwwValue, SetValue};
use aft_wire::lattice::Lattice;

use crate::decoding::{BadMessage, decode};

/// The request for a tuple of a put. `fields_max` bounds the members of a set.
pub(super) fn write_of(tuple: &KeyTuple, fields_max: usize) -> Result<Request, BadMessage> {
    let key = tuple.key.clone();
    let payload = tuple.payload.clone();
    match LatticeType::try_from(tuple.lattice_type) {
        Ok(LatticeType::Lww) => {
            // Commits order the writes of a key, so the client's clock must not.
            let LwwValue { value, .. } = decode(payload, &FLAT, fields_max)?;
            Ok(Request::Put { key, value })
        }
        Ok(lattice @ (LatticeType::Set | LatticeType::OrderedSet)) => {
            let SetValue { values } = decode(payload, &FLAT, fields_max)?;
            let is_ordered = lattice == LatticeType::OrderedSet;
            Ok(Request::Merge(Merge { key, members: values, is_ordered, ..Merge::default() }))
        }
        _ => Err(BadMessage::Lattice(tuple.lattice_type)),
    }
}

/// Writes the scheduler's reply into a tuple of the response.
pub(super) fn answer(tuple: &mut KeyTuple, reply: Reply) {
    match reply {
        Reply::Entry(entry) => answer_get(tuple, entry.unwrap_or_default()),
        Reply::Written(Ok(())) => {}
        // The scheduler has logged why it refuses the write. No get or put has one of the other replies.
        _ => {
            tuple.set_error(AnnaError::Invalid);
        }
    }
}

/// Tells a sidecar or a backup that this is not Anna.
pub(super) fn answer_format(tuple: &mut KeyTuple) {
    let value = Some("scheduler".into());
    answer_get(tuple, Entry { value, timestamp_ns: FORMAT_OF_SCHEDULER, ..Entry::default() });
}

fn answer_get(tuple: &mut KeyTuple, entry: Entry) {
    let Some(value) = entry.value else { return tuple.set_error(AnnaError::KeyDne) };
    if entry.lattice == 0 {
        tuple.set_lattice_type(LatticeType::Lww);
        tuple.payload = Lattice::Lww { timestamp: entry.timestamp_ns, value }.to_payload();
    } else {
        tuple.lattice_type = entry.lattice.cast_signed();
        tuple.payload = value;
    }
}
