//! Ranges of keys, in the order of their bytes.

use super::Key;
use super::key::RESULTS;

/// The keys that begin with a prefix and follow a given key. Keys are ordered by their bytes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyRange {
    /// The first characters of the keys. Empty for all keys.
    pub prefix: String,
    /// The range begins after this key. `None`: the range begins with the first key that has the prefix.
    pub after: Option<Key>,
    /// The last key that can be in the range. `None`: the range ends with the last key that has the prefix.
    pub up_to: Option<Key>,
}

impl KeyRange {
    /// Whether a key is in this range.
    pub fn contains(&self, key: &Key) -> bool {
        key.as_str().starts_with(&self.prefix)
            && self.after.as_ref().is_none_or(|after| key > after)
            && self.up_to.as_ref().is_none_or(|up_to| key <= up_to)
    }

    /// The text from which an ordered store starts to look for keys of this range. The key `after` itself may follow.
    pub fn start(&self) -> &str {
        let after = self.after.as_ref().map_or("", Key::as_str);
        after.max(&self.prefix)
    }

    /// The text below which an ordered store starts to look for the greatest keys of this range that are less than `before`.
    /// `None`: the store starts with its greatest key.
    pub fn end(&self, before: Option<&Key>) -> Option<String> {
        // No text lies between a key and the same key with a further NUL.
        let behind_last = self.up_to.as_ref().map(|up_to| format!("{up_to}\0"));
        let ends = [behind_all_with(&self.prefix), behind_last, before.map(Key::to_string)];
        ends.into_iter().flatten().min()
    }

    /// Whether the range has only keys of [results](Key::is_result).
    pub(crate) fn is_of_results(&self) -> bool {
        self.prefix.starts_with(RESULTS)
    }

    /// Whether a listing of the range shows if `key` has a value. A listing of users' keys may pass over results.
    pub(crate) fn shows(&self, key: &Key) -> bool {
        self.contains(key) && (self.is_of_results() || !key.is_result())
    }
}

/// The least text that is greater than all texts with this prefix, if there is one.
fn behind_all_with(prefix: &str) -> Option<String> {
    let mut text = prefix.trim_end_matches(char::MAX).to_owned();
    let next = (text.pop()?..=char::MAX).nth(1)?;
    text.push(next);
    Some(text)
}
