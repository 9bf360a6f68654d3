//! Estimates the clock of a server from the `Date` header of its replies.

use std::time::Duration;

use parking_lot::Mutex;

use super::ClockReading;
use crate::clock;

/// The `Date` header contains whole seconds, so the server's clock may be up to one second ahead of it.
const SECOND: Duration = Duration::from_secs(1);

/// How long the reading of a quick reply stands against those of slower ones. No clock drifts far in this time.
const PREFERRED_FOR: Duration = Duration::from_secs(10);

/// Estimated clock of a server. See the [module's documentation](self).
#[derive(Debug, Default)]
pub struct ServerClock {
    /// A reading, and the time since boot at which its reply arrived. The time since boot never jumps when the wall
    /// clock is set.
    best: Mutex<Option<(ClockReading, Duration)>>,
}

impl ServerClock {
    /// Records the `Date` header of a reply that took no time. See [`note_reply`](Self::note_reply).
    pub fn note(&self, date: &str) {
        self.note_reply(date, clock::since_boot());
    }

    /// Records the `Date` header of a reply. `asked` is the time since boot before the request was sent. A header that
    /// is no valid date is ignored.
    pub fn note_reply(&self, date: &str, asked: Duration) {
        self.note_at(date, asked, clock::since_boot());
    }

    fn note_at(&self, date: &str, asked: Duration, arrived: Duration) {
        let Ok(date) = httpdate::parse_http_date(date) else { return };
        let Ok(since) = date.duration_since(std::time::UNIX_EPOCH) else { return };
        let wall_ns = u64::try_from(since.as_nanos()).unwrap_or(u64::MAX);
        // The server may have dated the reply at any time since the request left.
        let new = ClockReading { wall_ns, slack: SECOND + arrived.saturating_sub(asked) };
        let mut best = self.best.lock();
        let stands = best.is_some_and(|(old, at)| {
            let age = arrived.saturating_sub(at);
            age < PREFERRED_FOR && old.slack < new.slack && may_agree(old.after(age), new)
        });
        if !stands {
            *best = Some((new, arrived));
        }
    }

    /// Estimates the current time of the server. `None` if no reply has contained a date yet.
    pub fn now(&self) -> Option<ClockReading> {
        self.at(clock::since_boot())
    }

    fn at(&self, since_boot: Duration) -> Option<ClockReading> {
        let (reading, arrived) = (*self.best.lock())?;
        Some(reading.after(since_boot.saturating_sub(arrived)))
    }
}

/// Whether both readings can be true at once. If not, a clock was set, or this machine has paused.
fn may_agree(one: ClockReading, other: ClockReading) -> bool {
    one.wall_ns <= other.after(other.slack).wall_ns && other.wall_ns <= one.after(one.slack).wall_ns
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATE: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    const DATE_NS: u64 = 784_111_777_000_000_000;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    #[test]
    fn it_goes_on_from_the_last_date() {
        let clock = ServerClock::default();
        assert_eq!(clock.now(), None);
        clock.note("yesterday");
        assert_eq!(clock.now(), None);
        clock.note(DATE);
        let last_reading = clock.now().unwrap().wall_ns;
        assert!((DATE_NS..DATE_NS + 60_000_000_000).contains(&last_reading), "{last_reading}");
        assert!(clock.now().unwrap().wall_ns >= last_reading);
    }

    #[test]
    fn a_slow_reply_does_not_make_a_right_clock_seem_ahead() {
        let clock = ServerClock::default();
        // The server dates the reply at 37.9 s, and the reply takes 3 s.
        clock.note_at(DATE, ms(0), ms(3000));
        let reading = clock.at(ms(3000)).unwrap();
        assert!(!reading.differs_by_more(DATE_NS + 3_900_000_000, Duration::ZERO));
        assert!(reading.differs_by_more(DATE_NS + 4_100_000_000, Duration::ZERO));
    }

    #[test]
    fn a_slow_reply_replaces_a_quick_one_only_if_that_is_old_or_contradicted() {
        let slack_after = |date, arrived| {
            let clock = ServerClock::default();
            clock.note_at(DATE, ms(0), ms(0));
            clock.note_at(date, ms(arrived - 3000), ms(arrived));
            clock.at(ms(arrived)).unwrap().slack
        };
        assert_eq!(slack_after("Sun, 06 Nov 1994 08:49:38 GMT", 3000), ms(1000));
        assert_eq!(slack_after("Sun, 06 Nov 1994 08:49:48 GMT", 12_000), ms(4000));
        assert_eq!(slack_after("Sun, 06 Nov 1994 09:49:38 GMT", 3000), ms(4000));
    }
}
