//! The name of a transaction id: its escaped form in messages and in the names of stored objects, where not every
//! character is allowed.
//!
//! ASCII letters, digits, `_`, `:` and `-` stay as they are. Every other byte becomes `=` and two upper-case
//! hexadecimal digits: `evt.1` becomes `evt=2E1`. A name that would be longer than [`NAME_BYTES_MAX`] is cut, and ends
//! in `=x` and the SHA-256 hash of the id. So two ids never have the same name, and an id without special characters is
//! its own name.

use std::fmt::Write;

use sha2::{Digest, Sha256};

use super::NAME_BYTES_MAX;

/// The first character of an escaped byte.
pub(super) const ESCAPE: char = '=';
/// Follows [`ESCAPE`] before a hash. This character is not a hexadecimal digit.
const HASHED: char = 'x';
const HASH_DIGITS: usize = 64;
/// Most bytes of the readable part of a name that ends in a hash.
const READABLE_BYTES_MAX: usize = 48;

/// Whether a byte stays as it is in a name.
pub(super) fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b':' | b'-')
}

/// The name of an id.
pub(super) fn of(id: &str) -> String {
    if id.len() <= NAME_BYTES_MAX && id.bytes().all(is_plain) {
        return id.to_owned();
    }
    let mut name = String::with_capacity(id.len());
    let mut readable = 0;
    for byte in id.bytes() {
        if is_plain(byte) {
            name.push(char::from(byte));
        } else {
            // Writing to a string does not fail.
            let _ = write!(name, "{ESCAPE}{byte:02X}");
        }
        if name.len() <= READABLE_BYTES_MAX {
            readable = name.len();
        }
    }
    if name.len() > NAME_BYTES_MAX {
        name.truncate(readable);
        name.extend([ESCAPE, HASHED]);
        for byte in Sha256::digest(id.as_bytes()) {
            let _ = write!(name, "{byte:02x}");
        }
    }
    name
}

/// Whether a text is a valid name.
pub(super) fn is_name(text: &str) -> bool {
    if text.bytes().all(is_plain) {
        return true;
    }
    let Some((readable, hash)) = text.rsplit_once([HASHED]) else {
        return unescape(text).is_some();
    };
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    match readable.strip_suffix(ESCAPE) {
        Some(readable) if hash.len() == HASH_DIGITS && hash.bytes().all(is_digit) => {
            unescape(readable).is_some()
        }
        _ => unescape(text).is_some(),
    }
}

/// Decodes a name. None if the text ends in a hash or is not escaped in the only valid way.
pub(super) fn unescape(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        if is_plain(byte) {
            bytes.push(byte);
            continue;
        }
        if char::from(byte) != ESCAPE {
            return None;
        }
        let escaped = digit(rest.next()?)? << 4 | digit(rest.next()?)?;
        if is_plain(escaped) {
            return None;
        }
        bytes.push(escaped);
    }
    Some(bytes)
}

fn digit(byte: u8) -> Option<u8> {
    match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'A'..=b'F' => Some(byte - b'A' + 10),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_ids_are_called_as_they_are() {
        for id in ["order-17", "a:b_c", "0192d4e0-7b1a-7c3f-8a11-2b3c4d5e6f70"] {
            assert_eq!(of(id), id);
        }
        assert_eq!(of(&"x".repeat(NAME_BYTES_MAX)), "x".repeat(NAME_BYTES_MAX));
    }

    #[test]
    fn everything_else_is_escaped() {
        assert_eq!(of("evt.1"), "evt=2E1");
        assert_eq!(of("a~b|c/d=e\0"), "a=7Eb=7Cc=2Fd=3De=00");
        assert_eq!(of("é"), "=C3=A9");
        assert_eq!(unescape("evt=2E1"), Some(b"evt.1".to_vec()));
    }

    #[test]
    fn a_long_name_begins_as_its_id_and_ends_in_a_hash() {
        let id = "é".repeat(128);
        let name = of(&id);
        assert!(name.starts_with("=C3=A9=C3=A9") && name.len() <= NAME_BYTES_MAX, "{name}");
        assert!(is_name(&name) && unescape(&name).is_none());
        // An id whose text is the name of another id has a different name.
        assert_ne!(of(&name), name);
        assert!(!is_name("=x12") && !is_name(&name[..name.len() - 1]));
        let looks_hashed = format!("x{}", "a".repeat(HASH_DIGITS));
        assert!(is_name(&looks_hashed));
    }
}
