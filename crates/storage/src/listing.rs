//! Lists the keys of a store in order.

use std::collections::VecDeque;

use aft_core::{Key, KeyRange};

use crate::{Storage, StorageError};

/// The keys of one request while a whole range is read.
const KEYS_AT_ONCE: usize = 1_000;

/// One page of keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyPage {
    /// Keys of the range, in the order of the listing. They are the first keys in this order, without a gap.
    pub keys: Vec<Key>,
    /// Whether the range has no further keys. If `false`, `keys` is not empty.
    pub end: bool,
}

/// [`Storage::last_keys`] for a store that lists only in ascending order. It holds at most one page more than `max` keys.
pub(crate) async fn last_keys_by_reading_all<S: Storage + ?Sized>(
    store: &S,
    range: &KeyRange,
    before: Option<&Key>,
    max: usize,
) -> Result<KeyPage, StorageError> {
    let up_to = range.up_to.iter().chain(before).min().cloned();
    let mut rest = KeyRange { up_to, ..range.clone() };
    let mut greatest = VecDeque::new();
    let mut is_all = true;
    loop {
        let page = store.keys(&rest, KEYS_AT_ONCE).await?;
        rest.after = page.keys.last().cloned();
        greatest.extend(page.keys.into_iter().filter(|key| Some(key) != before));
        let surplus = greatest.len().saturating_sub(max.max(1));
        greatest.drain(..surplus);
        is_all &= surplus == 0;
        if page.end || rest.after.is_none() {
            return Ok(KeyPage { keys: greatest.into_iter().rev().collect(), end: is_all });
        }
    }
}
