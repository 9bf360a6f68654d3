//! The memory of large responses. A response gets its share before it is built, and keeps it until it is sent.

use std::sync::Arc;

use aft_api::ErrorCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::Error;

/// A response of up to this size needs no share.
pub(crate) const SMALL_BYTES: usize = 64 << 10;
/// The most bytes of responses that are being sent. A larger response is sent alone. As many bytes again may wait.
const SENT_BYTES_MAX: u32 = 256 << 20;
/// The largest response to a read.
const REPLY_BYTES_MAX: usize = 512 << 20;

/// A part of the memory for responses.
pub(crate) type Share = OwnedSemaphorePermit;

/// The memory for the responses of all connections.
pub(crate) struct Replies {
    sent: Arc<Semaphore>,
    /// A response that waits holds the values that were read for it.
    waiting: Semaphore,
}

impl Replies {
    pub(crate) fn new() -> Self {
        let bytes = SENT_BYTES_MAX as usize;
        Self { sent: Arc::new(Semaphore::new(bytes)), waiting: Semaphore::new(bytes) }
    }

    /// Waits for a share. With `may_refuse`, fails if the response is too large, or if too much waits.
    pub(crate) async fn share(
        &self,
        bytes: usize,
        may_refuse: bool,
    ) -> Result<Option<Share>, Error> {
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        if may_refuse && bytes > REPLY_BYTES_MAX {
            let why = format!(
                "the response would have {bytes} bytes, at most {REPLY_BYTES_MAX} are allowed; read fewer keys at once"
            );
            return Err(Error::new(ErrorCode::TooLarge, "reply_too_large", why));
        }
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(SENT_BYTES_MAX);
        if let Ok(share) = self.sent.clone().try_acquire_many_owned(bytes) {
            return Ok(Some(share));
        }
        let waiting = self.waiting.try_acquire_many(bytes);
        if may_refuse && waiting.is_err() {
            let why = "other responses hold all the memory for responses; try again later";
            return Err(Error::new(ErrorCode::Overloaded, "replies_full", why));
        }
        // Nothing closes the semaphore. Clients that do not read lose their connections, and so their shares.
        Ok(self.sent.clone().acquire_many_owned(bytes).await.ok())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_response_waits_for_memory_and_a_read_is_refused_if_too_much_waits() {
        let replies = Replies::new();
        let code = |bytes| replies.share(bytes, true).now_or_never().unwrap().unwrap_err().code();
        assert_eq!(code(REPLY_BYTES_MAX + 1), ErrorCode::TooLarge);
        let first = replies.share(REPLY_BYTES_MAX, true).await.unwrap();
        let mut second = pin!(replies.share(SENT_BYTES_MAX as usize, true));
        assert!(second.as_mut().now_or_never().is_none());
        assert_eq!(code(SMALL_BYTES + 1), ErrorCode::Overloaded);
        assert!(replies.share(SMALL_BYTES, true).await.unwrap().is_none());
        assert!(replies.share(SMALL_BYTES + 1, false).now_or_never().is_none(), "a commit waits");
        drop(first);
        assert!(second.await.unwrap().is_some());
    }
}
