//! The batched request, on the socket `call` and on the ZeroMQ socket `transact`. It is only decoded here; the door knows
//! what it means.

use std::time::Duration;

use bytes::Bytes;

use super::{BadRequest, Incoming, RequestLimits, TRANSACT_SOCKET_NAME};
use aft_api::ErrorCode;
use aft_api::v1::{Failure, TransactResponse};
use aft_transport::{BodyTooLarge, MessageParts, ReplyTo, RequestHandle, Sockets};

/// Where the response to a batched request, or to a request of an executor, goes.
#[derive(Debug)]
pub struct TransactRoute {
    /// The client's connection, or its reply socket.
    pub reply_to: ReplyTo,
    /// The bytes in front of the response. The socket `call` adds its own.
    pub(super) header: Bytes,
}

impl TransactRoute {
    pub(super) fn of_connection(handle: RequestHandle) -> Self {
        Self { reply_to: ReplyTo::Connection(handle), header: Bytes::new() }
    }
}

pub(super) fn receive(
    sockets: &mut Sockets,
    route: TransactRoute,
    at: Duration,
    body: Result<Bytes, BodyTooLarge>,
    limits: &RequestLimits,
) -> Incoming {
    let (why, failure) = match body.map(|body| aft_door::decode(body, limits.keys_max)) {
        Ok(Ok(request)) => return Incoming::Transact { at, route, request },
        Ok(Err(failure)) => (BadRequest::Transact(failure.detail.clone()), failure),
        Err(BodyTooLarge { bytes }) => {
            let why = BadRequest::TooLarge(bytes, limits.message_bytes_max);
            let failure = Failure::new(ErrorCode::TooLarge, "message_too_large", why.to_string());
            (why, failure)
        }
    };
    reply_to_transact(sockets, route, failure.into());
    Incoming::Bad { kind: TRANSACT_SOCKET_NAME, why }
}

/// Sends the response to a batched request. Returns the number of copied bytes.
pub fn reply_to_transact(
    sockets: &mut Sockets,
    route: TransactRoute,
    response: TransactResponse,
) -> usize {
    let mut message = MessageParts::default();
    message.push(route.header);
    // Every second part is a large value.
    for (at, part) in aft_door::encode(response).into_iter().enumerate() {
        if at % 2 == 0 { message.push(part) } else { message.share(&part) }
    }
    let copied = message.copied();
    copied + sockets.reply(&route.reply_to, message, None)
}
