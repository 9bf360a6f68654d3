//! The keys of a version index in order, for stores that cannot list their keys.
//!
//! The set is useful only while it has every key of the store. It is given up for good when a key may be missing.

use std::collections::BTreeSet;
use std::ops::Bound;

use super::{Key, KeyRange};

/// All keys of a store in the order of their bytes, or nothing.
#[derive(Debug, Default)]
pub(crate) struct OrderedKeys(Option<BTreeSet<Key>>);

impl OrderedKeys {
    /// Creates a set that holds every key.
    pub(crate) fn complete() -> Self {
        Self(Some(BTreeSet::new()))
    }

    pub(crate) fn insert(&mut self, key: &Key) {
        if let Some(keys) = &mut self.0 {
            keys.insert(key.clone());
        }
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        if let Some(keys) = &mut self.0 {
            keys.remove(key);
        }
    }

    /// Notes that the store may have keys that are missing here.
    pub(crate) fn give_up(&mut self) {
        self.0 = None;
    }

    /// The first keys of a range, at most `max`, and whether they are all. `None` if keys may be missing here.
    pub(crate) fn first(&self, range: &KeyRange, max: usize) -> Option<(Vec<Key>, bool)> {
        let keys = self.0.as_ref()?;
        let from = keys.range::<str, _>((Bound::Included(range.start()), Bound::Unbounded));
        let from = from.skip_while(|key| range.after.as_ref().is_some_and(|after| *key <= after));
        let mut found = from.take_while(|key| range.contains(key));
        let first = found.by_ref().take(max).cloned().collect();
        Some((first, found.next().is_none()))
    }

    /// The same for the greatest keys of a range that are less than `before`, in descending order.
    pub(crate) fn last(
        &self,
        range: &KeyRange,
        before: Option<&Key>,
        max: usize,
    ) -> Option<(Vec<Key>, bool)> {
        let end = range.end(before);
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let below = self.0.as_ref()?.range::<str, _>((Bound::Unbounded, end));
        let mut found = below.rev().take_while(|key| range.contains(key));
        let last = found.by_ref().take(max).cloned().collect();
        Some((last, found.next().is_none()))
    }
}
