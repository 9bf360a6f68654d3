//! Answers the question which storage thread has a key.

use aft_door::fields::FLAT;
use aft_wire::anna::key_address_response::KeyAddress;
use aft_wire::anna::{KeyAddressRequest, KeyAddressResponse};
use bytes::Bytes;
use prost::Message;

use super::{Response, salvage};
use crate::decoding::{BadMessage, MESSAGE_BYTES_MAX, check_size, decode, response_endpoint};

/// A response is much larger than its request, because each key gets an address.
const ROUTING_FIELDS_MAX: usize = 10_000;

/// The fields of a [`KeyAddressRequest`] that a refusal needs.
#[derive(Message)]
struct KeyAddressRequestHead {
    #[prost(string, tag = "1")]
    response_address: String,
    #[prost(string, tag = "3")]
    request_id: String,
}

/// Names `storage_endpoint` for each key. Fails only if the request has no usable address.
pub(crate) fn route(message: Bytes, storage_endpoint: &str) -> Result<Response, BadMessage> {
    let request = match decode_request(message.clone()) {
        Ok(request) => request,
        Err(why) => return refuse(message, why),
    };
    let endpoint = response_endpoint(&request.response_address)?;
    let locate = |key| KeyAddress { key, ips: vec![storage_endpoint.to_owned()] };
    let response = KeyAddressResponse {
        addresses: request.keys.into_iter().map(locate).collect(),
        response_id: request.request_id,
        ..KeyAddressResponse::default()
    };
    Ok(Response { endpoint, body: response.encode_to_vec() })
}

fn decode_request(message: Bytes) -> Result<KeyAddressRequest, BadMessage> {
    check_size("the message", message.len(), MESSAGE_BYTES_MAX)?;
    decode(message, &FLAT, ROUTING_FIELDS_MAX)
}

fn refuse(message: Bytes, why: BadMessage) -> Result<Response, BadMessage> {
    let head: KeyAddressRequestHead = salvage(message);
    let Ok(endpoint) = response_endpoint(&head.response_address) else { return Err(why) };
    why.log();
    let response = KeyAddressResponse {
        addresses: Vec::new(),
        error: why.anna_error().into(),
        response_id: head.request_id,
    };
    Ok(Response { endpoint, body: response.encode_to_vec() })
}
