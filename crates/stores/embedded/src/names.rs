//! The keys of versions in the engine, called *names*. All versions of one user key are next to each other,
//! oldest first.
//!
//! ```text
//! name = key_len:u16 key timestamp:u64 attempt        (numbers big endian)
//! ```
//!
//! The length comes first, because a user key may contain any character and may be the beginning of another
//! key.

use aft_core::{AttemptId, Key, Timestamp, Version};
use aft_storage::StorageError;

/// The beginning that the names of all versions of a key share.
pub(super) fn versions_of(key: &Key) -> Vec<u8> {
    let key = key.as_str().as_bytes();
    // Keys are at most 32 KiB long, so the length always fits.
    let length = u16::try_from(key.len()).unwrap_or(u16::MAX);
    [&length.to_be_bytes(), key].concat()
}

/// The smallest possible name of a key with this length that is not before `text`.
pub(super) fn of_length(length: usize, text: &str) -> Vec<u8> {
    let length = u16::try_from(length).unwrap_or(u16::MAX);
    [&length.to_be_bytes(), text.as_bytes()].concat()
}

/// A name behind those of all keys with this length that are less than `end`, and before the names of the other keys with this
/// length. Without `end`, the name is behind all keys with this length.
pub(super) fn below(length: usize, end: Option<&str>) -> Vec<u8> {
    let mut name = of_length(length, end.unwrap_or_default());
    // A key that is the beginning of `end` is less than `end`, with any timestamp behind the key in a name.
    if end.is_none_or(|end| end.len() > length) {
        name.truncate(size_of::<u16>() + length);
        name.extend([u8::MAX; size_of::<u64>() + 1]);
    }
    name
}

/// A name behind all versions of a key, and before those of the next key.
pub(super) fn behind(key: &Key) -> Vec<u8> {
    let mut name = versions_of(key);
    // No attempt begins with this byte.
    name.extend([u8::MAX; size_of::<u64>() + 1]);
    name
}

/// The name of one version.
pub(super) fn version(key: &Key, version: &Version) -> Vec<u8> {
    let mut name = versions_of(key);
    name.extend(version.timestamp.0.to_be_bytes());
    name.extend(version.writer.as_str().as_bytes());
    name
}

/// Decodes a name into the user key and the version.
pub(super) fn parse_version(name: &[u8]) -> Result<(Key, Version), StorageError> {
    parse(name).ok_or_else(|| {
        StorageError::Damaged(format!(
            "{:?} is not the name of a version",
            name.escape_ascii().to_string()
        ))
    })
}

fn parse(name: &[u8]) -> Option<(Key, Version)> {
    let (length, rest) = name.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
    let (timestamp, writer) = rest.split_first_chunk()?;
    let key = Key::parse(std::str::from_utf8(key).ok()?).ok()?;
    let writer = AttemptId::parse(std::str::from_utf8(writer).ok()?).ok()?;
    Some((key, Version { timestamp: Timestamp(u64::from_be_bytes(*timestamp)), writer }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    prop_compose! {
        fn versions()(key in "[a/\\x00é]{1,9}", timestamp: u64, writer in "[a-z]{1,4}") -> (Key, Version) {
            let writer = AttemptId::parse(&writer).unwrap();
            (Key::parse(&key).unwrap(), Version { timestamp: Timestamp(timestamp), writer })
        }
    }

    proptest! {
        #[test]
        fn names_are_read_back_and_ordered_as_versions_are(one in versions(), other in versions()) {
            let name = version(&one.0, &one.1);
            prop_assert_eq!(parse_version(&name).unwrap(), one.clone());
            prop_assert!(name.starts_with(&versions_of(&one.0)));
            let same = version(&one.0, &other.1);
            prop_assert_eq!(name.cmp(&same), one.1.cmp(&other.1));
            if one.0 != other.0 {
                prop_assert!(!name.starts_with(&versions_of(&other.0)));
            }
        }
    }
}
