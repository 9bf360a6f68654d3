//! Limits the wait for an answer. A request goes on while it makes [progress](aft_storage::progress).

use std::time::Duration;

use aft_storage::progress::{Progress, TRANSFER_BYTES_MIN};
use aft_storage::runtime::TokioRuntime;

/// A request has a second for this number of bytes, even if it shows no progress.
const BYTES_A_SECOND: u64 = 2 << 20;
/// Longest pause within a transfer. Transfers that share a slow link take turns.
const SILENCE_MAX: Duration = Duration::from_secs(5);

tokio::task_local! {
    static PROGRESS: Progress;
}

/// The progress of the request for which the running task waits. The client libraries have no way to pass it to their HTTP clients.
pub(crate) fn progress() -> Progress {
    PROGRESS.try_with(Clone::clone).unwrap_or_default()
}

/// Waits for an answer of about this number of bytes. `limit` is the longest wait without the time for the transfer.
/// Returns an error text if no answer came in time.
pub(crate) fn within<F: Future>(
    limit: Duration,
    bytes: u64,
    answer: F,
) -> impl Future<Output = Result<F::Output, String>> {
    // The futures of the client libraries are large, and each function that awaits one would hold a copy.
    let answer = Box::pin(answer);
    async move { watched(&Progress::default(), limit, bytes, answer).await }
}

/// The large requests to one service, which share a link.
#[derive(Debug, Default)]
pub(crate) struct Uploads(Progress);

impl Uploads {
    /// Like [`within`], for a request of this number of bytes.
    pub async fn within<T>(
        &self,
        limit: Duration,
        bytes: usize,
        answer: impl Future<Output = T>,
    ) -> Result<T, String> {
        let answer = Box::pin(answer);
        // A small request is cheap to repeat, so it does not wait for the large ones.
        let progress =
            if bytes < TRANSFER_BYTES_MIN { Progress::default() } else { self.0.sibling() };
        let _upload = progress.upload(bytes);
        watched(&progress, limit, bytes as u64, answer).await
    }
}

async fn watched<T>(
    progress: &Progress,
    limit: Duration,
    bytes: u64,
    answer: impl Future<Output = T>,
) -> Result<T, String> {
    let limit = limit + Duration::from_millis(bytes.saturating_mul(1000) / BYTES_A_SECOND);
    let answer = PROGRESS.scope(progress.clone(), answer);
    let answer = progress.within(&TokioRuntime, limit, SILENCE_MAX, answer).await;
    answer.ok_or_else(|| format!("no answer within {limit:?}"))
}
