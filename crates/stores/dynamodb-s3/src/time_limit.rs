//! Limits the wait for an answer.

use std::time::Duration;

use tokio::time::timeout;

/// Lowest expected transfer rate, in bytes a second.
const BYTES_A_SECOND: u64 = 2 << 20;

/// Waits for an answer that transfers this number of bytes. `limit` is the longest wait without the time for the transfer.
/// Returns an error text if no answer came in time.
pub(crate) async fn within<T>(
    limit: Duration,
    bytes: u64,
    answer: impl Future<Output = T>,
) -> Result<T, String> {
    let limit = limit + Duration::from_millis(bytes.saturating_mul(1000) / BYTES_A_SECOND);
    timeout(limit, answer).await.map_err(|_| format!("no answer within {limit:?}"))
}
