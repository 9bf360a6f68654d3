//! Wall clocks that are wrong: when a node starts, or after a step or a drift while the node runs, by seconds
//! or by decades. The store may have a clock of its own, which is right.

use std::collections::BTreeMap;
use std::time::Duration;

use super::site::FOLLOWED_EACH;
use super::world::{EPOCH_NS, SimEvent, World};
use aft_core::{AttemptId, Timestamp, TransactionId};
use aft_node::{Event, Refusal};
use aft_storage::ClockReading;

/// Largest clock skew that nodes accept, as they are configured.
pub(super) const CLOCK_BOUND: Duration = Duration::from_secs(60);
/// A clock counts as right if its error is below this number of nanoseconds. Two right clocks differ by less
/// than [`CLOCK_BOUND`], even if a node that was frozen receives the other clock's time late.
const RIGHT_NS: i64 = 20_000_000_000;
/// [`RIGHT_NS`] as a duration.
pub(super) const RIGHT_TO: Duration = Duration::from_secs(20);
/// Largest error of an exact clock when it is set, in nanoseconds.
const EXACT_NS: i64 = 5_000_000;
/// Two exact clocks differ by less than this, with their drift.
pub(super) const EXACT_TO: Duration = Duration::from_millis(30);
/// Largest error of a wrong clock, in nanoseconds. [`WILD_NS`] is the largest error of a clock that is wrong
/// by years.
const WRONG_NS: i64 = 3_600_000_000_000;
const WILD_NS: i64 = 50 * 365 * 24 * WRONG_NS;
/// Time for which a node remembers another node's clock, with a reserve for late messages.
pub(super) const HEARD_FOR: Duration = Duration::from_secs(80);
const ABLE: &str = "a node whose clock is right commits";

/// The moment at which a node has decided on a refusal.
#[derive(Clone, Copy)]
struct Settling {
    at: Duration,
    is_announced_ahead: bool,
}

/// A wall clock with its errors.
#[derive(Default)]
pub(super) struct WallClock {
    /// When the node first asked the store to abort each id. It reports a refusal only after the store's answer.
    settling: BTreeMap<TransactionId, Settling>,
    offset_ns: i64,
    /// Drift in millionths. A positive drift makes the clock too fast. It began at `drifts_from`.
    drift_ppm: i64,
    drifts_from: Duration,
    /// The last time at which the clock was set while it was wrong.
    wrong: Option<Duration>,
    /// Whether the clock was ever wrong by years.
    is_wild: bool,
}

impl WallClock {
    /// Nanoseconds by which the clock is ahead of the right time. Negative if it is behind.
    fn ahead_ns(&self, elapsed: Duration) -> i64 {
        let drifting = elapsed.saturating_sub(self.drifts_from);
        let drifting = i64::try_from(drifting.as_nanos()).unwrap_or(i64::MAX);
        self.offset_ns + drifting / 1_000_000 * self.drift_ppm
    }

    pub(super) fn read(&self, elapsed: Duration) -> u64 {
        let passed = i64::try_from(elapsed.as_nanos()).unwrap_or(i64::MAX);
        EPOCH_NS.saturating_add_signed(passed.saturating_add(self.ahead_ns(elapsed)))
    }

    /// Whether the clock is right, and has been right for so long that no node remembers a wrong time.
    fn is_right(&self, elapsed: Duration) -> bool {
        self.ahead_ns(elapsed).abs() <= RIGHT_NS
            && self.wrong.is_none_or(|wrong| elapsed > wrong + HEARD_FOR)
    }

    /// Whether the clock was ever set to a wrong time, or away from one.
    pub(super) fn was_ever_wrong(&self) -> bool {
        self.wrong.is_some()
    }

    /// Lets the clock miss a time, unless that would make it wrong. Returns whether it does.
    pub(super) fn stand_still(&mut self, time: Duration, elapsed: Duration) -> bool {
        let missed_ns = i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        let stays_right = self.ahead_ns(elapsed).saturating_sub(missed_ns).abs() < RIGHT_NS / 2;
        if stays_right {
            self.offset_ns -= missed_ns;
        }
        stays_right
    }

    fn set(&mut self, offset_ns: i64, drift_ppm: i64, elapsed: Duration) {
        if self.ahead_ns(elapsed).abs() > RIGHT_NS {
            self.wrong = Some(elapsed);
        }
        (self.offset_ns, self.drift_ppm, self.drifts_from) = (offset_ns, drift_ppm, elapsed);
    }
}

impl World<'_> {
    /// Whether any clock was ever wrong by years. Such a clock says nothing about the age of versions.
    pub(super) fn was_wild(&self) -> bool {
        self.sites.iter().any(|site| site.clock.is_wild)
    }

    /// Sets the clock of a node that starts.
    pub(super) fn draw_clock(&mut self, site: usize) {
        let is_wrong = self.rng.f64() < self.faults.wrong_clock;
        self.report.counts.note(if is_wrong { "clock: wrong" } else { "clock: right" });
        self.set_clock(site, is_wrong);
    }

    fn set_clock(&mut self, site: usize, is_wrong: bool) {
        let is_wild = is_wrong && self.rng.f64() < self.faults.wild_clock;
        if is_wild {
            self.report.counts.note("clock: wrong by years");
        }
        let most = match (is_wrong, is_wild) {
            (_, true) => WILD_NS,
            (true, false) => WRONG_NS,
            (false, false) if self.faults.has_exact_clocks => EXACT_NS,
            (false, false) => RIGHT_NS / 2,
        };
        let drift = match is_wrong {
            true => 20_000,
            false if self.faults.has_exact_clocks => 10,
            false => 300,
        };
        let (offset, drift) = (self.rng.i64(-most..most), self.rng.i64(-drift..drift));
        let elapsed = self.elapsed;
        let clock = &mut self.sites[site].clock;
        clock.set(offset, drift, elapsed);
        clock.is_wild |= is_wild;
    }

    /// Schedules the next step of a clock, if the fault profile has such steps.
    pub(super) fn expect_steps(&mut self) {
        if self.faults.step_clock > 0.0 {
            let delay = Duration::from_millis(self.rng.u64(100..20_000));
            self.schedule(delay, SimEvent::SetClock);
        }
    }

    /// A clock is set while its node runs.
    pub(super) fn step_clock(&mut self) {
        let site = self.any_site();
        let is_wrong = self.rng.f64() < self.faults.step_clock;
        let before = self.sites[site].clock.ahead_ns(self.elapsed);
        self.set_clock(site, is_wrong);
        let is_ahead = self.sites[site].clock.ahead_ns(self.elapsed) > before;
        self.report.counts.note(if is_ahead { "clock: steps ahead" } else { "clock: steps back" });
        self.expect_steps();
    }

    /// Sets all clocks right, at the end of the run.
    pub(super) fn set_clocks_right(&mut self) {
        (0..self.sites.len()).for_each(|site| self.set_clock(site, false));
    }

    /// Sends the store's time to a node, if the store has a clock.
    pub(super) fn tell_store_clock(&mut self, site: usize, incarnation: u64) {
        if self.faults.store_tells_time {
            let passed = u64::try_from(self.elapsed.as_nanos()).unwrap_or(u64::MAX);
            let reading = ClockReading { wall_ns: EPOCH_NS + passed, slack: FOLLOWED_EACH };
            let event = Event::StoreClock(reading);
            self.schedule(
                Duration::ZERO,
                SimEvent::Arrive { site, incarnation: Some(incarnation), event },
            );
        }
    }

    /// The right time, in nanoseconds since the Unix epoch.
    pub(super) fn right_ns(&self) -> u64 {
        EPOCH_NS + u64::try_from(self.elapsed.as_nanos()).unwrap_or(u64::MAX - EPOCH_NS)
    }

    /// Whether the store has a commit that is ahead of all right clocks.
    pub(super) fn is_anything_ahead(&self) -> bool {
        let newest = self.newest.values().map(|version| version.timestamp);
        newest.chain([self.guarded_up_to]).any(|timestamp| self.is_ahead(timestamp))
    }

    /// Whether the store had such a commit and has lost it. A node notices the loss only when it refuses a
    /// commit because of the lost one.
    fn was_anything_ahead(&self) -> bool {
        self.history.lost.iter().any(|lost| self.is_ahead(lost.commit.version.timestamp))
    }

    /// Whether a node has been told of such a commit that does not exist, and the store has not refuted it yet. If the commit
    /// existed, it would hide a write below it. The check for leaks demands that the node drops it in the end.
    fn is_announced_ahead(&self, number: usize) -> bool {
        let Some(node) = &self.sites[number].node else { return false };
        let mut ahead = self.forged.iter().filter(|one| self.is_ahead(one.version.timestamp));
        ahead.any(|forged| {
            let mut known = forged.keys.iter().flat_map(|one| node.known_versions(&one.key, 1));
            known.any(|known| known.commit.version == forged.version)
        })
    }

    fn is_ahead(&self, timestamp: Timestamp) -> bool {
        timestamp.0 > self.right_ns() + RIGHT_NS.unsigned_abs()
    }

    /// A node asks the store to abort an id. The store may refute the cause before it answers.
    pub(super) fn note_settling(&mut self, number: usize, id: &TransactionId) {
        let is_announced_ahead = self.is_announced_ahead(number);
        let settling = Settling { at: self.elapsed, is_announced_ahead };
        self.sites[number].clock.settling.entry(id.clone()).or_insert(settling);
    }

    /// A node has refused a commit. If the reason is a clock, the refusal is a violation unless this node's
    /// clock or another one was wrong recently.
    pub(super) fn clock_refused(&mut self, number: usize, attempt: &AttemptId, why: &Refusal) {
        let is_ahead = matches!(why, Refusal::AheadOfTime(_));
        if !is_ahead && !matches!(why, Refusal::ClockSkew(_)) {
            return;
        }
        let settling = self.sites[number].clock.settling.get(&attempt.transaction_id());
        let elapsed = settling.map_or(self.elapsed, |settling| settling.at);
        let others = self.sites.iter().enumerate().filter(|(site, _)| *site != number);
        let wrong = others.filter(|(_, site)| !site.clock.is_right(elapsed)).count();
        // A commit that is ahead of all right clocks can stop transactions that touch its keys.
        let may_be_ahead = is_ahead
            && (self.is_anything_ahead()
                || self.was_anything_ahead()
                || settling.is_some_and(|settling| settling.is_announced_ahead)
                || self.is_announced_ahead(number));
        // To a node, a pause that only its wall clock shows is a step of that clock, until it hears of other clocks again.
        let has_stepped = !is_ahead && self.returns_from_hidden_absence(number, elapsed);
        let is_right = self.sites[number].clock.is_right(elapsed) && !has_stepped;
        if is_right && wrong == 0 && !may_be_ahead {
            self.broken(ABLE, format!("node {}: {why}", number + 1));
        }
    }
}
