//! Reads single fields of a message without decoding the message. This has two uses:
//!
//! - The sidecar can find the reply address in an invalid message, and tell the sender what is wrong.
//! - The sidecar can reject a message that would take too long or too much memory to decode.

use bytes::{Buf, Bytes};
use prost::encoding::{WireType, decode_key, decode_varint};

/// The most fields of a client's message that are read. Decoding this many takes about ten milliseconds.
pub const FIELDS_MAX: usize = 1 << 20;
/// The most fields of a message from another node. The read set of a transaction takes about ten fields for each key.
const PEER_FIELDS_MAX: usize = 1 << 25;
/// A message up to this size, in bytes, is decoded within a millisecond, also with the worst content.
const QUICK_BYTES: usize = 1 << 17;

/// The length-delimited fields of a message, up to the first field that cannot be read.
pub fn fields(mut message: Bytes) -> Vec<(u32, Bytes)> {
    let mut found = Vec::new();
    while found.len() < FIELDS_MAX && message.has_remaining() {
        let Some((tag, field)) = next(&mut message) else {
            break;
        };
        found.extend(field.map(|bytes| (tag, bytes)));
    }
    found
}

/// The number of fields with this number among the first [`FIELDS_MAX`] fields. Stops at the first field that cannot be
/// read.
pub fn count(mut message: Bytes, number: u32) -> usize {
    let tags = std::iter::from_fn(|| next(&mut message)).take(FIELDS_MAX);
    tags.filter(|(tag, _)| *tag == number).count()
}

/// Whether a message has at most `max` fields.
pub fn has_at_most(mut message: Bytes, max: usize) -> bool {
    std::iter::from_fn(|| next(&mut message)).nth(max).is_none()
}

/// Whether a message can be decoded without delaying other clients.
///
/// The limit is [`FIELDS_MAX`] fields, including the fields of the messages in the field `repeated`. Without a limit, a
/// sender could fit one field into every two bytes.
pub fn is_cheap_to_decode(mut message: Bytes, repeated: u32) -> bool {
    if message.len() <= QUICK_BYTES {
        return true;
    }
    let mut left = FIELDS_MAX;
    while let Some((tag, field)) = next(&mut message) {
        let mut within = field.filter(|_| tag == repeated).unwrap_or_default();
        let inner = std::iter::from_fn(|| next(&mut within)).take(left).count();
        match left.checked_sub(inner + 1) {
            Some(less) => left = less,
            None => return false,
        }
    }
    true
}

/// The first field with this number in each message, as text. Reads at most [`FIELDS_MAX`] fields of all messages
/// together.
pub fn first_texts(messages: impl Iterator<Item = Bytes>, number: u32) -> Vec<String> {
    let mut left = FIELDS_MAX;
    let first = |mut message: Bytes| {
        while left > 0 {
            left -= 1;
            match next(&mut message) {
                Some((tag, Some(field))) if tag == number => {
                    return String::from_utf8_lossy(&field).into_owned();
                }
                Some(_) => {}
                None => break,
            }
        }
        String::new()
    };
    messages.map(first).collect()
}

/// The first field with this number, as text. Replaces bytes that are not UTF-8.
pub fn text(fields: &[(u32, Bytes)], number: u32) -> String {
    let field = fields.iter().find(|(tag, _)| *tag == number);
    field.map_or(String::new(), |(_, bytes)| String::from_utf8_lossy(bytes).into_owned())
}

/// The most elements that a repeated field may have, counted over all messages that contain the field.
#[derive(Debug, Clone)]
pub struct FieldLimit {
    field: u32,
    left: usize,
    within: Vec<Self>,
}

impl FieldLimit {
    /// Limits how often the field of this number may occur.
    pub fn new(field: u32, max: usize) -> Self {
        Self { field, left: max, within: Vec::new() }
    }

    /// Adds limits for the repeated fields inside the elements.
    pub fn with(self, within: Vec<Self>) -> Self {
        Self { within, ..self }
    }
}

/// Whether a message keeps to these limits. Check this before decoding: an empty element takes two bytes in the message
/// and about a hundred times as much in memory. If a field cannot be read, the check stops there and leaves the error
/// to the decoder.
pub fn is_within_limits(message: Bytes, limits: &mut [FieldLimit]) -> bool {
    let mut fields_left = PEER_FIELDS_MAX;
    fits_within(message, limits, &mut fields_left)
}

fn fits_within(mut message: Bytes, limits: &mut [FieldLimit], fields_left: &mut usize) -> bool {
    while let Some((field, element)) = next(&mut message) {
        let Some(less) = fields_left.checked_sub(1) else { return false };
        *fields_left = less;
        let Some(limit) = limits.iter_mut().find(|limit| limit.field == field) else { continue };
        let Some(left) = limit.left.checked_sub(1) else { return false };
        limit.left = left;
        if !limit.within.is_empty()
            && let Some(element) = element
            && !fits_within(element, &mut limit.within, fields_left)
        {
            return false;
        }
    }
    true
}

/// Takes the next field out of the message. Returns its number, and its content if the field is length-delimited.
fn next(message: &mut Bytes) -> Option<(u32, Option<Bytes>)> {
    let (tag, wire_type) = decode_key(message).ok()?;
    let skipped = match wire_type {
        WireType::Varint => return decode_varint(message).ok().map(|_| (tag, None)),
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(message).ok()?).ok()?;
            if length > message.remaining() {
                return None;
            }
            return Some((tag, Some(message.split_to(length))));
        }
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        // No known sender uses groups. The fields inside a group are read as if they were outside.
        WireType::StartGroup | WireType::EndGroup => return Some((tag, None)),
    };
    (message.remaining() >= skipped).then(|| message.advance(skipped))?;
    Some((tag, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_takes_long_to_decode_is_noticed() {
        let again = |field: u8, count: usize| [field << 3, 0].repeat(count);
        let within = |inner: &[u8]| {
            let mut message = vec![2 << 3 | 2];
            prost::encoding::encode_varint(inner.len() as u64, &mut message);
            [&message, inner].concat()
        };
        let large = within(&vec![0xff; 9 << 20]);
        for (message, is_cheap) in [
            (again(4, FIELDS_MAX), true),
            (again(4, FIELDS_MAX + 1), false),
            (within(&again(1, FIELDS_MAX - 1)), true),
            (within(&again(1, FIELDS_MAX)), false),
            (within(&again(1, FIELDS_MAX / 2)).repeat(2), false),
            (large, true),
        ] {
            assert_eq!(is_cheap_to_decode(message.into(), 2), is_cheap);
        }
        assert!(has_at_most(again(1, 3).into(), 3) && !has_at_most(again(1, 4).into(), 3));
    }
}
