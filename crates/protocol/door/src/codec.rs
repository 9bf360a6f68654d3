//! The bytes of requests and replies.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use crate::config::NAMES_MAX;
use crate::failure::{invalid, too_large};
use crate::fields::{FLAT, Nested, has_at_most};
use aft_api::v1::{Entry, Failure, StepResult, TransactRequest, TransactResponse};

/// A request has at most this many fields for each key.
const FIELDS_PER_KEY: usize = 12;
/// Values of at least this size, in bytes, become a part of the reply without a copy.
pub(crate) const SHARED_BYTES_MIN: usize = 16 << 10;

const PUT: Nested = Nested(&[(1, FLAT)]);
const CHECK: Nested = Nested(&[(2, FLAT), (3, FLAT)]);
const STEP: Nested = Nested(&[(1, FLAT), (3, PUT), (4, CHECK), (7, FLAT), (23, FLAT)]);
const REQUEST: Nested = Nested(&[(3, STEP), (4, FLAT), (22, FLAT), (24, FLAT)]);

/// Decodes a request, after [counting its fields](crate::fields).
///
/// # Errors
/// If the bytes are no request, or have more fields than a request with `keys_max` keys.
pub fn decode(bytes: Bytes, keys_max: usize) -> Result<TransactRequest, Failure> {
    let fields_max = keys_max.saturating_mul(FIELDS_PER_KEY).saturating_add(4 * NAMES_MAX);
    if !has_at_most(&bytes, &REQUEST, fields_max) {
        let why = format!("the request has more parts than {keys_max} keys need (keys-max)");
        return Err(too_large("too_many_keys", why));
    }
    TransactRequest::decode(bytes).map_err(|why| {
        invalid("undecodable", format!("the message is not a valid TransactRequest: {why}"))
    })
}

/// Encodes a reply in parts. Every second part is a large value, which is not copied.
pub fn encode(mut response: TransactResponse) -> Vec<Bytes> {
    let has_large = |result: &StepResult| result.entries.iter().any(is_large);
    if !response.results.iter().any(has_large) {
        return vec![response.encode_to_vec().into()];
    }
    // The fields of a protobuf message may come in any order.
    let results = std::mem::take(&mut response.results);
    let (mut parts, mut buffer) = (Vec::new(), response.encode_to_vec());
    for mut result in results {
        begin_nested(3, result.encoded_len(), &mut buffer);
        for mut entry in std::mem::take(&mut result.entries) {
            begin_nested(1, entry.encoded_len(), &mut buffer);
            let large = if is_large(&entry) { entry.value.take() } else { None };
            entry.encode_raw(&mut buffer);
            if let Some(value) = large {
                begin_nested(2, value.len(), &mut buffer);
                parts.extend([std::mem::take(&mut buffer).into(), value]);
            }
        }
        result.encode_raw(&mut buffer);
    }
    parts.push(buffer.into());
    parts
}

fn is_large(entry: &Entry) -> bool {
    entry.value.as_ref().is_some_and(|value| value.len() >= SHARED_BYTES_MIN)
}

fn begin_nested(field: u32, length: usize, buffer: &mut Vec<u8>) {
    buffer.reserve(1 + encoded_len_varint(length as u64));
    encode_key(field, WireType::LengthDelimited, buffer);
    encode_varint(length as u64, buffer);
}

#[cfg(test)]
mod tests {
    use super::*;
    use aft_api::v1::{Change, Put, Step, step};

    #[test]
    fn large_values_are_not_copied() {
        let large = Bytes::from(vec![7; 100_000]);
        let entry = |value: &Bytes| Entry {
            key: "k".into(),
            value: Some(value.clone()),
            expires_ms: 5,
            ..Entry::default()
        };
        let entries = vec![entry(&large), Entry::default(), entry(&Bytes::new()), entry(&large)];
        let page = StepResult { entries, next: "n".into(), ..StepResult::default() };
        let results = vec![StepResult::default(), page.clone(), page];
        let response = TransactResponse { results, id: "i".into(), ..TransactResponse::default() };
        let parts = encode(response.clone());
        assert_eq!(parts.iter().filter(|part| part.as_ptr() == large.as_ptr()).count(), 4);
        assert_eq!(TransactResponse::decode(&parts.concat()[..]), Ok(response));
    }

    #[test]
    fn empty_elements_are_counted_before_they_are_decoded() {
        let request = |changes: usize| {
            let put = step::Step::Put(Put { changes: vec![Change::default(); changes] });
            let steps = vec![Step { step: Some(put) }];
            TransactRequest { steps, ..TransactRequest::default() }.encode_to_vec()
        };
        assert!(decode(request(3_000).into(), 100).is_ok());
        assert_eq!(decode(request(30_000).into(), 100).unwrap_err().code, "TOO_LARGE");
        // An unknown field that is an empty group.
        let behind_group = [&[0xA3, 0x06, 0xA4, 0x06], &request(30_000)[..]].concat();
        assert_eq!(decode(behind_group.into(), 100).unwrap_err().code, "TOO_LARGE");
        assert_eq!(decode(vec![0xFF; 9_000].into(), 100).unwrap_err().reason, "undecodable");
    }
}
