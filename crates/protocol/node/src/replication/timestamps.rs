//! The timestamps of commits.

use std::time::Duration;

use super::{Replication, nanos};
use crate::{Now, Refusal};
use aft_core::{Key, ReadSet, Timestamp, Write};
use aft_storage::StorageError;

impl Replication {
    /// Assigns the timestamp of a commit. The timestamp is greater than that of every version that the transaction
    /// read. It is also greater than that of every known version of the written keys: otherwise the older write would
    /// win, and an acknowledged write would be lost.
    pub(crate) fn assign_timestamp(
        &mut self,
        now: Now,
        reads: Option<&ReadSet>,
        keys: &[(Key, Write)],
        latest_versions: Timestamp,
    ) -> Result<Timestamp, Refusal> {
        if let Some(off) = self.clock_off(now) {
            // After a freeze, the reading of the store's clock may be the wrong one. The next attempt waits for a new reading.
            if self.lacks_check_in(now) {
                let why = "this sidecar was frozen during the commit, or its clock was set";
                return Err(Refusal::Storage(StorageError::Refused(why.to_owned())));
            }
            return Err(Refusal::ClockSkew(off));
        }
        let read = reads.map(ReadSet::newest).unwrap_or_default();
        let known = keys.iter().map(|(key, _)| self.index.newest_of(key)).max();
        let shown = keys.iter().filter_map(|(key, _)| reads?.lower_bound(key));
        let shown = shown.map(|commit| commit.version.timestamp).max();
        let above = read.max(latest_versions).max(known.max(shown).unwrap_or_default());
        let latest = self.latest(now);
        // A forgotten key may have had a version with any earlier timestamp.
        let above =
            above.max(Some(self.forgotten_before).filter(|t| t.0 < latest).unwrap_or_default());
        // The store may be further ahead than the others allow.
        let wall_ns = Some(self.corrected(now)).filter(|corrected| *corrected <= latest);
        let wall_ns = wall_ns.unwrap_or(now.wall_ns);
        // The hybrid clock counts only as far as it is near the wall clock. Otherwise one commit with a timestamp far
        // ahead would move all later timestamps ahead, too.
        let near = wall_ns.saturating_add(self.clock_bound_ns()).min(latest);
        let next = self.clock.next_within(wall_ns, above, near);
        next.or_else(|_| self.clock.next_within(wall_ns, above, latest)).map_err(|next| {
            let wait = Duration::from_nanos(next.0.saturating_sub(latest));
            Refusal::AheadOfTime(Duration::from_millis(
                u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).saturating_add(1),
            ))
        })
    }

    /// See [`Node::draw_time`](crate::Node::draw_time).
    pub(crate) fn draw_time(&mut self, now: Now) -> u64 {
        let Ok(agreed_ns) = self.agreed_time(now) else { return now.wall_ns };
        let near = agreed_ns.saturating_add(self.clock_bound_ns()).min(self.latest(now));
        self.clock.next_within(agreed_ns, Timestamp(0), near).map_or(agreed_ns, |next| next.0)
    }

    /// The greatest timestamp that a commit may get. For at least half of the clocks, this node's own included, the
    /// timestamp is no further ahead than the clock bound. A store that is not shared has no such limit.
    fn latest(&self, now: Now) -> u64 {
        if !self.config.shares_store {
            return Timestamp::LAST.0;
        }
        let mut readings: Vec<_> =
            self.votes(now).iter().map(|v| v.wall_ns.saturating_add(v.slack_ns)).collect();
        readings.push(now.wall_ns);
        readings.sort_unstable_by(|a, b| b.cmp(a));
        let half = readings.len().div_ceil(2);
        let reading = readings.get(half - 1).copied().unwrap_or(now.wall_ns);
        reading.saturating_add(self.clock_bound_ns()).min(Timestamp::LAST.0)
    }

    /// Moves this node's hybrid clock past the timestamp of a commit. On a shared store, the node ignores a timestamp
    /// that is further ahead than the clock bound. Then only transactions that read or write the same keys get a
    /// greater timestamp.
    pub(super) fn follow_clock(&mut self, now: Now, timestamp: Timestamp) {
        let near = now.wall_ns.saturating_add(self.clock_bound_ns());
        if !self.config.shares_store || timestamp.0 <= near {
            self.clock.observe(timestamp);
        }
    }

    /// The time at which a transaction that begins now judges whether values have expired. `seen` is the newest commit
    /// that the client names with a session token.
    ///
    /// This time is the wall clock, with two exceptions, so that an expired value does not come back:
    /// - It does not follow the clock back. A step back by more than the clock bound corrects a wrong clock, and counts.
    /// - It is not before `seen`, unless that commit is further ahead than the clock bound.
    pub(crate) fn expiry_time(&mut self, now: Now, seen: Timestamp) -> Timestamp {
        let latest = Timestamp(now.wall_ns.saturating_add(self.clock_bound_ns()));
        let or_now = |time: Timestamp| if time > latest { Timestamp(now.wall_ns) } else { time };
        self.expiry_time = or_now(self.expiry_time).max(Timestamp(now.wall_ns));
        self.expiry_time.max(or_now(seen))
    }

    /// The newest version that existed at `time`, or a later timestamp. Commit timestamps may be ahead of the clock by
    /// the clock bound.
    pub(crate) fn newest_at(&self, now: Now, time: Duration) -> Timestamp {
        let age = now.elapsed.saturating_sub(time);
        let time_ns = now.wall_ns.saturating_sub(nanos(age)).saturating_add(self.clock_bound_ns());
        let newest = self.index.newest();
        if age.is_zero() { newest } else { newest.min(Timestamp(time_ns)) }
    }
}
