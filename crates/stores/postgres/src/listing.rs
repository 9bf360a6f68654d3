//! Lists keys in order, with or without their latest versions.

use bytes::Bytes;

use aft_storage::{Direction, KeyPage, LatestPage, PageRequest, StorageError};

use crate::call::{Call, PageCall, Reply};
use crate::names::{self, TextRange};
use crate::repeat::mismatch;
use crate::{PostgresStore, VERSIONS_AT_ONCE};

/// Largest number of keys on a page.
const PAGE_KEYS_MAX: usize = 10_000;

impl PostgresStore {
    pub(crate) async fn page_of_keys(
        &self,
        range: TextRange,
        reverse: bool,
        max: usize,
    ) -> Result<KeyPage, StorageError> {
        let max = max.clamp(1, PAGE_KEYS_MAX);
        let found = self.find(Call::Keys { range, keys_max: one_more(max), reverse }).await?;
        page_of(found.into_iter().flatten().collect(), max)
    }

    /// See [`Storage::read_page`](aft_storage::Storage::read_page).
    pub(crate) async fn page_with_versions(
        &self,
        request: &PageRequest,
    ) -> Result<LatestPage, StorageError> {
        let max = request.keys_max.clamp(1, PAGE_KEYS_MAX);
        let read = max.min(VERSIONS_AT_ONCE);
        let range = TextRange::of(&request.range);
        let (range, reverse) = match &request.direction {
            Direction::Ascending => (range, false),
            Direction::Descending(before) => (range.below(before.as_ref()), true),
        };
        let call = Call::Page(PageCall {
            range,
            reverse,
            keys_max: one_more(max),
            read_max: i32::try_from(read).unwrap_or(i32::MAX),
            bytes_max: i64::try_from(request.bytes_max).unwrap_or(i64::MAX),
        });
        let Reply::Page { keys, mut records, primary, values } = self.server.ask(call).await?
        else {
            return Err(mismatch());
        };
        records.truncate(read);
        let page = page_of(keys, max)?;
        let latest = self.latest_of(&page.keys, records, primary, values).await?;
        Ok(LatestPage { page, latest })
    }
}

/// One key more shows whether a page is the last one.
fn one_more(max: usize) -> i32 {
    i32::try_from(max + 1).unwrap_or(i32::MAX)
}

fn page_of(found: Vec<Bytes>, max: usize) -> Result<KeyPage, StorageError> {
    let end = found.len() <= max;
    let keys = found.into_iter().take(max).map(names::parse);
    Ok(KeyPage { keys: keys.collect::<Result<_, _>>()?, end })
}
