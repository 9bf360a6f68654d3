//! What a transaction does: which keys its functions read and write.

use std::sync::Arc;

use clap::Args;
use serde::Serialize;

use crate::BenchError;

/// The most keys whose popularities fit into memory.
const KEYS_MAX: usize = 10_000_000;

/// What each transaction does.
#[derive(Debug, Clone, Args, Serialize)]
pub(super) struct PlanOptions {
    /// Functions of a transaction, which run one after the other
    #[arg(long, default_value_t = 2, value_name = "N")]
    pub(super) functions: usize,
    /// Reads of each function
    #[arg(long, default_value_t = 2, value_name = "N")]
    pub(super) reads: usize,
    /// Writes of each function, after its reads
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(super) writes: usize,
    /// Let each function write keys that it has read, as a counter does
    #[arg(long)]
    pub(super) updates: bool,
    /// Number of keys
    #[arg(long, default_value_t = 1000, value_name = "N")]
    pub(super) keys: usize,
    /// Skew of the keys' popularity: the key with rank r is used in proportion to 1/r^ZIPF. With 0, all keys are equal
    #[arg(long, default_value_t = 1.0, value_name = "ZIPF")]
    pub(super) zipf: f64,
}

/// One request of a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Read(usize),
    Write(usize),
}

/// The functions of one transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) functions: Vec<Vec<Step>>,
}

/// Makes the plans of one client.
pub(super) struct Planner {
    options: PlanOptions,
    /// For each key, the share of uses that fall to this key and to more popular ones.
    shares: Arc<[f64]>,
    random: fastrand::Rng,
}

impl PlanOptions {
    pub(super) fn check(&self) -> Result<(), BenchError> {
        let refused = |why: String| Err(BenchError::Failed(why));
        if self.functions == 0 || self.reads + self.writes == 0 {
            return refused("a transaction needs a function that reads or writes".to_owned());
        }
        if !(1..=KEYS_MAX).contains(&self.keys) {
            return refused(format!("--keys must be from 1 to {KEYS_MAX}"));
        }
        if !(0.0..=10.0).contains(&self.zipf) {
            return refused("--zipf must be from 0 to 10".to_owned());
        }
        if self.updates && self.reads < self.writes {
            return refused(
                "with --updates, a function needs as many --reads as --writes".to_owned(),
            );
        }
        Ok(())
    }

    /// The most keys that a transaction writes.
    pub(super) fn writes_max(&self) -> usize {
        self.functions * self.writes
    }
}

impl Planner {
    pub(super) fn new(options: &PlanOptions, seed: u64) -> Self {
        let weights = (1..=options.keys).map(|rank| (rank as f64).powf(-options.zipf));
        let sums = weights.scan(0.0, |sum, weight| {
            *sum += weight;
            Some(*sum)
        });
        let mut shares: Vec<f64> = sums.collect();
        let all = shares.last().copied().unwrap_or(1.0);
        shares.iter_mut().for_each(|share| *share /= all);
        Self {
            options: options.clone(),
            shares: shares.into(),
            random: fastrand::Rng::with_seed(seed),
        }
    }

    /// A planner for another client.
    pub(super) fn fork(&mut self) -> Self {
        let (options, shares) = (self.options.clone(), self.shares.clone());
        Self { options, shares, random: self.random.fork() }
    }

    pub(super) fn plan(&mut self) -> Plan {
        let functions = (0..self.options.functions).map(|_| self.function()).collect();
        Plan { functions }
    }

    fn function(&mut self) -> Vec<Step> {
        let reads: Vec<usize> = (0..self.options.reads).map(|_| self.key()).collect();
        let written =
            |number: usize| if self.options.updates { reads.get(number).copied() } else { None };
        let chosen: Vec<Option<usize>> = (0..self.options.writes).map(written).collect();
        let writes: Vec<usize> =
            chosen.into_iter().map(|key| key.unwrap_or_else(|| self.key())).collect();
        reads.into_iter().map(Step::Read).chain(writes.into_iter().map(Step::Write)).collect()
    }

    fn key(&mut self) -> usize {
        let share = self.random.f64();
        // Rounding may leave the last share below 1.
        self.shares.partition_point(|sum| *sum <= share).min(self.shares.len() - 1)
    }
}

impl Plan {
    /// The keys that the transaction writes, each once.
    pub(super) fn written(&self) -> Vec<usize> {
        let steps = self.functions.iter().flatten();
        let written = steps.filter_map(|step| match step {
            Step::Write(key) => Some(*key),
            Step::Read(_) => None,
        });
        let mut keys: Vec<usize> = written.collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> PlanOptions {
        PlanOptions { functions: 2, reads: 2, writes: 1, updates: false, keys: 100, zipf: 1.0 }
    }

    #[test]
    fn popularity_follows_the_law_of_zipf() {
        let mut planner = Planner::new(&options(), 7);
        let mut uses = vec![0_u32; 100];
        (0..200_000).for_each(|_| uses[planner.key()] += 1);
        let ratio = |rank: usize| f64::from(uses[0]) / f64::from(uses[rank - 1]);
        assert!((ratio(2) - 2.0).abs() < 0.1 && (ratio(10) - 10.0).abs() < 1.0, "{uses:?}");
        let mut even = Planner::new(&PlanOptions { zipf: 0.0, ..options() }, 7);
        let mut uses = vec![0_u32; 100];
        (0..200_000).for_each(|_| uses[even.key()] += 1);
        assert!(uses.iter().all(|count| (1_700..2_300).contains(count)), "{uses:?}");
    }

    #[test]
    fn functions_read_and_then_write() {
        let plan = Planner::new(&PlanOptions { updates: true, ..options() }, 7).plan();
        assert_eq!(plan.functions.len(), 2);
        for function in &plan.functions {
            let [Step::Read(first), Step::Read(_), Step::Write(written)] = function[..] else {
                panic!("{function:?}")
            };
            assert_eq!(written, first);
        }
    }
}
