//! Gives leases and time-outs a grace after an outage of the store.
//!
//! No consumer can renew or acknowledge while the store is away. Without a grace, the first node that is back would take the jobs of all
//! others, and run them a second time.

use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::Failure;

/// The time that the other nodes get to connect again, and their consumers to renew.
const GRACE: Duration = Duration::from_secs(5);
/// A batch that has waited so long for its records may have waited for the end of an outage.
const STALL: Duration = Duration::from_secs(1);
/// The least time between two graces for stalls. Leases must also end on a store that is always slow.
const STALL_GRACE_EACH: Duration = Duration::from_secs(10);

/// What the rounds of one group have seen of the store. Times are those of [`Now::elapsed`](aft_node::Now::elapsed).
#[derive(Default)]
pub(super) struct Outage {
    batch_began: Duration,
    /// When the last batch has failed, if no round has read the group since.
    failed_at: Option<Duration>,
    grace_end: Duration,
    /// Before this time, a stall gives no grace.
    next_stall_grace: Duration,
}

impl Outage {
    pub(super) fn begin_batch(&mut self, now: Duration) {
        self.batch_began = now;
    }

    pub(super) fn note_failure(&mut self, failure: &Failure, now: Duration) {
        if matches!(failure.error_code(), ErrorCode::StoreUnavailable | ErrorCode::StoreTimeout) {
            self.failed_at = Some(now);
        }
    }

    /// Notes that a round has its records. Returns the end of the grace, unless the grace is over.
    pub(super) fn grace_end(&mut self, now: Duration) -> Option<Duration> {
        // A failure long ago does not show that the store has only just come back.
        let follows_failure = self.failed_at.take().is_some_and(|at| self.batch_began < at + GRACE);
        let has_stalled = now >= self.batch_began + STALL;
        if follows_failure || has_stalled && self.batch_began >= self.next_stall_grace {
            self.grace_end = now + GRACE;
        }
        if has_stalled {
            self.next_stall_grace = now + STALL_GRACE_EACH;
        }
        Some(self.grace_end).filter(|end| now < *end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The end of the grace for a batch that begins and has its records at these seconds.
    fn grace(outage: &mut Outage, began_s: u64, read_s: u64) -> Option<u64> {
        outage.begin_batch(Duration::from_secs(began_s));
        outage.grace_end(Duration::from_secs(read_s)).map(|end| end.as_secs())
    }

    #[test]
    fn only_a_recent_failure_of_the_store_gives_a_grace() {
        use ErrorCode::{Overloaded, StoreUnavailable};
        for (code, back_s, expected) in
            [(StoreUnavailable, 2, Some(7)), (StoreUnavailable, 60, None), (Overloaded, 2, None)]
        {
            let mut outage = Outage::default();
            outage.note_failure(&Failure::new(code, "reason", "detail"), Duration::ZERO);
            assert_eq!(grace(&mut outage, back_s, back_s), expected);
            assert_eq!(grace(&mut outage, back_s + 5, back_s + 5), None);
        }
    }

    #[test]
    fn a_store_that_is_always_slow_gives_one_grace() {
        let mut outage = Outage::default();
        assert_eq!(grace(&mut outage, 0, 6), Some(11));
        assert!((1..20).all(|batch| grace(&mut outage, 6 * batch, 6 * batch + 6).is_none()));
    }
}
