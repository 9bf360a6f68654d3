//! Finds out by the store's horizon whether the [tail](super::tail) may lack a deletion.
//!
//! The node's options do not tell how long deletions stay: a command leaves shorter times in the store, and an operator may lower
//! them. The node's clocks may not show a freeze, either. A look costs two calls, so an idle tail looks rarely.

use std::time::Duration;

use aft_node::Now;
use aft_storage::ClockReading;
use aft_storage::horizon::{Horizon, LEAD_MIN};

/// By this much a poll may be late, and the store's clock may run faster than this node's between two looks.
const TOLERANCE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
struct Look {
    at: Now,
    store_ns: u64,
    horizon: Horizon,
}

/// The looks at the horizon since the tail has got its position.
pub(super) struct Looks {
    last: Look,
    /// The look before it. A freeze may lie between a scan and its look, so only this one is surely older than that scan.
    former: Look,
    /// When the last read of the last complete scan has begun.
    scanned: Now,
    /// The same for the last scan that has needed no look, or has got its look. A pause lasts until that look succeeds.
    checked: Now,
    /// The longest time since the last look in which the log may not have been read to its end.
    longest_pause: Duration,
}

/// A freeze may show on only one of the clocks.
fn between(then: Now, now: Now) -> Duration {
    let by_wall = Duration::from_nanos(now.wall_ns.abs_diff(then.wall_ns));
    by_wall.max(now.elapsed.saturating_sub(then.elapsed))
}

impl Looks {
    /// Begins with a look before the tail asks for its position.
    pub(super) fn new(now: Now, reading: Option<ClockReading>, horizon: &Horizon) -> Self {
        let store_ns = reading.map_or(now.wall_ns, |reading| reading.wall_ns);
        let look = Look { at: now, store_ns, horizon: *horizon };
        Self { last: look, former: look, scanned: now, checked: now, longest_pause: Duration::ZERO }
    }

    /// Notes a complete scan. Returns whether a look must follow. `planned` is the pause before a poll, and zero for other scans.
    pub(super) fn is_due_after(
        &mut self,
        (began, ended): (Now, Now),
        planned: Duration,
        look_each: Duration,
    ) -> bool {
        self.scanned = began;
        self.longest_pause = self.longest_pause.max(between(self.checked, ended));
        let is_due = self.longest_pause > LEAD_MIN.max(planned + TOLERANCE)
            || between(self.last.at, ended) >= look_each.max(LEAD_MIN);
        if !is_due {
            self.checked = began;
        }
        is_due
    }

    /// Notes a look. Returns whether a deletion may have entered and left the log between two scans.
    pub(super) fn shows_gap(
        &mut self,
        now: Now,
        reading: Option<ClockReading>,
        horizon: &Horizon,
    ) -> bool {
        self.checked = self.scanned;
        let Self { last, former, .. } = *self;
        let elapsed = now.elapsed.saturating_sub(last.at.elapsed);
        // Without a reading, the next look finds a freeze.
        let estimate_ns = last.store_ns.saturating_add(nanos(elapsed));
        let store_ns = reading.map_or(estimate_ns, |reading| reading.wall_ns);
        (self.last, self.former) = (Look { at: now, store_ns, horizon: *horizon }, last);
        let pause = std::mem::take(&mut self.longest_pause);
        if Duration::from_nanos(store_ns.abs_diff(estimate_ns)) > TOLERANCE {
            return horizon.has_passed(former.store_ns, &former.horizon);
        }
        // The marks follow the clock. So a pause that they would not pass now was not passed earlier, either.
        pause > LEAD_MIN
            && horizon.has_passed(store_ns.saturating_sub(nanos(pause)), &former.horizon)
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use aft_storage::horizon::Retention;

    const NOON_S: u64 = 1_800_000_000;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn own(second: u64) -> Now {
        Now { wall_ns: (NOON_S + second) * 1_000_000_000, elapsed: seconds(second) }
    }

    /// What the store says at its own second, if transactions last for `lifetime_s`.
    fn store(second: u64, lifetime_s: u64) -> (Option<ClockReading>, Horizon) {
        let retention = Retention { txn_lifetime: seconds(lifetime_s), ..Retention::default() };
        let wall_ns = own(second).wall_ns;
        let horizon = Horizon { retention, ..Horizon::default() }.advanced(retention, wall_ns);
        (Some(ClockReading { wall_ns, slack: Duration::ZERO }), horizon)
    }

    /// Whether a look shows a gap after scans at these seconds.
    fn has_gap(scans: &[u64], store_second: u64, lifetime_s: u64) -> bool {
        let (reading, horizon) = store(0, 600);
        let mut looks = Looks::new(own(0), reading, &horizon);
        for second in scans {
            looks.is_due_after((own(*second), own(*second)), Duration::ZERO, seconds(64));
        }
        let (reading, horizon) = store(store_second, lifetime_s);
        looks.shows_gap(own(*scans.last().unwrap()), reading, &horizon)
    }

    #[test]
    fn only_a_pause_or_a_freeze_that_the_horizon_has_passed_is_a_gap() {
        assert!(has_gap(&[9], 9, 1), "a pause, and times that were lowered");
        assert!(has_gap(&[1], 900, 600), "a freeze that no clock of the node shows");
        assert!(!has_gap(&[60], 60, 600), "deletions stay for longer");
        assert!(!has_gap(&[3, 6, 9], 9, 1), "the log was read often enough");
    }

    #[test]
    fn neither_shorter_nor_raised_times_of_the_store_make_an_idle_tail_list_again() {
        let (reading, shorter) = store(0, 60);
        let retention = Retention { txn_lifetime: seconds(86_400), ..shorter.retention };
        for retention in [shorter.retention, retention] {
            let mut looks = Looks::new(own(0), reading, &shorter);
            let mut horizon = Horizon { retention, ..shorter };
            for second in (8..600).step_by(8) {
                if looks.is_due_after((own(second), own(second)), seconds(8), seconds(64)) {
                    horizon = horizon.advanced(retention, own(second).wall_ns);
                    assert!(
                        !looks.shows_gap(own(second), store(second, 60).0, &horizon),
                        "{second}"
                    );
                }
            }
        }
    }

    #[test]
    fn polls_that_come_in_time_rarely_need_a_look() {
        let (reading, horizon) = store(0, 600);
        let mut looks = Looks::new(own(0), reading, &horizon);
        let mut is_due = |second, planned_s| {
            looks.is_due_after((own(second), own(second)), seconds(planned_s), seconds(64))
        };
        assert_eq!((1..=8).find(|poll| is_due(poll * 8, 8)), Some(8));

        let mut looks = Looks::new(own(0), reading, &horizon);
        assert!(looks.is_due_after((own(11), own(11)), seconds(8), seconds(64)), "a late poll");
    }
}
