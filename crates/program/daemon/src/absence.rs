//! Notices by the store's clock that a sidecar has not read the log to its end for a while.
//!
//! The cause may be a pause of the machine, failed reads, a long log or a rest. In each case, a deletion may have entered the log
//! and left it again.

use std::time::Duration;

use aft_storage::ClockReading;
use aft_storage::horizon::LEAD_MIN;

/// All times are by the store's clock, in nanoseconds. They are `None` on a store without a clock.
#[derive(Default)]
pub(super) struct Absences {
    /// The last reading. The next page of the log is read after it.
    read_ns: Option<u64>,
    /// A time before the last page of the last complete scan. A pause may lie between a page and the reading that follows it.
    complete_ns: Option<u64>,
}

impl Absences {
    /// Begins with a reading from before the sidecar has loaded the log.
    pub(super) fn since(reading: Option<ClockReading>) -> Self {
        let read_ns = reading.map(|reading| reading.wall_ns);
        Self { read_ns, complete_ns: read_ns }
    }

    /// Takes the reading after each try to read a page. If the page ends a scan that may follow an absence, returns a time before
    /// that absence.
    pub(super) fn note_page(
        &mut self,
        reading: Option<ClockReading>,
        ends_scan: bool,
    ) -> Option<u64> {
        let (before_ns, now_ns) = (self.read_ns, reading.map(|reading| reading.wall_ns));
        self.read_ns = now_ns.or(before_ns);
        if !ends_scan {
            return None;
        }
        let began_ns = self.complete_ns.unwrap_or(0);
        // Without a reading, any time may have passed.
        let Some(now_ns) = now_ns else { return Some(began_ns) };
        self.complete_ns = before_ns;
        (Duration::from_nanos(began_ns.abs_diff(now_ns)) > LEAD_MIN).then_some(began_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For each page, by its second and whether it ends a scan: whether an absence is noticed. The sidecar starts at second 0.
    fn noticed(pages: &[(Option<u64>, bool)]) -> Vec<bool> {
        let at = |second| ClockReading { wall_ns: second * 1_000_000_000, slack: Duration::ZERO };
        let mut absences = Absences::since(Some(at(0)));
        pages
            .iter()
            .map(|(second, ends)| absences.note_page(second.map(at), *ends).is_some())
            .collect()
    }

    fn noticed_in_scans(seconds: &[u64]) -> Vec<bool> {
        noticed(&seconds.iter().map(|second| (Some(*second), true)).collect::<Vec<_>>())
    }

    #[test]
    fn regular_scans_show_no_absence() {
        assert_eq!(noticed_in_scans(&[1, 2, 3, 4, 5, 6]), [false; 6]);
    }

    #[test]
    fn a_pause_shows_before_the_first_scan_and_on_both_sides_of_a_reading() {
        assert_eq!(noticed_in_scans(&[9, 10, 11]), [true, true, false]);
        assert_eq!(noticed_in_scans(&[1, 4, 7]), [false, false, true]);
    }

    #[test]
    fn failed_pages_and_a_failed_reading_count() {
        let failing = [(Some(2), false), (Some(4), false), (Some(6), true)];
        assert_eq!(noticed(&failing), [false, false, true]);
        assert_eq!(noticed(&[(None, true), (Some(2), true)]), [true, false]);
        let caught_up = [(Some(60), false), (None, true), (Some(61), true)];
        assert_eq!(noticed(&caught_up), [false, true, true]);
        assert_eq!(Absences::since(None).note_page(None, true), Some(0));
    }
}
