//! The content types of values.
//!
//! A value is the same bytes for all clients, so its content type is stored apart: under a key of its own, in the same
//! transaction. Each other write of the value deletes that key. A node that has not heard of the
//! type yet does not. Therefore the type is stored with a checksum of the value, and counts only for that value.

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::failure::{invalid, too_large};
use aft_api::reserved::{self, TYPES};
use aft_api::v1::Failure;
use aft_core::key::KEY_BYTES_MAX;
use aft_core::{AttemptId, Key};
use aft_node::{Lifetime, NewValue, Node, Now};

/// The length of a checksum in hexadecimal digits.
const CHECKSUM_DIGITS: usize = 16;
/// The longest content type, in bytes.
const TYPE_BYTES_MAX: usize = 1_024;

/// The key of a key's type. `None` if there is no room for it: such a key has no type.
pub(crate) fn key_of(key: &Key) -> Option<Key> {
    Key::parse(&[TYPES, key.as_str()].concat()).ok()
}

/// The key and the record that store the type of a value. `None` for an empty type.
pub(crate) fn record(key: &Key, kind: &str, value: &[u8]) -> Result<Option<(Key, Bytes)>, Failure> {
    if kind.is_empty() {
        return Ok(None);
    }
    if kind.len() > TYPE_BYTES_MAX {
        let why = format!("the Content-Type has more than {TYPE_BYTES_MAX} bytes");
        return Err(too_large("content_type", why));
    }
    if kind.bytes().any(|byte| byte.is_ascii_control() && byte != b'\t') {
        return Err(invalid("content_type", "the Content-Type has a control character"));
    }
    let key = key_of(key).ok_or_else(|| {
        let max = KEY_BYTES_MAX - TYPES.len();
        let why = format!("the value of a key of more than {max} bytes cannot have a Content-Type");
        too_large("content_type", why)
    })?;
    Ok(Some((key, (checksum(value) + kind).into())))
}

/// The type in a record, if the record was written for this value.
pub(crate) fn parse(record: &[u8], value: &[u8]) -> Option<String> {
    let (of_value, kind) = record.split_at_checked(CHECKSUM_DIGITS)?;
    (of_value == checksum(value).as_bytes()).then(|| String::from_utf8_lossy(kind).into_owned())
}

fn checksum(value: &[u8]) -> String {
    format!("{:0CHECKSUM_DIGITS$x}", xxh3_64(value))
}

/// Adds to a put the deletion of each type whose value it replaces. The store is not asked: if the node has evicted keys, only
/// a deletion pays for a type that may exist.
pub(crate) fn end_with_values(
    now: Now,
    node: &Node,
    txn: Option<&AttemptId>,
    writes: &mut Vec<(Key, NewValue)>,
) {
    // Whether the type of a key ends. The type of a new value follows that value.
    let mut ends = BTreeMap::new();
    for (key, new) in writes.iter() {
        if key.as_str().starts_with(TYPES) {
            ends.insert(key.clone(), false);
        } else if let Some(of_type) =
            key_of(key).filter(|_| reserved::prefix_of(key.as_str()).is_none())
        {
            let is_deleted = new.lifetime == Lifetime::Ended;
            if ends.contains_key(&of_type)
                || node.has_value(now, txn, &of_type).unwrap_or(is_deleted)
            {
                ends.insert(of_type, true);
            }
        }
    }
    let own = writes.len();
    writes.extend(
        ends.into_iter().filter(|(_, ends)| *ends).map(|(key, _)| (key, NewValue::DELETION)),
    );
    if writes.len() > own && node.has_room(txn, writes).is_err() {
        writes.truncate(own);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_counts_only_for_its_value() {
        let key = Key::parse("k").unwrap();
        let (_, stored) = record(&key, "image/png", b"pixels").unwrap().unwrap();
        assert_eq!(parse(&stored, b"pixels").as_deref(), Some("image/png"));
        for (record, value) in [(&stored[..], &b"text"[..]), (b"", b""), (b"0123", b"")] {
            assert_eq!(parse(record, value), None);
        }
    }

    #[test]
    fn a_long_key_is_written_without_a_type() {
        let long = Key::parse(&"k".repeat(KEY_BYTES_MAX)).unwrap();
        assert_eq!(record(&long, "", b"value"), Ok(None));
        assert_eq!(record(&long, "text/plain", b"value").unwrap_err().code, "TOO_LARGE");
    }
}
