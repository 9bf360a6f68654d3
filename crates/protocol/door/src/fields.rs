//! Counts the fields of a protobuf message before it is decoded.
//!
//! An empty element takes two bytes in the message and fifty times as much in memory, so a limit on the size is not enough.

use bytes::Buf;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// A message up to this size, in bytes, takes at most a few hundred KiB when it is decoded.
const HARMLESS_BYTES: usize = 4 << 10;

/// The fields of a message that hold further messages, by their numbers.
pub struct Nested(pub &'static [(u32, Nested)]);

/// A message without further messages in it.
pub const FLAT: Nested = Nested(&[]);

/// Whether a message and the messages in it have at most `max` fields together. This is also true of a short message, and
/// of a malformed one, which the decoder refuses.
pub fn has_at_most(message: &[u8], nested: &Nested, max: usize) -> bool {
    let mut left = max;
    message.len() <= HARMLESS_BYTES || count(message, nested, &mut left).is_some() || left > 0
}

/// Takes the number of fields from `left`. `None` if none are left, or if the decoder will fail at the same place.
fn count(mut message: &[u8], nested: &Nested, left: &mut usize) -> Option<()> {
    while message.has_remaining() {
        *left = left.checked_sub(1)?;
        let (field, kind) = decode_key(&mut message).ok()?;
        match nested.0.iter().find(|(number, _)| *number == field) {
            Some((_, inner)) if kind == WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                let (element, rest) = message.split_at_checked(length)?;
                count(element, inner, left)?;
                message = rest;
            }
            _ => skip_field(kind, field, &mut message, DecodeContext::default()).ok()?,
        }
    }
    Some(())
}
