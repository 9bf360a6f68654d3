//! The requests of executors, on the socket `call` and on the ZeroMQ socket `next`. They are only decoded here; the agent
//! knows what they mean.
//!
//! Nothing here remembers a request, because one may wait without a time limit, and a repeated one may get no reply.

use bytes::Bytes;
use prost::Message;

use super::{BadRequest, Incoming, NEXT_SOCKET_NAME, RequestLimits, TransactRoute};
use aft_calls::executor_reply::Reply;
use aft_calls::{ExecutorReply, ExecutorRequest};
use aft_door::fields::{FLAT, Nested, has_at_most};
use aft_transport::{BodyTooLarge, Sockets};

/// A write is one field, and has at most seven of its own.
const FIELDS_PER_KEY: usize = 8;
/// Room for the results of a function, and for the schedulers of an executor.
const OTHER_FIELDS_MAX: usize = 4_096;

const ARGUMENTS: Nested = Nested(&[(1, FLAT)]);
const BATCH: Nested = Nested(&[(1, ARGUMENTS)]);
const REPORT: Nested = Nested(&[(1, FLAT), (2, ARGUMENTS), (7, FLAT), (10, BATCH)]);
const NEXT: Nested = Nested(&[(1, FLAT), (3, REPORT)]);
const ACCESS: Nested = Nested(&[(2, FLAT), (5, FLAT)]);
const REQUEST: Nested = Nested(&[(2, NEXT), (3, ACCESS)]);

pub(super) fn receive(
    sockets: &mut Sockets,
    route: TransactRoute,
    body: Result<Bytes, BodyTooLarge>,
    limits: &RequestLimits,
) -> Incoming {
    match decode(body, limits) {
        Ok(request) => Incoming::Executor { route, request },
        Err(why) => {
            refuse_executor(sockets, &route, why.to_string());
            Incoming::Bad { kind: NEXT_SOCKET_NAME, why }
        }
    }
}

fn decode(
    body: Result<Bytes, BodyTooLarge>,
    limits: &RequestLimits,
) -> Result<ExecutorRequest, BadRequest> {
    let body = body.map_err(|body| BadRequest::TooLarge(body.bytes, limits.message_bytes_max))?;
    let fields_max =
        limits.keys_max.saturating_mul(FIELDS_PER_KEY).saturating_add(OTHER_FIELDS_MAX);
    if !has_at_most(&body, &REQUEST, fields_max) {
        return Err(BadRequest::TooManyParts(limits.keys_max));
    }
    ExecutorRequest::decode(body)
        .map_err(|why| BadRequest::Undecodable("ExecutorRequest", why.to_string()))
}

/// Sends the reply to a request of an executor. Returns the number of copied bytes.
pub fn reply_to_executor(
    sockets: &mut Sockets,
    route: &TransactRoute,
    reply: &ExecutorReply,
) -> usize {
    // One buffer, because ZeroMQ would need a further copy to join two parts.
    let mut message = Vec::with_capacity(route.header.len() + reply.encoded_len());
    message.extend_from_slice(&route.header);
    reply.encode_raw(&mut message);
    let copied = message.len();
    sockets.reply(&route.reply_to, message, None);
    copied
}

/// Tells an executor why the sidecar does not take its request.
pub fn refuse_executor(sockets: &mut Sockets, route: &TransactRoute, why: String) {
    reply_to_executor(sockets, route, &ExecutorReply { reply: Some(Reply::Refusal(why)) });
}

#[cfg(test)]
mod tests;
