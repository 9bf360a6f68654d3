//! Keeps a fault that repeats from filling the log.
//!
//! A client, another node or a failing store can cause some warnings at any rate. Such a warning has the field `kind`,
//! a fixed word. Each kind is logged at most once a second. All other warnings and errors may come in a burst: each
//! place in the source logs up to [`BURST`] lines at once, and then one line a second.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use aft_storage::clock;

/// Time between two lines of one kind.
const PAUSE: Duration = Duration::from_secs(1);
/// Lines that one place in the source may log at once, unless they have a kind.
const BURST: u32 = 10;

/// Drops warnings and errors that repeat too fast, and logs how many were dropped.
#[derive(Default)]
pub(super) struct LogLimiter(Mutex<HashMap<(Identifier, Option<String>), Repeated>>);

/// Whether a line is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Admission {
    /// The line is logged. Before it, this number of lines was dropped.
    Logged { dropped: u64 },
    /// The line is dropped. `is_first`: the last line of this kind was logged.
    Dropped { is_first: bool },
}

/// What is known of one kind of line.
#[derive(Default)]
struct Repeated {
    /// Each logged line moves this time on by [`PAUSE`]. A line is dropped if the time is too far ahead.
    next_at: Duration,
    dropped: u64,
}

impl Repeated {
    /// Whether to log a line now.
    fn admit(&mut self, now: Duration, burst: u32) -> Admission {
        if self.next_at > now + PAUSE * (burst - 1) {
            self.dropped += 1;
            return Admission::Dropped { is_first: self.dropped == 1 };
        }
        self.next_at = self.next_at.max(now) + PAUSE;
        Admission::Logged { dropped: std::mem::take(&mut self.dropped) }
    }
}

impl<S: Subscriber> Layer<S> for LogLimiter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() > Level::WARN || metadata.target() == module_path!() {
            return true;
        }
        let mut kind = Kind(None);
        event.record(&mut kind);
        let burst = if kind.0.is_some() { 1 } else { BURST };
        let key = (metadata.callsite(), kind.0);
        let admitted = self.0.lock().entry(key).or_default().admit(clock::since_boot(), burst);
        match admitted {
            Admission::Logged { dropped: dropped @ 1.. } => {
                tracing::warn!(
                    event = "logging.lines_dropped",
                    "{dropped} lines like the next one were not logged"
                );
            }
            // A place that logs each fact once may log no later line that tells the number of dropped ones.
            Admission::Dropped { is_first: true } if burst > 1 => {
                tracing::warn!(
                    event = "logging.throttled",
                    "some lines like the last one are not logged, because there are too many"
                );
            }
            _ => {}
        }
        matches!(admitted, Admission::Logged { .. })
    }
}

/// Finds the field `kind`.
struct Kind(Option<String>);

impl Visit for Kind {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "kind" {
            self.0 = Some(value.to_owned());
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_is_logged_once_a_second() {
        let (mut repeated, start) = (Repeated::default(), Duration::from_secs(100));
        assert_eq!(repeated.admit(start, 1), Admission::Logged { dropped: 0 });
        for (millis, is_first) in [(0, true), (10, false), (999, false)] {
            let admitted = repeated.admit(start + Duration::from_millis(millis), 1);
            assert_eq!(admitted, Admission::Dropped { is_first });
        }
        assert_eq!(repeated.admit(start + PAUSE, 1), Admission::Logged { dropped: 3 });
        assert_eq!(repeated.admit(start + PAUSE, 1), Admission::Dropped { is_first: true });
    }

    #[test]
    fn a_burst_is_followed_by_one_line_a_second() {
        let (mut repeated, start) = (Repeated::default(), Duration::from_secs(100));
        let logged = |repeated: &mut Repeated, at| {
            let admitted = (0..100).map(|_| repeated.admit(at, BURST));
            admitted.filter(|admitted| matches!(admitted, Admission::Logged { .. })).count()
        };
        assert_eq!(logged(&mut repeated, start), BURST as usize);
        assert_eq!(logged(&mut repeated, start + PAUSE), 1);
        assert_eq!(logged(&mut repeated, start + 100 * PAUSE), BURST as usize);
    }
}
