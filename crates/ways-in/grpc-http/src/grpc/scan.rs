//! A scan as a stream: one message for each page.

use aft_api::v1::step::Step;
use aft_api::v1::{Begin, Scan, ScanRequest, ScanResponse, StepResult, TransactRequest};
use futures_util::stream::{self, Stream};
use tonic::Status;

use super::place;
use crate::caller::Caller;
use crate::error::Error;

/// The most keys in one message.
const PAGE_KEYS_MAX: u32 = 1_000;
/// The keys in the first message of a stream with values. The pages grow while the values are small.
const FIRST_PAGE_KEYS: u32 = 16;
/// The most bytes of keys and values in one message with several entries. Clients take 4 MiB by default.
const PAGE_BYTES_MAX: u64 = 3 << 20;

/// What is left of a scan.
struct Rest {
    caller: Caller,
    attempt: String,
    /// Whether the scan has begun the attempt, so that all its pages belong to one state. The attempt ends with the scan.
    is_own: bool,
    scan: Scan,
    page_keys_max: u32,
    /// How many keys may follow.
    keys: u32,
    is_last_page: bool,
}

/// Reads the pages, each one when the client has taken the one before.
pub(super) async fn pages(
    caller: Caller,
    request: ScanRequest,
    keys_max: usize,
) -> Result<impl Stream<Item = Result<ScanResponse, Status>> + Send, Error> {
    let ScanRequest {
        mut attempt,
        prefix,
        start_after,
        limit,
        values,
        single_page,
        end_before,
        reverse,
    } = request;
    let is_own = attempt.is_empty() && !single_page;
    if is_own {
        attempt = caller.start(Begin::default(), TransactRequest::default()).await?.attempt;
    }
    let page_keys_max = u32::try_from(keys_max).unwrap_or(u32::MAX).min(PAGE_KEYS_MAX);
    let first =
        if values && !single_page { FIRST_PAGE_KEYS.min(page_keys_max) } else { page_keys_max };
    let rest = Rest {
        caller,
        attempt,
        is_own,
        scan: Scan {
            prefix,
            start_after,
            end_before,
            reverse,
            values,
            limit: first,
            bytes_max: PAGE_BYTES_MAX,
        },
        page_keys_max,
        keys: if limit == 0 { u32::MAX } else { limit },
        is_last_page: single_page,
    };
    Ok(stream::try_unfold(Some(rest), async |rest| {
        let Some(rest) = rest else { return Ok(None) };
        Ok(Some(rest.next().await?))
    }))
}

impl Rest {
    /// Reads one page. Returns what is left after it.
    async fn next(mut self) -> Result<(ScanResponse, Option<Self>), Error> {
        self.scan.limit = self.scan.limit.min(self.keys);
        let request = place(self.attempt.clone()).request([Step::Scan(self.scan.clone())]);
        let StepResult { entries, next, .. } = self.caller.read(request).await?;
        let found = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        self.keys = self.keys.saturating_sub(found);
        let bound =
            if self.scan.reverse { &mut self.scan.end_before } else { &mut self.scan.start_after };
        bound.clone_from(&next);
        // The node may read values that then do not fit into the page. So a full page tells the size of the next one.
        let bytes = entries.iter().flat_map(|entry| &entry.value).map(|value| value.len() as u64);
        let is_full = 2 * bytes.sum::<u64>() > PAGE_BYTES_MAX;
        let limit = if is_full { found } else { 2 * self.scan.limit };
        self.scan.limit = limit.clamp(1, self.page_keys_max);
        let has_more = !next.is_empty() && self.keys > 0 && !self.is_last_page;
        Ok((ScanResponse { entries, next }, has_more.then_some(self)))
    }
}

impl Drop for Rest {
    fn drop(&mut self) {
        if self.is_own {
            self.caller.abandon(std::mem::take(&mut self.attempt));
        }
    }
}
