//! How the tables name versions, and how they order keys.

use bytes::Bytes;
use sha2::{Digest, Sha256};

use aft_core::{AttemptId, Key, KeyRange, Version};
use aft_storage::StorageError;

/// Longest key that the tables hold as it is, in bytes. An entry of an index has at most about 2700 bytes.
const KEY_BYTES_MAX: usize = 1000;
/// Begins the name of a longer key. No text in UTF-8 contains this byte.
const HASHED: u8 = 0xff;

/// A version as the tables name it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredVersion {
    /// The name of the key; see [`key`].
    pub key: Bytes,
    /// Timestamp of the commit in nanoseconds since the Unix epoch.
    pub timestamp: i64,
    /// The attempt that committed.
    pub attempt: AttemptId,
}

impl StoredVersion {
    /// The name of a key's version.
    pub fn of(key: &Key, version: &Version) -> Self {
        Self {
            key: self::key(key),
            // No version has a greater timestamp, so a negative number names no version.
            timestamp: version.timestamp.0.cast_signed(),
            attempt: version.writer.clone(),
        }
    }
}

/// The name of a key: the key itself, or the SHA-256 hash of a long key.
pub fn key(key: &Key) -> Bytes {
    let text = key.as_str().as_bytes();
    if !is_long(key) {
        return Bytes::copy_from_slice(text);
    }
    let mut name = vec![HASHED];
    name.extend_from_slice(&Sha256::digest(text));
    name.into()
}

/// The key with this text, which the store has returned.
pub(crate) fn parse(text: Bytes) -> Result<Key, StorageError> {
    let damaged = |why: String| StorageError::Damaged(format!("a stored key: {why}"));
    let text = std::str::from_utf8(&text).map_err(|error| damaged(error.to_string()))?;
    Key::parse(text).map_err(|error| damaged(error.to_string()))
}

/// Whether a hash names the key.
pub fn is_long(key: &Key) -> bool {
    key.as_str().len() > KEY_BYTES_MAX
}

/// The keys from one text to before another one, in the order of their bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TextRange {
    /// The range begins with this text.
    pub start: Bytes,
    /// The range ends before this text.
    pub end: Bytes,
}

impl TextRange {
    /// The same keys as in `range`.
    pub fn of(range: &KeyRange) -> Self {
        // No text lies between a key and the same key with a further byte 0.
        let behind = |key: &Key| Bytes::from([key.as_str().as_bytes(), &[0]].concat());
        let prefix = Bytes::copy_from_slice(range.prefix.as_bytes());
        let mut behind_prefix = prefix.to_vec();
        match behind_prefix.last_mut() {
            // No byte of a text is the greatest one.
            Some(last) => *last += 1,
            None => behind_prefix.push(HASHED),
        }
        let (after, up_to) = (range.after.as_ref().map(behind), range.up_to.as_ref().map(behind));
        let end = Bytes::from(behind_prefix);
        Self {
            start: after.map_or(prefix.clone(), |after| after.max(prefix)),
            end: up_to.map_or(end.clone(), |up_to| up_to.min(end)),
        }
    }

    /// The keys of this range that are less than `before`.
    #[must_use]
    pub fn below(mut self, before: Option<&Key>) -> Self {
        if let Some(before) = before {
            self.end = self.end.min(Bytes::copy_from_slice(before.as_str().as_bytes()));
        }
        self
    }

    /// Whether a whole key is in this range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && self.end > key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_have_short_names_of_their_own() {
        let named = |text: &str| key(&Key::parse(text).expect("a key"));
        let longest = "é".repeat(KEY_BYTES_MAX / 2);
        assert_eq!(named(&longest), longest.as_bytes());
        let [one, other] = [format!("{longest}a"), format!("{longest}b")].map(|text| named(&text));
        assert_ne!(one, other);
        assert_eq!(one.len(), 33);
        assert!(std::str::from_utf8(&one).is_err(), "no key has this name");
    }

    #[test]
    fn a_text_range_has_the_same_keys() {
        let texts = ["a", "a\0", "a/", "a/b", "ab", "b", "ü", "ü\0", "ü/", "ý", "\u{10ffff}"];
        let keys: Vec<_> = texts.iter().map(|text| Key::parse(text).expect("a key")).collect();
        let places = || std::iter::once(None).chain(keys.iter().cloned().map(Some));
        for prefix in ["", "a", "a/", "ü", "\u{10ffff}"] {
            for (after, up_to) in
                places().flat_map(|one| places().map(move |two| (one.clone(), two)))
            {
                let range = KeyRange { prefix: prefix.to_owned(), after, up_to };
                let text_range = TextRange::of(&range);
                for key in &keys {
                    let found = text_range.contains(key.as_str().as_bytes());
                    assert_eq!(found, range.contains(key), "{key:?} in {range:?}");
                }
            }
        }
    }
}
