//! Finds the keys that are used most, in bounded time and memory.
//!
//! The worker keeps a uniform random sample of the uses in each period (reservoir sampling, Vitter's algorithm R). Another
//! thread adds up the samples of the last periods.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use fastrand::Rng;
use xxhash_rust::xxh3::xxh3_64;

use aft_api::reserved;
use aft_core::Key;
use aft_ops::admin::overview::HotKey;

/// Number of uses in the sample of one period.
const SAMPLE_MAX: usize = 256;
/// Number of periods that are added up.
const PERIODS: usize = 10;
/// In an incomplete sample, a key must appear this often. Among many rare keys, some appear once or twice by chance.
const HITS_MIN: u32 = 8;
const SHOWN_MAX: usize = 10;

/// What was done with a key.
#[derive(Debug, Clone, Copy)]
pub(super) enum KeyUse {
    Read,
    Write,
    Conflict,
}

/// A uniform random sample of the uses of keys in one period.
#[derive(Default)]
pub(super) struct Reservoir {
    kept: Vec<(Key, KeyUse)>,
    seen: usize,
}

impl Reservoir {
    /// Leaves out the keys that the sidecar keeps for itself, such as stored results.
    pub(super) fn add(&mut self, random: &mut Rng, key: &Key, how: KeyUse) {
        if reserved::prefix_of(key.as_str()).is_some() {
            return;
        }
        self.seen += 1;
        if self.kept.len() < SAMPLE_MAX {
            self.kept.push((key.clone(), how));
        } else if let Some(place) = self.kept.get_mut(random.usize(..self.seen)) {
            *place = (key.clone(), how);
        }
    }
}

/// The uses of one key. The fields of `uses` are totals, not rates.
#[derive(Default)]
struct Tally {
    uses: HotKey,
    hits: u32,
}

impl Tally {
    fn total(&self) -> f64 {
        self.uses.reads + self.uses.writes + self.uses.conflicts
    }
}

/// The tallies of the last periods, by the hash of the key, each with the length of its period.
#[derive(Default)]
pub(super) struct HotKeys(VecDeque<(HashMap<u64, Tally>, Duration)>);

impl HotKeys {
    /// Adds the samples of a period, and returns the keys that were used most.
    pub(super) fn add(&mut self, samples: [Reservoir; 2], period: Duration) -> Vec<HotKey> {
        let mut tallies = HashMap::<_, Tally>::new();
        for Reservoir { kept, seen } in samples {
            let weight = seen as f64 / kept.len().max(1) as f64;
            let hit = if seen == kept.len() { HITS_MIN } else { 1 };
            for (key, how) in kept {
                let tally = tallies.entry(xxh3_64(key.as_str().as_bytes())).or_default();
                tally.uses.key = key.abbreviated().to_string();
                tally.hits += hit;
                match how {
                    KeyUse::Read => tally.uses.reads += weight,
                    KeyUse::Write => tally.uses.writes += weight,
                    KeyUse::Conflict => tally.uses.conflicts += weight,
                }
            }
        }
        self.0.push_back((tallies, period));
        if self.0.len() > PERIODS {
            self.0.pop_front();
        }
        self.hottest()
    }

    fn hottest(&self) -> Vec<HotKey> {
        let periods = self.0.iter().map(|(_, period)| period.as_secs_f64());
        let seconds = periods.sum::<f64>().max(1.0);
        let mut sums = HashMap::<_, Tally>::new();
        for (hash, tally) in self.0.iter().flat_map(|(tallies, _)| tallies) {
            let sum = sums.entry(hash).or_default();
            sum.uses.key.clone_from(&tally.uses.key);
            sum.uses.reads += tally.uses.reads / seconds;
            sum.uses.writes += tally.uses.writes / seconds;
            sum.uses.conflicts += tally.uses.conflicts / seconds;
            sum.hits += tally.hits;
        }
        let mut hot: Vec<_> = sums.into_values().filter(|sum| sum.hits >= HITS_MIN).collect();
        hot.sort_by(|a, b| b.total().total_cmp(&a.total()).then(a.uses.key.cmp(&b.uses.key)));
        hot.into_iter().take(SHOWN_MAX).map(|sum| sum.uses).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_stands_out_of_many_cold_ones_and_cools_down() {
        let (mut random, mut keys) = (Rng::with_seed(1), HotKeys::default());
        let mut period = |hot_uses: usize| {
            let mut sample = Reservoir::default();
            // The hot key comes last, when the sample is full.
            for number in 0..10_000 {
                let name =
                    if number < 10_000 - hot_uses { number.to_string() } else { "hot".into() };
                sample.add(&mut random, &Key::parse(&name).unwrap(), KeyUse::Read);
            }
            keys.add([sample, Reservoir::default()], Duration::from_secs(1))
        };
        let hot = (0..PERIODS).map(|_| period(500)).last().unwrap();
        assert_eq!(hot.iter().map(|hot| &*hot.key).collect::<Vec<_>>(), ["hot"]);
        assert!((350.0..650.0).contains(&hot[0].reads), "{hot:?}");
        assert_eq!((0..PERIODS).map(|_| period(0)).last().unwrap(), []);
    }
}
