//! Tombstones of attempts that ended on this node and also ran on other nodes. Such an attempt must not begin here
//! again, because the values that it wrote here are gone.
//!
//! The node keeps a tombstone for as long as a transaction may run, if there is room. An attempt without a tombstone
//! may continue here only if it began later than every attempt whose tombstone was dropped.

use std::collections::VecDeque;
use std::time::Duration;

use foldhash::fast::FixedState;

use aft_core::{AttemptId, Map};

/// The tombstones, bounded in number and age. See the [module documentation](self).
#[derive(Debug)]
pub(crate) struct AttemptTombstones {
    /// Start time of each attempt, by the hash of the attempt id. If two ids have the same hash, the node refuses one
    /// of the attempts, and the client tries again.
    begun: Map<u64, Duration>,
    /// Hashes of the attempt ids, in the order in which the attempts ended on this node.
    order: VecDeque<u64>,
    entries_max: usize,
    /// Latest start time of all attempts whose tombstones were dropped. `None` if no tombstone was dropped yet.
    forgotten_to: Option<Duration>,
    hasher: FixedState,
}

impl AttemptTombstones {
    pub(crate) fn new(entries_max: usize, hasher: &FixedState) -> Self {
        let begun = Map::with_hasher(hasher.clone());
        let order = VecDeque::new();
        Self { begun, order, entries_max, forgotten_to: None, hasher: hasher.clone() }
    }

    /// Adds a tombstone for an attempt that began at `begun`. An attempt that began before `too_old` cannot continue on
    /// any node, so its tombstone may be dropped.
    pub(crate) fn note(&mut self, attempt: &AttemptId, begun: Duration, too_old: Duration) {
        let name = self.hash(attempt);
        if self.begun.insert(name, begun).is_none() {
            self.order.push_back(name);
        }
        while let Some(oldest) = self.order.front()
            && let Some(&began) = self.begun.get(oldest)
            && (self.order.len() > self.entries_max || began < too_old)
        {
            self.begun.remove(oldest);
            self.order.pop_front();
            self.forgotten_to = self.forgotten_to.max(Some(began));
        }
    }

    pub(crate) fn has(&self, attempt: &AttemptId) -> bool {
        self.begun.contains_key(&self.hash(attempt))
    }

    /// Whether the node may have dropped the tombstone of an attempt that began at `begun`.
    pub(crate) fn may_have_forgotten(&self, begun: Duration) -> bool {
        self.forgotten_to.is_some_and(|to| begun <= to)
    }

    fn hash(&self, attempt: &AttemptId) -> u64 {
        std::hash::BuildHasher::hash_one(&self.hasher, attempt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn under_load_only_what_is_too_old_anyway_is_forgotten() {
        let mut attempt_tombstones = AttemptTombstones::new(250_000, &FixedState::with_seed(1));
        let name = |n: u64| AttemptId::parse(&format!("t{n}")).expect("valid");
        let ms = Duration::from_millis;
        // 1,000 attempts begin each second. No attempt may run for longer than 100 s.
        for n in 0..300_000 {
            attempt_tombstones.note(&name(n), ms(n), ms(n).saturating_sub(ms(100_000)));
        }
        assert!(attempt_tombstones.has(&name(200_001)) && !attempt_tombstones.has(&name(100_000)));
        assert!(
            !attempt_tombstones.may_have_forgotten(ms(200_001))
                && attempt_tombstones.may_have_forgotten(ms(1))
        );
        assert!(attempt_tombstones.order.len() <= 100_001, "{}", attempt_tombstones.order.len());
    }
}
