//! Reads of values that a running transaction has written on another node.

use bytes::Bytes;
use prost::Message;

use super::{attempt, key, reply_to, wire_expiry};
use crate::peer::codec::{BadMessage, decode_as, node};
use aft_core::{Timestamp, Write};
use aft_node::{BufferedReadReply, BufferedReadRequest, PeerMessage};
use aft_wire::{AftQuery, AftResponse};

pub(in crate::peer) fn encode_buffered_read_request(
    asked: &BufferedReadRequest,
    reply_to: &str,
) -> Vec<u8> {
    AftQuery {
        key: asked.key.to_string(),
        tid: asked.attempt.to_string(),
        response_address: reply_to.to_owned(),
        number: asked.number,
        incarnation: asked.incarnation.to_string(),
        puts: asked.puts,
        foreign: asked.is_foreign,
    }
    .encode_to_vec()
}

pub(in crate::peer) fn decode_buffered_read_request(
    message: Bytes,
) -> Result<PeerMessage, BadMessage> {
    let query: AftQuery = decode_as("AftQuery", message, Vec::new())?;
    Ok(PeerMessage::BufferedReadRequest(BufferedReadRequest {
        reply_to: reply_to(&query.response_address)?,
        number: query.number,
        incarnation: query.incarnation.into(),
        puts: query.puts,
        is_foreign: query.foreign,
        attempt: attempt(&query.tid)?,
        key: key(&query.key)?,
    }))
}

pub(in crate::peer) fn encode_buffered_read_reply(answer: &BufferedReadReply) -> Vec<u8> {
    AftResponse {
        key: answer.key.to_string(),
        found: answer.value.is_some(),
        pointer: answer.pointer.as_deref().unwrap_or_default().to_owned(),
        data: answer.value.as_ref().map(|write| write.value.clone()).unwrap_or_default(),
        expiry: answer.value.as_ref().and_then(|write| wire_expiry(0, write)),
        number: answer.number,
        tid: answer.attempt.to_string(),
    }
    .encode_to_vec()
}

pub(in crate::peer) fn decode_buffered_read_reply(
    message: Bytes,
) -> Result<PeerMessage, BadMessage> {
    let answer: AftResponse = decode_as("AftResponse", message, Vec::new())?;
    let pointer = Some(node(&answer.pointer)?).filter(|pointer| !pointer.is_empty());
    Ok(PeerMessage::BufferedReadReply(BufferedReadReply {
        number: answer.number,
        key: key(&answer.key)?,
        attempt: attempt(&answer.tid)?,
        value: answer.found.then_some(Write {
            value: answer.data,
            expires: answer.expiry.map_or(Timestamp::NEVER, |expiry| Timestamp(expiry.at_ns)),
        }),
        pointer,
    }))
}
