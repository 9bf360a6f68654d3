//! The figures of a measurement, and a table that compares them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::report::{Table, micros, per_second, ratio};
use crate::{BenchError, cannot};

/// The figures of one way: medians over the rounds.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Figures {
    pub(crate) way: String,
    pub(crate) per_s: f64,
    pub(crate) refused: u64,
    /// CPU time of the server for one piece of work.
    pub(crate) server_cpu_us: Option<f64>,
    /// By step.
    pub(crate) times: BTreeMap<&'static str, Quantiles>,
}

/// Median and 99th percentile, in microseconds.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Quantiles {
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
}

impl Quantiles {
    pub(crate) fn medians(rounds: &[Self]) -> Self {
        let p50_us = median(rounds.iter().map(|times| times.p50_us));
        Self { p50_us, p99_us: median(rounds.iter().map(|times| times.p99_us)) }
    }
}

/// A figure of the baseline, the same figure of the sidecar, and the ratio of the second to the first.
#[derive(Serialize)]
pub(crate) struct Compared {
    pub(crate) floor: f64,
    pub(crate) sidecar: f64,
    ratio: f64,
}

impl Compared {
    pub(crate) fn new(floor: f64, sidecar: f64) -> Self {
        Self { floor, sidecar, ratio: quotient(sidecar, floor) }
    }
}

/// The ratio of a figure to its baseline, or 0 if the baseline is 0.
pub(crate) fn quotient(figure: f64, baseline: f64) -> f64 {
    if baseline > 0.0 { figure / baseline } else { 0.0 }
}

/// The times of one kind of step.
pub(crate) struct Times(Histogram<u64>);

impl Times {
    pub(crate) fn new() -> Result<Self, BenchError> {
        Histogram::new(3).map(Self).map_err(cannot("make a histogram"))
    }

    pub(crate) fn record(&mut self, time: Duration) -> Result<(), BenchError> {
        self.0.record(time.as_nanos() as u64).map_err(cannot("record a time"))
    }

    pub(crate) fn add(&mut self, other: &Self) -> Result<(), BenchError> {
        self.0.add(&other.0).map_err(cannot("add histograms"))
    }

    pub(crate) fn quantiles(&self) -> Quantiles {
        Quantiles { p50_us: self.micros_at(0.5), p99_us: self.micros_at(0.99) }
    }

    /// The time that this share of the times does not exceed, in microseconds.
    pub(crate) fn micros_at(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1_000.0
    }
}

impl Figures {
    pub(crate) fn time(&self, step: &str) -> Quantiles {
        self.times.get(step).copied().unwrap_or_default()
    }
}

/// A table with a column for each way, and the ratios to the first way.
pub(crate) fn compare(title: &str, ways: &[Figures]) -> String {
    let names = ways.iter().enumerate();
    let names = names.flat_map(|(number, way)| {
        std::iter::once(way.way.as_str()).chain((number > 0).then_some("ratio"))
    });
    let mut table = Table::new(&std::iter::once(title).chain(names).collect::<Vec<_>>());
    let mut row =
        |name: String, unit: fn(f64) -> String, figure: &dyn Fn(&Figures) -> Option<f64>| {
            let baseline = ways.first().and_then(figure).unwrap_or(0.0);
            let cells = ways.iter().enumerate().flat_map(|(number, way)| {
                let figure = figure(way);
                let ratio = || figure.map_or(String::new(), |figure| ratio(figure, baseline));
                std::iter::once(figure.map_or(String::new(), unit)).chain((number > 0).then(ratio))
            });
            table.row(name, cells.collect::<Vec<_>>());
        };
    let steps: BTreeSet<_> = ways.iter().flat_map(|way| way.times.keys()).collect();
    for step in steps {
        row(format!("{step}, p50"), micros, &|way| Some(way.times.get(step)?.p50_us));
        row(format!("{step}, p99"), micros, &|way| Some(way.times.get(step)?.p99_us));
    }
    row("done".to_owned(), per_second, &|way| Some(way.per_s));
    if ways.iter().any(|way| way.server_cpu_us.is_some()) {
        row("CPU time of the server for each".to_owned(), micros, &|way| way.server_cpu_us);
    }
    let refused: u64 = ways.iter().map(|way| way.refused).sum();
    let refused = if refused > 0 { format!("{refused} were refused\n") } else { String::new() };
    table.render() + &refused
}

/// The median, or 0 if there are no values.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let middle = |at: usize| values.get(at).copied().unwrap_or(0.0);
    f64::midpoint(middle(values.len().saturating_sub(1) / 2), middle(values.len() / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_median_needs_no_order() {
        assert_eq!(median([3.0, 1.0, 2.0].into_iter()), 2.0);
        assert_eq!(median([4.0, 1.0, 2.0, 3.0].into_iter()), 2.5);
        assert_eq!(median([].into_iter()), 0.0);
    }
}
