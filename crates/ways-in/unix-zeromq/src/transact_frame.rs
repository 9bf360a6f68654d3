//! The framing of the ZeroMQ socket `transact`.
//!
//! A request is one frame: four bytes that the reply repeats, one byte with the length of the reply address, that address,
//! and the message.

use std::time::Duration;

use bytes::Bytes;

use super::transact::{self, TransactRoute};
use super::{
    AddressError, BadRequest, Incoming, RequestLimits, SocketDirectory, TRANSACT_SOCKET_NAME,
    address,
};
use aft_transport::{BodyTooLarge, ReplyTo, Sockets};

const NUMBER_BYTES: usize = 4;

pub(super) fn receive(
    sockets: &mut Sockets,
    directory: &SocketDirectory,
    at: Duration,
    frame: &Bytes,
    limits: &RequestLimits,
) -> Incoming {
    let (route, message) = match split(frame, directory) {
        Ok(parts) => parts,
        Err(why) => {
            return Incoming::Bad { kind: TRANSACT_SOCKET_NAME, why: BadRequest::Address(why) };
        }
    };
    let bytes = message.len();
    let body =
        if bytes <= limits.message_bytes_max { Ok(message) } else { Err(BodyTooLarge { bytes }) };
    transact::receive(sockets, route, at, body, limits)
}

fn split(
    frame: &Bytes,
    directory: &SocketDirectory,
) -> Result<(TransactRoute, Bytes), AddressError> {
    let (number, rest) = frame.split_first_chunk::<NUMBER_BYTES>().ok_or(AddressError::Missing)?;
    let (length, rest) = rest.split_first().ok_or(AddressError::Missing)?;
    let (named, message) =
        rest.split_at_checked(usize::from(*length)).ok_or(AddressError::Missing)?;
    let reply_to = ReplyTo::Endpoint(address::check(&String::from_utf8_lossy(named), directory)?);
    // A copy, because a slice would keep a large request in memory until its response.
    let header = Bytes::copy_from_slice(number);
    Ok((TransactRoute { reply_to, header }, frame.slice_ref(message)))
}
