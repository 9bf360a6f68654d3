//! The batched request on the socket `call`. It is only decoded here; the door knows what it means.

use std::time::Duration;

use bytes::Bytes;

use super::{BadRequest, Incoming, RequestLimits};
use aft_api::ErrorCode;
use aft_api::v1::{Failure, TransactResponse};
use aft_transport::{BodyTooLarge, MessageParts, ReplyTo, RequestHandle, Sockets};

pub(super) fn receive(
    sockets: &mut Sockets,
    handle: RequestHandle,
    at: Duration,
    body: Result<Bytes, BodyTooLarge>,
    limits: &RequestLimits,
) -> Incoming {
    let (why, failure) = match body.map(|body| aft_door::decode(body, limits.keys_max)) {
        Ok(Ok(request)) => return Incoming::Transact { at, handle, request },
        Ok(Err(failure)) => (BadRequest::Transact(failure.detail.clone()), failure),
        Err(BodyTooLarge { bytes }) => {
            let why = BadRequest::TooLarge(bytes, limits.message_bytes_max);
            let failure = Failure::new(ErrorCode::TooLarge, "message_too_large", why.to_string());
            (why, failure)
        }
    };
    reply_to_transact(sockets, handle, failure.into());
    Incoming::Bad { kind: "transact", why }
}

/// Sends the response to a batched request. Returns the number of copied bytes.
pub fn reply_to_transact(
    sockets: &mut Sockets,
    handle: RequestHandle,
    response: TransactResponse,
) -> usize {
    let mut message = MessageParts::default();
    // Every second part is a large value.
    for (at, part) in aft_door::encode(response).into_iter().enumerate() {
        if at % 2 == 0 { message.push(part) } else { message.share(&part) }
    }
    let copied = message.copied();
    copied + sockets.reply(&ReplyTo::Connection(handle), message, None)
}
