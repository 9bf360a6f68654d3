//! Splits a get or a put into one request for each tuple, and gathers the replies in one response.

use aft_anna::FORMAT_KEY;
use aft_core::key::KEY_BYTES_MAX;
use aft_door::fields::{FLAT, Nested};
use aft_scheduler::{Reply, Request};
use aft_wire::anna::{KeyRequest, KeyResponse, KeyTuple, RequestType};
use bytes::Bytes;
use prost::Message;

use super::{Response, salvage, tuples};
use crate::decoding::{
    BadMessage, FIELDS_MAX, MESSAGE_BYTES_MAX, check_size, decode, response_endpoint,
};

/// The scheduler takes all tuples of a request at once, so it may exceed its own limit by this many.
pub(super) const TUPLES_MAX: usize = 1_000;
/// The id stays in memory until the response, and no limit of the scheduler counts it.
const REQUEST_ID_BYTES_MAX: usize = 1 << 10;
/// The most bytes of all values in one response.
const GATHERED_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX;

const KEY_REQUEST: Nested = Nested(&[(2, FLAT)]);

/// The fields of a [`KeyRequest`] that a refusal needs.
#[derive(Message)]
struct KeyRequestHead {
    #[prost(int32, tag = "1")]
    request_type: i32,
    #[prost(string, tag = "3")]
    response_address: String,
    #[prost(string, tag = "4")]
    request_id: String,
}

/// A request for the scheduler, with the index of its tuple.
pub(crate) type TupleRequest = (usize, Request);

/// The response to a get or a put, while it waits for the scheduler's replies.
pub(crate) struct Gathering {
    endpoint: String,
    response: KeyResponse,
    missing_replies: usize,
    gathered_bytes: usize,
}

impl Gathering {
    /// Returns the requests whose replies the response needs. Fails only if the message has no usable address.
    pub(crate) fn begin(message: Bytes) -> Result<(Self, Vec<TupleRequest>), BadMessage> {
        let request: KeyRequest = match decode(message.clone(), &KEY_REQUEST, FIELDS_MAX) {
            Ok(request) => request,
            Err(why) => return Ok((Self::of_undecodable(message, why)?, Vec::new())),
        };
        let mut gathering = Self::new(&request)?;
        let requests = match check_request(&request, message.len()) {
            Ok(()) => gathering.split(&request),
            Err(why) => {
                gathering.refuse_all(&why);
                Vec::new()
            }
        };
        gathering.missing_replies = requests.len();
        Ok((gathering, requests))
    }

    fn new(request: &KeyRequest) -> Result<Self, BadMessage> {
        let endpoint = response_endpoint(&request.response_address)?;
        let unanswered = |asked: &KeyTuple| KeyTuple {
            key: asked.key.clone(),
            lattice_type: asked.lattice_type,
            ..KeyTuple::default()
        };
        let response = KeyResponse {
            r#type: request.r#type,
            tuples: request.tuples.iter().map(unanswered).collect(),
            response_id: request.request_id.clone(),
            ..KeyResponse::default()
        };
        Ok(Self { endpoint, response, missing_replies: 0, gathered_bytes: 0 })
    }

    fn of_undecodable(message: Bytes, why: BadMessage) -> Result<Self, BadMessage> {
        let head: KeyRequestHead = salvage(message);
        let request = KeyRequest {
            r#type: head.request_type,
            // Anna's client looks for the error of a put in the first tuple.
            tuples: vec![KeyTuple::default()],
            response_address: head.response_address,
            request_id: head.request_id,
            ..KeyRequest::default()
        };
        let Ok(mut gathering) = Self::new(&request) else { return Err(why) };
        gathering.refuse_all(&why);
        Ok(gathering)
    }

    fn split(&mut self, request: &KeyRequest) -> Vec<TupleRequest> {
        let is_get = request.r#type() == RequestType::Get;
        // The payloads are messages of their own, which share the limit on fields.
        let fields_max = FIELDS_MAX / request.tuples.len().max(1);
        let mut requests = Vec::with_capacity(request.tuples.len());
        for (index, tuple) in request.tuples.iter().enumerate() {
            if is_get && tuple.key == FORMAT_KEY {
                tuples::answer_format(&mut self.response.tuples[index]);
                continue;
            }
            let translated = if tuple.key.is_empty() {
                Err(BadMessage::EmptyKey)
            } else if is_get {
                Ok(Request::Get(tuple.key.clone()))
            } else {
                tuples::write_of(tuple, fields_max)
            };
            match translated {
                Ok(translated) => requests.push((index, translated)),
                Err(why) => self.refuse(index, &why),
            }
        }
        requests
    }

    /// Takes the reply for the tuple with this index.
    pub(crate) fn add(&mut self, index: usize, reply: Reply) {
        let Some(tuple) = self.response.tuples.get_mut(index) else { return };
        self.missing_replies -= 1;
        tuples::answer(tuple, reply);
        let bytes = self.gathered_bytes + tuple.payload.len();
        match check_size("the response", bytes, GATHERED_BYTES_MAX) {
            Ok(()) => self.gathered_bytes = bytes,
            Err(why) => self.refuse(index, &why),
        }
    }

    /// The endpoint of the client, and the id that it has given the request.
    pub(crate) fn sender(&self) -> (&str, &str) {
        (&self.endpoint, &self.response.response_id)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.missing_replies == 0
    }

    pub(crate) fn into_response(self) -> Response {
        Response { endpoint: self.endpoint, body: self.response.encode_to_vec() }
    }

    fn refuse(&mut self, index: usize, why: &BadMessage) {
        if let Some(tuple) = self.response.tuples.get_mut(index) {
            why.log_for(Some(&tuple.key));
            tuple.payload = Bytes::new();
            tuple.set_error(why.anna_error());
        }
    }

    /// Anna's client ignores the error of a response, so each tuple has it, too.
    fn refuse_all(&mut self, why: &BadMessage) {
        why.log_for(self.response.tuples.first().map(|tuple| tuple.key.as_str()));
        let error = why.anna_error();
        self.response.set_error(error);
        self.response.detail = why.to_string();
        self.response.tuples.iter_mut().for_each(|tuple| tuple.set_error(error));
    }
}

/// The size is checked only after decoding, which copies no value, so that the refusal can name the keys.
fn check_request(request: &KeyRequest, message_bytes: usize) -> Result<(), BadMessage> {
    check_size("the message", message_bytes, MESSAGE_BYTES_MAX)?;
    check_size("the request id", request.request_id.len(), REQUEST_ID_BYTES_MAX)?;
    if request.r#type() == RequestType::RtUnspecified {
        return Err(BadMessage::undecodable("it is neither a get nor a put"));
    }
    if request.tuples.len() > TUPLES_MAX {
        return Err(BadMessage::TooMany { what: "keys", max: TUPLES_MAX });
    }
    request.tuples.iter().try_for_each(|tuple| check_size("a key", tuple.key.len(), KEY_BYTES_MAX))
}
