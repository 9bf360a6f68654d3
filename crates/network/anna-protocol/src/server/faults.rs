//! Faults that a test asks the server for, to see how clients handle them.

use std::time::Duration;

use fastrand::Rng;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Faults of a server. By default there are none. Fractions are probabilities from 0 to 1, applied to each request,
/// reply or key separately.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Misbehaviour {
    /// Fraction of requests that are lost before the server handles them.
    pub drop_requests: f64,
    /// Fraction of replies that are lost after the server has handled the request.
    pub drop_replies: f64,
    /// Shortest and longest delay of a reply, in milliseconds.
    pub delay_ms: (u64, u64),
    /// Fraction of replies that are sent twice.
    pub twice: f64,
    /// Fraction of replies that leave after the next reply.
    pub reorder: f64,
    /// Fraction of keys that are answered with `WRONG_THREAD` although the thread keeps them.
    pub wrong_thread: f64,
    /// Whether routing answers that there are no storage servers.
    pub no_servers: bool,
    /// Whether all requests are lost.
    pub silent: bool,
    /// Fraction of the keys whose replication factors are on a dead storage node. As in Anna, a look-up of such a new key waits
    /// until this fault ends, and a routing thread with more than 1,000 waiting look-ups answers nothing.
    pub lost_factors: f64,
    /// Whether a server that returns gets only the first 50 of its keys from this server, as in Anna.
    pub short_rejoin: bool,
    /// Seed of the random numbers. With the same seed, requests in the same order meet the same faults. If a change of
    /// misbehaviour names no seed, the server continues with its present random numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
}

/// Why a [`Misbehaviour`] is not valid.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum MisbehaviourError {
    /// A fraction is not between 0 and 1.
    #[error("{name} is {value}: it must be between 0 and 1")]
    Fraction {
        /// Name of the field.
        name: &'static str,
        /// Value of the field.
        value: f64,
    },
    /// The shortest delay is longer than the longest delay. Both are in milliseconds.
    #[error("delay_ms must begin with the shorter delay, but {0} is more than {1}")]
    Delay(u64, u64),
}

impl Misbehaviour {
    /// Whether the replication factor of a key cannot be looked up. The answer is the same each time.
    pub(super) fn has_lost_factor(&self, key: &str) -> bool {
        self.lost_factors > 0.0
            && Rng::with_seed(xxh3_64_with_seed(key.as_bytes(), 1)).f64() < self.lost_factors
    }

    /// Checks that every value is within its bounds.
    pub fn check(&self) -> Result<(), MisbehaviourError> {
        let fractions = [
            ("drop_requests", self.drop_requests),
            ("drop_replies", self.drop_replies),
            ("twice", self.twice),
            ("reorder", self.reorder),
            ("wrong_thread", self.wrong_thread),
            ("lost_factors", self.lost_factors),
        ];
        for (name, value) in fractions {
            if !(0.0..=1.0).contains(&value) {
                return Err(MisbehaviourError::Fraction { name, value });
            }
        }
        let (shortest, longest) = self.delay_ms;
        if shortest > longest {
            return Err(MisbehaviourError::Delay(shortest, longest));
        }
        Ok(())
    }
}

/// Decides at random which faults occur.
pub(super) struct Faults {
    settings: Misbehaviour,
    rng: Rng,
}

impl Faults {
    pub fn new(settings: Misbehaviour) -> Self {
        let rng = Rng::with_seed(settings.seed.unwrap_or_default());
        Self { settings, rng }
    }

    pub fn settings(&self) -> &Misbehaviour {
        &self.settings
    }

    pub fn change(&mut self, settings: Misbehaviour) {
        if let Some(seed) = settings.seed {
            self.rng = Rng::with_seed(seed);
        }
        self.settings = settings;
    }

    pub fn drops_request(&mut self) -> bool {
        self.settings.silent || self.hits(self.settings.drop_requests)
    }

    pub fn drops_reply(&mut self) -> bool {
        self.hits(self.settings.drop_replies)
    }

    pub fn sends_twice(&mut self) -> bool {
        self.hits(self.settings.twice)
    }

    pub fn reorders(&mut self) -> bool {
        self.hits(self.settings.reorder)
    }

    pub fn misplaces_key(&mut self) -> bool {
        self.hits(self.settings.wrong_thread)
    }

    pub fn delay(&mut self) -> Duration {
        let (shortest, longest) = self.settings.delay_ms;
        if longest == 0 {
            return Duration::ZERO;
        }
        let micros = shortest.saturating_mul(1000)..=longest.saturating_mul(1000);
        Duration::from_micros(self.rng.u64(micros))
    }

    /// Shuffles a list that Anna sends in no particular order.
    pub fn shuffle<T>(&mut self, things: &mut [T]) {
        self.rng.shuffle(things);
    }

    fn hits(&mut self, fraction: f64) -> bool {
        fraction > 0.0 && self.rng.f64() < fraction
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fractions_and_delays_have_bounds() {
        assert_eq!(Misbehaviour::default().check(), Ok(()));
        for value in [-0.1, 1.1, f64::NAN] {
            let refused = Misbehaviour { twice: value, ..Misbehaviour::default() }.check();
            assert!(matches!(refused, Err(MisbehaviourError::Fraction { name: "twice", .. })));
        }
        let refused = Misbehaviour { delay_ms: (2, 1), ..Misbehaviour::default() }.check();
        assert_eq!(refused, Err(MisbehaviourError::Delay(2, 1)));
    }

    #[test]
    fn a_seed_repeats_what_it_did() {
        let half = Misbehaviour { drop_replies: 0.5, seed: Some(7), ..Misbehaviour::default() };
        let mut faults = Faults::new(half.clone());
        let draw =
            |faults: &mut Faults| -> Vec<bool> { (0..100).map(|_| faults.drops_reply()).collect() };
        let first = draw(&mut faults);
        faults.change(Misbehaviour { seed: None, ..half.clone() });
        assert_ne!(draw(&mut faults), first);
        faults.change(half);
        assert_eq!(draw(&mut faults), first);
        let hits = first.iter().filter(|hit| **hit).count();
        assert!((25..75).contains(&hits), "{hits} of 100");
    }
}
