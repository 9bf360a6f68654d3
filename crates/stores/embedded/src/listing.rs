//! Lists the keys of a store.
//!
//! The names of versions begin with the length of their key (see `names.rs`). So the keys of each length are in order, and a
//! listing merges the lengths. This needs no index of its own, which each commit would have to write. A page costs one search in the
//! engine for each length that occurs, and whenever the length of the listed keys changes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use super::engine::Engine;
use super::machine::Entries;
use super::names;
use aft_core::key::KEY_BYTES_MAX;
use aft_core::{Key, KeyRange, Version};
use aft_storage::{KeyPage, StorageError};

/// A listing steps over this number of versions of one key. Then a new search is cheaper.
const STEPS_MAX: usize = 8;

/// The first `max` keys of a range.
pub(super) fn page(engine: &Engine, range: &KeyRange, max: usize) -> Result<KeyPage, StorageError> {
    // The first remaining key of each length.
    let mut next = BinaryHeap::new();
    let mut cursor = Cursor { engine, at: None };
    let mut length = range.prefix.len().max(1);
    while let Some(found) = first(engine, &names::of_length(length, range.start()))? {
        if found.as_str().len() > length {
            // There is no such key of this length. Search again with the next length that occurs.
            length = found.as_str().len();
            continue;
        }
        next.extend(in_range(&mut cursor, range, found)?.map(Reverse));
        length += 1;
    }
    let mut keys = Vec::new();
    while let Some(Reverse(key)) = next.pop() {
        if keys.len() == max {
            return Ok(KeyPage { keys, end: false });
        }
        next.extend(following(&mut cursor, range, &key)?.map(Reverse));
        keys.push(key);
    }
    Ok(KeyPage { keys, end: true })
}

/// The last `max` keys of a range that are less than `before`, in descending order. Each key costs one search, and so does each
/// length that occurs.
pub(super) fn last_page(
    engine: &Engine,
    range: &KeyRange,
    before: Option<&Key>,
    max: usize,
) -> Result<KeyPage, StorageError> {
    let end = range.end(before);
    let shortest = names::of_length(range.prefix.len(), &range.prefix);
    // The last remaining key of each length.
    let mut next = BinaryHeap::new();
    let mut length = KEY_BYTES_MAX;
    while let Some(found) = last(engine, &shortest, &names::below(length, end.as_deref()))? {
        if found.as_str().len() < length {
            // There is no such key of this length. Search again with the next length that occurs.
            length = found.as_str().len();
            continue;
        }
        next.extend(Some(found).filter(|found| range.contains(found)));
        length -= 1;
    }
    let mut keys = Vec::new();
    while let Some(key) = next.pop() {
        if keys.len() == max.max(1) {
            return Ok(KeyPage { keys, end: false });
        }
        let from = names::of_length(key.as_str().len(), &range.prefix);
        let previous = last(engine, &from, &names::versions_of(&key))?;
        next.extend(previous.filter(|previous| range.contains(previous)));
        keys.push(key);
    }
    Ok(KeyPage { keys, end: true })
}

/// Visits each key of a range with its latest version, ordered by length first. This needs only one search for each length.
pub(super) fn walk(
    engine: &Engine,
    range: &KeyRange,
    mut visit: impl FnMut(&Key, &Version) -> Result<ControlFlow<()>, StorageError>,
) -> Result<(), StorageError> {
    let mut length = range.prefix.len().max(1);
    loop {
        let mut found = engine.version_names(&names::of_length(length, range.start()));
        let mut next = || found.next().map(|name| names::parse_version(&name?)).transpose();
        let mut current = next()?;
        while let Some((key, version)) = current.take_if(|(key, _)| {
            key.as_str().len() == length && (range.contains(key) || key.as_str() <= range.start())
        }) {
            current = next()?;
            let is_latest = current.as_ref().is_none_or(|(following, _)| *following != key);
            if is_latest && range.contains(&key) && visit(&key, &version)?.is_break() {
                return Ok(());
            }
        }
        let Some((beyond, _)) = current else { return Ok(()) };
        length = beyond.as_str().len().max(length + 1);
    }
}

/// This key, or the next one of the same length that is in the range.
fn in_range(
    cursor: &mut Cursor<'_>,
    range: &KeyRange,
    found: Key,
) -> Result<Option<Key>, StorageError> {
    if range.contains(&found) {
        return Ok(Some(found));
    }
    // A key can be the beginning of the text from which the search began. Such a key comes before the range.
    if found.as_str() <= range.start() { following(cursor, range, &found) } else { Ok(None) }
}

/// The next key of the same length, if it is in the range.
fn following(
    cursor: &mut Cursor<'_>,
    range: &KeyRange,
    key: &Key,
) -> Result<Option<Key>, StorageError> {
    let found = cursor.key_behind(key)?;
    let is_next = |found: &Key| found.as_str().len() == key.as_str().len() && range.contains(found);
    Ok(found.filter(is_next))
}

/// The key of the first version from the name `from` on.
fn first(engine: &Engine, from: &[u8]) -> Result<Option<Key>, StorageError> {
    next_key(&mut engine.version_names(from))
}

/// The key of the last version from the name `from` on that is less than the name `before`.
fn last(engine: &Engine, from: &[u8], before: &[u8]) -> Result<Option<Key>, StorageError> {
    let name = engine.last_version_name(from, before)?;
    name.map(|name| names::parse_version(&name).map(|(key, _)| key)).transpose()
}

fn next_key(names: &mut Entries<'_, Vec<u8>>) -> Result<Option<Key>, StorageError> {
    names.next().map(|name| names::parse_version(&name?).map(|(key, _)| key)).transpose()
}

/// Continues the last search in the engine where possible.
struct Cursor<'a> {
    engine: &'a Engine,
    /// The key that was found last, and the names behind its first version.
    at: Option<(Key, Entries<'a, Vec<u8>>)>,
}

impl Cursor<'_> {
    /// The key of the first version behind all versions of `key`.
    fn key_behind(&mut self, key: &Key) -> Result<Option<Key>, StorageError> {
        let search = || self.engine.version_names(&names::behind(key));
        let continued = self.at.take().filter(|(at, _)| at == key);
        let mut names = continued.map_or_else(search, |(_, names)| names);
        let (mut found, mut steps) = (next_key(&mut names)?, 1);
        while found.as_ref() == Some(key) {
            if steps == STEPS_MAX {
                names = search();
            }
            (found, steps) = (next_key(&mut names)?, steps + 1);
        }
        self.at = found.clone().map(|found| (found, names));
        Ok(found)
    }
}
