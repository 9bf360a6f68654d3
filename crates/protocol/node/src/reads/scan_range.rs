//! The keys that a scan lists, and their order.
//!
//! Read sets, guards and messages between nodes know only the [`KeyRange`], which excludes its lower bound and includes its
//! upper bound. A scan also needs the opposite bounds. So its range is split into up to three `KeyRange`s with exactly its keys.

use std::cmp::Ordering;

use aft_core::{Key, KeyRange, ReadSet, VersionIndex};
use aft_storage::{Direction, KeyPage, PageRequest};

use crate::StoreRequest;

/// A range of keys with a direction. The bounds mean the same in both directions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScanRange {
    keys: KeyRange,
    /// All keys are less than this one.
    before: Option<Key>,
    /// No key is less than this one. Only the end of a page in reverse sets it.
    down_to: Option<Key>,
    reverse: bool,
}

impl From<KeyRange> for ScanRange {
    fn from(keys: KeyRange) -> Self {
        Self::new(keys, None, false)
    }
}

impl ScanRange {
    /// The keys of a range that are less than `before`. With `reverse`, the greatest key comes first.
    pub fn new(keys: KeyRange, before: Option<Key>, reverse: bool) -> Self {
        Self { keys, before, down_to: None, reverse }
    }

    /// The first characters of all keys.
    pub fn prefix(&self) -> &str {
        &self.keys.prefix
    }

    /// Whether the greatest key comes first.
    pub fn is_reverse(&self) -> bool {
        self.reverse
    }

    /// Whether a key is in this range.
    pub fn contains(&self, key: &Key) -> bool {
        self.keys.contains(key)
            && self.before.as_ref().is_none_or(|before| key < before)
            && self.down_to.as_ref().is_none_or(|down_to| key >= down_to)
    }

    /// Compares two keys in the direction of the scan.
    pub fn order(&self, one: &Key, other: &Key) -> Ordering {
        if self.reverse { other.cmp(one) } else { one.cmp(other) }
    }

    /// Whether an earlier page of the same listing may have had this key.
    pub(super) fn has_left_behind(&self, key: &Key) -> bool {
        let start = if self.reverse { &self.before } else { &self.keys.after };
        let is_behind = start.as_ref().is_some_and(|start| self.order(key, start).is_le());
        is_behind && key.as_str().starts_with(self.prefix())
    }

    /// Leaves only the keys that the scan reaches after `last`.
    pub fn continue_behind(&mut self, last: Key) {
        if self.reverse {
            self.before = Some(last);
        } else {
            self.keys.after = Some(last);
        }
    }

    /// Drops the keys that the scan reaches after `last`, which is a key of the range.
    pub fn end_at(&mut self, last: Key) {
        if self.reverse {
            self.down_to = Some(last);
        } else {
            self.keys.up_to = Some(last);
            self.before = None;
        }
    }

    /// Whether `keys`, which are in the order of the scan, include `key`.
    pub(super) fn is_among(&self, keys: &[Key], key: &Key) -> bool {
        keys.binary_search_by(|other| self.order(other, key)).is_ok()
    }

    /// The first keys that the index lists, at most `max`. `None` if the index cannot list them. The page may end with `before`.
    pub(super) fn page_of(&self, index: &VersionIndex, max: usize) -> Option<KeyPage> {
        let (keys, end) = match self.reverse {
            true => index.last_keys(&self.keys, self.before.as_ref(), max),
            false => index.first_keys(&self.including_before(), max),
        }?;
        Some(KeyPage { keys, end })
    }

    /// Asks the store for the same page.
    pub(super) fn request(self, max: usize) -> StoreRequest {
        match self.reverse {
            true => StoreRequest::LastKeys(self.keys, self.before, max),
            false => StoreRequest::Keys(self.including_before(), max),
        }
    }

    /// The same with the latest versions, and with values of at most `bytes_max` in all.
    pub(super) fn request_with_versions(self, keys_max: usize, bytes_max: usize) -> StoreRequest {
        let (range, direction) = match self.reverse {
            true => (self.keys, Direction::Descending(self.before)),
            false => (self.including_before(), Direction::Ascending),
        };
        StoreRequest::ReadPage(PageRequest { range, direction, keys_max, bytes_max })
    }

    /// Removes the key `before` from the end of a page.
    pub(super) fn trim(&self, page: &mut KeyPage) {
        page.end |= page.keys.pop_if(|last| self.before.as_ref() == Some(&*last)).is_some();
    }

    fn including_before(&self) -> KeyRange {
        let up_to = self.keys.up_to.iter().chain(&self.before).min().cloned();
        KeyRange { up_to, ..self.keys.clone() }
    }

    /// Ranges that together have the same keys.
    pub(crate) fn parts(&self) -> Vec<KeyRange> {
        let mut parts: Vec<_> = self.down_to.iter().map(only).collect();
        let after = self.down_to.as_ref().or(self.keys.after.as_ref()).cloned();
        let rest = KeyRange { after, ..self.keys.clone() };
        match &self.before {
            Some(before) => parts.extend(below(rest, before)),
            None => parts.push(rest),
        }
        // A listing of users' keys says nothing about results, although a part of it may have their prefix.
        parts.retain(|part| !is_empty(part) && (!is_of_results(part) || is_of_results(&self.keys)));
        parts
    }

    /// The ranges that `reads` must note when the scan has read its keys.
    ///
    /// For a key with a chosen version, it does not matter whether a listed range includes the key. So a page in reverse usually
    /// takes one range, which joins the range of the page before.
    pub(crate) fn parts_to_note(&self, reads: &ReadSet) -> Vec<KeyRange> {
        let is_pinned = |key: &Key| reads.pinned(key).is_some();
        let mut range = self.clone();
        if self.before.as_ref().is_some_and(is_pinned) {
            range.keys = self.including_before();
            range.before = None;
        }
        if self.down_to.as_ref().is_some_and(is_pinned) {
            range.keys.after = range.down_to.take();
        }
        range.parts()
    }
}

/// The range that has just this key.
fn only(key: &Key) -> KeyRange {
    KeyRange { prefix: key.to_string(), after: None, up_to: Some(key.clone()) }
}

/// The keys of a range that are less than `before`. Below `ad`, these are the keys up to `ac` and the keys that begin with `ac`.
fn below(range: KeyRange, before: &Key) -> Vec<KeyRange> {
    if range.start() >= before.as_str() {
        return Vec::new();
    }
    let ends_earlier = range.up_to.as_ref().is_some_and(|up_to| up_to < before);
    if ends_earlier || !before.as_str().starts_with(&range.prefix) {
        return vec![range];
    }
    let mut text = before.to_string();
    // No character is less than NUL: no key lies between `a` and `a` with a NUL.
    let previous = text.pop().and_then(|last| ('\0'..last).next_back());
    text.extend(previous);
    let Ok(up_to) = Key::parse(&text) else { return Vec::new() };
    let longer =
        previous.map(|_| KeyRange { prefix: text, after: range.after.clone(), up_to: None });
    longer.into_iter().chain([KeyRange { up_to: Some(up_to), ..range }]).collect()
}

fn is_empty(range: &KeyRange) -> bool {
    range.up_to.is_some() && range.after >= range.up_to
}

fn is_of_results(range: &KeyRange) -> bool {
    Key::parse(&range.prefix).is_ok_and(|prefix| prefix.is_result())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::key;

    #[test]
    fn the_parts_of_a_range_have_exactly_its_keys() {
        let texts = [
            "\0",
            "a",
            "a\0",
            "a\0b",
            "a/",
            "a/b",
            "a0",
            "a\u{10ffff}",
            "a\u{10ffff}z",
            "b",
            "bb",
            "\u{d7ff}x",
            "\u{e000}",
        ];
        let keys = texts.map(key);
        let bounds = || keys.iter().cloned().map(Some).chain([None]);
        for prefix in ["", "a", "a/", "b"] {
            for (after, before) in bounds().flat_map(|a| bounds().map(move |b| (a.clone(), b))) {
                let all = KeyRange { prefix: prefix.to_owned(), after, up_to: None };
                let whole = ScanRange::new(all, before, true);
                let pages = keys.iter().filter(|key| whole.contains(key)).map(|last| {
                    let mut page = whole.clone();
                    page.end_at(last.clone());
                    page
                });
                for range in pages.chain([whole.clone()]) {
                    let parts = range.parts();
                    for key in &keys {
                        let is_in_part = parts.iter().any(|part| part.contains(key));
                        assert_eq!(is_in_part, range.contains(key), "{key:?} in {range:?}");
                    }
                }
            }
        }
    }
}
