//! Tells a slow transfer from one that has stalled. A request that has used up its time goes on while its bytes move.
//!
//! A sender sees its bytes move only until the buffers of the network have taken them. So a large request also gets the time in
//! which a slow link empties these buffers.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{Either, select};

use crate::clock;
use crate::runtime::Runtime;

/// A request or an answer of at least this size is a *transfer*, in bytes. A smaller one has only its time limit.
pub const TRANSFER_BYTES_MIN: usize = 64 << 10;
/// A read of at least this size has taken a full packet, in bytes.
const PACKET_BYTES: usize = 1024;
/// Most bytes of one request that the buffers of both ends hide.
const BUFFERED_BYTES_MAX: usize = 8 << 20;
/// Lowest expected rate at which these buffers empty, in bytes a second.
const BYTES_A_SECOND: u64 = 256 << 10;
/// Longest wait for the buffers of all requests.
const BUFFERED_FOR_MAX: Duration = Duration::from_secs(64);

/// The progress of a request, or of a connection that answers its requests in order. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// When bytes have last moved, in microseconds since boot. 0: never.
    moved_us: Arc<AtomicU64>,
    /// Bytes of unanswered requests that may wait in buffers.
    buffered: Arc<AtomicU64>,
}

/// Counts the bytes of a request until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Upload<'a> {
    progress: &'a Progress,
    bytes: u64,
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        self.progress.buffered.fetch_sub(self.bytes, Relaxed);
    }
}

impl Progress {
    /// The progress of another request on the same link. Each of the two waits for the uploads of the other one, too.
    #[must_use]
    pub fn sibling(&self) -> Self {
        Self { moved_us: Arc::default(), buffered: self.buffered.clone() }
    }

    /// Notes that bytes have moved.
    pub fn note(&self) {
        let now_us = u64::try_from(clock::since_boot().as_micros()).unwrap_or(u64::MAX);
        self.moved_us.store(now_us, Relaxed);
    }

    /// Notes that bytes have arrived. A small answer is no progress of a transfer.
    pub fn note_received(&self, bytes: usize) {
        if bytes >= PACKET_BYTES {
            self.note();
        }
    }

    /// Notes that a request of this size is being sent. The caller keeps the result until the request has ended.
    pub fn upload(&self, bytes: usize) -> Upload<'_> {
        let bytes = if bytes < TRANSFER_BYTES_MIN { 0 } else { bytes.min(BUFFERED_BYTES_MAX) };
        self.buffered.fetch_add(bytes as u64, Relaxed);
        Upload { progress: self, bytes: bytes as u64 }
    }

    /// Waits for an answer for `time`, and after that until no byte has moved for `silence_max`. Returns `None` if no answer came.
    pub async fn within<T>(
        &self,
        runtime: &dyn Runtime,
        time: Duration,
        silence_max: Duration,
        answer: impl Future<Output = T>,
    ) -> Option<T> {
        match select(pin!(answer), pin!(self.until_stalled(runtime, time, silence_max))).await {
            Either::Left((answer, _)) => Some(answer),
            Either::Right(_) => None,
        }
    }

    /// Returns when `time` has passed, and no byte has moved for `silence_max`. Only bytes count that move after the first poll.
    pub async fn until_stalled(
        &self,
        runtime: &dyn Runtime,
        time: Duration,
        silence_max: Duration,
    ) {
        let before = self.moved_at();
        runtime.sleep(time).await;
        loop {
            let moved_at = self.moved_at();
            let left = (moved_at + silence_max).saturating_sub(runtime.since_boot());
            if moved_at != before && !left.is_zero() {
                runtime.sleep(left).await;
                continue;
            }
            let buffered_for = self.buffered_for();
            if !buffered_for.is_zero() {
                runtime.sleep(buffered_for).await;
            }
            if self.moved_at() == moved_at {
                return;
            }
        }
    }

    fn moved_at(&self) -> Duration {
        Duration::from_micros(self.moved_us.load(Relaxed))
    }

    fn buffered_for(&self) -> Duration {
        let millis = self.buffered.load(Relaxed).saturating_mul(1000) / BYTES_A_SECOND;
        Duration::from_millis(millis).min(BUFFERED_FOR_MAX)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use parking_lot::Mutex;

    use super::*;
    use crate::runtime::Task;

    const SECOND: Duration = Duration::from_secs(1);

    /// A clock that each sleep advances at once. Bytes move until `moves_until`.
    #[derive(Debug)]
    struct Link {
        now: Mutex<Duration>,
        progress: Progress,
        moves_until: Duration,
    }

    impl Runtime for Link {
        fn since_boot(&self) -> Duration {
            *self.now.lock()
        }

        fn wall_ns(&self) -> u64 {
            0
        }

        fn sleep(&self, time: Duration) -> Task {
            *self.now.lock() += time;
            let moved_at = self.since_boot().min(self.moves_until);
            self.progress.moved_us.store(moved_at.as_micros().try_into().unwrap(), Relaxed);
            Box::pin(async {})
        }

        fn spawn(&self, _: Task) {}
    }

    /// After how many seconds a request is given up whose bytes move for this number of seconds.
    fn given_up_after(progress: &Progress, moves_for: u32) -> u64 {
        let moves_until = SECOND * moves_for;
        let link = Link { now: Mutex::default(), progress: progress.clone(), moves_until };
        progress.until_stalled(&link, SECOND, SECOND * 2).now_or_never().unwrap();
        link.since_boot().as_secs()
    }

    #[test]
    fn a_request_goes_on_while_its_bytes_move() {
        assert_eq!(given_up_after(&Progress::default(), 0), 1);
        assert_eq!(given_up_after(&Progress::default(), 600), 602);
    }

    #[test]
    fn a_request_waits_for_the_buffers_of_its_link() {
        let link = Progress::default();
        let small = link.upload(TRANSFER_BYTES_MIN - 1);
        assert_eq!(given_up_after(&link.sibling(), 0), 1);
        let large = link.upload(1 << 20);
        assert_eq!(given_up_after(&link.sibling(), 0), 1 + 4);
        let huge = [(); 9].map(|()| link.upload(1 << 30));
        assert_eq!(given_up_after(&link.sibling(), 0), 1 + BUFFERED_FOR_MAX.as_secs());
        drop((small, large, huge));
        assert_eq!(given_up_after(&link.sibling(), 0), 1);
    }
}
