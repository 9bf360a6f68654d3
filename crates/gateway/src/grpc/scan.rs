//! A scan as a stream: one message for each page.

use aft_client::{Client, Error, Options, Page, Scan, Transaction};
use futures_util::stream::{self, Stream};
use tonic::Status;

use super::proto::v1::{Entry, ScanRequest, ScanResponse};
use super::status::failed;

/// The most keys in one message.
const PAGE_KEYS_MAX: u32 = 1_000;

/// What is left of a scan.
struct Rest {
    client: Client,
    attempt: Option<String>,
    /// The transaction of a scan without an attempt. All pages belong to one state, because they are read in one
    /// transaction. It ends when this is dropped.
    _own: Option<Transaction>,
    scan: Scan,
    page_keys_max: u32,
    /// How many keys may follow.
    keys: u32,
    is_last_page: bool,
}

/// Reads the pages, each one when the client has taken the one before.
pub(super) async fn pages(
    client: Client,
    attempt: Option<String>,
    request: ScanRequest,
    keys_max: usize,
) -> Result<impl Stream<Item = Result<ScanResponse, Status>> + Send, Error> {
    // No client learns the name of the scan's own transaction, so the transaction needs no owner.
    let needs_own = attempt.is_none() && !request.single_page;
    let client = if needs_own { client.with_owner(None) } else { client };
    let own = if needs_own { Some(client.begin(&Options::default()).await?) } else { None };
    let attempt = attempt.or_else(|| own.as_ref().map(|own| own.attempt().to_owned()));
    let scan = Scan {
        prefix: request.prefix,
        start_after: Some(request.start_after).filter(|key| !key.is_empty()),
        keys_max: 0,
        with_values: request.values,
    };
    let rest = Rest {
        client,
        attempt,
        _own: own,
        scan,
        page_keys_max: u32::try_from(keys_max).unwrap_or(u32::MAX).min(PAGE_KEYS_MAX),
        keys: if request.limit == 0 { u32::MAX } else { request.limit },
        is_last_page: request.single_page,
    };
    Ok(stream::try_unfold(Some(rest), async |rest| {
        let Some(rest) = rest else { return Ok(None) };
        rest.next().await.map(Some).map_err(failed)
    }))
}

impl Rest {
    /// Reads one page. Returns what is left after it.
    async fn next(mut self) -> Result<(ScanResponse, Option<Self>), Error> {
        self.scan.keys_max = self.keys.min(self.page_keys_max);
        let Page { keys, next } = self.client.scan(self.attempt.as_deref(), &self.scan).await?;
        self.keys -= u32::try_from(keys.len()).unwrap_or(u32::MAX).min(self.keys);
        let with_values = self.scan.with_values;
        let entry = |(key, value)| Entry {
            key,
            value: Some(value).filter(|_| with_values),
            ..Entry::default()
        };
        let entries = keys.into_iter().map(entry).collect();
        let page = ScanResponse { entries, next: next.clone().unwrap_or_default() };
        self.scan.start_after = next;
        let has_more = self.scan.start_after.is_some() && self.keys > 0 && !self.is_last_page;
        Ok((page, has_more.then_some(self)))
    }
}
