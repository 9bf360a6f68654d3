//! Lists the keys of a store in order.

use std::collections::VecDeque;

use aft_core::{Key, KeyRange};

use crate::{LatestVersion, Storage, StorageError};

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

/// The order of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Direction {
    /// That of [`Storage::keys`].
    Ascending,
    /// That of [`Storage::last_keys`], below this key.
    Descending(Option<Key>),
}

/// A request for [a page with latest versions](Storage::read_page).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageRequest {
    /// The keys of interest.
    pub range: KeyRange,
    /// Their order.
    pub direction: Direction,
    /// Most keys on the page.
    pub keys_max: usize,
    /// Most bytes in all values together.
    pub bytes_max: usize,
}

/// A page of keys, and what [`Storage::read_latest`] would tell of the first ones.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LatestPage {
    /// The keys.
    pub page: KeyPage,
    /// The latest versions of any number of the first keys, in the same order. An [excerpt](crate::excerpts) must be of the same
    /// moment as the keys.
    pub latest: Vec<Option<LatestVersion>>,
}

/// [`Storage::read_page`] for a store that brings no versions.
pub(crate) async fn page_without_versions<S: Storage + ?Sized>(
    store: &S,
    PageRequest { range, direction, keys_max, .. }: &PageRequest,
) -> Result<LatestPage, StorageError> {
    let page = match direction {
        Direction::Ascending => store.keys(range, *keys_max).await?,
        Direction::Descending(before) => store.last_keys(range, before.as_ref(), *keys_max).await?,
    };
    Ok(LatestPage { page, latest: Vec::new() })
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
