//! What the JSON documents share: lists that are counted while they are decoded, bytes in base64, and large responses.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;

use aft_api::ErrorCode;
use aft_api::v1::TransactResponse;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use serde::de::{self, DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use crate::error::Error;

/// How many items the lists of a document may have beside keys and steps: session tokens and nodes.
const OTHER_ITEMS_MAX: usize = 2_048;
/// The most bytes of names and numbers in one entry of a response.
const ENTRY_BYTES: usize = 128;
/// The longest string that is no value, in bytes: more than the longest key, with each of its bytes escaped.
const STRING_BYTES_MAX: usize = 256 << 10;
/// The longest token that a sidecar makes, in bytes.
const TOKEN_BYTES_MAX: usize = 4 << 20;
/// The members that hold values.
const VALUE_NAMES: [&[u8]; 4] = [b"value", b"text", b"json", b"payload"];

thread_local! {
    /// How many more items the document may have that this thread decodes. `None` after one too many.
    static ITEMS_LEFT: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Decodes a document. The door checks the exact limits; this one bounds the memory on the way there.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8], keys_max: usize) -> Result<T, Error> {
    if body.len() > STRING_BYTES_MAX && has_long_string(body) {
        let why = format!(
            "the body has a string of more than {STRING_BYTES_MAX} bytes that is no value and no token"
        );
        return Err(Error::invalid("bad_body", why));
    }
    // Each key may be in a step of its own.
    ITEMS_LEFT.set(Some(keys_max.saturating_mul(2).saturating_add(OTHER_ITEMS_MAX)));
    serde_json::from_slice(body).map_err(|why| match ITEMS_LEFT.get() {
        Some(_) => Error::invalid("bad_body", format_args!("the body: {why}")),
        None => {
            let why = format!("the request has more than {keys_max} keys or steps (keys-max)");
            Error::new(ErrorCode::TooLarge, "too_many_keys", why)
        }
    })
}

/// Whether a string outside of the values is too long. The JSON library quotes a string of the wrong type in its error, with up
/// to six bytes for each byte.
fn has_long_string(mut rest: &[u8]) -> bool {
    let mut depth = 0_usize;
    // Inside of a member whose strings may be longer: the depth of that member, and its limit.
    let mut exception: Option<(usize, usize)> = None;
    while let Some((byte, after)) = rest.split_first() {
        rest = after;
        match byte {
            b'{' | b'[' => depth += 1,
            b'}' | b']' | b',' => {
                exception.take_if(|(of_member, _)| *of_member == depth);
                depth = depth.saturating_sub(usize::from(*byte != b','));
            }
            b'"' => {
                let (string, after) = split_string(rest);
                rest = after;
                if string.len() > exception.map_or(STRING_BYTES_MAX, |(_, limit)| limit) {
                    return true;
                }
                if exception.is_none() && rest.trim_ascii_start().starts_with(b":") {
                    exception = longer_limit_in(string).map(|limit| (depth, limit));
                }
            }
            _ => {}
        }
    }
    false
}

/// The most bytes of the strings in a member that holds a value or tokens.
fn longer_limit_in(member: &[u8]) -> Option<usize> {
    match member {
        b"tokens" => Some(TOKEN_BYTES_MAX),
        _ => VALUE_NAMES.contains(&member).then_some(usize::MAX),
    }
}

/// What comes before and after the quote that ends a string.
fn split_string(text: &[u8]) -> (&[u8], &[u8]) {
    let mut end = 0;
    while let Some(byte) = text.get(end).filter(|byte| **byte != b'"') {
        end += if *byte == b'\\' { 2 } else { 1 };
    }
    (text.get(..end).unwrap_or(text), text.get(end + 1..).unwrap_or_default())
}

/// Deserializes a list. Each list of a request needs this function.
pub(super) fn counted<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    struct Items<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Items<T> {
        type Value = Vec<T>;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
            let mut items = Vec::new();
            while let Some(item) = list.next_element()? {
                let left = ITEMS_LEFT.get().and_then(|left| left.checked_sub(1));
                ITEMS_LEFT.set(left);
                left.ok_or_else(|| de::Error::custom("too many items"))?;
                items.push(item);
            }
            Ok(items)
        }
    }

    deserializer.deserialize_seq(Items(PhantomData))
}

/// The bytes of a value. In JSON, they are in base64 with the standard alphabet and padding.
#[derive(Debug, Clone, ToSchema)]
#[schema(value_type = String, content_encoding = "base64", example = "aGVsbG8=")]
pub(super) struct Base64(pub(super) Bytes);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&base64::display::Base64Display::new(&self.0, &BASE64_STANDARD))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
        let wrong = |why| de::Error::custom(format!("a value is not base64: {why}"));
        bytes.map(|bytes| Self(bytes.into())).map_err(wrong)
    }
}

/// Whether a member can be left out of a response.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// An upper bound of the bytes that the results of a reply take in JSON. With `may_be_text`, values may be strings.
pub(super) fn bytes_of(reply: &TransactResponse, may_be_text: bool) -> usize {
    // No text needs more than two bytes for one, because values with other control characters stay in base64.
    let of_value = |value: &Bytes| value.len().div_ceil(3) * if may_be_text { 6 } else { 4 };
    let of_text = |text: &str| text.len() + 5 * text.bytes().filter(needs_escape).count();
    let entries = reply.results.iter().flat_map(|result| &result.entries).map(|entry| {
        let value = entry.value.as_ref().map_or(0, of_value);
        ENTRY_BYTES + of_text(&entry.key) + of_text(&entry.content_type) + value
    });
    let results = reply.results.iter().map(|result| {
        ENTRY_BYTES + of_text(&result.next) + result.total.len() + result.message_id.len()
    });
    let messages = reply.results.iter().flat_map(|result| &result.messages).map(|it| {
        let texts = [&it.id, &it.key, &it.receipt, &it.consumer, &it.idempotency_key]
            .map(|text| of_text(text));
        let history = it.history.iter().map(|past| of_text(&past.host) + of_text(&past.error));
        let objects = (1 + it.history.len()) * ENTRY_BYTES;
        objects + texts.into_iter().chain(history).sum::<usize>() + of_value(&it.payload)
    });
    let groups = reply.results.iter().flat_map(|result| &result.groups).map(|it| {
        4 * ENTRY_BYTES + of_text(&it.topic) + of_text(&it.group) + of_text(&it.dead_letter_topic)
    });
    let stored = reply.result.as_ref().map_or(0, |result| of_value(&result.value));
    let warnings = reply
        .warnings
        .iter()
        .map(|warning| ENTRY_BYTES + of_text(&warning.detail) + of_text(&warning.key));
    let lists: usize = entries.chain(results).chain(messages).chain(groups).chain(warnings).sum();
    lists + stored + reply.next_token.len() + 8 * ENTRY_BYTES
}

fn needs_escape(byte: &u8) -> bool {
    matches!(byte, ..b' ' | b'"' | b'\\')
}

/// A response of about `bytes` bytes. A buffer that grew would take twice as many.
pub(super) fn response(document: &impl Serialize, bytes: usize) -> Response {
    let mut body = Vec::with_capacity(bytes);
    match serde_json::to_writer(&mut body, document) {
        Ok(()) => ([(CONTENT_TYPE, "application/json")], body).into_response(),
        Err(why) => {
            super::Problem::from(Error::new(ErrorCode::Internal, "bad_reply", why)).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_and_tokens_may_be_long() {
        let long = "\\\"".repeat(STRING_BYTES_MAX);
        for (document, is_refused) in [
            (r#"{"changes": [{"key": "a", "value" : "LONG"}, {"text": "LONG"}]}"#, false),
            (r#"{"json": {"a": [1, "]"], "LONG": "LONG"}}"#, false),
            (r#"{"json": {"a": 1}, "key": "LONG"}"#, true),
            (r#"{"steps": [{"value": ""}, "LONG"]}"#, true),
            (r#"{"keys": ["value", "LONG"]}"#, true),
            (r#"{"resume": {"tokens": ["LONG", "LONG"]}}"#, false),
            (r#"{"resume": {"tokens": [], "session": ["LONG"]}}"#, true),
            (r#"{"reserved": "LONG"#, true),
        ] {
            let body = document.replace("LONG", &long);
            assert_eq!(has_long_string(body.as_bytes()), is_refused, "{document}");
        }
    }
}
