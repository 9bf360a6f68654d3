//! Compares this node's clock with other clocks, and limits how far ahead the timestamp of a commit may be.
//!
//! Every commit in the store can be read at once, even with a timestamp in the future. So a wrong clock never makes a key read as
//! missing, or as older than it is. In return, no commit may get a wrong timestamp: on a shared store, a node commits
//! only while its wall clock agrees with most of the clocks that it knows. Each of these clocks has one vote. They are
//! the node's own clock, the clocks of the members, and the clock of the store.
//!
//! The node remembers the last reading of each clock and when the reading arrived. The present time of that clock
//! follows from the time that has passed since. So a reading stays useful while no new one arrives, and the node
//! notices at once if its own clock jumps.

use std::sync::Arc;
use std::time::Duration;

use super::Replication;
use crate::event::nanos;
use crate::peer::Address;
use crate::{ClockSkew, Now};
use aft_core::Timestamp;
use aft_storage::ClockReading;

/// Maximum age of a clock reading. A clock without a newer reading has no vote.
const HEARD_WITHIN: Duration = Duration::from_secs(60);
/// Name of the store's clock among the votes. This name also appears in error messages.
const STORE: &str = "the store";

/// If the wall clock goes back by more nanoseconds than this between two events, the clock was set back.
const SET_BACK_NS: u64 = 60_000_000_000;

/// The readings of the store's clock, and the history of this node's own clock.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    /// Last reading of the store's clock, and when the reading arrived, as [`Now::elapsed`].
    store: Option<(ClockReading, Duration)>,
    /// The wall clock when that reading arrived, in nanoseconds since the Unix epoch.
    store_wall_ns: u64,
    /// Time of the first event of this incarnation.
    began: Option<Duration>,
    /// When the machine last woke up from sleep.
    woke: Duration,
    /// What the wall clock would have shown at `began`, in nanoseconds since the Unix epoch. Each event gives one
    /// estimate. These are the smallest estimates of the current window and of the previous one.
    least_ns: [u64; 2],
    /// Start of the current window.
    window_began: Duration,
    /// The wall clock at the last event, in nanoseconds since the Unix epoch.
    wall_ns: u64,
}

/// The present time by one clock: at least `wall_ns`, and at most `slack_ns` more.
pub(super) struct ClockVote {
    who: Address,
    pub(super) wall_ns: u64,
    pub(super) slack_ns: u64,
}

impl ClockVote {
    /// How many nanoseconds a clock that shows `own_ns` is ahead of this one; negative if it is behind. The result is 0
    /// if the two clocks may agree within `bound_ns`.
    fn passed_by(&self, own_ns: u64, bound_ns: u64) -> i128 {
        let difference = i128::from(own_ns) - i128::from(self.wall_ns);
        let (most, least) = (bound_ns + self.slack_ns, bound_ns);
        match difference {
            0.. if difference <= i128::from(most) => 0,
            ..0 if -difference <= i128::from(least) => 0,
            _ => difference,
        }
    }
}

impl Clocks {
    /// Adds the time of an event to the history of the wall clock. Returns whether the wall clock was set back since
    /// the last event. The history covers at least the time `window`, which must be the greatest age that is judged by
    /// this history.
    fn pass(&mut self, now: Now, window: Duration) -> bool {
        let is_set_back = now.wall_ns.saturating_add(SET_BACK_NS) < self.wall_ns;
        self.wall_ns = now.wall_ns;
        let is_new = self.began.is_none();
        let began = *self.began.get_or_insert(now.elapsed);
        let then_ns = now.wall_ns.saturating_sub(nanos(now.elapsed.saturating_sub(began)));
        let [present, before] = self.least_ns;
        if is_new {
            self.least_ns = [then_ns; 2];
        } else if now.elapsed >= self.window_began + window {
            self.least_ns = [then_ns, present];
            self.window_began = now.elapsed;
        } else {
            self.least_ns = [present.min(then_ns), before];
        }
        is_set_back
    }

    /// The wall clock without recent jumps ahead, in nanoseconds since the Unix epoch. By this time, nothing that was
    /// made in this incarnation seems older than it is, even if the wall clock has jumped ahead.
    fn not_after(&self, now: Now) -> u64 {
        let Some(began) = self.began else { return now.wall_ns };
        let [present, before] = self.least_ns;
        now.wall_ns.min(since(present.min(before), now.elapsed.saturating_sub(began)))
    }

    /// Notes that the machine has woken up. While it slept, no clock readings arrived.
    pub(super) fn wake(&mut self, now: Duration) {
        self.woke = now;
    }

    /// How long this node has been able to receive clock readings without a break.
    fn awake_for(&self, now: Now) -> Duration {
        self.age(now).min(now.elapsed.saturating_sub(self.woke))
    }

    /// Time since the first event of this incarnation.
    fn age(&self, now: Now) -> Duration {
        self.began.map_or(Duration::ZERO, |began| now.elapsed.saturating_sub(began))
    }
}

impl Replication {
    /// Records a reading of the store's clock that was taken at `now`.
    pub(crate) fn store_clock(&mut self, now: Now, reading: ClockReading) {
        self.clocks.store = Some((reading, now.elapsed));
        self.clocks.store_wall_ns = now.wall_ns;
    }

    /// Compares this node's clock with the other clocks. Returns a difference if this node must not commit: because
    /// most of the clocks differ, because the store's clock differs by far, or because the node has just started and knows no other
    /// clock yet.
    pub(crate) fn clock_off(&self, now: Now) -> Option<ClockSkew> {
        if !self.config.shares_store {
            return None;
        }
        let (votes, bound) = (self.votes(now), self.clock_bound_ns());
        if votes.is_empty() && self.clocks.awake_for(now) < self.config.clocks_within {
            return Some(ClockSkew { from: String::new(), ahead_ms: 0 });
        }
        let differs = |vote: &ClockVote| (vote.passed_by(now.wall_ns, bound), vote.who.clone());
        let mut off: Vec<_> = votes.iter().map(differs).filter(|(by, _)| *by != 0).collect();
        let (all, agreeing) = (votes.len() + 1, votes.len() + 1 - off.len());
        if agreeing * 2 > all || (agreeing * 2 == all && self.wins_a_tie(&votes, &off)) {
            let store = off.iter().find(|(_, who)| &**who == STORE);
            return store.filter(|(by_ns, _)| !self.may_outvote_store(*by_ns)).map(skew);
        }
        off.sort();
        off.get(off.len() / 2).map(skew)
    }

    /// Whether commits are safe while this node's clock is ahead of the store's by `ahead_ns`, which may be negative.
    ///
    /// The store judges by its own clock, however many nodes disagree. If that clock is far ahead, each commit comes too late. If
    /// it is far behind, the outcomes that it dates would be forgotten as soon as it is corrected.
    fn may_outvote_store(&self, ahead_ns: i128) -> bool {
        let kept = self.retention();
        let most = if ahead_ns < 0 { kept.store_ahead_max() } else { kept.retry_window };
        ahead_ns.unsigned_abs() <= most.as_nanos()
    }

    /// Decides a tie, in which as many clocks agree with this node as differ from it. The side of the store's clock
    /// wins. Without a reading of the store's clock, the side that is behind wins.
    fn wins_a_tie(&self, votes: &[ClockVote], off: &[(i128, Address)]) -> bool {
        if votes.iter().any(|vote| &*vote.who == STORE) {
            return off.iter().all(|(_, who)| &**who != STORE);
        }
        let this_one_is_behind = off.iter().filter(|(by, _)| *by < 0).count();
        this_one_is_behind * 2 >= off.len()
    }

    /// This node's wall clock, corrected as far as the store's clock proves it wrong. With this correction, the later
    /// of two commits on different nodes nearly always has the greater timestamp. If the store's clock differs by more
    /// than the clock bound, the node ignores it.
    pub(super) fn corrected(&self, now: Now) -> u64 {
        let store = self.clocks.store.filter(|(_, at)| now.elapsed < *at + HEARD_WITHIN);
        let Some((reading, at)) = store else { return now.wall_ns };
        let mut passed_ns = nanos(now.elapsed.saturating_sub(at));
        let least = reading.wall_ns.saturating_add(passed_ns);
        // The elapsed time may have stood still while the node was frozen.
        if self.config.mode().may_be_frozen() {
            passed_ns = passed_ns.max(now.wall_ns.saturating_sub(self.clocks.store_wall_ns));
        }
        let most = since(reading.wall_ns.saturating_add(passed_ns), reading.slack);
        let corrected = now.wall_ns.clamp(least, most);
        let is_near = corrected.abs_diff(now.wall_ns) <= self.clock_bound_ns();
        if is_near { corrected } else { now.wall_ns }
    }

    /// See [`Node::agreed_time`](crate::Node::agreed_time).
    pub(crate) fn agreed_time(&self, now: Now) -> Result<u64, ClockSkew> {
        self.clock_off(now).map_or_else(|| Ok(self.corrected(now)), Err)
    }

    /// Whether this node knows another clock, and its own clock agrees with most of them.
    fn is_confirmed(&self, now: Now) -> bool {
        self.config.shares_store && !self.votes(now).is_empty() && self.clock_off(now).is_none()
    }

    /// The time that decides whether an id is too old to be retried, in nanoseconds since the Unix epoch.
    pub(crate) fn ids_age_by(&self, now: Now) -> u64 {
        if self.is_confirmed(now) { now.wall_ns } else { self.clocks.not_after(now) }
    }

    /// The time that decides whether an outcome is old enough to be forgotten, in nanoseconds since the Unix epoch.
    /// `None` until this incarnation has run for as long as outcomes are kept, because a wrong clock may have dated
    /// earlier outcomes.
    pub(crate) fn age_by(&self, now: Now) -> Option<u64> {
        // Few ephemeral nodes run for that long. All commits of a shared store were dated by clocks that agreed with the store's.
        if !self.config.mode().lives_long() {
            return self.is_confirmed(now).then(|| self.corrected(now));
        }
        let is_old = self.clocks.age(now) >= self.retention().retry_window * 2;
        is_old.then(|| self.clocks.not_after(now))
    }

    /// Nodes and stores may have forgotten keys that were deleted before this time, or that expired before. The time never
    /// goes back, and all later commits of this node are newer. 0 if no key was ever forgotten.
    pub(crate) fn keys_forgotten_before(&mut self, now: Now) -> Timestamp {
        // On a shared store, a clock that is ahead would hide commits of other nodes.
        let is_right = !self.config.shares_store || self.is_confirmed(now);
        // An ephemeral node collects the keys that other processes have deleted, and has hardly seen any.
        let may_have_endings = self.index.has_known_endings() || self.config.is_ephemeral;
        if self.config.forgets_keys() && may_have_endings && is_right {
            let before = self.config.superseded_before(self.ids_age_by(now));
            self.forgotten_before = self.forgotten_before.max(before);
        }
        self.forgotten_before
    }

    /// Adds the time of an event to the history of this node's clock. Returns whether the wall clock was set back.
    pub(crate) fn pass_time(&mut self, now: Now) -> bool {
        self.clocks.pass(now, self.retention().retry_window * 2)
    }

    /// The wall clock without recent jumps ahead. See [`Clocks::not_after`].
    pub(crate) fn not_after(&self, now: Now) -> u64 {
        self.clocks.not_after(now)
    }

    /// Time since the first event of this incarnation.
    pub(super) fn age(&self, now: Now) -> Duration {
        self.clocks.age(now)
    }

    /// Whether this incarnation of the node had begun by `time`.
    pub(crate) fn had_begun_by(&self, time: Duration) -> bool {
        self.clocks.began.is_some_and(|began| began <= time)
    }

    /// The result of [`clock_off`](Self::clock_off) as of the last event, which was handled at `elapsed`.
    pub(crate) fn clock_status(&self, elapsed: Duration) -> Option<ClockSkew> {
        self.clock_off(Now { wall_ns: self.clocks.wall_ns, elapsed })
    }

    pub(super) fn votes(&self, now: Now) -> Vec<ClockVote> {
        let members = self.gossip.clocks(now.elapsed, HEARD_WITHIN);
        let members = members.into_iter().map(|(who, said, at)| ClockVote {
            who,
            wall_ns: since(said, now.elapsed.saturating_sub(at)),
            slack_ns: 0,
        });
        let store = self.clocks.store.filter(|(_, at)| now.elapsed < *at + HEARD_WITHIN);
        let store = store.map(|(reading, at)| ClockVote {
            who: Arc::from(STORE),
            wall_ns: since(reading.wall_ns, now.elapsed.saturating_sub(at)),
            slack_ns: nanos(reading.slack),
        });
        members.chain(store).collect()
    }

    pub(crate) fn clock_bound_ns(&self) -> u64 {
        nanos(self.config.clock_bound)
    }
}

/// The skew of a node whose clock is `by_ns` ahead of the clock of `who`.
fn skew((by_ns, who): &(i128, Address)) -> ClockSkew {
    let ahead_ms = i64::try_from(by_ns / 1_000_000).unwrap_or(i64::MAX);
    ClockSkew { from: who.to_string(), ahead_ms }
}

/// What a clock shows when the time `passed` has gone by since the clock showed `wall_ns`.
fn since(wall_ns: u64, passed: Duration) -> u64 {
    wall_ns.saturating_add(nanos(passed))
}
