//! Hybrid logical clock (Kulkarni et al., 2014): its timestamps follow the wall clock, and never fall behind a
//! timestamp that the clock has seen.
//!
//! A timestamp counts nanoseconds since the Unix epoch. The low [`NODE_BITS`] bits are a tag of the node's incarnation,
//! so that two incarnations do not create the same timestamp. Therefore the clock advances in steps of 4,096 ns.

/// Nanoseconds since the Unix epoch, with a tag in the low [`NODE_BITS`] bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The greatest timestamp that stores can keep. It is in the year 2262.
    pub const LAST: Self = Self(i64::MAX.cast_unsigned());
    /// Later than every time: the expiry of a value that stays.
    pub const NEVER: Self = Self(u64::MAX);
}

/// Number of low bits of a timestamp that hold the tag.
pub const NODE_BITS: u32 = 12;
const STEP: u64 = 1 << NODE_BITS;
/// The distance to the next tag of a clock. It is odd, so a tag returns only after all others.
const TAG_STRIDE: u64 = 1_237;

/// Creates the timestamps of commits.
#[derive(Debug)]
pub struct HybridClock {
    node_tag: u64,
    last: Timestamp,
}

impl HybridClock {
    /// Creates a clock whose tag is the low [`NODE_BITS`] bits of `node_tag`.
    pub fn new(node_tag: u64) -> Self {
        Self { node_tag: node_tag & (STEP - 1), last: Timestamp(0) }
    }

    /// Takes another tag, because a copy of this clock may exist.
    pub fn retag(&mut self, node_tag: u64) {
        self.node_tag = node_tag & (STEP - 1);
    }

    /// Follows a timestamp from a commit record: all later timestamps of this clock are greater.
    pub fn observe(&mut self, seen: Timestamp) {
        self.last = self.last.max(seen);
    }

    /// Returns a timestamp that is greater than `wall_ns` and `above`, and at most `latest`. If `latest` permits, the
    /// timestamp is also greater than all earlier and observed ones. Otherwise the clock goes back, and takes another tag, so
    /// that it repeats no timestamp.
    ///
    /// # Errors
    /// If `latest` is too early, the smallest timestamp that is greater than `wall_ns` and `above`.
    pub fn next_within(
        &mut self,
        wall_ns: u64,
        above: Timestamp,
        latest: u64,
    ) -> Result<Timestamp, Timestamp> {
        let must = wall_ns.max(above.0);
        let forward = after(must.max(self.last.0), self.node_tag);
        let other_tag = (self.node_tag + TAG_STRIDE) % STEP;
        let back = after(must, other_tag);
        if forward.0 <= latest {
            self.last = forward;
        } else if self.last.0 <= must {
            return Err(forward);
        } else if back.0 <= latest {
            (self.last, self.node_tag) = (back, other_tag);
        } else {
            return Err(back);
        }
        Ok(self.last)
    }

    /// Returns a timestamp that is greater than the wall clock and all earlier and observed timestamps.
    pub fn next(&mut self, wall_ns: u64) -> Timestamp {
        self.next_within(wall_ns, Timestamp(0), u64::MAX).unwrap_or(Timestamp(u64::MAX))
    }
}

/// The smallest timestamp with this tag that is greater than `floor`.
fn after(floor: u64, tag: u64) -> Timestamp {
    let same_step = (floor & !(STEP - 1)) | tag;
    Timestamp(if same_step > floor { same_step } else { same_step.saturating_add(STEP) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Anna orders the latest versions and the plain values of a key by their timestamps alone.
    #[test]
    fn a_clock_that_goes_back_between_commits_above_one_version_repeats_no_timestamp() {
        let (mut clock, wall, ahead) = (HybridClock::new(7), 10 * STEP, Timestamp(1_000 * STEP));
        let mut given = std::collections::BTreeSet::new();
        for _ in 0..1_000 {
            assert!(given.insert(clock.next_within(wall, ahead, u64::MAX).unwrap()));
            assert!(given.insert(clock.next_within(wall, Timestamp(0), 2 * wall).unwrap()));
        }
    }

    proptest! {
        #[test]
        fn later_is_greater_whatever_the_wall_clock_does(
            walls in prop::collection::vec(0u64..1 << 60, 1..50),
            seen in prop::collection::vec(0u64..1 << 60, 50),
            tag in 0u64..1 << 20,
        ) {
            let mut clock = HybridClock::new(tag);
            let mut last = 0;
            for (wall, seen) in walls.into_iter().zip(seen) {
                let given = clock.next(wall).0;
                prop_assert!(given > last && given >= wall);
                prop_assert_eq!(given % STEP, tag % STEP);
                clock.observe(Timestamp(seen));
                last = given.max(seen);
            }
        }

        #[test]
        fn it_is_above_what_must_be_and_not_beyond_the_latest(
            last in 0u64..1 << 60, wall in 0u64..1 << 60, above in 0u64..1 << 60, latest in 0u64..1 << 60,
        ) {
            let mut clock = HybridClock::new(7);
            clock.observe(Timestamp(last));
            match clock.next_within(wall, Timestamp(above), latest) {
                Ok(given) => {
                    prop_assert!(given.0 >= wall && given.0 > above && given.0 <= latest);
                    // The clock ignores an observed timestamp only if following it would exceed `latest`.
                    prop_assert!(given.0 > last || last.max(wall).max(above) + STEP > latest);
                }
                Err(least) => prop_assert!(least.0 > latest && least.0 <= wall.max(above) + STEP),
            }
        }

        #[test]
        fn two_nodes_never_agree_on_a_timestamp(wall in 0u64..1 << 60, a in 0u64..STEP, b in 0u64..STEP) {
            prop_assume!(a != b);
            prop_assert_ne!(HybridClock::new(a).next(wall), HybridClock::new(b).next(wall));
        }
    }
}
