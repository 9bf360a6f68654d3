//! The framing of the ZeroMQ sockets `transact` and `next`.
//!
//! A request is one frame: four bytes that the reply repeats, one byte with the length of the reply address, that address,
//! and the message.

use bytes::Bytes;

use super::transact::TransactRoute;
use super::{AddressError, RequestLimits, SocketDirectory, address};
use aft_transport::{BodyTooLarge, ReplyTo};

const NUMBER_BYTES: usize = 4;

/// Returns the route of the reply, and the message or the size of one that is too large.
pub(super) fn split(
    frame: &Bytes,
    directory: &SocketDirectory,
    limits: &RequestLimits,
) -> Result<(TransactRoute, Result<Bytes, BodyTooLarge>), AddressError> {
    let (number, rest) = frame.split_first_chunk::<NUMBER_BYTES>().ok_or(AddressError::Missing)?;
    let (length, rest) = rest.split_first().ok_or(AddressError::Missing)?;
    let (named, message) =
        rest.split_at_checked(usize::from(*length)).ok_or(AddressError::Missing)?;
    let reply_to = ReplyTo::Endpoint(address::check(&String::from_utf8_lossy(named), directory)?);
    // A copy, because a slice would keep a large request in memory until its response.
    let header = Bytes::copy_from_slice(number);
    let body = match message.len() {
        bytes if bytes > limits.message_bytes_max => Err(BodyTooLarge { bytes }),
        _ => Ok(frame.slice_ref(message)),
    };
    Ok((TransactRoute { reply_to, header }, body))
}
